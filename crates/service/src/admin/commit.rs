//! Commits a topology command through the metadata Raft group and waits for it to become visible.
//!
//! Nodes apply a committed command asynchronously. Without the waits in this module, a client's
//! next request could reach a node that does not know about the change yet.

use std::time::Duration;

use ringwood_api::error::{Code, Outcome};
use ringwood_protocol::topology::{self, Command};
use ringwood_types::Epoch;
use tokio::time::{Instant, sleep};

use super::snapshot::ClusterSnapshot;
use crate::backend::Backend;
use crate::context::RequestContext;
use crate::error::{Result, ServiceError};

const LOCAL_POLL_INTERVAL: Duration = Duration::from_millis(2);
const PEER_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long to wait for the other nodes to apply a change.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(1);

/// Commits `command`, then waits until this node has applied it or the deadline expires.
///
/// # Errors
/// `NODE_ALONE` on a standalone node. `CLUSTER_UNDECIDED` if the command was not committed in
/// time; it may still be committed later.
pub(super) async fn commit(
    backend: &Backend,
    context: &RequestContext<'_>,
    command: Command,
) -> Result<topology::Outcome> {
    let member = backend.member().ok_or_else(|| {
        let detail = "this node is standalone; start it with --peer-listen to form a cluster that other nodes can join";
        ServiceError::new(Code::NodeAlone, detail)
    })?;
    let RequestContext {
        principal,
        request_id,
        ..
    } = context;
    tracing::debug!(id = request_id, ?principal, "proposing a topology change");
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

/// Waits until all healthy nodes have applied `epoch`, or for [`PROPAGATION_TIMEOUT`].
pub(super) async fn wait_for_peers(backend: &Backend, epoch: Epoch) {
    let Ok(snapshot) = ClusterSnapshot::take(backend).await else {
        return;
    };
    let until = Instant::now() + PROPAGATION_TIMEOUT;
    while Instant::now() < until {
        let reports = snapshot.reports(backend).await;
        let mut epochs = reports.values().filter_map(|report| report.epoch);
        if epochs.all(|applied| applied >= epoch) {
            return;
        }
        sleep(PEER_POLL_INTERVAL).await;
    }
}
