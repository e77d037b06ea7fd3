//! The commands that create the groups of a strong namespace, record their voters and force a new
//! generation, and the rule that keeps their targets equal to the replica table.

use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;

use ringwood_types::{Epoch, NamespaceId, NodeId, PartitionId};

use super::homes::{Roles, assign_roles};
use crate::injection::invariant;
use crate::region::RegionId;
use crate::topology::command::Refused;
use crate::topology::group::{
    GROUPS_MAX, Generation, Group, GroupId, GroupMember, StandaloneShards, same_members,
};
use crate::topology::home::Home;
use crate::topology::injected_bugs::Plant;
use crate::topology::model::{NodeRole, majority};
use crate::topology::shard_table::{AbortReason, ShardState, SplitRefusal};
use crate::topology::state::replay::Rule;
use crate::topology::state::{Change, Changed, Groups, Topology, distinct};

/// 2^16 divided by the golden ratio. Its multiples spread evenly over a range of any size.
const GOLDEN_STEP: usize = 40_503;

impl Topology {
    /// Adds the groups of the first node to a topology that was just [bootstrapped](Self::bootstrap)
    /// or [founded](Self::found). `highest` is the highest generation that the node
    /// has used.
    #[must_use]
    pub fn with_groups(mut self, namespaces: &[StandaloneShards], highest: Generation) -> Self {
        let home = self.default_home(RegionId::FIRST);
        // A choice visits all groups, so one choice for each namespace would take quadratic time.
        let total: usize = namespaces.iter().map(|one| usize::from(one.shards)).sum();
        let mut partitions = self.choose_homes(total, home).into_iter();
        for one in namespaces {
            let namespace = one.namespace;
            for (shard, partition) in (0..one.shards).zip(&mut partitions) {
                let id = GroupId { namespace, shard };
                self.insert_group(id, partition, one.generation, home, self.epoch);
            }
        }
        let groups = Arc::make_mut(&mut self.groups);
        groups.highest_generation = groups.highest_generation.max(highest);
        self
    }

    /// Returns whether too few of a group's reported voters are [usable] to elect a leader. The group
    /// stays in this state until nodes return with their disks or an operator accepts the loss.
    ///
    /// [usable]: crate::topology::Members::is_usable
    #[must_use]
    pub fn is_group_stuck(&self, group: &Group) -> bool {
        group.founders.is_empty()
            || self.members.usable_voters(group, None) < majority(group.voters.len())
    }

    pub(crate) fn create_strong_namespace(
        &mut self,
        name: &str,
        policy: &[u8],
        shards: u16,
        generation: Generation,
        home: Option<Home>,
    ) -> Change {
        self.require_rule(home.map_or(Rule::STRONG_NAMESPACES, |_| Rule::REGIONS))?;
        let home = home.unwrap_or_else(|| self.default_home(RegionId::FIRST));
        self.check_new_shards(shards, home)?;
        let generation = generation.for_new_namespace(self.groups.highest_generation);
        let generation = generation.ok_or(Refused::GenerationsExhausted)?;
        let generation = generation.max(self.floors().first_unused(name)?);
        let changed = self.namespaces.create(name, policy)?;
        if let Changed::Namespace(id) = changed {
            self.insert_groups(id, shards, generation, home, self.next_epoch());
        }
        Ok(changed)
    }

    pub(crate) fn check_new_shards(&self, shards: u16, home: Home) -> Result<(), Refused> {
        self.check_home(home)?;
        let partitions = self.ring().partitions().get();
        if !shards.is_power_of_two() || u32::from(shards) > partitions {
            return Err(Refused::InvalidShards { partitions });
        }
        self.check_room_for_groups(shards)
    }

    pub(crate) fn check_room_for_groups(&self, shards: u16) -> Result<(), Refused> {
        let existing = self.counted_groups();
        if existing + usize::from(shards) > GROUPS_MAX {
            let existing = u32::try_from(existing).unwrap_or(u32::MAX);
            return Err(Refused::TooManyGroups { existing });
        }
        Ok(())
    }

    pub(crate) fn insert_groups(
        &mut self,
        namespace: NamespaceId,
        shards: u16,
        generation: Generation,
        region: Home,
        since: Epoch,
    ) {
        for (shard, home) in (0..).zip(self.choose_homes(shards.into(), region)) {
            let id = GroupId { namespace, shard };
            self.insert_group(id, home, generation, region, since);
        }
    }

