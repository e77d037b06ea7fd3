//! The reports in which nodes describe their copies of shards, and the state of a group that follows
//! from all reports.
//!
//! The topology knows only the voters that a group last reported, and nothing about its leader or
//! its log. Status, metrics and `accept-loss` therefore ask the nodes.
//!
//! # Format
//! ```text
//! ShardsRequest  empty
//! ShardsReport   list of CopyReport, whose fields are encoded in the order of their declaration
//!                | only if there are any: list of group and doubtful rows
//! ```

pub mod growth;
mod home;

use std::collections::{BTreeMap, BTreeSet};

use ringwood_control::topology::{
    Command, Generation, Group, GroupId, GroupMember, Topology, majority,
};
use ringwood_strong::model::KeyRange;
use ringwood_types::NodeId;
use ringwood_wire::{Encoded, Kind, Reader, RpcRequest, Writer, encoded_fields, encoded_variants};

pub use home::{HomeChange, HomeObstacle};

/// The request for a [`ShardsReport`].
#[derive(Clone, Copy, Debug)]
pub struct ShardsRequest;

/// The copies of shards on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShardsReport {
    /// The copies, including those of earlier generations and of an earlier disk.
    pub copies: Vec<CopyReport>,
    /// The [unreadable rows](ringwood_strong::group::Group::doubtful_rows) of the copies that cannot heal.
    pub doubts: Vec<(GroupId, Vec<KeyRange>)>,
}

/// One copy of a shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CopyReport {
    /// The group.
    pub group: GroupId,
    /// The generation of the copy.
    pub generation: Generation,
    /// Whether the copy takes part in its group.
    pub condition: CopyCondition,
    /// Whether the copy leads its group.
    pub is_leader: bool,
    /// The current term.
    pub term: u64,
    /// The term and the index of the last log entry.
    pub last: (u64, u64),
    /// The index of the last entry that is known to be committed.
    pub commit: u64,
    /// On a leader, the number of log entries that its slowest follower lacks.
    pub lag: u64,
    /// The voters of the latest configuration. A joint configuration has two sets.
    pub voters: Vec<Vec<GroupMember>>,
    /// The number of keys.
    pub keys: u64,
    /// The size of the keys and values, in bytes.
    pub bytes: u64,
    /// The approximate size of the past versions, in bytes. It is 0 in the report of a peer.
    pub past_bytes: u64,
}

/// Whether a copy takes part in its group. A later variant is the better copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CopyCondition {
    /// The copy cannot be read.
    Damaged,
    /// The copy belongs to an earlier generation, or to an earlier disk of its node.
    Frozen,
    /// The copy takes part in Raft.
    Running,
}

encoded_variants!(CopyCondition {
    1 => Damaged {},
    2 => Frozen {},
    3 => Running {},
});

impl Encoded for ShardsReport {
    fn write(&self, to: &mut Writer) {
        self.copies.write(to);
        if !self.doubts.is_empty() {
            self.doubts.write(to);
        }
    }

    fn read(from: &mut Reader<'_>) -> Option<Self> {
        let copies = Encoded::read(from)?;
        let doubts = if from.is_empty() {
            Vec::new()
        } else {
            Vec::read(from).filter(|all| !all.is_empty())?
        };
        Some(Self { copies, doubts })
    }
}

encoded_fields!(CopyReport {
    group,
    generation,
    condition,
    is_leader,
    term,
    last,
    commit,
    lag,
    voters,
    keys,
    bytes
} without { past_bytes: 0 });

impl Encoded for ShardsRequest {
    fn write(&self, _: &mut Writer) {}

    fn read(_: &mut Reader<'_>) -> Option<Self> {
        Some(Self)
    }
}

impl RpcRequest for ShardsRequest {
    type Answer = ShardsReport;
    const KIND: Kind = Kind::ShardsRequest;
    const ANSWER: Kind = Kind::ShardsReport;
}

