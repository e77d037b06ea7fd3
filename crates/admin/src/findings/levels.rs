//! Detects the namespaces whose default consistency level fails, although their partitions may have quorums.

use std::collections::BTreeSet;

use ringwood_api::human;
use ringwood_api::json::{Finding, NodeRow};
use ringwood_node::NodeReport;
use ringwood_protocol::swim::State;
use ringwood_service::admin::ClusterSnapshot;

use crate::cluster::levels::Demand;

/// Returns a finding for each level that fails. A maintenance window excuses none, because clients get errors.
pub(super) fn detect(snapshot: &ClusterSnapshot, members: &[NodeRow]) -> Vec<Finding> {
    let demands = Demand::all(&snapshot.topology);
    let findings = demands.iter().map(|one| unmet(snapshot, members, one));
    findings.flatten().collect()
}

fn unmet(snapshot: &ClusterSnapshot, members: &[NodeRow], demand: &Demand) -> Option<Finding> {
    let topology = &snapshot.topology;
    let is_full = |name: &str| {
        let row = members.iter().find(|row| row.name == name);
        row.is_some_and(|row| row.trouble.as_deref() == Some(NodeReport::DISK_FULL))
    };
    let usable = topology.nodes().filter(|node| {
        snapshot.state(node) == State::Healthy && !(demand.is_write && is_full(&node.name))
    });
    let usable = BTreeSet::from_iter(usable.map(|node| node.id));
    let mut count = 0;
    let mut causes = BTreeSet::new();
    for partition in topology.partitions() {
        let missing = demand.missing(topology, partition, |node| usable.contains(&node));
        count += u64::from(!missing.is_empty());
        causes.extend(missing);
    }
    let names = BTreeSet::from_iter(causes.into_iter().map(|node| snapshot.name(node)));
    let nodes = Vec::from_iter(names);
    (count > 0).then(|| Finding {
        severe: true,
        message: format!(
            "{} fail in {} of {} partitions. Unresponsive, rebuilding or full: {}.",
            demand.subject(),
            human::count(count),
            human::count(topology.partitions().len() as u64),
            nodes.join(", ")
        ),
        action: format!(
            "Bring those nodes back, or lower the level meanwhile with {}.",
            demand.remedy()
        ),
        nodes,
        ..Finding::of_kind("level_unavailable")
    })
}
