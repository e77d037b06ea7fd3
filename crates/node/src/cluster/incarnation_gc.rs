//! What whoever leads the metadata group does about incarnations that are gone, so that dots which nobody has hold up no
//! purge for ever (CAUSALITY rule 14): they are closed, all replicas say the same of them, and nobody lists them any
//! more. And nodes that leave are let go of.
//!
//! Nothing is remembered that the topology says: the next leader goes on from there.

use std::collections::BTreeMap;
use std::time::Duration;

use ringwood_protocol::Time;
use ringwood_protocol::topology::{
    Command, Gone, GoneStage, Node, NodeState, Partition, Topology, Witness,
};
use ringwood_types::{Clock, Epoch, Incarnation, NodeId, PartitionId};

use super::{About, Cluster};
use crate::anti_entropy::streaming::{Word, Words};

/// How often it looks, and takes what was said since.
const LOOK_EVERY: Duration = Duration::from_secs(2);
/// Partitions that are looked after at once.
const AT_ONCE_MAX: usize = 64;

/// What nodes have said since the last look.
#[derive(Debug, Default)]
pub(super) struct Settling {
    looked: Time,
    /// How many were asked for: the next ones come next, and none that is stuck holds up all others.
    turn: usize,
    heard: Heard,
}

#[derive(Debug, Default)]
struct Heard {
    /// Who holds no hint of what was gone in which epoch.
    clear: Vec<(NodeId, Epoch)>,
    words: BTreeMap<(PartitionId, Incarnation), Word>,
}

impl Cluster {
    pub(super) fn look_after_gone(&mut self, now: Time) {
        if now.since(self.settling.looked) < LOOK_EVERY {
            return;
        }
        self.settling.looked = now;
        let heard = std::mem::take(&mut self.settling.heard);
        let Some(topology) = self.metadata.topology() else {
            return;
        };
        let partitions = topology.ring().partitions().iter();
        let with_gone = partitions.zip(topology.partitions());
        let with_gone = with_gone.filter(|(_, partition)| !partition.gone.is_empty());
        let with_gone: Vec<_> = with_gone.collect();
        let leaves = |node: &&Node| node.state == NodeState::Leaving && !topology.holds(node.id);
        let leaving: Vec<&Node> = topology.nodes().filter(leaves).collect();
        if with_gone.is_empty() && leaving.is_empty() {
            return;
        }
        // ORDER: nobody speaks to who has left, and the group may need its vote to take that vote away. Until that is
        // committed, the next leader may know nothing of it.
        let status = self.metadata.status();
        let may_vote = |node| !status.members_are_settled || status.members.has_voter(node);
        let free = leaving.iter().filter(|node| !may_vote(node.id));
        let left = free.filter_map(|node| heard.left(node));
        let mut commands: Vec<Command> = left.collect();
        commands.extend(heard.close(topology, &with_gone));
        for &(id, partition) in &with_gone {
            let gone = partition.gone.iter();
            commands.extend(gone.filter_map(|gone| heard.next(id, partition, gone)));
        }
        let turn = with_gone
            .iter()
            .cycle()
            .skip(self.settling.turn % with_gone.len().max(1));
        let turn: Vec<_> = turn.take(AT_ONCE_MAX.min(with_gone.len())).collect();
        self.settling.turn += turn.len();
        let living = topology.nodes().filter(|node| node.state.lives());
        let asked = living.filter(|node| !with_gone.is_empty() || leaves(node));
        let asked: Vec<_> = asked
            .map(|node| {
                let has = |at: &Partition| at.members().any(|one| one.node == node.id);
                let its = turn.iter().filter(|(_, partition)| has(partition));
                let partitions: Vec<_> = its.map(|(id, _)| *id).collect();
                (node.id, partitions)
            })
            .collect();
        for (node, partitions) in asked {
            self.ask_for_word(About::Gone, node, partitions);
        }
        for command in commands {
            self.duty(now, command);
        }
    }

    pub(super) fn heard_of_gone(&mut self, from: NodeId, words: Words) {
        let Heard {
            clear,
            words: known,
        } = &mut self.settling.heard;
        clear.push((from, words.clear));
        let of = |word: &Word| (word.partition, word.witness.incarnation);
        known.extend(words.words.into_iter().map(|word| (of(&word), word)));
    }
}

impl Heard {
    /// Lets a node go that leaves, holds no partition any more, and keeps no hints.
    fn left(&self, node: &Node) -> Option<Command> {
        let (node, since) = (node.id, node.since);
        let clear = self.clear.iter().find(|(one, _)| *one == node)?.1;
        (clear >= since).then_some(Command::Left { node, clear })
    }

    /// Closes all that is retired, and of which no node that lives holds a hint.
    fn close(
        &self,
        topology: &Topology,
        partitions: &[(PartitionId, &Partition)],
    ) -> Option<Command> {
        let mut living = topology.nodes().filter(|node| node.state.lives());
        let clear = |node: NodeId| self.clear.iter().find(|(one, _)| *one == node);
        let clear_in = living.try_fold(topology.epoch(), |least, node| {
            clear(node.id).map(|(_, epoch)| least.min(*epoch))
        })?;
        let retired = partitions.iter().flat_map(|(id, partition)| {
            let gone = partition.gone.iter();
            let gone =
                gone.filter(|gone| gone.stage == GoneStage::Retired && gone.since <= clear_in);
            gone.map(|gone| (*id, gone.incarnation))
        });
        let closing: Vec<_> = retired.collect();
        (!closing.is_empty()).then(|| Command::Close {
            closing,
            clear: self.clear.clone(),
        })
    }

    /// What comes next for an incarnation that is closed, or settled.
    fn next(&self, partition: PartitionId, at: &Partition, gone: &Gone) -> Option<Command> {
        let incarnation = gone.incarnation;
        // Words of before a replica was replaced say nothing of all that there are now.
        let since = gone.since.max(at.members_since);
        let words = at.members().map(|one| {
            let word = self.words.get(&(partition, one.incarnation))?;
            (word.witness.applied >= since).then_some(word)
        });
        let words: Vec<&Word> = words.collect::<Option<_>>()?;
        let witnesses = || -> Vec<Witness> { words.iter().map(|word| word.witness).collect() };
        match gone.stage {
            GoneStage::Closed => {
                let seen: Vec<Clock> = words.iter().map(|word| word.seen.of(incarnation)).collect();
                // Whoever may hold more than it has seen has to find out first.
                let knows =
                    |(word, seen): (&&Word, &Clock)| seen.contains(&word.taken.of(incarnation));
                let agree = seen.windows(2).all(|two| two[0] == two[1])
                    && words.iter().zip(&seen).all(knows);
                agree.then(|| Command::Settle {
                    partition,
                    incarnation,
                    agreed: witnesses(),
                })
            }
            GoneStage::Settled { .. } => {
                let end = gone.up_to.unwrap_or(u64::MAX);
                let covers = |word: &&Word| word.seen.base(incarnation) >= end;
                words.iter().all(covers).then(|| Command::Forget {
                    partition,
                    incarnation,
                    covered: witnesses(),
                })
            }
            GoneStage::Retired | GoneStage::Open { .. } => None,
        }
    }
}
