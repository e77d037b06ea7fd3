//! Faults between two pages of a stream, while the destination has rows staged for its tables.

use ringwood_node::{HintDelivery, KeyRequest, Node, PeerRequest, PullRequest, ReplicaRequest};
use ringwood_types::{Record, Routing};
use ringwood_wire::Encoded;

use super::state::Sim;
use super::{NAMESPACE, key_name};
use crate::history::{Kind, Told};
use crate::mix::Aim;

pub(super) fn disturb(sim: &mut Sim, at: usize, node: &Node, pull: &PullRequest) {
    if !sim.hits(Aim::StreamDisturbed, 1.0) {
        return;
    }
    let next = node
        .streaming()
        .next_pull(pull.partition, pull.source, pull.path, 0);
    let staged = next.ok().and_then(|next| Some(next.after?.key));
    let ring = node.identity().ring;
    let keys = (0..sim.mix.keys)
        .filter(|&key| ring.partition(&key_name(key), Routing::WholeKey) == pull.partition);
    let hints = keys.filter_map(|key| {
        let request = first_delete(sim, key).filter(|_| Some(key_name(key)) <= staged)?;
        Some(
            PeerRequest::Key(KeyRequest {
                epoch: pull.epoch,
                namespace: NAMESPACE,
                key: key_name(key),
                request,
                term: 0,
            })
            .to_vec()
            .into(),
        )
    });
    let delivery = HintDelivery {
        epoch: pull.epoch,
        partition: pull.partition,
        hints: hints.collect(),
    };
    // The hints are duplicates, so no holder needs the response.
    let _ = node.hints().receive(node.now(), &delivery);
    sim.aim_crash(Aim::StreamDisturbed, at);
}

/// Returns the request that replicated the first acknowledged delete of a key.
fn first_delete(sim: &Sim, key: u64) -> Option<ReplicaRequest> {
    let (&version, _) = sim.history.versions(key).iter().find(|&(&version, &op)| {
        let op = sim.history.op(op);
        op.kind == Kind::Delete && op.told == Told::Applied(version)
    })?;
    Some(ReplicaRequest::Store {
        record: Record::tombstone(version).to_vec().into(),
        deadline: None,
    })
}
