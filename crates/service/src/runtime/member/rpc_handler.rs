//! Dispatches incoming peer RPCs to the replica, the cluster task, the driver of strong namespaces
//! or a blocking thread.

use std::sync::Arc;

use ringwood_control::protections::DemandsReport;
use ringwood_env::{Clock, SystemClock};
use ringwood_node::anti_entropy::PushRequest;
use ringwood_node::cluster::SpaceRequest;
use ringwood_node::{
    ClusterInput as Input, ClusterMessage, HintDelivery, JoinRequest, Node, ProposeRequest,
    PullRequest, RefillRequest, ReportRequest, ScrubRequest, ShardsRequest, StatusRequest,
};
use ringwood_protocol::scheduling::Work;
use ringwood_types::{NodeId, PartitionCount};
use ringwood_wire::handshake::{Identity, Refusal};
use ringwood_wire::{Encoded, Kind};
use tokio::sync::{mpsc, oneshot};

use super::Member;
use super::anti_entropy::apply_hints;
use super::command::{BackupCall, ClusterCommand};
use super::recorded_address::answer_address_request;
use super::shipping::ShippingDriver;
use crate::peer::{Peers, RpcHandler};
use crate::runtime::catch_up::{CatchUpReport, CatchUpRequest};
use crate::runtime::faults::{Fault, FaultsRequest};
use crate::runtime::replication::ReplicationDriver;
use crate::task::{spawn_blocking, spawn_blocking_on};

/// The [`RpcHandler`] of a cluster member.
pub(super) struct MemberRpcHandler {
    pub(super) node: Node,
    pub(super) member: Member,
    pub(super) peers: Arc<Peers>,
    pub(super) driver: Arc<ReplicationDriver>,
    pub(super) shipping: ShippingDriver,
    pub(super) commands: mpsc::UnboundedSender<ClusterCommand>,
    pub(super) backup_requests: mpsc::UnboundedSender<BackupCall>,
}

