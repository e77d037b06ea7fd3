//! Reports on this node: its state and limits, its readiness, and its metrics. The reports on
//! hot keys, slow requests, history, events and quotas also ask the other nodes.

mod cluster_metrics;
mod diagnostics;
mod history;
mod hot_keys;
mod observer;
pub(crate) mod quotas;
mod shard_metrics;
mod sizes;
mod slow_requests;
mod trash;

use std::sync::atomic::Ordering::Relaxed;

use ringwood_api::error::Code;
use ringwood_api::json::{
    CheckpointState, ConfigReply, EventsReply, HistoryReply, HotKeysReply, LimitsReply, NodeReply,
    NodeState, NodeStatsReply, QuotasReply,
};
use ringwood_node::NodeError;
use ringwood_service::admin::ClusterSnapshot;
use ringwood_service::internals::Backend;
use ringwood_service::network::Port;
use ringwood_service::telemetry::{Page, engine_metrics};
use ringwood_service::{RequestContext, Result, ServiceError};

use crate::cluster::regions;
use crate::encryption;

pub(crate) use observer::observe_events;
pub(crate) use sizes::estimate as estimate_sizes;

/// The operations that report this node's health and metrics.
#[derive(Clone, Copy)]
pub struct Status<'a> {
    backend: &'a Backend,
}

impl<'a> Status<'a> {
    pub(crate) fn new(backend: &'a Backend) -> Self {
        Self { backend }
    }

