//! Hands coordinators to the node's lanes, and waits for their outcomes.
//!
//! There is one lane for each worker thread of the runtime. Fewer lanes make larger batches, so a
//! request takes the first lane that is not busy. A request that is heavy enough to make a lane
//! busy by itself searches from the other end, where it delays no small request. Bulk scans beside
//! the short requests of another namespace have further lanes, on threads of low priority.

use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use ringwood_node::{Coordinator, LaneInput, LaneRequest, LaneTiming};
use ringwood_protocol::Time;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use super::{ReplicationDriver, lane_task};
use crate::runtime::lane_use::LaneUse;
use crate::telemetry::Page;
use crate::threads;
use crate::waits::WaitTag;

/// The load at which a lane is busy, in keys whose clients are waiting.
const BUSY_LOAD: usize = 32;
/// Values of this many bytes add as much load as one key.
const BYTES_PER_LOAD: usize = 16 << 10;

/// The sending end of a lane. Dropping it ends the lane's task.
pub(super) struct LaneHandle {
    /// Admission control bounds the number of requests, and so the length of this queue.
    inputs: mpsc::UnboundedSender<LaneInput<()>>,
    load: AtomicUsize,
    busy: LaneUse,
}

/// A client that waits for a lane. Dropping it early abandons the request.
struct Waiter<'a> {
    lane: &'a LaneHandle,
    load: usize,
    /// The id of the request, until the wait has ended.
    unanswered: Option<u64>,
}

impl ReplicationDriver {
    /// Runs `coordinator` and returns its outcome.
    ///
    /// Writes to slow replicas and read repair continue until `until` at the latest. They also
    /// continue if this future is dropped because the client has disconnected. The reads of such a
    /// client are cancelled.
    ///
    /// # Panics
    /// If the coordinator ends without an outcome, because of a bug or the end of the runtime.
    pub fn drive<C>(
        self: &Arc<Self>,
        coordinator: C,
        until: Instant,
    ) -> impl Future<Output = C::Outcome> + use<C>
    where
        C: Coordinator<Outcome: Send> + Send + 'static,
    {
        let driver = Arc::clone(self);
        async move {
            let times = (driver.time(Instant::now()), driver.time(until));
            let outcome = driver
                .coordinate(coordinator, times, 1, WaitTag::NONE)
                .await;
            outcome.expect("a coordinator produces an outcome before it finishes")
        }
    }

    /// Like [`Self::drive`], for a coordinator that handles about `keys` keys. Yields `None` if it
    /// ends without an outcome.
    pub(crate) fn coordinate<C>(
        self: &Arc<Self>,
        coordinator: C,
        times: (Time, Time),
        keys: usize,
        tag: WaitTag,
    ) -> impl Future<Output = Option<C::Outcome>>
    where
        C: Coordinator<Outcome: Send> + Send + 'static,
    {
        self.coordinate_on(|| None, coordinator, times, keys, tag)
    }

    /// Like [`Self::coordinate`], on the runtime of low priority if `bulk_runtime` returns it.
    #[inline]
    pub(crate) fn coordinate_on<C>(
        self: &Arc<Self>,
        bulk_runtime: impl Fn() -> Option<&'static Handle>,
        coordinator: C,
        (now, until): (Time, Time),
        keys: usize,
        tag: WaitTag,
    ) -> impl Future<Output = Option<C::Outcome>>
    where
        C: Coordinator<Outcome: Send> + Send + 'static,
    {
        let load = keys.min(BUSY_LOAD) + coordinator.bytes_held() / BYTES_PER_LOAD;
        let (id, (sender, mut receiver)) = (self.next_coordinator(), oneshot::channel());
        let reply = move |outcome| drop(sender.send(outcome));
        let mut request = LaneRequest::new(id, coordinator, until, reply);
        request.timing.queued_at = now;
        if let Some(floor_us) = tag.floor_us() {
            request.timing = LaneTiming {
                label: tag.number(),
                queued_at: now,
                report_from: Time::from_micros(now.micros() + u64::from(floor_us)),
            };
        }
        request.read_locally(&self.node, now);
        let mut request = (!request.is_finished()).then_some(request);
        let mut waiter = None;
        poll_fn(move |context| {
            let outcome = Pin::new(&mut receiver).poll(context);
            if let Some(request) = request.take() {
                let lanes = match bulk_runtime() {
                    Some(runtime) => self
                        .bulk_lanes
                        .get_or_init(|| self.start_lanes(Some(runtime))),
                    None => self.lanes.get_or_init(|| self.start_lanes(None)),
                };
                let lane = choose(lanes, load);
                lane.load.fetch_add(load, Relaxed);
                // If the runtime has ended, this drops the request, which wakes the receiver.
                let _ = lane.inputs.send(LaneInput::Start(request));
                waiter = Some(Waiter {
                    lane,
                    load,
                    unanswered: Some(id),
                });
            }
            if let Some(waiter) = waiter.as_mut().filter(|_| outcome.is_ready()) {
                waiter.unanswered = None;
            }
            outcome.map(Result::ok)
        })
    }