    pub(super) fn insert_group(
        &mut self,
        id: GroupId,
        home: PartitionId,
        generation: Generation,
        region: Home,
        since: Epoch,
    ) {
        invariant!(
            self.planted,
            self.groups.get(id).is_none(),
            "spans-2: a shard id is never reused"
        );
        let replicas = &self.partitions[home.index()].replicas;
        let mut founders = assign_roles(&self.members, region, home, replicas.iter()).voters;
        if founders.iter().any(|one| self.members.is_active(one.node)) {
            founders.retain(|one| self.members.is_active(one.node));
        }
        let mut group = self.new_generation(id, home, generation, founders, since);
        (group.region, group.hosts) = (region, Vec::new());
        self.retarget(group, since);
    }

    /// Chooses home partitions so that each node is the preferred leader of its share of the groups.
    pub(super) fn choose_homes(&self, shards: usize, region: Home) -> Vec<PartitionId> {
        let primary = |id: PartitionId, region: Home| {
            let nodes = self.partitions[id.index()].intended();
            let votes = |node: &&NodeId| region == Home::Region(self.members.region_of(**node));
            *nodes.iter().find(votes).unwrap_or(&nodes[0])
        };
        // For each node, the partitions that list it first, and the number of groups in them.
        let mut loads: BTreeMap<NodeId, (Vec<PartitionId>, usize)> = BTreeMap::new();
        for id in self.partitions.ids() {
            loads.entry(primary(id, region)).or_default().0.push(id);
        }
        let stays = |id| {
            self.groups
                .state(id)
                .and_then(ShardState::children)
                .is_none()
        };
        for group in self
            .groups
            .iter()
            .filter(|one| one.region == region && stays(one.id))
        {
            loads.entry(primary(group.home, region)).or_default().1 += 1;
        }
        let mut choose = || {
            let lightest = (loads.values_mut())
                .min_by_key(|(partitions, groups)| ((2 * *groups + 1) << 16) / partitions.len());
            let (partitions, groups) = lightest.expect("a ring has a partition");
            let fraction = (*groups * GOLDEN_STEP) & 0xffff;
            *groups += 1;
            partitions[(fraction * partitions.len()) >> 16]
        };
        (0..shards).map(|_| choose()).collect()
    }

    /// Describes a group whose generation starts in the epoch `since`. It keeps the home of the
    /// previous generation, unless that region is gone.
    pub(super) fn new_generation(
        &self,
        id: GroupId,
        home: PartitionId,
        generation: Generation,
        founders: Vec<GroupMember>,
        since: Epoch,
    ) -> Group {
        let region = match self
            .groups
            .get(id)
            .map(|old| old.region)
            .unwrap_or_default()
        {
            Home::Region(region) => self.default_home(region),
            Home::All => Home::All,
        };
        let roles = assign_roles(
            &self.members,
            region,
            home,
            self.partitions[home.index()].new_set(),
        );
        let mut group = Group {
            id,
            home,
            preferred_leader: None,
            region,
            generation,
            renewal: None,
            seal: None,
            voters: founders.clone(),
            founders,
            former_founders: Vec::new(),
            target: roles.voters,
            learners: roles.learners,
            target_since: since,
            reported_index: 0,
            reported_epoch: since,
            hosts: Vec::new(),
        };
        group.voters.sort_unstable();
        group.add_hosts();
        group
    }

    pub(super) fn store_group(&mut self, group: Group) {
        if cfg!(debug_assertions)
            && let Some(old) = self.groups.get(group.id)
        {
            invariant!(
                self.planted,
                old.generation <= group.generation,
                "groups-3: the generation of a group never decreases"
            );
            let is_new = old.generation != group.generation;
            let keeps = |old: &[NodeId], new: &[NodeId]| old.iter().all(|one| new.contains(one));
            invariant!(
                self.planted,
                is_new
                    || keeps(&old.hosts, &group.hosts)
                    || group.reported_epoch >= group.target_since,
                "groups-1: a host is released only by a report for the current target"
            );
            invariant!(
                self.planted,
                is_new || keeps(&old.former_founders, &group.former_founders),
                "groups-2: a former founder never founds the same generation again"
            );
        }
        let groups = Arc::make_mut(&mut self.groups);
        groups.highest_generation = groups.highest_generation.max(group.generation);
        groups.by_id.insert(group.id, group);
    }

