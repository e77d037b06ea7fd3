//! [`Peer`]: a broker's state for one other node: the copy of its table, the leases in both
//! directions, and the queue of messages.

use std::collections::VecDeque;
use std::time::Duration;

use super::packet::{Header, Position};
use super::{GRANT, LEASE, RETRY_PAUSE};
use crate::pubsub::table::Table;
use crate::pubsub::topic::Message;

/// The size up to which several messages share a request, in bytes.
const BATCH_LEN: usize = 1 << 20;
/// A message that has waited this long is dropped when a request fails.
const MESSAGE_AGE_MAX: Duration = Duration::from_secs(5);
/// How long clients wait for the table of a peer that does not respond.
const REFRESH_WAIT: Duration = Duration::from_secs(1);
/// The number of a peer's processes for which duplicates are recognized.
const BOOTS_KEPT: usize = 8;

#[derive(Debug, Default)]
pub(super) struct Peer {
    /// The copy of the peer's table, its position, and the end of this node's lease on it.
    copy: Table,
    pub(super) held: Position,
    pub(super) leased_until: Duration,
    /// The time since which a client has wanted a new lease.
    wanted_since: Option<Duration>,
    /// The version of the peer's copy of this node's table, and the end of its lease.
    pub(super) confirmed: u64,
    pub(super) granted_until: Duration,
    queue: VecDeque<Queued>,
    queue_len: usize,
    in_flight: Option<InFlight>,
    /// The earliest time for the next request, if the latest one has failed.
    retry_at: Option<Duration>,
    /// The number of the last delivered message of each recent process of the peer.
    pub(super) delivered: VecDeque<(u64, u64)>,
}

#[derive(Debug)]
struct Queued {
    number: u64,
    published_at: Duration,
    message: Message,
}

#[derive(Debug)]
struct InFlight {
    sent_at: Duration,
    messages: usize,
    /// The copy has changed to another process since, so the response may be older than the copy.
    is_overtaken: bool,
}

impl Peer {
    pub(super) fn new(now: Duration) -> Self {
        Self {
            // The peer may hold a lease from this node's previous process.
            granted_until: now + GRANT,
            ..Self::default()
        }
    }

    /// Returns the peer's subscriptions, if this node has a lease on them.
    pub(super) fn table(&self, now: Duration) -> Option<&Table> {
        (self.leased_until > now).then_some(&self.copy)
    }

    /// Asks for a new lease if necessary. Returns the time up to which it is worth waiting for it.
    pub(super) fn refresh(&mut self, now: Duration) -> Option<Duration> {
        if self.leased_until > now + LEASE / 2 {
            return None;
        }
        let until = *self.wanted_since.get_or_insert(now) + REFRESH_WAIT;
        (self.leased_until <= now && self.retry_at.is_none() && until > now).then_some(until)
    }

    pub(super) fn is_in_use(&self, now: Duration) -> bool {
        self.granted_until > now || self.in_flight.is_some()
    }

    pub(super) fn is_behind_by(&self, len: usize) -> bool {
        self.retry_at.is_none() && self.queue_len > len
    }

    /// Queues a message. Returns `false` if the queue already has `len_max` bytes.
    pub(super) fn enqueue(
        &mut self,
        now: Duration,
        number: u64,
        message: Message,
        len_max: usize,
    ) -> bool {
        // INVARIANT pubsub-3
        let has_room = self.queue_len < len_max;
        if has_room {
            self.queue_len += message.size();
            self.queue.push_back(Queued {
                number,
                published_at: now,
                message,
            });
        }
        has_room
    }

    /// Returns the messages for a new request, if one is due.
    pub(super) fn begin_request(
        &mut self,
        now: Duration,
        has_update: bool,
    ) -> Option<Vec<(u64, Message)>> {
        let is_needed = has_update || self.wanted_since.is_some() || !self.queue.is_empty();
        if !is_needed || self.in_flight.is_some() || self.retry_at.is_some_and(|at| at > now) {
            return None;
        }
        let (mut messages, mut len) = (Vec::new(), 0);
        for queued in &self.queue {
            len += queued.message.size();
            if len > BATCH_LEN && !messages.is_empty() {
                break;
            }
            messages.push((queued.number, queued.message.clone()));
        }
        self.in_flight = Some(InFlight {
            sent_at: now,
            messages: messages.len(),
            is_overtaken: false,
        });
        Some(messages)
    }

    /// Ends the request in flight with its response.
    pub(super) fn complete(&mut self, header: Header, own_boot: u64) {
        let Some(request) = self.in_flight.take() else {
            return;
        };
        self.dequeue(request.messages);
        self.retry_at = None;
        if !request.is_overtaken {
            self.absorb(header, own_boot);
            (self.leased_until, self.wanted_since) = (request.sent_at + LEASE, None);
        }
    }

    /// Ends the request in flight without a response. Returns the number of dropped messages.
    pub(super) fn fail(&mut self, now: Duration) -> u64 {
        (self.in_flight, self.wanted_since) = (None, None);
        self.retry_at = Some(now + RETRY_PAUSE);
        let old = self
            .queue
            .partition_point(|one| one.published_at + MESSAGE_AGE_MAX <= now);
        self.dequeue(old);
        old as u64
    }

    /// Applies the header of a request or a response.
    pub(super) fn absorb(&mut self, header: Header, own_boot: u64) {
        if header.boot != self.held.boot {
            // Boot numbers have no order, so this may also be a late request of an earlier process.
            // Ending the lease is safe in both cases.
            self.held = Position {
                boot: header.boot,
                version: 0,
            };
            (self.copy, self.leased_until, self.retry_at) = Default::default();
            if let Some(request) = &mut self.in_flight {
                request.is_overtaken = true;
            }
        }
        self.confirmed = match header.held.boot == own_boot {
            true => header.held.version,
            false => 0,
        };
        if let Some(update) = header.update
            && (update.base..update.version).contains(&self.held.version)
        {
            if update.base == 0 {
                self.copy = Table::default();
            }
            for (topic, count) in update.counts {
                self.copy.set(topic, count);
            }
            self.held.version = update.version;
        }
    }

    /// Returns the messages of the process `boot` that are later than all its delivered ones.
    pub(super) fn deduplicate(&mut self, boot: u64, messages: Vec<(u64, Message)>) -> Vec<Message> {
        let known = self.delivered.iter().position(|(known, _)| *known == boot);
        let last = known
            .and_then(|at| self.delivered.remove(at))
            .map_or(0, |(_, last)| last);
        let newest = messages
            .last()
            .map_or(last, |(number, _)| last.max(*number));
        self.delivered.push_front((boot, newest));
        self.delivered.truncate(BOOTS_KEPT);
        // INVARIANT pubsub-2
        let new = messages.into_iter().filter(|(number, _)| *number > last);
        new.map(|(_, message)| message).collect()
    }

    fn dequeue(&mut self, count: usize) {
        self.queue_len -= self
            .queue
            .drain(..count)
            .map(|one| one.message.size())
            .sum::<usize>();
    }
}
