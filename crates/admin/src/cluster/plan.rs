//! Computes and describes a rebalancing plan: the moves that give each node its weighted share.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use ringwood_api::json::{LoadRow, PlanReply, PlannedMove};
use ringwood_protocol::topology::placement::{Goal, Shortage};
use ringwood_protocol::topology::{MoveReason, Plan};
use ringwood_service::admin::ClusterSnapshot;
use ringwood_service::internals::Backend;
use ringwood_service::{RequestContext, Result};
use ringwood_types::{Epoch, NodeId};

/// The ring epoch of the latest plan that this node returned, or 0 if it returned none.
#[derive(Default)]
pub(crate) struct LatestPlan(AtomicU64);

impl LatestPlan {
    pub(super) fn get(&self) -> Epoch {
        Epoch::new(self.0.load(Relaxed))
    }

    pub(super) fn set(&self, based_on: Epoch) {
        self.0.store(based_on.get(), Relaxed);
    }
}

pub(super) async fn compute(
    backend: &Backend,
    context: &RequestContext<'_>,
    snapshot: &ClusterSnapshot,
) -> Result<Plan> {
    let topology = snapshot.topology.clone();
    let size = mean_partition_size(backend, snapshot).await;
    let work = move || {
        let sizes = vec![size; topology.partitions().len()];
        Ok(Plan::new(&topology, Goal::Balance, &sizes))
    };
    // Planning does no I/O, but takes about a second for a thousand nodes.
    backend.run_blocking(&context.deadline, work).await
}

/// Estimates the size of a partition. Hashing spreads keys evenly, so the mean is close enough.
async fn mean_partition_size(backend: &Backend, snapshot: &ClusterSnapshot) -> u64 {
    let reports = snapshot.reports(backend).await;
    let replicas = snapshot
        .partitions()
        .flat_map(|(_, partition)| &partition.replicas);
    let reported = replicas.filter(|replica| reports.contains_key(&replica.node));
    let sizes = reports.values().map(|report| report.data_len);
    sizes.fold(0, u64::saturating_add) / (reported.count() as u64).max(1)
}

pub(super) fn describe(snapshot: &ClusterSnapshot, plan: &Plan) -> PlanReply {
    let name = |node: Option<NodeId>| node.map(|node| snapshot.name(node));
    let moves = plan.moves.iter().map(|planned| PlannedMove {
        partition: planned.partition.get(),
        from: name(planned.from),
        to: name(planned.to),
        bytes: planned.bytes,
        why: reason(planned.why).to_owned(),
    });
    let loads = plan.loads.iter().map(|(&node, load)| LoadRow {
        node: snapshot.name(node),
        before: load.before,
        after: load.after,
        bytes_in: load.bytes_in,
        bytes_out: load.bytes_out,
    });
    let short = |kind: fn(&Shortage) -> bool| {
        let shortages = plan.shortages.iter();
        shortages.filter(|(_, shortage)| kind(shortage)).count()
    };
    PlanReply {
        based_on: plan.based_on.get(),
        moves: moves.collect(),
        loads: loads.collect(),
        bytes: plan.bytes,
        seconds: plan.time.as_secs(),
        short_of_replicas: short(|shortage| matches!(shortage, Shortage::Replicas { .. })),
        short_of_zones: short(|shortage| matches!(shortage, Shortage::Zones { .. })),
    }
}

const fn reason(why: MoveReason) -> &'static str {
    match why {
        MoveReason::Missing => "missing",
        MoveReason::Leaves => "leaves",
        MoveReason::Dead => "dead",
        MoveReason::Joins => "joins",
        MoveReason::Zone => "zone",
        MoveReason::Balance => "balance",
        MoveReason::Surplus => "surplus",
    }
}