    pub(crate) fn drop_groups(&mut self, namespace: NamespaceId) {
        for id in self
            .groups
            .of(namespace)
            .map(|one| one.id)
            .collect::<Vec<_>>()
        {
            self.remove_group(id);
        }
        Arc::make_mut(&mut self.groups).tables.remove(&namespace);
    }

    pub(super) fn remove_group(&mut self, id: GroupId) {
        let removed = Arc::make_mut(&mut self.groups).by_id.remove(&id);
        for node in removed.into_iter().flat_map(|group| group.hosts) {
            self.finish_removal(node);
        }
    }

    pub(crate) fn record_voters(
        &mut self,
        id: GroupId,
        generation: Generation,
        index: u64,
        epoch: Epoch,
        voters: &[GroupMember],
    ) -> Change {
        let mut group = self.groups.find_in_generation(id, generation)?.clone();
        if !group.learns_from(generation, index, epoch, voters) {
            return Ok(Changed::Nothing);
        }
        let is_host = |voter: &GroupMember| group.hosts.contains(&voter.node);
        if voters.is_empty() || !distinct(voters) || !voters.iter().all(is_host) {
            return Err(Refused::InvalidVoters { group: id });
        }
        group.voters = voters.to_vec();
        group.voters.sort_unstable();
        (group.reported_index, group.reported_epoch) = (index, epoch);
        let mut released = Vec::new();
        // INVARIANT groups-1: a leader with an older target could still add any earlier host.
        if epoch >= group.target_since {
            released = core::mem::take(&mut group.hosts);
            group.add_hosts();
            released.retain(|node| !group.hosts.contains(node));
        }
        // INVARIANT groups-2
        for founder in &group.founders {
            if released.contains(&founder.node) && !group.former_founders.contains(&founder.node) {
                group.former_founders.push(founder.node);
            }
        }
        self.store_group(group);
        released.into_iter().for_each(|id| self.finish_removal(id));
        Ok(Changed::Something)
    }

    pub(crate) fn freeze_group(&mut self, id: GroupId, generation: Generation) -> Change {
        let old = self.groups.find_in_generation(id, generation)?.clone();
        self.namespaces
            .check_loss(|namespace| namespace == id.namespace)?;
        let next = generation.after(0).ok_or(Refused::GenerationsExhausted)?;
        self.strand_group(&old, next);
        // The children of a split have the generation that their parent has just taken.
        self.abort_split_of(id, AbortReason::LossAccepted);
        for node in old.hosts {
            if !self.members.is_active(node) {
                self.finish_removal(node);
            }
        }
        Ok(Changed::Something)
    }

    /// Starts `generation` without a founder, and keeps the copies on all living nodes.
    pub(super) fn strand_group(&mut self, old: &Group, generation: Generation) {
        let since = self.next_epoch();
        let mut group = self.new_generation(old.id, old.home, generation, Vec::new(), since);
        group.voters.clone_from(&group.target);
        group.voters.sort_unstable();
        group.reported_epoch = Epoch::default();
        (group.hosts).extend(old.hosts.iter().filter(|&&id| self.members.is_active(id)));
        group.add_hosts();
        self.store_group(group);
    }

    pub(crate) fn force_group(
        &mut self,
        id: GroupId,
        generation: Generation,
        survivor: NodeId,
    ) -> Change {
        let (old, next) = self.check_survivor(id, generation, survivor)?;
        // The survivor may lack the seal and the last events. After a recovery, the group has lost its
        // history anyway, and stays for its decisions.
        if self.groups.has_moved(id) && !old.founders.is_empty() {
            return self.remove_shard(id);
        }
        let founders = alloc::vec![self.members.group_member(survivor)];
        let mut group = self.new_generation(id, old.home, next, founders, self.next_epoch());
        // The other copies stay until the new generation has reported, in case the survivor fails.
        let (kept, released): (Vec<NodeId>, _) = old
            .hosts
            .iter()
            .partition(|&&id| self.members.is_active(id));
        group.hosts.extend(kept);
        group.add_hosts();
        group.reported_epoch = Epoch::default();
        self.store_group(group);
        // The parent may have lost its seal, and a child its imports.
        if !self.planted.has(Plant::ForceKeepsSplit) {
            self.abort_split_of(id, AbortReason::LossAccepted);
        }
        released.into_iter().for_each(|id| self.finish_removal(id));
        Ok(Changed::Something)
    }

