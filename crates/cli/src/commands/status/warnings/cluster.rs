//! Detects the conditions of a cluster that need an operator: lost quorums, unhealthy members and
//! unfinished upgrades.

use ringwood_api::json::{NodeRow, NodeState};
use ringwood_cli_core::ui::human;

use super::super::reading::{Reading, is_coordinator};
use super::{Warning, regions};

/// Returns the warnings about the cluster. A standalone node can only have an upgrade hold.
pub(super) fn detect(now: &Reading) -> Vec<Warning> {
    let cluster = [
        unknown(now),
        waiting_for_peers(now),
        stuck(now),
        unavailable(now),
        leaderless(now),
        down(now),
        departing(now),
        unresponsive(now),
        disputed(now),
        upgrade_blocked(now),
        upgrade_held(now),
    ];
    let degraded = now.members.iter().map(|member| degraded(now, member));
    cluster.into_iter().chain(degraded).flatten().collect()
}

fn unknown(now: &Reading) -> Option<Warning> {
    let error = now.cluster.error.as_ref()?;
    Some(Warning {
        severe: false,
        message: format!("The state of the cluster is unknown: {error}."),
        action: "Run `ringwood status` again, or with the --url of another node.".to_owned(),
    })
}

fn waiting_for_peers(now: &Reading) -> Option<Warning> {
    let awaits = now.cluster.summary.awaits.as_ref()?;
    Some(Warning {
        severe: true,
        message: format!("This node is waiting: {awaits}."),
        action: "The wait ends once the other members are up and connected. If some are lost or \
            were also copied, see \"Stale or copied data directory\" in docs/troubleshooting.md."
            .to_owned(),
    })
}

fn leaderless(now: &Reading) -> Option<Warning> {
    let cluster = &now.cluster.summary;
    // The warning about an unreachable region covers the loss of its voters.
    let is_explained =
        (cluster.regions.iter()).any(|one| regions::blocks_metadata(&cluster.regions, one));
    (cluster.cluster.is_some() && cluster.leader.is_none() && !is_explained).then(|| Warning {
        severe: true,
        message: "This node knows no metadata leader: members, partitions and namespaces cannot \
            be changed."
            .to_owned(),
        action: "Running nodes keep serving while enough replicas respond. A leader is elected \
            once a majority of the voters can reach each other; the log shows why they cannot. If \
            a majority lost their disks or were restored from copies, see \"Lost quorum\" in \
            docs/troubleshooting.md."
            .to_owned(),
    })
}

fn stuck(now: &Reading) -> Option<Warning> {
    let stuck = now.cluster.summary.partitions_stuck as u64;
    (stuck > 0).then(|| Warning {
        severe: true,
        message: format!(
            "{} of {} partitions lost too many replicas to be rebuilt safely. Requests for their \
             keys are rejected.",
            human::count(stuck),
            human::count(now.cluster.summary.partitions as u64)
        ),
        action: "Start every node whose disk still exists. If that is not enough, `ringwood \
            cluster accept-loss` continues without the data of the lost disks."
            .to_owned(),
    })
}

/// Reports the partitions without a quorum, unless another warning already explains them.
fn unavailable(now: &Reading) -> Option<Warning> {
    let cluster = &now.cluster.summary;
    let count = cluster.partitions_unavailable;
    (count > cluster.partitions_stuck && now.node.state != NodeState::Waiting).then(|| Warning {
        severe: true,
        message: format!(
            "{} of {} partitions have too few responding, in-sync replicas. Quorum requests for \
             their keys fail.",
            human::count(count as u64),
            human::count(cluster.partitions as u64)
        ),
        action: "Start the nodes that are down, and wait for any rebuilds. If disks are lost, see \
            \"Lost quorum\" in docs/troubleshooting.md."
            .to_owned(),
    })
}

/// Reports the members that are down and that no operator has removed or replaced yet.
fn down(now: &Reading) -> Option<Warning> {
    let down = names(now, |one| is_down(one) && !one.leaving);
    let first = *down.first()?;
    let brake = now.cluster.summary.brake.as_ref();
    let brake = brake.map_or(String::new(), |brake| {
        format!(" Automatic failure declaration is suspended: {brake}.")
    });
    // `remove` is refused if fewer nodes than replicas would remain.
    let mut regions = now
        .cluster
        .summary
        .regions
        .iter()
        .filter(|one| one.replicas > 0);
    let region = regions.find(|region| {
        (now.members.iter()).any(|one| one.name == first && one.region == region.name)
    });
    let replicas = region.map_or(now.cluster.summary.replicas, |region| region.replicas);
    let others = names(now, |one| {
        let is_near = region.is_none_or(|region| region.name == one.region);
        one.name != first && !one.leaving && is_active(one) && !is_coordinator(one) && is_near
    });
    let remove = format!("run `ringwood cluster remove {first}`");
    let replace = format!("join a new node and run `ringwood cluster replace {first} NEW`");
    let way_out = if (now.members.iter()).any(|one| one.name == first && is_coordinator(one)) {
        remove
    } else if others.len() >= usize::from(replicas) {
        format!("{remove}, or {replace}")
    } else {
        replace
    };
    // A recovery marks the nodes that it leaves out as permanently failed.
    let exception = match now
        .members
        .iter()
        .any(|one| one.state == "permanently_failed")
    {
        true => {
            " A node that `ringwood recover` left out is lost: never start it with its old data."
        }
        false => "",
    };
    Some(Warning {
        severe: false,
        message: format!("Down: {}.{brake}", down.join(", ")),
        action: format!(
            "Restart the node, and it catches up automatically. If it is lost, {way_out}.{exception}"
        ),
    })
}

