//! Detects shards of strong namespaces that have no leader or cannot be read.

use ringwood_api::json::ShardsSummary;

use crate::ui::human;

use super::Warning;

/// Returns the warnings about the shards of the whole cluster.
pub(super) fn detect(shards: &ShardsSummary) -> Vec<Warning> {
    let warning = |count: usize, condition: &str, action: &str| {
        (count > 0).then(|| Warning {
            severe: true,
            message: format!(
                "{} of {} shards of strong namespaces {condition}. Writes and linearizable reads \
                 of their keys fail.",
                human::count(count as u64),
                human::count(shards.count as u64)
            ),
            action: action.to_owned(),
        })
    };
    let stuck = warning(
        shards.stuck,
        "lost a majority of their voters",
        "Start every node whose disk still exists. If that is not enough, `ringwood cluster \
         accept-loss` continues each shard from its best remaining copy.",
    );
    let leaderless = warning(
        shards.leaderless.saturating_sub(shards.stuck),
        "have no leader",
        "An election takes a few seconds. If this lasts, start the nodes that are down, or restore \
         the link to them. `ringwood cluster shards` lists the voters of each shard.",
    );
    stuck.into_iter().chain(leaderless).collect()
}

/// Returns the warning about this node's unreadable copies.
pub(super) fn damaged(count: u64) -> Option<Warning> {
    (count > 0).then(|| Warning {
        severe: true,
        message: format!(
            "This node cannot read its copy of {} shards of strong namespaces.",
            human::count(count)
        ),
        action: "The server's log gives the cause. A shard with other replicas replaces the copy \
                 automatically. Otherwise restore the namespace from a backup."
            .to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stuck_shard_is_not_also_reported_as_leaderless() {
        let warnings = |leaderless, stuck| {
            detect(&ShardsSummary {
                count: 16,
                leaderless,
                stuck,
                ..ShardsSummary::default()
            })
        };
        assert_eq!(warnings(0, 0), []);
        assert!(matches!(&warnings(2, 2)[..], [one] if one.action.contains("accept-loss")));
        assert!(warnings(5, 2)[1].message.starts_with("3 of 16 shards"));
    }
}
