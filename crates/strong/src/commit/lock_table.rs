//! The locks that prepared attempts hold in one shard, and the queue of work that waits for them.
//!
//! Only attempts of cross-shard transactions hold locks. A request within one shard is evaluated
//! and logged in one step, so it needs its locks only to be free, and can always wait for them.
//!
//! An attempt may hold locks in other shards while it waits here, so it follows wait-die
//! (`commit-5`): it waits for younger holders, and dies if a holder is older. It also dies if it
//! would overtake an older waiter, which a stream of shared locks could otherwise starve.

use std::collections::{BTreeMap, BTreeSet};

use ringwood_env::UnixMillis;

use super::lock_set::LockSet;
use super::message::AttemptId;

/// Work that waits for locks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Waiter {
    /// A request within this shard.
    Request { since: UnixMillis, ticket: u64 },
    /// The part of a cross-shard transaction.
    Attempt(AttemptId),
}

/// A place in the queue. The oldest waiter comes first.
type Place = (UnixMillis, Waiter);

impl Waiter {
    const fn place(self) -> Place {
        match self {
            Self::Request { since, .. } => (since, self),
            Self::Attempt(attempt) => (attempt.started, self),
        }
    }
}

/// The answer to an attempt that asks for locks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Admission {
    Granted,
    /// The attempt is queued, and [`LockTable::pop_woken`] returns it later.
    Wait,
    /// The attempt must abort.
    Die,
}

#[derive(Debug, Default)]
pub(super) struct LockTable {
    holders: BTreeMap<AttemptId, LockSet>,
    waiters: BTreeMap<Place, LockSet>,
    /// The time since which each parked request has waited, by ticket.
    requests: BTreeMap<u64, UnixMillis>,
    /// The waiters for which a conflicting lock has been released.
    woken: BTreeSet<Place>,
}

impl LockTable {
    pub(super) fn is_unlocked(&self) -> bool {
        self.holders.is_empty()
    }

    pub(super) fn held(&self) -> impl Iterator<Item = &LockSet> {
        self.holders.values()
    }

    /// Returns whether `locks` are free, and otherwise queues the request.
    pub(super) fn admit_request(&mut self, now: UnixMillis, ticket: u64, locks: &LockSet) -> bool {
        if self.oldest_holder(locks).is_none() {
            self.withdraw_request(ticket);
            return true;
        }
        let since = *self.requests.entry(ticket).or_insert(now);
        let place = Waiter::Request { since, ticket }.place();
        self.waiters.insert(place, locks.clone());
        false
    }

    /// Applies wait-die to an attempt that needs `locks`. A grant does not take the locks yet.
    pub(super) fn admit_attempt(&mut self, attempt: AttemptId, locks: &LockSet) -> Admission {
        self.withdraw_attempt(attempt);
        let place = Waiter::Attempt(attempt).place();
        let mut older_waiters = self.waiters.range(..place);
        if older_waiters.any(|(_, wanted)| wanted.conflicts_with(locks)) {
            return Admission::Die;
        }
        match self.oldest_holder(locks) {
            None => Admission::Granted,
            Some(holder) if holder < attempt => Admission::Die,
            Some(_) => {
                self.waiters.insert(place, locks.clone());
                Admission::Wait
            }
        }
    }

    pub(super) fn hold(&mut self, attempt: AttemptId, locks: LockSet) {
        self.holders.insert(attempt, locks);
    }

    /// Releases the locks of `attempt`, and wakes the waiters that conflicted with them.
    pub(super) fn release(&mut self, attempt: AttemptId) {
        let Some(released) = self.holders.remove(&attempt) else {
            return;
        };
        let waiters = self.waiters.iter();
        let affected = waiters.filter(|(_, wanted)| wanted.conflicts_with(&released));
        self.woken.extend(affected.map(|(&place, _)| place));
    }

