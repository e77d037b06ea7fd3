//! Consumers that build copies of the eventual namespaces only from their changes (invariant 50).
//!
//! Each call goes to a random node, and most pages have only a few keys. Some consumers stop for longer than
//! tombstone GC takes, and some apply a page but lose its position. The checks are:
//!
//! - After a round, the copy enters the history as one monotonic quorum read of each key. The clients' own
//!   checks then require every acknowledged write, and forbid a return to an older state.
//! - Each single change of a last-write-wins key must follow the previous one.
//! - The changes may be unknown only for a reason that the run has caused.
//! - At the end, each copy equals the replicas.
//!
//! Invariant numbers refer to `docs/internals/invariants.md`.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use ringwood_env::UnixMillis;
use ringwood_node::changes::{ChangePage, ChangeQuery, ChangeRead, Position, UnknownReason};
use ringwood_node::{DEFAULT_NAMESPACE, Entry, PageEntry, PolicyChange, Reply};
use ringwood_protocol::quorum::{Level, RegionId};
use ringwood_types::{PartitionId, Version};

use super::eventual::kept;
use super::outcome::replica_states;
use super::requester::{FIRST_FEED_REQUEST, Outcome, Requester};
use super::state::Sim;
use super::workload::{Context, Workload};
use super::{Event, World, key_name, key_of};
use crate::client::PATIENCE;
use crate::history::{FIRST_KEPT, Kept, Kind, OpId, Shown, Terms, Told};
use crate::member::wall;
use crate::queue::{MILLI, Moment, SECOND};
use crate::strong::Broken;

const INVARIANT: u8 = 50;
const LIVENESS: u8 = 27;
/// Each namespace has this many consumers. The last one takes long breaks.
const CONSUMERS: usize = 3;
/// A consumer adds its copy to the history at most once in this time.
const RECORD_INTERVAL: Moment = SECOND;
/// The time that the consumers get for their last rounds.
const LAST_ROUNDS_FOR: Moment = 60 * SECOND;
/// The final comparison leaves out the values that expire within this time, because the clocks differ.
const EXPIRY_MARGIN: Moment = 10 * SECOND;

#[derive(Default)]
pub(crate) struct Feeds {
    consumers: Vec<Consumer>,
    requests: u64,
    /// The time from which each consumer must complete one more round, and then stops.
    finishing: Option<Moment>,
}

#[derive(Default)]
struct Consumer {
    is_multi_value: bool,
    takes_breaks: bool,
    /// Makes the earlier events of this consumer void.
    turn: u64,
    waiting: Option<OpId>,
    /// The encoded position, or `None` to start from the beginning.
    position: Option<Vec<u8>>,
    /// The region and the window, in seconds, with which the position has started.
    terms: (RegionId, Option<u64>),
    /// The start of the last complete round, and of the current one.
    completed: Moment,
    round_began: Option<Moment>,
    recorded: Moment,
    copy: BTreeMap<Bytes, Vec<Entry>>,
    /// For each last-write-wins key, the earliest version that its last change can stand for.
    floors: BTreeMap<u64, Version>,
}

impl Workload for Feeds {
    /// A consumer and its turn.
    type Event = (usize, u64);

    fn start(&mut self, sim: &mut Sim) {
        for index in 0..2 * CONSUMERS * usize::from(sim.mix.feed.is_some()) {
            self.consumers.push(Consumer {
                is_multi_value: index >= CONSUMERS,
                takes_breaks: index % CONSUMERS == CONSUMERS - 1,
                ..Consumer::default()
            });
            let delay = sim.random.below(8 * SECOND);
            self.schedule(sim, index, delay);
        }
    }