impl MemberRpcHandler {
    /// Handles a request that does not come from a quorum coordinator.
    async fn handle_other(&self, from: NodeId, kind: Kind, payload: Vec<u8>) -> Option<Vec<u8>> {
        match kind {
            Kind::Propose => {
                let propose = ProposeRequest::decode(&payload).ok()?;
                let command = |answer| ClusterCommand::ForwardedProposal(from, propose, answer);
                Some(self.call_cluster_task(command).await?.to_vec())
            }
            // A member forwards a join request to check whether the node being replaced is still
            // running.
            Kind::Join => {
                let join = JoinRequest::decode(&payload).ok()?;
                Some(
                    self.call_cluster_task(|answer| ClusterCommand::JoinRequest(join, answer))
                        .await?
                        .to_vec(),
                )
            }
            Kind::Pull => self.pull(PullRequest::decode(&payload).ok()?).await,
            Kind::PushRequest => {
                let (request, node) = (PushRequest::decode(&payload).ok()?, self.node.clone());
                drop(payload);
                let has_rows = request.has_rows();
                let step = move || node.streaming().push(node.now(), &request).to_vec();
                match has_rows {
                    true => self.run_slice(step).await,
                    false => spawn_blocking(step).await.ok(),
                }
            }
            Kind::ScrubRequest => {
                let request = ScrubRequest::decode(&payload).ok()?;
                let node = self.node.clone();
                let response = self.run_slice(move || node.scrub().respond(&request)).await;
                Some(response?.to_vec())
            }
            Kind::RefillRequest => {
                let request = RefillRequest::decode(&payload).ok()?;
                let node = self.node.clone();
                let response = spawn_blocking(move || node.streaming().serve_refill(&request));
                Some(response.await.ok()?.to_vec())
            }
            Kind::HandOver => {
                let hints = HintDelivery::decode(&payload).ok()?;
                Some(
                    apply_hints(&self.node, &self.commands, hints)
                        .await?
                        .to_vec(),
                )
            }
            Kind::SealRequest => {
                let request = Encoded::decode(&payload).ok()?;
                let node = self.node.clone();
                let response = spawn_blocking(move || node.seal(&request));
                Some(response.await.ok()?.to_vec())
            }
            Kind::BootRequest => {
                let point = Encoded::decode(&payload).ok()?;
                Some(self.node.has_undone(&point).to_vec())
            }
            Kind::TermRequest => {
                let request = Encoded::decode(&payload).ok()?;
                let node = self.node.clone();
                let report = spawn_blocking(move || node.confirm_term(&request));
                Some(report.await.ok()?.ok()?.to_vec())
            }
            Kind::UploadProbe => {
                let (probe, node) = (Encoded::decode(&payload).ok()?, self.node.clone());
                let report = spawn_blocking(move || node.answer_upload_probe(&probe)).await;
                Some(report.ok()?.ok()?.to_vec())
            }
            Kind::ShippingRequest => {
                let request = Encoded::decode(&payload).ok()?;
                drop(payload);
                Some(self.shipping.serve(from, request).await?.to_vec())
            }
            Kind::PubSubRequest => {
                let request = Encoded::decode(&payload).ok()?;
                Some(self.driver.hub.serve(from, request).to_vec())
            }
            Kind::LagRequest => {
                ringwood_node::LagRequest::decode(&payload).ok()?;
                Some(self.node.shipping().report().to_vec())
            }
            Kind::HotKeysRequest => {
                ringwood_node::HotKeysRequest::decode(&payload).ok()?;
                Some(self.node.hot_keys().to_vec())
            }
            Kind::SlowLogRequest => {
                let (request, driver) = (Encoded::decode(&payload).ok()?, &self.driver);
                Some(driver.tracer.report(request, &driver.disk_monitor).to_vec())
            }
            Kind::RedisRequest => self.driver.redis.serve(&payload),
            Kind::HistoryRequest => {
                let (request, now) = (Encoded::decode(&payload).ok()?, SystemClock.wall());
                Some(self.driver.history.report(request, now).to_vec())
            }
            Kind::DiagnosticsRequest => {
                let (request, diagnostics) =
                    (Encoded::decode(&payload).ok()?, &self.driver.diagnostics);
                let report = diagnostics
                    .answer(&request, &self.node, Some(&self.peers), &self.driver.disk)
                    .await;
                Some(Encoded::to_vec(&report))
            }
            Kind::ShardsRequest => {
                ShardsRequest::decode(&payload).ok()?;
                Some(self.driver.strong.report().await?.to_vec())
            }
            Kind::LoadRequest => {
                let request = Encoded::decode(&payload).ok()?;
                Some(self.driver.strong.load_report(request).await?.to_vec())
            }
            Kind::FaultsRequest => {
                FaultsRequest::decode(&payload).ok()?;
                let faults = Fault::find(&self.node, &self.driver.disk_monitor, Some(&self.peers));
                Some(Encoded::to_vec(&faults))
            }
            Kind::CatchUpRequest => {
                CatchUpRequest::decode(&payload).ok()?;
                Some(CatchUpReport::of(&self.node, &self.driver).await.to_vec())
            }
            Kind::AskReport => {
                ReportRequest::decode(&payload).ok()?;
                Some(
                    self.call_cluster_task(ClusterCommand::ReportRequest)
                        .await?
                        .to_vec(),
                )
            }
            Kind::BackupRequest => {
                let (answer, answered) = oneshot::channel();
                let request = Encoded::decode(&payload).ok()?;
                self.backup_requests.send((request, answer)).ok()?;
                Some(answered.await.ok()?.to_vec())
            }
            Kind::VersionRequest => {
                let report = self.call_cluster_task(ClusterCommand::VersionRequest);
                Some(report.await?.to_vec())
            }
            Kind::SpaceRequest => {
                SpaceRequest::decode(&payload).ok()?;
                let node = self.node.clone();
                Some(
                    spawn_blocking(move || node.space_report())
                        .await
                        .ok()?
                        .to_vec(),
                )
            }
            Kind::StatusRequest => {
                let ask = StatusRequest::decode(&payload).ok()?;
                let node = self.node.clone();
                let statuses = spawn_blocking(move || node.streaming().status(&ask)).await;
                Some(statuses.ok()?.ok()?.to_vec())
            }
            _ => None,
        }
    }

    /// Reads a chunk of a partition. Only the part that delays no writer gets a low priority.
    async fn pull(&self, pull: PullRequest) -> Option<Vec<u8>> {
        let (scheduler, work) = (&self.driver.scheduler, Work::BACKGROUND.for_peer());
        let (_permit, node) = (scheduler.slice(work).await, self.node.clone());
        let (begun, node, pull) =
            spawn_blocking(move || (node.streaming().begin_pull(&pull), node, pull))
                .await
                .ok()?;
        let read = move || {
            let streaming = node.streaming();
            streaming
                .compress(streaming.finish_pull(&pull, begun))
                .to_vec()
        };
        spawn_blocking_on(&scheduler.threads_for(work), read)
            .await
            .ok()
    }

