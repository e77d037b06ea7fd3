//! [`EtcdRevisions`]: the stored state that decides which revisions etcd's clients see.
//!
//! A revision numbers a change in a shard of a strong namespace. A shard's revisions jump by 2^48
//! with each new *generation* of the shard, and thus whenever its name is reused. etcd's clients need
//! revisions that only rise under one namespace name, and some keep only 14 digits or 32 bits.
//!
//! Each namespace therefore has a [`RevisionMap`], which translates the shard's revisions into the
//! ones that are *shown* to clients. The map has one *segment* for each generation, and reserves a
//! range of shown revisions ahead of their use. Whatever replaces the namespace or its generation
//! continues above that reservation.
//!
//! For example, clients have seen revision 500, and the map has reserved the revisions below about
//! 17 million. The next generation is then shown from about 17 million on, instead of from 2^48.
//!
//! # Invariants
//! - `shown-1`: a node shows a revision only if a stored map covers it.
//! - `shown-2`: a new segment starts above all revisions that were reserved for its name or its namespace.

mod map;

use std::collections::BTreeMap;

use ringwood_control::topology::{Generation, Topology};
use ringwood_strong::model::Revision;
use ringwood_types::NamespaceId;
use serde::{Deserialize, Serialize};

use super::{Namespace, Policy};
use crate::injected_bugs::invariant;

pub use map::RevisionMap;

/// An upper bound on the revisions of one generation that a lost cluster has shown without our knowledge.
const LOST_PER_GENERATION: u64 = 1 << 32;
/// The number of names without a namespace that keep their own history.
const FORMER_NAMES_MAX: usize = 1024;

/// The content of the register.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EtcdRevisions {
    /// The id of the cluster that last stored the register. A recovery changes the id.
    cluster: Option<String>,
    names: BTreeMap<String, History>,
    /// The maps by the ids of their namespaces, including those in the trash.
    maps: BTreeMap<u32, RevisionMap>,
    /// The `seen` of every name that is not listed.
    forgotten: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct History {
    /// No client has reached this revision under the name.
    seen: u64,
    /// The id of the namespace whose map is in use, and the `etcd_lift` that tells its undrops apart.
    user: Option<(u32, u16)>,
    /// The next new map shows the revisions up to this one unchanged.
    imported: Option<u64>,
}

impl EtcdRevisions {
    /// The name of the register.
    pub const REGISTER: &str = "etcd-revisions";

    /// Returns the first content of the register. The namespaces that clients may have used keep their
    /// revisions. The one with the name `unused` is known to be new to them.
    #[must_use]
    pub fn adopt(topology: &Topology, unused: Option<&str>) -> Self {
        let mut all = Self::default();
        let trash = topology.trash();
        for one in topology.namespaces().iter() {
            let policy: Policy = serde_json::from_slice(&one.policy).unwrap_or_default();
            let generations = topology.groups().of(one.id);
            let generation = generations.map(|group| group.generation.get()).max();
            let generation = generation.unwrap_or_default();
            // A client with a key prefix uses a namespace without marking it.
            let may_be_used = policy.keep_versions_seconds.is_some()
                && (generation > 0 || policy.etcd_lift > 0)
                && unused != Some(one.name.as_str());
            if policy.serves_etcd || may_be_used {
                let len = Revision::start_of(generation).get() + Self::margin(0);
                let map = RevisionMap::shifted(policy.etcd_lift, len);
                let dropped = trash.entry(one.id).map(|entry| entry.name.as_str());
                let history = all.history(dropped.unwrap_or(&one.name));
                history.seen = history.seen.max(map.ceiling());
                if dropped.is_none() {
                    history.user = Some((one.id.get(), policy.etcd_lift));
                }
                all.maps.insert(one.id.get(), map);
            }
        }
        all
    }

    /// Returns a bound on the revisions that a lost cluster has shown, if it has started at most `generations`.
    #[must_use]
    pub fn margin(generations: u16) -> u64 {
        (u64::from(generations) + 1) * LOST_PER_GENERATION
    }

