//! Cluster membership at run time: joining a cluster, and the tasks that keep a node in it.
//!
//! [`Joining`] binds the peer port, joins a cluster if necessary, and starts the tasks. It returns
//! a [`Member`], the handle through which the rest of the program reaches the cluster.
//!
//! - `cluster_task` owns the [`Cluster`] state machine and is the host of its effects.
//! - `task_driver` runs the effects that wait for the disk or a peer.
//! - `anti_entropy` applies delivered hints and runs the tasks of ownerless writes.
//! - `shipping` replicates writes between regions.
//! - `topology_applier` applies committed topologies to the node.
//! - `rpc_handler` serves the requests of other nodes.
//! - `reports` polls other nodes for their status and quota usage.
//! - `versions` asks them for their protocol versions.
//!
//! # Invariants
//! - `join-1`: a member serves no data request before it knows the cluster's topology, so it never
//!   acts as a sole replica by mistake.
//! - `join-2`: topologies reach the node in commit order, and the node reports an epoch as applied
//!   only after it has applied it.

mod anti_entropy;
mod cluster_task;
mod command;
mod join;
mod recorded_address;
mod reports;
mod rpc_handler;
mod shipping;
mod task_driver;
mod topology_applier;
mod versions;

use std::sync::Arc;
use std::time::Duration;

use ringwood_control::topology::{Command, Outcome};
use ringwood_node::{Cluster, HintDelivery, Node, StopReason};
use ringwood_protocol::Time;
use ringwood_types::NodeId;
use tokio::sync::{Mutex, mpsc, oneshot, watch};
use tokio::time::{Instant, timeout};

use crate::network::AllowList;
use crate::peer::Peers;

pub use join::{JoinError, Joining, MemberConfig, Rebuild};

use command::{BackupCall, ClusterCommand};

/// Interval between warnings while a member waits for its first topology.
const TOPOLOGY_WARNING_INTERVAL: Duration = Duration::from_secs(30);

/// A handle to this node's cluster task and peers. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Member {
    node: Node,
    commands: mpsc::UnboundedSender<ClusterCommand>,
    peers: Arc<Peers>,
    /// The allow-list of the peer port, for its metric.
    pub allow_from: AllowList,
    /// The setting for the planner of merges.
    pub(crate) merge_after: Option<Duration>,
    stopped: watch::Receiver<Option<StopReason>>,
    /// Becomes true once the node has applied a topology that includes it.
    has_topology: watch::Receiver<bool>,
    /// The origin of the [`Time`] values that the cluster state machine uses.
    started: Instant,
    backup_requests: Arc<Mutex<mpsc::UnboundedReceiver<BackupCall>>>,
}

impl Member {
    /// Commits a command through the metadata Raft group. Returns `None` if the outcome is not
    /// known in time; the command may still be applied later.
    pub async fn propose(&self, command: Command, within: Duration) -> Option<Outcome> {
        let (answer, answered) = oneshot::channel();
        let propose = ClusterCommand::Propose {
            command,
            within,
            answer,
        };
        self.commands.send(propose).ok()?;
        answered.await.ok().flatten()
    }

    /// Runs a function on the cluster task with read access to its state. Returns `None` if the
    /// task has stopped.
    pub async fn inspect<T: Send + 'static>(
        &self,
        look: impl FnOnce(&Cluster) -> T + Send + 'static,
    ) -> Option<T> {
        let (answer, answered) = oneshot::channel();
        let look = move |cluster: &Cluster| {
            // The caller may have stopped waiting.
            let _ = answer.send(look(cluster));
        };
        self.commands
            .send(ClusterCommand::Inspect(Box::new(look)))
            .ok()?;
        answered.await.ok()
    }

    /// Delivers hints to a node, which may be this one. Returns whether the node accepted them.
    pub async fn deliver_hints(&self, to: NodeId, hints: HintDelivery, until: Instant) -> bool {
        let taken = match to == self.node.identity().node {
            true => anti_entropy::apply_hints(&self.node, &self.commands, hints).await,
            false => self.peers.call(to, &hints, until).await.ok(),
        };
        taken.is_some_and(|taken| taken.taken.is_some())
    }

    /// Waits for the next backup request of another node. Returns `None` once the node stops.
    pub async fn next_backup_request(&self) -> Option<BackupCall> {
        self.backup_requests.lock().await.recv().await
    }

    /// Returns the current time on the cluster state machine's monotonic clock.
    pub fn time(&self) -> Time {
        Time::ZERO.after(self.started.elapsed())
    }

    /// Returns the RPC client for the other nodes.
    #[must_use]
    pub fn peers(&self) -> &Arc<Peers> {
        &self.peers
    }

    /// Waits until this node has applied a topology that includes it. Logs a warning every 30
    /// seconds.
    pub async fn wait_for_topology(&self) {
        let mut has_topology = self.has_topology.clone();
        while timeout(
            TOPOLOGY_WARNING_INTERVAL,
            has_topology.wait_for(|has_topology| *has_topology),
        )
        .await
        .is_err()
        {
            tracing::warn!(
                waited = ?self.started.elapsed(),
                "this node has not been able to contact its cluster and cannot serve requests yet; \
            check that another member is running and reachable"
            );
        }
    }

    /// Waits until this node must stop serving, and returns the reason.
    pub async fn stopped(&self) -> StopReason {
        let mut stopped = self.stopped.clone();
        let why = stopped.wait_for(Option::is_some).await;
        match why.map(|why| *why) {
            Ok(Some(why)) => why,
            // The cluster task ended without a reason, so the program is already shutting down.
            _ => std::future::pending().await,
        }
    }
}
