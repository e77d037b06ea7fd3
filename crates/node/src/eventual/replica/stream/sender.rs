//! The sending side of a stream: collects requests into batches and matches the responses.
//!
//! On an idle stream a request is sent at once. While a batch is unanswered, later requests of the
//! same class (reads or writes) wait for its response or for a short timer. Batches therefore grow
//! with the load.
//!
//! A *spare* write is one that its quorum does not need, such as the third copy of a write that
//! waits for two. It waits longer, and usually travels with the next batch of writes.

use std::collections::VecDeque;
use std::mem;
use std::time::Duration;

use ringwood_protocol::Time;
use ringwood_protocol::quorum::Failure;

use super::super::message::{PeerReply, PeerRequest};
use super::message::{BATCH_LEN, Class, REQUESTS_MAX, RequestBatch, classify};
use crate::injected_bugs::{Plant, invariant, is_planted};

/// The longest time for which reads wait behind an unanswered batch to an overloaded replica.
const READ_HOLD_MAX: Duration = Duration::from_millis(50);
/// After this time without a batch, the measured round trip says nothing about a replica.
const ROUND_TRIP_LIFE: Duration = Duration::from_secs(1);

/// How long a stream may hold a request back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StreamTuning {
    /// A batch of reads follows an unanswered one after this time. It bounds the delay on a slow
    /// network or behind a slow request. Default: 1 ms. It grows with the replica's queueing delay,
    /// because more and smaller batches would only add to its load.
    pub read_hold: Duration,
    /// The same for writes, which would wait for the replica's current log sync anyway. Default: 5 ms.
    pub write_hold: Duration,
    /// Spare writes alone are sent at most once in this time. Default: 10 ms.
    pub spare_interval: Duration,
}

impl Default for StreamTuning {
    fn default() -> Self {
        Self {
            read_hold: Duration::from_millis(1),
            write_hold: Duration::from_millis(5),
            spare_interval: Duration::from_millis(10),
        }
    }
}

/// The requests that wait to be sent to one replica. `W` identifies the sender of a request.
#[derive(Debug)]
pub struct RequestStream<W> {
    tuning: StreamTuning,
    /// Indexed by [`Class`].
    queues: [Queue<W>; 2],
    /// Batches that have reached their size limit. They are sent at once.
    full: VecDeque<SentBatch<W>>,
}

#[derive(Debug)]
struct Queue<W> {
    open: SentBatch<W>,
    /// The estimated size of `open` in bytes.
    len: usize,
    /// Whether `open` holds a request that is not spare.
    is_urgent: bool,
    /// The time at which the latest batch was sent.
    sent_at: Option<Time>,
    /// The time from which spare writes wait, if that is later than `sent_at`.
    spares_from: Option<Time>,
    /// The number of batches that were sent and have not finished.
    in_flight: usize,
    /// The round trips of the answered batches.
    round_trips: Option<RoundTrips>,
}

#[derive(Clone, Copy, Debug)]
struct RoundTrips {
    shortest: Duration,
    /// A moving average. Its excess over `shortest` is the time that a batch spends in queues.
    recent: Duration,
}

/// A batch that the caller must send once and then pass to [`RequestStream::finish`].
#[derive(Debug)]
#[must_use = "its senders are not answered yet"]
pub struct SentBatch<W> {
    class: Class,
    requests: RequestBatch,
    senders: Vec<W>,
    sent_at: Time,
}

/// The result of a request for its sender.
#[derive(Debug, PartialEq, Eq)]
pub enum Delivery {
    /// The replica's response, or the reason why there is none.
    Reply(PeerReply),
    /// The request had no effect, and must be sent outside a batch.
    SendAlone(PeerRequest),
}

impl<W> RequestStream<W> {
    /// Creates an idle stream.
    #[must_use]
    pub fn new(tuning: StreamTuning) -> Self {
        Self {
            tuning,
            queues: [Class::Reads, Class::Writes].map(Queue::new),
            full: VecDeque::new(),
        }
    }

    /// Queues a request.
    ///
    /// # Errors
    /// Returns a request that must be sent outside a batch, with its sender.
    pub fn push(
        &mut self,
        request: PeerRequest,
        is_spare: bool,
        sender: W,
    ) -> Result<(), Box<(PeerRequest, W)>> {
        let Some((class, len)) = classify(&request).filter(|_| !request.reads_chunk()) else {
            return Err(Box::new((request, sender)));
        };
        let queue = &mut self.queues[class as usize];
        queue.open.requests.0.push(request);
        queue.open.senders.push(sender);
        queue.len += len;
        queue.is_urgent |= !is_spare;
        if queue.len >= BATCH_LEN || queue.open.senders.len() == REQUESTS_MAX {
            self.full.push_back(queue.take());
        }
        Ok(())
    }

    /// Lets the next spare write wait for a whole interval, unless others are already waiting.
    pub(super) fn delay_spare_writes(&mut self, now: Time) {
        let queue = &mut self.queues[Class::Writes as usize];
        if queue.open.senders.is_empty() {
            queue.spares_from = Some(now);
        }
    }

    /// Returns whether no request is queued.
    pub(super) fn is_empty(&self) -> bool {
        self.queues.iter().all(|one| one.open.senders.is_empty()) && self.full.is_empty()
    }

