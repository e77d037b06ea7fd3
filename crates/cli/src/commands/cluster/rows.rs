//! Formats responses of the cluster API as tables and sentences.

use std::collections::BTreeMap;

use ringwood_api::json::{
    ClusterReply, KeyText, NodeRow, PlanReply, ShardRow, StoredVersion, WhereReply, base64_decode,
};
use ringwood_cli_core::ui::{human, output};

fn titles(titles: &[&str]) -> Vec<String> {
    titles.iter().map(|title| (*title).to_owned()).collect()
}

/// Formats a number of partitions.
pub(super) fn partitions(count: usize) -> String {
    match count {
        1 => "1 partition".to_owned(),
        count => format!("{} partitions", human::count(count as u64)),
    }
}

/// Builds the table of the current members.
pub(super) fn nodes(nodes: &[NodeRow]) -> Vec<Vec<String>> {
    let text = |text: &str| match text {
        "" => "-".to_owned(),
        text => output::printable(text.as_bytes()),
    };
    let members = nodes.iter().filter(|node| node.state != "removed");
    let regions = Vec::from_iter(members.clone().map(|node| &*node.region));
    let members = members.map(|node| {
        let notes = [
            Some(&*node.state),
            (node.role == "coordinator").then_some("coordinator"),
            node.leaving.then_some("leaving"),
            node.maintenance_until.map(|_| "maintenance"),
            node.trouble.as_ref().map(|_| "degraded"),
        ];
        vec![
            text(&node.name),
            notes.into_iter().flatten().collect::<Vec<_>>().join(", "),
            text(&node.zone),
            node.weight.to_string(),
            node.partitions.to_string(),
            if node.votes { "yes" } else { "no" }.to_owned(),
            text(&node.client_address),
            text(&node.peer_address),
        ]
    });
    let head = titles(&[
        "NODE",
        "STATE",
        "ZONE",
        "WEIGHT",
        "PARTITIONS",
        "VOTER",
        "CLIENTS",
        "PEERS",
    ]);
    with_regions([head].into_iter().chain(members).collect(), &regions)
}

/// Inserts a column with the region of each node after the state, if any node has a region.
fn with_regions(mut table: Vec<Vec<String>>, regions: &[&str]) -> Vec<Vec<String>> {
    if regions.iter().any(|region| !region.is_empty()) {
        for (row, region) in table.iter_mut().zip(["REGION"].iter().chain(regions)) {
            let region = if region.is_empty() { "-" } else { region };
            row.insert(2, output::printable(region.as_bytes()));
        }
    }
    table
}

/// Formats the numbers of stuck partitions and shards, of which at least one is positive.
pub(super) fn stuck(cluster: &ClusterReply) -> String {
    let shards = match cluster.shards.stuck {
        1 => "1 shard".to_owned(),
        count => format!("{} shards", human::count(count as u64)),
    };
    match (cluster.partitions_stuck, cluster.shards.stuck) {
        (count, 0) => partitions(count),
        (0, _) => shards,
        (count, _) => format!("{} and {shards}", partitions(count)),
    }
}

/// Returns the warning that names the stuck shards, if there are any.
pub(super) fn lost_shards(shards: &[ShardRow]) -> Option<String> {
    let mut stuck = BTreeMap::<&str, Vec<String>>::new();
    for row in shards.iter().filter(|row| row.state == "stuck") {
        (stuck.entry(&row.namespace).or_default()).push(row.shard.to_string());
    }
    let names = stuck.iter().map(|(namespace, numbers)| {
        let namespace = output::printable(namespace.as_bytes());
        format!("{namespace} ({})", numbers.join(", "))
    });
    let names = Vec::from_iter(names).join(", ");
    (!stuck.is_empty()).then(|| format!("these shards may lack acknowledged writes: {names}"))
}

