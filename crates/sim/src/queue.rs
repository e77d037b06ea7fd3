//! The event queue. Events are ordered by time, and simultaneous events by insertion order.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// Simulated time in microseconds.
pub(crate) type Moment = u64;

pub(crate) const MILLI: Moment = 1000;
/// One second of simulated time, in microseconds.
pub const SECOND: Moment = 1_000_000;

/// A priority queue of future events.
pub(crate) struct Queue<E> {
    heap: BinaryHeap<Reverse<Slot<E>>>,
    pushed: u64,
}

struct Slot<E> {
    at: (Moment, u64, u64),
    /// Boxed because events are large and the heap moves its slots often.
    event: Box<E>,
}

impl<E> Queue<E> {
    pub(crate) const fn new() -> Self {
        Self {
            heap: BinaryHeap::new(),
            pushed: 0,
        }
    }

    pub(crate) fn push(&mut self, at: Moment, event: E) {
        self.push_as_of(self.pushed + 1, at, event);
    }

    /// Returns the current position in the insertion order.
    pub(crate) const fn position(&self) -> u64 {
        self.pushed
    }

    /// Inserts an event as if it had been pushed when the queue was at `position`.
    pub(crate) fn push_as_of(&mut self, position: u64, at: Moment, event: E) {
        self.pushed += 1;
        let at = (at, position, self.pushed);
        let event = Box::new(event);
        self.heap.push(Reverse(Slot { at, event }));
    }

    pub(crate) fn pop(&mut self) -> Option<(Moment, E)> {
        let Reverse(Slot { at, event }) = self.heap.pop()?;
        Some((at.0, *event))
    }
}

impl<E> Ord for Slot<E> {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        self.at.cmp(&other.at)
    }
}

impl<E> PartialOrd for Slot<E> {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl<E> PartialEq for Slot<E> {
    fn eq(&self, other: &Self) -> bool {
        self.at == other.at
    }
}

impl<E> Eq for Slot<E> {}
