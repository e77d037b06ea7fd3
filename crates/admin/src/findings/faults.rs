//! Reports the faults that the nodes have found in their disks, clocks, certificates and links, and the
//! work that cannot finish.

use ringwood_api::json::{BlockedRow, FaultKind, FaultRow, Finding};

use super::Facts;

/// Returns the findings about faults. It omits those of this node that have a more detailed finding.
pub(super) fn detect(now: &Facts<'_>, has_clock_finding: bool) -> Vec<Finding> {
    let is_own = |fault: &FaultRow| {
        !(now.members.iter()).any(|one| one.name == fault.node && one.id != now.node.node)
    };
    let faults = now.cluster.faults.iter().filter(|fault| match fault.kind {
        FaultKind::ClockWrong => !(has_clock_finding && is_own(fault)),
        FaultKind::CertificateExpired => !is_own(fault),
        _ => true,
    });
    let finding = |fault: &FaultRow| Finding {
        severe: matches!(
            fault.kind,
            FaultKind::DiskHung | FaultKind::CertificateExpired | FaultKind::Damage
        ),
        message: format!("{}.", fault.message),
        action: fault.action.clone(),
        nodes: [&fault.node]
            .into_iter()
            .chain(&fault.peer)
            .cloned()
            .collect(),
        ..Finding::of_kind("fault")
    };
    faults.map(finding).collect()
}

/// Returns the findings about the work that cannot finish.
pub(super) fn blocked(rows: &[BlockedRow]) -> Vec<Finding> {
    let finding = |row: &BlockedRow| Finding {
        severe: row.work == "election",
        message: format!("{}.", row.message),
        action: row.action.clone(),
        ..Finding::of_kind(match row.namespace {
            Some(_) => "shards_blocked",
            None => "partitions_blocked",
        })
    };
    rows.iter().map(finding).collect()
}
