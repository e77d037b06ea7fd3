//! [`Queues`]: the clients that wait for keys at the leader, in order of arrival.
//!
//! If waiters race for a released lock or a pushed element, the one nearest to the leader always
//! wins. Each waiter therefore has a *place* in the queues of its keys. The leader tells the first
//! waiter when its *turn* has come, and holds back competing writes until that waiter's transaction
//! has run. The leader never acts for a waiter, so a waiter that has died takes nothing.
//!
//! The queues are not replicated. After an election, the waiters join those of the new leader.
//!
//! An [optimistic](crate::model::Program::is_optimistic) transaction never waits for a claim. If it has
//! no claim of its own, it is refused, and its sender joins the queues. If it has one, it overtakes the
//! claims on its further keys, because their waiters may be waiting for this transaction.
//!
//! A claim of all keys also holds back the deletion of expired keys, because its waiter has listed them.
//! The sweep waits, and so does a request that reads such a key.
//!
//! # Invariants
//! - `queues-1`: a transaction within the shard takes no key from a waiter whose turn it is, unless
//!   it has claimed the key. It writes no key that another waiter claimed before it arrived. An optimistic
//!   transaction with a claim is exempt.
//! - `queues-2`: a place without a waiting request lapses [`GRACE`] after the waiter's last request.
//! - `queues-3`: the queues only delay transactions, or refuse optimistic ones. No other result depends on them.

mod key;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use ringwood_protocol::Time;

use super::request::RequestId;
use crate::format::{Effect, Effects, Table, lease_of_key};
use crate::model::{Error, LeaseId, Record, Revision, Waiter, WaiterId};

use key::{KeyQueue, Write};

/// The time that a waiter has to use its turn, or to repeat its request.
const GRACE: Duration = Duration::from_secs(1);

/// The maximum number of waiters in one shard. It is only a backstop: the node of each waiter limits
/// its connections and their memory.
const PLACES_MAX: usize = 1 << 20;

#[derive(Debug, Default)]
pub(super) struct Queues {
    keys: BTreeMap<Bytes, KeyQueue>,
    places: BTreeMap<WaiterId, Place>,
    /// The waiter of each unanswered request.
    requests: BTreeMap<RequestId, WaiterId>,
    /// The `due` time of each place.
    timers: BTreeSet<(Time, WaiterId)>,
    /// The keys at which the turn may have passed to another waiter.
    changed: BTreeSet<Bytes>,
    answers: VecDeque<Step>,
}

#[derive(Debug)]
struct Place {
    ticket: u64,
    waiter: Waiter,
    /// The requests that wait for the turn, or `None` during the grace period.
    requests: Option<Vec<RequestId>>,
    /// The end of that wait, or of the grace period.
    due: Time,
}

/// Work that the queues have for the shard.
#[derive(Debug)]
pub(super) enum Step {
    /// Answer a request. If its turn has come, this is the revision of the entry that caused it.
    Answer(RequestId, Option<Revision>),
    /// Run the task with this ticket again.
    Resume(u64),
}

/// Returns the size of a key's value, or of its header and elements.
pub(super) fn data_len(record: &Record) -> u64 {
    let elements_len = record.collection.map_or(0, |one| one.elements_len);
    elements_len.saturating_add(record.value.len() as u64)
}

impl Queues {
    /// Returns whether no key has a queue, so that no write can be held back.
    pub(super) fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    pub(super) fn contains(&self, key: &[u8]) -> bool {
        !self.is_empty()
            && (self.keys.contains_key(key) || self.keys.contains_key(Waiter::ALL_KEYS))
    }

    /// Returns a copy that supports only [`contains`](Self::contains).
    pub(super) fn keys_only(&self) -> Self {
        let keys = self
            .keys
            .keys()
            .map(|key| (key.clone(), KeyQueue::default()));
        Self {
            keys: keys.collect(),
            ..Self::default()
        }
    }

    /// Gives `waiter` the place `ticket` unless it has one. `lens` has the [`data_len`] of each of
    /// its keys at `revision`. A call of [`wait`](Self::wait) must follow.
    pub(super) fn join(
        &mut self,
        ticket: u64,
        waiter: &Waiter,
        lens: &[Option<u64>],
        revision: Revision,
    ) -> Result<(), Error> {
        if self.places.contains_key(&waiter.id) {
            return Ok(());
        }
        if self.places.len() >= PLACES_MAX {
            return Err(Error::Overloaded);
        }
        for (key, &len) in waiter.keys.iter().zip(lens) {
            let queue = self.keys.entry(key.clone()).or_default();
            if !queue.has_waiters() {
                (queue.len, queue.since) = (len, revision);
            }
            queue.line(waiter.want).insert(ticket, waiter.id);
        }
        let place = Place {
            ticket,
            waiter: waiter.clone(),
            requests: None,
            due: Time::ZERO,
        };
        self.places.insert(waiter.id, place);
        Ok(())
    }

