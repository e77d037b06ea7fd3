//! Detects shards of strong namespaces that have no leader, cannot be read or are too large.

use ringwood_api::human;
use ringwood_api::json::{Finding, OutgrownNamespace, ShardsSummary};

/// Returns the findings about the shards of the whole cluster.
pub(super) fn detect(shards: &ShardsSummary) -> Vec<Finding> {
    let finding = |kind: &str, count: usize, condition: &str, action: &str| {
        (count > 0).then(|| Finding {
            severe: true,
            message: format!(
                "{} of {} shards of strong namespaces {condition}. Writes and linearizable reads \
                 of their keys fail.",
                human::count(count as u64),
                human::count(shards.count as u64)
            ),
            action: action.to_owned(),
            ..Finding::of_kind(kind)
        })
    };
    let stuck = finding(
        "shards_stuck",
        shards.stuck,
        "lost a majority of their voters",
        "Start every node whose disk still exists. If that is not enough, `ringwood cluster \
         accept-loss` continues each shard from its best remaining copy.",
    );
    let leaderless = finding(
        "shards_leaderless",
        shards.leaderless.saturating_sub(shards.stuck),
        "have no leader",
        "An election takes a few seconds. If this lasts, start the nodes that are down, or restore \
         the link to them. `ringwood cluster shards` lists the voters of each shard.",
    );
    stuck
        .into_iter()
        .chain(leaderless)
        .chain(shards.outgrown.iter().map(outgrown))
        .chain(
            shards
                .split_budgets
                .iter()
                .map(|(name, &used)| split_budget(name, used)),
        )
        .collect()
}

fn split_budget(name: &str, percent: usize) -> Finding {
    Finding {
        message: format!(
            "Namespace {name} has used {percent} % of its budget for splits and merges. At 100 %, it keeps \
             serving, but they stop."
        ),
        action:
            "Raise its `--split-bytes` so that it splits less often, or copy its keys into a new \
                 namespace and drop this one with `--purge`. A `storage.log_segment_len` below 16 MiB lowers the budget."
                .to_owned(),
        ..Finding::of_kind("shards_split_budget")
    }
}

fn outgrown(namespace: &OutgrownNamespace) -> Finding {
    let name = &namespace.name;
    Finding {
        message: format!(
            "Namespace {name} has a shard of {} that cannot split, so it does not spread over more nodes.",
            human::bytes(namespace.bytes)
        ),
        action: match namespace.shards_max {
            None => {
                format!("Let its shards split with `ringwood namespace set {name} --shards auto`.")
            }
            Some(limit) => format!(
                "Raise its limit of {limit} with `ringwood namespace set {name} --shards-max N`."
            ),
        },
        ..Finding::of_kind("shards_outgrown")
    }
}

/// Returns the finding about this node's unreadable copies.
pub(super) fn damaged(count: u64) -> Option<Finding> {
    (count > 0).then(|| Finding {
        severe: true,
        message: format!(
            "This node cannot read its copy of {} shards of strong namespaces.",
            human::count(count)
        ),
        action: "The server's log gives the cause. A shard with other replicas replaces the copy \
                 automatically. Otherwise follow docs/operations/damage.md."
            .to_owned(),
        ..Finding::of_kind("shards_damaged")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stuck_shard_is_not_also_reported_as_leaderless() {
        let findings = |leaderless, stuck| {
            detect(&ShardsSummary {
                count: 16,
                leaderless,
                stuck,
                ..ShardsSummary::default()
            })
        };
        assert_eq!(findings(0, 0), []);
        assert!(matches!(&findings(2, 2)[..], [one] if one.action.contains("accept-loss")));
        assert!(findings(5, 2)[1].message.starts_with("3 of 16 shards"));
    }
}
