//! Detects members that are down, silent, degraded or short of disk space.
//!
//! A node that reaches no majority of the voters cannot tell dead peers from a network partition. It
//! therefore never advises removing or replacing a member.

use ringwood_api::human;
use ringwood_api::json::{Finding, NodeLoad, NodeRow, NodeState};

use super::Facts;

/// A member's disk is reported if less than this share of its store's possible size is free.
const FREE_SHARE_MIN: f64 = 0.2;

/// Returns the findings about single members.
pub(super) fn detect(now: &Facts<'_>) -> Vec<Finding> {
    let down = select(now, is_down);
    let mut findings = Vec::new();
    if now.reaches_majority() {
        findings.extend(down.iter().map(|one| dead(now, one)));
    } else {
        findings.extend(beyond_reach(&down));
    }
    findings.extend(unresponsive(now));
    findings.extend(now.members.iter().filter_map(|one| degraded(now, one)));
    findings.extend(now.loads.iter().filter_map(|one| low_disk(now, one)));
    findings
}

fn beyond_reach(down: &[&NodeRow]) -> Option<Finding> {
    let nodes = names(down)?;
    Some(Finding {
        message: format!(
            "Down: {}. This node reaches no majority of the voters.",
            nodes.join(", ")
        ),
        action:
            "Those nodes may be healthy, with this one cut off from them, so remove none of them. \
            Run `ringwood status` on their machines, and then repair the network or start them."
                .to_owned(),
        nodes,
        severe: true,
        ..Finding::of_kind("no_majority")
    })
}

/// Reports a member that is down, on a node that reaches a majority.
fn dead(now: &Facts<'_>, member: &NodeRow) -> Finding {
    let name = &member.name;
    let message = match &now.cluster.brake {
        _ if member.leaving && member.state == "down" => format!("Down while leaving: {name}."),
        _ if member.leaving => format!("Down and being removed: {name}."),
        Some(brake) => {
            format!("Down: {name}. Automatic failure declaration is suspended: {brake}.")
        }
        None => format!("Down: {name}."),
    };
    let action = if member.leaving {
        departure(now, member)
    } else {
        format!(
            "{} If it is lost, {}.",
            restart(now, member),
            way_out(now, member)
        )
    };
    Finding {
        message,
        action,
        nodes: vec![name.clone()],
        ..Finding::of_kind("node_down")
    }
}

/// Describes the effect of a restart. Other nodes take over the replicas of a permanently failed one.
fn restart(now: &Facts<'_>, member: &NodeRow) -> String {
    if member.state == "down" {
        return "Restart the node, and it catches up automatically.".to_owned();
    }
    let effect = if member.is_coordinator() {
        "it serves again"
    } else if now.rebalances_after_return {
        "it gets its share of the data again automatically"
    } else {
        "then run `ringwood cluster rebalance` to give it its share of the data again"
    };
    if now.was_recovered == Some(false) {
        return format!("Restart the node, and {effect}.");
    }
    // A recovery marks the nodes that it leaves out as permanently failed.
    format!(
        "Restart the node, and {effect}. A node that `ringwood recover` left out is lost: never \
         start it with its old data."
    )
}

/// Returns the commands for a lost member, without those that the cluster would refuse.
fn way_out(now: &Facts<'_>, member: &NodeRow) -> String {
    let name = &member.name;
    let mut regions = now.cluster.regions.iter();
    let region = regions.find(|one| one.replicas > 0 && one.name == member.region);
    let replicas = region.map_or(now.cluster.replicas, |region| region.replicas);
    let others = select(now, |one| {
        let is_near = region.is_none_or(|region| region.name == one.region);
        one.id != member.id && !one.leaving && is_active(one) && !one.is_coordinator() && is_near
    });
    let remove = format!("run `ringwood cluster remove {name}`");
    let replace = format!("join a new node and run `ringwood cluster replace {name} NEW`");
    if member.is_coordinator() {
        remove
    } else if now.cluster.replicas == 1 && member.partitions > 0 {
        "so is the only copy of its data, which you must then restore from a backup".to_owned()
    } else if others.len() >= usize::from(replicas) {
        format!("{remove}, or {replace}")
    } else {
        replace
    }
}

