//! The division of a group's replicas into voters and learners, and the commands that change the home
//! of a strong namespace.
//!
//! A change of the home only changes the targets of the namespace's groups. Their leaders then promote
//! and demote members through Raft, so nothing is lost. A group that cannot reach its voters needs a
//! [`Survivor`], which starts a new generation.

use alloc::vec::Vec;
use core::cmp::Reverse;

use ringwood_types::{NamespaceId, NodeId, PartitionId};

use crate::region::RegionId;
use crate::topology::command::Refused;
use crate::topology::group::{Group, GroupId, GroupMember, Survivor};
use crate::topology::home::{Home, HomeRefusal};
use crate::topology::model::{Node, Replica};
use crate::topology::state::replay::Rule;
use crate::topology::state::{Change, Changed, Members, Topology, distinct};

/// With [`Home::All`], each of the two main regions has at most this many voters.
const VOTERS_PER_REGION: usize = 2;

/// The members that a group is meant to have.
pub(super) struct Roles {
    pub(super) voters: Vec<GroupMember>,
    pub(super) learners: Vec<GroupMember>,
}

impl Topology {
    /// Checks that a strong namespace can have the home `home`.
    ///
    /// # Errors
    /// [`HomeRefusal::NotServing`] or [`HomeRefusal::TooFewRegions`].
    pub fn check_home(&self, home: Home) -> Result<(), HomeRefusal> {
        match home {
            Home::Region(id) if self.regions().serving().any(|one| one.id == id) => Ok(()),
            Home::Region(_) => Err(HomeRefusal::NotServing),
            Home::All => {
                let main = main_regions(&self.members).ok_or(HomeRefusal::TooFewRegions)?;
                let tie_breaker = tie_breakers(&self.members, main).next();
                tie_breaker.map(drop).ok_or(HomeRefusal::TooFewRegions)
            }
        }
    }

    /// Returns the home of a namespace that a node of `region` creates without naming one.
    #[must_use]
    pub fn default_home(&self, region: RegionId) -> Home {
        Home::Region(self.regions().serving_for(region))
    }

    /// Returns the number of groups with the home `all` whose voters share one region, because the
    /// cluster lacks the nodes for three.
    #[must_use]
    pub fn unspread_groups(&self) -> usize {
        let is_unspread = |group: &&Group| {
            let mut regions = group
                .target
                .iter()
                .map(|one| self.members.region_of(one.node));
            let first = regions.next();
            group.region == Home::All && regions.all(|region| Some(region) == first)
        };
        self.groups.iter().filter(is_unspread).count()
    }

    pub(crate) fn set_home(
        &mut self,
        namespace: NamespaceId,
        home: Home,
        survivors: &[Survivor],
    ) -> Change {
        self.require_rule(Rule::REGIONS)?;
        if !self.namespaces.contains(namespace) {
            return Err(Refused::UnknownNamespace { id: namespace });
        }
        let before = self.groups.home_of(namespace);
        if before.ok_or(HomeRefusal::NotStrong)? == home && survivors.is_empty() {
            return Ok(Changed::Nothing);
        }
        self.check_home(home)?;
        let id = |shard| GroupId { namespace, shard };
        let shards: Vec<u16> = survivors.iter().map(|one| one.shard).collect();
        if !distinct(&shards) {
            let group = id(shards[0]);
            return Err(Refused::InvalidVoters { group });
        }
        for one in survivors {
            self.check_survivor(id(one.shard), one.generation, one.node)?;
        }
        for mut group in self.groups.of(namespace).cloned().collect::<Vec<_>>() {
            group.region = home;
            self.retarget(group, self.next_epoch());
        }
        for one in survivors {
            // An earlier survivor may have aborted the split that created this group.
            if self.groups.get(id(one.shard)).is_some() {
                self.force_group(id(one.shard), one.generation, one.node)?;
            }
        }
        Ok(Changed::Something)
    }

    /// Starts a generation without a founder in every group, after a recovery with a plan. Only the
    /// running nodes know which copy is the most advanced, so a later `ForceGroup` names the survivor.
    ///
    /// `margin` is an upper bound on the generations that the lost cluster has used (`groups-3`).
    pub(crate) fn strand_groups(&mut self, margin: u16) -> Result<(), Refused> {
        self.abort_splits();
        self.skip_floors(margin);
        let generation = self.groups.highest_generation.after(margin);
        for old in self.groups.iter().cloned().collect::<Vec<_>>() {
            let generation = generation.ok_or(Refused::GenerationsExhausted)?;
            self.strand_group(&old, generation);
        }
        Ok(())
    }

