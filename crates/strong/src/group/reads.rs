//! Read-index rounds, and the reads that wait until the applied state is fresh enough.
//!
//! All requests that arrive during a round share the next one. A round that has been answered also
//! serves the requests of earlier rounds, because it began after they arrived.

use std::collections::VecDeque;
use std::time::Duration;

use ringwood_protocol::Time;
use ringwood_protocol::raft::{Index, ReadId};

use super::earliest;
use super::interface::Request;
use crate::injected_bugs::{Plant, is_planted};
use crate::shard::RequestId;

/// The number of rounds that a replica remembers. The reads of a forgotten round time out.
const ROUNDS_MAX: usize = 1024;
/// A follower starts a round this long after the previous one, even if that one is unanswered.
const ROUND_WAIT: Duration = Duration::from_millis(2);
/// A follower whose reads still wait after this time starts another round, in case theirs was lost.
const ROUND_RETRY: Duration = Duration::from_millis(100);

/// The read-index rounds of one replica.
#[derive(Debug)]
pub(super) struct Reads {
    incarnation: u64,
    /// The number of the latest round that has started.
    started: u64,
    is_wanted: bool,
    /// Whether the replica leads. Raft then answers or refuses every round, so no timer is needed.
    is_leader: bool,
    /// The rounds without an answer, with the time at which each started.
    unanswered: VecDeque<(u64, Time)>,
    /// The rounds whose read index is not applied yet.
    answered: VecDeque<(u64, Time, Index)>,
    /// The latest round whose read index is applied. The applied state includes every write that
    /// was acknowledged before this round started.
    applied: Option<(u64, Time)>,
    /// The requests with their round and the time at which to give up, in order of arrival.
    waiting: VecDeque<(u64, Time, Request)>,
}

impl Reads {
    /// `incarnation` must differ from that of every earlier opening of the copy.
    pub(super) const fn new(incarnation: u64) -> Self {
        Self {
            incarnation,
            started: 0,
            is_wanted: false,
            is_leader: false,
            unanswered: VecDeque::new(),
            answered: VecDeque::new(),
            applied: None,
            waiting: VecDeque::new(),
        }
    }

    /// Forgets the unanswered rounds, because the role has changed or Raft has refused one.
    pub(super) fn reset(&mut self, is_leader: bool) {
        self.is_leader = is_leader;
        self.unanswered.clear();
        self.is_wanted |= !self.waiting.is_empty();
    }

    /// Asks for a round that has not started yet, and returns its number.
    pub(super) const fn next_round(&mut self) -> u64 {
        self.is_wanted = true;
        self.started + 1
    }

    /// Starts the next round if anything waits for it and it is due.
    pub(super) fn start_round(&mut self, now: Time) -> Option<ReadId> {
        let is_first = self.is_wanted && self.unanswered.is_empty();
        if !is_first && self.next_start().is_none_or(|due| now < due) {
            return None;
        }
        self.is_wanted = false;
        self.started += 1;
        if self.unanswered.len() == ROUNDS_MAX {
            self.unanswered.pop_front();
        }
        self.unanswered.push_back((self.started, now));
        Some(ReadId {
            incarnation: self.incarnation,
            number: self.started,
        })
    }

    /// Records the read index of a round. Returns the round's number unless it is unknown.
    pub(super) fn on_answer(&mut self, now: Time, id: ReadId, at: Index) -> Option<u64> {
        if id.incarnation != self.incarnation {
            return None;
        }
        let position = (self.unanswered.iter()).position(|round| round.0 == id.number)?;
        let (number, mut started) = self.unanswered.drain(..=position).next_back()?;
        if is_planted(Plant::StalenessFromReply) {
            started = now;
        }
        if self.answered.len() == ROUNDS_MAX {
            self.answered.pop_back();
        }
        self.answered.push_back((number, started, at));
        Some(number)
    }

    /// Returns whether the applied state includes every write that was acknowledged `age` ago.
    pub(super) fn is_fresher_than(&self, now: Time, age: Duration) -> bool {
        (self.applied).is_some_and(|(_, started)| now.since(started) < age)
    }

    /// Holds a request until the next round has been applied, or at most until `until`.
    pub(super) fn wait(&mut self, request: Request, until: Time) {
        let round = self.next_round();
        self.waiting.push_back((round, until, request));
    }

    /// Returns a request that can be served now that `applied` is the applied index.
    pub(super) fn pop_ready(&mut self, applied: Index) -> Option<Request> {
        while let Some((round, started, _)) = self.answered.pop_front_if(|one| one.2 <= applied) {
            self.applied = Some((round, started));
        }
        let (round, _) = self.applied?;
        let ready = self.waiting.pop_front_if(|waiting| waiting.0 <= round);
        ready.map(|(_, _, request)| request)
    }

    /// Returns a request that has waited until `now`.
    pub(super) fn pop_expired(&mut self, now: Time) -> Option<RequestId> {
        let expired = self.waiting.pop_front_if(|waiting| waiting.1 <= now);
        expired.map(|(_, _, request)| request.id)
    }

    pub(super) fn next_deadline(&self) -> Option<Time> {
        let expiry = self.waiting.front().map(|waiting| waiting.1);
        earliest([expiry, self.next_start()])
    }

    /// Returns the number of waiting requests.
    pub(super) fn len(&self) -> usize {
        self.waiting.len()
    }

    /// Returns when a follower starts the next round, if the latest one stays unanswered.
    fn next_start(&self) -> Option<Time> {
        let (_, started) = self.unanswered.back().filter(|_| !self.is_leader)?;
        match self.is_wanted {
            true => Some(started.after(ROUND_WAIT)),
            false => (!self.waiting.is_empty()).then(|| started.after(ROUND_RETRY)),
        }
    }
}
