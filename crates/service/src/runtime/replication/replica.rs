//! Serves the replica requests of other nodes, and drops queued work that is not needed any more.
//!
//! Most requests complete without a queue and never reach the code for deadlines. The others wait
//! for the disk, for another write or for a new epoch, and have had no effect yet.
//!
//! # Invariants
//! The numbers in parentheses refer to `docs/internals/invariants.md`.
//!
//! - `replica-1` (18): a request is dropped only before it has had an effect, and its response says
//!   so.
//! - `replica-2`: only reads and mints are dropped at their coordinator's deadline, and only reads
//!   are cancelled. Stores, hints and read repair are needed even after the client has gone.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::join_all;
use ringwood_node::{
    BatchExecution, CancelReads, PeerReply, PeerRequest, ReplicaCall, ReplicaExecution, ReplyBatch,
    RequestBatch, RequestTerms, TimedBatch, TimedRequest,
};
use ringwood_protocol::quorum::Failure;
use ringwood_protocol::scheduling::Work;
use ringwood_types::NodeId;
use ringwood_wire::{Encoded, Kind};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};

use super::{Overdue, ReplicationDriver};
use crate::admission::Deadline;
use crate::telemetry::{Page, label};

/// How long a request may stay queued if its coordinator's deadline is unknown or does not apply.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a batch waits for the blocks that some of its requests need.
const BATCH_READ_TIMEOUT: Duration = Duration::from_millis(20);

/// A coordinator, with its node.
type CoordinatorId = (NodeId, u64);

/// The queued reads, and the counts of the dropped requests of other nodes.
#[derive(Debug, Default)]
pub(super) struct QueuedRequests {
    /// Each queued read holds a receiver. Dropping the sender cancels the coordinator's reads.
    reads: Mutex<BTreeMap<CoordinatorId, watch::Sender<()>>>,
    cancelled: AtomicU64,
    expired: AtomicU64,
}

/// The registration of one queued read.
struct QueuedRead<'a> {
    queued: &'a QueuedRequests,
    coordinator: CoordinatorId,
    cancel: watch::Receiver<()>,
}

impl ReplicationDriver {
    /// Executes a replica request or a batch from another node, and returns the encoded response.
    /// Returns `None` if the message has another kind or is malformed.
    pub async fn serve_peer(&self, from: NodeId, kind: Kind, payload: Vec<u8>) -> Option<Vec<u8>> {
        // `decode` frees the payload before the request waits. The boxes keep the future of a
        // batch small.
        Some(match kind {
            Kind::Replica => Box::pin(self.serve_one(from, decode(payload)?, None)).await,
            Kind::TimedReplica => {
                let TimedRequest { terms, request } = decode(payload)?;
                Box::pin(self.serve_one(from, request.into_owned(), Some(terms))).await
            }
            Kind::BulkReplica => Box::pin(self.serve_bulk(from, decode(payload)?)).await,
            Kind::TimedReplicaBatch => {
                let TimedBatch { terms, batch } = decode(payload)?;
                (self.serve_batch(from, batch.into_owned(), &terms).await).to_vec()
            }
            _ => return None,
        })
    }

    /// Drops the queued reads of a coordinator on the node `from`.
    pub fn cancel_reads(&self, from: NodeId, CancelReads { coordinator }: CancelReads) {
        self.queued.lock().remove(&(from, coordinator));
    }

    /// Completes a deferred request of a coordinator on this node, unless it is a cancelled read.
    pub(super) async fn complete_local(
        &self,
        call: ReplicaCall,
        mut serving: ReplicaExecution,
    ) -> PeerReply {
        let is_read = serving.queued_request().is_some_and(PeerRequest::is_read);
        // A read on a ring needs no timer: its coordinator has one, and the ring bounds its memory.
        while is_read && let ReplicaExecution::Blocking(mut deferred) = serving {
            if let Some(fetch) = deferred.fetch()
                && let Some(started) = self.rings.start(fetch)
            {
                fetch.supply(started.await.unwrap_or_default());
                // The read of a key does not use the wall-clock time.
                serving = deferred.resume(0);
            } else {
                serving = ReplicaExecution::Blocking(deferred);
                break;
            }
        }
        // A write has shared its first attempt with others, so it has not named its blocks yet.
        if !is_read && let ReplicaExecution::Blocking(deferred) = serving {
            serving = deferred.resume(self.node.now());
        }
        match serving {
            ReplicaExecution::Reply(reply) => reply,
            // The box keeps the future of a read on a ring small.
            _ => Box::pin(self.queue_local(call, serving, is_read)).await,
        }
    }

    async fn queue_local(
        &self,
        call: ReplicaCall,
        serving: ReplicaExecution,
        is_read: bool,
    ) -> PeerReply {
        let coordinator = (self.node.identity().node, call.coordinator());
        let until = self.instant(call.until);
        let mut read = is_read.then(|| self.queued.register(coordinator));
        tokio::select! {
            biased;
            Some(_) = async { Some(read.as_mut()?.cancel.changed().await) } => {
                PeerReply::Failed(Failure::Overloaded)
            }
            reply = self.await_reply(serving, until, Overdue::Drop) => reply,
            // A hung log must not keep the request in memory. It may have taken effect.
            () = sleep_until(until) => PeerReply::Failed(Failure::NoResponse),
        }
    }