    /// Makes `request` wait for the turn of the waiter `id`, but no longer than `until`.
    pub(super) fn wait(&mut self, id: WaiterId, request: RequestId, until: Time) {
        let Some(place) = self.places.get_mut(&id) else {
            return self.answers.push_back(Step::Answer(request, None));
        };
        let requests = place.requests.get_or_insert_default();
        let due = match requests.is_empty() {
            true => until,
            false => until.min(place.due),
        };
        requests.push(request);
        self.requests.insert(request, id);
        self.changed.extend(place.waiter.keys.iter().cloned());
        self.schedule(id, due);
    }

    /// Restarts the grace period of a waiter that has sent a transaction.
    pub(super) fn renew(&mut self, now: Time, id: WaiterId) {
        if (self.places.get(&id)).is_some_and(|place| place.requests.is_none()) {
            self.schedule(id, now.after(GRACE));
        }
    }

    /// Forgets `request`. Its waiter gets a grace period, because it may ask through another node.
    pub(super) fn cancel(&mut self, request: RequestId) {
        if let Some(id) = self.requests.remove(&request)
            && let Some(place) = self.places.get_mut(&id)
            && let Some(requests) = &mut place.requests
        {
            requests.retain(|&other| other != request);
            if requests.is_empty() {
                self.schedule(id, Time::ZERO);
            }
        }
    }

    pub(super) fn leave(&mut self, id: WaiterId) {
        self.answer(id, None);
        let Some(place) = self.places.remove(&id) else {
            return;
        };
        self.timers.remove(&(place.due, id));
        for key in place.waiter.keys {
            if let Some(queue) = self.keys.get_mut(&key) {
                queue.line(place.waiter.want).remove(&place.ticket);
            }
            self.changed.insert(key);
        }
    }

    /// Returns whether an optimistic transaction with `effects` must give way to a claim.
    pub(super) fn refuses(&self, waiter: Option<WaiterId>, effects: &Effects) -> bool {
        let is_taken = |key: &[u8]| {
            let claim = self.keys.get(key).and_then(KeyQueue::first_claim);
            claim.is_some() && claim != waiter
        };
        let mut written = effects.changes.iter().filter_map(written_key);
        written.any(|(key, _)| is_taken(Waiter::ALL_KEYS) || waiter.is_none() && is_taken(key))
    }

    /// Returns whether the task `ticket` may log `effects`. If not, a [`Step::Resume`] follows later.
    pub(super) fn admit(
        &mut self,
        ticket: u64,
        waiter: Option<WaiterId>,
        effects: &Effects,
    ) -> bool {
        let Some((key, write)) = self.obstacle(ticket, waiter, effects) else {
            return true;
        };
        let queue = self.keys.entry(key).or_default();
        queue.held.insert(ticket, write);
        false
    }

    /// Like [`admit`](Self::admit), for the deletion of expired keys.
    pub(super) fn admit_expiry(&mut self, ticket: u64) -> bool {
        let write = Write {
            ticket,
            waiter: None,
            grows: false,
        };
        let all = self.keys.get_mut(Waiter::ALL_KEYS);
        let Some(queue) = all.filter(|queue| queue.holds_back(write)) else {
            return true;
        };
        queue.held.insert(ticket, write);
        false
    }

    /// Returns whether a transaction with `effects` would be held back if it arrived now.
    pub(super) fn would_hold_back(&self, waiter: Option<WaiterId>, effects: &Effects) -> bool {
        self.obstacle(u64::MAX, waiter, effects).is_some()
    }

    /// Follows the keys and the leases through the entry that the leader appends at `revision`.
    pub(super) fn observe(&mut self, revision: Revision, effects: &Effects) {
        if self.is_empty() {
            return;
        }
        if effects.clears() {
            for key in Vec::from_iter(self.keys.keys().cloned()) {
                self.set_len(&key, None, revision);
            }
        }
        for effect in &effects.changes {
            if let Some((key, len)) = written_key(effect) {
                self.set_len(key, len, revision);
            } else if let Some(lease) = ended_lease(effect) {
                let [first, last] =
                    [0, u64::MAX].map(|key_hash| WaiterId::Lock { lease, key_hash });
                while let Some((&id, _)) = self.places.range(first..=last).next() {
                    self.leave(id);
                }
            }
        }
    }

