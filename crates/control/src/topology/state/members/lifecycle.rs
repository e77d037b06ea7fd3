//! The commands that add, change, decommission, fail, remove and replace nodes.

use alloc::string::String;

use ringwood_types::{Epoch, NodeId};

use super::DEPARTED;
use crate::injection::invariant;
use crate::region::RegionId;
use crate::topology::command::{NewNode, NodeChange, Refused};
use crate::topology::feature::Feature;
use crate::topology::group::Group;
use crate::topology::model::{Node, NodeRole, NodeState, Partition, Replica, is_name, majority};
use crate::topology::region::RegionRefusal;
use crate::topology::state::replay::Rule;
use crate::topology::state::{Change, Changed, Members, Topology, meets_quorum, stays};

/// Highest weight of a node.
const WEIGHT_MAX: u32 = 1_000_000;
/// Maximum length of an address or a zone, in bytes.
const TEXT_LEN_MAX: usize = 255;

impl Topology {
    pub(crate) fn add_node(&mut self, new: &NewNode) -> Change {
        if let Some(known) = self.members.get(new.id) {
            return match known.state {
                NodeState::Removed => Err(Refused::NodeRemoved { node: new.id }),
                _ => Ok(Changed::Nothing),
            };
        }
        check_node(
            &new.name,
            &new.peer_address,
            &new.client_address,
            &new.zone,
            new.weight,
        )?;
        let role = NodeRole::of_weight(new.weight);
        if role == NodeRole::Coordinator && !self.follows(Rule::COORDINATORS) {
            return Err(Refused::InvalidNode);
        }
        let members = || self.members.current();
        if let Some(other) = members().find(|node| node.name == new.name) {
            return Err(Refused::NameTaken {
                by: other.id,
                same_address: other.peer_address == new.peer_address,
            });
        }
        if let Some(other) = members().find(|node| node.peer_address == new.peer_address) {
            return Err(Refused::AddressTaken { by: other.id });
        }
        if !new.region.is_empty() {
            self.require_rule(Rule::REGIONS)?;
        }
        let region = self.members.regions.admit(&new.region)?;
        self.insert_node(new.clone(), region, self.next_epoch());
        if role == NodeRole::Coordinator {
            return Ok(Changed::Something);
        }
        self.request_rebalance();
        Ok(Changed::Layout)
    }

    pub(crate) fn insert_node(&mut self, new: NewNode, region: RegionId, since: Epoch) {
        let node = Node {
            id: new.id,
            name: new.name,
            peer_address: new.peer_address,
            client_address: new.client_address,
            zone: new.zone,
            region,
            weight: new.weight,
            state: NodeState::Joined,
            since,
            start: new.start,
            guest: self.partitions.issue(),
        };
        self.members.nodes.insert(node.id, node);
    }

    pub(crate) fn leave(&mut self, id: NodeId, fewer: bool) -> Change {
        match self.members.find(id)?.state {
            NodeState::Leaving => return Ok(Changed::Nothing),
            NodeState::PermanentlyFailed => return Err(Refused::NodeFailed { node: id }),
            NodeState::Removing => return Err(Refused::NodeDeparting { node: id }),
            NodeState::Joined | NodeState::Removed => {}
        }
        self.members.check_remaining_nodes(id, fewer)?;
        self.set_state(id, NodeState::Leaving);
        Ok(Changed::Layout)
    }

    pub(crate) fn left(&mut self, id: NodeId, clear: Epoch) -> Change {
        let node = self.members.find(id)?;
        // INVARIANT topology-14: a node stores no new hints once it has applied its own departure,
        // so its report of having none must be from that epoch or later.
        if node.state != NodeState::Leaving || clear < node.since || self.holds(id) {
            return Ok(Changed::Nothing);
        }
        self.set_state(id, NodeState::Removed);
        if self.follows(Rule::ORDERLY_DEPARTURES)
            && let Some(node) = self.members.nodes.get_mut(&id)
        {
            node.start = DEPARTED;
        }
        Ok(Changed::Layout)
    }

    pub(crate) fn stay(&mut self, id: NodeId) -> Change {
        match self.members.find(id)?.state {
            NodeState::Leaving => {
                self.set_state(id, NodeState::Joined);
                Ok(Changed::Layout)
            }
            NodeState::PermanentlyFailed => Err(Refused::NodeFailed { node: id }),
            NodeState::Removing => Err(Refused::NodeDeparting { node: id }),
            NodeState::Joined | NodeState::Removed => Ok(Changed::Nothing),
        }
    }

