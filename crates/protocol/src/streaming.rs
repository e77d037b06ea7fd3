//! Fills one partition's replica from others: one that joins, one that is rebuilt, or any, to repair.
//!
//! How to read it: a [`Task`] says from whom, and when that is enough; a [`Transfer`] does it: `handle(now, input)`,
//! then `poll_effect()` until it gives nothing more, and `next_deadline()`. It asks one source for one page whenever the
//! node's [`Throttle`] gives it a turn, and hears what became of it.
//! How far a run has come is kept with the data, not here: so after a restart of either
//! side a new transfer goes on behind the last page.
//!
//! # Invariants
//! - `transfer-1` (9): a source counts once the last page of a run from it was applied, and only if it had applied
//!   the epoch that matters before the first.
//!
//! *Not here*: what is in a page, and what is done with it (CAUSALITY rules 8 and 9: `causality`).

mod rate;
mod task;
mod throttle;

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::time::Duration;

use ringwood_types::{Epoch, NodeId};
use ringwood_wire::encoded_variants;

use crate::causality::Path;
use crate::time::Time;
use crate::topology::Witness;
pub(crate) use rate::Rate;
pub use task::{Source, Task};
pub use throttle::Throttle;

/// A source that does not answer within that is asked again.
const ANSWER_WITHIN: Duration = Duration::from_secs(60);
/// A source that has failed for so long is left for another one.
const PATIENCE: Duration = Duration::from_secs(30);
const WAIT_MIN: Duration = Duration::from_millis(50);
const WAIT_MAX: Duration = Duration::from_secs(2);

/// A page that was applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Page {
    /// Keys that came.
    pub keys: u64,
    /// Bytes that came.
    pub len: u64,
    /// Bytes that it takes of the throttle: more than came, where much was read to find it.
    pub cost: u64,
    /// Bytes of the run that are still to come, where its source can guess that.
    pub left: Option<u64>,
    /// How long the destination's disk wants to be left alone.
    pub rest: Duration,
    /// With the last page of a run: who sent it, and what it had applied before the first.
    pub ended: Option<Witness>,
}

/// Why no page was applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Failure {
    /// One of the two has not applied what the other knows of the partition.
    Behind,
    /// The source is no replica.
    NoReplica,
    /// The source has purged what the destination has not seen: it needs all that the source holds.
    Purged,
    /// It was for another stint of either, or came too late.
    Void,
    /// The clocks of the two machines are too far apart.
    Skew,
    /// The source's disk has failed.
    Disk,
    /// The destination's disk is full, has failed, or is behind with its work: another source is no help.
    Destination,
    /// What came is no page.
    Malformed,
    /// No answer came.
    Unreachable,
}

encoded_variants!(Failure {
    1 => Behind {},
    2 => NoReplica {},
    3 => Purged {},
    4 => Void {},
    5 => Skew {},
    6 => Disk {},
    7 => Destination {},
    8 => Malformed {},
    9 => Unreachable {},
});

/// What happens to a transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Input {
    /// The moment of [`Transfer::next_deadline`] has come.
    Wake,
    /// What became of [`Effect::Ask`].
    Asked {
        /// As it was given.
        number: u64,
        /// What became of it.
        result: Result<Page, Failure>,
    },
    /// It may ask for a page: see [`Throttle::next`].
    Turn,
}

/// What it wants done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Ask this source for the next page, and apply it: [`Input::Asked`].
    Ask {
        /// Comes back.
        number: u64,
        /// Whom.
        source: Source,
        /// For what.
        path: Path,
    },
    /// It is over. These were pulled from, to the end: enough of them, or, to repair, all that could be.
    Done(Vec<Witness>),
}

/// How far a transfer has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    /// When it asked first.
    pub since: Time,
    /// Keys that came by now.
    pub keys: u64,
    /// Bytes that came by now.
    pub len: u64,
    /// Bytes that are still to come, where that can be guessed. A further source sends only what differs.
    pub left: Option<u64>,
    /// Whom it asks.
    pub from: Option<NodeId>,
}

/// Gets for one replica what others have.
#[derive(Clone, Debug)]
pub struct Transfer {
    sources: Vec<Asked>,
    /// Of the one that is asked now.
    at: usize,
    needed: usize,
    is_repair: bool,
    since: Epoch,
    /// The question that is open, and since when.
    asking: Option<(u64, Time)>,
    last_number: u64,
    wait_until: Time,
    progress: Progress,
    is_over: bool,
    effects: VecDeque<Effect>,
}

/// A source, and what is known of it.
#[derive(Clone, Debug)]
struct Asked {
    source: Source,
    counts: usize,
    path: Path,
    failures: u32,
    failing_since: Option<Time>,
    /// It was pulled from to the end.
    witness: Option<Witness>,
    is_left: bool,
}

impl Asked {
    const fn new(source: Source, counts: usize, path: Path) -> Self {
        Self {
            source,
            counts,
            path,
            failures: 0,
            failing_since: None,
            witness: None,
            is_left: false,
        }
    }
}

impl Transfer {
    /// Begins to do `task`. Its questions are numbered behind `last_number`.
    #[must_use]
    pub fn new(now: Time, task: Task, last_number: u64) -> Self {
        let asked = |&(source, counts): &(Source, usize)| {
            let mut spared = task.spared.iter().copied();
            Asked {
                witness: spared.find(|one| one.incarnation == source.incarnation),
                ..Asked::new(source, counts, task.path)
            }
        };
        let mut transfer = Self {
            sources: task.sources.iter().map(asked).collect(),
            at: 0,
            needed: task.needed,
            is_repair: task.is_repair,
            since: task.since,
            asking: None,
            last_number,
            wait_until: now,
            progress: Progress {
                since: now,
                keys: 0,
                len: 0,
                left: None,
                from: None,
            },
            is_over: false,
            effects: VecDeque::new(),
        };
        transfer.go_on();
        transfer
    }

