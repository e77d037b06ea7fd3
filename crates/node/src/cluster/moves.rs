//! What this node does of moves and rebuilding, for partitions that it is a replica of, or is to be or was (CAUSALITY
//! rules 11 and 13).
//!
//! Nothing is remembered that the topology says: each look finds what is next, also after a restart. A replica that
//! joins drives its move; where none joins, the first that stays does; one that leaves lets go of its data; one that
//! rebuilds asks to serve again.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ringwood_protocol::Time;
use ringwood_protocol::topology::{
    Command, Partition, Replica, Stage, Topology, Transition, Witness,
};
use ringwood_protocol::transfer::{self, Failure, Page, Task, Transfer};
use ringwood_types::{Clock, Epoch, Incarnation, NodeId, PartitionId};

use super::interface::Effect;
use super::stream_progress::Meter;
use super::{About, Asking, Cluster};
use crate::anti_entropy::streaming::{Word, Words};
use crate::node::Node;
use crate::node::slow_peers::Work;

/// How soon a node is asked for its word again that has not said enough.
const ASK_AGAIN: Duration = Duration::from_millis(50);

/// How soon a command is proposed again that does not show in the topology.
const PROPOSE_AGAIN: Duration = Duration::from_secs(1);

/// What is under way here.
#[derive(Debug, Default)]
pub(super) struct Moves {
    filling: BTreeMap<PartitionId, Filling>,
    /// The latest word of each replica that was asked.
    words: BTreeMap<(PartitionId, Incarnation), Word>,
    /// Who is asked, or was a moment ago, and until when that is left alone.
    asked: BTreeMap<NodeId, Time>,
    letting_go: BTreeSet<PartitionId>,
    /// Of which the disk may hold something.
    held: BTreeSet<PartitionId>,
    /// Before repairs, at the next turn.
    goes_first: bool,
    pub(super) meter: Meter,
    /// What was proposed lately, in which epoch of the partition, and until when that is left to show.
    proposed: BTreeMap<PartitionId, (Epoch, Time)>,
}

/// A partition that this node gets from others.
#[derive(Debug)]
struct Filling {
    /// The move or the stint that it is for.
    since: Epoch,
    transfer: Transfer,
    /// Once it is over: whom it was pulled from.
    sources: Option<Vec<Witness>>,
}

/// Whose words are wanted on what.
type Wanted = BTreeMap<NodeId, BTreeSet<PartitionId>>;

/// Words that are enough, or those that are still wanted.
enum Heard {
    Enough(Vec<Witness>),
    Wanted(Vec<NodeId>),
}

impl Moves {
    pub(super) fn of(node: &Node) -> Self {
        let store = &node.shared.store;
        let is_held = |id: &PartitionId| !store.told(*id).known.is_covered_by(&Clock::new());
        Self {
            held: store.ring().partitions().iter().filter(is_held).collect(),
            ..Self::default()
        }
    }

    /// The words of replicas that `count`, at least so many; all others are wanted.
    fn hear<'a>(
        &self,
        partition: PartitionId,
        replicas: impl Iterator<Item = &'a Replica>,
        enough: usize,
        counts: impl Fn(&Word) -> bool,
    ) -> Heard {
        let (mut witnesses, mut wanted) = (Vec::new(), Vec::new());
        for replica in replicas {
            match self.words.get(&(partition, replica.incarnation)) {
                Some(word) if counts(word) => witnesses.push(word.witness),
                _ => wanted.push(replica.node),
            }
        }
        match witnesses.len() >= enough {
            true => Heard::Enough(witnesses),
            false => Heard::Wanted(wanted),
        }
    }

    fn seen(&self, partition: PartitionId, of: &Replica) -> Option<&Clock> {
        let word = self.words.get(&(partition, of.incarnation))?;
        Some(&word.seen)
    }

    pub(super) fn is_filling(&self, partition: PartitionId) -> bool {
        let filling = self.filling.get(&partition);
        filling.is_some_and(|filling| filling.sources.is_none())
    }

    pub(super) fn next_deadline(&self) -> Option<Time> {
        let filling = self.filling.values();
        filling.filter_map(|one| one.transfer.next_deadline()).min()
    }

    /// Partitions that this node gets from others, and how far that is.
    pub(super) fn progress(&self) -> impl Iterator<Item = (PartitionId, transfer::Progress)> + '_ {
        let under_way = self.filling.iter().filter(|(_, one)| one.sources.is_none());
        under_way.map(|(&partition, one)| (partition, one.transfer.progress()))
    }
}

