//! Checks invariant 41: tombstone GC purges nothing that a replica in any region may lack.
//!
//! A purge that comes too early brings a key back only if further faults follow. The check therefore
//! compares the clocks of each purge with the statuses that the replicas had reported.

use std::collections::BTreeMap;

use ringwood_node::{Node, StableClocks, StatusResponse};
use ringwood_types::{DotSet, Incarnation, PartitionId, Routing};

use super::super::{World, key_name};
use crate::queue::{Moment, SECOND};

/// How long a purge waits after all replicas have reported that they have seen a tombstone.
const READ_GRACE: Moment = 20 * SECOND;

/// For each replica, all dots that it had reported up to each moment, in order of time.
#[derive(Default)]
pub(super) struct Statuses(BTreeMap<(PartitionId, Incarnation), Vec<(Moment, DotSet)>>);

impl World {
    /// Records the statuses that a replica reports.
    pub(in crate::world) fn note_statuses(&mut self, response: &StatusResponse) {
        if self.mix.regions.is_none() {
            return;
        }
        for status in &response.statuses {
            let replica = (status.partition, status.attestation.incarnation);
            let reports = self.regions.statuses.0.entry(replica).or_default();
            let mut seen = status.seen.clone();
            if let Some((_, earlier)) = reports.last() {
                seen.merge(earlier);
            }
            reports.push((self.now, seen));
        }
    }

    /// Checks the clocks with which `node` is about to purge a partition.
    pub(in crate::world) fn check_purge(
        &mut self,
        node: &Node,
        partition: PartitionId,
        stable: &StableClocks,
    ) {
        if let Some(what) = self.early_purge(node, partition, stable) {
            self.broken.get_or_insert((41, what));
        }
    }

    fn early_purge(
        &self,
        node: &Node,
        partition: PartitionId,
        stable: &StableClocks,
    ) -> Option<String> {
        let view = self.mix.regions.and_then(|_| node.view())?;
        let replicas = Some(view.replicas(partition)).filter(|set| set.epoch() == stable.epoch)?;
        let incarnation = |&id| view.incarnation(partition, id);
        // Incarnation GC removes retired origins from the clocks, so check only the current ones.
        let current: Vec<_> = replicas.nodes().iter().filter_map(incarnation).collect();
        // A clock that was reset, or a disk that was rolled back, may mint below the horizon.
        let is_horizon_final = self.report.leaps == 0 && !self.promises.has_lost_disk;
        let is_here = |&key: &u64| view.route(&key_name(key), Routing::WholeKey).0 == partition;
        let keys = (0..self.mix.keys).filter(|key| is_horizon_final && is_here(key));
        let versions = keys.flat_map(|key| self.history.versions(key));
        let durable = versions
            .filter(|(version, op)| self.history.dots.get(&(partition, version.dot)) == Some(op));
        let below_horizon: Vec<_> = durable
            .map(|(version, _)| version)
            .filter(|one| one.time <= stable.horizon && current.contains(&one.dot.incarnation))
            .collect();
        let nothing = DotSet::new();
        current.iter().find_map(|&replica| {
            let reports = self.regions.statuses.0.get(&(partition, replica));
            let mut reports = reports.into_iter().flatten().rev();
            let report = reports.find(|(at, _)| at + READ_GRACE <= self.now);
            let seen = report.map_or(&nothing, |(_, seen)| seen);
            let lacks_dots = (current.iter()).any(|&one| seen.base(one) < stable.seen.base(one));
            let lacks_version = below_horizon.iter().any(|one| !seen.covers(one.dot));
            (lacks_dots || lacks_version).then(|| {
                format!("partition {partition} is purged with {stable:?}, but {replica:?} reported {seen:?}")
            })
        })
    }
}
