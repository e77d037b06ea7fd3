//! Replies to standalone writes, held back until the write is durable.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use ringwood_lsm::{Error, Ticket};

use crate::error::NodeError;
use crate::node::NodeInner;
use crate::request::{KeyReply, Reply};

/// A reply that becomes available when its write is durable.
///
/// Call [`PendingWrite::wait`], or await it on any runtime. Dropping it discards the reply but does
/// not cancel the write.
#[derive(Debug)]
#[must_use = "the write is not acknowledged before this completes"]
pub struct PendingWrite {
    ticket: Ticket,
    /// Taken when the ticket completes.
    reply: Option<DurableReply>,
    shared: Arc<NodeInner>,
}

/// The reply to send if the write succeeds.
#[derive(Debug)]
pub(super) enum DurableReply {
    Key(KeyReply),
    Batch(BatchReply),
}

impl PendingWrite {
    pub(super) fn new(shared: Arc<NodeInner>, ticket: Ticket, reply: DurableReply) -> Self {
        Self {
            ticket,
            reply: Some(reply),
            shared,
        }
    }

    /// Blocks this thread until the write is durable.
    ///
    /// # Errors
    /// The error of the write; see [`NodeError::outcome`].
    pub fn wait(self) -> Result<Reply, NodeError> {
        let reply = self.reply.expect("taken only on completion");
        finish(&self.shared, self.ticket.wait().map(drop), reply)
    }
}

impl Future for PendingWrite {
    type Output = Result<Reply, NodeError>;

    /// # Panics
    /// When polled again after it was ready.
    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let written = ready!(Pin::new(&mut self.ticket).poll(context));
        let reply = self.reply.take().expect("polled after it was ready");
        Poll::Ready(finish(&self.shared, written.map(drop), reply))
    }
}

fn finish(
    shared: &NodeInner,
    written: Result<(), Error>,
    reply: DurableReply,
) -> Result<Reply, NodeError> {
    if written.is_err() {
        shared.counters.writes_failed.add(1);
    }
    match reply {
        DurableReply::Key(reply) => Ok(written.map(|()| Reply::Key(reply))?),
        DurableReply::Batch(batch) => Ok(Reply::Batch(batch.finish(written))),
    }
}

/// The results of a batch whose writes are not durable yet.
#[derive(Debug)]
pub(super) struct BatchReply {
    pub(super) results: Vec<Result<KeyReply, NodeError>>,
    /// The indexes of the items that fail if the write fails.
    pub(super) dependents: Vec<usize>,
}

impl BatchReply {
    fn finish(mut self, written: Result<(), Error>) -> Vec<Result<KeyReply, NodeError>> {
        if let Err(error) = written {
            for item in self.dependents {
                self.results[item] = Err(error.clone().into());
            }
        }
        self.results
    }
}