    pub(crate) fn mark_failed(&mut self, id: NodeId, by_operator: bool) -> Change {
        let state = self.members.find(id)?.state;
        if !state.is_active() {
            return Ok(Changed::Nothing);
        }
        let stores_data = |node: &Node| node.state.is_active() && node.role() == NodeRole::Data;
        if !self
            .members
            .current()
            .any(|node| node.id != id && stores_data(node))
        {
            return Err(Refused::LastNode);
        }
        let failed = self
            .members
            .current()
            .filter(|node| !node.state.is_active() && self.holds(node.id));
        let failed = u32::try_from(failed.count()).unwrap_or(u32::MAX);
        if !by_operator && failed >= self.settings.failures_at_once_max {
            return Err(Refused::TooManyFailures { failed });
        }
        // A silent data node may only be cut off, and may hold the only copy of an acknowledged
        // intent. Only an operator can give that up. Earlier releases must reach the same state.
        let is_lost = by_operator
            || self.members.find(id)?.role() == NodeRole::Coordinator
            || !self.supports(Feature::SilentLeaversStay);
        // Remove a leaving node that is lost, unless its replicas may still be needed.
        let next = match state {
            NodeState::Leaving if is_lost && self.is_rebuildable_without(id) => NodeState::Removing,
            _ => NodeState::PermanentlyFailed,
        };
        self.set_state(id, next);
        self.end_cleanups_of(id);
        self.finish_removal(id);
        Ok(Changed::Layout)
    }

    pub(crate) fn returned(&mut self, id: NodeId) -> Change {
        match self.members.find(id)?.state {
            NodeState::PermanentlyFailed => {
                self.set_state(id, NodeState::Joined);
                Ok(Changed::Layout)
            }
            NodeState::Removing => Err(Refused::NodeDeparting { node: id }),
            _ => Ok(Changed::Nothing),
        }
    }

    pub(crate) fn remove(&mut self, id: NodeId, fewer: bool) -> Change {
        match self.members.find(id)?.state {
            NodeState::Removing if self.members.is_of_removed_region(id) && !self.holds(id) => {
                self.set_state(id, NodeState::Removed);
                return Ok(Changed::Layout);
            }
            NodeState::Removing => return Ok(Changed::Nothing),
            NodeState::PermanentlyFailed => {}
            _ => return Err(Refused::NodeActive { node: id }),
        }
        self.members.check_remaining_nodes(id, fewer)?;
        self.check_copies(id)?;
        self.set_state(id, NodeState::Removing);
        self.finish_removal(id);
        Ok(Changed::Layout)
    }

    pub(crate) fn replace(&mut self, old: NodeId, new: NodeId) -> Change {
        let state = self.members.find(old)?.state;
        let successor = self.members.find(new)?.state;
        if !successor.is_active() {
            return Err(Refused::NodeFailed { node: new });
        }
        if !stays(successor) || old == new {
            return Err(Refused::NodeDeparting { node: new });
        }
        if self.members.find(new)?.role() == NodeRole::Coordinator {
            return Err(Refused::CoordinatorOnly { node: new });
        }
        if self.members.region_of(old) != self.members.region_of(new) {
            return Err(RegionRefusal::AnotherRegion { node: new }.into());
        }
        // If the successor already has a replica of a partition, the old node's replica gets no
        // replacement there. Apply the same check as for `leave`.
        let lacks_replacement = |partition: &Partition| {
            let nodes = partition.intended();
            nodes.contains(&old) && nodes.contains(&new)
        };
        if self.partitions.iter().any(lacks_replacement) {
            self.members.check_remaining_nodes(old, false)?;
        }
        if state == NodeState::PermanentlyFailed {
            self.check_copies(old)?;
        }
        let next = if state.is_active() {
            NodeState::Leaving
        } else {
            NodeState::Removing
        };
        for partition in self.partitions.ids() {
            let mut nodes = self.partitions[partition.index()].intended();
            if nodes.contains(&old) && !nodes.contains(&new) {
                let place = nodes.iter_mut().find(|node| **node == old);
                *place.expect("the old node is in the list") = new;
                self.want(partition, nodes);
            }
        }
        self.set_state(old, next);
        self.finish_removal(old);
        // The successor may have received a share of its own when it joined.
        self.request_rebalance();
        Ok(Changed::Layout)
    }

    pub(crate) fn set_state(&mut self, id: NodeId, state: NodeState) {
        let since = self.next_epoch();
        if let Some(node) = self.members.nodes.get_mut(&id) {
            invariant!(
                self.planted,
                may_become(node.state, state),
                "topology-20: a node changes its state only along the legal transitions"
            );
            let returns = node.state == NodeState::PermanentlyFailed && state == NodeState::Joined;
            (node.state, node.since) = (state, since);
            // Other nodes may have taken over its replicas.
            if returns && node.role() == NodeRole::Data && self.rebalances_after_return() {
                self.request_rebalance();
            }
        }
        if state == NodeState::Removed {
            invariant!(
                self.planted,
                !self.holds(id),
                "topology-21: a removed node hosts no replica"
            );
            self.members.forget_empty_region(self.members.region_of(id));
        }
    }

    /// Returns whether all replicas of `id` can be rebuilt from other nodes without losing
    /// acknowledged writes.
    fn is_rebuildable_without(&self, id: NodeId) -> bool {
        let is_source =
            |one: &&&Replica| one.node != id && !one.rebuilding && self.members.is_active(one.node);
        let mut held = self.partitions.iter().filter(|at| at.replica(id).is_some());
        let keeps_majority = |group: &Group| {
            self.members.usable_voters(group, Some(id)) >= majority(group.voters.len())
        };
        held.all(|at| {
            let local = self
                .members
                .in_region(self.members.region_of(id), &at.replicas);
            local.iter().filter(is_source).count() >= meets_quorum(local.len())
        }) && self.groups.hosted_by(id).all(keeps_majority)
    }

