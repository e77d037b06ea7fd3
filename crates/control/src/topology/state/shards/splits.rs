//! The commands that split and merge shards, remove a retired one, and place a group.
//!
//! The groups copy the data themselves. The topology only decides whether a split has finished or is
//! aborted, because a decision in the log of the parent could be erased by an accepted loss.

use alloc::sync::Arc;
use alloc::vec::Vec;

use ringwood_types::{NamespaceId, NodeId, PartitionId};

use crate::topology::command::Refused;
use crate::topology::group::{Group, GroupId};
use crate::topology::injected_bugs::Plant;
use crate::topology::shard_table::{AbortReason, ShardState, ShardTable, SplitRefusal};
use crate::topology::span::Boundary;
use crate::topology::state::replay::Rule;
use crate::topology::state::{Change, Changed, Groups, Topology};

impl Topology {
    /// Finishes the unfinished split or merge of `parent`, if it has one.
    /// A recovery calls this when a stored copy proves that the lost cluster had finished the split.
    #[must_use]
    pub fn with_finished_split(mut self, parent: GroupId) -> Self {
        if let Some(table) = self.table_mut(parent.namespace) {
            table.assume_finished(parent.shard);
        }
        self
    }

    pub(crate) fn begin_split(
        &mut self,
        id: GroupId,
        boundary: Option<&Boundary>,
        homes: &[PartitionId],
    ) -> Change {
        let parent = self.group_for_split(id)?;
        let generation = match self.planted.has(Plant::ChildKeepsGeneration) {
            true => parent.generation,
            false => parent
                .generation
                .after(0)
                .ok_or(Refused::GenerationsExhausted)?,
        };
        let (namespace, region) = (id.namespace, parent.region);
        self.namespaces.check_not_being_replaced(namespace)?;
        self.groups.check_no_renewal(namespace)?;
        self.check_room_for_groups(2)?;
        for &home in homes {
            self.partitions.find(home)?;
        }
        // The policy is opaque here, so the first split shows how the namespace is partitioned.
        let mut table = match (
            self.groups.table(namespace),
            self.groups.of(namespace).count(),
        ) {
            (Some(table), _) => ShardTable::clone(table),
            (None, 1) if boundary.is_some() => ShardTable::ranged(),
            (None, count) => {
                ShardTable::hashed(count.try_into().map_err(|_| SplitRefusal::Exhausted)?)
            }
        };
        let children = table.begin(id.shard, boundary)?;
        if self.has_exhausted_splits(id) {
            return Err(SplitRefusal::Exhausted.into());
        }
        // A change of routing that was planned for one shard must not commit after this split.
        if self.follows(Rule::SPLIT_RAISES_REVISION) && self.groups.of(namespace).count() == 1 {
            self.namespaces.raise_revision(namespace);
        }
        Arc::make_mut(&mut self.groups)
            .tables
            .insert(namespace, Arc::new(table));
        let homes = homes.iter().copied().chain(self.choose_homes(2, region));
        for (shard, home) in children.into_iter().zip(homes) {
            self.insert_group(
                GroupId { namespace, shard },
                home,
                generation,
                region,
                self.next_epoch(),
            );
        }
        Ok(Changed::Something)
    }

    pub(crate) fn confirm_split(&mut self, child: GroupId) -> Change {
        let table = self.table_of_filling(child)?;
        if let Some((parent, _)) = table.unfinished(child.shard) {
            table.update(parent, |one| {
                one.confirmations = one.confirmations.wrapping_add(1)
            });
        }
        Ok(Changed::Something)
    }

    pub(crate) fn finish_split(
        &mut self,
        child: GroupId,
        sealed: u64,
        filled: (u64, u64),
    ) -> Change {
        self.table_of_filling(child)?
            .finish(child.shard, sealed, filled.into());
        Ok(Changed::Something)
    }

    pub(crate) fn abort_split(&mut self, child: GroupId, reason: AbortReason) -> Change {
        self.table_of_filling(child)?;
        self.abort_split_of(child, reason);
        Ok(Changed::Something)
    }