/// Builds the table of the shards of strong namespaces. A cluster with regions gets two more columns,
/// and so does a list with the bounds of range shards.
pub(super) fn shards(shards: &[ShardRow]) -> Vec<Vec<String>> {
    let text = |text: &str| output::printable(text.as_bytes());
    let has_bounds = shards.iter().any(|shard| shard.bounds.is_some());
    let rows = shards.iter().map(|shard| {
        let mut row = vec![
            text(&shard.namespace),
            shard.shard.to_string(),
            text(&match (&*shard.role, &*shard.state) {
                ("" | "serving", state) => state.to_owned(),
                (role, "ready") => role.to_owned(),
                (role, state) => format!("{role},{state}"),
            }),
            text(shard.leader.as_deref().unwrap_or("-")),
            text(&shard.voters.join(",")),
            shard.term.to_string(),
            human::count(shard.lag),
            human::count(shard.keys),
            human::bytes(shard.bytes),
        ];
        if let Some(home) = &shard.home {
            row.extend([text(home), text(&shard.learners.join(","))]);
        }
        if has_bounds {
            let bounds = shard.bounds.as_ref();
            row.push(bound(bounds.map(|one| &one.start)));
            row.push(bound(bounds.and_then(|one| one.end.as_ref())));
        }
        row
    });
    let mut head = titles(&[
        "NAMESPACE",
        "SHARD",
        "STATE",
        "LEADER",
        "VOTERS",
        "TERM",
        "LAG",
        "KEYS",
        "DATA",
    ]);
    if shards.iter().any(|shard| shard.home.is_some()) {
        head.extend(titles(&["HOME", "LEARNERS"]));
    }
    if has_bounds {
        head.extend(titles(&["START", "END"]));
    }
    [head].into_iter().chain(rows).collect()
}

/// Formats a bound of a shard in quotes, or a dash if there is none.
fn bound(bound: Option<&KeyText>) -> String {
    let Some(KeyText { key, key64 }) = bound else {
        return "-".to_owned();
    };
    let binary = key64.as_deref().and_then(base64_decode);
    let key = key.as_deref().map(str::as_bytes).or(binary.as_deref());
    format!("\"{}\"", output::printable(key.unwrap_or_default()))
}

/// Builds the table of each node's load before and after a plan. It is empty if nothing moves.
pub(super) fn plan(plan: &PlanReply) -> Vec<Vec<String>> {
    if plan.moves.is_empty() {
        return Vec::new();
    }
    let loads = plan.loads.iter().map(|load| {
        vec![
            load.node.clone(),
            human::count(load.before as u64),
            human::count(load.after as u64),
            human::bytes(load.bytes_in),
            human::bytes(load.bytes_out),
        ]
    });
    let head = titles(&["NODE", "PARTITIONS", "AFTER", "RECEIVES", "SENDS"]);
    [head].into_iter().chain(loads).collect()
}

