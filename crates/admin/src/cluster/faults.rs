//! Collects the faults of all nodes, and describes each one once for operators.

use std::time::Duration;

use ringwood_api::json::{FaultKind, FaultRow};
use ringwood_node::{DamageReport, HealingStage};
use ringwood_service::admin::ClusterSnapshot;
use ringwood_service::internals::Backend;
use ringwood_service::runtime::Fault;
use ringwood_service::tls::date;
use ringwood_types::NodeId;

/// Returns the faults that this node and its healthy peers report, the most serious first.
pub(super) async fn collect(backend: &Backend, snapshot: &ClusterSnapshot) -> Vec<FaultRow> {
    let (me, member) = (backend.node.identity().node, backend.member());
    let peers = member.map(|member| &**member.peers());
    let own = Fault::find(&backend.node, backend.disk_monitor(), peers);
    let mut reports = vec![(me, Ok(own))];
    if let Some(member) = member {
        let others = Vec::from_iter(snapshot.healthy_nodes().filter(|&node| node != me));
        reports.extend(member.faults(&others).await);
    }
    // A node whose clock is far ahead takes valid certificates for expired ones.
    let now = backend.node.now() / 1000;
    let is_true =
        |fault: &Fault| !matches!(fault, Fault::CertificateExpired { at, .. } if *at > now);
    let mut rows = Vec::new();
    for (reporter, faults) in reports {
        let faults = faults.into_iter().flatten().filter(is_true);
        rows.extend(faults.map(|fault| describe(snapshot, reporter, fault)));
    }
    without_repeats(rows)
}

/// Both ends report a cut link, and an expired certificate fails the handshakes with all peers.
fn without_repeats(mut rows: Vec<FaultRow>) -> Vec<FaultRow> {
    let key = |row: &FaultRow| {
        let is_of_file = row.kind.is_damaged_file();
        (
            row.kind,
            row.node.clone(),
            row.peer.clone(),
            is_of_file.then(|| row.message.clone()),
        )
    };
    rows.sort_by_cached_key(key);
    rows.dedup_by_key(|row| key(row));
    let expired = rows
        .iter()
        .filter(|row| row.kind == FaultKind::CertificateExpired);
    let expired: Vec<String> = expired.map(|row| row.node.clone()).collect();
    rows.retain(|row| row.kind != FaultKind::TlsRejected || !expired.contains(&row.node));
    rows
}

pub(crate) fn describe(snapshot: &ClusterSnapshot, reporter: NodeId, fault: Fault) -> FaultRow {
    let (mut node, mut other_end) = (snapshot.name(reporter), None);
    let (kind, message) = match fault {
        Fault::Damage { file, stage } => return describe_damage(node, &file, stage),
        Fault::StoreAside => (
            FaultKind::StoreAside,
            format!(
                "{node} has set its damaged store aside, and has started again with an empty one"
            ),
        ),
        Fault::RepeatedDamage { count } => (
            FaultKind::RepeatedDamage,
            format!(
                "{node} has found damage {count} times in {} days",
                DamageReport::RECENT_DAYS
            ),
        ),
        Fault::DiskHung { millis } => (
            FaultKind::DiskHung,
            format!(
                "The disk of {node} hangs: a write has waited for {}",
                span(millis)
            ),
        ),
        Fault::DiskSlow { millis } => (
            FaultKind::DiskSlow,
            format!("The disk of {node} is slow: a sync takes {}", span(millis)),
        ),
        Fault::ClockAhead { millis } => (
            FaultKind::ClockWrong,
            format!("The clock of {node} is {} ahead", span(millis)),
        ),
        Fault::ClockBehind { millis } => (
            FaultKind::ClockWrong,
            format!("The clock of {node} is {} behind", span(millis)),
        ),
        Fault::CertificateExpired { node: owner, at } => {
            node = snapshot.name(owner);
            let message = format!("The peer certificate of {node} expired at {}", date(at));
            (FaultKind::CertificateExpired, message)
        }
        Fault::TlsRejected { peer, why } => {
            let peer = other_end.insert(snapshot.name(peer));
            (
                FaultKind::TlsRejected,
                format!("{node} cannot connect to {peer}: {why}"),
            )
        }
        Fault::LinkCut { peer } => {
            let peer = other_end.insert(snapshot.name(peer));
            if *peer < node {
                std::mem::swap(peer, &mut node);
            }
            (
                FaultKind::LinkCut,
                format!("The link between {node} and {peer} is cut"),
            )
        }
    };
    FaultRow {
        kind,
        node,
        peer: other_end,
        message,
        action: action(kind).to_owned(),
    }
}