    /// Checks that `survivor` can start the generation after `generation`. Returns the group and that
    /// next generation.
    pub(super) fn check_survivor(
        &self,
        id: GroupId,
        generation: Generation,
        survivor: NodeId,
    ) -> Result<(&Group, Generation), Refused> {
        let group = self.groups.find_in_generation(id, generation)?;
        self.namespaces
            .check_loss(|namespace| namespace == id.namespace)?;
        let node = self.members.find(survivor)?;
        if !node.state.is_active() {
            return Err(Refused::NodeFailed { node: survivor });
        }
        if node.role() == NodeRole::Coordinator {
            return Err(Refused::CoordinatorOnly { node: survivor });
        }
        // INVARIANT groups-3
        let next = generation.after(0).ok_or(Refused::GenerationsExhausted)?;
        Ok((group, next))
    }

    /// Updates the targets that the change of the current epoch has affected.
    pub(crate) fn retarget_groups(&mut self) {
        let has_changed = |group: &&Group| {
            let is_touched = self.partitions[group.home.index()].epoch == self.epoch;
            // A tie-breaking voter need not be a replica of the partition.
            (is_touched || group.region == Home::All) && !self.has_wanted_roles(group)
        };
        let changed: Vec<_> = self.groups.iter().filter(has_changed).cloned().collect();
        for group in changed {
            self.retarget(group, self.epoch);
        }
    }

    /// Stores `group` with the target that it has from the epoch `since` on.
    pub(super) fn retarget(&mut self, mut group: Group, since: Epoch) {
        let Roles { voters, learners } = self.wanted_roles(&group);
        if !same_members(&group.target, &voters) || !same_members(&group.learners, &learners) {
            group.target_since = since;
        }
        (group.target, group.learners) = (voters, learners);
        group.add_hosts();
        self.store_group(group);
    }

    fn has_wanted_roles(&self, group: &Group) -> bool {
        let Roles { voters, learners } = self.wanted_roles(group);
        voters == group.target && learners == group.learners
    }

    /// Returns the first violation of the invariants of groups.
    pub(crate) fn check_groups(&self) -> Result<(), &'static str> {
        for group in self.groups.iter() {
            if !self.namespaces.contains(group.id.namespace) {
                return Err("a group of an unknown namespace");
            }
            if self.partition(group.home).is_none() || !self.has_wanted_roles(group) {
                return Err("a group's target differs from its home partition");
            }
            if group.region.name(self.regions()).is_none()
                || self.groups.home_of(group.id.namespace) != Some(group.region)
            {
                return Err("a group's home is unknown, or differs from that of its namespace");
            }
            let mut members = group.members();
            if group.voters.is_empty() || !members.all(|one| group.hosts.contains(&one.node)) {
                return Err("a group has no voter, or a member that is not one of its hosts");
            }
            if !group.hosts.iter().all(|id| self.members.get(*id).is_some()) {
                return Err("a group on an unknown node");
            }
            if group.generation > self.groups.highest_generation {
                return Err("a generation above the highest one");
            }
            if group.renewal.is_some_and(|next| next <= group.generation) {
                return Err("a renewal that does not raise the generation");
            }
        }
        self.groups.check_tables()
    }
}

impl Groups {
    pub(crate) fn hosted_by(&self, id: NodeId) -> impl Iterator<Item = &Group> {
        self.iter().filter(move |group| group.hosts.contains(&id))
    }

    pub(super) fn find(&self, id: GroupId) -> Result<&Group, Refused> {
        self.get(id).ok_or_else(|| match self.table(id.namespace) {
            Some(_) => SplitRefusal::AnotherStage.into(),
            None => Refused::UnknownNamespace { id: id.namespace },
        })
    }

    pub(super) fn find_in_generation(
        &self,
        id: GroupId,
        generation: Generation,
    ) -> Result<&Group, Refused> {
        let group = self.find(id)?;
        match group.generation == generation {
            true => Ok(group),
            false => Err(Refused::AnotherGeneration { group: id }),
        }
    }
}

impl Group {
    /// Returns the reported voters, and the wanted voters and learners.
    fn members(&self) -> impl Iterator<Item = &GroupMember> {
        (self.voters.iter().chain(&self.target)).chain(&self.learners)
    }

    /// Makes all [members](Self::members) hosts.
    pub(crate) fn add_hosts(&mut self) {
        let nodes: Vec<NodeId> = self.members().map(|one| one.node).collect();
        self.hosts.extend(nodes);
        self.hosts.sort_unstable();
        self.hosts.dedup();
    }
}
