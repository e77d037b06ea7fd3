//! White-box checks of replica contents.
//!
//! They run right after each step in which a replica could lose data, because the next write to the
//! key would hide the loss from clients.

use ringwood_control::topology::{Attestation, Command, Replica, Topology};
use ringwood_env::UnixMillis;
use ringwood_lsm::ReadOptions;
use ringwood_node::{
    GroupRequest, HintDelivery, HintDeliveryResponse, KeyRequest, Node, PeerRequest,
    ReplicaRequest, ScrubOutcome, WriteGroup,
};
use ringwood_protocol::causality::Path;
use ringwood_types::{
    Dot, DotSet, Incarnation, Kind as SiblingKind, Object, PartitionId, RecordHead, Routing,
    Sibling, Version,
};
use ringwood_wire::Encoded;

use super::group::consecutive_versions;
use crate::history::{Kind, Told};
use crate::member::Group;
use crate::world::state::Sim;
use crate::world::{NAMESPACE, key_name};

/// Checks the contents of a replica that serves reads:
///
/// - Invariants 5 and 12: it holds the acknowledged writes that it has seen, or later versions.
/// - Invariant 19: each value has its original expiry time, unless a tombstone has taken its place.
/// - Invariant 15: every version was assigned to a client's write.
pub(crate) fn check_contents(sim: &Sim, at: usize) {
    let node = sim.nodes[at].serving().filter(|_| sim.report.spoiled == 0);
    let lost = (0..sim.mix.keys).find_map(|key| find_loss(sim, node?, key));
    if let Some((invariant, lost)) = lost {
        sim.violate(invariant, format!("n{at} {lost}"));
    }
}

fn find_loss(sim: &Sim, node: &Node, key: u64) -> Option<(u8, String)> {
    let view = node.view()?;
    let (partition, replicas) = view.route(&key_name(key), Routing::WholeKey);
    let is_read = replicas
        .readers()
        .as_slice()
        .contains(&node.identity().node);
    let seen = seen(node, partition).filter(|_| is_read)?;
    let found = held(node, partition, key)?;
    let (held, deadline) = (found.map(|found| found.0), found.and_then(|found| found.1));
    if held.is_some_and(|held| !sim.history.versions(key).contains_key(&held)) {
        return Some((15, format!("holds {held:?}, which no client has written")));
    }
    if let Some(op) = held.and_then(|held| sim.history.versions(key).get(&held))
        && let given = sim.lifetimes.deadlines.get(op).copied()
        && given != deadline
        && !(deadline.is_none() && may_be_tombstone(node, partition, key))
    {
        return Some((
            19,
            format!("holds {op:?} until {deadline:?}, not {given:?}"),
        ));
    }
    let minted = sim.history.versions(key).iter().rev();
    for (&version, &op) in minted.take_while(|(version, _)| Some(**version) > held) {
        let op = sim.history.op(op);
        if !seen.covers(version.dot) {
            continue;
        }
        let dies = op.kind == Kind::Delete || sim.lifetimes.seconds.contains_key(&op.id);
        if dies && held.is_none() && sim.report.purged > 0 {
            return None; // the tombstone may have been purged
        }
        // All dots of a retired incarnation count as seen, including those that no other
        // replica received. So check only the writes that must have survived.
        if op.told == Told::Applied(version) && sim.promises.is_kept(op) {
            return Some((12, format!("has seen {op:?}, and holds {held:?}")));
        }
    }
    None
}

/// Invariant 21: a node that deletes a partition holds no acknowledged write that all its replicas lack.
///
/// Runs with damage are exempt, because a replica may lack a write until it has healed. So are the
/// recoveries at the end of a run, which discard nodes on purpose.
pub(crate) fn check_cleanup(sim: &Sim, at: usize, partition: PartitionId) {
    let is_exempt = sim.mix.damage.is_some() || sim.finishing;
    let node = sim.nodes.running_node(at).filter(|_| !is_exempt);
    let Some((node, replicas)) = node.zip(running_replicas(sim, partition)) else {
        return;
    };
    for key in 0..sim.mix.keys {
        let Some((version, _)) = held(&node, partition, key).flatten() else {
            continue;
        };
        let lacks = |replica: &Node| match held(replica, partition, key) {
            None => false,
            Some(None) => sim.report.purged == 0,
            Some(Some((held, _))) => held < version,
        };
        let op = sim.history.versions(key).get(&version);
        if let Some(op) = op.map(|&op| sim.history.op(op))
            && op.told == Told::Applied(version)
            && sim.promises.is_kept(op)
            && replicas.iter().all(lacks)
        {
            sim.violate(21, format!("n{at} deletes the last copy of {op:?}"));
        }
    }
}