    fn on_event(
        &mut self,
        Context { sim, control, data }: Context<'_>,
        (index, turn): Self::Event,
    ) {
        let consumer = &self.consumers[index];
        if consumer.turn != turn
            || self
                .finishing
                .is_some_and(|from| consumer.completed >= from)
        {
            return;
        }
        let at = sim.random.index(sim.nodes.len());
        let name = match consumer.is_multi_value {
            true => kept::NAMESPACE,
            false => DEFAULT_NAMESPACE,
        };
        let is_paused = sim.nodes[at].paused_until > sim.now;
        let node = sim
            .node(at)
            .filter(|_| !is_paused && sim.nodes[at].serving().is_some());
        let Some((namespace, node)) =
            node.and_then(|node| Some((node.namespace(name).ok()?, node)))
        else {
            return self.schedule(sim, index, 50 * MILLI);
        };
        let window = sim.mix.feed.and_then(|all| all[index / CONSUMERS]);
        if namespace.policy().keep_changes_seconds != window {
            let change = PolicyChange {
                keep_changes_seconds: Some(window),
                ..PolicyChange::default()
            };
            let member = sim.nodes[at].in_cluster();
            if let Some(Ok(command)) =
                member.map(|up| up.cluster.commands().update_namespace(name, &change))
            {
                control.propose(sim, command);
            }
            return self.schedule(sim, index, SECOND);
        }
        let consumer = &mut self.consumers[index];
        let position = if let Some(bytes) = &consumer.position {
            Position::from_bytes(bytes).expect("a position that was encoded")
        } else {
            let targets = node.placement().targets(PartitionId::new(0));
            let region = targets.map(|all| all.replicas().local_region());
            consumer.terms = (region.unwrap_or_default(), window);
            (consumer.completed, consumer.round_began) = (0, Some(sim.now));
            Position::beginning(node.identity().ring.partitions().iter())
        };
        consumer.round_began.get_or_insert(sim.now);
        let query = ChangeQuery {
            limit: *sim.random.pick(&[1, 1, 2, 1000]),
            ..ChangeQuery::default()
        };
        let Ok(step) = node.read_changes(&namespace, position, query) else {
            return self.schedule(sim, index, 50 * MILLI);
        };
        let op = OpId(FIRST_FEED_REQUEST + self.requests);
        self.requests += 1;
        self.schedule(sim, index, PATIENCE);
        self.consumers[index].waiting = Some(op);
        data.execute_for_task(sim, self, at, op, step);
    }
}

impl Requester for Feeds {
    fn on_outcome(&mut self, sim: &mut Sim, _: usize, op: OpId, outcome: Outcome) {
        let Some(index) = (self.consumers.iter()).position(|one| one.waiting == Some(op)) else {
            return;
        };
        let consumer = &mut self.consumers[index];
        let mut delay = sim.random.below(100 * MILLI);
        if let Outcome::Answered(Ok(Reply::Changes(read))) = outcome {
            sim.log(|| format!("consumer {index} reads {read:?}"));
            match *read {
                ChangeRead::Page(page) => consumer.on_page(sim, page),
                ChangeRead::Unknown(unknown) => consumer.start_again(sim, unknown.reason),
            }
            if consumer.round_began.is_none() && !sim.finishing {
                let takes_break = consumer.takes_breaks && sim.random.chance(0.3);
                delay += sim
                    .random
                    .below(if takes_break { 60 * SECOND } else { SECOND });
            }
        }
        self.schedule(sim, index, delay);
    }
}

impl Feeds {
    /// Makes a consumer call again after `delay`, and gives up its current call.
    fn schedule(&mut self, sim: &mut Sim, index: usize, delay: Moment) {
        let consumer = &mut self.consumers[index];
        consumer.turn += 1;
        consumer.waiting = None;
        sim.schedule(delay, Event::Feed(index, consumer.turn));
    }
}

impl Consumer {
    fn on_page(&mut self, sim: &mut Sim, page: ChangePage) {
        sim.report.changes_read += page.changes.len() as u64;
        for change in page.changes {
            if !self.is_multi_value {
                self.check_order(sim, &change);
            }
            let values = change.values().cloned().collect();
            self.copy.insert(change.key, values);
        }
        if !sim.healing && sim.random.chance(0.1) {
            return; // the consumer has crashed before it stored the position
        }
        self.position = Some(page.position.to_bytes());
        if let Some(began) = self.round_began.take_if(|_| !page.has_more) {
            self.completed = began;
            sim.report.rounds_of_changes += 1;
            if sim.finishing || sim.now >= self.recorded + RECORD_INTERVAL {
                self.recorded = sim.now;
                self.record_copy(sim);
            }
        }
    }

    /// Checks that a change is not older than the previous one. A delete does not name its version.
    fn check_order(&mut self, sim: &Sim, change: &PageEntry) {
        let key = key_of(&change.key);
        let floor = self.floors.get(&key).copied();
        let ends = |op: &OpId| {
            sim.history.op(*op).kind == Kind::Delete || sim.lifetimes.seconds.contains_key(op)
        };
        let mut versions = sim.history.versions(key).iter();
        let version = match &change.entry {
            Some(entry) => Some(entry.version()).filter(|&version| Some(version) >= floor),
            None => (versions.find(|(version, op)| Some(**version) >= floor && ends(op)))
                .map(|(version, _)| *version),
        };
        if let Some(version) = version {
            self.floors.insert(key, version);
        } else {
            sim.violate(INVARIANT, format!("{change:?} follows {floor:?}"));
        }
    }

