//! [`Admin`], the entry point of the administrative operations.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use ringwood_service::Service;
use ringwood_service::backup::job_context;
use ringwood_service::internals::{Backend, Gate, Internals};

use crate::backup::{BackupRuntime, Backups};
use crate::cluster::{ClusterControl, ClusterView, LatestPlan, Stopping, SyncProbe};
use crate::encryption::{Encryption, follow_key_file};
use crate::findings::{Findings, answer_peers};
use crate::maintenance::{Maintenance, MaintenanceSlot};
use crate::mode_change::ModeChanges;
use crate::operations::Guarded;
use crate::protections::Waivers;
use crate::status::{Status, observe_events};
use crate::tokens::Tokens;

/// The administration of one node. Each accessor returns one group of operations, behind the gate.
pub struct Admin {
    backend: Arc<Backend>,
    gate: Arc<Gate>,
    backups: BackupRuntime,
    latest_plan: LatestPlan,
    maintenance_slot: MaintenanceSlot,
    sync_probe: SyncProbe,
}

impl Admin {
    /// Creates the administration of the node that `service` serves. A node must have only one.
    #[must_use]
    pub fn new(service: &Service) -> Self {
        #[expect(
            clippy::disallowed_methods,
            reason = "the accessors guard every handle"
        )]
        let Internals {
            backend,
            gate,
            ledger,
        } = service.internals();
        Self {
            backups: BackupRuntime::new(Arc::clone(&backend), ledger),
            backend,
            gate,
            latest_plan: LatestPlan::default(),
            maintenance_slot: MaintenanceSlot::default(),
            sync_probe: SyncProbe::default(),
        }
    }

    /// Runs the backup jobs, records events, reports findings to peers and follows the key file.
    /// The future never completes;
    /// drop it to stop the work.
    pub fn run_jobs(&self) -> BoxFuture<'_, ()> {
        let backups = move || async move {
            let backups = Backups::new(&self.backups);
            backups.status(&job_context()).await.ok()
        };
        Box::pin(async move {
            tokio::join!(
                observe_events(&self.backend, backups),
                self.backups.run(),
                answer_peers(&self.backend, &self.gate),
                follow_key_file(&self.backend)
            );
        })
    }

    /// Returns the operations on issued tokens.
    #[must_use]
    pub fn tokens(&self) -> Guarded<'_, Tokens<'_>> {
        let enforced = self.gate.authenticator().is_enforced();
        Guarded::new(&self.gate, Tokens::new(&self.backend, enforced))
    }

    /// Returns the operations that report the state of the cluster.
    #[must_use]
    pub fn cluster_view(&self) -> Guarded<'_, ClusterView<'_>> {
        Guarded::new(&self.gate, ClusterView::new(&self.backend))
    }

    /// Returns the operations that change the cluster.
    #[must_use]
    pub fn cluster_control(&self) -> Guarded<'_, ClusterControl<'_>> {
        Guarded::new(
            &self.gate,
            ClusterControl::new(&self.backend, &self.latest_plan, &self.backups.ledger),
        )
    }

    /// Returns the operation that waives protections.
    #[must_use]
    pub fn waivers(&self) -> Guarded<'_, Waivers<'_>> {
        let backend = &self.backend;
        Guarded::new(&self.gate, Waivers { backend })
    }

    /// Returns the operations around the planned stop of a node.
    #[must_use]
    pub fn stopping(&self) -> Guarded<'_, Stopping<'_>> {
        let stopping = Stopping {
            backend: &self.backend,
            probe: &self.sync_probe,
        };
        Guarded::new(&self.gate, stopping)
    }

    /// Returns the operations that verify and copy this node's store.
    #[must_use]
    pub fn maintenance(&self) -> Guarded<'_, Maintenance<'_>> {
        Guarded::new(
            &self.gate,
            Maintenance::new(&self.backend, &self.maintenance_slot),
        )
    }

    /// Returns the operations that rotate this node's keys.
    #[must_use]
    pub fn encryption(&self) -> Guarded<'_, Encryption<'_>> {
        Guarded::new(&self.gate, Encryption::new(&self.backend))
    }

    /// Returns the operations that back up and restore the cluster.
    #[must_use]
    pub fn backups(&self) -> Guarded<'_, Backups<'_>> {
        Guarded::new(&self.gate, Backups::new(&self.backups))
    }

    /// Returns the operations that change the mode of a namespace.
    #[must_use]
    pub fn mode_changes(&self) -> Guarded<'_, ModeChanges<'_>> {
        let changes = ModeChanges {
            backend: &self.backend,
            backups: &self.backups,
        };
        Guarded::new(&self.gate, changes)
    }

    /// Returns the operation that lists the conditions that need an operator.
    #[must_use]
    pub fn findings(&self) -> Guarded<'_, Findings<'_>> {
        let findings = Findings {
            backend: &self.backend,
            backups: Backups::new(&self.backups),
        };
        Guarded::new(&self.gate, findings)
    }

    /// Returns the operations that report this node's health and metrics.
    #[must_use]
    pub fn status(&self) -> Guarded<'_, Status<'_>> {
        Guarded::new(&self.gate, Status::new(&self.backend))
    }
}
