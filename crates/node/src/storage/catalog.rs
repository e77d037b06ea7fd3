//! The namespace catalog: the durable map from names to namespace ids and policies.
//!
//! Requests look namespaces up without a lock, in an immutable map that each change replaces. A
//! standalone node stores the result of each command in it. A cluster member copies it from the
//! committed topology.
//!
//! # Invariants
//! - `catalog-1`: an id is never reused. The batch that uses an id also stores the next one.
//! - `catalog-2`: one batch removes a namespace from the catalog and deletes its keys, and no write
//!   to the namespace follows that batch. Writers check for a drop under their partition lock, and
//!   a drop holds all partition locks.
//! - `catalog-3`: if a drop fails and nothing was written, the namespace is usable again. If the
//!   outcome is unknown, the namespace rejects reads and writes until a restart recovers the log.
//! - `catalog-4`: self-healing does not bring back the keys of a dropped namespace, even if the
//!   damaged file held their delete (`dropped`).
//!
//! # Format
//! Keyspace `system`:
//! ```text
//! "namespace/" id u32 big-endian → JSON {"name", "policy", optional "generation" and "predecessor"}
//! "next-namespace"               → id u32 little-endian
//! "highest-generation"           → u16 little-endian, or absent for the first generation
//! "generation-floors"            → the encoded floors of the names, or absent until a namespace loses its name
//! ```
//! The generations describe the strong namespaces of a standalone node. In a cluster, the topology
//! describes their groups.

mod adopt;
mod dropped;
mod floors;
mod initial;
mod names;
mod standalone;

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicU16, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use arc_swap::{ArcSwap, ArcSwapOption};
use ringwood_control::topology::{
    self, Generation, GenerationFloors, StandaloneShards, is_in_trash, staged_name,
};
use ringwood_lsm::{Batch, Db, Durability, Keyspace, ReadOptions};
use ringwood_types::NamespaceId;
use serde::{Deserialize, Serialize};

use crate::error::{NodeError, OpenError};
use crate::namespace::{Namespace, Policy, owner_id};
use crate::storage::PartitionStore;

use names::Names;

/// The name of the namespace that every new store has.
pub const DEFAULT_NAMESPACE: &str = "default";
/// Its id if it is eventual, until a restore replaces it.
const DEFAULT_ID: NamespaceId = NamespaceId::new(1);

const PREFIX: &[u8] = b"namespace/";
const PREFIX_END: &[u8] = b"namespace0";
const NEXT_ID: &[u8] = b"next-namespace";
const HIGHEST_GENERATION: &[u8] = b"highest-generation";

#[derive(Serialize, Deserialize)]
struct Stored {
    name: String,
    policy: Policy,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    generation: Option<u16>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    predecessor: Option<u32>,
}

/// The namespaces of this node.
#[derive(Debug)]
pub(crate) struct Catalog {
    names: ArcSwap<Names>,
    /// The next id to issue. Its lock serializes changes to the catalog.
    next: Mutex<NamespaceId>,
    /// The highest generation that this node has used while standalone. Changed under that lock.
    highest_generation: AtomicU16,
    /// The stored floors of a standalone node. Changed under that lock.
    floors: ArcSwapOption<GenerationFloors>,
    changes: AtomicU64,
    /// When this node last deleted a namespace from the trash, in Unix milliseconds.
    last_purge: AtomicU64,
}

impl Catalog {
    pub(crate) fn load(system: &Keyspace) -> Result<Self, OpenError> {
        let stored = system.get(NEXT_ID)?;
        let next = stored
            .and_then(|bytes| Some(u32::from_le_bytes(bytes[..].try_into().ok()?)))
            .ok_or_else(|| damaged(NEXT_ID))?;
        let highest = match system.get(HIGHEST_GENERATION)? {
            Some(bytes) => (bytes[..].try_into()).map_err(|_| damaged(HIGHEST_GENERATION))?,
            None => [0; 2],
        };
        let names = read_names(system)?;
        Ok(Self {
            names: ArcSwap::from_pointee(names),
            next: Mutex::new(NamespaceId::new(next)),
            highest_generation: AtomicU16::new(u16::from_le_bytes(highest)),
            floors: ArcSwapOption::from_pointee(floors::load(system)?),
            changes: AtomicU64::new(0),
            last_purge: AtomicU64::new(0),
        })
    }

    /// Returns whether the store has the records that every catalog has.
    pub(crate) fn exists(system: &Keyspace) -> Result<bool, OpenError> {
        Ok(system.get(NEXT_ID)?.is_some()
            && read_names(system)?.visible.contains_key(DEFAULT_NAMESPACE))
    }

