//! Starts the tasks of the lanes, and restarts them after a panic.
//!
//! A panic in a driver or in one of its jobs does not affect eventual namespaces. All lanes stop, and
//! new ones start from the disk. To the groups, that is a crash of this node.

use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use ringwood_node::{Strong, StrongReceiver};
use ringwood_redis::interpreter::RedisWith;
use ringwood_strong::driver::Settings;
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep};

use super::StrongRuntime;
use super::queue::{self, Sender};
use super::task::{End, Task};
use crate::runtime::lane_use::LaneUse;
use crate::threads::movable;

/// More lanes would only make the batches and the frames smaller.
const LANES_MAX: usize = 16;
/// The bounds of the pause between a panic and the start of new lanes.
const RESTART_PAUSE_MIN: Duration = Duration::from_millis(250);
const RESTART_PAUSE_MAX: Duration = Duration::from_secs(30);

/// The ways into the running lanes. Dropping this ends their tasks.
pub(super) struct LaneHandles {
    pub(super) count: NonZeroUsize,
    pub(super) queues: Vec<Sender>,
    pub(super) busy: Vec<LaneUse>,
    pub(super) frames: Arc<ArcSwap<StrongReceiver>>,
}

/// Starts one lane for each worker thread of the current runtime but one. A turn can wait for the disk,
/// so one thread must remain for health checks and connections.
pub(super) fn start(runtime: &StrongRuntime) -> LaneHandles {
    let node = runtime.node.clone();
    let direct_reads = runtime.direct_reads.clone();
    let queue_bytes = runtime.queue_bytes;
    let audience = runtime.audience.clone();
    // The lanes need a static interpreter. A node creates only this one.
    let interpreter: &RedisWith = Box::leak(Box::new(RedisWith(Box::new(audience))));
    let workers = Handle::current().metrics().num_workers();
    let count = NonZeroUsize::new(LANES_MAX.min(workers - 1)).unwrap_or(NonZeroUsize::MIN);
    let create = move || {
        let mut settings = Settings {
            mail_len_max: queue_bytes,
            ..Settings::default()
        };
        settings.group.interpreter = interpreter;
        let mut lanes = Strong::new_lanes(&node, settings, count);
        for lane in &mut lanes {
            lane.offer_reads(direct_reads.clone());
        }
        lanes
    };
    let (queues, receivers) = queue::queues(count.get(), queue_bytes);
    let task = |receiver| Task::new(receiver, runtime);
    let (tasks, lanes) = (Vec::from_iter(receivers.into_iter().map(task)), create());
    let busy = tasks.iter().map(|task| task.busy.clone()).collect();
    let frames = Arc::new(ArcSwap::from_pointee(lanes[0].receiver()));
    tokio::spawn(supervise(tasks, lanes, create, Arc::clone(&frames)));
    LaneHandles {
        count,
        queues,
        busy,
        frames,
    }
}

async fn supervise(
    mut tasks: Vec<Task>,
    mut lanes: Vec<Strong>,
    create: impl Fn() -> Vec<Strong>,
    frames: Arc<ArcSwap<StrongReceiver>>,
) {
    let mut pause = RESTART_PAUSE_MIN;
    loop {
        let began = Instant::now();
        let pairs = tasks.drain(..).zip(lanes);
        let running =
            Vec::from_iter(pairs.map(|(task, lane)| tokio::spawn(movable(task.run(lane)))));
        // ORDER: the new lanes read the disk, which must have all writes of the old ones.
        for lane in running {
            match lane.await {
                Ok((task, End::Failed)) => tasks.push(task),
                _ => return,
            }
        }
        if began.elapsed() > RESTART_PAUSE_MAX {
            pause = RESTART_PAUSE_MIN;
        }
        tracing::error!(
            ?pause,
            "the driver of strong namespaces has panicked; this node opens its shards again after a \
             pause. Please report this bug"
        );
        sleep(pause).await;
        pause = (2 * pause).min(RESTART_PAUSE_MAX);
        lanes = create();
        frames.store(Arc::new(lanes[0].receiver()));
    }
}