    /// Returns when the next batch is due, or `None` if nothing is queued. The time may be in the
    /// past. It changes with each call of another method.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Time> {
        if !self.full.is_empty() {
            return Some(Time::ZERO);
        }
        let queues = self.queues.iter();
        queues.filter_map(|queue| queue.due(self.tuning)).min()
    }

    /// Returns a batch that is due.
    pub fn poll_batch(&mut self, now: Time) -> Option<SentBatch<W>> {
        let is_due = |queue: &&mut Queue<W>| queue.due(self.tuning).is_some_and(|due| due <= now);
        let batch = match self.full.pop_front() {
            Some(full) => full,
            None => self.queues.iter_mut().find(is_due)?.take(),
        };
        let queue = &mut self.queues[batch.class as usize];
        queue.sent_at = Some(now);
        queue.in_flight += 1;
        Some(SentBatch {
            sent_at: now,
            ..batch
        })
    }

    /// Records that the replica has answered `batch` at `now`.
    pub fn record_round_trip(&mut self, batch: &SentBatch<W>, now: Time) {
        let sample = now.since(batch.sent_at);
        let known = &mut self.queues[batch.class as usize].round_trips;
        let first = RoundTrips {
            shortest: sample,
            recent: sample,
        };
        let RoundTrips { shortest, recent } = known.get_or_insert(first);
        // One late response must not look like an overload.
        *recent = (*recent * 7 + sample.min(*recent * 4 + self.tuning.read_hold)) / 8;
        *shortest = sample.min(*shortest);
    }

    /// Returns the average round trip of the recent batches of reads, if any was answered.
    #[must_use]
    pub fn read_round_trip(&self, now: Time) -> Option<Duration> {
        let queue = &self.queues[Class::Reads as usize];
        (now.since(queue.sent_at?) < ROUND_TRIP_LIFE).then_some(queue.round_trips?.recent)
    }

    /// Ends a batch with the replica's responses or the failure of the transport, and returns the
    /// result for each sender. [`Failure::Refused`] means that the replica has not executed the batch.
    pub fn finish(
        &mut self,
        batch: SentBatch<W>,
        result: Result<Vec<Option<PeerReply>>, Failure>,
    ) -> impl Iterator<Item = (W, Delivery)> + use<W> {
        self.queues[batch.class as usize].in_flight -= 1;
        let count = batch.senders.len();
        invariant!(
            batch.requests.0.len() == count,
            "stream-2: each request has its sender"
        );
        let failed = |failure| vec![Some(PeerReply::Failed(failure)); count];
        let mut replies = match result {
            Ok(replies) if replies.len() == count => replies,
            // INVARIANT stream-2: responses are matched by position, which fails if their number is
            // wrong.
            Ok(_) => failed(Failure::NoResponse),
            // INVARIANT stream-3: a refused batch had no effect, so its requests are sent again singly.
            // After any other failure, a second attempt could apply a write twice.
            Err(Failure::Refused) => vec![None; count],
            Err(_) if is_planted(Plant::UnansweredBatchResent) => vec![None; count],
            Err(failure) => failed(failure),
        };
        if is_planted(Plant::BatchRepliesReversed) {
            replies.reverse();
        }
        let deliveries = batch.requests.0.into_iter().zip(replies);
        let deliveries = deliveries.map(|(request, reply)| match reply {
            Some(reply) => Delivery::Reply(reply),
            None => Delivery::SendAlone(request),
        });
        batch.senders.into_iter().zip(deliveries)
    }
}

impl<W> Queue<W> {
    fn new(class: Class) -> Self {
        Self {
            open: SentBatch::new(class, 0),
            len: 0,
            is_urgent: false,
            sent_at: None,
            spares_from: None,
            in_flight: 0,
            round_trips: None,
        }
    }

    /// Returns when the open batch is due, or `None` if it is empty.
    fn due(&self, tuning: StreamTuning) -> Option<Time> {
        let wait = match (self.is_urgent, self.in_flight) {
            _ if self.open.senders.is_empty() => return None,
            (true, 0) => return Some(Time::ZERO),
            (true, _) if self.open.class == Class::Reads => {
                let queued = self
                    .round_trips
                    .map(|all| all.recent.saturating_sub(all.shortest));
                tuning
                    .read_hold
                    .max(queued.unwrap_or_default().min(READ_HOLD_MAX))
            }
            (true, _) => tuning.write_hold,
            (false, _) => {
                let from = self.sent_at.max(self.spares_from);
                return Some(from.map_or(Time::ZERO, |at| at.after(tuning.spare_interval)));
            }
        };
        Some(self.sent_at.map_or(Time::ZERO, |at| at.after(wait)))
    }

    fn take(&mut self) -> SentBatch<W> {
        (self.len, self.is_urgent) = (0, false);
        // The next batch probably has a similar size.
        let empty = SentBatch::new(self.open.class, self.open.senders.len());
        mem::replace(&mut self.open, empty)
    }
}

impl<W> SentBatch<W> {
    fn new(class: Class, capacity: usize) -> Self {
        Self {
            class,
            requests: RequestBatch(Vec::with_capacity(capacity)),
            senders: Vec::with_capacity(capacity),
            sent_at: Time::ZERO,
        }
    }

    /// Returns the message to send.
    pub const fn requests(&self) -> &RequestBatch {
        &self.requests
    }

    /// Returns the sender of each request.
    #[must_use]
    pub fn senders(&self) -> &[W] {
        &self.senders
    }

    /// Removes the reads and mints whose senders have stopped waiting. Call it before sending the
    /// batch. A store remains, because the replica needs it anyway.
    pub fn retain(&mut self, is_waiting: impl Fn(&W) -> bool) {
        let mut index = 0;
        while let Some(sender) = self.senders.get(index) {
            let is_store = self.class == Class::Writes && !self.requests.0[index].is_mint();
            if is_store || is_waiting(sender) {
                index += 1;
            } else {
                self.senders.remove(index);
                self.requests.0.remove(index);
            }
        }
    }
}
