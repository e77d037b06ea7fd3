//! The shards of strong namespaces, each of which is a Raft group.
//!
//! [`Groups`] holds the state. The commands are in the child modules: `groups` creates groups and
//! records their voters, `homes` chooses the regions that vote, and `splits` splits and merges shards
//! within the limits of `split_budget`. `renewals` raises the generation of a shard without a loss.

mod groups;
mod homes;
mod renewals;
mod split_budget;
mod splits;

use alloc::collections::BTreeMap;
use alloc::sync::Arc;

use ringwood_types::{Epoch, NamespaceId};

use super::Topology;
use crate::topology::group::{Generation, Group, GroupId, GroupMember};
use crate::topology::home::Home;
use crate::topology::shard_table::{ShardState, ShardTable};

pub(super) use split_budget::TABLES_LEN_MAX;

/// All groups of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Groups {
    by_id: BTreeMap<GroupId, Group>,
    highest_generation: Generation,
    /// The tables of the namespaces that have begun a split.
    tables: BTreeMap<NamespaceId, Arc<ShardTable>>,
}

impl Groups {
    /// Returns a group, or `None` if it does not exist.
    #[must_use]
    pub fn get(&self, id: GroupId) -> Option<&Group> {
        self.by_id.get(&id)
    }

    /// Returns all groups in id order.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &Group> {
        self.by_id.values()
    }

    /// Returns the groups of a namespace in shard order, including filling and retired ones.
    pub fn of(&self, namespace: NamespaceId) -> impl Iterator<Item = &Group> {
        let id = |shard| GroupId { namespace, shard };
        (self.by_id.range(id(0)..=id(u16::MAX))).map(|(_, group)| group)
    }

    /// Returns the groups that own the keys of a namespace, in shard order.
    pub fn serving(&self, namespace: NamespaceId) -> impl Iterator<Item = &Group> {
        self.of(namespace)
            .filter(|one| self.state(one.id).is_some_and(ShardState::serves))
    }

    /// Returns the table of a namespace, or `None` if it has never begun a split.
    #[must_use]
    pub fn table(&self, namespace: NamespaceId) -> Option<&Arc<ShardTable>> {
        self.tables.get(&namespace)
    }

    /// Returns the stage of a shard, or `None` if it is unknown or the child of an aborted split.
    #[must_use]
    pub fn state(&self, id: GroupId) -> Option<ShardState> {
        match self.table(id.namespace) {
            Some(table) => table.get(id.shard).map(|one| one.state),
            None => self.get(id).map(|_| ShardState::Serving),
        }
    }

    /// Returns whether a shard has handed its keys to its children.
    #[must_use]
    pub fn has_moved(&self, id: GroupId) -> bool {
        self.state(id).and_then(ShardState::successors).is_some()
    }

    /// Returns the home of a strong namespace.
    #[must_use]
    pub fn home_of(&self, namespace: NamespaceId) -> Option<Home> {
        self.of(namespace).next().map(|group| group.region)
    }

    /// Returns the number of groups.
    #[must_use]
    pub fn len(&self) -> usize {
        self.by_id.len()
    }

    /// Returns whether no strong namespace exists.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// Returns the highest generation that any group has had, including dropped ones.
    #[must_use]
    pub const fn highest_generation(&self) -> Generation {
        self.highest_generation
    }

    pub(crate) const fn new(
        by_id: BTreeMap<GroupId, Group>,
        highest_generation: Generation,
        tables: BTreeMap<NamespaceId, Arc<ShardTable>>,
    ) -> Self {
        Self {
            by_id,
            highest_generation,
            tables,
        }
    }

    /// Returns the tables of the namespaces that have begun a split.
    pub(crate) const fn tables(&self) -> &BTreeMap<NamespaceId, Arc<ShardTable>> {
        &self.tables
    }

    /// Counts the next generation as used, unless none is left.
    pub(super) fn reserve_generation(&mut self) {
        if let Some(next) = self.highest_generation.after(0) {
            self.highest_generation = next;
        }
    }
}

/// The groups of one epoch, as one node sees them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupView {
    /// This node, with its current disk identity.
    pub me: GroupMember,
    /// The epoch of the topology.
    pub epoch: Epoch,
    /// The groups. Views of a cluster share this value while no group changes.
    pub groups: Arc<Groups>,
}

impl Topology {
    /// Returns the groups of all strong namespaces.
    #[must_use]
    pub fn groups(&self) -> &Groups {
        &self.groups
    }

    /// Returns a handle of the [groups](Self::groups), which later commands do not change.
    #[must_use]
    pub fn shared_groups(&self) -> Arc<Groups> {
        Arc::clone(&self.groups)
    }
}
