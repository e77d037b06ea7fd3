//! The commands that name, size and remove regions, and the invariants of regions.
//!
//! A removed region may be unreachable, so its replicas are dropped in one commit and nothing is
//! copied from them. Its nodes stay in the state `Removing` until the metadata leader has moved the
//! votes to other regions.

use alloc::string::String;
use alloc::vec::Vec;
use core::cmp::Reverse;

use ringwood_types::NodeId;

use crate::region::RegionId;
use crate::topology::command::Refused;
use crate::topology::group::{Group, GroupMember};
use crate::topology::home::Home;
use crate::topology::injected_bugs::Plant;
use crate::topology::model::{Node, NodeState, REPLICAS_MAX, Replica, Settings, majority};
use crate::topology::region::{DEFAULT_REGION, Region, RegionRefusal, RegionState};
use crate::topology::state::replay::Rule;
use crate::topology::state::{Change, Changed, Members, Topology, distinct};
use crate::topology::trash::RemovalCause;

impl Topology {
    pub(crate) fn name_region(&mut self, node: NodeId, name: &str) -> Change {
        self.require_rule(Rule::REGIONS)?;
        let id = self.members.find(node)?.region;
        if !self.members.regions.allows_name(id, name) {
            return Err(RegionRefusal::AnotherRegion { node }.into());
        }
        match self.members.regions.get_mut(id) {
            Some(region) if !name.is_empty() && region.name != name => {
                region.name = name.into();
                Ok(Changed::Something)
            }
            _ => Ok(Changed::Nothing),
        }
    }

    pub(crate) fn set_region_replicas(&mut self, replicas: &[(String, u8)]) -> Change {
        self.require_rule(Rule::REGIONS)?;
        let names: Vec<&String> = replicas.iter().map(|(name, _)| name).collect();
        let mut is_valid = distinct(&names);
        let mut regions = self.members.regions.clone();
        for (name, count) in replicas {
            let region = regions.all.iter_mut().find(|region| region.name == *name);
            let region = region.ok_or(RegionRefusal::Unknown)?;
            if region.state == RegionState::TieBreaker && *count > 0 {
                is_valid &= self.members.nodes_in(region.id).any(Node::accepts_replicas);
                region.state = RegionState::Filling;
            }
            region.replicas = *count;
        }
        let total = u8::try_from(regions.total()).unwrap_or(u8::MAX);
        if !is_valid || !regions.are_valid() || total > REPLICAS_MAX {
            return Err(RegionRefusal::InvalidReplicas.into());
        }
        if regions == self.members.regions {
            return Ok(Changed::Nothing);
        }
        (self.members.regions, self.settings.replicas) = (regions, total);
        Ok(Changed::Layout)
    }

    pub(crate) fn set_max_lag(&mut self, seconds: u32) -> Change {
        self.require_rule(Rule::REGIONS)?;
        let before = core::mem::replace(&mut self.members.regions.max_lag_seconds, seconds);
        Ok(match before == seconds {
            true => Changed::Nothing,
            false => Changed::Something,
        })
    }

    pub(crate) fn remove_region(&mut self, name: &str) -> Change {
        self.require_rule(Rule::REGIONS)?;
        let id = self
            .members
            .regions
            .named(name)
            .ok_or(RegionRefusal::Unknown)?
            .id;
        if self.members.regions.serving().all(|region| region.id == id) {
            return Err(RegionRefusal::LastRegion.into());
        }
        self.check_groups_survive(id)?;
        self.check_copies_outside(id)?;
        self.evict(RemovalCause::RegionRemoved, |topology, namespace| {
            topology
                .groups
                .of(namespace)
                .any(|group| depends_on_region(&topology.members, group, id))
        });
        if self.planted.has(Plant::RegionReadmittedWithData) {
            return Ok(self.suspend_region(id));
        }
        self.drop_region(id);
        Ok(Changed::Layout)
    }

    /// Refuses the removal of a region that is a home, or without which a group could not elect a
    /// leader.
    fn check_groups_survive(&self, id: RegionId) -> Result<(), Refused> {
        let depends = |group: &&Group| {
            depends_on_region(&self.members, group, id)
                && !self.namespaces.is_in_trash(group.id.namespace)
        };
        match self.groups.iter().find(depends) {
            Some(group) => Err(RegionRefusal::IsHome {
                namespace: group.id.namespace,
            }
            .into()),
            None => Ok(()),
        }
    }

