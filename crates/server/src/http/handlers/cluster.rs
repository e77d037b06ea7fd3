//! Handlers for `/v1/cluster`: reports on the cluster, and operator changes to it.

use bytes::Bytes;
use ringwood_api::error::Code;
use ringwood_api::json::{
    ApplyBody, MaintenanceBody, NodeBody, ReplaceBody, SettingsBody, WaiveBody, base64_decode,
};
use ringwood_node::HotKeysReport;
use ringwood_service::auth::Operation;
use ringwood_service::trace::SlowLogReport;

use super::call::{Call, NoArguments};
use crate::http::request::params;
use crate::http::request::query::percent_decode;
use crate::http::response::problem::{Problem, Result};
use crate::http::response::{FullResponse, json};

actions! {
    /// Summarize the cluster
    GET "/v1/cluster" => forward(cluster_view.summary),
        "cluster_get" Monitor ClusterGet, reply: json::<ClusterReply>();
    /// List the conditions that need an operator
    GET "/v1/cluster/findings" => findings,
        "cluster_findings" Monitor ClusterFindings, reply: json::<FindingsReply>();
    /// List the nodes and their states
    GET "/v1/cluster/nodes" => forward(cluster_view.nodes),
        "cluster_nodes" Monitor ClusterNodes, reply: json::<NodesReply>();
    /// List the regions with their lag
    GET "/v1/cluster/regions" => forward(cluster_view.regions),
        "cluster_regions" Monitor ClusterRegions, reply: json::<RegionsReply>();
    /// List the partitions and their replicas
    GET "/v1/cluster/partitions" => forward(cluster_view.partitions),
        "cluster_partitions" Monitor ClusterPartitions, reply: json::<PartitionsReply>();
    /// Get the routing table for clients
    GET "/v1/cluster/ring" => ring,
        "cluster_ring" Monitor ClusterRing, reply: json::<RingReply>();
    /// List the shards of strong namespaces
    GET "/v1/cluster/shards" => forward(cluster_view.shards),
        "cluster_shards" Monitor ClusterShards, reply: json::<ShardsReply>();
    /// List running and planned moves
    GET "/v1/cluster/moves" => forward(cluster_view.moves),
        "cluster_moves" Monitor ClusterMoves, reply: json::<MovesReply>();
    /// List the keys with the most requests
    GET "/v1/cluster/hot-keys" => hot_keys,
        "cluster_hot_keys" Monitor ClusterHotKeys, reply: json::<HotKeysReply>(), query: "limit";
    /// List the most recent slow requests
    GET "/v1/cluster/slow-requests" => slow_requests,
        "cluster_slow_requests" Monitor ClusterSlowRequests, reply: json::<SlowRequestsReply>(),
        query: "limit namespace node";
    /// Find the replicas of a key
    GET "/v1/cluster/where" => locate,
        "cluster_where" AdminRead ClusterWhere, reply: json::<WhereReply>(),
        query: "key key64 namespace versions";
    /// Compute a rebalancing plan
    POST "/v1/cluster/plan" => command(cluster_control.plan),
        "cluster_plan" AdminRead ClusterPlan, reply: json::<PlanReply>();
    /// Apply a plan if the ring is unchanged
    POST "/v1/cluster/apply" => apply,
        "cluster_apply" AdminWrite ClusterApply, body: optional_json::<ApplyBody>(),
        reply: json::<ChangeReply>();
    /// Decommission a running node
    POST "/v1/cluster/leave" => leave,
        "cluster_leave" AdminWrite ClusterLeave, body: json::<NodeBody>(),
        reply: json::<ChangeReply>();
    /// Remove a node that is down
    POST "/v1/cluster/remove" => remove,
        "cluster_remove" AdminWrite ClusterRemove, body: json::<NodeBody>(),
        reply: json::<ChangeReply>();
    /// Replace one node with another
    POST "/v1/cluster/replace" => replace,
        "cluster_replace" AdminWrite ClusterReplace, body: json::<ReplaceBody>(),
        reply: json::<ChangeReply>();
    /// Remove a region and its nodes
    POST "/v1/cluster/regions/{name}/remove" => remove_region,
        "cluster_remove_region" AdminWrite ClusterRemoveRegion, reply: json::<ChangeReply>();
    /// Accept data loss in stuck partitions and shards
    POST "/v1/cluster/accept-loss" => command(cluster_control.accept_loss),
        "cluster_accept_loss" AdminWrite ClusterAcceptLoss, reply: json::<ChangeReply>();
    /// Compute and apply a rebalancing plan
    POST "/v1/cluster/rebalance" => command(cluster_control.rebalance),
        "cluster_rebalance" AdminWrite ClusterRebalance, reply: json::<ChangeReply>();
    /// Cancel rebalancing moves
    POST "/v1/cluster/cancel" => command(cluster_control.cancel),
        "cluster_cancel" AdminWrite ClusterCancel, reply: json::<ChangeReply>();
    /// Start an anti-entropy repair
    POST "/v1/cluster/repair" => command(cluster_control.repair),
        "cluster_repair" AdminRead ClusterRepair, reply: json::<RepairReply>();
    /// Cancel the decommissioning of a node
    POST "/v1/cluster/stay" => stay,
        "cluster_stay" AdminWrite ClusterStay, body: json::<NodeBody>(),
        reply: json::<ChangeReply>();
    /// Check whether nodes can stop without the loss of a quorum
    GET "/v1/cluster/can-stop" => can_stop,
        "cluster_can_stop" Monitor ClusterCanStop, reply: json::<CanStopReply>(), query: "nodes";
    /// Start, extend or end the maintenance of a node
    POST "/v1/cluster/maintenance" => maintenance,
        "cluster_maintenance" AdminWrite ClusterMaintenance, body: json::<MaintenanceBody>(),
        reply: json::<MaintenanceReply>();
    /// Keep the peer protocol and the stored formats
    POST "/v1/cluster/upgrade/hold" => command(cluster_control.hold_upgrade),
        "cluster_upgrade_hold" AdminWrite ClusterUpgradeHold, reply: json::<UpgradeReply>();
    /// Lift the hold and switch on the features of this release
    POST "/v1/cluster/upgrade/finish" => command(cluster_control.finish_upgrade),
        "cluster_upgrade_finish" AdminWrite ClusterUpgradeFinish, reply: json::<UpgradeReply>();
    /// Let nodes run without demanded protections
    POST "/v1/cluster/waive" => waive,
        "cluster_waive" AdminWrite ClusterWaive, body: json::<WaiveBody>(),
        reply: json::<ProtectionsReply>();
    /// Read the cluster settings
    GET "/v1/cluster/settings" => forward(cluster_view.settings),
        "cluster_settings" Monitor ClusterSettings, reply: json::<SettingsReply>();
    /// Change the cluster settings
    PUT "/v1/cluster/settings" => update_settings,
        "cluster_set" AdminWrite ClusterSet, body: json::<SettingsBody>(),
        reply: json::<SettingsReply>();
    /// List the shards that this node leads
    GET "/v1/cluster/nodes/self/leadership" => forward(cluster_view.leadership),
        "node_leadership" Monitor NodeLeadership, reply: json::<LeadershipReply>();
}

