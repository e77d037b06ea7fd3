//! Observes the cluster and this node, and records their changes as
//! [events](ringwood_service::telemetry::events).
//!
//! A message about the cluster contains nothing that differs between observers, so that their events
//! can be merged.

use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use ringwood_api::json::{BackupStatus, NodeState};
use ringwood_control::topology::is_hidden;
use ringwood_env::{Clock, SystemClock};
use ringwood_node::{Policy, ShardsReport, StoredRole};
use ringwood_protocol::swim::State;
use ringwood_service::admin::{ClusterSnapshot, is_departing};
use ringwood_service::internals::Backend;
use ringwood_service::runtime::Fault;
use ringwood_service::telemetry::events::Facts;
use tokio::time::{sleep, timeout};

use crate::cluster::{faults, settings};

const INTERVAL: Duration = Duration::from_secs(2);
/// A source that takes longer is left out of one observation. It may be waiting for a hung disk.
const SOURCE_TIMEOUT: Duration = Duration::from_millis(500);
/// In a quiet cluster, only one in this many observations wakes the lanes of strong namespaces.
const SHARDS_EVERY: u64 = 5;
/// Write stalls have ended after this many observations without one.
const STALL_OBSERVATIONS: u32 = 15;

/// Records events until the future is dropped. `backups` reads the state of the backup jobs.
pub(crate) async fn observe_events<F>(backend: &Backend, backups: impl Fn() -> F)
where
    F: Future<Output = Option<BackupStatus>>,
{
    // The first observation of the cluster and the backups is no change. This node's own facts are
    // new, because it has just started.
    let mut known = [Some(Facts::default()), Some(Facts::default()), None, None];
    let (mut latest, mut stalls, mut since_stall) = (None, 0, u32::MAX);
    let (hasher, mut copied) = (RandomState::new(), None);
    for round in 0..=u64::MAX {
        let is_waiting = backend.state().0 == NodeState::Waiting;
        let current = timeout(SOURCE_TIMEOUT, fingerprint(backend, hasher.clone())).await;
        let (current, mut has_changed) = (Some((current.ok(), is_waiting)), false);
        if current != copied
            && let Ok(Ok(snapshot)) = timeout(SOURCE_TIMEOUT, ClusterSnapshot::take(backend)).await
        {
            if latest.is_none() && backend.node.is_hold_too_late(&snapshot.topology) {
                tracing::warn!(
                    "cluster.hold_upgrade came too late: the upgrade to this release has taken effect, \
                     and only a backup leads back. Confirm it with `ringwood cluster upgrade finish`"
                );
            }
            (latest, copied, has_changed) = (Some(snapshot), current, true);
        }
        let total = backend.disk_monitor().latest().stalls;
        since_stall = if total > stalls {
            0
        } else {
            since_stall.saturating_add(1)
        };
        stalls = total;
        if let Some(snapshot) = &latest
            && let Some(me) = snapshot.topology.node(backend.node.identity().node)
        {
            let is_due = has_changed || round.is_multiple_of(SHARDS_EVERY);
            let shards = match snapshot.topology.groups().is_empty() || !is_due {
                true => Ok(None),
                false => timeout(SOURCE_TIMEOUT, backend.replication.strong.report()).await,
            };
            let jobs = timeout(SOURCE_TIMEOUT, backups()).await;
            let observed = [
                Some(of_node(
                    backend,
                    snapshot,
                    &me.name,
                    since_stall < STALL_OBSERVATIONS,
                )),
                shards
                    .ok()
                    .flatten()
                    .map(|report| of_shards(&me.name, &report)),
                // A node that is catching up would report old changes as new ones.
                (has_changed && !is_waiting).then(|| of_cluster(snapshot)),
                jobs.ok().flatten().as_ref().map(of_backups),
            ];
            for (known, facts) in known.iter_mut().zip(observed) {
                if let (Some(earlier), Some(facts)) = (&*known, &facts) {
                    let events = facts.changes_since(earlier);
                    backend
                        .diagnostics()
                        .events
                        .record(SystemClock.wall(), events);
                }
                *known = facts.or(known.take());
            }
        }
        sleep(INTERVAL).await;
    }
}

/// Returns a hash that changes with the facts of the cluster. It costs far less than a snapshot.
async fn fingerprint(backend: &Backend, hasher: RandomState) -> Option<u64> {
    let Some(member) = backend.member() else {
        let namespaces = backend.node.namespace_admin().all_with_hidden();
        return Some(hasher.hash_one(Vec::from_iter(
            namespaces.iter().map(|one| (one.id(), one.name())),
        )));
    };
    let hash = member.inspect(move |cluster| {
        let states = Vec::from_iter(cluster.members().map(|one| one.state));
        let epoch = cluster.topology().map(|topology| topology.epoch().get());
        hasher.hash_one((epoch, cluster.status().leader, states))
    });
    hash.await
}