/// What comes next for a partition.
enum Next {
    Propose(Command),
    Hear(Vec<NodeId>),
    LetGo,
    Nothing,
}

impl From<Heard> for Next {
    fn from(heard: Heard) -> Self {
        match heard {
            Heard::Wanted(nodes) => Self::Hear(nodes),
            Heard::Enough(_) => Self::Nothing,
        }
    }
}

impl Cluster {
    /// Does what is next for each partition that this node has a part in.
    pub(super) fn look_after_moves(&mut self, now: Time) {
        let Some(topology) = self.metadata.topology() else {
            return;
        };
        let moving = |partition: &Partition| {
            let rebuilds = |one: &Replica| one.node == self.me && one.rebuilding;
            partition.transition.is_some() || partition.members().any(rebuilds)
        };
        let ids = topology.ring().partitions().iter();
        let all = ids.zip(topology.partitions());
        let moving: Vec<_> = all
            .filter(|(_, one)| moving(one))
            .map(|(id, _)| id)
            .collect();
        self.moves.filling.retain(|id, _| moving.contains(id));
        self.moves.words.retain(|(id, _), _| moving.contains(id));
        self.moves.proposed.retain(|id, _| moving.contains(id));
        if moving.is_empty() {
            self.moves.meter.rest(now);
        }
        let mut wanted = Wanted::new();
        for partition in moving {
            self.fill(now, partition);
            match self.next(partition) {
                Next::Nothing => {}
                Next::Propose(command) => self.propose_once(now, partition, command),
                Next::Hear(nodes) => {
                    for node in nodes {
                        wanted.entry(node).or_default().insert(partition);
                    }
                }
                Next::LetGo => {
                    if self.moves.letting_go.insert(partition) {
                        self.effects.push_back(Effect::LetGo { partition });
                    }
                }
            }
        }
        self.ask_words(now, wanted);
    }

    /// Lets go of what no move cleans up: of one that was undone, or went on while this node was given up.
    pub(super) fn look_after_leftovers(&mut self) {
        let Some(topology) = self
            .metadata
            .topology()
            .filter(|_| self.node.knows_its_cluster())
        else {
            return;
        };
        for (partition, at) in topology
            .ring()
            .partitions()
            .iter()
            .zip(topology.partitions())
        {
            if at.members().any(|one| one.node == self.me) {
                self.moves.held.insert(partition);
            } else if self.moves.held.contains(&partition)
                && self.is_safe_elsewhere(at)
                && self.moves.letting_go.insert(partition)
            {
                tracing::info!(%partition, "what is left of a partition that others hold is removed");
                self.effects.push_back(Effect::LetGo { partition });
            }
        }
    }

    /// Or else what is left here may be the last copy.
    fn is_safe_elsewhere(&self, at: &Partition) -> bool {
        let is_well = |one: &Replica| {
            !one.rebuilding
                && self.clocks.has_heard(one.node)
                && !self.unwell.contains_key(&one.node)
        };
        at.transition.is_none() && !at.loss_accepted && at.replicas.iter().all(is_well)
    }

    /// What was decided shows here a little later: until then it would be proposed again.
    fn propose_once(&mut self, now: Time, partition: PartitionId, command: Command) {
        let topology = self.metadata.topology();
        let epoch = topology
            .and_then(|topology| topology.partition(partition))
            .map(|at| at.epoch);
        let proposed = self.moves.proposed.get(&partition);
        if proposed.is_some_and(|&(at, until)| Some(at) == epoch && now < until) {
            return;
        }
        if let Some(epoch) = epoch {
            let until = now.after(PROPOSE_AGAIN);
            self.moves.proposed.insert(partition, (epoch, until));
        }
        self.duty(now, command);
    }