    pub(super) fn render_lane_use(&self, page: &mut Page) {
        page.single(
            "ringwood_threads_gathered",
            "gauge",
            "1 while requests run on a single thread, and 0 while they may use all threads.",
            u8::from(threads::is_gathered()),
        );
        let [eventual, bulk] = [&self.lanes, &self.bulk_lanes]
            .map(|lanes| Vec::from_iter(lanes.get().into_iter().flatten().map(|lane| &lane.busy)));
        LaneUse::render(
            &[
                ("eventual", eventual),
                ("bulk", bulk),
                ("strong", self.strong.lane_use()),
            ],
            page,
        );
    }

    /// Starts one lane for each worker thread of `bulk_runtime`, or else of the current runtime.
    fn start_lanes(self: &Arc<Self>, bulk_runtime: Option<&Handle>) -> Box<[LaneHandle]> {
        // A bulk lane may make the first read, but its runtime cannot wait for a ring.
        self.rings.bind_to_current_runtime();
        let runtime = bulk_runtime.map_or_else(Handle::current, Handle::clone);
        let start = |_| {
            let (inputs, receiver) = mpsc::unbounded_channel();
            let (load, busy) = (AtomicUsize::new(0), LaneUse::default());
            let lane = lane_task::run(Arc::downgrade(self), receiver, busy.clone());
            runtime.spawn(match bulk_runtime {
                Some(_) => Box::pin(lane),
                None => threads::movable(lane),
            });
            LaneHandle { inputs, load, busy }
        };
        (0..runtime.metrics().num_workers()).map(start).collect()
    }
}

/// Chooses the lane for a request with this load.
fn choose(lanes: &[LaneHandle], load: usize) -> &LaneHandle {
    let load_of = |lane: &&LaneHandle| lane.load.load(Relaxed);
    let has_room = |lane: &&LaneHandle| load_of(lane) < BUSY_LOAD;
    let free = match load < BUSY_LOAD {
        true => lanes.iter().find(has_room),
        false => lanes.iter().rfind(has_room),
    };
    free.or_else(|| lanes.iter().min_by_key(load_of))
        .expect("a runtime has a worker")
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        self.lane.load.fetch_sub(self.load, Relaxed);
        if let Some(id) = self.unanswered {
            // If the runtime has ended, there is nothing to abandon.
            let _ = self.lane.inputs.send(LaneInput::Abandon(id));
        }
    }
}

#[cfg(test)]
mod tests {
    use ringwood_env::FaultyDisk;
    use ringwood_node::{Node, NodeConfig};
    use tokio::runtime::Builder;

    use super::*;
    use crate::admission::Limits;

    #[test]
    fn first_read_of_a_bulk_lane_starts_the_rings_on_the_runtime_of_the_node() {
        // Nothing drives these runtimes, so every task that was spawned stays alive.
        let [main, bulk] = [(); 2].map(|()| Builder::new_current_thread().build().unwrap());
        let tasks = || [&main, &bulk].map(|runtime| runtime.metrics().num_alive_tasks());
        let _in_main = main.enter();
        let mut config = NodeConfig::new("store");
        config.engine.disk = Arc::new(FaultyDisk::new(1));
        config.engine.log_segment_len = 256 << 10;
        let node = Node::open(config).unwrap();
        let driver = Arc::new(ReplicationDriver::new(node, &Limits::default()));
        let _lanes = driver.start_lanes(Some(bulk.handle()));
        let [in_main, in_bulk] = tasks();

        let _in_bulk = bulk.enter();
        let rings = driver.rings.start_without_read();
        assert_eq!(tasks(), [in_main + rings, in_bulk]);
    }

    fn chosen(loads: [usize; 3], load: usize) -> usize {
        let lanes = loads.map(|load| LaneHandle {
            inputs: mpsc::unbounded_channel().0,
            load: load.into(),
            busy: LaneUse::default(),
        });
        let lane = choose(&lanes, load);
        (lanes.iter().position(|one| std::ptr::eq(one, lane))).unwrap()
    }

    #[test]
    fn requests_spread_only_when_a_lane_is_busy() {
        assert_eq!(chosen([31, 0, 0], 1), 0);
        assert_eq!(chosen([32, 5, 0], 1), 1);
        assert_eq!(chosen([90, 80, 70], 1), 2);
    }

    #[test]
    fn heavy_requests_avoid_the_lanes_of_small_ones() {
        assert_eq!(chosen([0, 0, 0], BUSY_LOAD), 2);
        assert_eq!(chosen([3, 0, 32], BUSY_LOAD), 1);
    }
}
