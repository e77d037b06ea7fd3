//! Checks invariant 41: tombstone GC purges nothing that a replica in any region may lack.
//!
//! A purge that comes too early brings a key back only if further faults follow. The check therefore
//! compares the clocks of each purge with the statuses that the replicas had reported.
//!
//! Invariant numbers refer to `docs/internals/invariants.md`.

use std::collections::BTreeMap;

use ringwood_node::{Node, StableClocks, StatusResponse};
use ringwood_types::{DotSet, Incarnation, PartitionId, Routing};

use crate::queue::{Moment, SECOND};
use crate::world::key_name;
use crate::world::state::Sim;

/// How long a purge waits after all replicas have reported that they have seen a tombstone.
const READ_GRACE: Moment = 20 * SECOND;

/// For each replica, all dots that it had reported up to each moment, in order of time.
#[derive(Default)]
pub(crate) struct Statuses(BTreeMap<(PartitionId, Incarnation), Vec<(Moment, DotSet)>>);

impl Statuses {
    /// Records the statuses that a replica reports.
    pub(crate) fn note_statuses(&mut self, sim: &Sim, response: &StatusResponse) {
        if sim.mix.regions.is_none() {
            return;
        }
        for status in &response.statuses {
            let replica = (status.partition, status.attestation.incarnation);
            let reports = self.0.entry(replica).or_default();
            let mut seen = status.seen.clone();
            if let Some((_, earlier)) = reports.last() {
                seen.merge(earlier);
            }
            reports.push((sim.now, seen));
        }
    }

    /// Checks the clocks with which `node` is about to purge a partition.
    pub(crate) fn check_purge(
        &mut self,
        sim: &Sim,
        node: &Node,
        partition: PartitionId,
        stable: &StableClocks,
    ) {
        if let Some(what) = self.early_purge(sim, node, partition, stable) {
            sim.violate(41, what);
        }
    }

    fn early_purge(
        &self,
        sim: &Sim,
        node: &Node,
        partition: PartitionId,
        stable: &StableClocks,
    ) -> Option<String> {
        let view = sim.mix.regions.and_then(|_| node.view())?;
        let replicas = Some(view.replicas(partition)).filter(|set| set.epoch() == stable.epoch)?;
        let incarnation = |&id| view.incarnation(partition, id);
        // Incarnation GC removes retired origins from the clocks, so check only the current ones.
        let current: Vec<_> = replicas.nodes().iter().filter_map(incarnation).collect();
        // A clock that was reset, or a disk that was rolled back, may mint below the horizon.
        let is_horizon_final = sim.report.leaps == 0 && sim.promises.losses.disks.is_empty();
        let is_here = |&key: &u64| view.route(&key_name(key), Routing::WholeKey).0 == partition;
        let keys = (0..sim.mix.keys).filter(|key| is_horizon_final && is_here(key));
        let versions = keys.flat_map(|key| sim.history.versions(key));
        let durable = versions
            .filter(|(version, op)| sim.history.dots.get(&(partition, version.dot)) == Some(op));
        let below_horizon: Vec<_> = durable
            .map(|(version, _)| version)
            .filter(|one| one.time <= stable.horizon && current.contains(&one.dot.incarnation))
            .collect();
        let nothing = DotSet::new();
        current.iter().find_map(|&replica| {
            let reports = self.0.get(&(partition, replica));
            let mut reports = reports.into_iter().flatten().rev();
            let report = reports.find(|(at, _)| at + READ_GRACE <= sim.now);
            let seen = report.map_or(&nothing, |(_, seen)| seen);
            let lacks_dots = (current.iter()).any(|&one| seen.base(one) < stable.seen.base(one));
            let lacks_version = below_horizon.iter().any(|one| !seen.covers(one.dot));
            (lacks_dots || lacks_version).then(|| {
                format!("partition {partition} is purged with {stable:?}, but {replica:?} reported {seen:?}")
            })
        })
    }
}
