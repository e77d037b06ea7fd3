//! Produces the next layer of one partition, from the changes since its base or from a scan.
//!
//! A namespace is read in one of two ways. If the cluster knows the keys that have changed since the base,
//! only those are read, and the base's layers are not. Otherwise all live keys are scanned and compared
//! with the base's fingerprints, which is correct for any base. `eventual` and `strong` make that choice.
//!
//! A missed change would stay in all later backups. `comparison` therefore compares a slice of the keys
//! from time to time, and the differing keys are read like changed ones.
//!
//! Large values are copied after the last key, because the cut of a strong namespace would expire
//! meanwhile. The cluster reclaims no replaced value while a backup runs.
//!
//! # Invariants
//! - `incremental-1`: the layers contain every change up to the position in their part index. The position of
//!   an eventual namespace is therefore taken before its keys are read.

pub(crate) mod base;
mod comparison;
mod eventual;
mod leases;
mod strong;
pub(crate) mod upload;

use std::collections::BTreeMap;
use std::mem;
use std::sync::Arc;

use bytes::Bytes;
use ringwood_control::topology::Feature;
use ringwood_env::UnixMillis;
use ringwood_node::Namespace;
use ringwood_types::PartitionId;
use xxhash_rust::xxh3::xxh3_64;

use crate::error::{Error, Result};
use crate::injected_bugs::{InjectedBug, is_injected};
use crate::large::{Found, LargeValues};
use crate::manifest::tracking::{Known, Sample, ScanReason};
use crate::manifest::{Layer, PartIndex, Plan, Usage};
use crate::replicas::{Replicas, is_dropped};
use crate::segment::{Key, Record, Sections, ValueList};
use crate::source::Source;
use crate::store::Store;
use base::Base;
use comparison::Suspects;

/// A dropped namespace with more keys in a partition is left to the merging of layers.
const DELETED_KEYS_MAX: u64 = 100_000;

/// Receives the entries of a new layer in ascending order.
pub(crate) trait Sink: Send {
    /// Adds an entry. Without values, it deletes the key. With `drops_rows`, it also deletes all rows that
    /// the key has in older layers.
    fn push(
        &mut self,
        key: &Key,
        values: Option<&ValueList>,
        drops_rows: bool,
    ) -> impl Future<Output = Result<()>> + Send;
}

/// Passes the difference between the live keys and `base` to `sink`. Returns the new part index, to whose
/// layers the caller adds the new one. `stored` collects the large values that need no further copy.
pub(crate) async fn read(
    store: &impl Store,
    source: &impl Source,
    plan: &Plan,
    partition: PartitionId,
    mut base: PartIndex,
    stored: &mut LargeValues,
    sink: &mut impl Sink,
) -> Result<PartIndex> {
    let layers = mem::take(&mut base.layers);
    for (id, value) in mem::take(&mut base.large) {
        let usage = base.namespaces.entry(value.namespace).or_default();
        usage.bytes = usage.bytes.saturating_sub(value.bytes);
        stored.entry(id).or_insert(value);
    }
    base.tracking.clear_report();
    base.tracking.is_worth_storing = false;
    base.share = source.assigned().id();
    // This node may not have the view in which an earlier backup has found the feature.
    let keeps_leases = source
        .cluster()
        .is_none_or(|one| one.node().supports(Feature::LeaseBackups))
        || (base.tracking.known.values()).any(|one| one.covers_leases && one.has_position());
    let mut reader = Reader {
        store,
        plan,
        partition,
        layers: &layers,
        sink,
        reads_changes: source.cluster().is_some(),
        keeps_leases,
        spare_base: (base.tracking.known.is_empty()).then(|| Base::of_all(store, &layers)),
        index: base,
        found: Vec::new(),
        last: None,
        current: Current::default(),
        base: None,
    };
    reader.read_namespaces(source).await?;
    let mut index = Box::pin(reader.copy_large(source, stored)).await?;
    index.layers = layers;
    Ok(index)
}

/// The new state of a key, or of one row of a collection.
struct Entry {
    key: Key,
    /// `None` deletes the key.
    values: Option<ValueList>,
    drops_rows: bool,
    /// The time at which the last value expires.
    expires_at: Option<UnixMillis>,
    large: Vec<Found>,
}

impl Entry {
    const fn new(key: Key, values: Option<ValueList>) -> Self {
        Self {
            key,
            values,
            drops_rows: false,
            expires_at: None,
            large: Vec::new(),
        }
    }

    fn bytes(&self) -> u64 {
        self.key.bytes() + self.values.as_ref().map_or(0, |values| values.bytes)
    }
}

