//! The progress of one phase of a job, as the ledger stores it and operators see it.

use std::ops::AddAssign;

use ringwood_types::PartitionId;
use serde::{Deserialize, Serialize};

use crate::cuts::{Cuts, Share};

/// An amount of completed work.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tally {
    /// The number of keys.
    pub keys: u64,
    /// The size of those keys and their values before compression, in bytes.
    pub bytes: u64,
    /// The bytes written to the target.
    pub uploaded_bytes: u64,
    /// The number of keys that a restore has left out because they had expired.
    #[serde(default)]
    pub expired: u64,
}

impl AddAssign for Tally {
    fn add_assign(&mut self, other: Self) {
        self.keys = self.keys.saturating_add(other.keys);
        self.bytes = self.bytes.saturating_add(other.bytes);
        self.uploaded_bytes = self.uploaded_bytes.saturating_add(other.uploaded_bytes);
        self.expired = self.expired.saturating_add(other.expired);
    }
}

/// The progress of a phase that works through partitions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Progress {
    /// The number of partitions.
    pub partitions: u32,
    /// One bit for each finished partition. A new leader continues from here.
    finished: Vec<u32>,
    /// The work of the finished partitions.
    pub tally: Tally,
    /// The bytes processed in unfinished partitions.
    pub bytes_in_flight: u64,
    /// The average rate of all nodes together, in bytes of keys and values.
    pub bytes_per_second: u64,
    /// The latest error that is being retried.
    pub problem: Option<String>,
    /// The cuts from which the partitions of a backup are read, including all finished ones.
    #[serde(skip_serializing_if = "Cuts::is_empty")]
    pub cuts: Cuts,
}

impl Progress {
    /// Returns the progress of a phase that has not begun.
    #[must_use]
    pub fn new(partitions: u32) -> Self {
        Self {
            partitions,
            ..Self::default()
        }
    }

    /// Returns the number of finished partitions.
    #[must_use]
    pub fn partitions_done(&self) -> u32 {
        self.finished.iter().map(|word| word.count_ones()).sum()
    }

    /// Returns the shards of shared cuts that a partition holds.
    #[must_use]
    pub fn share(&self, partition: PartitionId) -> Share {
        self.cuts
            .shares(self.partitions)
            .remove(&partition)
            .unwrap_or_default()
    }

    /// Estimates the remaining time, assuming that all partitions have the same size. There is no
    /// estimate once the running partitions have disproved that, as those of a strong namespace can.
    #[must_use]
    pub fn seconds_left(&self) -> Option<u64> {
        let done = u64::from(self.partitions_done());
        let left = u64::from(self.partitions).saturating_sub(done);
        let bytes = self.tally.bytes.checked_div(done)?.saturating_mul(left);
        let bytes = bytes.checked_sub(self.bytes_in_flight)?;
        bytes.checked_div(self.bytes_per_second)
    }

    pub(crate) fn unfinished(&self) -> impl Iterator<Item = PartitionId> {
        let all = (0..self.partitions).filter_map(|number| u16::try_from(number).ok());
        all.map(PartitionId::new)
            .filter(|&partition| !self.is_finished(partition))
    }

    pub(crate) fn is_finished(&self, partition: PartitionId) -> bool {
        let (word, bit) = position(partition);
        self.finished.get(word).is_some_and(|word| word & bit != 0)
    }

    /// Takes back a finished partition with its `tally`. Its uploaded bytes still count.
    pub(crate) fn reopen(&mut self, partition: PartitionId, tally: Tally) {
        let (word, bit) = position(partition);
        self.finished[word] &= !bit;
        self.tally.keys -= tally.keys;
        self.tally.bytes -= tally.bytes;
    }

    pub(crate) fn finish(&mut self, partition: PartitionId, tally: Tally) {
        let (word, bit) = position(partition);
        self.finished.resize(self.finished.len().max(word + 1), 0);
        self.finished[word] |= bit;
        self.tally += tally;
    }
}

fn position(partition: PartitionId) -> (usize, u32) {
    (partition.index() / 32, 1 << (partition.index() % 32))
}
