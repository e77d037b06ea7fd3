//! The cluster task: the single owner of the [`Cluster`] state machine.
//!
//! The task feeds commands, peer messages and timer events to the state machine and executes the
//! effects that it returns. Effects that wait for the network or the disk run on other tasks, which
//! send their results back as inputs.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use ringwood_node::{
    Cluster, ClusterEffect as Effect, ClusterInput as Input, ClusterMessage, JoinResponse,
    PartitionKey, ProposeResponse, StableClocks, StatusRequest, StopReason, VersionRequest,
};
use ringwood_protocol::Time;
use ringwood_protocol::causality::Path;
use ringwood_protocol::handoff::HintQueue;
use ringwood_protocol::raft;
use ringwood_protocol::streaming::Source;
use ringwood_protocol::topology::{Outcome, Plan};
use ringwood_types::{NodeId, PartitionId};
use ringwood_wire::{Encoded, Kind, RpcRequest};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep_until};

use super::anti_entropy::{deliver_hints, next_page, scrub};
use super::command::ClusterCommand;
use super::topology_applier::TopologyApplier;
use crate::admission::Scheduler;
use crate::peer::Peers;
use crate::task::{spawn, spawn_blocking};

/// Timeout of a control-plane RPC.
const RPC_TIMEOUT: Duration = Duration::from_secs(2);

/// The state of the cluster task.
pub(super) struct ClusterTask {
    pub(super) cluster: Cluster,
    pub(super) peers: Arc<Peers>,
    pub(super) scheduler: Arc<Scheduler>,
    pub(super) commands: mpsc::UnboundedReceiver<ClusterCommand>,
    /// Cloned into spawned tasks, so that they can send their results back.
    pub(super) sender: mpsc::UnboundedSender<ClusterCommand>,
    pub(super) applier: Arc<TopologyApplier>,
    pub(super) stopped: watch::Sender<Option<StopReason>>,
    /// The origin of the [`Time`] values that the state machine uses.
    pub(super) started: Instant,
    pub(super) waiting: PendingReplies,
}

/// Reply channels of the requests that the state machine has not answered yet, by request number.
#[derive(Default)]
pub(super) struct PendingReplies {
    last: u64,
    proposed: HashMap<u64, oneshot::Sender<ProposeResponse>>,
    joined: HashMap<u64, oneshot::Sender<JoinResponse>>,
    decided: HashMap<u64, oneshot::Sender<Option<Outcome>>>,
}

impl PendingReplies {
    fn next(&mut self) -> u64 {
        self.last += 1;
        self.last
    }
}

impl ClusterTask {
    /// Runs until the command channel closes or the node must stop.
    pub(super) async fn run(mut self) {
        self.execute_effects();
        while self.stopped.borrow().is_none() {
            let deadline = self.cluster.next_deadline();
            let due = deadline.map(|time| self.started + time.since(Time::ZERO));
            let command = tokio::select! {
                command = self.commands.recv() => command,
                () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {
                    Some(ClusterCommand::Input(Input::Wake))
                }
            };
            let Some(command) = command else { return };
            self.handle(command);
            // Drain the queue before waiting again: several commands can often share one write.
            while let Ok(command) = self.commands.try_recv() {
                self.handle(command);
            }
        }
    }

    fn now(&self) -> Time {
        Time::ZERO.after(self.started.elapsed())
    }

    fn handle(&mut self, command: ClusterCommand) {
        let now = self.now();
        let input = match command {
            ClusterCommand::Input(input) => input,
            ClusterCommand::ForwardedProposal(from, propose, answer) => {
                let call_id = self.waiting.next();
                self.waiting.proposed.insert(call_id, answer);
                Input::ProposeRequested {
                    call_id,
                    from,
                    propose,
                }
            }
            ClusterCommand::JoinRequest(join, answer) => {
                let call_id = self.waiting.next();
                self.waiting.joined.insert(call_id, answer);
                Input::JoinRequested { call_id, join }
            }
            ClusterCommand::Propose {
                command,
                within,
                answer,
            } => {
                let tag = self.waiting.next();
                self.waiting.decided.insert(tag, answer);
                let until = now.after(within);
                Input::Propose {
                    tag,
                    command,
                    until,
                }
            }
            // The caller may have stopped waiting.
            ClusterCommand::ReportRequest(answer) => {
                return drop(answer.send(self.cluster.report(now)));
            }
            ClusterCommand::VersionRequest(answer) => {
                let _ = answer.send(self.cluster.version_report());
                return;
            }
            ClusterCommand::Inspect(look) => return look(&self.cluster),
        };
        self.cluster.handle(now, input);
        self.execute_effects();
    }

