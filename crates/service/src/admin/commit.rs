//! Commits a topology command, and waits for it to become visible.
//!
//! [`change_metadata`] changes namespaces, tokens and the trash on either kind of node. [`commit`] is its path
//! through the metadata Raft group, which also takes the commands that only a cluster has.
//!
//! Members apply a committed command asynchronously. Without the waits in this module, a client's
//! next request could reach a node that does not know about the change yet.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ringwood_api::error::{Code, Outcome};
use ringwood_control::topology::{self, Command, Topology};
use ringwood_node::{Cluster, CommandBuilder, Namespace, NodeError};
use ringwood_types::{Epoch, NodeId};
use tokio::time::{Instant, sleep};

use super::snapshot::ClusterSnapshot;
use crate::backend::Backend;
use crate::context::RequestContext;
use crate::error::{Result, ServiceError};

const LOCAL_POLL_INTERVAL: Duration = Duration::from_millis(2);
const PEER_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long to wait for the other nodes to apply a change.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(1);

/// A change that this node has applied, unless its deadline expired first.
pub struct Committed {
    /// The epoch of the change in a cluster, or `None` on a standalone node.
    pub epoch: Option<Epoch>,
    /// On a standalone node, the namespace as its creation or update has left it.
    pub namespace: Option<Arc<Namespace>>,
}

impl Committed {
    /// Waits until all healthy members have applied the change, for at most one second.
    pub async fn wait_for_peers(&self, backend: &Backend) {
        if let Some(epoch) = self.epoch {
            wait_for_peers(backend, epoch).await;
        }
    }
}

/// Builds a command from the current topology, and commits it on a standalone node or in the cluster. The
/// commit gets the whole timeout of the request.
///
/// # Errors
/// The errors of `build`, the refusal of the command, `CLUSTER_UNDECIDED`, or the errors of a write.
pub async fn change_metadata(
    backend: &Backend,
    context: &RequestContext<'_>,
    build: impl FnOnce(CommandBuilder<'_>) -> Result<Command, NodeError> + Send + 'static,
) -> Result<Committed> {
    let context = RequestContext {
        deadline: context.deadline.restarted(),
        ..*context
    };
    let Some(member) = backend.member() else {
        let node = backend.node.clone();
        let work = move || node.commit_locally(build);
        return Ok(Committed {
            epoch: None,
            namespace: backend.run_blocking(&context.deadline, work).await?,
        });
    };
    let stopping = || ServiceError::new(Code::Unavailable, "this node is stopping");
    let command = member.inspect(move |cluster: &Cluster| build(cluster.commands()));
    let command = command.await.ok_or_else(stopping)??;
    let applied = commit(backend, &context, command).await??;
    Ok(Committed {
        epoch: Some(applied.epoch),
        namespace: None,
    })
}

/// Commits `command` in the cluster, then waits until this node has applied it or the deadline expires.
///
/// # Errors
/// `NODE_ALONE` on a standalone node. `CLUSTER_UNDECIDED` if the command was not committed in
/// time; it may still be committed later.
pub async fn commit(
    backend: &Backend,
    context: &RequestContext<'_>,
    command: Command,
) -> Result<topology::Outcome> {
    let member = backend.member().ok_or_else(|| {
        let detail = "this node is standalone; start it with --peer-listen to form a cluster that other nodes can join";
        ServiceError::new(Code::NodeAlone, detail)
    })?;
    let (id, principal) = (context.request_id, context.principal().name());
    tracing::debug!(id, ?principal, "proposing a topology change");
    let until = context.deadline.expires_at();
    let timeout = until.saturating_duration_since(Instant::now());
    let outcome = member.propose(command, timeout).await.ok_or_else(|| {
        let detail = "a majority of the metadata voters did not respond in time; the change may \
                      still be committed, so check the cluster before you retry";
        ServiceError::new(Code::ClusterUndecided, detail).with_outcome(Outcome::Unknown)
    })?;
    if let Ok(applied) = outcome {
        let is_applied = || {
            backend
                .node
                .view()
                .is_some_and(|view| view.epoch() >= applied.epoch)
        };
        while !is_applied() && Instant::now() < until {
            sleep(LOCAL_POLL_INTERVAL).await;
        }
    }
    Ok(outcome)
}

/// Waits until all healthy nodes have applied `epoch`, for at most one second. Returns the
/// nodes that have confirmed it.
pub async fn wait_for_peers(backend: &Backend, epoch: Epoch) -> BTreeSet<NodeId> {
    wait_until_applied(backend, &|_| Some(epoch)).await
}

/// Waits until all healthy nodes know a namespace that another request has created, or for
/// [`PROPAGATION_TIMEOUT`].
pub(super) async fn wait_for_namespace(backend: &Backend, name: &str) {
    wait_until_applied(backend, &|topology| {
        let mut namespaces = topology.namespaces().iter();
        (namespaces.any(|one| one.name == name)).then(|| topology.epoch())
    })
    .await;
}

/// Waits until `epoch_of` finds the change in this node's topology, and then until all healthy nodes
/// have applied the epoch that it returned. Returns the nodes that have confirmed it.
async fn wait_until_applied(
    backend: &Backend,
    epoch_of: &(dyn Fn(&Topology) -> Option<Epoch> + Sync),
) -> BTreeSet<NodeId> {
    let until = Instant::now() + PROPAGATION_TIMEOUT;
    let (mut goal, mut confirmed) = (None, BTreeSet::new());
    while Instant::now() < until {
        let Ok(snapshot) = ClusterSnapshot::take(backend).await else {
            break;
        };
        goal = goal.or_else(|| epoch_of(&snapshot.topology));
        if let Some(goal) = goal {
            let reports = snapshot.reports(backend).await;
            // A node without a report may be slow. A node without an epoch serves no requests.
            let applied = (reports.into_iter())
                .filter(|(_, report)| report.epoch.is_none_or(|epoch| epoch >= goal));
            confirmed.extend(applied.map(|(node, _)| node));
            if snapshot
                .healthy_nodes()
                .all(|node| confirmed.contains(&node))
            {
                break;
            }
        }
        sleep(PEER_POLL_INTERVAL).await;
    }
    confirmed
}
