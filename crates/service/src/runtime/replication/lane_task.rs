//! The task that drives one [`Lane`], a sans-I/O event loop for the quorum coordinators of many
//! requests.
//!
//! The task collects the inputs that are ready, runs one iteration of the lane (a *turn*), and
//! performs its I/O.

use std::borrow::Cow;
use std::future::{Future, poll_fn};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use ringwood_node::{
    CallTiming, CancelReads, Lane, LaneInput, LaneIo, LaneTiming, LatencySample, OpClass,
    PeerReply, PeerRequest, ReplicaCall, ReplicaExecution, RequestTerms, SentBatch, StreamTuning,
    TimedBatch,
};
use ringwood_protocol::Time;
use ringwood_protocol::quorum::Failure;
use ringwood_types::NodeId;
use ringwood_wire::{Encoded, Kind};
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::task::yield_now;
use tokio::time::Instant;

use super::ReplicationDriver;
use crate::admission::Reservation;
use crate::runtime::lane_use::LaneUse;
use crate::threads::{MovableTimer, pauses};
use crate::waits::{self, Wait, WaitKind};

/// The maximum number of inputs that one poll takes from the inbox. It bounds the length of a turn.
const INBOX_CHUNK: usize = 128;

/// The batches, single requests and deferred local requests that are under way.
type Calls = FuturesUnordered<BoxFuture<'static, LaneInput<()>>>;

/// Runs a lane until its driver is dropped.
pub(super) async fn run(
    driver: Weak<ReplicationDriver>,
    inbox: UnboundedReceiver<LaneInput<()>>,
    busy: LaneUse,
) {
    let mut task = LaneTask {
        lane: Lane::new(StreamTuning::default()),
        inbox,
        inputs: Vec::new(),
        calls: Calls::new(),
        timer: MovableTimer::new(Instant::now()),
        timer_at: None,
    };
    // An idle lane must not keep the node open.
    let mut held = None;
    let mut pauses = pauses::Unhandled::default();
    loop {
        if poll_fn(|context| task.poll_inputs(context)).await == Cause::Inbox {
            // Tokio runs a newly woken task next. Let the other ready tasks add their requests.
            yield_now().await;
            let _ = poll_fn(|context| Poll::Ready(task.poll_inputs(context))).await;
        }
        let Some(driver) = held.take().or_else(|| driver.upgrade()) else {
            return;
        };
        let began = Instant::now();
        if let Some(resumed_at) = pauses.take(began) {
            let paused = LaneInput::Paused(driver.time(resumed_at));
            task.inputs.insert(0, paused);
        }
        task.turn(&driver);
        busy.add(began.elapsed());
        held = (!task.lane.is_idle()).then_some(driver);
    }
}

struct LaneTask {
    lane: Lane<(), Reservation>,
    inbox: UnboundedReceiver<LaneInput<()>>,
    /// The inputs of the next turn.
    inputs: Vec<LaneInput<()>>,
    calls: Calls,
    timer: MovableTimer,
    /// The time at which `timer` fires, unless it has fired.
    timer_at: Option<Time>,
}

/// The reason for a turn.
#[derive(PartialEq, Eq)]
enum Cause {
    /// Only the inbox has news.
    Inbox,
    /// Running coordinators can proceed.
    Progress,
}

impl LaneTask {
    /// Collects the inputs that are ready. Is ready if a turn must run.
    fn poll_inputs(&mut self, context: &mut Context<'_>) -> Poll<Cause> {
        let inbox = (self.inbox).poll_recv_many(context, &mut self.inputs, INBOX_CHUNK);
        let write = self.lane.pending_write();
        let mut can_proceed = write.is_some_and(|write| Pin::new(write).poll(context).is_ready());
        while let Poll::Ready(Some(input)) = self.calls.poll_next_unpin(context) {
            self.inputs.push(input);
            can_proceed = true;
        }
        if self.timer_at.is_some() && self.timer.get().poll(context).is_ready() {
            (self.timer_at, can_proceed) = (None, true);
        }
        match can_proceed {
            true => Poll::Ready(Cause::Progress),
            false => inbox.map(|_| Cause::Inbox),
        }
    }

