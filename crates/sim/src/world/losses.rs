//! Records which writes a fault may take with a disk. The checkers excuse no other loss.

use std::collections::BTreeSet;

use ringwood_types::{DotSet, PartitionId, Routing};

use super::checks::contents::seen;
use super::eventual::kept;
use super::key_name;
use super::state::Sim;
use crate::history::FIRST_KEPT;
use crate::promises::losses::{DiskLoss, SoleCopies};

/// Records the partition of each key. The cluster must have formed.
pub(super) fn locate_keys(sim: &mut Sim) {
    let ring = sim.nodes.topology().expect("it has formed").ring();
    let routing = match sim.mix.kept.has_sets() {
        true => Routing::Before(0),
        false => Routing::WholeKey,
    };
    for key in 0..sim.mix.keys {
        let kept = FIRST_KEPT + key;
        sim.promises.losses.partitions.extend([
            (key, ring.partition(&key_name(key), Routing::WholeKey)),
            (kept, ring.partition(&kept::name(kept), routing)),
        ]);
    }
}

/// Records that the machine `at` may lose any of the data on its disk. Call this before the machine
/// stops, so that its replicas can be inspected.
pub(super) fn lose_disk(sim: &mut Sim, at: usize) {
    let member = &sim.nodes[at];
    let partitions = BTreeSet::from_iter(sim.promises.losses.partitions.values().copied());
    let sole = |partition| Some((partition, sole_copies(sim, at, partition)?));
    let backlog = member.serving().map(|node| node.intents().backlog());
    let loss = DiskLoss {
        at: sim.now,
        disk: (at, member.disk_changes),
        // A node that heals may also give up the intents that it receives meanwhile.
        may_hold_intents: member.injected.remains || backlog.is_none_or(|all| all.count > 0),
        sole_copies: partitions.into_iter().filter_map(sole).collect(),
    };
    sim.promises.losses.disks.push(loss);
    sim.note_upset();
}

/// Returns the versions of a partition that only the machine `at` may hold, or `None` if it has none.
fn sole_copies(sim: &Sim, at: usize, partition: PartitionId) -> Option<SoleCopies> {
    let mut elsewhere = DotSet::new();
    for (other, member) in sim.nodes.iter().enumerate() {
        let is_intact = other != at && !member.is_rotten && !member.injected.remains;
        let node = member.serving().filter(|_| is_intact);
        if let Some(seen) = node.and_then(|node| seen(node, partition)) {
            elsewhere.merge(&seen);
        }
    }
    if let Some(own) = (sim.nodes[at].serving()).and_then(|node| seen(node, partition)) {
        let sole = own.difference(&elsewhere);
        return (!sole.is_empty()).then_some(SoleCopies::Only(sole));
    }
    may_hold(sim, at, partition).then_some(SoleCopies::AllBut(elsewhere))
}

/// Returns whether a machine may be a replica of a partition, or may still have to hand it over.
fn may_hold(sim: &Sim, at: usize, partition: PartitionId) -> bool {
    let view = sim.nodes[at]
        .serving()
        .and_then(|node| Some((node.identity().node, node.view()?)));
    view.is_none_or(|(me, view)| {
        view.replicas(partition).contains(me) || view.accepts_late_writes(partition)
    })
}