fn of_node(backend: &Backend, snapshot: &ClusterSnapshot, name: &str, is_stalling: bool) -> Facts {
    let (mut facts, disk) = (Facts::default(), backend.disk_monitor());
    let started = format!("{name} started with version {}", env!("CARGO_PKG_VERSION"));
    facts.add("node", "start", started).about(name);
    let peers = backend.member().map(|member| &**member.peers());
    for fault in Fault::find(&backend.node, disk, peers) {
        // The healer records its own events, because most damage is gone before an observation.
        if matches!(fault, Fault::Damage { .. }) {
            continue;
        }
        let row = faults::describe(snapshot, backend.node.identity().node, fault);
        let subject = format!("{:?}", (row.kind, &row.node, &row.peer));
        let ending = format!("Ended: {}", row.message);
        // The message has a duration, which changes all the time.
        facts
            .add("fault", subject, row.message)
            .about(&row.node)
            .warning(true)
            .state("")
            .ending(ending);
    }
    let state = backend.state().0;
    let problems = [
        (
            state == NodeState::DiskFull,
            "rejects puts, because its disk is full",
        ),
        (
            state == NodeState::Failed,
            "rejects writes after a disk error",
        ),
        (
            is_stalling,
            "delays writes, because flushes or compactions are behind",
        ),
    ];
    for (_, problem) in problems.into_iter().filter(|&(holds, _)| holds) {
        let ending = format!("Ended: {name} {problem}");
        facts
            .add("storage", problem, format!("{name} {problem}"))
            .about(name)
            .warning(true)
            .ending(ending);
    }
    facts
}

fn of_shards(name: &str, report: &ShardsReport) -> Facts {
    let mut facts = Facts::default();
    let led = report.copies.iter().filter(|copy| copy.is_leader);
    // The terms reveal an election that leaves the number of shards unchanged.
    let (count, terms) = (
        led.clone().count(),
        led.map(|copy| u128::from(copy.term)).sum::<u128>(),
    );
    if count > 0 {
        let message = format!(
            "{name} now leads {count} of its {} shards",
            report.copies.len()
        );
        let ending = format!("{name} no longer leads any shard");
        facts
            .add("leader", "", message)
            .about(name)
            .state(format!("{count} {terms}"))
            .ending(ending);
    }
    facts
}

fn of_cluster(snapshot: &ClusterSnapshot) -> Facts {
    let (mut facts, topology) = (Facts::default(), &snapshot.topology);
    let windows = topology.maintenance();
    for node in topology.nodes() {
        let (name, state) = (&node.name, snapshot.state(node));
        let leaving = if is_departing(node) {
            ", and is leaving the cluster"
        } else if windows.contains_key(&node.id) {
            ", and is in maintenance"
        } else {
            ""
        };
        let message = format!("{name} is {}{leaving}", state.name().replace('_', " "));
        facts
            .add("node", node.id, message)
            .about(name)
            .warning(!matches!(state, State::Healthy | State::Removed));
    }
    match snapshot.leader.map(|leader| snapshot.name(leader)) {
        Some(name) => facts
            .add("leader", "", format!("{name} leads the metadata group"))
            .about(&name),
        None => facts
            .add(
                "leader",
                "",
                "No leader of the metadata group is known".into(),
            )
            .warning(true),
    };
    for namespace in topology
        .namespaces()
        .iter()
        .filter(|one| !is_hidden(&one.name))
    {
        let (id, name) = (namespace.id, &namespace.name);
        (facts.add("namespace", id, format!("Namespace {name} was created")))
            .ending(format!("Namespace {name} was dropped"));
        let policy: Policy = serde_json::from_slice(&namespace.policy).unwrap_or_default();
        let role = match policy.role {
            StoredRole::Primary if policy.term == 0 => continue,
            StoredRole::Primary => "is a primary, and accepts writes",
            StoredRole::Standby { .. } if policy.is_loading() => "is loading its first copy",
            StoredRole::Standby { .. } => "is a standby",
            StoredRole::Stopped { .. } => "has stopped its writes for a switch",
        };
        let subject = format!("role of {id}");
        facts.add("namespace", subject, format!("Namespace {name} {role}"));
    }
    let settings = format!("{:?}", settings::describe(topology));
    facts
        .add("settings", "", "The cluster settings were changed".into())
        .state(settings);
    facts.add(
        "settings",
        "protocol",
        format!("All nodes support peer protocol {}", topology.protocol()),
    );
    super::trash::add_removals(topology, &mut facts);
    add_placement(snapshot, &mut facts);
    facts
}

fn add_placement(snapshot: &ClusterSnapshot, facts: &mut Facts) {
    let (topology, partitions) = (&snapshot.topology, || snapshot.topology.partitions().iter());
    let mut replicas = partitions().flat_map(|one| &one.replicas);
    let conditions = [
        (
            "moving",
            false,
            snapshot.moving_partitions().next().is_some(),
        ),
        ("being rebuilt", false, replicas.any(|one| one.rebuilding)),
        (
            "under-replicated",
            true,
            partitions().any(|one| snapshot.is_under_replicated(one)),
        ),
        (
            "stuck",
            true,
            partitions().any(|one| topology.is_stuck(one)),
        ),
    ];
    for (condition, is_problem, _) in conditions.into_iter().filter(|&(.., holds)| holds) {
        let ending = format!("Partitions are no longer {condition}");
        facts
            .add(
                "placement",
                condition,
                format!("Partitions are {condition}"),
            )
            .warning(is_problem)
            .ending(ending);
    }
}

fn of_backups(status: &BackupStatus) -> Facts {
    let mut facts = Facts::default();
    for job in &status.jobs {
        let outcome = match job.state.as_str() {
            "running" => "started",
            "cancelled" => "was cancelled",
            ended => ended,
        };
        let message = format!("Job {} ({}) {outcome}", job.number, job.kind);
        facts
            .add("backup", job.number, message)
            .warning(job.state == "failed");
    }
    facts
}