    fn execute_effects(&mut self) {
        while let Some(effect) = self.cluster.poll_effect() {
            match effect {
                Effect::Send { to, message } => {
                    let (kind, payload) = encode(&message);
                    self.peers.send(to, kind, payload);
                }
                Effect::Propose {
                    to,
                    number,
                    propose,
                } => self.spawn_call(to, propose, move |answer| Input::ProposeReplied {
                    number,
                    answer,
                }),
                Effect::Join { to, number, join } => {
                    self.spawn_call(to, join, move |answer| Input::JoinReplied {
                        number,
                        answer,
                    });
                }
                // Send errors are ignored here and below: the caller may have stopped waiting.
                Effect::ReplyToPropose { call_id, answer } => {
                    let caller = self.waiting.proposed.remove(&call_id);
                    let _ = caller.map(|caller| caller.send(answer));
                }
                Effect::ReplyToJoin { call_id, answer } => {
                    let caller = self.waiting.joined.remove(&call_id);
                    let _ = caller.map(|caller| caller.send(answer));
                }
                Effect::ProposalEnded { tag, outcome } => {
                    let caller = self.waiting.decided.remove(&tag);
                    let _ = caller.map(|caller| caller.send(outcome));
                }
                Effect::PullChunk {
                    partition,
                    number,
                    source,
                    path,
                } => self.page(partition, number, source, path),
                Effect::RequestStatus {
                    to,
                    number,
                    request,
                } => self.request_status(to, number, request),
                Effect::RequestVersion { to, number } => {
                    let input = move |report| Input::VersionReplied { number, report };
                    self.spawn_call(to, VersionRequest, input);
                }
                Effect::PlanRebalance(topology) => self.spawn_disk_work(move || {
                    Input::RebalancePlanned(Box::new(Plan::balance(&topology)))
                }),
                Effect::DeliverHints { number, queue } => self.start_hint_delivery(number, queue),
                Effect::Scrub { partition, after } => self.scrub(partition, after),
                Effect::Purge {
                    partition,
                    stable,
                    after,
                } => self.purge(partition, stable, after),
                Effect::CleanUp { partition } => {
                    let node = self.applier.node.clone();
                    self.spawn_disk_work(move || {
                        let epoch = node.view().map(|view| view.epoch());
                        let gone = node.streaming().clean_up(partition).unwrap_or_else(|error| {
                            tracing::warn!(%partition, %error, "cannot delete the local data of a partition that has moved away");
                            false
                        });
                        let applied = epoch.filter(|_| gone);
                        Input::CleanedUp { partition, applied }
                    });
                }
                Effect::Write { number, ticket } => {
                    let sender = self.sender.clone();
                    spawn(async move {
                        let result = ticket.await.map(drop);
                        let _ =
                            sender.send(ClusterCommand::Input(Input::Written { number, result }));
                    });
                }
                Effect::Addresses => self.update_addresses(),
                Effect::View { view, namespaces } => self.applier.submit(view, namespaces),
                Effect::Unhealthy(unwell) => self.applier.node.placement().set_health(unwell),
                Effect::Stopped(why) => {
                    tracing::error!(%why, "stopping this node");
                    self.stopped.send_replace(Some(why));
                }
            }
        }
    }

