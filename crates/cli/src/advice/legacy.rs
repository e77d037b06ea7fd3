//! Recovers `parameter` and `reason` from the messages of servers before 0.17.0, which send neither.
//! The wording of those releases cannot change, so new errors need no entry here.

use ringwood_api::error::Reason;

pub(super) fn parameter(detail: &str) -> Option<&str> {
    let between = |start: &str, end: char| Some(detail.strip_prefix(start)?.split_once(end)?.0);
    between("parameter \"", '"')
        .or_else(|| between("policy ", ':'))
        .or_else(|| detail.contains("for_key").then_some("for_key"))
}

pub(super) fn reason(detail: &str) -> Option<&'static str> {
    let phrases = [
        ("is eventual", Reason::NeedsStrong),
        ("has no causal contexts", Reason::NeedsEventual),
        ("does not store counters", Reason::NeedsCounters),
        ("does not store sets", Reason::NeedsSets),
        ("/sets/", Reason::StoresSets),
    ];
    let found = phrases.iter().find(|(phrase, _)| detail.contains(phrase));
    found.map(|(_, reason)| reason.as_str())
}

/// Returns whether a server before 0.18.0 has refused a parameter or the policy for past versions.
pub(super) fn lacks_past(detail: &str) -> bool {
    let names = ["at", "revision", "start_revision", "previous", "progress"];
    names
        .iter()
        .any(|name| detail == format!("parameter {name:?} is not supported by this route"))
        || detail.contains("unknown field `keep_versions_seconds`")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn release_0_17_lacks_the_policy_for_versions() {
        let refusal = |field: &str, known: &str| {
            format!("invalid JSON body: unknown field `{field}`, expected one of `{known}`")
        };
        assert!(lacks_past(&refusal("keep_versions_seconds", "evict")));
        assert!(!lacks_past(&refusal("other", "keep_versions_seconds")));
    }

    #[test]
    fn messages_of_release_0_16_are_recognised() {
        let lease = r#"parameter "lease" applies only to puts in a strong namespace"#;
        assert_eq!((parameter(lease), reason(lease)), (Some("lease"), None));
        let policy = "policy split_bytes: must be at least 1024";
        assert_eq!(parameter(policy), Some("split_bytes"));
        let split = r#"namespace "a" is eventual, so it has no shards to split"#;
        assert_eq!(
            (parameter(split), reason(split)),
            (None, Some("needs_strong"))
        );
    }
}
