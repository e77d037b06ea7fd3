//! Determines whether the cluster is fully healthy, and describes what it lacks otherwise.

use ringwood_node::Node;
use ringwood_protocol::raft::{Role, Status};
use ringwood_protocol::swim::State;
use ringwood_protocol::topology::{AutoRebalance, Feature, NodeState, Partition, Region, Topology};

use super::World;
use crate::member::Member;

impl World {
    /// Returns the most recent topology known to any running node.
    pub(super) fn topology(&self) -> Option<&Topology> {
        let up = self.members.iter().filter_map(Member::in_cluster);
        let known = up.filter_map(|up| up.cluster.topology());
        known.max_by_key(|topology| topology.epoch())
    }

    /// Whether the cluster is fully healthy: all members have joined and know the latest topology,
    /// all replicas are in place and in sync, and no hints or intents remain.
    pub(super) fn is_whole(&self) -> bool {
        self.lacks().is_none()
    }

    /// Describes the first reason why the cluster is not fully healthy.
    pub(super) fn lacks(&self) -> Option<String> {
        let Some(topology) = self.topology() else {
            return Some("nobody knows what the cluster is".to_owned());
        };
        if let Some(dead) = self.dead {
            let up = self.members.iter().flat_map(|one| &one.up);
            let group: Vec<_> = up
                .map(|up| (up.cluster.id(), up.cluster.status()))
                .collect();
            return Some(format!(
                "the dead {:?} is not removed by {group:?}",
                topology.node(dead)
            ));
        }
        if let Some(at) = self.members.iter().position(|one| one.is_rotten) {
            return Some(format!("n{at} has damaged tables"));
        }
        let epoch = topology.epoch();
        for (at, member) in self.members.iter().enumerate() {
            let view = member.serving().and_then(Node::view);
            if !member.is_spare && view.as_ref().is_none_or(|view| view.epoch() != epoch) {
                let known = view.map(|view| view.epoch());
                let up = member.up.as_ref().map(|up| up.cluster.status());
                let leader = self.leader();
                return Some(format!(
                    "n{at} knows {known:?} of {epoch:?}, and is {up:?}, led by {leader:?}"
                ));
            }
            let intents = member.serving().map(|node| node.intents().backlog());
            if let Some(intents) = intents.filter(|intents| intents.count > 0) {
                return Some(format!("n{at} holds {intents:?}"));
            }
            let hints = member.serving().map(|node| node.hints().backlog());
            if let Some(hints) = hints.filter(|hints| hints.count + hints.dropped > 0) {
                let up = member.up.as_ref().map(|up| &up.cluster);
                let unwell = up.into_iter().flat_map(|cluster| cluster.members());
                let unwell = unwell.filter(|one| one.state != State::Healthy);
                let unwell: Vec<_> = unwell.collect();
                return Some(format!(
                    "n{at} keeps {hints:?} for others, and sees {unwell:?}"
                ));
            }
        }
        let id = |member: &Member| member.up.as_ref().map(|up| up.cluster.id());
        let members = self.members.iter().filter(|member| !member.is_spare);
        for node in members.filter_map(|member| topology.node(id(member)?)) {
            if node.state != NodeState::Joined {
                return Some(format!("{} is {:?}", node.name, node.state));
            }
        }
        let nodes = topology.nodes();
        let joined = nodes.filter(|node| node.accepts_replicas()).count();
        let voters = match joined {
            0..=2 => 1,
            3..=4 => 3,
            _ if needs_three_voters(topology) => 3,
            _ => 5,
        };
        let leader = self.leader();
        // Until the voter change is committed, a smaller set of voters is in effect, and losing one
        // of their disks could lose the metadata group.
        let stands = |leader: &Status| {
            let members = &leader.members;
            !members.is_joint() && members.voters().len() == voters && leader.commit == leader.last
        };
        if !leader.as_ref().is_some_and(stands) {
            return Some(format!("{voters} are to vote: {leader:?}"));
        }
        if let Some(lacks) = self.regions_lack().or_else(|| self.shipping_lacks()) {
            return Some(lacks);
        }
        let replicas_in = |region: &Region| {
            let nodes = topology.nodes_in(region.id);
            let joined = nodes.filter(|node| node.accepts_replicas()).count();
            joined.min(usize::from(region.replicas))
        };
        let replicas: usize = topology.regions().iter().map(replicas_in).sum();
        let partitions = topology.partitions().iter().enumerate();
        let is_whole = |at: &Partition| {
            at.transition.is_none()
                && at.wanted.is_empty()
                && at.replicas.len() == replicas
                && !at.replicas.iter().any(|one| one.rebuilding)
                && at.gone.is_empty()
        };
        let mut open = partitions.filter(|(_, one)| !is_whole(one));
        let Some((at, partition)) = open.next() else {
            return self.unsettled_group();
        };
        Some(format!("partition {at}, of {joined} nodes: {partition:?}"))
    }

    /// Describes a change that the leader of a healthy cluster must still make by itself.
    pub(super) fn pending_change(&self) -> Option<String> {
        let topology = self.topology()?;
        if self.began > 0 && !topology.supports(Feature::AutoRebalance) {
            return Some("the protocol version is not raised".to_owned());
        }
        let is_due = topology.auto_rebalance() == AutoRebalance::Due;
        is_due.then(|| "the automatic rebalance does not start".to_owned())
    }

    /// Returns the status of the metadata leader with the highest term.
    fn leader(&self) -> Option<Status> {
        let up = self.members.iter().filter_map(Member::in_cluster);
        let statuses = up.map(|up| up.cluster.status());
        let leaders = statuses.filter(|status| status.role == Role::Leader);
        leaders.max_by_key(|status| status.term)
    }
}

/// Returns whether the first of two regions has two data nodes. It then keeps the majority only in a
/// metadata group of three (`voters-3`).
pub(super) fn needs_three_voters(topology: &Topology) -> bool {
    let size = |region: &Region| {
        let nodes = topology.nodes_in(region.id);
        nodes.filter(|node| node.accepts_replicas()).count()
    };
    let sizes: Vec<_> = topology.regions().iter().map(size).collect();
    matches!(sizes[..], [2, _])
}
