//! The guarded operations on the cluster: its reports, its changes and its backups.

use bytes::Bytes;
use ringwood_api::json::{
    BackupBody, BackupList, BackupStatus, ChangeReply, ClusterReply, JobReply, LeadershipReply,
    MovesReply, NodesReply, PartitionsReply, PlanReply, PruneBody, RegionsReply, RepairReply,
    RestoreBody, RingReply, ScheduleBody, SettingsBody, SettingsReply, ShardsReply,
    VerifyBackupBody, WhereReply,
};
use ringwood_node::DEFAULT_NAMESPACE;

use crate::admin::{ClusterControl, ClusterView};
use crate::auth::{Operation, Target};
use crate::backup::Backups;
use crate::context::RequestContext;
use crate::error::Result;
use crate::gate::Guarded;
use crate::telemetry::Page;

guarded!(ClusterView {
    ClusterGet: fn summary() -> ClusterReply, Target::NONE;
    ClusterNodes: fn nodes() -> NodesReply, Target::NONE;
    ClusterRegions: fn regions() -> RegionsReply, Target::NONE;
    ClusterPartitions: fn partitions() -> PartitionsReply, Target::NONE;
    ClusterShards: fn shards() -> ShardsReply, Target::NONE;
    ClusterMoves: fn moves() -> MovesReply, Target::NONE;
    ClusterSettings: fn settings() -> SettingsReply, Target::NONE;
    ClusterWhere: fn locate(namespace: Option<&str>, key: Bytes, with_versions: bool) -> WhereReply,
        Target::namespace(namespace.unwrap_or(DEFAULT_NAMESPACE)).key(&key);
});

#[allow(clippy::missing_errors_doc, reason = "the type documents the errors")]
impl Guarded<'_, ClusterView<'_>> {
    /// Runs [`ClusterView::ring`]. The table lists only the namespaces in the caller's scope.
    pub fn ring(self, context: &RequestContext<'_>) -> Result<RingReply> {
        let (view, pass) = self.enter(context, Operation::ClusterRing, Target::NONE)?;
        let mut ring = pass.finish(view.ring(context))?;
        (ring.namespaces).retain(|one| context.principal().sees_namespace(&one.name));
        Ok(ring)
    }

    /// Runs [`ClusterView::leadership`], for the namespaces in the caller's scope.
    pub async fn leadership(self, context: &RequestContext<'_>) -> Result<LeadershipReply> {
        let (view, pass) = self.enter(context, Operation::NodeLeadership, Target::NONE)?;
        let mut led = view.leadership(context).await;
        (led.shards).retain(|name, _| context.principal().sees_namespace(name));
        pass.finish(Ok(led))
    }
}

guarded!(ClusterControl {
    ClusterPlan: fn plan() -> PlanReply, Target::NONE;
    ClusterApply: fn apply(based_on: Option<u64>) -> ChangeReply, Target::NONE;
    ClusterRebalance: fn rebalance() -> ChangeReply, Target::NONE;
    ClusterCancel: fn cancel() -> ChangeReply, Target::NONE;
    ClusterLeave: fn leave(node: &str, allow_under_replication: bool) -> ChangeReply,
        Target::subject(node);
    ClusterStay: fn stay(node: &str) -> ChangeReply, Target::subject(node);
    ClusterRemove: fn remove(node: &str, allow_under_replication: bool) -> ChangeReply,
        Target::subject(node);
    ClusterReplace: fn replace(old: &str, new: &str) -> ChangeReply, Target::subject(old);
    ClusterRemoveRegion: fn remove_region(name: &str) -> ChangeReply, Target::subject(name);
    ClusterAcceptLoss: fn accept_loss() -> ChangeReply, Target::NONE;
    ClusterSet: fn update_settings(changes: &SettingsBody) -> SettingsReply, Target::NONE;
    ClusterRepair: fn repair() -> RepairReply, Target::NONE;
});

// The targets omit the URL, because a mistaken one can contain credentials.
guarded!(Backups {
    BackupList: fn list(url: &str) -> BackupList, Target::NONE;
    BackupStatus: fn status() -> BackupStatus, Target::NONE;
    BackupCreate: fn create(body: &BackupBody) -> JobReply, Target::NONE;
    BackupVerify: fn verify(body: &VerifyBackupBody) -> JobReply, Target::NONE;
    BackupPrune: fn prune(body: &PruneBody) -> JobReply, Target::NONE;
    BackupRestore: fn restore(body: &RestoreBody) -> JobReply,
        Target {
            namespace: body.new_name.as_deref().or(body.namespace.as_deref()),
            subject: body.id.as_deref(),
            ..Target::NONE
        };
    BackupCancel: fn cancel() -> JobReply, Target::NONE;
    BackupSchedule: fn set_schedule(body: &ScheduleBody) -> BackupStatus, Target::NONE;
    BackupUnschedule: fn remove_schedule() -> BackupStatus, Target::NONE;
});

impl Guarded<'_, Backups<'_>> {
    /// Runs [`Backups::render_metrics`], as a step of the request for the node's metrics.
    ///
    /// # Errors
    /// Those of the gate.
    pub async fn render_metrics(self, context: &RequestContext<'_>, page: &mut Page) -> Result<()> {
        let backups = self.step(context, Operation::Metrics, Target::NONE)?;
        backups.render_metrics(context, page).await;
        Ok(())
    }
}
