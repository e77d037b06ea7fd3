//! Repair: this node gets what it lacks of its partitions from their other replicas, one partition after another, for
//! ever; at once where it, or another, was away. When all replicas have been heard, what all have seen deleted is
//! forgotten (CAUSALITY rules 7, 8, 15 and 16). Hints come first: what they bring need not be looked for.
//!
//! Where two replicas have seen the same, that takes small questions and no look at the data (`checks`).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ringwood_protocol::Time;
use ringwood_protocol::causality::Views;
use ringwood_protocol::topology::{GoneStage, Partition, Replica, Stage, Witness};
use ringwood_protocol::transfer::{self, Task, Transfer};
use ringwood_types::{Incarnation, NodeId, PartitionId};

use super::interface::Effect;
use super::repair_precheck::Checks;
use super::{About, Cluster};
use crate::anti_entropy::streaming::Word;
use crate::storage::Stable;

/// How long a partition is left alone that was repaired.
const REPAIR_EVERY: Duration = Duration::from_secs(600);
/// The same, while something waits for its replicas to agree, and for how long that is tried.
const AGREE_EVERY: Duration = Duration::from_secs(5);
const AGREE_WITHIN: Duration = Duration::from_secs(120);
/// Partitions that are repaired at once.
const AT_ONCE_MAX: usize = 4;
/// How long the words of replicas are waited for: then the next repair asks for them.
const HEAR_WITHIN: Duration = Duration::from_secs(10);
/// Whoever was away is given so long to be handed what others kept for it; and so long from one page to the next, but no
/// longer than that.
const HINTS_WITHIN: Duration = Duration::from_secs(3);
const HINTS_GO_ON: Duration = Duration::from_secs(1);
const HINTS_END: Duration = Duration::from_secs(60);
/// Whoever has not run for so long may have missed writes.
const AWAY: Duration = Duration::from_secs(2);

/// Repairs of this node's partitions.
#[derive(Debug, Default)]
pub(super) struct Repairs {
    pub(super) checks: Checks,
    running: BTreeMap<PartitionId, Repair>,
    /// When each was repaired, from whoever answered.
    last: BTreeMap<PartitionId, Time>,
    /// When that was everybody.
    complete: BTreeMap<PartitionId, Time>,
    /// Before all others, from then on: somebody was away.
    urgent: BTreeMap<PartitionId, Time>,
    /// Those of them that lack what no hint will bring: they wait for none.
    gaps: BTreeSet<PartitionId>,
    /// When others have last handed over what they kept for this node.
    handed: Time,
    views: BTreeMap<PartitionId, Views>,
    /// Since when something waits for replicas to agree.
    agreeing: BTreeMap<PartitionId, Time>,
    /// When this node did anything last.
    ran: Time,
    /// Keys that repairs have brought.
    keys: u64,
}

#[derive(Debug)]
struct Repair {
    transfer: Transfer,
    /// Once everything was pulled: whose word is missing before anything is forgotten, and until when it may.
    unheard: Option<(BTreeSet<Incarnation>, Time)>,
}

impl Repair {
    fn is_given_up(&self, now: Time) -> bool {
        let until = self.unheard.as_ref().map(|(_, until)| *until);
        until.is_some_and(|until| until <= now)
    }
}

impl Repairs {
    pub(super) fn transfers(&self) -> impl Iterator<Item = (PartitionId, &Transfer)> + Clone {
        self.running.iter().map(|(&id, one)| (id, &one.transfer))
    }

    pub(super) fn next_deadline(&self) -> Option<Time> {
        let running = self.running.values();
        running.filter_map(|one| one.transfer.next_deadline()).min()
    }

    /// What is filled gets everything anyway; and two runs would each begin anew behind a page of the other.
    pub(super) fn give_way(&mut self, partition: PartitionId) {
        self.checks.cancel(partition);
        self.running.remove(&partition);
    }