    fn spawn_call<Q: RpcRequest + Send + Sync + 'static>(
        &self,
        to: NodeId,
        question: Q,
        input: impl FnOnce(Option<Q::Answer>) -> Input + Send + 'static,
    ) where
        Q::Answer: Send,
    {
        let (peers, sender) = (Arc::clone(&self.peers), self.sender.clone());
        spawn(async move {
            let deadline = Instant::now() + RPC_TIMEOUT;
            let answer = peers.call(to, &question, deadline).await;
            let _ = sender.send(ClusterCommand::Input(input(answer.ok())));
        });
    }

    /// Runs `work` on a blocking thread and feeds its result to the state machine.
    fn spawn_disk_work(&self, work: impl FnOnce() -> Input + Send + 'static) {
        let sender = self.sender.clone();
        spawn_blocking(move || {
            let _ = sender.send(ClusterCommand::Input(work()));
        });
    }

    fn request_status(&self, to: NodeId, number: u64, request: StatusRequest) {
        if to != self.cluster.id() {
            return self.spawn_call(to, request, move |response| Input::StatusReplied {
                number,
                response,
            });
        }
        let node = self.applier.node.clone();
        self.spawn_disk_work(move || {
            let response = node.streaming().status(&request).ok();
            Input::StatusReplied { number, response }
        });
    }

    /// Fetches the next page of a partition from `source` and applies it.
    fn page(&self, partition: PartitionId, number: u64, source: Source, path: Path) {
        let (node, peers) = (self.applier.node.clone(), Arc::clone(&self.peers));
        let (sender, scheduler) = (self.sender.clone(), Arc::clone(&self.scheduler));
        spawn(async move {
            let result = next_page(node, (&peers, &scheduler), partition, source, path).await;
            let _ = sender.send(ClusterCommand::Input(Input::ChunkPulled {
                partition,
                number,
                result,
            }));
        });
    }

    fn start_hint_delivery(&self, number: u64, queue: HintQueue) {
        let (node, peers) = (self.applier.node.clone(), Arc::clone(&self.peers));
        let (sender, scheduler) = (self.sender.clone(), Arc::clone(&self.scheduler));
        spawn(async move {
            let result = deliver_hints(node, (&peers, &scheduler), &sender, queue).await;
            let result = result.unwrap_or_else(|result| result);
            let _ = sender.send(ClusterCommand::Input(Input::HintsDelivered {
                number,
                result,
            }));
        });
    }

    fn scrub(&self, partition: PartitionId, after: Option<PartitionKey>) {
        let (node, peers) = (self.applier.node.clone(), Arc::clone(&self.peers));
        let (sender, scheduler) = (self.sender.clone(), Arc::clone(&self.scheduler));
        spawn(async move {
            let result = scrub(node, (&peers, &scheduler), partition, after).await;
            let _ = sender.send(ClusterCommand::Input(Input::Scrubbed(result)));
        });
    }

    fn purge(&self, partition: PartitionId, stable: StableClocks, after: Option<PartitionKey>) {
        let node = self.applier.node.clone();
        self.spawn_disk_work(move || {
            let purged = node
                .streaming()
                .purge(node.now(), partition, &stable, after.as_ref());
            let purged = purged.inspect_err(|error| {
                tracing::warn!(%partition, %error, "cannot purge tombstones");
            });
            Input::Purged(purged.unwrap_or_default())
        });
    }

    /// Passes the members' current addresses and the recorded protocol version to the transport.
    fn update_addresses(&self) {
        if let Some(topology) = self.cluster.topology() {
            self.peers.version_floor().raise(topology.protocol());
        }
        for (node, address) in self.cluster.addresses() {
            self.peers.set_address(node, &address);
        }
    }
}

fn encode(message: &ClusterMessage) -> (Kind, Vec<u8>) {
    match message {
        ClusterMessage::Raft(message) => {
            let kind = match message.body {
                raft::Body::Snapshot { .. } => Kind::ConsensusSnapshot,
                _ => Kind::Consensus,
            };
            (kind, message.to_vec())
        }
        ClusterMessage::Swim(message) => (Kind::Membership, message.to_vec()),
    }
}
