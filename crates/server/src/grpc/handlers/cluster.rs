//! Handlers for `ClusterService`.

use ringwood_api::json::{
    BlockedRow, ClusterReply, NodeRow, ProtectionsReply, RegionRow, ShardsSummary, WaiveBody,
};
use ringwood_proto::v1 as pb;
use ringwood_service::Result;

use super::options::non_empty;
use super::values::count;
use crate::grpc::call::Call;

pub(in crate::grpc) async fn status(
    call: &Call,
    _: pb::GetClusterStatusRequest,
) -> Result<pb::GetClusterStatusResponse> {
    let view = call.app.admin.cluster_view();
    let summary = view.summary(&call.context()).await?;
    let states = summary.nodes.iter().filter(|(_, nodes)| **nodes > 0);
    let nodes = states.map(|(state, &nodes)| pb::NodeCount {
        state: node_state(state).into(),
        count: count(nodes),
    });
    Ok(pb::GetClusterStatusResponse {
        nodes: nodes.collect(),
        partitions: Some(partitions(&summary)),
        repair: Some(repair(&summary)),
        shards: Some(shards(summary.shards)),
        regions: summary.regions.into_iter().map(region).collect(),
        blocked: summary.blocked.into_iter().map(blocked).collect(),
        cluster_id: summary.cluster,
        epoch: summary.epoch,
        leader: summary.leader,
        replicas: summary.replicas.into(),
        peer_protocol: summary.peer_protocol.into(),
        upgrade_blocked_by: summary.upgrade_blocked_by,
        upgrade_held: summary.upgrade_held,
        protections: Some(protections(summary.protections)),
        waiting_for: summary.awaits,
        failure_guard: summary.brake,
    })
}

pub(in crate::grpc) async fn version(
    call: &Call,
    _: pb::GetVersionRequest,
) -> Result<pb::GetVersionResponse> {
    let version = call.app.admin.status().node(&call.context())?.version;
    Ok(pb::GetVersionResponse { version })
}

pub(in crate::grpc) async fn sizes(
    call: &Call,
    request: pb::ListSizesRequest,
) -> Result<pb::ListSizesResponse> {
    let (context, cursor) = (call.context(), non_empty(request.cursor.as_str()));
    let page = call.app.admin.status().sizes(&context, cursor).await?;
    let sizes = page.sizes.into_iter().map(|row| pb::NamespaceSize {
        namespace: row.namespace,
        keys: row.keys,
        bytes: row.bytes,
    });
    Ok(pb::ListSizesResponse {
        sizes: sizes.collect(),
        cursor: page.cursor,
    })
}

pub(in crate::grpc) async fn waive(
    call: &Call,
    request: pb::WaiveProtectionsRequest,
) -> Result<pb::WaiveProtectionsResponse> {
    let body = WaiveBody {
        protections: request.protections,
        cancel: request.cancel,
    };
    let waivers = call.app.admin.waivers();
    let reply = waivers.waive(&call.context(), &body).await?;
    Ok(pb::WaiveProtectionsResponse {
        protections: Some(protections(reply)),
    })
}

pub(in crate::grpc) async fn compact(
    call: &Call,
    _: pb::CompactRequest,
) -> Result<pb::CompactResponse> {
    let done = call
        .app
        .admin
        .maintenance()
        .compact(&call.context())
        .await?;
    Ok(pb::CompactResponse {
        node_id: done.node,
        bytes_before: done.bytes_before,
        bytes_after: done.bytes_after,
    })
}

pub(in crate::grpc) async fn nodes(
    call: &Call,
    _: pb::ListNodesRequest,
) -> Result<pb::ListNodesResponse> {
    let view = call.app.admin.cluster_view();
    let rows = view.nodes(&call.context()).await?.nodes;
    let nodes = rows.into_iter().map(node).collect();
    Ok(pb::ListNodesResponse { nodes })
}

fn protections(reply: ProtectionsReply) -> pb::ProtectionSummary {
    let gaps = reply.gaps.into_iter().map(|gap| pb::ProtectionGap {
        protection: gap.protection,
        lacking: gap.lacking,
        unreported: gap.unreported,
    });
    pb::ProtectionSummary {
        demanded: reply.demanded,
        waived: reply.waived,
        gaps: gaps.collect(),
    }
}

fn partitions(summary: &ClusterReply) -> pb::PartitionSummary {
    pb::PartitionSummary {
        count: count(summary.partitions),
        under_replicated: count(summary.partitions_under_replicated),
        unavailable: count(summary.partitions_unavailable),
        stuck: count(summary.partitions_stuck),
        moving: count(summary.moves),
        rebuilding_replicas: count(summary.rebuilding),
        rebalance_pending: summary.rebalance_pending,
    }
}

fn repair(summary: &ClusterReply) -> pb::RepairSummary {
    pb::RepairSummary {
        nodes_reporting: count(summary.nodes_heard),
        hints_waiting: summary.hints_waiting,
        hint_bytes: summary.hint_bytes,
        hint_age_seconds: summary.hint_age_seconds,
        hints_dropped: summary.hints_dropped,
        repair_age_seconds: summary.repair_age_seconds,
        scrub_age_seconds: summary.scrub_age_seconds,
        keys_disputed: summary.keys_disputed,
    }
}

fn shards(summary: ShardsSummary) -> pb::ShardSummary {
    let leaders = summary.leaders.into_iter();
    pb::ShardSummary {
        count: count(summary.count),
        leaderless: count(summary.leaderless),
        stuck: count(summary.stuck),
        moving: count(summary.moving),
        splitting: count(summary.splitting),
        lag_max: summary.lag_max,
        leaders: leaders.map(|(node, led)| (node, count(led))).collect(),
    }
}

fn blocked(row: BlockedRow) -> pb::BlockedWork {
    pb::BlockedWork {
        work: row.work,
        namespace: row.namespace,
        message: row.message,
        action: row.action,
    }
}

fn region(row: RegionRow) -> pb::Region {
    let state = format!("REGION_STATE_{}", row.state.to_uppercase());
    pb::Region {
        name: row.name,
        state: pb::RegionState::from_str_name(&state)
            .unwrap_or_default()
            .into(),
        local: row.local,
        replicas: row.replicas.into(),
        nodes: count(row.nodes),
        nodes_reachable: count(row.nodes_reachable),
        voters: count(row.voters),
        partitions_incomplete: count(row.partitions_incomplete),
        lag_seconds: row.lag_seconds,
        reported_lag_seconds: row.reported_lag_seconds,
        queued_writes: row.queued_writes,
        queued_bytes: row.queued_bytes,
    }
}

fn node(row: NodeRow) -> pb::Node {
    let role = pb::NodeRole::from_str_name(&format!("NODE_ROLE_{}", row.role.to_uppercase()));
    pb::Node {
        name: row.name,
        id: row.id,
        client_address: row.client_address,
        peer_address: row.peer_address,
        state: node_state(&row.state).into(),
        state_reason: row.why,
        state_since_ms: row.since,
        problem: row.trouble,
        leaving: row.leaving,
        maintenance_until_ms: row.maintenance_until,
        voter: row.votes,
        role: role.unwrap_or_default().into(),
        zone: row.zone,
        region: row.region,
        weight: row.weight,
        partitions: count(row.partitions),
        primary_partitions: count(row.primary),
        hints_waiting: row.hints_waiting,
    }
}

fn node_state(name: &str) -> pb::NodeState {
    pb::NodeState::from_str_name(&format!("NODE_STATE_{}", name.to_uppercase())).unwrap_or_default()
}