    /// Another node has handed over a page of what it kept; where there is a gap, some was dropped or refused.
    pub(super) fn taken_over(&mut self, now: Time, partition: PartitionId, is_gap: bool) {
        match is_gap {
            true => {
                self.urgent.insert(partition, now);
                self.gaps.insert(partition);
            }
            false => self.handed = now,
        }
    }

    /// How long ago the partition was repaired that has waited longest; `None` where one never was since the start.
    pub(super) fn age(
        &self,
        now: Time,
        mine: impl Iterator<Item = PartitionId>,
    ) -> Option<Duration> {
        let mut oldest = Duration::ZERO;
        for partition in mine {
            oldest = oldest.max(now.since(*self.complete.get(&partition)?));
        }
        Some(oldest)
    }
}

/// An incarnation is settled once replicas have the same of it. One leaves without a successor once those that stay have seen
/// what it had, or where it is lost what any of them has: and that only repairs bring about.
fn waits_for_agreement(at: &Partition) -> bool {
    let mut moves = at.transition.iter();
    at.gone.iter().any(|gone| gone.stage == GoneStage::Closed)
        || moves.any(|moves| moves.stage == Stage::Join && moves.joins.is_none())
}

impl Cluster {
    /// Keys that repairs have brought since this node started: what was written while it did not hear, and nobody
    /// kept for it.
    #[must_use]
    pub const fn keys_repaired(&self) -> u64 {
        self.repairs.keys
    }

    /// How long ago the partition of this node was repaired that has waited longest; `None` where one never was
    /// since it started.
    #[must_use]
    pub fn repair_age(&self, now: Time) -> Option<Duration> {
        self.repairs
            .age(now, self.shared_partitions(None).into_iter())
    }

