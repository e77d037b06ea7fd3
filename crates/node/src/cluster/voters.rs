//! Who votes in the metadata group: one, three or five nodes, as there are, in different zones where they can
//! be. All others learn.

use std::collections::BTreeMap;

use ringwood_protocol::consensus::{Change, Members};
use ringwood_protocol::topology::{Node, NodeState, Topology};
use ringwood_types::NodeId;

/// How many vote in a cluster of so many nodes that live.
const fn wanted(living: usize) -> usize {
    match living {
        0..=2 => 1,
        3..=4 => 3,
        _ => 5,
    }
}

/// The next change that brings the members of the group nearer to what they should be. `answers` says who is
/// heard from.
pub(super) fn next_change(
    topology: &Topology,
    members: &Members,
    answers: impl Fn(NodeId) -> bool,
) -> Option<Change> {
    if members.is_joint() {
        return None;
    }
    let belongs = |node: NodeId| topology.node(node).is_some_and(|one| belongs(one.state));
    let mut all = members.all().into_iter();
    if let Some(gone) = all.find(|&node| !belongs(node)) {
        return Some(Change::Remove(gone));
    }
    let mut nodes = topology.nodes().filter(|one| belongs(one.id));
    if let Some(new) = nodes.find(|one| !members.contains(one.id)) {
        return Some(Change::AddLearner(new.id));
    }
    let stays = |node: &&Node| node.state == NodeState::Joined;
    let living = topology.nodes().filter(stays).count();
    let board = Board {
        topology,
        members,
        zones: zones(topology, members.voters()),
    };
    let candidate = board.candidate(|node| answers(node.id));
    match (members.voters().len(), wanted(living)) {
        (voters, wanted) if voters < wanted => Some(Change::Promote(candidate?.id)),
        (voters, wanted) if voters > wanted => {
            // The others must be a majority without it, or nothing is decided any more: not even to undo this.
            let is_away = |node: &Node| (!answers(node.id), !node.state.lives());
            let spare = board
                .voters()
                .max_by_key(|node| (is_away(node), board.badness(node, &answers), node.id));
            Some(Change::Demote(spare?.id))
        }
        _ => {
            let (joins, leaves) = (candidate?, board.worst(&answers)?);
            let better = board.badness(joins, &answers) < board.badness(leaves, &answers);
            better.then_some(Change::Replace {
                joins: joins.id,
                leaves: leaves.id,
            })
        }
    }
}

fn belongs(state: NodeState) -> bool {
    !matches!(state, NodeState::Removing | NodeState::Removed)
}

/// How many voters each zone has.
fn zones<'a>(topology: &'a Topology, voters: &[NodeId]) -> BTreeMap<&'a str, usize> {
    let mut zones = BTreeMap::new();
    for node in voters.iter().filter_map(|&node| topology.node(node)) {
        *zones.entry(node.zone.as_str()).or_default() += 1;
    }
    zones
}

struct Board<'a> {
    topology: &'a Topology,
    members: &'a Members,
    zones: BTreeMap<&'a str, usize>,
}

