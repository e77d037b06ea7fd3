//! Collects the long waits of running requests, for the slow log and for traces.
//!
//! A request waits in several tasks, and a fast request must not pay for a record that they share.
//! It therefore carries only a [`WaitTag`] in its deadline: a number, and the length from which its
//! waits matter. Code that has seen such a wait files it under that number, in one table for the
//! process. The request takes its waits out of the table when it ends.
//!
//! # Invariants
//! - `waits-1`: the table is bounded, even if requests never take their waits.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ringwood_types::NodeId;
use tokio::time::Instant;

/// A request keeps this many of its longest waits.
const WAITS_MAX: usize = 16;
/// The number of requests in each of the table's two generations.
const GENERATION_LEN: usize = 4096;
/// A thread takes this many numbers at once, so that threads share no counter for each request.
const NUMBERS_PER_BLOCK: u32 = 1024;

/// The subject of a wait. The numbers are part of the peer protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum WaitKind {
    /// The scheduler or a lane had other work.
    Queue = 0,
    /// The body of the request was still arriving.
    Client = 1,
    /// A memory budget was used up.
    Memory = 2,
    /// Flushes or compactions were behind.
    Backpressure = 3,
    /// Another read of the same key was running.
    SharedRead = 4,
    /// The shard had no reachable leader.
    Election = 5,
    /// One of several shards had the request, and its leader is not known.
    Shard = 6,
    /// The leader of a shard had the request.
    Leader = 7,
    /// A replica had the request, or a follower had not confirmed the log entry.
    Replica = 8,
    /// A read from the disk, or a write to the log.
    Disk = 9,
}

/// One wait of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Wait {
    pub(crate) kind: WaitKind,
    /// `None` stands for this node.
    pub(crate) node: Option<NodeId>,
    pub(crate) start: Instant,
    pub(crate) end: Instant,
    pub(crate) is_unanswered: bool,
}

/// Identifies the request to which a wait belongs. Its six bytes fit in the padding of a deadline.
#[derive(Clone, Copy, Debug)]
pub struct WaitTag {
    number: [u8; 4],
    floor_ms: u16,
}

/// Records a wait when it is dropped.
#[must_use]
pub struct WaitTimer {
    tag: WaitTag,
    kind: WaitKind,
    start: Instant,
}

impl WaitKind {
    /// Every kind, in the order of the numbers.
    pub(crate) const ALL: [Self; 10] = [
        Self::Queue,
        Self::Client,
        Self::Memory,
        Self::Backpressure,
        Self::SharedRead,
        Self::Election,
        Self::Shard,
        Self::Leader,
        Self::Replica,
        Self::Disk,
    ];

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Queue => "queue",
            Self::Client => "client",
            Self::Memory => "memory",
            Self::Backpressure => "backpressure",
            Self::SharedRead => "shared_read",
            Self::Election => "election",
            Self::Shard => "shard",
            Self::Leader => "leader",
            Self::Replica => "replica",
            Self::Disk => "disk",
        }
    }
}

impl Wait {
    /// Describes a completed wait on this node.
    pub(crate) const fn local(kind: WaitKind, start: Instant, end: Instant) -> Self {
        Self {
            kind,
            node: None,
            start,
            end,
            is_unanswered: false,
        }
    }
}

impl WaitTag {
    /// The tag of work whose waits are never recorded.
    pub const NONE: Self = Self {
        number: [0; 4],
        floor_ms: u16::MAX,
    };

    /// Returns the tag of a new request. A `floor_ms` of [`u16::MAX`] records nothing.
    #[inline]
    pub(crate) fn new(floor_ms: u16) -> Self {
        static NEXT_BLOCK: AtomicU32 = AtomicU32::new(0);
        thread_local!(static NEXT: Cell<u32> = const { Cell::new(0) });
        let mut number = NEXT.get();
        if number.is_multiple_of(NUMBERS_PER_BLOCK) {
            number = NEXT_BLOCK.fetch_add(NUMBERS_PER_BLOCK, Relaxed);
        }
        NEXT.set(number.wrapping_add(1));
        Self {
            number: number.to_ne_bytes(),
            floor_ms,
        }
    }

    /// Returns a tag for the same request that records every wait.
    pub(crate) const fn without_floor(self) -> Self {
        Self {
            floor_ms: 0,
            ..self
        }
    }

    /// Starts to time a wait on this node. It reads the clock, so use it only on a slow path.
    pub fn time(self, kind: WaitKind) -> WaitTimer {
        WaitTimer {
            tag: self,
            kind,
            start: Instant::now(),
        }
    }

    /// Records a wait on this node, if it is long enough.
    pub fn note(self, kind: WaitKind, start: Instant, end: Instant) {
        if self.wants(end - start) {
            record(self.number(), [Wait::local(kind, start, end)]);
        }
    }

    /// Returns whether a wait of this length is recorded.
    #[inline]
    #[must_use]
    pub fn wants(self, length: Duration) -> bool {
        length.as_millis() >= u128::from(self.floor_ms) && self.floor_ms != u16::MAX
    }