async fn findings(call: &mut Call<'_>) -> Result<FullResponse> {
    call.query.finish()?;
    let mut page = ringwood_admin::findings::metrics_page();
    call.app.metrics.render(&mut page);
    let findings = call.app.admin.findings();
    Ok(json::ok(&findings.list(&call.context, page).await?))
}

async fn ring(call: &mut Call<'_>) -> Result<FullResponse> {
    call.query.finish()?;
    let view = call.app.admin.cluster_view();
    Ok(json::ok(&view.ring(&call.context)?))
}

async fn hot_keys(call: &mut Call<'_>) -> Result<FullResponse> {
    let limit = params::limit_up_to(&mut call.query, HotKeysReport::KEYS_MAX as u64)?;
    call.query.finish()?;
    let status = call.app.admin.status();
    Ok(json::ok(&status.hot_keys(&call.context, limit).await?))
}

async fn slow_requests(call: &mut Call<'_>) -> Result<FullResponse> {
    let limit = params::limit_up_to(&mut call.query, SlowLogReport::ENTRIES_MAX as u64)?;
    let name = call.query.take("namespace")?;
    let node = call.query.take("node")?;
    call.query.finish()?;
    let (service, context) = (&call.app.service, &call.context);
    let namespace = match name.as_deref() {
        None => None,
        name => Some(
            service
                .namespaces()
                .resolve(context, Operation::NamespaceGet, name)?,
        ),
    };
    let status = call.app.admin.status();
    let reply = status
        .slow_requests(context, namespace.as_deref(), node.as_deref(), limit)
        .await?;
    Ok(json::ok(&reply))
}