    /// Adds the copy to the history, as reads that have lasted from the start of the round until now.
    fn record_copy(&self, sim: &mut Sim) {
        let terms = Terms {
            monotonic: true,
            ..Terms::of(Level::Quorum)
        };
        for key in 0..sim.mix.keys {
            let (key, name) = match self.is_multi_value {
                true => (FIRST_KEPT + key, kept::name(FIRST_KEPT + key)),
                false => (key, key_name(key)),
            };
            let values = self.values(&name, wall(sim.now));
            let op = sim.history.begin(key, Kind::Get, terms, self.completed);
            sim.history.op_mut(op).region = Some(self.terms.0);
            let told = if self.is_multi_value {
                let shown = Some(shown(sim, &values));
                let read = Kept::read(op);
                sim.history.kept.insert(op, Kept { shown, ..read });
                Told::Shown
            } else {
                Told::Read(values.first().map(|entry| entry.version()))
            };
            sim.history.end(op, told, sim.now);
            sim.log_op(op);
        }
    }

    /// Returns the values of a key that have not expired at `time`.
    fn values(&self, key: &[u8], time: UnixMillis) -> Vec<&Entry> {
        let values = self.copy.get(key).into_iter().flatten();
        (values.filter(|entry| entry.deadline().is_none_or(|end| end > time))).collect()
    }

    fn start_again(&mut self, sim: &mut Sim, reason: UnknownReason) {
        let report = &sim.report;
        let age = sim.now - self.completed + sim.lifetimes.doubt(sim.now).min(sim.now);
        let is_old = self.terms.1.is_none_or(|window| age >= window * SECOND);
        let is_explained = match reason {
            // A full disk ends the window, and a refill does not learn which deletes its sources have kept.
            UnknownReason::DeletesPurged => {
                is_old || report.filled + report.leaps + report.files_damaged > 0
            }
            UnknownReason::OtherNamespace => sim.mix.trash,
            UnknownReason::DataLost => sim.nodes.topology().is_some_and(|one| one.losses() > 0),
            UnknownReason::ReplicasChanged => false,
        };
        if !is_explained {
            let what = format!("the changes since {} are unknown: {reason}", self.completed);
            sim.violate(INVARIANT, what);
        }
        sim.report.unknown_changes += 1;
        self.position = None;
        self.copy.clear();
        self.floors.clear();
    }

    /// Describes a key like [`super::outcome::visible_state`].
    fn state(&self, sim: &Sim, key: &[u8], time: Moment) -> Option<String> {
        let mut values = self.values(key, wall(time));
        if self.is_multi_value && sim.mix.kept.counts() {
            return Some(String::from_utf8_lossy(values.first()?.value()).into_owned());
        }
        values.sort_by_key(|entry| entry.version().dot);
        let describe = |entry: &&Entry| {
            let value = Bytes::copy_from_slice(entry.value());
            (entry.version(), value, entry.deadline())
        };
        let values = Vec::from_iter(values.iter().map(describe));
        (!values.is_empty()).then(|| format!("{values:?}"))
    }
}

fn shown(sim: &Sim, values: &[&Entry]) -> Shown {
    if sim.mix.kept.counts() {
        let text = values.first().map_or(&b"0"[..], |entry| entry.value());
        return Shown::Sum(String::from_utf8_lossy(text).parse().expect("a total"));
    }
    let write = |entry: &&Entry| u64::from_le_bytes(entry.value().try_into().expect("a number"));
    Shown::Writes(BTreeSet::from_iter(values.iter().map(write).map(OpId)))
}

impl World {
    /// Lets each consumer complete one more round, and compares its copy with the replicas.
    pub(super) fn finish_feeds(&mut self) -> Result<(), Broken> {
        let from = self.sim.now;
        self.feeds.finishing = Some(from);
        for index in 0..self.feeds.consumers.len() {
            self.feeds.schedule(&mut self.sim, index, 0);
        }
        while let Some(late) = (self.feeds.consumers.iter()).position(|one| one.completed < from) {
            if self.sim.now > from + LAST_ROUNDS_FOR {
                return Err((LIVENESS, format!("consumer {late} completes no round")));
            }
            self.run_until(self.sim.now + SECOND / 10);
        }
        // A value that has expired under a wrong clock is live again after the clock is reset.
        if self.feeds.consumers.is_empty() || (self.sim.mix.has_ttls() && self.sim.report.leaps > 0)
        {
            return Ok(());
        }
        self.sim.take_violation()?;
        let time = self.sim.now + EXPIRY_MARGIN;
        for (key, holders) in replica_states(&mut self.sim, time)? {
            let is_multi_value = !key.starts_with(b"key-");
            for (index, consumer) in self.feeds.consumers.iter().enumerate() {
                let state = consumer.state(&self.sim, &key, time);
                if consumer.is_multi_value == is_multi_value && !holders.contains_key(&state) {
                    let what =
                        format!("consumer {index} has {key:?} as {state:?}, not {holders:?}");
                    return Err((INVARIANT, what));
                }
            }
        }
        Ok(())
    }
}