/// Reports the members that are down and already on their way out of the cluster.
fn departing(now: &Reading) -> Option<Warning> {
    let is_departing = |one: &NodeRow| is_down(one) && one.leaving;
    let names = names(now, is_departing);
    let awaited = (now.members.iter()).find(|one| is_departing(one) && one.state == "down");
    let action = match awaited {
        _ if now.cluster.summary.partitions_stuck > 0 => {
            "The removal cannot finish while partitions are stuck.".to_owned()
        }
        _ if now.cluster.summary.shards.stuck > 0 => {
            "The removal cannot finish while shards are stuck.".to_owned()
        }
        Some(NodeRow { name, .. }) => format!(
            "The partitions move from the other replicas where possible. If the moves stop, \
             restart {name}, or run `ringwood cluster remove {name}` if it is lost."
        ),
        None => "The removal ends when the partitions have moved to other nodes.".to_owned(),
    };
    (!names.is_empty()).then(|| Warning {
        severe: false,
        message: format!("Down and being removed: {}.", names.join(", ")),
        action,
    })
}

/// Reports the members that do not respond and are not down yet.
fn unresponsive(now: &Reading) -> Option<Warning> {
    let names = names(now, |one| {
        one.state == "suspicious" || now.is_unresponsive(one) && !now.has_fault(one)
    });
    (!names.is_empty()).then(|| Warning {
        severe: false,
        message: format!("Not responding: {}.", names.join(", ")),
        action: "Check that the node is running and that the other nodes can reach it.".to_owned(),
    })
}

/// Reports a problem that a member has found in itself. This node's state has its own warnings.
fn degraded(now: &Reading, member: &NodeRow) -> Option<Warning> {
    let trouble = member.trouble.as_ref()?;
    let (message, action) = match member.id == now.node.node {
        true if now.node.state != NodeState::Ready => return None,
        true => (
            format!("This node is running, but {trouble}."),
            "See the server's log for the cause.".to_owned(),
        ),
        false => (
            format!("{} is reachable, but {trouble}.", member.name),
            format!(
                "Run `ringwood status --url {}` for details.",
                ringwood_cli_core::client::url_like(&now.url, &member.client_address)
            ),
        ),
    };
    Some(Warning {
        severe: false,
        message,
        action,
    })
}

fn disputed(now: &Reading) -> Option<Warning> {
    let keys = now.cluster.summary.keys_disputed;
    (keys > 0).then(|| Warning {
        severe: false,
        message: format!(
            "Keys whose replicas differ in a way that scrub cannot resolve: {}.",
            human::count(keys)
        ),
        action: "The nodes' logs list these keys, and `ringwood cluster where KEY` shows each \
            replica's version. Write them again or delete them."
            .to_owned(),
    })
}

fn upgrade_blocked(now: &Reading) -> Option<Warning> {
    let names = &now.cluster.summary.upgrade_blocked_by;
    (!names.is_empty()).then(|| Warning {
        severe: false,
        message: format!(
            "The features of this release are off, because these members run an earlier release \
             or do not respond: {}.",
            names.join(", ")
        ),
        action: match now.cluster.summary.upgrade_held {
            true => "Upgrade, restart or remove them before you finish the upgrade.",
            false => "Upgrade, restart or remove them. The features then switch on automatically, which \
                ends the option of rolling back. To keep it, first run `ringwood cluster upgrade hold`.",
        }
        .to_owned(),
    })
}

fn upgrade_held(now: &Reading) -> Option<Warning> {
    let cluster = &now.cluster.summary;
    cluster.upgrade_held.then(|| Warning {
        severe: false,
        message: format!(
            "Upgrades are held at peer protocol {}, so the features of later protocols stay off. \
             A rollback cannot go further than the release that introduced this protocol. \
             The upgrade guide lists its other limits.",
            cluster.peer_protocol
        ),
        action: "Once every node runs the new release and you no longer need to roll back, run \
            `ringwood cluster upgrade finish`."
            .to_owned(),
    })
}

/// Returns the names of the members that satisfy `condition`. It omits those of an unreachable region,
/// which has its own warning and different advice.
fn names(now: &Reading, condition: impl Fn(&NodeRow) -> bool) -> Vec<&str> {
    let is_cut_off = |one: &NodeRow| {
        let mut regions = now.cluster.summary.regions.iter();
        regions.any(|region| region.name == one.region && region.is_unreachable())
    };
    let members = (now.members.iter()).filter(|one| condition(one) && !is_cut_off(one));
    members.map(|one| &*one.name).collect()
}

fn is_down(member: &NodeRow) -> bool {
    matches!(&*member.state, "down" | "permanently_failed")
}

fn is_active(member: &NodeRow) -> bool {
    !matches!(&*member.state, "permanently_failed" | "removed")
}
