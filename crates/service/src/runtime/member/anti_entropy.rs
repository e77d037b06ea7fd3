//! Runs one step of partition streaming, scrubbing or hinted handoff, and the tasks of
//! ownerless writes.
//!
//! Each step alternates between local work that blocks on the disk and an RPC to another replica.
//! The cluster task spawns these functions and receives their results as inputs.

use std::sync::Arc;
use std::time::Duration;

use ringwood_node::{
    ClusterInput as Input, HintDelivery, HintDeliveryResponse, Node, PartitionKey, ScrubOutcome,
    ScrubStep, StopReason,
};
use ringwood_protocol::causality::Path;
use ringwood_protocol::handoff::{HandoffResult, HintQueue};
use ringwood_protocol::scheduling::Work;
use ringwood_protocol::streaming::{Failure, Page, Source};
use ringwood_types::PartitionId;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep};

use super::command::ClusterCommand;
use crate::admission::Scheduler;
use crate::peer::Peers;
use crate::runtime::replication::ReplicationDriver;
use crate::task::{TaskSet, spawn_blocking, spawn_blocking_on};
use crate::waits::WaitTag;

/// Timeout of an RPC that transfers a page, a scrub step or a batch of hints.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(30);
/// The time between two searches for tasks of ownerless writes.
const INTENT_TICK: Duration = Duration::from_millis(100);

/// Fetches the next page of a partition from `source` and applies it.
pub(super) async fn next_page(
    node: Node,
    (peers, scheduler): (&Peers, &Scheduler),
    partition: PartitionId,
    source: Source,
    path: Path,
) -> Result<Page, Failure> {
    let _permit = scheduler.slice(Work::BACKGROUND).await;
    let (local, page_len) = (node.clone(), scheduler.slice_len());
    let next = move || {
        local
            .streaming()
            .next_pull(partition, source.incarnation, path, page_len)
    };
    let pull = spawn_blocking_on(&scheduler.threads_for(Work::BACKGROUND), next)
        .await
        .map_err(|_| Failure::Void)??;
    let deadline = Instant::now() + TRANSFER_TIMEOUT;
    let pulled = peers.call(source.node, &pull, deadline).await;
    let pulled = pulled.map_err(|_| Failure::Unreachable)?;
    let take = move || node.streaming().apply(node.now(), &pull, &pulled);
    spawn_blocking(take).await.map_err(|_| Failure::Void)?
}

/// Scrubs one span of a partition: compares Merkle trees with the other replicas, one request at a
/// time.
pub(super) async fn scrub(
    node: Node,
    (peers, scheduler): (&Peers, &Scheduler),
    partition: PartitionId,
    after: Option<PartitionKey>,
) -> Result<ScrubOutcome, Failure> {
    let _permit = scheduler.slice(Work::BACKGROUND).await;
    let here = node.clone();
    let mut step = spawn_blocking(move || here.scrub().begin(here.now(), partition, after));
    loop {
        let (to, request, scrub) = match step.await.map_err(|_| Failure::Void)?? {
            ScrubStep::Request(to, request, scrub) => (to, request, scrub),
            ScrubStep::Done(outcome) => return Ok(outcome),
        };
        let response = peers
            .call(to, &request, Instant::now() + TRANSFER_TIMEOUT)
            .await;
        let response = response.map_err(|_| Failure::Unreachable)?;
        let here = node.clone();
        step = spawn_blocking(move || scrub.on_response(&here, here.now(), response));
    }
}

/// Delivers the oldest hints of a queue, and deletes those that the target has accepted.
pub(super) async fn deliver_hints(
    node: Node,
    (peers, scheduler): (&Peers, &Scheduler),
    commands: &mpsc::UnboundedSender<ClusterCommand>,
    queue: HintQueue,
) -> Result<HandoffResult, HandoffResult> {
    let _permit = scheduler.slice(Work::BACKGROUND).await;
    let from = node.clone();
    let next = spawn_blocking(move || from.hints().next_page(from.now(), queue));
    let page = next.await.map_err(|_| HandoffResult::NotNow)??;
    let (to, delivery) = (page.target(), page.request());
    let answer = match to == node.identity().node {
        true => apply_hints(&node, commands, delivery).await,
        false => {
            let deadline = Instant::now() + TRANSFER_TIMEOUT;
            peers.call(to, &delivery, deadline).await.ok()
        }
    };
    let answer = answer.ok_or(HandoffResult::NotNow)?;
    let result = spawn_blocking(move || node.hints().acknowledge(&page, answer));
    result.await.map_err(|_| HandoffResult::NotNow)
}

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
    if let Some(is_gap) = taken.needs_repair(&hints) {
        let partition = hints.partition;
        let input = Input::HintsReceived { partition, is_gap };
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
