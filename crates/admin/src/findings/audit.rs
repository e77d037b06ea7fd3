//! Detects an audit log that cannot be written, or that is too slow for the node's requests.

use ringwood_api::json::Finding;

use super::Facts;

/// Returns the finding about this node's audit log.
pub(super) fn detect(now: &Facts<'_>) -> Option<Finding> {
    let is_refusing = now.integer("ringwood_audit_log_refusing") > 0;
    let (problem, action) = if now.integer("ringwood_audit_log_failing") > 0 {
        let action = "See the server's log for the cause. Free space on the log's disk, or repair \
            it; the node needs no restart.";
        ("cannot be written", action)
    } else if is_refusing {
        let action = "If this continues, move the log to a faster disk, or narrow audit.level.";
        ("has fallen behind", action)
    } else {
        return None;
    };
    let consequence = match is_refusing {
        true => "requests are refused",
        false => "operations are served without being logged",
    };
    Some(Finding {
        severe: is_refusing,
        message: format!("The audit log {problem}, so {consequence}."),
        action: action.to_owned(),
        ..Finding::of_kind("audit_log")
    })
}