/// One group, with the copies that nodes have reported.
#[derive(Clone, Debug)]
pub struct GroupSurvey<'a> {
    /// The committed description.
    pub group: &'a Group,
    topology: &'a Topology,
    reports: &'a BTreeMap<NodeId, ShardsReport>,
    /// The copies on active nodes.
    copies: Vec<(NodeId, &'a CopyReport)>,
}

impl<'a> GroupSurvey<'a> {
    /// Matches the `reports` of the nodes that responded with the groups of `topology`, in id order.
    #[must_use]
    pub fn all(topology: &'a Topology, reports: &'a BTreeMap<NodeId, ShardsReport>) -> Vec<Self> {
        let mut copies = BTreeMap::<GroupId, Vec<_>>::new();
        for (&node, report) in reports.iter().filter(|(id, _)| is_active(topology, **id)) {
            for copy in &report.copies {
                copies.entry(copy.group).or_default().push((node, copy));
            }
        }
        let survey = |group: &'a Group| Self {
            group,
            topology,
            reports,
            copies: copies.remove(&group.id).unwrap_or_default(),
        };
        topology.groups().iter().map(survey).collect()
    }

    /// Returns the leader of the current generation, if one has reported.
    #[must_use]
    pub fn leader(&self) -> Option<(NodeId, &'a CopyReport)> {
        let leads = |copy: &CopyReport| copy.is_leader && copy.generation >= self.group.generation;
        let leaders = self.copies.iter().copied().filter(|(_, copy)| leads(copy));
        leaders.max_by_key(|(_, copy)| (copy.generation, copy.term))
    }

    /// Returns the copy that `node` has reported.
    #[must_use]
    pub fn copy_on(&self, node: NodeId) -> Option<&'a CopyReport> {
        let mut copies = self.copies.iter();
        copies.find(|(id, _)| *id == node).map(|&(_, copy)| copy)
    }

    /// Returns the readable copy with the most recent log, in the order in which Raft compares logs.
    #[must_use]
    pub fn best_copy(&self) -> Option<(NodeId, &'a CopyReport)> {
        let copies = self.copies.iter().copied();
        let readable = copies.filter(|(_, copy)| copy.condition != CopyCondition::Damaged);
        readable.max_by_key(|&(node, copy)| {
            // After a freeze, only a copy that has reported its unreadable rows can drop them.
            let is_preferred = self.doubt_of(node).is_some() == self.group.founders.is_empty();
            (copy.generation, copy.last, copy.condition, is_preferred)
        })
    }

    /// Returns the rows that `accept-loss` may drop, if damage keeps the group from healing.
    #[must_use]
    pub fn doubtful_rows(&self) -> Option<BTreeSet<&'a KeyRange>> {
        let any = self.copies.first().copied();
        let (best, _) = self.leader().or_else(|| self.best_copy()).or(any)?;
        self.doubt_of(best)?;
        let reported = self
            .copies
            .iter()
            .filter_map(|&(node, _)| self.doubt_of(node));
        Some(reported.flatten().collect())
    }

    fn doubt_of(&self, node: NodeId) -> Option<&'a [KeyRange]> {
        let mut doubts = self.reports.get(&node)?.doubts.iter();
        doubts
            .find(|(id, _)| *id == self.group.id)
            .map(|(_, rows)| &rows[..])
    }

    /// Returns whether the group cannot elect a leader until permanently failed nodes return with
    /// their disks, or an operator accepts the loss.
    #[must_use]
    pub fn is_stuck(&self) -> bool {
        self.lacks_majority(|_| true)
    }

    /// Returns whether the nodes that have reported are too few to elect a leader.
    #[must_use]
    pub fn is_out_of_reach(&self) -> bool {
        self.lacks_majority(|node| self.reports.contains_key(&node))
    }

    /// Returns whether the usable voters on the nodes that are `counted` cannot elect a leader.
    fn lacks_majority(&self, counted: impl Fn(NodeId) -> bool) -> bool {
        let can_vote = |voter: &&GroupMember| {
            let mut copies = self.copies.iter().filter(|(node, _)| *node == voter.node);
            counted(voter.node)
                && self.topology.members().is_usable(**voter)
                && copies.all(|(_, copy)| copy.condition != CopyCondition::Damaged)
        };
        let lacks_majority = |voters: &Vec<GroupMember>| {
            voters.iter().filter(can_vote).count() < majority(voters.len())
        };
        // The log of a running copy may have a later configuration than the group has reported.
        let copies = self.copies.iter().map(|(_, copy)| copy);
        let running = copies.filter(|one| {
            one.generation >= self.group.generation && one.condition == CopyCondition::Running
        });
        match running.max_by_key(|copy| (copy.generation, copy.last)) {
            _ if self.leader().is_some() => false,
            Some(best) => best.voters.iter().any(lacks_majority),
            None => self.group.founders.is_empty() || lacks_majority(&self.group.voters),
        }
    }

    /// Returns the command that continues the group from its best copy. If no copy has survived, the
    /// group starts empty.
    ///
    /// # Errors
    /// An active host that has not reported or has yet to freeze its copy, and so may have a better copy.
    pub fn force(&self) -> Result<Option<Command>, NodeId> {
        let mut hosts = (self.group.hosts.iter()).filter(|&&id| is_active(self.topology, id));
        if let Some(&silent) = hosts.clone().find(|id| !self.reports.contains_key(id)) {
            return Err(silent);
        }
        let open = self
            .copies
            .iter()
            .find(|(_, copy)| copy.condition != CopyCondition::Frozen);
        if let Some(&(node, _)) = open.filter(|_| self.group.founders.is_empty()) {
            return Err(node);
        }
        let any_node = || {
            let mut nodes = self.topology.nodes();
            nodes
                .find(|node| node.accepts_replicas())
                .map(|node| node.id)
        };
        let best = self.best_copy().map(|(node, _)| node);
        let survivor = best.or(hosts.next().copied()).or_else(any_node);
        Ok(survivor.map(|survivor| Command::ForceGroup {
            group: self.group.id,
            generation: self.group.generation,
            survivor,
        }))
    }
}

