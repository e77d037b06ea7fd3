//! The guarded operations on the cluster: its reports and its changes.

use bytes::Bytes;
use ringwood_api::json::{
    CanStopReply, ChangeReply, ClusterReply, LeadershipReply, MaintenanceBody, MaintenanceReply,
    MovesReply, NodeState, NodesReply, PartitionsReply, PlanReply, ProtectionsReply, RegionsReply,
    RepairReply, RingReply, SettingsBody, SettingsReply, ShardsReply, UpgradeReply, WaiveBody,
    WhereReply,
};
use ringwood_node::DEFAULT_NAMESPACE;
use ringwood_service::auth::{Operation, Target};
use ringwood_service::{RequestContext, Result};

use super::{Guarded, Pending};
use crate::cluster::{ClusterControl, ClusterView, Stopping};
use crate::protections::Waivers;
use crate::status::Status;

guarded!(ClusterView {
    ClusterGet: fn summary() -> ClusterReply, Target::NONE;
    ClusterNodes: fn nodes() -> NodesReply, Target::NONE;
    ClusterRegions: fn regions() -> RegionsReply, Target::NONE;
    ClusterPartitions: fn partitions() -> PartitionsReply, Target::NONE;
    ClusterShards: fn shards() -> ShardsReply, Target::NONE;
    ClusterMoves: fn moves() -> MovesReply, Target::NONE;
    ClusterSettings: fn settings() -> SettingsReply, Target::NONE;
    ClusterWhere: fn locate(namespace: Option<&'a str>, key: Bytes, with_versions: bool) -> WhereReply,
        Target::namespace(namespace.unwrap_or(DEFAULT_NAMESPACE)).key(&key);
});

#[allow(clippy::missing_errors_doc, reason = "the type documents the errors")]
impl<'a> Guarded<'a, ClusterView<'a>> {
    /// Runs [`ClusterView::ring`]. The table lists only the namespaces in the caller's scope.
    pub fn ring(self, context: &RequestContext<'_>) -> Result<RingReply> {
        let (view, pass) = self.enter(context, Operation::ClusterRing, Target::NONE)?;
        let mut ring = pass.finish(view.ring(context))?;
        (ring.namespaces).retain(|one| context.principal().sees_namespace(&one.name));
        Ok(ring)
    }

    /// Runs [`ClusterView::leadership`], for the namespaces in the caller's scope.
    pub fn leadership(self, context: &'a RequestContext<'_>) -> Pending<'a, LeadershipReply> {
        Box::pin(async move {
            let (view, pass) = self.enter(context, Operation::NodeLeadership, Target::NONE)?;
            let mut led = view.leadership(context).await;
            (led.shards).retain(|name, _| context.principal().sees_namespace(name));
            pass.finish(Ok(led))
        })
    }
}

guarded!(ClusterControl {
    ClusterPlan: fn plan() -> PlanReply, Target::NONE;
    ClusterApply: fn apply(based_on: Option<u64>) -> ChangeReply, Target::NONE;
    ClusterRebalance: fn rebalance() -> ChangeReply, Target::NONE;
    ClusterCancel: fn cancel() -> ChangeReply, Target::NONE;
    ClusterLeave: fn leave(node: &'a str, allow_under_replication: bool) -> ChangeReply,
        Target::subject(node);
    ClusterStay: fn stay(node: &'a str) -> ChangeReply, Target::subject(node);
    ClusterRemove: fn remove(node: &'a str, allow_under_replication: bool) -> ChangeReply,
        Target::subject(node);
    ClusterRemoveRegion: fn remove_region(name: &'a str) -> ChangeReply, Target::subject(name);
    ClusterAcceptLoss: fn accept_loss() -> ChangeReply, Target::NONE;
    ClusterRepair: fn repair() -> RepairReply, Target::NONE;
    ClusterUpgradeHold: fn hold_upgrade() -> UpgradeReply, Target::NONE;
    ClusterUpgradeFinish: fn finish_upgrade() -> UpgradeReply, Target::NONE;
});

#[allow(clippy::missing_errors_doc, reason = "the type documents the errors")]
impl<'a> Guarded<'a, ClusterControl<'a>> {
    /// Runs [`ClusterControl::replace`]. The audit log gets both nodes.
    pub fn replace(
        self,
        context: &'a RequestContext<'_>,
        old: &'a str,
        new: &'a str,
    ) -> Pending<'a, ChangeReply> {
        Box::pin(async move {
            let (control, mut pass) =
                self.enter(context, Operation::ClusterReplace, Target::subject(old))?;
            pass.note("replacement", new);
            pass.finish(control.replace(context, old, new).await)
        })
    }

    /// Runs [`ClusterControl::update_settings`]. The audit log gets the changes.
    pub fn update_settings(
        self,
        context: &'a RequestContext<'_>,
        changes: &'a SettingsBody,
    ) -> Pending<'a, SettingsReply> {
        Box::pin(async move {
            let (control, mut pass) = self.enter(context, Operation::ClusterSet, Target::NONE)?;
            pass.note("settings", &serde_json::json!(changes).to_string());
            pass.finish(control.update_settings(context, changes).await)
        })
    }
}

#[allow(clippy::missing_errors_doc, reason = "the type documents the errors")]
impl<'a> Guarded<'a, Waivers<'a>> {
    /// Runs [`Waivers::waive`]. The audit log gets the protections, and whether their waivers end.
    pub fn waive(
        self,
        context: &'a RequestContext<'_>,
        body: &'a WaiveBody,
    ) -> Pending<'a, ProtectionsReply> {
        Box::pin(async move {
            let (waivers, mut pass) = self.enter(context, Operation::ClusterWaive, Target::NONE)?;
            pass.note("settings", &serde_json::json!(body).to_string());
            pass.finish(waivers.waive(context, body).await)
        })
    }
}

guarded!(Stopping {
    ClusterCanStop: fn can_stop(names: &'a str) -> CanStopReply, Target::NONE;
});

#[allow(clippy::missing_errors_doc, reason = "the type documents the errors")]
impl<'a> Guarded<'a, Stopping<'a>> {
    /// Runs [`Status::readiness`]. After a start, it also fails with `UNAVAILABLE` until the replicas of
    /// this node have caught up.
    pub fn in_sync(self, context: &'a RequestContext<'_>) -> Pending<'a, NodeState> {
        Box::pin(async move {
            let (stopping, pass) = self.enter(context, Operation::HealthCheck, Target::NONE)?;
            pass.finish(
                match Status::new(stopping.backend).readiness(context).await {
                    Ok(state) => stopping.check_in_sync(state).await,
                    Err(error) => Err(error),
                },
            )
        })
    }

    /// Runs [`Stopping::set_maintenance`]. The audit log gets the node and the length of the window.
    pub fn set_maintenance(
        self,
        context: &'a RequestContext<'_>,
        body: &'a MaintenanceBody,
    ) -> Pending<'a, MaintenanceReply> {
        Box::pin(async move {
            let target = Target::subject(&body.node);
            let (stopping, mut pass) =
                self.enter(context, Operation::ClusterMaintenance, target)?;
            pass.note("seconds", &body.seconds.to_string());
            pass.finish(stopping.set_maintenance(context, body).await)
        })
    }
}