    /// Begins to get what this node lacks, where it has to.
    fn fill(&mut self, now: Time, partition: PartitionId) {
        let Some(topology) = self.metadata.topology() else {
            return;
        };
        let Some(task) = Task::of(topology, partition, self.me) else {
            return;
        };
        let since = task.since();
        let filling = self.moves.filling.get_mut(&partition);
        if let Some(filling) = filling.filter(|filling| filling.since == since) {
            if filling.transfer.turn_to(&task) {
                if filling.sources.take().is_some() {
                    self.moves.meter.reopened(filling.transfer.progress().len);
                }
                self.repairs.give_way(partition);
                self.carry_on(partition);
            }
            return;
        }
        let numbers = self.numbers();
        let filling = Filling {
            since,
            transfer: Transfer::new(now, task, numbers),
            sources: None,
        };
        self.moves.filling.insert(partition, filling);
        self.moves.held.insert(partition);
        self.repairs.give_way(partition);

        self.carry_on(partition);
    }

    /// Behind what the questions of one transfer are numbered: an answer to another one, for the same partition, is none
    /// to it.
    pub(super) fn numbers(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number << 32
    }

    /// To repairs and to what is filled by turns: either may take hours.
    pub(super) fn give_turns(&mut self, now: Time) {
        type Tell = fn(&mut Cluster, Time, PartitionId, transfer::Input);
        loop {
            let repairs = self
                .repairs
                .transfers()
                .map(|(id, one)| ((Self::tell_repair as Tell, id), one));
            let fills = self.moves.filling.iter();
            let fills = fills.map(|(&id, one)| ((Self::tell_transfer as Tell, id), &one.transfer));
            let next = match self.moves.goes_first {
                true => self.throttle.next(now, fills.chain(repairs)),
                false => self.throttle.next(now, repairs.chain(fills)),
            };
            let Some((tell, partition)) = next else {
                return;
            };
            self.moves.goes_first ^= true;
            tell(self, now, partition, transfer::Input::Turn);
        }
    }

    /// Whatever a transfer hears, it may want something done.
    fn tell_transfer(&mut self, now: Time, partition: PartitionId, input: transfer::Input) {
        let Some(filling) = self.moves.filling.get_mut(&partition) else {
            return;
        };
        filling.transfer.handle(now, input);
        self.carry_on(partition);
    }

    fn carry_on(&mut self, partition: PartitionId) {
        let Some(filling) = self.moves.filling.get_mut(&partition) else {
            return;
        };
        while let Some(effect) = filling.transfer.poll_effect() {
            match effect {
                transfer::Effect::Ask {
                    number,
                    source,
                    path,
                } => self.effects.push_back(Effect::Page {
                    partition,
                    number,
                    source,
                    path,
                }),
                transfer::Effect::Done(sources) => {
                    filling.sources = Some(sources);
                    self.moves.meter.partition(filling.transfer.progress().len);
                }
            }
        }
    }

    pub(super) fn paged(
        &mut self,
        now: Time,
        partition: PartitionId,
        number: u64,
        result: Result<Page, Failure>,
    ) {
        let filling = self.moves.filling.get(&partition);
        let source = filling.and_then(|one| one.transfer.progress().from);
        let is_slow =
            |node| self.node.is_slow(node, Work::Read) || self.node.is_slow(node, Work::Write);
        self.throttle
            .pay(now, result, is_slow(self.me) || source.is_some_and(is_slow));
        if let Ok(page) = result
            && self.moves.is_filling(partition)
        {
            self.moves.meter.page(now, page.len);
        }
        let asked = transfer::Input::Asked { number, result };
        // Either knows its own.
        self.tell_repair(now, partition, asked);
        self.tell_transfer(now, partition, asked);
        let filling = self.moves.filling.get(&partition);
        if filling.is_some_and(|filling| filling.sources.is_some()) {
            self.look_after_moves(now);
        }
    }

    pub(super) fn wake_moves(&mut self, now: Time) {
        let due = |one: &Filling| one.transfer.next_deadline().is_some_and(|due| due <= now);
        let filling = self.moves.filling.iter().filter(|(_, one)| due(one));
        let due: Vec<_> = filling.map(|(&partition, _)| partition).collect();
        for partition in due {
            self.tell_transfer(now, partition, transfer::Input::Wake);
        }
    }

    fn next(&self, id: PartitionId) -> Next {
        let Some(topology) = self.metadata.topology() else {
            return Next::Nothing;
        };
        let Some(partition) = topology.partition(id) else {
            return Next::Nothing;
        };
        let rebuilds = |one: &&&Replica| one.node == self.me && one.rebuilding;
        if let Some(replica) = partition.read_set().iter().find(rebuilds) {
            return self.rebuilt(id, partition, replica);
        }
        match &partition.transition {
            Some(moves) => self.next_of_move(topology, id, partition, moves),
            None => Next::Nothing,
        }
    }

