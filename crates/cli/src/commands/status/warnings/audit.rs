//! Detects an audit log that cannot be written, or that is too slow for the node's requests.

use crate::commands::status::reading::Reading;

use super::Warning;

/// Returns the warning about this node's audit log. `before` is an earlier reading of the node.
pub(super) fn detect(now: &Reading, before: Option<&Reading>) -> Option<Warning> {
    let has_risen = |name| before.is_some_and(|before| now.value(name) > before.value(name));
    let is_refusing = has_risen("ringwood_audit_log_refused_total");
    let (message, action) = if now.value("ringwood_audit_log_failing") > 0.0 {
        (
            "The audit log cannot be written, so operations are not logged or are refused.",
            "See the server's log for the cause. Free space on the log's disk, or repair it; the \
             node needs no restart.",
        )
    } else if is_refusing || has_risen("ringwood_audit_log_dropped_total") {
        (
            "The audit log has just dropped lines or refused requests.",
            "If this continues, move the log to a faster disk, or narrow audit.level.",
        )
    } else {
        return None;
    };
    Some(Warning {
        severe: is_refusing,
        message: message.to_owned(),
        action: action.to_owned(),
    })
}
