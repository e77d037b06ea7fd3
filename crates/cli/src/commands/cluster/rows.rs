//! Formats responses of the cluster API as tables and sentences.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::ui::human;

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

fn number(value: &Value) -> u64 {
    value.as_u64().unwrap_or_default()
}

fn all(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn titles(titles: &[&str]) -> Vec<String> {
    titles.iter().map(|title| (*title).to_owned()).collect()
}

/// Formats a number of partitions.
pub(super) fn partitions(count: u64) -> String {
    match count {
        1 => "1 partition".to_owned(),
        count => format!("{} partitions", human::count(count)),
    }
}

/// Builds the table of each node's load before and after a plan. It is empty if nothing moves.
pub(super) fn plan(plan: &Value) -> Vec<Vec<String>> {
    if all(&plan["moves"]).next().is_none() {
        return Vec::new();
    }
    let loads = all(&plan["loads"]).map(|load| {
        vec![
            text(&load["node"]),
            human::count(number(&load["before"])),
            human::count(number(&load["after"])),
            human::bytes(number(&load["bytes_in"])),
            human::bytes(number(&load["bytes_out"])),
        ]
    });
    let head = titles(&["NODE", "PARTITIONS", "AFTER", "RECEIVES", "SENDS"]);
    [head].into_iter().chain(loads).collect()
}

/// Summarizes a plan: the number, size, duration and reasons of its moves, and the placement
/// violations that remain.
pub(super) fn about_plan(plan: &Value) -> Vec<String> {
    let mut reasons = BTreeMap::<String, u64>::new();
    for one in all(&plan["moves"]) {
        *reasons.entry(text(&one["why"])).or_default() += 1;
    }
    let moves: u64 = reasons.values().sum();
    let mut lines = Vec::new();
    if moves == 0 {
        lines.push("the cluster is balanced; no partitions would move".to_owned());
    } else {
        let reasons = reasons.iter().map(|(why, count)| {
            let count = human::count(*count);
            format!("{count} {}", reason_text(why))
        });
        lines.push(format!(
            "{} replicas would move (about {}, at least {} s): {}",
            human::count(moves),
            human::bytes(number(&plan["bytes"])),
            number(&plan["seconds"]),
            reasons.collect::<Vec<_>>().join(", ")
        ));
        lines.push("run `ringwood cluster apply` to start the moves".to_owned());
    }
    let short = number(&plan["short_of_replicas"]);
    if short > 0 {
        let short = partitions(short);
        lines.push(format!(
            "{short} would remain under-replicated, because the cluster has too few nodes"
        ));
    }
    let short = number(&plan["short_of_zones"]);
    if short > 0 {
        let short = partitions(short);
        lines.push(format!(
            "{short} would still span fewer zones than possible"
        ));
    }
    lines
}

fn reason_text(why: &str) -> &str {
    match why {
        "missing" => "to restore missing replicas",
        "leaves" => "to drain leaving nodes",
        "dead" => "to replace failed nodes",
        "joins" => "to fill new nodes",
        "zone" => "to span more zones",
        "balance" => "to balance the load",
        "surplus" => "to drop surplus replicas",
        other => other,
    }
}

/// Builds the table of a key's replicas and their versions.
pub(super) fn holders(found: &Value) -> Vec<Vec<String>> {
    let holders = all(&found["replicas"]).map(|one| {
        let holds = match (&one["failure"], &one["version"]) {
            (Value::String(why), _) => why.clone(),
            (_, Value::String(version)) if one["tombstone"] == true => {
                format!("deleted by {version}")
            }
            (_, Value::String(version)) => match number(&one["siblings"]) {
                0 | 1 => version.clone(),
                siblings => format!("{siblings} siblings, newest {version}"),
            },
            _ => "none".to_owned(),
        };
        let mut state = text(&one["state"]);
        for (is, suffix) in [("joining", ", joining"), ("rebuilding", ", rebuilding")] {
            if one[is] == true {
                state.push_str(suffix);
            }
        }
        vec![text(&one["node"]), state, holds]
    });
    let partition = format!("VERSION (PARTITION {})", number(&found["partition"]));
    let head = titles(&["NODE", "STATE", &partition]);
    [head].into_iter().chain(holders).collect()
}

/// Describes the remaining work of a leaving node.
pub(super) fn awaited(node: &Value) -> &'static str {
    match (number(&node["hints_waiting"]) > 0, node["votes"] == true) {
        (true, true) => "to hand off its hints and its vote; nodes that are down can delay both",
        (true, false) => "to hand off its hints; nodes that are down can delay this",
        (false, true) => "to hand off its vote; a majority of the new voters must be reachable",
        (false, false) => "to be removed from the cluster",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn leave_wait_names_the_remaining_work() {
        for (hints, votes) in [(0, false), (0, true), (4, false), (4, true)] {
            let description = awaited(&json!({ "hints_waiting": hints, "votes": votes }));
            assert_eq!(
                description.contains("its hints"),
                hints > 0,
                "{description}"
            );
            assert_eq!(description.contains("its vote"), votes, "{description}");
        }
    }

    #[test]
    fn plan_summary_states_size_duration_and_reasons() {
        let plan = json!({
            "based_on": 7, "bytes": 3_u64 << 30, "seconds": 61, "short_of_replicas": 0, "short_of_zones": 1,
            "moves": [
                {"partition": 1, "from": "n1", "to": "n4", "bytes": 5, "why": "joins"},
                {"partition": 2, "from": "n1", "to": "n4", "bytes": 5, "why": "joins"},
                {"partition": 2, "from": null, "to": "n2", "bytes": 5, "why": "missing"}],
            "loads": [{"node": "n1", "before": 256, "after": 192, "bytes_in": 0, "bytes_out": 3 << 20}],
        });
        assert_eq!(
            about_plan(&plan),
            [
                "3 replicas would move (about 3.0 GiB, at least 61 s): 2 to fill new nodes, 1 to \
                 restore missing replicas",
                "run `ringwood cluster apply` to start the moves",
                "1 partition would still span fewer zones than possible",
            ]
        );
        assert_eq!(
            super::plan(&plan)[1],
            ["n1", "256", "192", "0 B", "3.0 MiB"]
        );
        assert!(super::plan(&json!({ "moves": [] })).is_empty());
    }

    #[test]
    fn replica_table_shows_versions() {
        let found = json!({"partition": 3, "replicas": [
            {"node": "n1", "state": "healthy", "version": "a-1", "siblings": 1},
            {"node": "n2", "state": "healthy", "version": "b-1", "siblings": 1, "tombstone": true},
            {"node": "n3", "state": "down", "version": null, "failure": "unreachable"},
            {"node": "n4", "state": "healthy", "joining": true, "version": null},
            {"node": "n5", "state": "healthy", "version": "c-1", "siblings": 2}]});
        let rows = holders(&found);
        let rows: Vec<String> = rows.iter().map(|row| row.join(" | ")).collect();
        assert_eq!(
            rows,
            [
                "NODE | STATE | VERSION (PARTITION 3)",
                "n1 | healthy | a-1",
                "n2 | healthy | deleted by b-1",
                "n3 | down | unreachable",
                "n4 | healthy, joining | none",
                "n5 | healthy | 2 siblings, newest c-1",
            ]
        );
    }
}