    /// Returns a catalog for reading a store that has lost records. It has the surviving namespaces,
    /// and names the others among `inferred` after their ids.
    pub(crate) fn infer(
        system: Option<&Keyspace>,
        mut inferred: BTreeMap<NamespaceId, Policy>,
    ) -> Result<Self, OpenError> {
        let mut names = system.map(read_names).transpose()?.unwrap_or_default();
        if !names.visible.contains_key(DEFAULT_NAMESPACE) {
            inferred.insert(DEFAULT_ID, Policy::default());
        }
        inferred.retain(|&id, _| names.with_id(id).is_none());
        for (id, policy) in inferred {
            let mut name = match id == DEFAULT_ID {
                true => DEFAULT_NAMESPACE.to_owned(),
                false => format!("rescued-{id}"),
            };
            while names.visible.contains_key(&name) {
                name.push('_');
            }
            names.insert(Arc::new(Namespace::new(id, name, policy)));
        }
        Ok(Self {
            names: ArcSwap::from_pointee(names),
            next: Mutex::new(NamespaceId::MAX),
            highest_generation: AtomicU16::new(0),
            floors: ArcSwapOption::empty(),
            changes: AtomicU64::new(0),
            last_purge: AtomicU64::new(0),
        })
    }

    pub(crate) fn find(&self, name: &str) -> Result<Arc<Namespace>, NodeError> {
        self.with(name, Arc::clone, |missing| missing)
    }

    /// Calls `work` with a namespace. If there is none, `explain` may replace the error.
    #[inline]
    pub(crate) fn with<T>(
        &self,
        name: &str,
        work: impl FnOnce(&Arc<Namespace>) -> T,
        explain: impl FnOnce(NodeError) -> NodeError,
    ) -> Result<T, NodeError> {
        let names = self.names.load();
        match names.visible.get(name) {
            Some(namespace) => Ok(work(namespace)),
            None => Err(explain(no_such(name))),
        }
    }

    /// Looks up a namespace or a chunk namespace.
    pub(crate) fn find_id(&self, id: NamespaceId) -> Result<Arc<Namespace>, NodeError> {
        let names = self.names.load();
        let found = match names.with_id(owner_id(id)) {
            Some(owner) if owner.id() != id => owner.chunks().cloned(),
            owner => owner.cloned(),
        };
        found.ok_or_else(|| no_such(&format!("number {id}")))
    }

    /// Returns the hidden namespace that will replace `name`.
    pub(crate) fn staged(&self, name: &str) -> Option<Arc<Namespace>> {
        self.hidden(&staged_name(name))
    }

    pub(crate) fn hidden(&self, name: &str) -> Option<Arc<Namespace>> {
        let names = self.names.load();
        names.hidden.values().find(|one| one.name == name).cloned()
    }

    pub(crate) fn has_dropped(&self, name: &str) -> bool {
        let prefix = format!("{name}~dropped-");
        let names = self.names.load();
        names
            .hidden
            .values()
            .any(|one| one.name.starts_with(&prefix))
    }

    pub(crate) fn has_trash(&self) -> bool {
        let names = self.names.load();
        names.hidden.values().any(|one| is_in_trash(&one.name))
    }

    pub(crate) fn last_purge(&self) -> u64 {
        self.last_purge.load(Acquire)
    }

    /// Returns the ids that the name of `namespace` had before the last restore and will have after the
    /// running one. Clients may hold contexts and cursors of both, because nodes switch one after another.
    pub(crate) fn counterparts(
        &self,
        namespace: &Namespace,
    ) -> impl Iterator<Item = NamespaceId> + use<> {
        let staged = self.staged(&namespace.name).map(|one| one.id);
        namespace.predecessor.into_iter().chain(staged)
    }

    /// Returns all namespaces, including hidden ones.
    pub(crate) fn list(&self) -> Vec<Arc<Namespace>> {
        self.names.load().all().cloned().collect()
    }

    /// Returns the namespaces that clients can use, in name order.
    pub(crate) fn visible(&self) -> Vec<Arc<Namespace>> {
        self.names.load().visible.values().cloned().collect()
    }

    /// Returns a number that grows with every change of the catalog.
    pub(crate) fn changes(&self) -> u64 {
        self.changes.load(Acquire)
    }

