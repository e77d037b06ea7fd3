//! Sends the requests of all coordinators to other nodes, in one batched stream per peer.
//!
//! [`RequestStream`] decides what is sent when. One task per busy peer sends its batches and
//! delivers the responses. A peer whose protocol version has no batches gets single requests.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use ringwood_node::{
    Delivery, PeerReply, PeerRequest, RequestStream, RequestTerms, SentBatch, StreamTuning,
    TimedBatch,
};
use ringwood_protocol::Time;
use ringwood_protocol::quorum::Failure;
use ringwood_types::NodeId;
use ringwood_wire::Kind;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep_until};

use super::ReplicationDriver;
use super::mailbox::ReturnAddress;
use crate::telemetry::Page;

/// The task of a stream ends when it has had nothing to do for this long.
const LINGER: Duration = Duration::from_secs(1);

/// The streams to all peers that coordinators have used.
#[derive(Debug, Default)]
pub(super) struct Streams {
    by_peer: RwLock<BTreeMap<NodeId, Arc<Stream>>>,
    batches: AtomicU64,
    requests: AtomicU64,
}

#[derive(Debug)]
struct Stream {
    to: NodeId,
    state: Mutex<State>,
    /// Tells the task that the next batch is due earlier than it knows.
    changed: Notify,
}

#[derive(Debug)]
struct State {
    queue: RequestStream<ReturnAddress>,
    has_task: bool,
}

/// The responses to a batch, or the reason why there are none.
type BatchResult = Result<Vec<Option<PeerReply>>, Failure>;

impl Streams {
    fn get(&self, to: NodeId) -> Arc<Stream> {
        let known = self.by_peer.read().unwrap_or_else(PoisonError::into_inner);
        if let Some(stream) = known.get(&to) {
            return Arc::clone(stream);
        }
        drop(known);
        let new = || {
            let queue = RequestStream::new(StreamTuning::default());
            let has_task = false;
            let state = Mutex::new(State { queue, has_task });
            let changed = Notify::new();
            Arc::new(Stream { to, state, changed })
        };
        let mut known = self.by_peer.write().unwrap_or_else(PoisonError::into_inner);
        Arc::clone(known.entry(to).or_insert_with(new))
    }

    /// Writes the counts of batches and batched requests.
    pub(super) fn render(&self, page: &mut Page) {
        page.single(
            "ringwood_peer_batches_total",
            "counter",
            "Batches of replica requests sent to other nodes.",
            self.batches.load(Relaxed),
        );
        page.single(
            "ringwood_peer_batched_requests_total",
            "counter",
            "Replica requests in those batches.",
            self.requests.load(Relaxed),
        );
    }
}

impl Stream {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ReplicationDriver {
    /// Sends a request to another node, and later delivers the response to `address`. A spare
    /// request may wait for a few milliseconds.
    pub(super) fn send(
        self: &Arc<Self>,
        to: NodeId,
        request: PeerRequest,
        is_spare: bool,
        address: ReturnAddress,
    ) {
        let stream = self.streams.get(to);
        let mut state = stream.lock();
        let due_before = state.queue.next_deadline();
        if let Err(rejected) = state.queue.push(request, is_spare, address) {
            drop(state);
            let (request, address) = *rejected;
            return self.send_alone(to, request, address);
        }
        let is_earlier = state.queue.next_deadline() != due_before;
        let had_task = std::mem::replace(&mut state.has_task, true);
        drop(state);
        if !had_task {
            spawn(Arc::clone(self).run_stream(stream));
        } else if is_earlier {
            stream.changed.notify_one();
        }
    }

    fn send_alone(self: &Arc<Self>, to: NodeId, request: PeerRequest, address: ReturnAddress) {
        let driver = Arc::clone(self);
        spawn(async move {
            if address.is_waiting() {
                let reply =
                    (driver.ask_for(address.coordinator, to, &request, address.until)).await;
                address.deliver(reply);
            }
        });
    }

    /// Sends the batches of a stream and delivers their responses, until the stream is idle.
    async fn run_stream(self: Arc<Self>, stream: Arc<Stream>) {
        let mut calls = FuturesUnordered::new();
        let mut active_at = Instant::now();
        let mut timer = pin!(sleep_until(active_at));
        loop {
            let now = Instant::now();
            let due = {
                let mut state = stream.lock();
                while let Some(batch) = state.queue.poll_batch(self.time(now)) {
                    calls.push(self.call(stream.to, batch));
                    active_at = now;
                }
                let due = state.queue.next_deadline();
                if due.is_none() && calls.is_empty() && now >= active_at + LINGER {
                    state.has_task = false;
                    return;
                }
                due.map_or(now + LINGER, |due| self.instant(due))
            };
            // To save timer operations, reset the timer only if it would fire too late.
            if timer.is_elapsed() || timer.deadline() > due {
                timer.as_mut().reset(due);
            }
            tokio::select! {
                biased;
                Some((batch, result)) = calls.next() => {
                    let deliveries = stream.lock().queue.finish(batch, result);
                    for (address, delivery) in deliveries {
                        match delivery {
                            Delivery::Reply(reply) => address.deliver(reply),
                            Delivery::SendAlone(request) => {
                                self.send_alone(stream.to, request, address);
                            }
                        }
                    }
                }
                () = stream.changed.notified() => {}
                () = &mut timer => continue,
            }
            // Let the tasks that are ready add their requests to the batch.
            if stream.lock().queue.next_deadline() == Some(Time::ZERO) {
                yield_now().await;
            }
        }
    }

    /// Sends one batch and waits for its response.
    async fn call(
        &self,
        to: NodeId,
        mut batch: SentBatch<ReturnAddress>,
    ) -> (SentBatch<ReturnAddress>, BatchResult) {
        batch.retain(ReturnAddress::is_waiting);
        let until = batch.senders().iter().map(|sender| sender.until).max();
        let (Some(peers), Some(until)) = (self.peers.get(), until) else {
            return (batch, Err(Failure::Unreachable));
        };
        if !peers.supports(to, Kind::ReplicaBatch) {
            return (batch, Err(Failure::Refused));
        }
        let count = batch.senders().len() as u64;
        self.streams.batches.fetch_add(1, Relaxed);
        self.streams.requests.fetch_add(count, Relaxed);
        let replies = match peers.supports(to, Kind::TimedReplicaBatch) {
            true => peers.call(to, &with_terms(&batch), until).await,
            false => peers.call(to, batch.requests(), until).await,
        };
        let replica = self.node.replica();
        (batch, replies.map(|replies| replica.unwrap_batch(replies)))
    }
}

/// Adds the remaining time and the coordinator of each request to a batch.
fn with_terms(batch: &SentBatch<ReturnAddress>) -> TimedBatch<'_> {
    let now = Instant::now();
    let terms = batch.senders().iter().map(|sender| {
        RequestTerms::new(
            sender.until.saturating_duration_since(now),
            sender.coordinator,
        )
    });
    TimedBatch {
        terms: terms.collect(),
        batch: Cow::Borrowed(batch.requests()),
    }
}

/// Starts a task. Without a runtime the server has shut down, and nothing can be sent.
fn spawn(task: impl Future<Output = ()> + Send + 'static) {
    if let Ok(runtime) = Handle::try_current() {
        runtime.spawn(task);
    }
}
