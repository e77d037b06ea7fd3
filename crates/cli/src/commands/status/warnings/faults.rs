//! Reports the faults that the nodes have found in their disks, clocks, certificates and links.

use ringwood_api::json::{FaultKind, FaultRow};

use super::Warning;
use crate::commands::status::reading::Reading;

/// One failed switch can cut many links, which must not fill the page.
const SHOWN_MAX: usize = 5;

/// Returns the warnings about faults. It omits those of this node that have a more detailed warning.
pub(super) fn detect(now: &Reading, has_clock_warning: bool) -> Vec<Warning> {
    let is_own = |fault: &FaultRow| {
        !(now.members.iter()).any(|one| one.name == fault.node && one.id != now.node.node)
    };
    let mut faults = now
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
            FaultKind::DiskHung | FaultKind::CertificateExpired
        ),
        message: format!("{}.", fault.message),
        action: fault.action.clone(),
    };
    let mut warnings: Vec<_> = faults.by_ref().take(SHOWN_MAX).map(warning).collect();
    let more = faults.count();
    warnings.extend((more > 0).then(|| Warning {
        severe: false,
        message: format!("Further faults of nodes or links: {more}."),
        action: "`ringwood status -o json` lists all of them.".to_owned(),
    }));
    warnings
}
