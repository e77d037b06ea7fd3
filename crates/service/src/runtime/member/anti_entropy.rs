//! Applies the hints that are delivered to this node, and runs the tasks of ownerless writes.

use std::sync::Arc;
use std::time::Duration;

use ringwood_node::{ClusterInput as Input, HintDelivery, HintDeliveryResponse, Node, StopReason};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep};

use super::command::ClusterCommand;
use crate::runtime::replication::ReplicationDriver;
use crate::task::{TaskSet, spawn_blocking};
use crate::waits::WaitTag;

/// The time between two searches for tasks of ownerless writes.
const INTENT_TICK: Duration = Duration::from_millis(100);

/// Applies hints that were delivered to this node. Returns `None` after a panic, which has already
/// been reported.
pub(super) async fn apply_hints(
    node: &Node,
    commands: &mpsc::UnboundedSender<ClusterCommand>,
    hints: HintDelivery,
) -> Option<HintDeliveryResponse> {
    let (node, pace) = (node.clone(), node);
    let taken = spawn_blocking(move || (node.hints().receive(node.now(), &hints), hints)).await;
    let (taken, hints) = taken.ok()?;
    if let Some(input) = Input::after_hints(&hints, &taken) {
        let _ = commands.send(ClusterCommand::Input(input));
    }
    // Backpressure: the sender waits for this response, so it cannot outpace the local disk.
    if let Some(delay) = pace.write_delay() {
        sleep(delay).await;
    }
    Some(taken)
}

/// Delivers intents and raises the intent floor, until the node stops.
pub(super) async fn run_intent_tasks(
    node: Node,
    driver: Arc<ReplicationDriver>,
    mut stopped: watch::Receiver<Option<StopReason>>,
) {
    let mut running = TaskSet::new();
    loop {
        tokio::select! {
            () = sleep(INTENT_TICK) => {}
            Some(_) = running.join_next() => {}
            _ = stopped.wait_for(Option::is_some) => return,
        }
        let (here, now) = (node.clone(), driver.time(Instant::now()));
        let due = move || std::iter::from_fn(|| here.intents().next_task(now)).collect::<Vec<_>>();
        for task in spawn_blocking(due).await.unwrap_or_default() {
            let (driver, until) = (Arc::clone(&driver), task.deadline());
            running.spawn(async move {
                driver
                    .coordinate(task, (now, until), 1, WaitTag::NONE)
                    .await
            });
        }
    }
}