    pub(crate) fn begin_merge(&mut self, lower: GroupId, upper: u16) -> Change {
        self.require_rule(Rule::MERGES)?;
        let &Group {
            home,
            region,
            generation,
            ..
        } = self.groups.find(lower)?;
        let other = self.groups.find(GroupId {
            shard: upper,
            ..lower
        })?;
        let generation = generation.max(other.generation).after(0);
        let generation = generation.ok_or(Refused::GenerationsExhausted)?;
        self.namespaces.check_not_being_replaced(lower.namespace)?;
        self.groups.check_no_renewal(lower.namespace)?;
        self.check_room_for_groups(1)?;
        if !self.allows_merges(lower.namespace) {
            return Err(SplitRefusal::Exhausted.into());
        }
        let table = self
            .table_mut(lower.namespace)
            .ok_or(SplitRefusal::Unmergeable)?;
        let shard = table.begin_merge([lower.shard, upper])?;
        let child = GroupId { shard, ..lower };
        self.insert_group(child, home, generation, region, self.next_epoch());
        Ok(Changed::Something)
    }

    pub(crate) fn ready_to_merge(
        &mut self,
        id: GroupId,
        child: u16,
        index: u64,
        fence: u64,
    ) -> Change {
        let table = self.table_of_filling(GroupId { shard: child, ..id })?;
        Ok(match table.record_ready(id.shard, child, index, fence)? {
            true => Changed::Something,
            false => Changed::Nothing,
        })
    }

    pub(crate) fn remove_shard(&mut self, id: GroupId) -> Change {
        self.group_for_split(id)?;
        let (Some(ShardState::Retired { children }), Some(table)) =
            (self.groups.state(id), self.table_mut(id.namespace))
        else {
            return Err(SplitRefusal::AnotherStage.into());
        };
        table.update(id.shard, |one| one.state = ShardState::Removed { children });
        self.remove_group(id);
        Ok(Changed::Something)
    }

    pub(crate) fn place_group(
        &mut self,
        id: GroupId,
        home: PartitionId,
        leader: Option<NodeId>,
    ) -> Change {
        let mut group = self.group_for_split(id)?.clone();
        self.partitions.find(home)?;
        if (group.home, group.preferred_leader) == (home, leader) {
            return Ok(Changed::Nothing);
        }
        (group.home, group.preferred_leader) = (home, leader);
        self.retarget(group, self.next_epoch());
        Ok(Changed::Something)
    }

    /// Aborts the unfinished split or merge, if any, of which `id` is a parent or a child.
    pub(super) fn abort_split_of(&mut self, id: GroupId, reason: AbortReason) {
        let children = self
            .table_mut(id.namespace)
            .and_then(|table| table.abort(id.shard, reason));
        for shard in children.into_iter().flatten() {
            self.remove_group(GroupId { shard, ..id });
        }
    }

    /// Aborts every unfinished split and merge, before a recovery starts new generations.
    pub(super) fn abort_splits(&mut self) {
        for id in self.groups.iter().map(|one| one.id).collect::<Vec<_>>() {
            self.abort_split_of(id, AbortReason::LossAccepted);
        }
    }

    fn group_for_split(&self, id: GroupId) -> Result<&Group, Refused> {
        self.require_rule(Rule::SPLITS)?;
        self.groups.find(id)
    }

    /// INVARIANT spans-2: a late command affects neither a later split of the parent nor one of the child.
    fn table_of_filling(&mut self, child: GroupId) -> Result<&mut ShardTable, Refused> {
        self.group_for_split(child)?;
        let is_filling = self.groups.state(child) == Some(ShardState::Filling);
        let table = self.table_mut(child.namespace).filter(|_| is_filling);
        Ok(table.ok_or(SplitRefusal::AnotherStage)?)
    }

    fn table_mut(&mut self, namespace: NamespaceId) -> Option<&mut ShardTable> {
        let tables = &mut Arc::make_mut(&mut self.groups).tables;
        tables.get_mut(&namespace).map(Arc::make_mut)
    }
}

impl Groups {
    /// Checks that each table is valid, and that it lists the groups of its namespace.
    pub(super) fn check_tables(&self) -> Result<(), &'static str> {
        for (&namespace, table) in &self.tables {
            let present = table
                .iter()
                .filter(|one| !matches!(one.state, ShardState::Removed { .. }));
            let groups = self.of(namespace).map(|one| one.id.shard);
            if !table.is_valid() || !present.map(|one| one.id).eq(groups) {
                return Err("the shards of a namespace do not cover it, or differ from its groups");
            }
        }
        Ok(())
    }
}
