//! Schedules the delivery of the intents that one node holds.
//!
//! Each namespace has its own queue in each partition. A *pass* delivers a queue page by page, from
//! its oldest intent to its newest. It continues behind the intents that fail, so they hide no
//! later ones. A queue backs off only after a pass that has left intents behind.
//!
//! [`Deliveries`] limits the pages in flight, and gives each free slot to the namespace that has the
//! fewest.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::time::Duration;

use ringwood_types::{NamespaceId, PartitionId};

use crate::time::Time;

/// The maximum number of pages in flight.
const PAGES_MAX: usize = 8;
const WAIT_MIN: Duration = Duration::from_millis(100);
const WAIT_MAX: Duration = Duration::from_secs(2);
/// The longest wait after a costly pass: one that took long, or that made a replica write.
const COSTLY_WAIT_MAX: Duration = Duration::from_secs(30);

/// Identifies the intents of one namespace in one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct IntentQueue {
    /// The partition of the keys.
    pub partition: PartitionId,
    /// The namespace of the keys.
    pub namespace: NamespaceId,
}

/// The result of delivering one page. A greater result causes a longer backoff.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum PageResult {
    /// All intents of the page were delivered.
    #[default]
    Delivered,
    /// Some intents remain, and no replica has stored them.
    Failed,
    /// Some intents remain, because too few replicas have stored them.
    TooFewCopies,
}

/// The delivery state of one node. `C` is the caller's cursor, whose default is the start of a queue.
#[derive(Clone, Debug, Default)]
pub struct Deliveries<C> {
    turns: BTreeMap<IntentQueue, Turn<C>>,
}

/// The delivery state of one queue.
#[derive(Clone, Debug, Default)]
struct Turn<C> {
    is_in_flight: bool,
    /// Where the next page starts.
    cursor: C,
    /// The worst result of the current pass.
    result: PageResult,
    /// The number of passes since a whole page was delivered.
    failures: u32,
    pass_began: Time,
    page_began: Time,
    /// The earliest time for the next page.
    due: Time,
}

impl<C: Default> Deliveries<C> {
    /// Chooses the queue of the next page from `ready`, which must be sorted, and returns it with the
    /// start of that page. The caller must report the result with [`Deliveries::finish`].
    pub fn start(&mut self, now: Time, ready: &[IntentQueue]) -> Option<(IntentQueue, C)> {
        (self.turns).retain(|id, turn| turn.is_in_flight || ready.binary_search(id).is_ok());
        let in_flight = self.turns.iter().filter(|(_, turn)| turn.is_in_flight);
        let busy: Vec<_> = in_flight.map(|(queue, _)| queue.namespace).collect();
        if busy.len() >= PAGES_MAX {
            return None;
        }
        let rank = |&queue: &IntentQueue| {
            let turn = self.turns.get(&queue);
            let pages = busy.iter().filter(|&&one| one == queue.namespace).count();
            let is_due = turn.is_none_or(|turn| !turn.is_in_flight && turn.due <= now);
            is_due.then_some((pages, turn.map(|turn| turn.page_began), queue))
        };
        let (.., queue) = ready.iter().filter_map(rank).min()?;
        let turn = self.turns.entry(queue).or_default();
        (turn.is_in_flight, turn.page_began) = (true, now);
        if turn.result == PageResult::Delivered {
            turn.pass_began = now;
        }
        Some((queue, core::mem::take(&mut turn.cursor)))
    }

    /// Records the end of a page. `next` is the start of the following page, if there is one.
    pub fn finish(&mut self, queue: IntentQueue, result: PageResult, next: Option<C>) {
        let Some(turn) = self.turns.get_mut(&queue) else {
            return;
        };
        turn.is_in_flight = false;
        turn.result = turn.result.max(result);
        if result == PageResult::Delivered {
            turn.failures = 0;
        }
        match (turn.result, next) {
            // The pass has left nothing behind, so the following page is now the first.
            (PageResult::Delivered, _) => {}
            (_, Some(next)) => turn.cursor = next,
            (PageResult::Failed, None) => turn.end_pass(WAIT_MAX),
            (PageResult::TooFewCopies, None) => turn.end_pass(COSTLY_WAIT_MAX),
        }
    }
}

impl<C> Turn<C> {
    /// Backs off exponentially. A long queue also rests for as long as its pass has taken.
    fn end_pass(&mut self, wait_max: Duration) {
        let backoff = wait_max.min(WAIT_MIN * (1 << self.failures.min(10)));
        let rest = COSTLY_WAIT_MAX.min(self.page_began.since(self.pass_began));
        self.due = self.page_began.after(backoff.max(rest));
        self.failures = self.failures.saturating_add(1);
        self.result = PageResult::Delivered;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn queue(partition: u16, namespace: u32) -> IntentQueue {
        IntentQueue {
            partition: PartitionId::new(partition),
            namespace: NamespaceId::new(namespace),
        }
    }

    #[test]
    fn namespaces_share_the_slots_and_partitions_take_turns() {
        let mut ready: Vec<_> = (0..9).map(|partition| queue(partition, 1)).collect();
        ready.push(queue(9, 2));
        let mut deliveries = Deliveries::default();
        let start_all = |deliveries: &mut Deliveries<()>| -> Vec<u16> {
            let next = core::iter::from_fn(|| deliveries.start(Time::ZERO, &ready));
            next.map(|(queue, ())| queue.partition.get()).collect()
        };
        assert_eq!(start_all(&mut deliveries), [0, 9, 1, 2, 3, 4, 5, 6]);
        for failed in [0, 1, 3] {
            deliveries.finish(ready[failed], PageResult::Failed, None);
        }
        deliveries.finish(ready[2], PageResult::Delivered, None);
        assert_eq!(start_all(&mut deliveries), [7, 8, 2]);
    }

    #[test]
    fn pass_continues_behind_a_failed_page_and_then_backs_off() {
        let (queue, mut deliveries) = (queue(0, 1), Deliveries::<u8>::default());
        for (start, result, next) in [
            (0, PageResult::Delivered, Some(1)),
            (0, PageResult::Failed, Some(2)),
            (2, PageResult::Delivered, Some(3)),
            (3, PageResult::Delivered, None),
        ] {
            assert_eq!(deliveries.start(Time::ZERO, &[queue]), Some((queue, start)));
            deliveries.finish(queue, result, next);
        }
        assert_eq!(deliveries.start(Time::ZERO, &[queue]), None);
        let later = Time::ZERO.after(WAIT_MIN);
        assert_eq!(deliveries.start(later, &[queue]), Some((queue, 0)));
    }
}
