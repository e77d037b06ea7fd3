//! The operations of a change of mode. This module counts the space for the copy, and the service does the rest.

use std::sync::Arc;

use ringwood_api::json::{ModeBody, ModeReply, NamespaceReply, SwapBody};
use ringwood_node::Policy;
use ringwood_service::ModePlan;
use ringwood_service::admin::{ClusterSnapshot, Namespaces};
use ringwood_service::internals::Backend;
use ringwood_service::{RequestContext, Result};

use crate::backup::BackupRuntime;
use crate::status::estimate_sizes;

/// The operations that change the mode of a namespace.
#[derive(Clone, Copy)]
pub struct ModeChanges<'a> {
    pub(crate) backend: &'a Backend,
    pub(crate) backups: &'a BackupRuntime,
}

impl ModeChanges<'_> {
    /// Creates or finds the copy that a change of mode fills.
    ///
    /// # Errors
    /// Those of [`Namespaces::plan_mode_change`] and [`Namespaces::begin_mode_change`], or `DISK_FULL` if a node
    /// has no room for the copy.
    pub async fn prepare(
        self,
        context: &RequestContext<'_>,
        name: &str,
        body: &ModeBody,
    ) -> Result<ModeReply> {
        let namespaces = Namespaces::new(self.backend);
        let plan = namespaces.plan_mode_change(context, &self.backups.ledger, name, body);
        let plan = plan.await?;
        // A dry run beside an existing copy only asks for running jobs, and may do so every second.
        if !body.dry_run || plan.copy.is_none() {
            self.check_space(&plan).await?;
        }
        if !body.dry_run {
            namespaces.begin_mode_change(context, &plan).await?;
        }
        Ok(plan.reply)
    }

    /// Runs [`Namespaces::swap`].
    ///
    /// # Errors
    /// Those of that method.
    pub async fn swap(
        self,
        context: &RequestContext<'_>,
        name: &str,
        body: &SwapBody,
    ) -> Result<NamespaceReply<Policy>> {
        let namespaces = Namespaces::new(self.backend);
        namespaces
            .swap(context, &self.backups.ledger, name, body)
            .await
    }

    /// Checks that the nodes have room for the keys that the copy lacks, at their size before compression.
    async fn check_space(self, plan: &ModePlan) -> Result<()> {
        let snapshot = ClusterSnapshot::take(self.backend).await?;
        let both = Vec::from_iter([&plan.source].into_iter().chain(&plan.copy).map(Arc::clone));
        let sizes = estimate_sizes(self.backend, &snapshot, &both).await;
        let bytes_of = |name: &str| {
            let size = sizes.iter().find(|size| size.namespace == name);
            size.map_or(0, |size| size.bytes)
        };
        let missing = bytes_of(plan.source.name()).saturating_sub(bytes_of(&plan.reply.copy));
        let advice =
            "A change of mode keeps the namespace until its copy is complete, so add space first";
        self.backups.check_space(missing, advice).await
    }
}