impl<'a> Board<'a> {
    /// The learner that would be the best voter.
    fn candidate(&self, answers: impl Fn(&Node) -> bool) -> Option<&'a Node> {
        let learners = self.members.learners().iter();
        let nodes = learners.filter_map(|&node| self.topology.node(node));
        let fit = nodes.filter(|node| node.state == NodeState::Joined && answers(node));
        fit.min_by_key(|node| (self.in_zone(node), node.id))
    }

    fn voters(&self) -> impl Iterator<Item = &'a Node> {
        let voters = self.members.voters().iter();
        voters.filter_map(|&node| self.topology.node(node))
    }

    /// The voter that is replaced first.
    fn worst(&self, answers: &impl Fn(NodeId) -> bool) -> Option<&'a Node> {
        self.voters()
            .max_by_key(|node| (self.badness(node, answers), node.id))
    }

    /// Who leaves or has failed for good is worse than who crowds a zone. Silence alone is no reason: it passes.
    fn badness(&self, node: &Node, answers: &impl Fn(NodeId) -> bool) -> (bool, bool) {
        let votes = self.members.has_voter(node.id);
        let others = self.in_zone(node) - usize::from(votes);
        let goes = node.state != NodeState::Joined || !votes && !answers(node.id);
        (goes, others > 0)
    }

    fn in_zone(&self, node: &Node) -> usize {
        self.zones.get(node.zone.as_str()).copied().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringwood_protocol::topology::{Command, CommandId, NewNode, Origin, Request};
    use ringwood_types::{ClusterId, Incarnation, NamespaceId, PartitionCount, Ring};

    fn new_node(id: u64, zone: &str) -> NewNode {
        NewNode {
            id: NodeId::new(id),
            name: format!("n{id}"),
            peer_address: format!("n{id}:7410"),
            client_address: format!("n{id}:7400"),
            zone: zone.into(),
            weight: 100,
            start: id,
        }
    }

    fn apply(topology: &mut Topology, number: u64, command: Command) {
        let proposer = NodeId::new(99);
        let id = CommandId { proposer, number };
        topology.apply(&Request { id, command }).unwrap();
    }

    /// Nodes 1, 2, … in these zones.
    fn topology(zones: &[&str]) -> Topology {
        let mut topology = Topology::bootstrap(Origin {
            cluster: ClusterId::new(1),
            node: new_node(1, zones[0]),
            incarnation: Incarnation::new(7),
            ring: Ring::new(PartitionCount::new(4).unwrap(), 3),
            cursor_secret: [1; 32],
            namespaces: Vec::new(),
            next_namespace: NamespaceId::new(2),
        });
        for (id, zone) in (2..).zip(&zones[1..]) {
            let node = new_node(id, zone);
            apply(&mut topology, id, Command::AddNode { node });
        }
        topology
    }

    /// What the group is in the end, and by how many changes; like the group, but nobody lags.
    fn settled(topology: &Topology, mut members: Members, silent: &[u64]) -> (Vec<u64>, usize) {
        let answers = |node: NodeId| !silent.contains(&node.get());
        for changes in 0..100 {
            let Some(change) = next_change(topology, &members, answers) else {
                let voters = members.voters().iter().map(|node| node.get());
                return (voters.collect(), changes);
            };
            let (mut voters, mut learners) =
                (members.voters().to_vec(), members.learners().to_vec());
            let drop = |set: &mut Vec<NodeId>, node| set.retain(|&one| one != node);
            match change {
                Change::AddLearner(node) => learners.push(node),
                Change::Promote(node) => {
                    drop(&mut learners, node);
                    voters.push(node);
                }
                Change::Demote(node) => {
                    drop(&mut voters, node);
                    learners.push(node);
                }
                Change::Remove(node) => {
                    drop(&mut voters, node);
                    drop(&mut learners, node);
                }
                Change::Replace { joins, leaves } => {
                    drop(&mut learners, joins);
                    drop(&mut voters, leaves);
                    voters.push(joins);
                    learners.push(leaves);
                }
            }
            let heard = voters.iter().filter(|&&node| answers(node)).count();
            assert!(
                2 * heard > voters.len(),
                "{voters:?} decide nothing without {silent:?}"
            );
            members = Members::from_parts(voters, learners, []);
        }
        panic!("it never ends");
    }

    fn first() -> Members {
        Members::of_voters([NodeId::new(1)])
    }

    #[test]
    fn one_three_or_five_vote_in_different_zones() {
        assert_eq!(settled(&topology(&["", ""]), first(), &[]).0, [1]);
        assert_eq!(settled(&topology(&[""; 4]), first(), &[]).0, [1, 2, 3]);
        assert_eq!(settled(&topology(&[""; 7]), first(), &[]).0.len(), 5);
        let zones = topology(&["a", "a", "b", "c"]);
        assert_eq!(settled(&zones, first(), &[]).0, [1, 3, 4]);
        // Who does not answer gets no vote, but does not lose it either.
        assert_eq!(settled(&topology(&[""; 4]), first(), &[2]).0, [1, 3, 4]);
        let all = Members::of_voters([1, 2, 3].map(NodeId::new));
        assert_eq!(settled(&topology(&[""; 3]), all, &[2]).0, [1, 2, 3]);
    }

    #[test]
    fn a_group_that_shrinks_keeps_a_majority_that_answers() {
        for (all, silent, left) in [(3, &[1][..], vec![2]), (5, &[1, 2], vec![3, 4, 5])] {
            let mut topology = topology(&vec![""; all]);
            let members = Members::of_voters(topology.nodes().map(|node| node.id));
            let node = *members.voters().last().unwrap();
            apply(&mut topology, 50, Command::Leave { node, fewer: true });
            assert_eq!(settled(&topology, members, silent).0, left);
        }
    }

    #[test]
    fn who_goes_gives_its_vote_to_another() {
        let mut topology = topology(&[""; 4]);
        let members = Members::from_parts([1, 2, 3].map(NodeId::new), [NodeId::new(4)], []);
        let node = NodeId::new(2);
        let by_operator = true;
        apply(
            &mut topology,
            50,
            Command::MarkPermanentlyFailed { node, by_operator },
        );
        assert_eq!(settled(&topology, members, &[2]).0, [1, 3, 4]);
    }
}