    /// Returns all namespaces and their chunk namespaces, sorted by id.
    pub(crate) fn by_id(&self) -> Vec<Arc<Namespace>> {
        let mut namespaces = self.list();
        let chunks = namespaces.iter().filter_map(|one| one.chunks().cloned());
        namespaces.extend(chunks.collect::<Vec<_>>());
        namespaces.sort_unstable_by_key(|one| one.id());
        namespaces
    }

    /// Returns whether a namespace with this id exists or has existed.
    pub(crate) fn was_issued(&self, id: NamespaceId) -> bool {
        owner_id(id) < *self.lock()
    }

    /// Returns up to `limit` namespaces in name order, starting after `last`, and whether more
    /// follow.
    pub(crate) fn page(&self, last: Option<&str>, limit: usize) -> (Vec<Arc<Namespace>>, bool) {
        let names = self.names.load();
        let start = last.map_or(Bound::Unbounded, Bound::Excluded);
        let mut rest = names.visible.range::<str, _>((start, Bound::Unbounded));
        let page = rest.by_ref().take(limit);
        let page = page.map(|(_, namespace)| Arc::clone(namespace)).collect();
        (page, rest.next().is_some())
    }

    /// Checks the name and policy of a new namespace, and the limit `count_max` on their number.
    pub(crate) fn check_new(
        &self,
        name: &str,
        policy: &Policy,
        count_max: usize,
    ) -> Result<(), NodeError> {
        check_name(name)?;
        policy.check()?;
        let names = self.names.load();
        if names.visible.contains_key(name) {
            return Err(NodeError::NamespaceExists { name: name.into() });
        }
        if names.visible.len() >= count_max {
            return Err(NodeError::TooManyNamespaces {
                count: names.visible.len(),
                limit: count_max,
            });
        }
        Ok(())
    }

    /// Deletes a namespace and its keys, atomically with `batch`.
    fn remove(
        &self,
        store: &PartitionStore,
        namespace: &Namespace,
        mut batch: Batch,
    ) -> Result<(), NodeError> {
        let name = &namespace.name;
        batch.delete(store.system().id(), &key_of(namespace.id))?;
        store.drop_namespace(namespace, &mut batch)?;
        if is_in_trash(name) {
            self.last_purge.store(store.db().now(), Release);
        }
        self.replace(|names| {
            names.remove(namespace.id);
        });
        tracing::info!(namespace = name, id = %namespace.id, "namespace dropped");
        Ok(())
    }

    /// Returns all namespaces and the next id, as the initial topology of a new cluster needs them.
    pub(crate) fn committed(&self) -> (Vec<topology::Namespace>, NamespaceId) {
        let next = self.lock();
        let names = self.names.load();
        (names.all().map(|one| to_committed(one)).collect(), *next)
    }

    /// Returns the strong namespaces of a standalone node in id order, which is the order of their
    /// creation.
    pub(crate) fn standalone_shards(&self) -> Vec<StandaloneShards> {
        let names = self.names.load();
        let mut shards = Vec::from_iter(names.all().filter_map(|one| shards_of(one)));
        shards.sort_unstable_by_key(|one| one.namespace);
        shards
    }

    /// Returns the highest generation that this node has used while standalone.
    pub(crate) fn highest_generation(&self) -> Generation {
        Generation::new(self.highest_generation.load(Relaxed))
    }

    fn lock(&self) -> MutexGuard<'_, NamespaceId> {
        self.next.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn replace(&self, change: impl FnOnce(&mut Names)) {
        let mut names = Names::clone(&self.names.load());
        change(&mut names);
        // ORDER: once a lookup returns a term, the handles of all earlier terms fail.
        names.all().for_each(|one| one.publish_term());
        self.names.store(Arc::new(names));
        self.changes.fetch_add(1, Release);
    }
}

fn to_committed(namespace: &Namespace) -> topology::Namespace {
    let policy = (namespace.encoded_policy).get_or_init(|| encode(&namespace.policy));
    topology::Namespace {
        id: namespace.id,
        name: namespace.name.clone(),
        policy: policy.clone(),
        revision: 1,
    }
}

fn shards_of(namespace: &Namespace) -> Option<StandaloneShards> {
    namespace.policy.is_strong().then(|| StandaloneShards {
        namespace: namespace.id,
        shards: namespace.policy.shard_count(),
        generation: namespace.generation,
    })
}

/// Encodes a policy as it is stored in the topology.
pub(crate) fn encode(policy: &Policy) -> Box<[u8]> {
    let json = serde_json::to_vec(policy).expect("a policy is JSON");
    json.into()
}