async fn apply(call: &mut Call<'_>) -> Result<FullResponse> {
    let ApplyBody { based_on } = call.arguments().await?;
    let control = call.app.admin.cluster_control();
    Ok(json::ok(&control.apply(&call.context, based_on).await?))
}

async fn leave(call: &mut Call<'_>) -> Result<FullResponse> {
    let NodeBody { node, fewer } = call.arguments().await?;
    let control = call.app.admin.cluster_control();
    Ok(json::ok(&control.leave(&call.context, &node, fewer).await?))
}

async fn stay(call: &mut Call<'_>) -> Result<FullResponse> {
    let NodeBody { node, .. } = call.arguments().await?;
    let control = call.app.admin.cluster_control();
    Ok(json::ok(&control.stay(&call.context, &node).await?))
}

async fn can_stop(call: &mut Call<'_>) -> Result<FullResponse> {
    let names = call.query.take("nodes")?.ok_or_else(|| {
        let detail = "the request needs `nodes`: the names of the nodes, separated by commas";
        Problem::new(Code::ParameterInvalid, detail)
    })?;
    call.query.finish()?;
    let stopping = call.app.admin.stopping();
    Ok(json::ok(&stopping.can_stop(&call.context, &names).await?))
}

async fn waive(call: &mut Call<'_>) -> Result<FullResponse> {
    let body: WaiveBody = call.arguments().await?;
    let waivers = call.app.admin.waivers();
    Ok(json::ok(&waivers.waive(&call.context, &body).await?))
}

async fn maintenance(call: &mut Call<'_>) -> Result<FullResponse> {
    let body: MaintenanceBody = call.arguments().await?;
    let stopping = call.app.admin.stopping();
    Ok(json::ok(
        &stopping.set_maintenance(&call.context, &body).await?,
    ))
}

async fn remove(call: &mut Call<'_>) -> Result<FullResponse> {
    let NodeBody { node, fewer } = call.arguments().await?;
    let control = call.app.admin.cluster_control();
    Ok(json::ok(
        &control.remove(&call.context, &node, fewer).await?,
    ))
}

async fn replace(call: &mut Call<'_>) -> Result<FullResponse> {
    let ReplaceBody { old, new } = call.arguments().await?;
    let control = call.app.admin.cluster_control();
    Ok(json::ok(&control.replace(&call.context, &old, &new).await?))
}

async fn remove_region(call: &mut Call<'_>) -> Result<FullResponse> {
    let NoArguments {} = call.arguments().await?;
    // No region has a name that cannot be decoded.
    let name = percent_decode(call.route.key, false).unwrap_or_default();
    let name = String::from_utf8_lossy(&name);
    let control = call.app.admin.cluster_control();
    Ok(json::ok(
        &control.remove_region(&call.context, &name).await?,
    ))
}

async fn update_settings(call: &mut Call<'_>) -> Result<FullResponse> {
    let changes: SettingsBody = call.arguments().await?;
    let control = call.app.admin.cluster_control();
    Ok(json::ok(
        &control.update_settings(&call.context, &changes).await?,
    ))
}

async fn locate(call: &mut Call<'_>) -> Result<FullResponse> {
    let key = match (call.query.take_bytes("key")?, call.query.take("key64")?) {
        (Some(key), None) => Some(key.into_owned()),
        (None, Some(key)) => base64_decode(&key),
        _ => None,
    };
    let key = key.map(Bytes::from).ok_or_else(|| {
        let detail =
            "the request needs exactly one of `key` (percent-encoded) and `key64` (base64url)";
        Problem::new(Code::KeyInvalid, detail)
    })?;
    let namespace = call.query.take("namespace")?;
    let with_versions = call.query.take_flag("versions")?;
    call.query.finish()?;
    let view = call.app.admin.cluster_view();
    Ok(json::ok(
        &view
            .locate(&call.context, namespace.as_deref(), key, with_versions)
            .await?,
    ))
}
