//! Handles a store in which an offline repair has lost the records that describe the node's data.
//!
//! A repair drops the rows that it cannot read. Three kinds of record are needed to find other rows:
//!
//! - The node's *identity* has the hash seed that assigns keys to partitions.
//! - The *catalog* has the names and policies of the namespaces.
//! - Each copy of a shard has a record that links the shard to its rows.
//!
//! A node cannot start without its identity or its catalog. For `backup rescue`, this module infers
//! substitutes from the stored keys, which can then be read in storage order but not looked up.
//!
//! If the record of a copy is gone and the node has no peers, the shard is durably marked as lost.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::ops::Bound::Unbounded;
use std::path::Path;

use bytes::Bytes;
use ringwood_control::topology::{GroupId, GroupMember, NodeState, Topology};
use ringwood_lsm::{Db, Keyspace, Options, ReadOptions};
use ringwood_strong::format::STATE_KEYSPACE;
use ringwood_strong::log::{CopyRecord, LOG_KEYSPACE, Store, keyspace_options};
use ringwood_types::object::{Kind, Object};
use ringwood_types::{NamespaceId, PartitionCount};

use crate::config::NodeConfig;
use crate::error::OpenError;
use crate::identity::Identity;
use crate::metadata::Metadata;
use crate::namespace::{ConflictPolicy, Mode, Namespace, Policy, owner_id};
use crate::node::open::open_keyspace;
use crate::node::{DATA, SYSTEM, expiry_filters};
use crate::storage::catalog::Catalog;
use crate::storage::key_index;
use crate::storage::split;

/// Returns whether a repair has lost only rows of key indexes, which the node builds again.
#[must_use]
pub fn is_derived_data(loss: &ringwood_lsm::DataLoss) -> bool {
    loss.keyspace.as_deref() == Some(key_index::KEYSPACE)
}

/// Checks a store after a repair. If the repair `has_losses` and the node has no peers, durably marks
/// each shard whose record is gone. Returns the numbers of all marked shards by the name of their
/// namespace, including those of earlier repairs.
///
/// # Errors
/// [`OpenError::LostIdentity`] if the node cannot start, or a failure to open or write the store.
pub fn mark_lost_shards(
    engine: &Options,
    has_losses: bool,
) -> Result<BTreeMap<String, Vec<u16>>, OpenError> {
    let db = Db::open(Options {
        create: false,
        read_only: !has_losses,
        expiry_filters: expiry_filters(),
        ..engine.clone()
    })?;
    // A rebuilt manifest lists only the keyspaces that still have data, so any of them can be missing.
    let has = |name| db.keyspace(name).is_ok();
    let has_shards = has(STATE_KEYSPACE) || has(LOG_KEYSPACE);
    let is_node = has_shards || has(DATA);
    let lost = match db.keyspace(SYSTEM) {
        Ok(system) if is_node || Catalog::exists(&system)? => {
            mark_shards(&db, system, &engine.path, has_losses)
        }
        // The intact store of another application may also have a keyspace named `data`.
        Err(_) if has_shards || (is_node && has_losses) => Err(lost_identity(&engine.path)),
        // The store belongs to another application.
        _ => Ok(BTreeMap::new()),
    };
    db.close()?;
    lost
}

fn mark_shards(
    db: &Db,
    system: Keyspace,
    path: &Path,
    has_losses: bool,
) -> Result<BTreeMap<String, Vec<u16>>, OpenError> {
    let (identity, catalog) = load_identity(&system, path)?.ok_or_else(|| lost_identity(path))?;
    let topology = Metadata::replay(system)?;
    let has_peers = topology.as_ref().is_some_and(|all| {
        (all.nodes()).any(|one| one.id != identity.node && one.state != NodeState::Removed)
    });
    let mut lost = BTreeMap::<String, Vec<u16>>::new();
    let mut namespaces = catalog.list();
    namespaces.retain(|one| one.policy().is_strong());
    if has_peers || namespaces.is_empty() {
        return Ok(lost);
    }
    if has_losses {
        open_keyspace(db, STATE_KEYSPACE, NodeConfig::new(path).data)?;
        open_keyspace(db, LOG_KEYSPACE, keyspace_options())?;
    }
    let Some((store, copies)) = open_shards(db)? else {
        return Ok(lost);
    };
    let failed = |error: &dyn Display| OpenError::LostShard {
        why: error.to_string(),
    };
    let mut marked = store.copies().map_err(|error| failed(&error))?;
    marked.retain(CopyRecord::is_lost);
    let present: BTreeSet<GroupId> = copies.iter().map(|copy| copy.group).collect();
    let me = GroupMember {
        node: identity.node,
        disk: identity.incarnation,
    };
    for one in namespaces {
        let groups = group_ids(topology.as_ref(), &one).into_iter();
        for id in groups.filter(|id| !present.contains(id)) {
            if !marked.iter().any(|copy| copy.group == id) {
                if !has_losses {
                    continue;
                }
                let group = topology.as_ref().and_then(|all| all.groups().get(id));
                let generation = group.map_or(one.generation, |group| group.generation);
                (store.mark_lost(id, generation, me)).map_err(|error| failed(&error))?;
            }
            lost.entry(one.name().to_owned())
                .or_default()
                .push(id.shard);
        }
    }
    Ok(lost)
}

