//! Detects ownerless writes that have not reached a replica, and tombstone GC that waits for them.

use std::time::Duration;

use ringwood_api::human;
use ringwood_api::json::Finding;

use super::Facts;
use crate::diagnostics::INTENTS_WAITING;

/// Tombstone GC that has waited for less than this is not reported. A restart can take as long.
const GC_DELAY_MAX: Duration = Duration::from_secs(300);

/// Returns the findings about this node's intents.
pub(super) fn detect(now: &Facts<'_>) -> Vec<Finding> {
    let findings = [
        undelivered(now.integer("ringwood_intents_waiting")),
        gc_delayed(now.integer("ringwood_tombstone_gc_delay_seconds")),
    ];
    findings.into_iter().flatten().collect()
}

fn undelivered(intents: u64) -> Option<Finding> {
    (intents > 0).then(|| Finding {
        message: format!(
            "This node holds writes whose replicas were down. Waiting for delivery: {}.",
            human::count(intents)
        ),
        action:
            "Restart the nodes that are down. If all are up, look in this node's log for a key \
            that has no room. Keep this node's data directory, because it may have the \
            only copy of these writes."
                .to_owned(),
        ..Finding::of_kind(INTENTS_WAITING)
    })
}

fn gc_delayed(seconds: u64) -> Option<Finding> {
    let delay = Duration::from_secs(seconds);
    (delay >= GC_DELAY_MAX).then(|| Finding {
        message: format!(
            "Tombstone GC has waited {} for a node that is down or holds undelivered writes, so \
             deleted keys keep their disk space.",
            human::duration(delay)
        ),
        action: "It continues once every such node has returned or has left the cluster."
            .to_owned(),
        ..Finding::of_kind("tombstone_gc_delayed")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn held_intents_and_a_long_gc_delay_are_reported() {
        assert_eq!((undelivered(0), gc_delayed(299)), (None, None));
        assert!(undelivered(12).unwrap().message.ends_with(": 12."));
        assert!(gc_delayed(300).unwrap().message.contains("5 min"));
    }
}