/// The state of one partition's read.
struct Reader<'a, S, K> {
    store: &'a S,
    plan: &'a Plan,
    partition: PartitionId,
    layers: &'a [Layer],
    sink: &'a mut K,
    /// Whether the source reports its changes, which the directory of a stopped node does not.
    reads_changes: bool,
    /// Whether all nodes can report their leases. Otherwise leased keys are omitted too.
    keeps_leases: bool,
    /// The new part index. Its counts lack the bytes of large values until the end.
    index: PartIndex,
    /// The large values of the keys that have been read.
    found: Vec<Found>,
    /// The last key of the new layer.
    last: Option<Key>,
    current: Current,
    /// The keys of the base that a running scan or comparison has not reached.
    base: Option<Base<'a, S>>,
    /// If all namespaces are scanned, they share one pass over the base.
    spare_base: Option<Base<'a, S>>,
}

/// The namespace that is being read.
#[derive(Default)]
struct Current {
    id: u32,
    /// Whether the layers may have keys of it.
    is_in_base: bool,
    known: Known,
    /// The live keys that the scan or the comparison has passed.
    scanned: Usage,
    /// While the slow comparison runs, it collects the differences here instead of writing them.
    suspects: Option<Suspects>,
}

impl<'a, S: Store, K: Sink> Reader<'a, S, K> {
    async fn read_namespaces(&mut self, source: &impl Source) -> Result<()> {
        let mut all = BTreeMap::<u32, Option<Arc<Namespace>>>::new();
        for &id in (self.index.namespaces.keys()).chain(self.index.tracking.known.keys()) {
            all.insert(id, None);
        }
        for namespace in source.namespaces() {
            all.insert(namespace.id().get(), Some(namespace));
        }
        for (id, namespace) in all {
            let tracking = &mut self.index.tracking;
            self.current = Current {
                id,
                is_in_base: tracking.dropped.remove(&id) || self.index.namespaces.contains_key(&id),
                known: tracking.known.remove(&id).unwrap_or_default(),
                ..Current::default()
            };
            let Some(namespace) = namespace else {
                Box::pin(self.remove_dropped()).await?;
                continue;
            };
            if namespace.policy().is_strong() {
                Box::pin(self.read_strong(source, &namespace)).await?;
            } else {
                Box::pin(self.read_eventual(source, &namespace)).await?;
            }
            let mut known = mem::take(&mut self.current.known);
            // The reads have ended early, and the namespace may return from the trash.
            if (source.cluster()).is_some_and(|replicas| is_dropped(replicas, &namespace)) {
                known.forget_position();
            }
            if known.has_position() || known.is_estimate {
                self.index.tracking.known.insert(id, known);
            }
        }
        Ok(())
    }

    async fn remove_dropped(&mut self) -> Result<()> {
        let id = self.current.id;
        let usage = self.index.namespaces.remove(&id).unwrap_or_default();
        self.index.generations.remove(&id);
        if self.reads_changes && usage.keys > DELETED_KEYS_MAX {
            self.index.tracking.dropped.insert(id);
            self.index.tracking.is_worth_storing = true;
            return Ok(());
        }
        self.drop_leases().await?;
        self.begin_scan(None);
        self.end_scan().await
    }

    /// Prepares a scan of all keys of the current namespace.
    fn begin_scan(&mut self, reason: Option<ScanReason>) {
        self.current.known = Known {
            compared_at: self.plan.started_at,
            ..Known::default()
        };
        self.open_base(reason);
    }

    /// Makes the following entries delete the keys of the base that they pass.
    fn open_base(&mut self, reason: Option<ScanReason>) {
        if self.current.is_in_base {
            let (id, tracking) = (self.current.id, &mut self.index.tracking);
            tracking.report.scans.extend(reason.map(|one| (id, one)));
            tracking.is_worth_storing = true;
            let start = Key::new(id, Bytes::new());
            self.base = Some(match self.spare_base.take() {
                Some(base) => base.continued_at(start),
                None => Base::of_namespace(self.store, self.layers, start, Sections::Keys),
            });
        }
    }

    /// Deletes the remaining keys of the base, and records the counts of the scan.
    async fn end_scan(&mut self) -> Result<()> {
        self.advance_base(None).await?;
        if let Some(base) = self.base.take().filter(|base| base.has_all_namespaces) {
            self.spare_base = Some(base);
        }
        let Current { known, scanned, .. } = &mut self.current;
        if let Some(sample) = &mut known.sample {
            sample.calibrate(*scanned);
        }
        self.index.tracking.is_worth_storing |= known.has_position();
        self.set_usage(self.current.scanned, false);
        Ok(())
    }

    fn set_usage(&mut self, usage: Usage, is_estimate: bool) {
        self.current.known.is_estimate = is_estimate;
        if usage == Usage::default() && !is_estimate {
            self.index.namespaces.remove(&self.current.id);
        } else {
            self.index.namespaces.insert(self.current.id, usage);
        }
    }