    /// Ends the waits and the grace periods that are due.
    pub(super) fn wake(&mut self, now: Time) {
        while let Some(&(due, id)) = self.timers.first()
            && due <= now
        {
            match self.answer(id, None) {
                true => self.schedule(id, now.after(GRACE)),
                false => self.leave(id),
            }
        }
    }

    pub(super) fn next_deadline(&self) -> Option<Time> {
        self.timers.first().map(|&(due, _)| due)
    }

    /// Returns the next step. The shard performs it before it calls this again.
    pub(super) fn poll(&mut self, now: Time) -> Option<Step> {
        while self.answers.is_empty() {
            let key = self.changed.pop_first()?;
            let Some(queue) = self.keys.get_mut(&key) else {
                continue;
            };
            if let Some(ticket) = queue.release() {
                self.changed.insert(key);
                return Some(Step::Resume(ticket));
            }
            let (turn, claim, since) = (queue.turn(), queue.first_claim(), queue.since);
            if !queue.has_waiters() {
                self.keys.remove(&key);
            }
            let claim = claim.filter(|&id| self.has_all_claims(id));
            for id in turn.into_iter().chain(claim) {
                if self.answer(id, Some(since)) {
                    self.schedule(id, now.after(GRACE));
                }
            }
        }
        self.answers.pop_front()
    }

    /// Returns the unanswered requests.
    pub(super) fn requests(&self) -> impl Iterator<Item = RequestId> {
        self.requests.keys().copied()
    }

    /// Returns the first write among `effects` that would overtake a waiter.
    fn obstacle(
        &self,
        ticket: u64,
        waiter: Option<WaiterId>,
        effects: &Effects,
    ) -> Option<(Bytes, Write)> {
        let written = effects.changes.iter().filter_map(written_key);
        let mut written =
            written.flat_map(|(key, len)| [(&key[..], len), (Waiter::ALL_KEYS, None)]);
        written.find_map(|(key, len)| {
            let (key, queue) = self.keys.get_key_value(key)?;
            let write = Write {
                ticket,
                waiter,
                grows: queue.len.is_some() && len > queue.len,
            };
            queue.holds_back(write).then(|| (key.clone(), write))
        })
    }

    fn has_all_claims(&self, id: WaiterId) -> bool {
        let is_first = |key: &Bytes| self.keys.get(key).and_then(KeyQueue::first_claim) == Some(id);
        (self.places.get(&id))
            .is_some_and(|place| place.requests.is_some() && place.waiter.keys.iter().all(is_first))
    }

    fn set_len(&mut self, key: &Bytes, len: Option<u64>, revision: Revision) {
        let Some(queue) = self.keys.get_mut(key) else {
            return;
        };
        if queue.len.is_some() != len.is_some() {
            queue.since = revision;
            self.changed.insert(key.clone());
        }
        queue.len = len;
    }

    /// Ends the wait of the waiter `id`, and returns whether it was waiting.
    fn answer(&mut self, id: WaiterId, turn: Option<Revision>) -> bool {
        let place = self.places.get_mut(&id);
        let Some(requests) = place.and_then(|place| place.requests.take()) else {
            return false;
        };
        for request in requests {
            self.requests.remove(&request);
            self.answers.push_back(Step::Answer(request, turn));
        }
        true
    }

    fn schedule(&mut self, id: WaiterId, due: Time) {
        if let Some(place) = self.places.get_mut(&id) {
            self.timers.remove(&(place.due, id));
            place.due = due;
            self.timers.insert((due, id));
        }
    }
}

/// Returns the key that `effect` puts or deletes, and the size of its data afterwards.
fn written_key(effect: &Effect) -> Option<(&Bytes, Option<u64>)> {
    match effect {
        Effect::Put { key, record } => Some((key, Some(data_len(record)))),
        Effect::Delete { key, .. } => Some((key, None)),
        _ => None,
    }
}

fn ended_lease(effect: &Effect) -> Option<LeaseId> {
    match effect {
        Effect::Row {
            table: Table::Leases,
            key,
            value: None,
        } => lease_of_key(key),
        _ => None,
    }
}