    /// Removes the maps of deleted namespaces, and accounts for a recovery of the `cluster`.
    pub fn follow(&mut self, topology: &Topology, cluster: Option<String>) {
        let exists = |id: u32| topology.namespaces().get(NamespaceId::new(id)).is_some();
        self.maps.retain(|&id, _| exists(id));
        // The survivors may have no register, or that of a standalone node, although the lost cluster had one.
        if self.cluster != cluster && (self.cluster.is_some() || topology.was_recovered()) {
            self.skip_all_names();
        }
        self.cluster = cluster;
        if self.names.len() > self.maps.len() + FORMER_NAMES_MAX {
            let former = self.names.iter().filter(|(_, one)| {
                one.imported.is_none() && one.user.is_none_or(|(id, _)| !exists(id))
            });
            if let Some((seen, name)) = former.map(|(name, one)| (one.seen, name.clone())).min() {
                self.names.remove(&name);
                self.forgotten = self.forgotten.max(seen);
            }
        }
    }

    /// Accounts for a lost cluster, or for the original of a checkpoint, which may have used any name.
    pub(crate) fn skip_all_names(&mut self) {
        let margin = Self::margin(Generation::DEFAULT_MARGIN);
        self.forgotten += margin;
        for history in self.names.values_mut() {
            history.seen += margin;
        }
    }

    /// Returns the maps in use, each with the id and the `etcd_lift` of its namespace.
    pub fn in_use(&self) -> impl Iterator<Item = ((u32, u16), &RevisionMap)> {
        let users = self.names.values().filter_map(|history| history.user);
        users.filter_map(|user| Some((user, self.maps.get(&user.0)?)))
    }

    /// INVARIANT shown-1, shown-2: makes the map of `namespace` cover `revision`. The caller checks that its
    /// id still has its name. Returns `false` if the namespace has been undropped since.
    pub fn cover(&mut self, namespace: &Namespace, revision: Revision) -> bool {
        let user = (namespace.id().get(), namespace.policy().etcd_lift);
        let known = self.maps.get(&user.0).cloned();
        let history = self.history(namespace.name());
        let map = match (known, history.user) {
            (_, Some((id, lift))) if id == user.0 && lift > user.1 => return false,
            (Some(map), current) if current == Some(user) => Some(map),
            (Some(mut map), _) => {
                map.raise(history.seen);
                Some(map)
            }
            (None, _) => history
                .imported
                .take()
                .filter(|&last| Revision::new(last).generation() < revision.generation())
                .map(|last| RevisionMap::shifted(0, last + 1)),
        };
        let mut map = map.unwrap_or_default();
        map.extend(revision, history.seen);
        history.seen = history.seen.max(map.ceiling());
        history.user = Some(user);
        invariant!(
            map.covers(revision),
            "shown-1: the map covers the revision that will be shown"
        );
        invariant!(
            self.maps
                .get(&user.0)
                .is_none_or(|old| old.ceiling() <= map.ceiling()),
            "shown-2: a map never gives back reserved revisions"
        );
        self.maps.insert(user.0, map);
        true
    }

    /// Returns a revision that no client has reached under `name`. It is 0 for an unused name.
    #[must_use]
    pub fn seen(&self, name: &str) -> u64 {
        self.names.get(name).map_or(self.forgotten, |one| one.seen)
    }

    /// Returns [`seen`](Self::seen) for each of the `namespaces` that keep versions, by its id.
    pub fn seen_in<'a>(
        &self,
        namespaces: impl IntoIterator<Item = &'a Namespace>,
    ) -> BTreeMap<u32, u64> {
        let versioned = namespaces
            .into_iter()
            .filter(|one| one.policy().keep_versions_seconds.is_some());
        versioned
            .map(|one| (one.id().get(), self.seen(one.name())))
            .collect()
    }

    /// Makes the next namespace or generation under `name` start at the revision `seen` or later.
    pub fn raise(&mut self, name: &str, seen: u64) {
        if seen > self.seen(name) {
            self.history(name).seen = seen;
        }
    }

    /// Makes the next new namespace under `name` show the revisions up to `last` unchanged.
    pub fn begin_import(&mut self, name: &str, last: Revision) {
        self.history(name).imported = Some(last.get());
    }

    /// Returns whether `namespace` shows the revisions up to `last` unchanged.
    #[must_use]
    pub fn keeps(&self, namespace: &Namespace, last: Revision) -> bool {
        match self.maps.get(&namespace.id().get()) {
            Some(map) => map.keeps(last),
            None => {
                let history = self.names.get(namespace.name());
                history.and_then(|one| one.imported) >= Some(last.get())
            }
        }
    }

    fn history(&mut self, name: &str) -> &mut History {
        self.names.entry(name.to_owned()).or_insert(History {
            seen: self.forgotten,
            ..History::default()
        })
    }
}