/// Returns the nodes of all replicas of a partition, or `None` if one of them is not running.
fn running_replicas(sim: &Sim, partition: PartitionId) -> Option<Vec<Node>> {
    let topology = sim.nodes.topology()?;
    let running = |replica: &Replica| {
        let at = topology.node(replica.node)?.peer_address.parse().ok()?;
        sim.nodes.running_node(at)
    };
    topology
        .partition(partition)?
        .members()
        .map(running)
        .collect()
}

fn may_be_tombstone(node: &Node, partition: PartitionId, key: u64) -> bool {
    let data = node.engine().keyspace("data");
    let found = data.and_then(|data| data.get(&stored_key(partition, key)));
    !matches!(found, Ok(Some(record)) if !RecordHead::is_tombstone_stored(&record))
}

/// Invariant 11: peers purge tombstones based on a replica's reported seen-clock, so that clock
/// must survive a crash.
pub(crate) fn check_reported(sim: &Sim, at: usize) {
    let Some(node) = sim.nodes.running_node(at) else {
        return;
    };
    for (&partition, status) in &sim.nodes[at].said {
        if let Ok(has) = node
            .streaming()
            .next_pull(partition, Incarnation::new(0), Path::Fast, 0)
            && has.destination == status.attestation.incarnation
            && !has.seen.contains(&status.seen)
        {
            let what = format!("n{at} has reported {status:?}, and has seen {:?}", has.seen);
            sim.violate(11, what);
        }
    }
}

/// Invariant 14: the sender deletes the hints that this response acknowledges, so the replica
/// must have seen their versions.
pub(crate) fn check_hints_stored(
    sim: &Sim,
    at: usize,
    sent: &HintDelivery,
    answer: &HintDeliveryResponse,
) {
    let Some(seen) = sim
        .nodes
        .running_node(at)
        .and_then(|node| seen(&node, sent.partition))
    else {
        return;
    };
    for (hint, &is_taken) in sent.hints.iter().zip(answer.taken.iter().flatten()) {
        let mut brought = PeerRequest::decode(hint).into_iter().flat_map(brought);
        if let Some(version) = brought.find(|version| is_taken && !seen.covers(version.dot)) {
            let what = format!("n{at} has not seen {version}, but acknowledged its hint");
            sim.violate(14, what);
        }
    }
}

/// Invariant 24: a replica that holds one write of a group also holds the others, or later
/// versions.
pub(crate) fn check_group(sim: &Sim, at: usize, (partition, writes): &Group) {
    let Some(node) = sim.nodes.running_node(at) else {
        return;
    };
    let held = writes.iter().map(|&(key, _)| held(&node, *partition, key));
    let Some(held) = held.collect::<Option<Vec<_>>>() else {
        return;
    };
    let pairs = || {
        writes
            .iter()
            .zip(&held)
            .map(|(write, held)| (Some(write.1), held.map(|held| held.0)))
    };
    let is_missing = |(version, held): (_, Option<_>)| {
        held < version && (held.is_some() || sim.report.purged == 0)
    };
    if pairs().any(|(version, held)| held == version) && pairs().any(is_missing) {
        let what = format!("n{at} holds {held:?} of the group {writes:?}");
        sim.violate(24, what);
    }
}

pub(crate) fn check_scrub_outcome(sim: &Sim, at: usize, found: &ScrubOutcome) {
    // A value that expired under a wrong clock becomes live again after the clock is reset, on
    // the replicas that still store it.
    let revives = sim.mix.has_ttls() && sim.nodes.iter().any(|one| one.was_far_ahead);
    if found.disputed > 0 || found.restored > 0 && sim.report.spoiled == 0 && !revives {
        let what = format!("n{at} lacks versions in its seen-clock: {found:?}");
        sim.violate(12, what);
    }
}