    /// Returns the identity, state and limits of this node.
    #[must_use]
    pub fn node(self, _context: &RequestContext<'_>) -> NodeReply {
        let (node, limits) = (&self.backend.node, &self.backend.admission.limits);
        let (state, state_since) = self.backend.state();
        let data_dir = node.data_dir();
        let checkpoint = node.engine().checkpoint_progress();
        NodeReply {
            node: node.identity().node.to_string(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            // An absolute path is usable by other processes on the machine.
            data_dir: std::path::absolute(data_dir).unwrap_or_else(|_| data_dir.to_owned()),
            state,
            state_since,
            failure: node.engine().failure().map(|failure| failure.to_string()),
            started_at: self.backend.started_at(),
            resp_port: self.backend.resp_address().map(|address| address.port()),
            limits: LimitsReply {
                page_items: node.page_entries_max(),
                batch_items: node.batch_items_max(),
                batch_len: limits.batch_len,
                value_len: limits.value_len,
                object_len: limits.streamed_len_max(),
            },
            encryption: encryption::describe(self.backend),
            checkpoint: checkpoint.map(|progress| CheckpointState {
                tables: progress.tables,
                tables_done: progress.tables_done,
                bytes: progress.bytes,
                bytes_done: progress.bytes_done,
            }),
        }
    }

    /// Checks whether a load balancer should send requests to this node, and returns its state.
    ///
    /// A node with a full disk is ready. Taking it out of service would also stop the deletes that
    /// free its disk.
    ///
    /// # Errors
    /// `STORE_FAILED` after a disk failure. `UNAVAILABLE` while the node is starting, leaving, in
    /// maintenance or stopping, while its disk hangs, and while its Redis listener is cut off.
    pub async fn readiness(self, _context: &RequestContext<'_>) -> Result<NodeState> {
        match self.backend.state().0 {
            NodeState::Ready | NodeState::DiskFull
                if self.backend.is_driver_blocked.load(Relaxed) =>
            {
                let detail = "the strong namespaces of this node do not respond; check its disk";
                Err(ServiceError::new(Code::Unavailable, detail))
            }
            NodeState::Ready | NodeState::DiskFull if self.backend.is_cut_off.load(Relaxed) => {
                let detail = "this node reaches no quorum; check the other nodes and the network";
                Err(ServiceError::new(Code::Unavailable, detail))
            }
            NodeState::Ready | NodeState::DiskFull if self.backend.is_leaving() => {
                let detail = "this node is leaving the cluster; use another node";
                Err(ServiceError::new(Code::Unavailable, detail))
            }
            NodeState::Ready | NodeState::DiskFull if self.backend.node.is_in_maintenance() => {
                let detail = "this node is in maintenance; use another node";
                Err(ServiceError::new(Code::Unavailable, detail))
            }
            state @ (NodeState::Ready | NodeState::DiskFull) => Ok(state),
            NodeState::Failed => {
                let failure = self.backend.node.engine().failure();
                let detail = failure.map(|failure| failure.to_string());
                Err(ServiceError::new(
                    Code::StoreFailed,
                    detail.unwrap_or_default(),
                ))
            }
            NodeState::DiskHung => Err(ServiceError::new(
                Code::Unavailable,
                "the disk of this node hangs; use another node until the disk responds",
            )),
            NodeState::Waiting => {
                let snapshot = ClusterSnapshot::take(self.backend).await.ok();
                Err(match snapshot.as_ref().and_then(waiting_reason) {
                    Some(reason) => ServiceError::new(Code::Unavailable, reason),
                    None => NodeError::NoView.into(),
                })
            }
            NodeState::Stopping | NodeState::Unknown => Err(ServiceError::new(
                Code::Unavailable,
                "the server is stopping",
            )),
        }
    }

    /// Lists the keys that receive the most requests in the whole cluster: `limit` keys, or 20.
    ///
    /// # Errors
    /// `PARAMETER_INVALID` if `limit` is not from 1 to 100. `UNAVAILABLE` if this node has not
    /// received the topology yet, or has left the cluster.
    pub async fn hot_keys(
        self,
        _context: &RequestContext<'_>,
        limit: Option<usize>,
    ) -> Result<HotKeysReply> {
        hot_keys::hot_keys(self.backend, limit).await
    }

    /// Returns the load of the last `seconds`, or of ten minutes, in the whole cluster or on one `node`.
    ///
    /// # Errors
    /// `PARAMETER_INVALID` if `seconds` is not from 1 to 600, `NODE_NOT_FOUND`, or `UNAVAILABLE` if this
    /// node has no topology.
    pub async fn history(
        self,
        _context: &RequestContext<'_>,
        node: Option<&str>,
        seconds: Option<u64>,
    ) -> Result<HistoryReply> {
        history::history(self.backend, node, seconds).await
    }

    /// Returns the work of `node`, or of this node, in the last `seconds`, up to ten minutes.
    ///
    /// # Errors
    /// `NODE_NOT_FOUND`, or `UNAVAILABLE` if this node has no topology.
    pub async fn node_stats(
        self,
        _context: &RequestContext<'_>,
        node: Option<&str>,
        seconds: Option<u64>,
    ) -> Result<NodeStatsReply> {
        diagnostics::node_stats(self.backend, node, seconds).await
    }

    /// Lists the latest `limit` events, or 100, of the whole cluster or of one `node`.
    ///
    /// # Errors
    /// `NODE_NOT_FOUND`, or `UNAVAILABLE` if this node has no topology.
    pub async fn events(
        self,
        _context: &RequestContext<'_>,
        node: Option<&str>,
        limit: Option<usize>,
    ) -> Result<EventsReply> {
        diagnostics::events(self.backend, node, limit).await
    }

    /// Returns the configuration with which this node was started.
    ///
    /// # Errors
    /// None. The list is empty if the program has not supplied one.
    pub async fn config(self, _context: &RequestContext<'_>) -> Result<ConfigReply> {
        Ok(self.backend.config.get().cloned().unwrap_or_default())
    }

    /// Lists the namespaces that have a quota, with its use in the whole cluster.
    ///
    /// # Errors
    /// `UNAVAILABLE` if this node has no topology.
    pub async fn quotas(self, _context: &RequestContext<'_>) -> Result<QuotasReply> {
        quotas::quotas(self.backend).await
    }

    /// Appends the metrics of the service, the engine and the cluster to `page`.
    pub async fn render_metrics(self, _context: &RequestContext<'_>, page: &mut Page) {
        let backend = self.backend;
        page.single(
            "ringwood_http_requests_at_work",
            "gauge",
            "Requests in flight, not counting reads that were served directly from memory.",
            backend.admission.in_flight(),
        );
        backend.replication.render(page);
        page.single(
            "ringwood_start_time_seconds",
            "gauge",
            "Start time of the server, in seconds since the Unix epoch.",
            backend.started_at() / 1000,
        );
        let peer_tls = backend.member().and_then(|member| member.peers().tls());
        ringwood_service::tls::render_metrics(backend.client_tls.get(), peer_tls, page);
        if let Some(tls) = backend.client_tls.get() {
            ringwood_service::tls::render_ambiguous_tokens(tls, &backend.node, page);
        }
        let engine = backend.disk_monitor().statistics().await;
        engine_metrics::render(&backend.node, &engine, page);
        if let Some(member) = backend.member() {
            member.allow_from.render(Port::Peers, page);
        }
        encryption::render_metrics(backend, page);
        cluster_metrics::render_routing(&backend.node, page);
        quotas::render_metrics(&backend.node, page);
        crate::standbys::render_metrics(backend, page).await;
        // A node that has left its cluster still reports the metrics above.
        if let Ok(snapshot) = ClusterSnapshot::take(backend).await {
            cluster_metrics::render(&backend.node, &engine, &snapshot, page);
            trash::render_metrics(&backend.node, &snapshot.topology, page);
            regions::render_metrics(&backend.node, &snapshot, page);
            shard_metrics::render(backend, &snapshot.topology, page).await;
        }
    }
}

/// Explains why a node that has started does not serve data yet, if the reason is known.
fn waiting_reason(snapshot: &ClusterSnapshot) -> Option<String> {
    const NO_LEADER: &str = "this node cannot register its start, because it knows of no metadata leader; \
                             start a majority of the voting nodes";
    match &snapshot.startup_blocker {
        Some(blocker) => {
            Some(snapshot.with_names(&format!("this node is not serving yet: {blocker}")))
        }
        None => snapshot.leader.is_none().then(|| NO_LEADER.to_owned()),
    }
}