fn describe_damage(node: String, file: &str, stage: HealingStage) -> FaultRow {
    let healing = |progress: String| (FaultKind::Healing, progress, action(FaultKind::Healing));
    let stuck = |progress: &str, action| (FaultKind::Damage, progress.to_owned(), action);
    let (kind, progress, action) = match stage {
        HealingStage::Rewriting => healing("the node is replacing the file".to_owned()),
        HealingStage::Waiting => {
            healing("the node waits until it can replace the data safely".to_owned())
        }
        HealingStage::Copying { left } => healing(format!(
            "partitions or shards left to copy from other nodes: {left}"
        )),
        HealingStage::NeedsRebuild => stuck(
            "the whole node needs a rebuild",
            "With cluster.auto_rebuild, the node does that once the others are running and intact. If this \
             lasts, see its log and docs/operations/damage.md.",
        ),
        HealingStage::Stalled => stuck(
            "healing has made no progress for ten minutes",
            "Check that all nodes are running and have free disk space. If other nodes are damaged too, see \
             \"Doubtful keys\" in docs/operations/damage.md.",
        ),
        HealingStage::NoOtherCopy => stuck("no other node has its data", action(FaultKind::Damage)),
    };
    FaultRow {
        kind,
        message: format!("The file {file} of {node} is damaged; {progress}"),
        node,
        peer: None,
        action: action.to_owned(),
    }
}

const fn action(kind: FaultKind) -> &'static str {
    match kind {
        FaultKind::DiskHung => {
            "Check the disk and the kernel log (`dmesg`). The node is ready again once its disk \
             responds."
        }
        FaultKind::DiskSlow => {
            "Check the disk, its I/O limits, and the other programs that use it."
        }
        FaultKind::ClockWrong => {
            "Synchronize that machine's clock with NTP. If the clock is correct already, see \
             \"Wrong clock\" in docs/troubleshooting.md."
        }
        FaultKind::CertificateExpired => {
            "New connections to other nodes fail. Renew the certificate; the node loads the new \
             files without a restart. If that time has not come yet, correct the clocks."
        }
        FaultKind::TlsRejected => {
            "Compare the certificates and CAs of both nodes with `ringwood cert show`."
        }
        FaultKind::LinkCut => {
            "Both nodes are running, and a third one relays between them. Check the routes and \
             firewalls between their peer addresses, in both directions."
        }
        FaultKind::Damage => "See \"Without another copy\" in docs/operations/damage.md.",
        FaultKind::Healing => {
            "Keep all nodes running until it has healed. If this lasts, see docs/operations/damage.md."
        }
        FaultKind::StoreAside => {
            "Check its disk. Once the node is rebuilt, delete damaged-N from its data directory."
        }
        FaultKind::RepeatedDamage => {
            "Replace the disk once all damage has healed, and rebuild one node at a time. Also check its memory."
        }
        FaultKind::Unknown => "See the node's log.",
    }
}

/// Formats a duration. From a second upwards, it is rounded to seconds.
fn span(millis: u64) -> humantime::FormattedDuration {
    humantime::format_duration(match millis {
        ..1000 => Duration::from_millis(millis),
        _ => Duration::from_secs(millis.saturating_add(500) / 1000),
    })
}