    /// Rule 11: it has everything, and has seen all that those have purged who serve.
    fn rebuilt(&self, id: PartitionId, partition: &Partition, replica: &Replica) -> Next {
        let Some(compared) = self.filled(id, replica.since) else {
            return Next::Nothing;
        };
        let others: Vec<_> = partition.read_set().into_iter().copied().collect();
        let others = others.iter().filter(|one| !one.rebuilding);
        match self.fence(id, others, replica, replica.since) {
            Heard::Wanted(nodes) => Next::Hear(nodes),
            Heard::Enough(fence) => Next::Propose(Command::Rebuilt {
                partition: id,
                incarnation: replica.incarnation,
                compared,
                fence,
            }),
        }
    }

    fn next_of_move(
        &self,
        topology: &Topology,
        partition: PartitionId,
        at: &Partition,
        moves: &Transition,
    ) -> Next {
        let began = moves.began;
        if moves.stage == Stage::Cleanup {
            let leaves = moves.left.is_some_and(|left| left.node == self.me);
            return match leaves {
                true => Next::LetGo,
                false => Next::Nothing,
            };
        }
        let stays = |one: &&Replica| Some(one.node) != moves.leaves;
        let lives = |one: &&Replica| {
            topology
                .node(one.node)
                .is_some_and(|node| node.state.lives())
        };
        let driver = moves.joins.filter(|joins| lives(&joins));
        let driver = driver.or_else(|| at.replicas.iter().filter(stays).find(lives).copied());
        let Some(driver) = driver.filter(|driver| driver.node == self.me) else {
            return Next::Nothing;
        };
        let applied = |word: &Word| word.witness.applied >= moves.since;
        match moves.stage {
            Stage::Join if moves.joins.is_some() => match self.filled(partition, began) {
                Some(sources) => Next::Propose(Command::Streamed {
                    partition,
                    began,
                    sources,
                }),
                None => Next::Nothing,
            },
            Stage::Join => self.others_have_pulled(topology, partition, at, moves),
            Stage::Streamed => {
                let is_asked = |one: &&Replica| {
                    one.incarnation != driver.incarnation
                        && !one.rebuilding
                        && moves.joins.is_some()
                };
                let others: Vec<_> = at.new_set().filter(is_asked).copied().collect();
                match self.fence(partition, others.iter(), &driver, began) {
                    Heard::Wanted(nodes) => Next::Hear(nodes),
                    Heard::Enough(fence) => Next::Propose(Command::ReadNew {
                        partition,
                        began,
                        fence,
                    }),
                }
            }
            Stage::ReadNew => {
                let old = || at.replicas.iter();
                let enough = topology.meets_quorum(at, at.replicas.len(), old());
                match self.moves.hear(partition, old(), enough, applied) {
                    Heard::Wanted(nodes) => Next::Hear(nodes),
                    Heard::Enough(applied) => Next::Propose(Command::UseNew {
                        partition,
                        began,
                        applied,
                    }),
                }
            }
            Stage::Back => {
                let enough = topology.meets_quorum(at, at.new_set().count(), at.new_set());
                match self.moves.hear(partition, at.new_set(), enough, applied) {
                    Heard::Wanted(nodes) => Next::Hear(nodes),
                    Heard::Enough(applied) => Next::Propose(Command::AbortDone {
                        partition,
                        began,
                        applied,
                    }),
                }
            }
            Stage::Cleanup => Next::Nothing,
        }
    }

    fn filled(&self, partition: PartitionId, since: Epoch) -> Option<Vec<Witness>> {
        let filling = self.moves.filling.get(&partition)?;
        filling.sources.clone().filter(|_| filling.since == since)
    }