    /// How long ago each partition was repaired that has been since this node started.
    pub fn repair_ages(&self, now: Time) -> impl Iterator<Item = (PartitionId, Duration)> + '_ {
        let last = self.repairs.complete.iter();
        last.map(move |(&partition, &at)| (partition, now.since(at)))
    }

    /// What this node holds together with `other`, or with anybody.
    pub(super) fn shared_partitions(&self, other: Option<NodeId>) -> Vec<PartitionId> {
        let Some(topology) = self.metadata.topology() else {
            return Vec::new();
        };
        let has = |at: &Partition, node: NodeId| at.members().any(|one| one.node == node);
        let is_shared = |at: &Partition| match other {
            Some(other) => has(at, self.me) && has(at, other),
            None => has(at, self.me) && at.members().count() > 1,
        };
        let ids = topology.ring().partitions().iter();
        let all = ids.zip(topology.partitions());
        all.filter(|(_, at)| is_shared(at))
            .map(|(id, _)| id)
            .collect()
    }

    /// `node` was away and is back, or this node was where none is named: what either has missed is looked for.
    pub(super) fn back(&mut self, now: Time, node: Option<NodeId>) {
        for partition in self.shared_partitions(node) {
            let from = now.after(HINTS_WITHIN);
            self.repairs.urgent.entry(partition).or_insert(from);
        }
    }

    pub(super) fn look_after_repairs(&mut self, now: Time) {
        if now.since(self.repairs.ran) >= AWAY {
            self.back(now, None);
        }
        self.repairs.ran = now;
        for partition in self.due_repairs(now) {
            self.begin_check(now, partition);
        }
        while let Some((partition, since)) = self.repairs.checks.next_own(now) {
            self.ask_for_word(About::Check(since), self.me, [partition]);
        }
        let running: Vec<_> = self.repairs.running.keys().copied().collect();
        for partition in running {
            self.renew_repair(now, partition);
        }
        while self.repairs.running.len() < AT_ONCE_MAX
            && let Some((partition, spared)) = self.repairs.checks.next_ended(now)
        {
            self.begin_repair(now, partition, &spared);
        }
    }

    /// Lets go of what is over, and gives the partitions whose turn has come.
    fn due_repairs(&mut self, now: Time) -> Vec<PartitionId> {
        let mine: BTreeSet<_> = self.shared_partitions(None).into_iter().collect();
        self.audits.keep(&mine);
        self.repairs.complete.retain(|id, _| mine.contains(id));
        let Repairs {
            checks,
            running,
            last,
            urgent,
            gaps,
            handed,
            views,
            agreeing,
            ..
        } = &mut self.repairs;
        running.retain(|id, one| mine.contains(id) && !one.is_given_up(now));
        last.retain(|id, _| mine.contains(id));
        urgent.retain(|id, _| mine.contains(id));
        gaps.retain(|id| mine.contains(id));
        views.retain(|id, _| mine.contains(id));
        let topology = self.metadata.topology();
        let must_agree = |id: &PartitionId| {
            let at = topology.and_then(|topology| topology.partition(*id));
            at.is_some_and(waits_for_agreement)
        };
        agreeing.retain(|id, _| mine.contains(id) && must_agree(id));
        for id in mine.iter().filter(|id| must_agree(id)) {
            agreeing.entry(*id).or_insert(now);
        }
        let every = |id: &PartitionId| match agreeing.get(id) {
            Some(since) if now.since(*since) < AGREE_WITHIN => AGREE_EVERY,
            _ => REPAIR_EVERY,
        };
        let is_begun = |id: &PartitionId| running.contains_key(id) || checks.has(*id);
        let is_new = |id: &&PartitionId| !last.contains_key(id) && !is_begun(id);
        for id in mine.iter().filter(is_new) {
            urgent.entry(*id).or_insert(now.after(HINTS_WITHIN));
        }
        let is_due = |id: &&PartitionId| {
            let at = last.get(id);
            at.is_some_and(|at| now.since(*at) >= every(id)) && !urgent.contains_key(id)
        };
        // What is being filled gets everything anyway.
        let moves = &self.moves;
        let is_free = |id: &&PartitionId| !is_begun(id) && !moves.is_filling(**id);
        let free = checks.room().min(AT_ONCE_MAX);
        let waits = match now.since(*handed) >= HINTS_GO_ON {
            true => Duration::ZERO,
            false => HINTS_END,
        };
        let first = urgent
            .iter()
            .filter(|(id, from)| gaps.contains(id) || from.after(waits) <= now);
        let first = first.map(|(id, _)| id);
        let next = first.chain(mine.iter().filter(is_due));
        next.filter(is_free).take(free).copied().collect()
    }

    fn members_of(&self, partition: PartitionId) -> Vec<Replica> {
        let at = self
            .topology()
            .and_then(|topology| topology.partition(partition));
        at.iter().flat_map(|at| at.members()).copied().collect()
    }

    fn begin_check(&mut self, now: Time, partition: PartitionId) {
        self.repairs.urgent.remove(&partition);
        self.repairs.gaps.remove(&partition);
        self.repairs.checks.begin(now, partition);
        for member in self.members_of(partition) {
            if member.node != self.me {
                self.ask_for_word(About::Check(now), member.node, [partition]);
            }
        }
    }

    fn begin_repair(&mut self, now: Time, partition: PartitionId, spared: &[Witness]) {
        let topology = self.metadata.topology();
        let task = topology.and_then(|topology| Task::repair(topology, partition, self.me, spared));
        let Some(task) = task else {
            return;
        };
        let numbers = self.numbers();
        let repair = Repair {
            transfer: Transfer::new(now, task, numbers),
            unheard: None,
        };
        self.repairs.running.insert(partition, repair);
        self.carry_on_repair(now, partition);
    }

    /// A source may have lost its disk since, or left, and another have come.
    fn renew_repair(&mut self, now: Time, partition: PartitionId) {
        let topology = self.metadata.topology();
        let task = topology.and_then(|topology| Task::repair(topology, partition, self.me, &[]));
        if let Some(repair) = self.repairs.running.get_mut(&partition)
            && let Some(task) = task
            && repair.transfer.turn_to(&task)
        {
            repair.unheard = None;
            self.carry_on_repair(now, partition);
        }
    }

    pub(super) fn tell_repair(
        &mut self,
        now: Time,
        partition: PartitionId,
        input: transfer::Input,
    ) {
        if let Some(repair) = self.repairs.running.get_mut(&partition) {
            repair.transfer.handle(now, input);
            self.carry_on_repair(now, partition);
        }
    }

    pub(super) fn wake_repairs(&mut self, now: Time) {
        let is_due = |one: &Repair| one.transfer.next_deadline().is_some_and(|due| due <= now);
        let running = self.repairs.running.iter().filter(|(_, one)| is_due(one));
        let due: Vec<_> = running.map(|(&partition, _)| partition).collect();
        for partition in due {
            self.tell_repair(now, partition, transfer::Input::Wake);
        }
    }

    fn carry_on_repair(&mut self, now: Time, partition: PartitionId) {
        while let Some(repair) = self.repairs.running.get_mut(&partition)
            && let Some(effect) = repair.transfer.poll_effect()
        {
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
                transfer::Effect::Done(sources) => self.pulled(now, partition, sources.len()),
            }
        }
    }

    /// Everything was pulled from so many others.
    fn pulled(&mut self, now: Time, partition: PartitionId, sources: usize) {
        let repair = self.repairs.running.get(&partition);
        self.repairs.keys += repair.map_or(0, |repair| repair.transfer.progress().keys);
        let members = self.members_of(partition);
        if sources + 1 < members.len() {
            // Somebody does not answer. When it does, it is back.
            self.repairs.running.remove(&partition);
            self.repairs.last.insert(partition, now);
            return;
        }
        if let Some(repair) = self.repairs.running.get_mut(&partition) {
            let unheard = members.iter().map(|one| one.incarnation);
            repair.unheard = Some((unheard.collect(), now.after(HEAR_WITHIN)));
        }
        self.repairs.complete.insert(partition, now);
        self.audits.repaired(now, partition);
        for member in members {
            self.ask_for_word(About::Partitions, member.node, [partition]);
        }
        self.repairs.last.insert(partition, now);
    }

    /// Takes note of what a replica has seen. Once all were heard, what all have seen is forgotten.
    pub(super) fn hear_of_repair(&mut self, now: Time, word: &Word) {
        let (partition, incarnation) = (word.partition, word.witness.incarnation);
        let Some(repair) = self.repairs.running.get_mut(&partition) else {
            return;
        };
        let Some((unheard, _)) = &mut repair.unheard else {
            return;
        };
        if !unheard.remove(&incarnation) {
            return;
        }
        let is_last = unheard.is_empty();
        let views = self.repairs.views.entry(partition).or_default();
        let last = word.seen.last(incarnation);
        views.heard(incarnation, &word.seen, last, word.hybrid);
        if is_last {
            self.repairs.running.remove(&partition);
            self.forget(now, partition);
        }
    }

    fn forget(&mut self, now: Time, partition: PartitionId) {
        let topology = self.metadata.topology();
        let Some(at) = topology.and_then(|topology| topology.partition(partition)) else {
            return;
        };
        let Some(views) = self.repairs.views.get_mut(&partition) else {
            return;
        };
        let present: Vec<_> = at.members().map(|one| one.incarnation).collect();
        let gone = at.gone.iter().map(|one| one.incarnation);
        let minters: Vec<_> = present.iter().copied().chain(gone).collect();
        views.keep(&minters);
        let seen = views.stable(&present);
        let next = Stable {
            epoch: at.epoch,
            horizon: views.horizon(&seen, &minters),
            settled: views.settled(&seen, &minters),
            seen,
        };
        self.purges.allow(now, partition, next);
    }
}