/// Returns the groups of a strong namespace, including filling and retired ones.
pub(super) fn group_ids(topology: Option<&Topology>, of: &Namespace) -> Vec<GroupId> {
    let namespace = of.id();
    match topology
        .map(Topology::groups)
        .filter(|all| all.table(namespace).is_some())
    {
        Some(groups) => groups.of(namespace).map(|group| group.id).collect(),
        None => (0..of.policy().shard_count())
            .map(|shard| GroupId { namespace, shard })
            .collect(),
    }
}

fn lost_identity(path: &Path) -> OpenError {
    OpenError::LostIdentity {
        path: path.to_owned(),
    }
}

/// Reads the identity and the catalog. Returns `None` if either is lost.
pub(super) fn load_identity(
    system: &Keyspace,
    path: &Path,
) -> Result<Option<(Identity, Catalog)>, OpenError> {
    match Identity::load(system, path)? {
        Some(identity) if Catalog::exists(system)? => Ok(Some((identity, Catalog::load(system)?))),
        _ => Ok(None),
    }
}

/// Derives an identity and a catalog from one pass over the stored keys. The identity is random, so
/// its ring has enough partitions but does not locate a key.
pub(super) fn infer_identity(
    engine: &Options,
    system: Option<&Keyspace>,
    data: &Keyspace,
    copies: &[CopyRecord],
) -> Result<(Identity, Catalog), OpenError> {
    let mut policies = BTreeMap::<NamespaceId, Policy>::new();
    let count_with = |number: u16| (u32::from(number) + 1).next_power_of_two();
    let mut partitions = PartitionCount::DEFAULT.get();
    let options = ReadOptions {
        fill_cache: false,
        ..ReadOptions::default()
    };
    let mut rows = data.range((Unbounded, Unbounded), &options)?;
    rows.seek_to_first()?;
    while rows.valid() {
        if let Some((id, partition, _)) = split(rows.key()) {
            partitions = partitions.max(count_with(partition.get()));
            if owner_id(id) == id {
                let policy = policies.entry(id).or_default();
                policy.conflicts = conflict_policy(rows.value()).unwrap_or(policy.conflicts);
            }
        }
        rows.next()?;
    }
    for copy in copies {
        let policy = policies.entry(copy.group.namespace).or_default();
        policy.mode = Mode::Strong;
        policy.shards = policy.shards.max(Some(count_with(copy.group.shard)));
    }
    let identity = Identity::generate(&NodeConfig {
        engine: engine.clone(),
        partitions: PartitionCount::new(partitions),
        ..NodeConfig::new(&engine.path)
    });
    Ok((identity, Catalog::infer(system, policies)?))
}

/// Returns a policy that preserves the values of a record, unless last-write-wins does.
fn conflict_policy(record: &[u8]) -> Option<ConflictPolicy> {
    let record = Object::is_stored(record).then(|| Bytes::copy_from_slice(record))?;
    let object = Object::decode(&record, None).ok()?;
    object.siblings().iter().find_map(|one| match one.kind {
        Kind::Live => Some(ConflictPolicy::Siblings),
        Kind::Counted => Some(ConflictPolicy::PnCounter),
        Kind::Tombstone => None,
    })
}

/// Opens the store of strong namespaces and lists its complete copies, if the node has had any.
/// The list omits the placeholders of lost copies.
pub(super) fn open_shards(db: &Db) -> Result<Option<(Store, Vec<CopyRecord>)>, OpenError> {
    let (Ok(state), Ok(log)) = (db.keyspace(STATE_KEYSPACE), db.keyspace(LOG_KEYSPACE)) else {
        return Ok(None);
    };
    let damaged = |_| OpenError::DamagedSystemRecord {
        record: LOG_KEYSPACE.to_owned(),
    };
    let store = Store::open(db.clone(), state, log).map_err(damaged)?;
    let mut copies = store.copies().map_err(damaged)?;
    copies.retain(|copy| copy.is_complete && !copy.is_lost());
    Ok(Some((store, copies)))
}
