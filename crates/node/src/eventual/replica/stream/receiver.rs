//! The receiving side of a stream: runs the requests of a batch and builds the response.

use std::mem;

use ringwood_env::UnixMillis;
use ringwood_lsm::Ticket;
use ringwood_protocol::quorum::Failure;

use super::super::message::PeerReply;
use super::super::serve::{ReplicaExecution, ReplicaHandler};
use super::message::{ReplyBatch, RequestBatch};
use crate::injected_bugs::{Plant, is_planted};

/// A response takes no further value once it has this many bytes of values.
const VALUES_LEN: usize = 4 << 20;
/// The maximum number of requests for which a batch waits to run them again.
const DEFERRED_MAX: usize = 8;

/// A batch of requests that has been started.
///
/// The caller completes the requests of [`Self::take_deferred`], waits until
/// [`Self::pending_write`] returns `None`, and then calls [`ReplicaHandler::finish_batch`].
#[derive(Debug)]
#[must_use = "the coordinators are not answered yet"]
pub struct BatchExecution {
    replies: Vec<Option<PeerReply>>,
    /// The writes, with the positions of the responses that depend on them.
    writes: Vec<(usize, Ticket)>,
    deferred: Vec<(usize, ReplicaExecution)>,
    /// The bytes of values in `replies`.
    values_len: usize,
}

impl ReplicaHandler<'_> {
    /// Starts the requests of a batch, and queues their writes for one log sync. Never waits for
    /// the disk.
    pub fn serve_batch(self, now: UnixMillis, batch: RequestBatch) -> BatchExecution {
        let mut execution = BatchExecution {
            replies: Vec::with_capacity(batch.0.len()),
            writes: Vec::new(),
            deferred: Vec::new(),
            values_len: 0,
        };
        for started in self.serve_all(now, batch.0, VALUES_LEN) {
            execution.push(started);
        }
        // A request that waits for the disk or for another write must not delay those that do not.
        // It has had no effect yet, so its coordinator can send it alone.
        let deferred = execution.deferred.len();
        if deferred < execution.replies.len() || deferred > DEFERRED_MAX {
            for (index, _) in execution.deferred.drain(..) {
                execution.replies[index] = None;
            }
        }
        execution
    }

    /// Builds the response to a batch. A write that has not completed is reported as unknown.
    #[must_use]
    pub fn finish_batch(self, execution: BatchExecution) -> ReplyBatch {
        let mut replies = execution.replies;
        for (index, ticket) in execution.writes {
            let reply = &mut replies[index];
            *reply = reply.take().map(|reply| match ticket.is_done() {
                true => reply.after_write(ticket.wait().map(drop)),
                false if is_planted(Plant::BatchAnsweredEarly) => reply,
                // INVARIANT stream-1.
                false => PeerReply::Failed(Failure::NoResponse),
            });
        }
        let mark = self.watermark();
        ReplyBatch { mark, replies }
    }

    /// Records the durability watermark in another node's response and returns the responses.
    #[must_use]
    pub fn unwrap_batch(self, batch: ReplyBatch) -> Vec<Option<PeerReply>> {
        self.node.shared.disk_marks.record(batch.mark);
        batch.replies
    }
}

impl BatchExecution {
    fn push(&mut self, execution: ReplicaExecution) {
        let index = self.replies.len();
        self.replies.push(match execution {
            ReplicaExecution::Reply(reply) => {
                self.values_len += reply.found_len();
                Some(reply)
            }
            ReplicaExecution::Pending(ticket, reply) => {
                self.writes.push((index, ticket));
                Some(reply)
            }
            // The wait for a new epoch can be long, and must not delay the other requests.
            ReplicaExecution::Early(_) => None,
            ReplicaExecution::Behind(..) | ReplicaExecution::Blocking(_) => {
                self.deferred.push((index, execution));
                Some(PeerReply::Failed(Failure::NoResponse))
            }
        });
    }

    /// Returns the requests that must run again, with their positions. The caller completes them
    /// like single requests, in any order, and passes each response to [`Self::complete`].
    pub fn take_deferred(&mut self) -> Vec<(usize, ReplicaExecution)> {
        mem::take(&mut self.deferred)
    }

    /// Sets the response to the deferred request at position `index`.
    pub fn complete(&mut self, index: usize, reply: PeerReply) {
        let len = reply.found_len();
        let fits = len == 0 || self.values_len < VALUES_LEN;
        self.values_len += len;
        self.replies[index] = fits.then_some(reply);
    }

    /// Returns the responses so far, by position. They must not be sent before the batch is finished.
    #[must_use]
    pub fn replies(&self) -> &[Option<PeerReply>] {
        &self.replies
    }

    /// Returns the last write of the batch that has not completed.
    #[must_use]
    pub fn pending_write(&self) -> Option<Ticket> {
        let tickets = self.writes.iter().rev().map(|(_, ticket)| ticket);
        let mut pending = tickets.filter(|ticket| !ticket.is_done());
        let last = pending.next().cloned();
        last.filter(|_| !is_planted(Plant::BatchAnsweredEarly))
    }
}