    /// Adds a live entry of a scan, and writes it if it differs from the base.
    async fn add_scanned(&mut self, entry: Entry) -> Result<()> {
        (self.current.scanned).add(entry.key.row.is_some(), entry.bytes());
        let stored = self.advance_base(Some(&entry.key)).await?;
        let differs = stored.as_ref().and_then(|record| record.fingerprint)
            != entry.values.as_ref().map(|values| values.fingerprint);
        match &mut self.current.suspects {
            Some(suspects) if differs => suspects.add(&entry.key, true, stored.as_ref()),
            Some(_) => {}
            None if differs => self.write(entry).await?,
            None => self.note(entry),
        }
        Ok(())
    }

    /// Writes an entry that has changed since the base.
    async fn add_changed(&mut self, entry: Entry) -> Result<()> {
        self.advance_base(Some(&entry.key)).await?;
        self.write(entry).await
    }

    /// Deletes the keys of the base before `live`, or all remaining keys of the namespace if it is `None`.
    /// Returns the record that `live` has in the base.
    async fn advance_base(&mut self, live: Option<&Key>) -> Result<Option<Record>> {
        while let Some(base) = &mut self.base
            && let Some(record) = base.next_through(live).await?
        {
            if Some(&record.key) == live {
                return Ok(Some(record));
            }
            match &mut self.current.suspects {
                Some(suspects) => suspects.add(&record.key, false, Some(&record)),
                None => self.write(Entry::new(record.key, None)).await?,
            }
        }
        Ok(None)
    }

    async fn write(&mut self, entry: Entry) -> Result<()> {
        // An unsorted layer would lose keys in silence.
        if self.last.as_ref().is_some_and(|last| *last >= entry.key) {
            return Err(self.interrupted("its keys arrived out of order"));
        }
        self.last = Some(entry.key.clone());
        self.index.tracking.drops_rows |= entry.drops_rows;
        (self.sink)
            .push(&entry.key, entry.values.as_ref(), entry.drops_rows)
            .await?;
        self.note(entry);
        Ok(())
    }

    /// Records an entry that the layers now have.
    fn note(&mut self, entry: Entry) {
        if entry.key.row.is_some() {
            return;
        }
        let (known, hash) = (&mut self.current.known, xxh3_64(&entry.key.key));
        if let Some(sample) = &mut known.sample {
            let stored = (entry.values.is_some()).then(|| (entry.bytes(), entry.expires_at));
            sample.set(hash, stored, Sample::capacity(self.plan.partitions));
        }
        known.large.remove(&hash);
        for found in entry.large {
            let ids = known.large.entry(hash).or_default();
            ids.push(found.manifest.upload.to_string());
            self.found.push(found);
        }
    }

    /// Returns the error after which the partition is read again from its start.
    fn interrupted(&self, cause: &str) -> Error {
        Error::Cluster {
            action: format!("read the changes of partition {}", self.partition),
            cause: cause.to_owned(),
            is_transient: true,
        }
    }

    /// Adds the bytes of all large values to the part index, and shares those that are `stored`.
    async fn copy_large(self, source: &impl Source, stored: &mut LargeValues) -> Result<PartIndex> {
        let (store, to, mut index) = (self.store, (self.plan, self.partition), self.index);
        let mut ids = Vec::new();
        for found in &self.found {
            let Found {
                namespace,
                key,
                manifest,
            } = found;
            let id = manifest.upload.to_string();
            let is_present = match stored.get(&id) {
                Some(value) => value.is_present(store).await?,
                None => false,
            };
            if !is_present {
                let read = |chunk| source.read_chunk(namespace, key, manifest, chunk);
                stored.insert(id.clone(), found.copy(store, to, read).await?);
            }
            ids.push(id);
        }
        let known = index.tracking.known.values();
        ids.extend(known.flat_map(|one| one.large.values().flatten().cloned()));
        for id in ids {
            let Some(value) = stored.get(&id) else {
                return Err(Error::corrupt(&id, "the base lacks this large value"));
            };
            if index.large.insert(id, value.clone()).is_none() {
                index.namespaces.entry(value.namespace).or_default().bytes += value.bytes;
            }
        }
        Ok(index)
    }
}

/// Returns whether a value with its content type belongs in the backup, and adds a large one to `large`.
fn keeps(
    source: &impl Source,
    namespace: &Arc<Namespace>,
    key: &Bytes,
    stored: (Option<&str>, &[u8]),
    large: &mut Vec<Found>,
) -> Result<bool> {
    match Found::of(namespace, key, stored)? {
        Some(found) if source.gives_up(namespace, &found.manifest) => return Ok(false),
        found => large.extend(found),
    }
    Ok(true)
}

/// Returns whether an injected bug hides the change of `key`.
fn is_lost(key: &[u8]) -> bool {
    is_injected(InjectedBug::ChangeMissed) && xxh3_64(key).is_multiple_of(2)
}