    /// Goes on with what its task has become: sources come and go while it is under way, and where a person has
    /// accepted a loss, more are needed once more are whole. What was pulled from those that stay is kept. Whether
    /// anything is new to it.
    pub fn turn_to(&mut self, task: &Task) -> bool {
        let known = self.sources.iter().map(|one| (one.source, one.counts));
        if self.needed == task.needed && known.eq(task.sources.iter().copied()) {
            return false;
        }
        let asked = self.sources.get(self.at).map(|one| one.source);
        let known = core::mem::take(&mut self.sources);
        let renew = |&(source, counts): &(Source, usize)| {
            let known = known.iter().find(|one| one.source == source).cloned();
            let known = known.unwrap_or_else(|| Asked::new(source, counts, task.path));
            Asked { counts, ..known }
        };
        self.sources = task.sources.iter().map(renew).collect();
        let at = (self.sources.iter()).position(|one| Some(one.source) == asked);
        if at.is_none() {
            self.asking = None;
        }
        (self.at, self.needed, self.is_over) = (at.unwrap_or(0), task.needed, false);
        self.go_on();
        true
    }

    /// Takes what happened.
    pub fn handle(&mut self, now: Time, input: Input) {
        match input {
            Input::Wake => {
                if let Some((number, since)) = self.asking
                    && now.since(since) >= ANSWER_WITHIN
                {
                    self.asked(now, number, Err(Failure::Unreachable));
                }
            }
            Input::Asked { number, result } => self.asked(now, number, result),
            Input::Turn => self.ask(now),
        }
        self.go_on();
    }

    /// What it wants done next, in order.
    pub fn poll_effect(&mut self) -> Option<Effect> {
        self.effects.pop_front()
    }

    /// When to wake it, if nothing happens before. `None` while no question is open.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Time> {
        self.asking.map(|(_, since)| since.after(ANSWER_WITHIN))
    }

    /// From when on it wants an [`Input::Turn`]. `None` while a question is open, and once it is over.
    #[must_use]
    pub fn ready_at(&self) -> Option<Time> {
        (!self.is_over && self.asking.is_none()).then_some(self.wait_until)
    }

    /// How far it has come.
    #[must_use]
    pub const fn progress(&self) -> Progress {
        self.progress
    }

    /// Who is asked, or next to be; while it is not over.
    fn source(&self) -> NodeId {
        self.sources[self.at].source.node
    }

    fn asked(&mut self, now: Time, number: u64, result: Result<Page, Failure>) {
        if self.asking.is_none_or(|(asking, _)| asking != number) {
            return; // it was given up
        }
        self.asking = None;
        self.wait_until = now;
        match result {
            Ok(page) => self.applied(page),
            Err(Failure::Purged) => self.sources[self.at].path = Path::Full,
            Err(Failure::Destination) => self.wait_until = now.after(WAIT_MAX),
            Err(_) => self.failed(now),
        }
    }

    fn applied(&mut self, page: Page) {
        self.progress.keys += page.keys;
        self.progress.len += page.len;
        self.progress.left = page.left;
        let source = &mut self.sources[self.at];
        (source.failures, source.failing_since) = (0, None);
        // INVARIANT transfer-1.
        source.witness = page.ended.filter(|one| one.applied >= self.since);
    }

    fn failed(&mut self, now: Time) {
        let source = &mut self.sources[self.at];
        let since = *source.failing_since.get_or_insert(now);
        let wait = WAIT_MIN * (1 << source.failures.min(8));
        source.failures += 1;
        self.wait_until = now.after(wait.min(WAIT_MAX));
        if now.since(since) >= PATIENCE {
            source.is_left = self.is_repair;
            (source.failures, source.failing_since) = (0, None);
            self.at += 1; // whoever is next
        }
    }

    /// Finds whom to ask next, or that it is over.
    fn go_on(&mut self) {
        if self.is_over || self.asking.is_some() {
            return;
        }
        let told = self.sources.iter().filter(|one| one.witness.is_some());
        let is_enough = told.map(|one| one.counts).sum::<usize>() >= self.needed;
        let Some(at) = self.next_source().filter(|_| !is_enough) else {
            let told = self.sources.iter().filter_map(|one| one.witness);
            self.effects.push_back(Effect::Done(told.collect()));
            self.is_over = true;
            return;
        };
        self.at = at;
    }

    fn ask(&mut self, now: Time) {
        if self.ready_at().is_none_or(|at| now < at) {
            return;
        }
        if self.progress.from.is_none() {
            self.progress.since = now;
        }
        self.last_number += 1;
        self.asking = Some((self.last_number, now));
        let Asked { source, path, .. } = self.sources[self.at];
        self.progress.from = Some(source.node);
        self.effects.push_back(Effect::Ask {
            number: self.last_number,
            source,
            path,
        });
    }

    /// The one that is asked now, or the next behind it that is left to ask.
    fn next_source(&self) -> Option<usize> {
        let count = self.sources.len();
        let mut places = (0..count).map(|step| (self.at + step) % count);
        places.find(|&place| {
            let source = &self.sources[place];
            source.witness.is_none() && !source.is_left
        })
    }
}
