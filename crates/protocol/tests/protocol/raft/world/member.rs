//! A simulated Raft member: its disk with a write queue, its clock and its applied state.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use ringwood_protocol::Time;
use ringwood_protocol::raft::{Effect, Entry, Index, Persist, RaftNode, ReadId, Stored, Tuning};
use ringwood_types::NodeId;

use super::NodeDefect;
use crate::chance::{Chance, mix};

pub struct Member {
    pub id: NodeId,
    /// The Raft state machine, or `None` while the member is down.
    pub group: Option<RaftNode>,
    pub life: u64,
    pub durable: Stored,
    pub queue: VecDeque<Persist>,
    pub disk_busy: bool,
    pub slow_disk: bool,
    pub applied: Index,
    pub digest: u64,
    pub wake_at: Option<Time>,
    pub paused_until: Time,
    pub reads: BTreeMap<ReadId, Read>,
    /// The speed of the member's clock, in thousandths of the true speed.
    rate: u64,
    offset: u64,
}

/// A pending read.
pub struct Read {
    /// The highest acknowledged index when the read began.
    pub floor: Index,
    pub at: Option<Index>,
}

/// The state in a snapshot: a digest of all applied entries.
pub struct SnapshotState {
    pub digest: u64,
}

impl SnapshotState {
    pub fn encode(&self) -> Arc<[u8]> {
        Arc::from(self.digest.to_le_bytes())
    }

    pub fn decode(bytes: &[u8]) -> Self {
        // A member that has applied nothing has an empty state.
        let digest = bytes.try_into().map_or(0, u64::from_le_bytes);
        Self { digest }
    }
}

impl Member {
    pub fn new(id: NodeId, durable: Stored, chance: &mut Chance) -> Self {
        Self {
            id,
            group: None,
            life: 0,
            durable,
            queue: VecDeque::new(),
            disk_busy: false,
            slow_disk: chance.permille(200),
            applied: Index::ZERO,
            digest: 0,
            wake_at: None,
            paused_until: Time::ZERO,
            reads: BTreeMap::new(),
            rate: chance.range(900, 1101),
            offset: chance.range(0, 1_000_000_000),
        }
    }

    pub fn start(&mut self, seed: u64, now: Time, tuning: Tuning) {
        self.life += 1;
        self.applied = self.durable.snapshot.index;
        self.digest = SnapshotState::decode(&self.durable.snapshot.state).digest;
        self.wake_at = None;
        let (seed, local) = (mix(seed ^ self.life), self.local(now));
        let stored = self.durable.clone();
        self.group = Some(RaftNode::restore(self.id, seed, local, stored, tuning).unwrap());
    }

    pub fn poll(&mut self) -> Option<Effect> {
        self.group.as_mut()?.poll_effect()
    }

    /// Returns the time on the member's clock.
    pub fn local(&self, now: Time) -> Time {
        Time::from_micros(self.offset + now.micros() * self.rate / 1000)
    }

    /// Returns the simulation time at which the member's clock reaches `local`, rounded up.
    pub fn global(&self, local: Time) -> Time {
        let since = local.micros().saturating_sub(self.offset);
        Time::from_micros((since * 1000).div_ceil(self.rate))
    }

    pub fn is_up(&self, now: Time) -> bool {
        self.group.is_some() && self.paused_until <= now
    }

    /// Crashes the member. A prefix of the unsynced batches survives. Returns the number of lost
    /// batches.
    pub fn crash(&mut self, kept: u64, defect: Option<NodeDefect>) -> u64 {
        self.group = None;
        self.reads.clear();
        self.disk_busy = false;
        let queued = self.queue.len();
        let kept = usize::try_from(kept % (queued as u64 + 1)).unwrap();
        for batch in self.queue.drain(..).take(kept) {
            write(&mut self.durable, &batch, defect);
        }
        (queued - kept) as u64
    }
}

/// Applies a batch to the durable state.
pub fn write(durable: &mut Stored, batch: &Persist, defect: Option<NodeDefect>) {
    if let Some(hard) = batch.hard {
        let old = durable.hard;
        durable.hard = hard;
        if defect == Some(NodeDefect::VoteNotPersisted) {
            durable.hard.vote = old.vote.filter(|_| old.term == hard.term);
        }
        if defect == Some(NodeDefect::TermNotPersisted) {
            (durable.hard.term, durable.hard.vote) = (old.term, old.vote);
        }
    }
    if let Some(snapshot) = &batch.snapshot {
        let place = |entry: &Entry| (entry.index, entry.term);
        let same = durable
            .entries
            .iter()
            .any(|entry| place(entry) == (snapshot.index, snapshot.term));
        durable
            .entries
            .retain(|entry| same && entry.index > snapshot.index);
        durable.snapshot = snapshot.clone();
    }
    if let (Some(first), Some(last)) = (batch.entries.first(), batch.entries.last()) {
        let mut tail = durable.entries.split_off(
            durable
                .entries
                .partition_point(|entry| entry.index < first.index),
        );
        durable.entries.extend(batch.entries.iter().cloned());
        if defect == Some(NodeDefect::TailNotCut) {
            tail.retain(|entry| entry.index > last.index);
            durable.entries.extend(tail);
        }
    }
}

/// The maximum duration of a pause, which exceeds every timeout.
pub const PAUSE_MAX: Duration = Duration::from_secs(4);
