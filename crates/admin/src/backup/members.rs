//! Sends backup requests to the workers of the cluster, including the one of this node.

use std::time::Duration;

use futures_util::future::join_all;
use ringwood_api::error::Code;
use ringwood_backup::{BackupId, PointState, Report, Request};
use ringwood_control::topology::Feature;
use ringwood_node::Cluster;
use ringwood_protocol::quorum::Failure;
use ringwood_protocol::swim::State;
use ringwood_service::backup::Known;
use ringwood_service::{Result, ServiceError};
use ringwood_types::NodeId;
use tokio::time::{Instant, sleep};

use super::target::{PROMPT_TIMEOUT, TargetUrl};
use super::{BackupRuntime, keys};

/// The time for a probe's request and response, on top of the probe's own limit.
const PROBE_MARGIN: Duration = Duration::from_secs(2);
/// How long a healthy node has to confirm its backup key. It exceeds a link's longest backoff.
const KEY_CHECK_TIMEOUT: Duration = Duration::from_secs(3);
const KEY_CHECK_PAUSE: Duration = Duration::from_millis(50);

/// How long a report of the status waits for the leader.
const STATE_TIMEOUT: Duration = Duration::from_millis(300);
/// How long to wait for a worker's response. With the next request, it fits in a lease.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

/// The workers of the cluster.
#[derive(Clone, Copy)]
pub(super) struct Members<'a>(pub(super) &'a BackupRuntime);

impl Members<'_> {
    fn me(self) -> NodeId {
        self.0.backend.node.identity().node
    }

    /// Returns this node and the other nodes that are healthy.
    pub(super) async fn healthy(self) -> Vec<NodeId> {
        let mut nodes = vec![self.me()];
        if let Some(member) = self.0.backend.member() {
            let healthy = |cluster: &Cluster| {
                let healthy = cluster.members().filter(|one| one.state == State::Healthy);
                healthy.map(|one| one.node).collect::<Vec<_>>()
            };
            let others = member.inspect(healthy).await.unwrap_or_default();
            nodes.extend(others.into_iter().filter(|&node| node != self.me()));
        }
        nodes
    }

    /// Returns the state of the recovery points in the target `url`. If the leader does not respond, it is
    /// the last state that this node has seen.
    pub(super) async fn point_state(self, known: &Known, url: &str) -> PointState {
        let is_scheduled = (known.ledger.point_schedule()).is_some_and(|one| one.url == url);
        if is_scheduled
            && !known.is_leader
            && let Some(leader) = self.leader().await
            && let Ok(Report::Points { state }) =
                self.send(leader, Request::Points {}, STATE_TIMEOUT).await
            && state.url == url
        {
            self.0.worker.point_state().adopt(*state);
        }
        let state = self.0.worker.point_state().clone();
        if state.url == url {
            state
        } else {
            PointState::default()
        }
    }

    /// Returns the leader of the metadata group, if this node is a member and knows it.
    async fn leader(self) -> Option<NodeId> {
        let leader = |cluster: &Cluster| cluster.status().leader;
        self.0.backend.member()?.inspect(leader).await.flatten()
    }

    /// Adds the name of a node to a message from or about it. A standalone node needs no name.
    pub(super) fn attribute(self, node: NodeId, message: impl std::fmt::Display) -> String {
        let view = self.0.backend.node.view();
        match view.as_ref().and_then(|view| view.node(node)) {
            Some(known) => format!("node {}: {message}", known.name),
            None => message.to_string(),
        }
    }

    pub(super) async fn send(
        self,
        to: NodeId,
        request: Request,
        within: Duration,
    ) -> Result<Report, Failure> {
        match self.0.backend.member().filter(|_| to != self.me()) {
            Some(member) => {
                member
                    .peers()
                    .call(to, &request, Instant::now() + within)
                    .await
            }
            None => Ok(self.0.worker.handle(request).await),
        }
    }

    /// Checks that the other healthy nodes have the backup key with the id `key`. With `None`, checks
    /// that none has a backup key, so that a plain backup is intended.
    ///
    /// A node that does not respond and has the wrong keys fails the job at its first task.
    pub(super) async fn check_key(self, key: Option<&str>) -> Result<()> {
        let key = key.map(str::to_owned);
        self.check_others(&Request::CheckKey { key }).await
    }

    /// Checks that no healthy node has an encrypted data directory. During an upgrade, it checks only this node.
    pub(super) async fn check_unencrypted(self) -> Result<()> {
        keys::check_unencrypted(&self.0.backend)?;
        if !self.0.backend.node.supports(Feature::PlainBackupChoice) {
            return Ok(());
        }
        self.check_others(&Request::CheckUnencrypted {}).await
    }

    /// Sends a question about keys to the other healthy nodes, and fails if one of them objects.
    async fn check_others(self, request: &Request) -> Result<()> {
        let others = self.healthy().await.into_iter();
        let checks = others
            .filter(|node| *node != self.me())
            .map(|node| async move { (node, self.ask_about_key(node, request).await) });
        for (node, report) in join_all(checks).await {
            if let Ok(Report::Failed { cause, .. }) = report {
                let detail = self.attribute(node, cause);
                return Err(ServiceError::new(Code::BackupKeyMismatch, detail));
            }
        }
        Ok(())
    }

    /// Repeats the request while it fails, because the link to a node that has just restarted may
    /// still be waiting to reconnect. Such a node is the most likely one to have other keys.
    async fn ask_about_key(self, node: NodeId, request: &Request) -> Result<Report, Failure> {
        let deadline = Instant::now() + KEY_CHECK_TIMEOUT;
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            match self.send(node, request.clone(), left).await {
                Err(_) if Instant::now() + KEY_CHECK_PAUSE < deadline => {
                    sleep(KEY_CHECK_PAUSE).await;
                }
                response => return response,
            }
        }
    }

    /// Checks that the other nodes can use a target, and see the plan of `backup` in it.
    ///
    /// A node that does not respond is left out of the job.
    pub(super) async fn probe(self, url: &TargetUrl, backup: Option<&BackupId>) -> Result<()> {
        let Some(view) = self.0.backend.node.view() else {
            return Ok(());
        };
        let healthy = self.healthy().await;
        let active = view.nodes().iter().filter(|node| node.state.is_active());
        let nodes = active.map(|node| node.id);
        let nodes = nodes.filter(|node| *node != self.me() && healthy.contains(node));
        let probes = nodes.map(|node| async move {
            let probe = Request::Probe {
                url: url.to_string(),
                backup: backup.map(BackupId::to_string),
            };
            (
                node,
                self.send(node, probe, PROMPT_TIMEOUT + PROBE_MARGIN).await,
            )
        });
        for (node, report) in join_all(probes).await {
            let (code, cause) = match report {
                Ok(Report::Failed {
                    cause,
                    is_transient: true,
                }) => (Code::BackupTargetUnavailable, cause),
                Ok(Report::Failed { cause, .. }) => (Code::BackupTargetRefused, cause),
                Ok(_) | Err(_) => continue,
            };
            return Err(ServiceError::new(code, self.attribute(node, cause)));
        }
        Ok(())
    }
}