/// Invariant 1: a replica of a serving region reports a rebuild only from its own region, which
/// alone is certain to have the writes that it has acknowledged.
pub(crate) fn check_rebuild_sources(sim: &Sim, at: usize, command: &Command) {
    let Command::Rebuilt {
        partition,
        compared,
        ..
    } = command
    else {
        return;
    };
    let Some(up) = &sim.nodes[at].up else {
        return;
    };
    let (me, topology) = (up.cluster.id(), up.cluster.topology());
    let is_remote = |topology: &Topology, source: &Attestation| {
        let (own, at) = (
            topology.members().region_of(me),
            topology.partition(*partition)?,
        );
        let source = at
            .members()
            .find(|one| one.incarnation == source.incarnation)?;
        let is_established = !topology.regions().is_filling(own) && !at.loss_accepted;
        let is_rebuilding = at.replica(me)?.rebuilding;
        Some(is_rebuilding && is_established && topology.members().region_of(source.node) != own)
    };
    let uses_remote = |all: &Topology| compared.iter().any(|one| is_remote(all, one) == Some(true));
    if topology.is_some_and(uses_remote) {
        let what = format!("n{at} is rebuilt from another region: {command:?}");
        sim.violate(1, what);
    }
}

/// Returns the latest version of each key in a hint. A put that restarts a counter also brings the
/// tombstone that was minted with its sum (rule 29).
pub(crate) fn brought(hint: PeerRequest) -> Vec<Version> {
    if let PeerRequest::Key(KeyRequest { request, .. }) = &hint
        && let ReplicaRequest::Store { record, .. } = request
    {
        let object = Object::decode(record, None).expect("a record");
        let Some(latest) = object.latest() else {
            return Vec::new();
        };
        let before = Dot {
            counter: latest.dot().counter - 1,
            ..latest.dot()
        };
        let is_restart = |one: &&Sibling| {
            (one.kind, latest.kind) == (SiblingKind::Tombstone, SiblingKind::Counted)
        };
        // A change of the TTL mints consecutive dots, one for each sibling.
        let extended = (1..latest.dot().counter).rev().map_while(|counter| {
            let one = object.get(Dot { counter, ..before })?;
            (latest.version.extension.and(one.version.extension)).map(|_| one)
        });
        let minted = object
            .get(before)
            .filter(is_restart)
            .into_iter()
            .chain(extended)
            .chain([latest]);
        return minted.map(|one| one.version).collect();
    }
    match hint {
        PeerRequest::Group(GroupRequest {
            writes,
            request: WriteGroup::Store { last },
            ..
        }) => consecutive_versions(last, writes.len()).collect(),
        _ => Vec::new(),
    }
}

/// Returns the stored version of a key and its expiry time. The outer `None` means that the read
/// failed, and the inner one that the key is absent.
pub(crate) fn held(
    node: &Node,
    partition: PartitionId,
    key: u64,
) -> Option<Option<(Version, Option<UnixMillis>)>> {
    let data = node.engine().keyspace("data").ok()?;
    let options = ReadOptions {
        show_expired: true,
        ..ReadOptions::default()
    };
    let found = data.get_with(&stored_key(partition, key), &options).ok()?;
    Some(found.map(|found| {
        let head = RecordHead::decode(&found.value).expect("a record");
        (head.version, found.deadline)
    }))
}

/// Returns the seen-clock that a replica would send to a source. Writes nothing.
pub(crate) fn seen(node: &Node, partition: PartitionId) -> Option<DotSet> {
    let pull = node
        .streaming()
        .next_pull(partition, Incarnation::new(0), Path::Fast, 0);
    pull.ok().map(|pull| pull.seen)
}

/// Returns the engine key for a key of the default namespace.
pub(crate) fn stored_key(partition: PartitionId, key: u64) -> Vec<u8> {
    let (namespace, partition) = (NAMESPACE.get().to_be_bytes(), partition.get().to_be_bytes());
    [&namespace[..], &partition, &key_name(key)].concat()
}

pub(crate) fn partition_of(stored_key: &[u8]) -> PartitionId {
    PartitionId::new(u16::from_be_bytes([stored_key[4], stored_key[5]]))
}