    /// Rule 11b: each of `others`, or as many as are left of them, has applied the epoch since which `newcomer` is there, and has purged nothing that
    /// it has not seen.
    fn fence<'a>(
        &self,
        partition: PartitionId,
        others: impl Iterator<Item = &'a Replica> + Clone,
        newcomer: &Replica,
        since: Epoch,
    ) -> Heard {
        let Some(seen) = self.moves.seen(partition, newcomer) else {
            return Heard::Wanted(vec![newcomer.node]);
        };
        let topology = self.metadata.topology();
        let at = topology.and_then(|topology| Some((topology, topology.partition(partition)?)));
        let all = others.clone().count();
        let enough = at.map_or(all, |(topology, at)| {
            topology.needed(at, all, others.clone())
        });
        let heard = self.moves.hear(partition, others, enough, |word| {
            word.witness.applied >= since && seen.contains(&word.purged)
        });
        match heard {
            // What it has seen by now may be more.
            Heard::Wanted(mut nodes) => {
                nodes.push(newcomer.node);
                Heard::Wanted(nodes)
            }
            enough @ Heard::Enough(_) => enough,
        }
    }

    /// Where nobody joins: all that stay have seen what the leaver had when the move began; or, where that is lost, what
    /// any of them has.
    fn others_have_pulled(
        &self,
        topology: &Topology,
        id: PartitionId,
        at: &Partition,
        moves: &Transition,
    ) -> Next {
        let leaver = moves.leaves.and_then(|node| at.replica(node));
        let Some(leaver) = leaver else {
            return Next::Nothing;
        };
        let stay = at.replicas.iter().filter(|one| one.node != leaver.node);
        let all = stay.clone().count();
        let lives = |node| topology.node(node).is_some_and(|node| node.state.lives());
        let asked: Vec<&Replica> = match lives(leaver.node) {
            true => vec![leaver],
            false => stay.clone().collect(),
        };
        let mut goal = Clock::new();
        for replica in &asked {
            let word = self.moves.words.get(&(id, replica.incarnation));
            match word.filter(|word| word.witness.applied >= moves.began) {
                Some(word) => goal.merge(&word.seen),
                None => return Next::Hear(asked.iter().map(|one| one.node).collect()),
            }
        }
        let heard = self.moves.hear(id, stay, all, |word| {
            word.witness.applied >= moves.began && word.seen.contains(&goal)
        });
        match heard {
            Heard::Enough(sources) => Next::Propose(Command::Streamed {
                partition: id,
                began: moves.began,
                sources,
            }),
            wanted => wanted.into(),
        }
    }

    fn ask_words(&mut self, now: Time, wanted: Wanted) {
        for (to, partitions) in wanted {
            if self.moves.asked.get(&to).is_some_and(|until| *until > now) {
                continue;
            }
            self.moves.asked.insert(to, now.after(ASK_AGAIN));
            self.ask_for_word(About::Partitions, to, partitions);
        }
    }

    pub(super) fn words(&mut self, now: Time, number: u64, words: Option<Words>) {
        let Some(Asking::Word { about, of, asked }) = self.asking.remove(&number) else {
            return;
        };
        if let Some(words) = &words {
            self.node.shared.disk_marks.hear(words.mark);
            self.heard_time(of, asked, words.time);
        }
        match (about, words) {
            (About::Recall, words) => self.recalled(now, of, words.as_ref()),
            (About::Gone, Some(words)) => self.heard_of_gone(of, words),
            (About::Partitions, Some(words)) => {
                for word in words.words {
                    self.hear_of_repair(now, &word);
                    let of = (word.partition, word.witness.incarnation);
                    self.moves.words.insert(of, word);
                }
                self.look_after_moves(now);
            }
            (About::Check(since), Some(words)) => {
                self.repairs.checks.hear(since, of == self.me, words.words)
            }
            (About::Time, _) | (_, None) => {}
        }
    }

    /// What this node held of a partition is gone, or it is a replica again.
    pub(super) fn let_go(&mut self, now: Time, partition: PartitionId, applied: Option<Epoch>) {
        self.moves.letting_go.remove(&partition);
        if applied.is_some() {
            self.moves.held.remove(&partition);
        }
        let topology = self.metadata.topology();
        let at = topology.and_then(|topology| topology.partition(partition));
        let moves = at.and_then(|at| at.transition.as_ref());
        let (Some(moves), Some(applied)) = (moves, applied) else {
            return;
        };
        let left = moves.left.filter(|left| left.node == self.me);
        if let Some(left) = left.filter(|_| applied >= moves.since) {
            let command = Command::CleanedUp {
                partition,
                began: moves.began,
                leaver: Witness {
                    incarnation: left.incarnation,
                    applied,
                },
            };
            self.duty(now, command);
        }
    }
}
