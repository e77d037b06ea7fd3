//! The precheck before a repair, which finds the replicas that have nothing new for this node.
//!
//! A source whose seen-clock is ahead by a single write reads its whole partition to find that
//! write, and under load some write is always in flight. The precheck therefore takes the peers'
//! seen-clocks first and the local one a moment later, when those writes have arrived. The repair
//! skips every peer whose clock the local clock contains.

use std::collections::BTreeMap;
use std::time::Duration;

use ringwood_protocol::Time;
use ringwood_protocol::topology::Attestation;
use ringwood_types::{DotSet, PartitionId};

use crate::anti_entropy::streaming::ReplicaStatus;

/// How long writes in flight are given to arrive before the local seen-clock is read.
const ARRIVAL_DELAY: Duration = Duration::from_millis(300);
/// A precheck that has no local status after this time ends without skipping a replica.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum number of batches of prechecks that are running or waiting for their repair.
const BATCHES_MAX: usize = 4;

/// The prechecks in progress, at most one per partition.
#[derive(Debug, Default)]
pub(super) struct Prechecks(BTreeMap<PartitionId, Precheck>);

#[derive(Debug)]
struct Precheck {
    since: Time,
    peers: Vec<ReplicaStatus>,
    local: Local,
}

/// The state of the request for this node's own seen-clock.
#[derive(Debug)]
enum Local {
    NotRequested,
    Requested,
    Seen(DotSet),
}

impl Prechecks {
    /// Returns whether another batch of this size may begin.
    pub(super) fn has_room_for(&self, batch_len: usize) -> bool {
        self.0.len() + batch_len <= BATCHES_MAX * batch_len
    }

    pub(super) fn contains(&self, partition: PartitionId) -> bool {
        self.0.contains_key(&partition)
    }

    /// Begins a precheck. The caller requests the peers' statuses at the same time.
    pub(super) fn begin(&mut self, now: Time, partition: PartitionId) {
        let check = Precheck {
            since: now,
            peers: Vec::new(),
            local: Local::NotRequested,
        };
        self.0.insert(partition, check);
    }

    pub(super) fn cancel(&mut self, partition: PartitionId) {
        self.0.remove(&partition);
    }

    /// Returns a partition whose local status is to be requested now, and the start of its
    /// precheck.
    pub(super) fn next_local_request(&mut self, now: Time) -> Option<(PartitionId, Time)> {
        let is_due = |one: &Precheck| {
            matches!(one.local, Local::NotRequested) && now.since(one.since) >= ARRIVAL_DELAY
        };
        let (&partition, check) = self.0.iter_mut().find(|(_, one)| is_due(one))?;
        check.local = Local::Requested;
        Some((partition, check.since))
    }

    /// Records statuses that were requested by the prechecks that started at `since`.
    pub(super) fn on_status(&mut self, since: Time, is_local: bool, statuses: Vec<ReplicaStatus>) {
        for status in statuses {
            match self
                .0
                .get_mut(&status.partition)
                .filter(|one| one.since == since)
            {
                Some(check) if is_local => check.local = Local::Seen(status.seen),
                Some(check) => check.peers.push(status),
                None => {}
            }
        }
    }

    /// Removes the oldest finished precheck. Returns its partition and the replicas to skip.
    pub(super) fn next_finished(&mut self, now: Time) -> Option<(PartitionId, Vec<Attestation>)> {
        let is_over =
            |one: &Precheck| matches!(one.local, Local::Seen(_)) || now.since(one.since) >= TIMEOUT;
        let over = self.0.iter().filter(|(_, one)| is_over(one));
        let (&partition, _) = over.min_by_key(|(_, one)| one.since)?;
        let Precheck { peers, local, .. } = self.0.remove(&partition)?;
        let Local::Seen(seen) = local else {
            return Some((partition, Vec::new()));
        };
        let skipped = peers
            .iter()
            .filter(|status| seen.contains(&status.seen) && seen.contains(&status.taken));
        Some((
            partition,
            skipped.map(|status| status.attestation).collect(),
        ))
    }
}