/// Returns the action for a member that is down and already on its way out of the cluster.
fn departure(now: &Facts<'_>, NodeRow { name, state, .. }: &NodeRow) -> String {
    if now.cluster.partitions_stuck > 0 {
        "The removal cannot finish while partitions are stuck.".to_owned()
    } else if now.cluster.shards.stuck > 0 {
        "The removal cannot finish while shards are stuck.".to_owned()
    } else if state == "down" {
        format!(
            "The node stays a member, because it may hold acknowledged writes that no other node has. \
             Restart {name}, or run `ringwood cluster remove {name}` if it is lost."
        )
    } else {
        "The removal ends when the partitions have moved to other nodes.".to_owned()
    }
}

/// Reports the members that do not respond and are not down yet.
fn unresponsive(now: &Facts<'_>) -> Option<Finding> {
    let nodes = names(&select(now, |one| now.is_silent(one)))?;
    Some(Finding {
        message: format!("Not responding: {}.", nodes.join(", ")),
        action: "Check that the node is running and that the other nodes can reach it.".to_owned(),
        nodes,
        ..Finding::of_kind("node_unresponsive")
    })
}

/// Reports a problem that a member has found in itself. This node's state has its own findings.
fn degraded(now: &Facts<'_>, member: &NodeRow) -> Option<Finding> {
    let trouble = member.trouble.as_ref()?;
    let scheme = if now.uses_tls { "https://" } else { "" };
    let (message, action) = match member.id == now.node.node {
        true if now.node.state != NodeState::Ready => return None,
        true => (
            format!("This node is running, but {trouble}."),
            "See the server's log for the cause.".to_owned(),
        ),
        false => (
            format!("{} is reachable, but {trouble}.", member.name),
            format!(
                "Run `ringwood status --url {scheme}{}` for details.",
                member.client_address
            ),
        ),
    };
    Some(Finding {
        message,
        action,
        nodes: vec![member.name.clone()],
        ..Finding::of_kind("node_degraded")
    })
}

/// A full disk has its own finding, and so has this node's disk once it is nearly full.
fn low_disk(now: &Facts<'_>, NodeLoad { name, latest }: &NodeLoad) -> Option<Finding> {
    let free = *latest.get("disk_writable_bytes")?;
    let is_low = free < FREE_SHARE_MIN * (latest.get("disk_used_bytes")? + free);
    let is_unreported = |one: &NodeRow| {
        let has_finding = one.id == now.node.node && super::node::nearly_full(now).is_some();
        one.name == *name && !has_finding && one.trouble.is_none()
    };
    (is_low && now.members.iter().any(is_unreported)).then(|| Finding {
        message: format!(
            "Disk space is low on {name}: {} free.",
            human::bytes(human::round(free))
        ),
        action: "A node with a full disk rejects puts. Add nodes or disk space, or delete data."
            .to_owned(),
        nodes: vec![name.clone()],
        ..Finding::of_kind("disk_low")
    })
}

/// Returns the members that satisfy `condition`. It omits those of an unreachable region, which has its
/// own finding and different advice.
fn select<'a>(now: &Facts<'a>, condition: impl Fn(&NodeRow) -> bool) -> Vec<&'a NodeRow> {
    let is_cut_off = |one: &NodeRow| {
        let mut regions = now.cluster.regions.iter();
        regions.any(|region| region.name == one.region && region.is_unreachable())
    };
    (now.members.iter())
        .filter(|one| condition(one) && !is_cut_off(one))
        .collect()
}

/// Returns the names of `members`, unless there are none.
fn names(members: &[&NodeRow]) -> Option<Vec<String>> {
    (!members.is_empty()).then(|| members.iter().map(|one| one.name.clone()).collect())
}

fn is_down(member: &NodeRow) -> bool {
    matches!(&*member.state, "down" | "permanently_failed")
}

fn is_active(member: &NodeRow) -> bool {
    !matches!(&*member.state, "permanently_failed" | "removed")
}
