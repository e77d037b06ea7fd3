//! Applies committed topologies and namespace lists to the node, in commit order.
//!
//! Applying a topology syncs the log, which must not block the cluster task. The task therefore
//! leaves the latest topology here, and a separate task applies it and retries on errors.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use ringwood_node::Node;
use ringwood_protocol::topology::{Namespace, View};
use tokio::sync::{Notify, watch};
use tokio::time::sleep;

use crate::runtime::replication::ReplicationDriver;
use crate::task::spawn_blocking;

/// The pause before a failed attempt to apply a topology is repeated.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The mailbox and state of the task that applies topologies.
pub(super) struct TopologyApplier {
    pub(super) node: Node,
    driver: Arc<ReplicationDriver>,
    /// The update that has not been applied yet. A newer view replaces an older one.
    pending: Mutex<Update>,
    updated: Notify,
    has_topology: watch::Sender<bool>,
}

#[derive(Clone, Default)]
struct Update {
    view: Option<Arc<View>>,
    namespaces: Option<Vec<Namespace>>,
}

impl TopologyApplier {
    pub(super) fn new(node: Node, driver: Arc<ReplicationDriver>) -> Self {
        Self {
            node,
            driver,
            pending: Mutex::default(),
            updated: Notify::new(),
            has_topology: watch::Sender::new(false),
        }
    }

    pub(super) fn submit(&self, view: Arc<View>, namespaces: Option<Vec<Namespace>>) {
        let mut pending = self.pending.lock().unwrap_or_else(PoisonError::into_inner);
        pending.view = Some(view);
        if namespaces.is_some() {
            pending.namespaces = namespaces;
        }
        drop(pending);
        self.updated.notify_one();
    }

    /// Applies updates one at a time, retrying each until it succeeds (INVARIANT join-2).
    pub(super) async fn run(self: Arc<Self>) {
        loop {
            self.updated.notified().await;
            loop {
                let applier = Arc::clone(&self);
                // A panic has already been reported by the panic hook.
                match spawn_blocking(move || applier.apply()).await {
                    Ok(true) | Err(_) => break,
                    Ok(false) => sleep(RETRY_PAUSE).await,
                }
            }
            self.driver.strong.refresh();
        }
    }

    /// Applies the pending update. Returns `false` if it must be retried.
    fn apply(&self) -> bool {
        let mut pending = self.pending.lock().unwrap_or_else(PoisonError::into_inner);
        let Update { view, namespaces } = pending.clone();
        drop(pending);
        let applied = match &namespaces {
            Some(all) => self.node.namespace_admin().adopt(all),
            None => Ok(()),
        };
        let applied = applied.and_then(|()| match &view {
            Some(view) => self.node.placement().set_view(Arc::clone(view)),
            None => Ok(()),
        });
        if let Err(error) = applied {
            tracing::error!(%error, "cannot store the committed topology; retrying");
            return false;
        }
        let me = self.node.identity().node;
        let has_me = |view: &Arc<View>| view.nodes().iter().any(|node| node.id == me);
        // The topology in the join response may predate this node's admission.
        if view.as_ref().is_some_and(has_me) {
            self.has_topology.send_replace(true);
        }
        pending = self.pending.lock().unwrap_or_else(PoisonError::into_inner);
        // Keep an update that arrived in the meantime.
        if pending.view.as_ref().map(|view| view.epoch()) == view.as_ref().map(|view| view.epoch())
        {
            *pending = Update::default();
        }
        true
    }

    /// Returns a flag that becomes true once the node has applied a topology that includes it.
    pub(super) fn has_topology(&self) -> watch::Receiver<bool> {
        self.has_topology.subscribe()
    }
}
