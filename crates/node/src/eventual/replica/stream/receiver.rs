//! The receiving side of a stream: runs the requests of a batch and builds the response.

use std::mem;

use ringwood_env::UnixMillis;
use ringwood_lsm::Ticket;
use ringwood_protocol::quorum::Failure;

use super::super::message::PeerReply;
use super::super::serve::{ReplicaExecution, ReplicaHandler};
use super::message::{ReplyBatch, RequestBatch, found_len};
use crate::injected_bugs::{Plant, is_planted};

/// The maximum bytes of values in one response. Further values are read again by single requests.
const VALUES_LEN_MAX: usize = 4 << 20;

/// A batch of requests that has been started.
///
/// The caller completes the requests of [`Self::take_deferred`], waits until
/// [`Self::pending_write`] returns `None`, and then calls [`ReplicaHandler::finish_batch`].
#[derive(Debug)]
#[must_use = "the coordinators are not answered yet"]
pub struct BatchExecution {
    replies: Vec<Option<PeerReply>>,
    /// The writes in log order, with the positions of the responses that depend on them.
    writes: Vec<(usize, Ticket)>,
    deferred: Vec<(usize, ReplicaExecution)>,
}

impl ReplicaHandler<'_> {
    /// Starts the requests of a batch, and queues their writes for one log sync. Never waits for
    /// the disk.
    pub fn serve_batch(self, now: UnixMillis, batch: RequestBatch) -> BatchExecution {
        let mut execution = BatchExecution {
            replies: Vec::with_capacity(batch.0.len()),
            writes: Vec::new(),
            deferred: Vec::new(),
        };
        self.node.engine().submit_together(|| {
            for request in batch.0 {
                execution.push(self.serve(now, request));
            }
        });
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
        let mut room = VALUES_LEN_MAX;
        for reply in &mut replies {
            match room.checked_sub(reply.as_ref().map_or(0, found_len)) {
                Some(rest) => room = rest,
                None => *reply = None,
            }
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
            ReplicaExecution::Reply(reply) => Some(reply),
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
        self.replies[index] = Some(reply);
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