/// Decodes a policy from the topology. Returns `None` if a newer version of Ringwood wrote it.
pub(crate) fn decode(policy: &[u8]) -> Option<Policy> {
    serde_json::from_slice(policy).ok()
}

/// Like [`decode`], for a request that cannot continue without the policy.
pub(crate) fn policy_of(namespace: &topology::Namespace) -> Result<Policy, NodeError> {
    decode(&namespace.policy).ok_or(NodeError::UnsupportedPolicy {
        field: "of a newer version",
        why: "this node cannot read it; ask a node that runs that version",
    })
}

fn write(db: &Db, batch: &Batch) -> Result<(), NodeError> {
    db.write(batch, Durability::Synced)?;
    Ok(())
}

fn put_next(system: &Keyspace, batch: &mut Batch, next: NamespaceId) -> ringwood_lsm::Result<()> {
    batch.put(system.id(), NEXT_ID, &next.get().to_le_bytes())
}

fn put_namespace(
    system: &Keyspace,
    batch: &mut Batch,
    namespace: &Namespace,
) -> ringwood_lsm::Result<()> {
    let stored = Stored {
        name: namespace.name.clone(),
        policy: namespace.policy.clone(),
        generation: Some(namespace.generation.get()).filter(|&number| number > 0),
        predecessor: namespace.predecessor.map(NamespaceId::get),
    };
    let json = serde_json::to_vec(&stored).expect("a policy is JSON");
    batch.put(system.id(), &key_of(namespace.id), &json)
}

fn key_of(id: NamespaceId) -> [u8; PREFIX.len() + 4] {
    let mut key = [0; PREFIX.len() + 4];
    key[..PREFIX.len()].copy_from_slice(PREFIX);
    key[PREFIX.len()..].copy_from_slice(&id.get().to_be_bytes());
    key
}

fn read_names(system: &Keyspace) -> Result<Names, OpenError> {
    let mut names = Names::default();
    let range = (Bound::Included(PREFIX), Bound::Excluded(PREFIX_END));
    let mut iter = system.range(range, &ReadOptions::default())?;
    iter.seek_to_first()?;
    while iter.valid() {
        let namespace =
            read_namespace(iter.key(), iter.value()).ok_or_else(|| damaged(iter.key()))?;
        names.insert(Arc::new(namespace));
        iter.next()?;
    }
    Ok(names)
}

fn read_namespace(key: &[u8], value: &[u8]) -> Option<Namespace> {
    let id = key.strip_prefix(PREFIX)?.try_into().ok()?;
    let stored: Stored = serde_json::from_slice(value).ok()?;
    let id = NamespaceId::new(u32::from_be_bytes(id));
    let mut namespace = Namespace::new(id, stored.name, stored.policy);
    namespace.generation = stored.generation.map_or(Generation::FIRST, Generation::new);
    namespace.predecessor = stored.predecessor.map(NamespaceId::new);
    Some(namespace)
}

fn check_name(name: &str) -> Result<(), NodeError> {
    let head = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    let tail = |byte: u8| head(byte) || b"._-".contains(&byte);
    let fits = (1..=63).contains(&name.len())
        && name.bytes().next().is_some_and(head)
        && name.bytes().all(tail);
    if fits {
        Ok(())
    } else {
        Err(NodeError::InvalidNamespaceName { name: name.into() })
    }
}

pub(crate) fn no_such(name: &str) -> NodeError {
    NodeError::NoSuchNamespace { name: name.into() }
}

pub(crate) const fn more_shards_than_partitions() -> NodeError {
    NodeError::UnsupportedPolicy {
        field: "shards",
        why: "must not exceed the number of partitions, which `ringwood status` shows",
    }
}

fn damaged(key: &[u8]) -> OpenError {
    OpenError::DamagedSystemRecord {
        record: key.escape_ascii().to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_checked_at_their_limits() {
        for good in ["a", "0", "a.b_c-d", &"x".repeat(63), "9lives"] {
            check_name(good).unwrap();
        }
        for bad in [
            "",
            "-a",
            ".a",
            "_",
            "A",
            "a b",
            "a/b",
            "ä",
            "a\0",
            &"x".repeat(64),
        ] {
            assert!(check_name(bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn keys_of_namespaces_lie_in_the_catalogs_range() {
        for id in [NamespaceId::new(0), NamespaceId::MAX] {
            let key = key_of(id);
            assert!(key[..] > *PREFIX && key[..] < *PREFIX_END);
        }
    }
}
