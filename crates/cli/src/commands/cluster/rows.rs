//! Answers about a cluster, as people read them.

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

/// So many partitions.
pub(super) fn partitions(count: u64) -> String {
    match count {
        1 => "1 partition".to_owned(),
        count => format!("{} partitions", human::count(count)),
    }
}

/// What each node holds before a plan and after it; nothing where nothing moves.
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
    let head = titles(&["NODE", "PARTITIONS", "AFTERWARDS", "GETS", "GIVES"]);
    [head].into_iter().chain(loads).collect()
}

/// What moves, how much, how long and why; and what a plan does not mend.
pub(super) fn about_plan(plan: &Value) -> Vec<String> {
    let mut reasons = BTreeMap::<String, u64>::new();
    for one in all(&plan["moves"]) {
        *reasons.entry(text(&one["why"])).or_default() += 1;
    }
    let moves: u64 = reasons.values().sum();
    let mut lines = Vec::new();
    if moves == 0 {
        lines.push("nothing would move: every node holds its share".to_owned());
    } else {
        let reasons = reasons.iter().map(|(why, count)| {
            let count = human::count(*count);
            format!("{count} {}", because(why))
        });
        lines.push(format!(
            "{} replicas would move, about {}, in {} s at least: {}",
            human::count(moves),
            human::bytes(number(&plan["bytes"])),
            number(&plan["seconds"]),
            reasons.collect::<Vec<_>>().join(", ")
        ));
        lines.push("`ringwood cluster apply` does it".to_owned());
    }
    let short = number(&plan["short_of_replicas"]);
    if short > 0 {
        let short = partitions(short);
        lines.push(format!(
            "{short} would still have fewer replicas than they should: there are too few nodes"
        ));
    }
    let short = number(&plan["short_of_zones"]);
    if short > 0 {
        let short = partitions(short);
        lines.push(format!(
            "{short} would still stand in fewer zones than there are"
        ));
    }
    lines
}

fn because(why: &str) -> &str {
    match why {
        "missing" => "are missing",
        "leaves" => "are on nodes that leave",
        "dead" => "were on nodes that are gone",
        "joins" => "go to nodes that have joined",
        "zone" => "get into more zones",
        "balance" => "even out what nodes hold",
        "surplus" => "are too many",
        other => other,
    }
}

/// Who has a key, and what each holds of it.
pub(super) fn holders(found: &Value) -> Vec<Vec<String>> {
    let holders = all(&found["replicas"]).map(|one| {
        let holds = match (&one["failure"], &one["version"]) {
            (Value::String(why), _) => why.clone(),
            (_, Value::String(version)) if one["tombstone"] == true => {
                format!("deleted by {version}")
            }
            (_, Value::String(version)) => match number(&one["siblings"]) {
                0 | 1 => version.clone(),
                siblings => format!("{siblings} siblings, the latest {version}"),
            },
            _ => "nothing".to_owned(),
        };
        let mut state = text(&one["state"]);
        for (is, what) in [("joining", ", joining"), ("rebuilding", ", rebuilding")] {
            if one[is] == true {
                state.push_str(what);
            }
        }
        vec![text(&one["node"]), state, holds]
    });
    let partition = format!("HOLDS (PARTITION {})", number(&found["partition"]));
    let head = titles(&["NODE", "STATE", &partition]);
    [head].into_iter().chain(holders).collect()
}

/// What a node that leaves has still to do, by its row of `/v1/cluster/nodes`.
pub(super) fn awaited(node: &Value) -> &'static str {
    match (number(&node["hints_waiting"]) > 0, node["votes"] == true) {
        (true, true) => "to hand over its hints and its vote; nodes that are down hold up both",
        (true, false) => "to hand over its hints; nodes that are down hold that up",
        (false, true) => "to hand over its vote; most of those who vote then must answer",
        (false, false) => "to be let go by the others",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn who_waits_for_a_node_to_leave_hears_what_for() {
        for (hints, votes) in [(0, false), (0, true), (4, false), (4, true)] {
            let said = awaited(&json!({ "hints_waiting": hints, "votes": votes }));
            assert_eq!(said.contains("its hints"), hints > 0, "{said}");
            assert_eq!(said.contains("its vote"), votes, "{said}");
        }
    }

    #[test]
    fn a_plan_says_what_moves_how_much_how_long_and_why() {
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
                "3 replicas would move, about 3.0 GiB, in 61 s at least: 2 go to nodes that have joined, 1 are missing",
                "`ringwood cluster apply` does it",
                "1 partition would still stand in fewer zones than there are",
            ]
        );
        assert_eq!(
            super::plan(&plan)[1],
            ["n1", "256", "192", "0 B", "3.0 MiB"]
        );
        assert!(super::plan(&json!({ "moves": [] })).is_empty());
    }

    #[test]
    fn holders_say_what_they_have() {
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
                "NODE | STATE | HOLDS (PARTITION 3)",
                "n1 | healthy | a-1",
                "n2 | healthy | deleted by b-1",
                "n3 | down | unreachable",
                "n4 | healthy, joining | nothing",
                "n5 | healthy | 2 siblings, the latest c-1",
            ]
        );
    }
}