    /// Runs a step of the background job of another node, when the scheduler lets it start.
    async fn run_slice<T: Send + 'static>(
        &self,
        step: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        self.driver
            .scheduler
            .run_slice(Work::BACKGROUND.for_peer(), step)
            .await
    }

    async fn call_cluster_task<T>(
        &self,
        command: impl FnOnce(oneshot::Sender<T>) -> ClusterCommand,
    ) -> Option<T> {
        let (answer, answered) = oneshot::channel();
        self.commands.send(command(answer)).ok()?;
        answered.await.ok()
    }
}

impl RpcHandler for MemberRpcHandler {
    /// Admits every authenticated peer. Requests from a removed node or an earlier epoch are
    /// rejected individually, with a specific reason.
    fn admit(&self, peer: &Identity) -> Result<(), Refusal> {
        if let Some(node) = peer.node.filter(|_| !peer.address.is_empty()) {
            let address = peer.address.clone();
            // If the cluster task has ended, the program is shutting down.
            let _ = self
                .commands
                .send(ClusterCommand::Input(Input::PeerAddress { node, address }));
        }
        Ok(())
    }

    async fn handle_request(&self, from: NodeId, kind: Kind, payload: Vec<u8>) -> Option<Vec<u8>> {
        match kind {
            _ if !self.node.admitted_peers().allows(from, kind) => None,
            Kind::Replica | Kind::TimedReplica | Kind::TimedReplicaBatch | Kind::BulkReplica => {
                self.driver.serve_peer(from, kind, payload).await
            }
            // The box keeps the futures of replica requests small.
            _ => Box::pin(self.handle_other(from, kind, payload)).await,
        }
    }

    fn handle_borrowed_message(&self, from: NodeId, kind: Kind, payload: &[u8]) {
        match kind {
            Kind::Strong | Kind::StrongBulk => self.driver.strong.receive(from, kind, payload),
            _ => self.handle_message(from, kind, payload.to_vec()),
        }
    }

    fn handle_message(&self, from: NodeId, kind: Kind, payload: Vec<u8>) {
        let message = match kind {
            Kind::Consensus | Kind::ConsensusSnapshot => {
                Encoded::decode(&payload).map(ClusterMessage::Raft)
            }
            Kind::Membership => Encoded::decode(&payload).map(ClusterMessage::Swim),
            Kind::Strong | Kind::StrongBulk => {
                return self.driver.strong.receive(from, kind, &payload);
            }
            Kind::Pressure => match Encoded::decode(&payload) {
                Ok(pressure) => return self.driver.scheduler.on_pressure(from, pressure),
                Err(cause) => Err(cause),
            },
            Kind::CancelReads => match Encoded::decode(&payload) {
                Ok(cancel) => return self.driver.cancel_reads(from, cancel),
                Err(cause) => Err(cause),
            },
            _ => return,
        };
        match message {
            // If the cluster task has ended, the program is shutting down.
            Ok(message) => drop(
                self.commands
                    .send(ClusterCommand::Input(Input::Received { from, message })),
            ),
            Err(cause) => {
                tracing::warn!(%from, %kind, %cause, "dropping a malformed peer message")
            }
        }
    }

    fn handle_disconnect(&self, from: NodeId) {
        self.driver.strong.disconnected(from);
    }

    fn demands(&self) -> Option<DemandsReport> {
        Some(self.node.demands())
    }

    fn partitions(&self) -> Option<PartitionCount> {
        Some(self.node.identity().ring.partitions())
    }

    fn handle_address_request(&self, payload: &[u8]) -> Option<Vec<u8>> {
        answer_address_request(&self.node, self.peers.cluster(), payload)
    }

    async fn handle_rebuild_request(&self, payload: Vec<u8>) -> Option<Vec<u8>> {
        let request = Encoded::decode(&payload).ok()?;
        Some(
            self.member
                .judge_rebuild(request, &self.driver)
                .await?
                .to_vec(),
        )
    }

    async fn handle_join(&self, _: &Identity, payload: Vec<u8>) -> Option<Vec<u8>> {
        let join = JoinRequest::decode(&payload).ok()?;
        Some(
            self.call_cluster_task(|answer| ClusterCommand::JoinRequest(join, answer))
                .await?
                .to_vec(),
        )
    }
}