    /// Returns the length from which waits are recorded, in microseconds.
    #[inline]
    pub(crate) fn floor_us(self) -> Option<u32> {
        (self.floor_ms != u16::MAX).then_some(u32::from(self.floor_ms) * 1000)
    }

    #[inline]
    pub(crate) const fn number(self) -> u32 {
        u32::from_ne_bytes(self.number)
    }

    /// Removes the waits of the request from the table.
    pub(crate) fn take(self) -> Vec<Wait> {
        table().take(self.number())
    }
}

impl Drop for WaitTimer {
    fn drop(&mut self) {
        self.tag.note(self.kind, self.start, Instant::now());
    }
}

/// Files waits under the [number](WaitTag::number) of their request, whatever their length.
#[cold]
pub(crate) fn record(number: u32, waits: impl IntoIterator<Item = Wait>) {
    table().record(number, waits);
}

fn table() -> MutexGuard<'static, Table> {
    static TABLE: Mutex<Table> = Mutex::new(Table::new());
    TABLE.lock().unwrap_or_else(PoisonError::into_inner)
}

struct Table {
    young: BTreeMap<u32, Vec<Wait>>,
    old: BTreeMap<u32, Vec<Wait>>,
}

impl Table {
    const fn new() -> Self {
        Self {
            young: BTreeMap::new(),
            old: BTreeMap::new(),
        }
    }

    fn record(&mut self, number: u32, waits: impl IntoIterator<Item = Wait>) {
        let mut known = self.take(number);
        for wait in waits {
            add(&mut known, wait);
        }
        // INVARIANT waits-1
        if self.young.len() >= GENERATION_LEN {
            self.old = std::mem::take(&mut self.young);
        }
        self.young.insert(number, known);
    }

    fn take(&mut self, number: u32) -> Vec<Wait> {
        let young = self.young.remove(&number);
        young
            .or_else(|| self.old.remove(&number))
            .unwrap_or_default()
    }
}

/// Adds a wait to those of its request, and joins overlapping waits for the same subject.
fn add(known: &mut Vec<Wait>, mut wait: Wait) {
    if wait.kind == WaitKind::Queue {
        // A lane may date its queue from the arrival of the request, which includes earlier waits.
        let ends = known.iter().map(|one| one.end);
        wait.start = ends.fold(wait.start, Instant::max);
        if wait.start >= wait.end {
            return;
        }
    }
    known.retain(|one| {
        let is_separate = (one.kind, one.node) != (wait.kind, wait.node)
            || one.end < wait.start
            || wait.end < one.start;
        if !is_separate {
            wait.start = wait.start.min(one.start);
            (wait.end, wait.is_unanswered) =
                (wait.end, wait.is_unanswered).max((one.end, one.is_unanswered));
        }
        is_separate
    });
    let length = |one: &Wait| one.end - one.start;
    if known.len() < WAITS_MAX {
        known.push(wait);
    } else if let Some(shortest) = known.iter_mut().min_by_key(|one| length(one))
        && length(shortest) < length(&wait)
    {
        *shortest = wait;
    }
}

#[cfg(test)]
mod tests {
    use super::WaitKind::{Disk, Queue};
    use super::*;

    fn waits_from_now() -> impl Fn(WaitKind, u64, u64) -> Wait {
        let origin = Instant::now();
        let at = move |ms| origin + Duration::from_millis(ms);
        move |kind, start, end| Wait::local(kind, at(start), at(end))
    }

    #[test]
    fn adjacent_waits_join_and_a_queue_excludes_earlier_waits() {
        let (mut table, wait) = (Table::new(), waits_from_now());
        table.record(1, [wait(Disk, 0, 5), wait(Disk, 5, 9), wait(Queue, 0, 12)]);
        assert_eq!(table.take(1), [wait(Disk, 0, 9), wait(Queue, 9, 12)]);
        assert!(table.take(1).is_empty());
    }

    #[test]
    fn waits_1_table_keeps_the_newest_requests_and_their_longest_waits() {
        let (mut table, wait) = (Table::new(), waits_from_now());
        for number in 0..10_000 {
            table.record(number, [wait(Disk, 0, 1)]);
        }
        assert!(table.young.len() + table.old.len() <= 2 * GENERATION_LEN);
        assert_eq!((table.take(0).len(), table.take(6000).len()), (0, 1));

        table.record(0, (1..50).map(|n| wait(Disk, 100 * n, 101 * n)));
        let kept = table.take(0);
        assert!(kept.len() == WAITS_MAX && kept.contains(&wait(Disk, 4900, 4949)));
    }

    #[test]
    fn tag_ignores_waits_below_its_floor() {
        let (tag, ms) = (WaitTag::new(25), Duration::from_millis);
        assert!(tag.wants(ms(25)) && !tag.wants(ms(24)));
        assert!(!WaitTag::NONE.wants(Duration::MAX));
        assert_ne!(tag.number(), WaitTag::new(25).number());
    }
}
