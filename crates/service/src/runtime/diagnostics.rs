//! The recent work, the events and the amount of data of a node, and the RPC that reports them.
//!
//! The report is the JSON of the HTTP API. Nodes only pass it on to operators, so a later release can
//! add series and kinds of events without a new message.
//!
//! # Format
//! ```text
//! DiagnosticsRequest  1 stats: seconds varint | 2 events: limit varint, optional node name
//!                     | 3 sizes: namespace names, ascending partitions
//!                     | 4 etcd URL | 5 findings
//!                     | 9 shortage of space, whose report is a boolean
//! DiagnosticsReport   bytes: a `NodeStats`, a list of `EventRow`, a list of `SizeSample`, an optional URL
//!                     or an optional list of `Finding`, as JSON
//! ```

mod namespace_metrics;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use futures_util::future::join_all;
use ringwood_api::json::{Finding, PeerLoad};
use ringwood_env::{Clock, SystemClock};
use ringwood_node::{Node, SizeSample};
use ringwood_types::{NodeId, PartitionId};
use ringwood_wire::{Kind, RpcRequest, encoded_variants};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use super::disk_threads::DiskThreads;
use super::faults::FaultsRequest;
use crate::peer::Peers;
use crate::telemetry::events::EventLog;
use crate::telemetry::history::NodeHistory;
use namespace_metrics::NamespaceMetrics;

const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
const SIZES_TIMEOUT: Duration = Duration::from_secs(5);
/// The most records that a request for sizes reads in one namespace, and in all namespaces together.
const NAMESPACE_RECORDS_MAX: usize = 20_000;
const REQUEST_RECORDS_MAX: usize = 200_000;

/// The records that a node keeps for operators.
#[derive(Default)]
pub struct Diagnostics {
    pub(crate) namespaces: NamespaceMetrics,
    pub(crate) history: NodeHistory,
    pub events: EventLog,
    etcd_urls: Mutex<BTreeMap<NodeId, Option<String>>>,
    /// Passes the requests for findings to the layer that derives them.
    pub findings: OnceLock<mpsc::Sender<oneshot::Sender<Vec<Finding>>>>,
}

/// A request for some of those records.
#[derive(Clone, Debug)]
pub enum DiagnosticsRequest {
    /// Asks for the recent statistics of the node, and probes its peers.
    Stats {
        /// The length of the period to report.
        seconds: u64,
    },
    /// Asks for the newest events.
    Events {
        /// The maximum number of events.
        limit: u64,
        /// Selects the events about the node with this name.
        node: Option<String>,
    },
    /// Asks for samples of the sizes of namespaces.
    Sizes {
        /// The names of the namespaces.
        namespaces: Vec<String>,
        /// The partitions to sample.
        partitions: Vec<PartitionId>,
    },
    /// Asks for the URL of the node's etcd listener.
    EtcdUrl,
    /// Asks whether the node [lacks room for the trash](Node::lacks_room_for_trash).
    TrashRoom,
    /// Asks for the findings that only the node itself can make.
    Findings,
}

encoded_variants!(DiagnosticsRequest {
    1 => Stats { seconds },
    2 => Events { limit, node },
    3 => Sizes { namespaces, partitions },
    4 => EtcdUrl {},
    9 => TrashRoom {},
    5 => Findings {},
});

impl RpcRequest for DiagnosticsRequest {
    type Answer = Box<[u8]>;
    const KIND: Kind = Kind::DiagnosticsRequest;
    const ANSWER: Kind = Kind::DiagnosticsReport;
}

impl Diagnostics {
    /// Returns the latest known URL of each node's etcd listener. It is `None` for a peer without one.
    pub(crate) fn etcd_urls(&self) -> MutexGuard<'_, BTreeMap<NodeId, Option<String>>> {
        self.etcd_urls
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the report. A standalone node has no `peers`.
    pub async fn answer(
        &self,
        request: &DiagnosticsRequest,
        node: &Node,
        peers: Option<&Peers>,
        disk: &DiskThreads,
    ) -> Box<[u8]> {
        let json = match request {
            DiagnosticsRequest::Stats { seconds } => {
                let mut stats = self.history.report(*seconds, SystemClock.wall());
                let mut probes = Vec::new();
                for row in &mut stats.peers {
                    probes.push(probe(node, peers, row));
                }
                join_all(probes).await;
                serde_json::to_vec(&stats)
            }
            DiagnosticsRequest::Sizes {
                namespaces,
                partitions,
            } => {
                let (node, names, partitions) =
                    (node.clone(), namespaces.clone(), partitions.clone());
                let work = move || sample_sizes(&node, &names, &partitions);
                let samples = disk.run(Instant::now() + SIZES_TIMEOUT, work).await;
                serde_json::to_vec(&samples.unwrap_or_default())
            }
            DiagnosticsRequest::TrashRoom => {
                let node = node.clone();
                let work = move || node.lacks_room_for_trash();
                let is_short = disk.run(Instant::now() + PROBE_TIMEOUT, work).await;
                serde_json::to_vec(&is_short.unwrap_or_default())
            }
            DiagnosticsRequest::EtcdUrl => {
                serde_json::to_vec(&self.etcd_urls().get(&node.identity().node))
            }
            DiagnosticsRequest::Findings => {
                let (reply, replied) = oneshot::channel();
                // If the request cannot be queued, dropping it ends the wait.
                drop(self.findings.get().map(move |queue| queue.try_send(reply)));
                serde_json::to_vec(&replied.await.ok())
            }
            DiagnosticsRequest::Events { limit, node } => {
                let limit = usize::try_from(*limit).unwrap_or(usize::MAX);
                serde_json::to_vec(&self.events.latest(limit, node.as_deref()))
            }
        };
        json.expect("the bodies of the API are serializable").into()
    }
}

/// Returns one sample for each name. The sample of a namespace that cannot be read has no parts.
fn sample_sizes(node: &Node, names: &[String], partitions: &[PartitionId]) -> Vec<SizeSample> {
    let budget = (REQUEST_RECORDS_MAX / names.len().max(1)).min(NAMESPACE_RECORDS_MAX);
    let sample = |name: &String| {
        let hidden = node.namespace_admin().hidden(name);
        let namespace = hidden.map_or_else(|| node.in_namespace(name, Arc::clone), Ok)?;
        // Only the large values of a strong namespace are stored in partitions.
        let chunks = namespace
            .chunks()
            .filter(|_| namespace.policy().is_strong());
        node.sample_size(chunks.unwrap_or(&namespace), partitions, budget)
    };
    names
        .iter()
        .map(sample)
        .map(Result::unwrap_or_default)
        .collect()
}

/// Measures the round trip to a peer with a request that needs no disk. Replica requests alone would
/// show nothing in an idle cluster, or in one with only strong namespaces.
async fn probe(node: &Node, peers: Option<&Peers>, row: &mut PeerLoad) -> Option<()> {
    let view = node.view()?;
    let peer = (view.nodes().iter()).find(|one| one.name == row.name && one.state.is_active())?;
    let began = Instant::now();
    peers?
        .call(peer.id, &FaultsRequest, began + PROBE_TIMEOUT)
        .await
        .ok()?;
    row.round_trip_seconds = Some(began.elapsed().as_secs_f64());
    Some(())
}
