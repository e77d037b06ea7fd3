//! The end of a run: checks the history, compares the replicas and builds the report.

use std::collections::BTreeMap;

use bytes::Bytes;
use ringwood_env::UnixMillis;
use ringwood_node::{KeyRequest, Node, PeerReply, PeerRequest, ReplicaExecution, ReplicaRequest};
use ringwood_types::{NamespaceId, NodeId, Object, Routing, counter};

use super::eventual::kept;
use super::health::needs_three_voters;
use super::state::Sim;
use super::{NAMESPACE, key_name};
use crate::checks::check;
use crate::history::{FIRST_KEPT, OpId, Told};
use crate::member::{Member, wall};
use crate::mix::Mix;
use crate::queue::Moment;
use crate::report::Report;
use crate::strong::Broken;

/// The replicas of a key, grouped by the state that a client would see on them.
pub(crate) type Holders = BTreeMap<Option<String>, Vec<NodeId>>;

/// Checks the result of every read in the history.
pub(super) fn check_history(sim: &Sim) -> Result<(), Broken> {
    check(&sim.history, &sim.lifetimes, &sim.promises)?;
    let from = match sim.mix.sloppy {
        true => sim.promises.well.expect("the cluster has recovered"),
        false => 0,
    };
    let Mix { kept, sloppy, .. } = sim.mix;
    crate::kept::check(
        &sim.history,
        &sim.lifetimes,
        &sim.promises,
        kept,
        sloppy,
        from,
    )
}

/// Invariant 9, as far as read repair ensures it: after the final read of each key, all its
/// replicas are equal.
pub(super) fn check_replicas(sim: &mut Sim) -> Result<(), Broken> {
    let states = replica_states(sim, sim.now)?;
    match states.iter().find(|(_, held)| held.len() > 1) {
        Some((key, held)) => Err((9, format!("replicas of {key:?} differ: {held:?}"))),
        None => Ok(()),
    }
}

/// Reads every key on all its replicas, and omits the versions that have expired at `time`.
pub(super) fn replica_states(sim: &mut Sim, time: Moment) -> Result<Vec<(Bytes, Holders)>, Broken> {
    let nodes = || sim.nodes.iter().filter_map(Member::serving);
    let node = nodes().max_by_key(|node| node.view().map(|view| view.epoch()));
    let node = node.expect("a node is serving").clone();
    let mut states = Vec::new();
    for key in 0..sim.mix.keys {
        let kept = node.namespace(kept::NAMESPACE).expect("it was made");
        for (at, key) in [
            ((NAMESPACE, Routing::WholeKey), key_name(key)),
            (
                (kept.id(), kept.policy().routing),
                kept::name(FIRST_KEPT + key),
            ),
        ] {
            states.push((key.clone(), read_replicas(sim, &node, at, &key, time)?));
        }
    }
    Ok(states)
}

fn read_replicas(
    sim: &mut Sim,
    asked: &Node,
    (namespace, routing): (NamespaceId, Routing),
    key: &Bytes,
    time: Moment,
) -> Result<Holders, Broken> {
    let view = asked.view().expect("it serves");
    let replicas = *view.route(key, routing).1;
    let mut held = Holders::new();
    for &id in replicas.nodes() {
        let request = PeerRequest::Key(KeyRequest {
            epoch: replicas.epoch(),
            namespace,
            key: key.clone(),
            request: ReplicaRequest::Read,
            term: 0,
        });
        let address = &view.node(id).expect("a member").peer_address;
        let at: usize = address.parse().expect("an index");
        let member = &mut sim.nodes[at];
        member.work();
        let node = member.serving().expect("the cluster is healthy").clone();
        let serving = match node.replica().serve(node.now(), request) {
            ReplicaExecution::Blocking(deferred) => deferred.run(node.now()),
            other => other,
        };
        let ReplicaExecution::Reply(PeerReply::Found(found)) = serving else {
            return Err((27, format!("{id} does not answer: {serving:?}")));
        };
        let state = found.and_then(|found| visible_state(&found.record, found.deadline, time));
        held.entry(state).or_default().push(id);
    }
    Ok(held)
}

pub(super) fn summarize(sim: &Sim) -> Report {
    let mut report = sim.report;
    report.lived = sim.now;
    report.has_small_first_region = sim.nodes.topology().is_some_and(needs_three_voters);
    report.requests = sim.history.ops.len() as u64;
    let mut minted = BTreeMap::<OpId, u64>::new();
    for &op in sim.history.dots.values() {
        *minted.entry(op).or_default() += 1;
    }
    report.minted_again = minted.values().filter(|&&times| times > 1).count() as u64;
    for op in &sim.history.ops {
        match op.told {
            Told::Applied(_) => report.applied += 1,
            Told::Unknown | Told::Contended => report.unknown += 1,
            Told::Read(_) => report.read += 1,
            Told::Listed => report.listed += 1,
            Told::Shown => report.shown += 1,
            Told::Nothing | Told::NotApplied | Told::Refused => {}
        }
    }
    report
}

/// Describes the client-visible state of a record: its counter value or its live versions.
/// Tombstones and expired versions are ignored, because a replica may already have purged them.
pub(crate) fn visible_state(
    record: &Bytes,
    deadline: Option<UnixMillis>,
    now: Moment,
) -> Option<String> {
    let Ok(object) = Object::decode(record, deadline) else {
        return Some("no record".to_owned());
    };
    let sum = counter::value(&object, wall(now)).map(|sum| sum.to_string());
    let live = object.siblings().iter();
    let live = live.filter(|one| one.kind == ringwood_types::Kind::Live && !one.is_dead(wall(now)));
    let live: Vec<_> = live
        .map(|one| (one.version, &one.value, one.deadline))
        .collect();
    sum.or_else(|| (!live.is_empty()).then(|| format!("{live:?}")))
}