fn is_active(topology: &Topology, node: NodeId) -> bool {
    (topology.node(node)).is_some_and(|node| node.state.is_active())
}

#[cfg(test)]
mod tests {
    use ringwood_control::topology::{CommandId, NewNode, Origin, Request};
    use ringwood_types::{ClusterId, Incarnation, NamespaceId, PartitionCount, Ring};

    use super::*;

    pub(super) fn new_node(n: u64) -> NewNode {
        NewNode {
            id: NodeId::new(n),
            name: format!("n{n}"),
            peer_address: format!("n{n}:7410"),
            client_address: format!("n{n}:7400"),
            zone: String::new(),
            region: String::new(),
            weight: 100,
            start: n,
        }
    }

    pub(super) fn apply(topology: &mut Topology, command: Command) {
        let (proposer, number) = (NodeId::new(1), topology.epoch().get());
        let id = CommandId { proposer, number };
        topology.apply(&Request { id, command }).unwrap();
    }

    /// Returns a cluster with one group on nodes 1 to 3.
    fn topology() -> Topology {
        cluster_of([1, 2, 3].map(new_node))
    }

    /// Returns a cluster of `nodes` with one group.
    pub(super) fn cluster_of<const N: usize>(nodes: [NewNode; N]) -> Topology {
        let origin = Origin {
            cluster: ClusterId::new(1),
            node: nodes[0].clone(),
            incarnation: Incarnation::new(1000),
            ring: Ring::new(PartitionCount::new(1).unwrap(), 0),
            cursor_secret: [0; 32],
            namespaces: Vec::new(),
            next_namespace: NamespaceId::new(2),
        };
        let mut topology = Topology::found(origin, &nodes[1..]).unwrap();
        let create = Command::CreateStrongNamespace {
            name: "locks".into(),
            policy: Box::default(),
            shards: 1,
            generation: Generation::FIRST,
        };
        apply(&mut topology, create);
        topology
    }

    fn fail(topology: &mut Topology, n: u64) {
        let (node, by_operator) = (NodeId::new(n), true);
        apply(
            topology,
            Command::MarkPermanentlyFailed { node, by_operator },
        );
    }

