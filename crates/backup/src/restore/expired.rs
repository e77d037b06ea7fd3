//! Counts the keys that a restore would leave out because they have expired, for a dry run.
//!
//! Only the values have the expiry times, and a client waits for the count. A large namespace is therefore
//! estimated from its first keys, and the caller may stop the reads at any time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};

use ringwood_env::UnixMillis;
use ringwood_types::PartitionId;

use crate::error::Result;
use crate::layers::Merged;
use crate::manifest::{Manifest, SegmentRef};
use crate::segment::{Record, Sections};
use crate::store::{self, Store};

/// The bytes of keys and values after which the rest of a namespace is estimated.
const SAMPLE_LEN: u64 = 64 << 20;
/// The number of partitions that are read at once. Each holds one segment of each layer in memory.
const PARTITIONS_AT_ONCE: usize = 8;

/// A count of the expired keys in some namespaces of a backup.
pub struct ExpiredKeys<'a> {
    manifest: &'a Manifest,
    now: UnixMillis,
    /// By the id of the namespace in the backup.
    samples: Mutex<BTreeMap<u32, Sample>>,
    has_ended: bool,
}

/// The part of one namespace that has been read.
#[derive(Default)]
struct Sample {
    keys: u64,
    bytes: u64,
    expired: u64,
}

impl<'a> ExpiredKeys<'a> {
    /// Prepares to count the keys that have expired at `now` in the `namespaces` of a backup.
    pub fn new(
        manifest: &'a Manifest,
        namespaces: impl Iterator<Item = u32>,
        now: UnixMillis,
    ) -> Self {
        Self {
            manifest,
            now,
            samples: Mutex::new(namespaces.map(|id| (id, Sample::default())).collect()),
            has_ended: false,
        }
    }

    /// Reads the backup. If the future is dropped, the count is an estimate from the keys so far.
    ///
    /// # Errors
    /// Fails if the store fails or an object is damaged.
    pub async fn read(&mut self, store: &impl Store) -> Result<()> {
        let store = &self.manifest.cached(store);
        let numbers = (0..=u16::MAX).take(self.manifest.parts.len());
        let partitions = Vec::from_iter(numbers.map(PartitionId::new));
        for group in partitions.chunks(PARTITIONS_AT_ONCE) {
            let reads = Vec::from_iter(group.iter().map(|&one| self.read_partition(store, one)));
            store::run_all(reads).await?;
        }
        self.has_ended = true;
        Ok(())
    }

    /// Returns the number of expired keys.
    #[must_use]
    pub fn count(&self) -> u64 {
        let samples = self.samples();
        let counts = self.manifest.namespaces.iter().filter_map(|namespace| {
            let sample = samples.get(&namespace.id)?;
            if self.has_ended && !sample.is_full() {
                return Some(sample.expired);
            }
            let all = namespace.keys.max(sample.keys);
            all.saturating_mul(sample.expired).checked_div(sample.keys)
        });
        counts.fold(0, u64::saturating_add)
    }

    /// Returns whether some keys have not been read.
    #[must_use]
    pub fn is_estimate(&self) -> bool {
        !self.has_ended || self.samples().values().any(Sample::is_full)
    }

    async fn read_partition(&self, store: &impl Store, partition: PartitionId) -> Result<()> {
        let mut wanted = self.wanted();
        if wanted.is_empty() {
            return Ok(());
        }
        let index = self.manifest.part(store, partition).await?;
        while !wanted.is_empty() {
            let is_wanted = |segment: &SegmentRef| {
                let (first, last) = segment.namespaces;
                wanted.range(first..).next().is_some_and(|&id| id <= last)
            };
            let mut records = Merged::new(store, &index.layers, Sections::All, is_wanted);
            let full = loop {
                let Some(record) = records.next().await? else {
                    return Ok(());
                };
                if wanted.contains(&record.key.namespace) && !self.add(&record) {
                    break record.key.namespace;
                }
            };
            wanted.retain(|&id| id > full);
        }
        Ok(())
    }

    /// Returns the namespaces whose samples need more keys.
    fn wanted(&self) -> BTreeSet<u32> {
        let samples = self.samples();
        let open = samples.iter().filter(|(_, sample)| !sample.is_full());
        open.map(|(&id, _)| id).collect()
    }

    /// Adds a record to the sample of its namespace, and returns whether that sample needs more.
    fn add(&self, record: &Record) -> bool {
        let mut samples = self.samples();
        let sample = samples.entry(record.key.namespace).or_default();
        sample.keys += u64::from(record.key.row.is_none());
        sample.bytes += record.bytes();
        sample.expired += u64::from(has_expired(record, self.now));
        !sample.is_full()
    }

    fn samples(&self) -> MutexGuard<'_, BTreeMap<u32, Sample>> {
        self.samples.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Sample {
    const fn is_full(&self) -> bool {
        self.bytes >= SAMPLE_LEN
    }
}

/// Returns whether all values of a key have expired. The row of a collection has no expiry time.
pub(super) fn has_expired(record: &Record, now: UnixMillis) -> bool {
    (record.values.iter()).all(|value| value.expires_at.is_some_and(|expiry| expiry <= now))
}