    /// Removes and returns the oldest waiter that must be evaluated again.
    pub(super) fn pop_woken(&mut self) -> Option<Waiter> {
        loop {
            let place @ (_, waiter) = self.woken.pop_first()?;
            match waiter {
                // A request that is still blocked keeps its place. An attempt cannot, because the
                // remaining holder may be older.
                Waiter::Request { .. } if self.oldest_holder(&self.waiters[&place]).is_some() => {
                    continue;
                }
                Waiter::Request { ticket, .. } => self.withdraw_request(ticket),
                Waiter::Attempt(attempt) => self.withdraw_attempt(attempt),
            }
            return Some(waiter);
        }
    }

    pub(super) fn withdraw_request(&mut self, ticket: u64) {
        if let Some(since) = self.requests.remove(&ticket) {
            self.withdraw(Waiter::Request { since, ticket });
        }
    }

    pub(super) fn withdraw_attempt(&mut self, attempt: AttemptId) {
        self.withdraw(Waiter::Attempt(attempt));
    }

    fn withdraw(&mut self, waiter: Waiter) {
        self.waiters.remove(&waiter.place());
        self.woken.remove(&waiter.place());
    }

    /// Returns the oldest attempt whose locks conflict with `locks`.
    fn oldest_holder(&self, locks: &LockSet) -> Option<AttemptId> {
        let mut holders = self.holders.iter();
        let (&attempt, _) = holders.find(|(_, held)| held.conflicts_with(locks))?;
        Some(attempt)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commit::LockMode::{self, Exclusive, Shared};
    use crate::model::{Revision, ShardId};

    fn started_at(started: UnixMillis) -> AttemptId {
        AttemptId {
            started,
            home: ShardId::new(0),
            tenure: Revision::new(1),
            sequence: 0,
            retry: 0,
        }
    }

    fn on_key(mode: LockMode) -> LockSet {
        let mut locks = LockSet::default();
        locks.lock_key("k".into(), mode);
        locks
    }

    #[test]
    fn commit_5_older_attempt_waits_and_younger_attempt_dies() {
        let mut table = LockTable::default();
        table.hold(started_at(5), on_key(Exclusive));
        let mut admit = |started| table.admit_attempt(started_at(started), &on_key(Shared));
        assert_eq!((admit(6), admit(4)), (Admission::Die, Admission::Wait));
        assert_eq!(table.pop_woken(), None);
        table.release(started_at(5));
        assert_eq!(table.pop_woken(), Some(Waiter::Attempt(started_at(4))));
        assert_eq!(table.pop_woken(), None);
    }

    #[test]
    fn shared_locks_do_not_overtake_an_older_writer() {
        let mut table = LockTable::default();
        table.hold(started_at(1), on_key(Shared));
        assert!(table.admit_request(5, 70, &on_key(Shared)));
        assert!(!table.admit_request(5, 71, &on_key(Exclusive)));
        let mut admit = |started| table.admit_attempt(started_at(started), &on_key(Shared));
        assert_eq!((admit(6), admit(4)), (Admission::Die, Admission::Granted));
    }

    #[test]
    fn requests_wake_in_order_once_the_last_holder_has_left() {
        let mut table = LockTable::default();
        table.hold(started_at(1), on_key(Shared));
        table.hold(started_at(2), on_key(Shared));
        for (since, ticket) in [(9, 1), (7, 2), (8, 3)] {
            assert!(!table.admit_request(since, ticket, &on_key(Exclusive)));
        }
        table.release(started_at(1));
        assert_eq!(table.pop_woken(), None);
        table.release(started_at(2));
        table.withdraw_request(3);
        let woken: Vec<_> = std::iter::from_fn(|| table.pop_woken()).collect();
        let request = |since, ticket| Waiter::Request { since, ticket };
        assert_eq!(woken, [request(7, 2), request(9, 1)]);
        assert!(table.waiters.is_empty() && table.requests.is_empty());
    }
}
