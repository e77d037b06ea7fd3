//! Tests of the warnings about the audit log.

use ringwood_api::json::NodeState;

use super::reading;
use crate::commands::status::warnings::select;

#[test]
fn audit_log_is_reported_while_it_fails_or_loses_lines() {
    let before = reading(NodeState::Ready, "ringwood_audit_log_dropped_total 5");
    for (metrics, expected) in [
        ("ringwood_audit_log_dropped_total 5", None),
        ("ringwood_audit_log_dropped_total 6", Some(false)),
        ("ringwood_audit_log_failing 1", Some(false)),
        ("ringwood_audit_log_refusing 1", Some(true)),
        ("ringwood_audit_log_refused_total 1", Some(false)),
    ] {
        let mut now = reading(NodeState::Ready, metrics);
        now.derive_findings();
        let warnings = select(&now, Some(&before));
        let found = warnings.iter().find(|one| one.message.contains("audit"));
        assert_eq!(found.map(|one| one.severe), expected, "{metrics}");
    }
}