/// Summarizes a plan: the number, size, duration and reasons of its moves, and the placement
/// violations that remain.
pub(super) fn about_plan(plan: &PlanReply) -> Vec<String> {
    let mut reasons = BTreeMap::<String, u64>::new();
    for one in &plan.moves {
        *reasons.entry(one.why.clone()).or_default() += 1;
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
        let time = match plan.seconds {
            0 => String::new(),
            seconds => format!(", at least {seconds} s"),
        };
        lines.push(format!(
            "{} replicas would move (about {}{time}): {}",
            human::count(moves),
            human::bytes(plan.bytes),
            reasons.collect::<Vec<_>>().join(", ")
        ));
        lines.push("run `ringwood cluster apply` to start the moves".to_owned());
    }
    let short = plan.short_of_replicas;
    if short > 0 {
        let short = partitions(short);
        lines.push(format!(
            "{short} would remain under-replicated, because the cluster has too few nodes"
        ));
    }
    let short = plan.short_of_zones;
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

/// Builds the table of a key's replicas, with their versions or with the key's shard.
pub(super) fn holders(found: &WhereReply) -> Vec<Vec<String>> {
    let holders = found.replicas.iter().map(|replica| {
        let mut state = replica.state.clone();
        if replica.joining {
            state.push_str(", joining");
        }
        if replica.rebuilding {
            state.push_str(", rebuilding");
        }
        let version = replica.stored.as_ref().and_then(describe_version);
        let last = match found.shard {
            Some(shard) => shard.to_string(),
            None => version.unwrap_or_else(|| "none".to_owned()),
        };
        vec![replica.node.clone(), state, last]
    });
    let last = match found.shard {
        Some(_) => "SHARD".to_owned(),
        None => format!("VERSION (PARTITION {})", found.partition),
    };
    let head = titles(&["NODE", "STATE", &last]);
    let regions = Vec::from_iter(found.replicas.iter().map(|one| &*one.region));
    with_regions([head].into_iter().chain(holders).collect(), &regions)
}

fn describe_version(stored: &StoredVersion) -> Option<String> {
    if stored.failure.is_some() {
        return stored.failure.clone();
    }
    let version = stored.version.as_ref()?;
    Some(match stored.siblings {
        _ if stored.tombstone => format!("deleted by {version}"),
        0 | 1 => version.clone(),
        siblings => format!("{siblings} siblings, newest {version}"),
    })
}

/// Describes the remaining work of a leaving node.
pub(super) fn awaited(node: &NodeRow) -> &'static str {
    match (node.hints_waiting > Some(0), node.votes) {
        _ if node.state == "down" => {
            "to return, because it may hold acknowledged writes that no other node has; if it is \
             lost, run `ringwood cluster remove`"
        }
        (true, true) => "to hand off its hints and its vote; nodes that are down can delay both",
        (true, false) => "to hand off its hints; nodes that are down can delay this",
        (false, true) => "to hand off its vote; a majority of the new voters must be reachable",
        (false, false) => "to be removed from the cluster",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringwood_api::json::KeyReplica;
    use serde_json::{from_value, json};

    #[test]
    fn node_table_lists_members_with_their_zones_as_text() {
        let node = |name: &str, state: &str| NodeRow {
            name: name.to_owned(),
            state: state.to_owned(),
            zone: "a\n\x1b[2J".to_owned(),
            leaving: true,
            ..NodeRow::default()
        };
        let rows = nodes(&[node("n1", "down"), node("n2", "removed")]);
        assert_eq!(rows.len(), 2);
        assert_eq!(rows[1][..3], ["n1", "down, leaving", r"a\n\u{1b}[2J"]);
    }

    #[test]
    fn leave_wait_names_the_remaining_work() {
        for (hints, votes) in [(0, false), (0, true), (4, false), (4, true)] {
            let description = awaited(&NodeRow {
                hints_waiting: Some(hints),
                votes,
                ..NodeRow::default()
            });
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
        let plan: PlanReply = from_value(plan).unwrap();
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
        assert!(super::plan(&PlanReply::default()).is_empty());
    }

    #[test]
    fn replica_table_shows_versions() {
        let replica = |node: &str, state: &str, version: Option<&str>, siblings| KeyReplica {
            node: node.to_owned(),
            state: state.to_owned(),
            stored: Some(StoredVersion {
                version: version.map(str::to_owned),
                siblings,
                ..StoredVersion::default()
            }),
            ..KeyReplica::default()
        };
        let mut replicas = vec![
            replica("n1", "healthy", Some("a-1"), 1),
            replica("n2", "healthy", Some("b-1"), 1),
            replica("n3", "down", None, 0),
            replica("n4", "healthy", None, 0),
            replica("n5", "healthy", Some("c-1"), 2),
        ];
        replicas[1].stored.as_mut().unwrap().tombstone = true;
        replicas[2].stored.as_mut().unwrap().failure = Some("unreachable".to_owned());
        replicas[3].joining = true;
        let rows = holders(&WhereReply {
            partition: 3,
            replicas,
            ..WhereReply::default()
        });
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