    /// INVARIANT topology-21: a node with the only in-sync replica of a partition in a serving
    /// region, or the only voter of a group, is not removed.
    fn check_copies(&self, id: NodeId) -> Result<(), Refused> {
        let region = self.members.region_of(id);
        for (partition, at) in self.partitions.ids().zip(self.partitions.iter()) {
            let local = self.members.in_region(region, at.members());
            let elsewhere = self.members.regions.is_filling(region)
                || local.iter().any(|one| one.node != id && !one.rebuilding);
            if at.replica(id).is_some() && !elsewhere && !at.accepts_loss_in(region) {
                return Err(Refused::LastCopy { partition });
            }
        }
        let is_last = |group: &&Group| group.voters.iter().all(|voter| voter.node == id);
        match self.groups.iter().find(is_last) {
            Some(group) => Err(Refused::LastCopy {
                partition: group.home,
            }),
            None => Ok(()),
        }
    }

    /// Returns whether the node hosts any replica, including one that is joining or awaiting
    /// cleanup, or is a host of any group.
    #[must_use]
    pub fn holds(&self, id: NodeId) -> bool {
        self.partitions.iter().any(|partition| {
            let left = partition.transition.as_ref().and_then(|moves| moves.left);
            let mut all = partition.members().chain(&left);
            all.any(|replica| replica.node == id)
        }) || self.groups.hosted_by(id).next().is_some()
    }

    /// Marks a node in the state `Removing` as removed once it hosts no replicas. A node of a
    /// removed region waits for `Remove`, because the metadata group may still need its vote.
    pub(crate) fn finish_removal(&mut self, id: NodeId) {
        let state = self.members.get(id).map(|node| node.state);
        if state == Some(NodeState::Removing)
            && !self.holds(id)
            && !self.members.is_of_removed_region(id)
        {
            self.set_state(id, NodeState::Removed);
        }
    }
}

impl Members {
    pub(crate) fn set_node(&mut self, id: NodeId, change: &NodeChange) -> Change {
        let mut node = self.find(id)?.clone();
        let set = |field: &mut String, value: &Option<String>| {
            if let Some(value) = value {
                field.clone_from(value);
            }
        };
        set(&mut node.peer_address, &change.peer_address);
        set(&mut node.client_address, &change.client_address);
        set(&mut node.zone, &change.zone);
        node.weight = change.weight.unwrap_or(node.weight);
        check_node(
            &node.name,
            &node.peer_address,
            &node.client_address,
            &node.zone,
            node.weight,
        )?;
        if node.role() != self.find(id)?.role() {
            return Err(Refused::InvalidNode);
        }
        let same_address = |other: &&Node| other.peer_address == node.peer_address;
        let mut others = self.current().filter(|other| other.id != id);
        if let Some(other) = others.find(same_address) {
            return Err(Refused::AddressTaken { by: other.id });
        }
        let before = self.find(id)?;
        let changed = if *before == node {
            Changed::Nothing
        } else if (&before.zone, before.weight) == (&node.zone, node.weight) {
            Changed::Something
        } else {
            Changed::Layout
        };
        drop(others);
        self.nodes.insert(id, node);
        Ok(changed)
    }

    /// Checks that enough data nodes remain without `id` in its region.
    fn check_remaining_nodes(&self, id: NodeId, fewer: bool) -> Result<(), Refused> {
        let node = self.find(id)?;
        let replicas = (self.regions.get(node.region)).map_or(0, |region| region.replicas);
        if node.role() == NodeRole::Coordinator || replicas == 0 {
            return Ok(());
        }
        let others = self.nodes_in(node.region).filter(|node| node.id != id);
        let left = others.filter(|node| node.accepts_replicas()).count();
        let left = u32::try_from(left).unwrap_or(u32::MAX);
        match left {
            0 => Err(Refused::LastNode),
            left if left < u32::from(replicas) && !fewer => {
                Err(Refused::TooFewNodes { left, replicas })
            }
            _ => Ok(()),
        }
    }
}

/// Returns whether a node may change from the state `old` to the state `new`.
const fn may_become(old: NodeState, new: NodeState) -> bool {
    match old {
        NodeState::Joined => !matches!(new, NodeState::Removed),
        NodeState::Leaving => true,
        NodeState::PermanentlyFailed => matches!(new, NodeState::Joined | NodeState::Removing),
        NodeState::Removing => matches!(new, NodeState::Removing | NodeState::Removed),
        NodeState::Removed => false,
    }
}

fn check_node(
    name: &str,
    peer_address: &str,
    client_address: &str,
    zone: &str,
    weight: u32,
) -> Result<(), Refused> {
    let addresses = [peer_address, client_address];
    let valid = is_name(name)
        && addresses
            .iter()
            .all(|text| (1..=TEXT_LEN_MAX).contains(&text.len()))
        && zone.len() <= TEXT_LEN_MAX
        && weight <= WEIGHT_MAX;
    valid.then_some(()).ok_or(Refused::InvalidNode)
}