    /// Serves a bulk request when the scheduler lets it start. The wait counts against its time.
    async fn serve_bulk(&self, from: NodeId, timed: TimedRequest<'static>) -> Vec<u8> {
        let (terms, request) = (timed.terms, timed.request.into_owned());
        let until = Instant::now() + terms.remaining();
        let work = request.bulk_work().unwrap_or(Work::BACKGROUND).for_peer();
        // INVARIANT replica-2: a store is never dropped, so it starts without a permit if it must.
        let _permit = timeout(terms.remaining() / 2, self.scheduler.slice(work)).await;
        let terms = RequestTerms::new(until - Instant::now(), terms.coordinator);
        self.serve_one(from, request, Some(terms)).await
    }

    async fn serve_one(
        &self,
        from: NodeId,
        request: PeerRequest,
        terms: Option<RequestTerms>,
    ) -> Vec<u8> {
        let replica = self.node.replica();
        let serving = replica.serve(self.node.now(), request);
        let reply = self.complete(from, serving, terms).await;
        replica.wrap_reply(reply).to_vec()
    }

    /// `terms` is empty if the peer sent none.
    async fn serve_batch(
        &self,
        from: NodeId,
        batch: RequestBatch,
        terms: &[RequestTerms],
    ) -> ReplyBatch {
        let replica = self.node.replica();
        let mut execution = replica.serve_batch(self.node.now(), batch);
        if execution.fetch().is_some() {
            self.read_blocks(&mut execution).await;
        }
        let deferred = execution.take_deferred().into_iter();
        let deferred = deferred.map(async |(index, one): (usize, _)| {
            let terms = terms.get(index).copied();
            (index, self.complete(from, one, terms).await)
        });
        for (index, reply) in join_all(deferred).await {
            execution.complete(index, reply);
        }
        while let Some(ticket) = execution.pending_write() {
            // `finish_batch` reports the outcome of each write.
            let _ = ticket.await;
        }
        replica.finish_batch(execution)
    }

    /// Reads the blocks that the requests of a batch have missed, and resumes those requests.
    async fn read_blocks(&self, execution: &mut BatchExecution) {
        let deadline = Deadline::after(BATCH_READ_TIMEOUT);
        while let Some(fetch) = execution.fetch() {
            if self.fetch(fetch, &deadline).await.is_err() {
                return execution.give_up_reads();
            }
            self.node.replica().resume_batch(self.node.now(), execution);
        }
    }

    /// Completes a request that has been started, unless it is dropped (INVARIANT replica-2).
    async fn complete(
        &self,
        from: NodeId,
        serving: ReplicaExecution,
        terms: Option<RequestTerms>,
    ) -> PeerReply {
        let queued = serving.queued_request();
        let is_read = queued.is_some_and(PeerRequest::is_read);
        let may_drop = is_read || queued.is_some_and(PeerRequest::is_mint);
        let Some(terms) = terms.filter(|_| may_drop) else {
            let until = Instant::now() + QUEUE_TIMEOUT;
            return self.await_reply(serving, until, Overdue::Run).await;
        };
        let until = Instant::now() + terms.remaining();
        let mut read = is_read.then(|| self.queued.register((from, terms.coordinator)));
        let reply = tokio::select! {
            biased;
            Some(_) = async { Some(read.as_mut()?.cancel.changed().await) } => {
                self.queued.cancelled.fetch_add(1, Relaxed);
                return PeerReply::Failed(Failure::Overloaded);
            }
            reply = self.await_reply(serving, until, Overdue::Drop) => reply,
        };
        if reply == PeerReply::Failed(Failure::Overloaded) && Instant::now() >= until {
            self.queued.expired.fetch_add(1, Relaxed);
        }
        reply
    }
}

impl QueuedRequests {
    fn register(&self, coordinator: CoordinatorId) -> QueuedRead<'_> {
        QueuedRead {
            queued: self,
            coordinator,
            cancel: self.lock().entry(coordinator).or_default().subscribe(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<CoordinatorId, watch::Sender<()>>> {
        self.reads.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Writes the counts of dropped requests.
    pub(super) fn render(&self, page: &mut Page) {
        const NAME: &str = "ringwood_replica_requests_dropped_total";
        page.family(
            NAME,
            "counter",
            "Queued requests of other nodes that this replica dropped, because their deadline passed or their client cancelled.",
        );
        for (reason, count) in [("cancelled", &self.cancelled), ("deadline", &self.expired)] {
            page.sample("", &label("reason", reason), count.load(Relaxed));
        }
    }
}

impl Drop for QueuedRead<'_> {
    fn drop(&mut self) {
        let mut reads = self.queued.lock();
        // Release the receiver under the lock, so that the last read of a coordinator sees no other.
        self.cancel = watch::channel(()).1;
        if let Entry::Occupied(entry) = reads.entry(self.coordinator)
            && entry.get().is_closed()
        {
            entry.remove();
        }
    }
}

fn decode<T: Encoded>(payload: Vec<u8>) -> Option<T> {
    T::decode(&payload).ok()
}

#[cfg(test)]
mod tests;