    /// INVARIANT topology-21: a region with the only in-sync replicas of a partition is not
    /// removed.
    fn check_copies_outside(&self, id: RegionId) -> Result<(), Refused> {
        for (partition, at) in self.partitions.ids().zip(self.partitions.iter()) {
            let is_copy = |one: &&Replica| !one.rebuilding && self.members.is_active(one.node);
            let (local, remote): (Vec<&Replica>, Vec<&Replica>) = (at.read_set().into_iter())
                .filter(is_copy)
                .partition(|one| self.members.region_of(one.node) == id);
            if !local.is_empty() && remote.is_empty() && !at.loss_accepted {
                return Err(Refused::LastCopy { partition });
            }
        }
        Ok(())
    }

    /// Takes a region out of the cluster. Its nodes can never become active again.
    pub(crate) fn drop_region(&mut self, id: RegionId) {
        self.members.regions.all.retain(|region| region.id != id);
        self.settings.replicas = self.members.total_replicas();
        let nodes: Vec<NodeId> = self.members.nodes_in(id).map(|node| node.id).collect();
        for &node in &nodes {
            self.set_state(node, NodeState::Removing);
        }
        for partition in self.partitions.ids() {
            self.drop_replicas(partition, &nodes);
        }
    }

    /// The injected bug: the nodes only count as failed, so they can return with their data.
    fn suspend_region(&mut self, id: RegionId) -> Changed {
        let nodes: Vec<NodeId> = self.members.nodes_in(id).map(|node| node.id).collect();
        self.drop_region(id);
        for node in nodes {
            self.set_state(node, NodeState::PermanentlyFailed);
        }
        Changed::Layout
    }
}

impl Members {
    /// Applies a change of the setting `replicas` to the only region that has replicas.
    pub(crate) fn set_total_replicas(&mut self, replicas: u8) -> Result<(), Refused> {
        if self.regions.is_stretched() {
            return Err(RegionRefusal::ReplicasPerRegion.into());
        }
        for region in self.regions.all.iter_mut().filter(|one| one.replicas > 0) {
            region.replicas = replicas;
        }
        Ok(())
    }

    /// Forgets a tie-breaking site whose last node has been removed.
    pub(super) fn forget_empty_region(&mut self, id: RegionId) {
        if self.nodes_in(id).next().is_none() {
            (self.regions.all).retain(|region| region.id != id || region.replicas > 0);
        }
    }

    /// Makes `id` the only region. A region that had no replicas gets the default number.
    pub(crate) fn keep_only_region(&mut self, id: RegionId) {
        let known = self.regions.get(id).cloned();
        let replicas = known.as_ref().map(|one| one.replicas).filter(|&n| n > 0);
        let replicas = replicas.unwrap_or(Settings::default().replicas);
        self.regions.all = alloc::vec![Region {
            id,
            name: known.map_or_else(|| DEFAULT_REGION.into(), |one| one.name),
            replicas,
            state: RegionState::Serving,
        }];
    }

    /// Gives `each` replicas to the two regions with the most nodes. Any others are tie-breaking
    /// sites.
    pub(crate) fn size_founding_regions(&mut self, each: u8) {
        let mut ids: Vec<_> = self.regions.iter().map(|region| region.id).collect();
        ringwood_types::sort::by_key(&mut ids, |&id| Reverse(self.nodes_in(id).count()));
        ids.truncate(2);
        for region in &mut self.regions.all {
            (region.replicas, region.state) = match ids.contains(&region.id) {
                true => (each, RegionState::Serving),
                false => (0, RegionState::TieBreaker),
            };
        }
    }

    /// Returns the first violation of the invariants of the regions and their nodes. The regions
    /// must have `replicas` replicas in total.
    pub(crate) fn check_regions(&self, replicas: u8) -> Result<(), &'static str> {
        if !self.regions.are_valid() || self.regions.total() != usize::from(replicas) {
            return Err("the regions are invalid, or their replicas do not add up");
        }
        let is_placed = |node: &Node| match node.state {
            NodeState::Removing | NodeState::Removed => node.region <= self.regions.last,
            _ => self.regions.get(node.region).is_some(),
        };
        match self.nodes.values().all(is_placed) {
            true => Ok(()),
            false => Err("a node of a removed region is still a member"),
        }
    }

    /// Lets a region that has been filled serve reads.
    pub(crate) fn set_serving(&mut self, id: RegionId) {
        if let Some(region) = self.regions.get_mut(id) {
            region.state = RegionState::Serving;
        }
    }

    /// Returns the sum of the replica counts of all regions.
    pub(crate) fn total_replicas(&self) -> u8 {
        self.regions.iter().map(|region| region.replicas).sum()
    }
}

fn depends_on_region(members: &Members, group: &Group, id: RegionId) -> bool {
    let is_local = |voter: &GroupMember| members.region_of(voter.node) == id;
    let others = (group.voters.iter()).filter(|one| !is_local(one) && members.is_usable(**one));
    group.region == Home::Region(id)
        || group.voters.iter().any(is_local) && others.count() < majority(group.voters.len())
}