    pub(super) fn report(topology: &Topology, n: u64, last: (u64, u64)) -> (NodeId, ShardsReport) {
        let group = topology.groups().iter().next().unwrap();
        let copy = CopyReport {
            past_bytes: 0,
            group: group.id,
            generation: group.generation,
            condition: CopyCondition::Running,
            is_leader: false,
            term: last.0,
            last,
            commit: 0,
            lag: 0,
            voters: vec![group.voters.clone()],
            keys: 0,
            bytes: 0,
        };
        (
            NodeId::new(n),
            ShardsReport {
                copies: vec![copy],
                doubts: Vec::new(),
            },
        )
    }

    #[test]
    fn stuck_group_continues_from_the_best_log_once_all_active_hosts_have_reported() {
        let mut topology = topology();
        let mut reports = BTreeMap::from([report(&topology, 1, (2, 90))]);
        fail(&mut topology, 3);
        assert!(!GroupSurvey::all(&topology, &reports)[0].is_stuck());

        let (node, start, partitions) = (NodeId::new(2), 7, None);
        let readmit = Command::NewIncarnation {
            node,
            start,
            partitions,
        };
        apply(&mut topology, readmit);
        let survey = &GroupSurvey::all(&topology, &reports)[0];
        assert!(survey.is_stuck());
        assert_eq!(survey.force(), Err(node));

        let (_, mut frozen) = report(&topology, 2, (3, 50));
        frozen.copies[0].condition = CopyCondition::Frozen;
        reports.insert(node, frozen);
        let survey = &GroupSurvey::all(&topology, &reports)[0];
        assert!(survey.is_stuck());
        let forced = survey.force().unwrap();
        assert!(matches!(forced, Some(Command::ForceGroup { survivor, .. }) if survivor == node));
    }

    #[test]
    fn doubtful_group_is_forced_only_after_all_copies_are_frozen() {
        let mut topology = topology();
        let mut reports = BTreeMap::from([1, 2, 3].map(|n| report(&topology, n, (2, 90))));
        let [first, second, third] = [1, 2, 3].map(NodeId::new);
        let CopyReport {
            group, generation, ..
        } = reports[&first].copies[0];
        reports.get_mut(&second).unwrap().doubts = vec![(group, vec![KeyRange::ALL])];
        assert_eq!(
            ShardsReport::decode(&reports[&second].to_vec()).unwrap(),
            reports[&second]
        );
        assert_eq!(
            GroupSurvey::all(&topology, &reports)[0].doubtful_rows(),
            None
        );
        reports.get_mut(&second).unwrap().copies[0].is_leader = true;
        assert!(
            GroupSurvey::all(&topology, &reports)[0]
                .doubtful_rows()
                .is_some()
        );

        apply(&mut topology, Command::FreezeGroup { group, generation });
        for node in [first, second, third] {
            assert_eq!(GroupSurvey::all(&topology, &reports)[0].force(), Err(node));
            reports.get_mut(&node).unwrap().copies[0].condition = CopyCondition::Frozen;
        }
        for (last, best) in [(90, second), (91, first)] {
            reports.get_mut(&first).unwrap().copies[0].last.1 = last;
            let forced = GroupSurvey::all(&topology, &reports)[0].force().unwrap();
            assert!(
                matches!(forced, Some(Command::ForceGroup { survivor, .. }) if survivor == best)
            );
        }
    }

    #[test]
    fn unreported_configuration_decides_whether_a_group_is_stuck() {
        let mut topology = topology();
        fail(&mut topology, 3);
        let (node, mut joint) = report(&topology, 1, (2, 90));
        let mut smaller = joint.copies[0].voters[0].clone();
        smaller.retain(|voter| voter.node != NodeId::new(2));
        joint.copies[0].voters.push(smaller);
        let mut reports = BTreeMap::from([(node, joint)]);
        assert!(GroupSurvey::all(&topology, &reports)[0].is_stuck());

        reports.get_mut(&node).unwrap().copies[0].is_leader = true;
        assert!(!GroupSurvey::all(&topology, &reports)[0].is_stuck());
    }
}