    fn turn(&mut self, driver: &Arc<ReplicationDriver>) {
        let calls = &mut self.calls;
        let turn = || (self.lane).turn(&driver.node, &mut self.inputs, &mut Io { driver, calls });
        if catch_unwind(AssertUnwindSafe(turn)).is_err() {
            tracing::error!("a lane panicked; its running requests fail with an unknown outcome");
            self.lane = Lane::new(StreamTuning::default());
            self.inputs.clear();
            self.calls.clear();
        }
        // To save timer operations, reset the timer only if it would fire too late.
        if let Some(due) = self.lane.next_deadline()
            && self.timer_at.is_none_or(|at| due < at)
        {
            self.timer.get().reset(driver.instant(due));
            self.timer_at = Some(due);
        }
    }
}

/// The I/O of one turn.
struct Io<'a> {
    driver: &'a Arc<ReplicationDriver>,
    calls: &'a mut Calls,
}

impl LaneIo<()> for Io<'_> {
    type Reservation = Reservation;

    fn now(&self) -> Time {
        self.driver.time(Instant::now())
    }

    /// The conversion of the outcome to `()` has already sent it to the client.
    fn reply(&mut self, (): ()) {}

    fn send_batch(&mut self, to: NodeId, batch: SentBatch<ReplicaCall>) {
        let driver = Arc::clone(self.driver);
        self.calls.push(Box::pin(async move {
            let result = call_batch(&driver, to, &batch).await;
            LaneInput::Batch {
                from: to,
                batch,
                result,
            }
        }));
    }

    fn send_alone(&mut self, to: NodeId, call: ReplicaCall, request: PeerRequest) {
        let (driver, until) = (Arc::clone(self.driver), self.driver.instant(call.until));
        // The request or its response may be large, so another task encodes and decodes them.
        let task =
            tokio::spawn(
                async move { (driver.ask_for(call.coordinator(), to, request, until)).await },
            );
        self.calls.push(Box::pin(async move {
            let reply = task.await.unwrap_or(PeerReply::Failed(Failure::NoResponse));
            LaneInput::Reply(call, reply)
        }));
    }

    fn defer(&mut self, call: ReplicaCall, execution: ReplicaExecution) {
        let driver = Arc::clone(self.driver);
        self.calls.push(Box::pin(async move {
            LaneInput::Reply(call, driver.complete_local(call, execution).await)
        }));
    }

    fn cancel_reads(&mut self, to: NodeId, cancel: CancelReads) {
        if to == self.driver.node.identity().node {
            self.driver.cancel_reads(to, cancel);
        } else if let Some(peers) = self.driver.peers.get() {
            peers.send(to, Kind::CancelReads, cancel.to_vec());
        }
    }

    fn set_slow(&mut self, node: NodeId, class: OpClass, is_slow: bool) {
        if is_slow {
            self.driver.mark_slow(node, class);
        } else {
            self.driver.node.placement().set_slow(node, class, false);
        }
    }

    fn record_latency(&mut self, sample: LatencySample) {
        self.driver.node.placement().record_latency(sample);
    }

    fn report(&mut self, timing: LaneTiming, calls: &[CallTiming]) {
        let at = |time| self.driver.instant(time);
        let taken_at = calls
            .first()
            .map_or_else(Instant::now, |call| at(call.start));
        let queue = Wait::local(WaitKind::Queue, at(timing.queued_at), taken_at);
        let calls = calls.iter().map(|call| Wait {
            kind: match call.is_disk_read {
                true => WaitKind::Disk,
                false => WaitKind::Replica,
            },
            node: Some(call.to),
            start: at(call.start),
            end: at(call.end),
            is_unanswered: !call.has_responded,
        });
        waits::record(timing.label, std::iter::once(queue).chain(calls));
    }

    fn reserve(&mut self, len: usize) -> Option<Reservation> {
        self.driver.background.try_take(len)
    }
}

/// Sends one batch and waits for its responses.
async fn call_batch(
    driver: &ReplicationDriver,
    to: NodeId,
    batch: &SentBatch<ReplicaCall>,
) -> Result<Vec<Option<PeerReply>>, Failure> {
    let calls = batch.senders();
    let until = calls.iter().map(|call| call.until).max();
    let (peers, until) = (driver.peers.get().zip(until)).ok_or(Failure::Unreachable)?;
    driver.batches.fetch_add(1, Relaxed);
    driver.batched.fetch_add(calls.len() as u64, Relaxed);
    let (now, until) = (driver.time(Instant::now()), driver.instant(until));
    let terms = |one: &ReplicaCall| RequestTerms::new(one.until.since(now), one.coordinator());
    let timed = TimedBatch {
        terms: calls.iter().map(terms).collect(),
        batch: Cow::Borrowed(batch.requests()),
    };
    let replies = peers.call(to, &timed, until).await;
    Ok(driver.node.replica().unwrap_batch(replies?))
}
