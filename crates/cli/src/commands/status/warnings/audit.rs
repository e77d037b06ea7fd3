//! Detects an audit log that cannot be written, or that is too slow for the node's requests.

use crate::commands::status::reading::Reading;

use super::Warning;

/// Returns the warning about this node's audit log. `before` is an earlier reading of the node.
pub(super) fn detect(now: &Reading, before: Option<&Reading>) -> Option<Warning> {
    let has_risen = |name| before.is_some_and(|before| now.value(name) > before.value(name));
    let is_refusing = now.value("ringwood_audit_log_refusing") > 0.0
        || has_risen("ringwood_audit_log_refused_total");
    let (problem, action) = if now.value("ringwood_audit_log_failing") > 0.0 {
        let action = "See the server's log for the cause. Free space on the log's disk, or repair \
            it; the node needs no restart.";
        ("cannot be written", action)
    } else if is_refusing || has_risen("ringwood_audit_log_dropped_total") {
        let action = "If this continues, move the log to a faster disk, or narrow audit.level.";
        ("has fallen behind", action)
    } else {
        return None;
    };
    let consequence = match is_refusing {
        true => "requests are refused",
        false => "operations are served without being logged",
    };
    Some(Warning {
        severe: is_refusing,
        message: format!("The audit log {problem}, so {consequence}."),
        action: action.to_owned(),
    })
}