    /// Returns the voters and the learners that a group with this home and home partition would get.
    #[must_use]
    pub fn members_at(&self, home: Home, partition: PartitionId) -> (Vec<NodeId>, Vec<NodeId>) {
        let roles = assign_roles(
            &self.members,
            home,
            partition,
            self.partitions[partition.index()].new_set(),
        );
        let nodes = |members: &[GroupMember]| members.iter().map(|one| one.node).collect();
        (nodes(&roles.voters), nodes(&roles.learners))
    }

    /// Returns the members that `group` is meant to have once its partition's move has finished.
    pub(super) fn wanted_roles(&self, group: &Group) -> Roles {
        let replicas = self.partitions[group.home.index()].new_set();
        let mut roles = assign_roles(&self.members, group.region, group.home, replicas);
        if let Some(at) = roles
            .voters
            .iter()
            .position(|one| Some(one.node) == group.preferred_leader)
        {
            roles.voters[..=at].rotate_right(1);
        }
        roles
    }

    pub(crate) fn assign_groups_to(
        &mut self,
        survivor: NodeId,
        margin: u16,
    ) -> Result<(), Refused> {
        self.abort_splits();
        self.skip_floors(margin);
        let groups: Vec<_> = self.groups.iter().map(|one| (one.id, one.home)).collect();
        let generation = self.groups.highest_generation.after(margin);
        for (id, home) in groups {
            let generation = generation.ok_or(Refused::GenerationsExhausted)?;
            let founders = alloc::vec![self.members.group_member(survivor)];
            let group = self.new_generation(id, home, generation, founders, self.next_epoch());
            self.store_group(group);
        }
        Ok(())
    }
}

/// Divides the `replicas` of `partition` into voters and learners, and keeps their order.
///
/// If the cluster has lost one of the three regions of [`Home::All`], the first region that is
/// serving stands in as the home.
pub(super) fn assign_roles<'a>(
    members: &Members,
    home: Home,
    partition: PartitionId,
    replicas: impl Iterator<Item = &'a Replica>,
) -> Roles {
    let nodes: Vec<NodeId> = replicas.map(|one| one.node).collect();
    let in_region = |id: RegionId| {
        let id = members.regions().serving_for(id);
        let local = nodes.iter().filter(|&&node| members.region_of(node) == id);
        local.copied().collect::<Vec<_>>()
    };
    let voters = match home {
        Home::Region(id) => in_region(id),
        Home::All => {
            (spread(members, partition, &nodes)).unwrap_or_else(|| in_region(RegionId::FIRST))
        }
    };
    let learners = nodes.iter().filter(|node| !voters.contains(node));
    Roles {
        learners: learners.map(|&node| members.group_member(node)).collect(),
        voters: voters
            .iter()
            .map(|&node| members.group_member(node))
            .collect(),
    }
}

/// Returns equally many voters from each main region, followed by one from a third region.
fn spread(members: &Members, partition: PartitionId, replicas: &[NodeId]) -> Option<Vec<NodeId>> {
    let main = main_regions(members)?;
    let candidates = main.map(|region| {
        let local = replicas
            .iter()
            .filter(|&&id| members.region_of(id) == region);
        let mut local: Vec<NodeId> = local.copied().collect();
        ringwood_types::sort::by_key(&mut local, |&id| !members.is_active(id));
        local
    });
    let each = (candidates.iter().map(Vec::len)).fold(VOTERS_PER_REGION, usize::min);
    let is_chosen = |id: &&NodeId| candidates.iter().any(|local| local[..each].contains(id));
    let mut voters: Vec<NodeId> = replicas.iter().filter(is_chosen).copied().collect();
    // A replica has the data anyway. Otherwise the partitions take turns over the nodes.
    let tie_breakers: Vec<NodeId> = tie_breakers(members, main).map(|node| node.id).collect();
    let turn = partition.index().checked_rem(tie_breakers.len())?;
    let replica = replicas.iter().find(|id| tie_breakers.contains(id));
    voters.push(*replica.unwrap_or(&tie_breakers[turn]));
    (each > 0).then_some(voters)
}

/// Returns the two serving regions with the most replicas.
fn main_regions(members: &Members) -> Option<[RegionId; 2]> {
    let mut serving: Vec<_> = members.regions().serving().collect();
    ringwood_types::sort::by_key(&mut serving, |region| Reverse(region.replicas));
    let [first, second] = serving.first_chunk()?;
    Some([first.id, second.id])
}

/// Returns the nodes outside the `main` regions that can host a voter.
fn tie_breakers(members: &Members, main: [RegionId; 2]) -> impl Iterator<Item = &Node> {
    (members.iter()).filter(move |node| node.accepts_replicas() && !main.contains(&node.region))
}
