//! Reports the faults that the nodes have found in their disks, clocks, certificates and links, and the
//! work that cannot finish.

use ringwood_api::json::{BlockedRow, FaultKind, FaultRow};

use super::Warning;
use crate::commands::status::reading::Reading;

/// One failed switch can cut many links, which must not fill the page.
const SHOWN_MAX: usize = 5;

/// Returns the warnings about faults. It omits those of this node that have a more detailed warning.
pub(super) fn detect(now: &Reading, has_clock_warning: bool) -> Vec<Warning> {
    let is_own = |fault: &FaultRow| {
        !(now.members.iter()).any(|one| one.name == fault.node && one.id != now.node.node)
    };
    let faults = now
        .cluster
        .summary
        .faults
        .iter()
        .filter(|fault| match fault.kind {
            FaultKind::ClockWrong => !(has_clock_warning && is_own(fault)),
            FaultKind::CertificateExpired => !is_own(fault),
            _ => true,
        });
    let warning = |fault: &FaultRow| Warning {
        severe: matches!(
            fault.kind,
            FaultKind::DiskHung | FaultKind::CertificateExpired | FaultKind::Damage
        ),
        message: format!("{}.", fault.message),
        action: fault.action.clone(),
    };
    first_few(faults.map(warning), "faults of nodes or links")
}

/// Returns the warnings about the work that cannot finish.
pub(super) fn blocked(rows: &[BlockedRow]) -> Vec<Warning> {
    let warning = |row: &BlockedRow| Warning {
        severe: row.work == "election",
        message: format!("{}.", row.message),
        action: row.action.clone(),
    };
    first_few(rows.iter().map(warning), "blocked tasks")
}

/// Returns the first of `all`, and a warning that counts the rest as further `things`.
fn first_few(mut all: impl Iterator<Item = Warning>, things: &str) -> Vec<Warning> {
    let mut warnings: Vec<_> = all.by_ref().take(SHOWN_MAX).collect();
    let more = all.count();
    warnings.extend((more > 0).then(|| Warning {
        severe: false,
        message: format!("Further {things}: {more}."),
        action: "`ringwood status -o json` lists all of them.".to_owned(),
    }));
    warnings
}
