//! [`Base`]: the live entries of the base that a scan compares with the cluster.

use std::collections::BTreeSet;

use bytes::Bytes;
use ringwood_env::UnixMillis;
use ringwood_strong::model::{LeaseId, ShardId, Sharding};
use ringwood_types::PartitionId;

use crate::error::Result;
use crate::layers::Merged;
use crate::manifest::{Layer, Manifest, SegmentRef};
use crate::segment::{Key, Record, Sections};
use crate::store::Store;

/// A live key or a row of a collection, as a restore reads it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct StoredEntry {
    /// The key.
    pub key: Bytes,
    /// The row key, if the entry is a row of the collection `key`.
    pub row: Option<Bytes>,
    /// The values with their expiry times.
    pub values: Vec<(Bytes, Option<UnixMillis>)>,
    /// The lease of the key.
    pub lease: Option<LeaseId>,
}

/// Returns all entries that a backup has of one namespace, in order. The simulator checks them.
///
/// # Errors
/// Fails if an object is missing or corrupt.
pub async fn stored_entries(
    store: &impl Store,
    manifest: &Manifest,
    namespace: u32,
) -> Result<Vec<StoredEntry>> {
    let mut entries = Vec::new();
    for partition in (0..=u16::MAX)
        .map(PartitionId::new)
        .take(manifest.parts.len())
    {
        let index = manifest.part(store, partition).await?;
        let start = Key::new(namespace, Bytes::new());
        let mut records = Base::of_namespace(store, &index.layers, start, Sections::All);
        while let Some(Record {
            key, values, lease, ..
        }) = records.next_through(None).await?
        {
            let values = values.into_iter().map(|one| (one.data, one.expires_at));
            entries.push(StoredEntry {
                key: key.key,
                row: key.row,
                values: values.collect(),
                lease: lease.map(|one| one.id),
            });
        }
    }
    entries.sort();
    Ok(entries)
}

/// A position in the merged layers. Nothing is downloaded before the first read.
pub(super) struct Base<'a, S> {
    records: Merged<'a, S>,
    /// The first record that has not been returned.
    head: Option<Record>,
    /// The first key to return. Its namespace is the one that is read.
    start: Key,
    pub(super) has_all_namespaces: bool,
    /// The shards whose keys are not returned, because their changes are known.
    pub(super) skipped: Option<(Sharding, BTreeSet<ShardId>)>,
}

impl<'a, S: Store> Base<'a, S> {
    /// Reads one namespace from `start` on.
    pub(super) fn of_namespace(
        store: &'a S,
        layers: &'a [Layer],
        start: Key,
        sections: Sections,
    ) -> Self {
        let is_wanted = |segment: &SegmentRef| {
            let (first, last) = segment.namespaces;
            (first..=last).contains(&start.namespace) && !segment.ends_before(&start)
        };
        Self {
            records: Merged::new(store, layers, sections, is_wanted),
            head: None,
            start,
            has_all_namespaces: false,
            skipped: None,
        }
    }

    /// Reads the keys of all namespaces, each after a call of [`continued_at`](Self::continued_at).
    pub(super) fn of_all(store: &'a S, layers: &'a [Layer]) -> Self {
        Self {
            records: Merged::new(store, layers, Sections::Keys, |_| true),
            head: None,
            start: Key::new(0, Bytes::new()),
            has_all_namespaces: true,
            skipped: None,
        }
    }

    pub(super) fn continued_at(mut self, start: Key) -> Self {
        self.start = start;
        self
    }

    /// Returns the next key or row of the namespace, unless it follows `last`. Leases are skipped.
    pub(super) async fn next_through(&mut self, last: Option<&Key>) -> Result<Option<Record>> {
        loop {
            if self.head.is_none() {
                self.head = self.records.next().await?;
            }
            let is_reached = |head: &mut Record| match last {
                Some(last) => head.key <= *last,
                None => head.key.namespace <= self.start.namespace,
            };
            let Some(record) = self.head.take_if(is_reached) else {
                return Ok(None);
            };
            let is_skipped = (self.skipped.as_ref()).is_some_and(|(sharding, shards)| {
                shards.contains(&sharding.of_key(&record.key.key))
            });
            if record.key >= self.start && !is_skipped && !record.key.is_of_lease() {
                return Ok(Some(record));
            }
        }
    }
}
