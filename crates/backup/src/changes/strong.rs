//! Reads the shards of a strong namespace that one partition holds, all at one cut.
//!
//! The log of each shard lists the keys and rows that have changed since the base's cut, and the new cut
//! has their values. A shard without such a list is scanned and compared with the base. After a split, the
//! other shards of the partition are thus still read from their logs.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use ringwood_control::topology::Generation;
use ringwood_node::Namespace;
use ringwood_redis::collection::{Shape, is_annotated};
use ringwood_strong::model::{Collection, Item, ShardId};
use xxhash_rust::xxh3::xxh3_64;

use super::comparison::{Slice, Suspects};
use super::{Entry, Reader, Sink, is_lost, keeps};
use crate::cuts::{self, Pin};
use crate::error::{Error, Result};
use crate::manifest::Usage;
use crate::manifest::tracking::ScanReason;
use crate::replicas::Replicas;
use crate::segment::{Key, ValueList};
use crate::source::Source;
use crate::store::Store;
use crate::strong::is_kept;
use crate::strong::log::{self, ChangedKey, ShardChanges};
use crate::strong::read::{CollectionPins, CutCursor, read_leases};

/// The shards whose changes are known, and the changed keys that have been read but not written.
#[derive(Default)]
struct Followed {
    shards: Vec<ShardChanges>,
    read: VecDeque<ChangedKey>,
    suspects: Suspects,
}

impl<S: Store, K: Sink> Reader<'_, S, K> {
    pub(super) async fn read_strong(
        &mut self,
        source: &impl Source,
        namespace: &Arc<Namespace>,
    ) -> Result<()> {
        let id = self.current.id;
        let home = cuts::partition_of(id, ShardId::default(), self.plan.partitions);
        let is_assigned = source.assigned().pins(id).is_some() || home == self.partition;
        self.index.generations.remove(&id);
        if let Some(replicas) = source.cluster() {
            let pins = match source.assigned().pins(id) {
                Some(pins) => pins.to_vec(),
                None if is_assigned => self.renew_cut(replicas, namespace).await?,
                None => Vec::new(),
            };
            return Box::pin(self.read_shards(replicas, namespace, &pins)).await;
        }
        self.begin_scan(None);
        self.drop_leases().await?;
        let (mut cursor, mut has_more) = (None, is_assigned);
        while has_more {
            let is_first = cursor.is_none();
            let page = source.read_cut(namespace, cursor).await?;
            if is_first {
                let leases = source.saved_leases(namespace, &page.cut)?;
                self.add_saved_leases(leases).await?;
            }
            self.index.generations.insert(id, page.generation.get());
            for item in &page.items {
                self.scan_item(source, namespace, &page.cut, item).await?;
            }
            cursor = page.cursor;
            has_more = cursor.is_some();
        }
        self.end_scan().await
    }

    async fn renew_cut(
        &mut self,
        replicas: &impl Replicas,
        namespace: &Arc<Namespace>,
    ) -> Result<Vec<Pin>> {
        let known = &self.current.known.shards;
        let needs_snapshots = self.due_slice(replicas).is_some() || self.base_omits_leases();
        if !needs_snapshots && log::is_unchanged(replicas, namespace, known).await {
            return Ok(self.current.known.shards.iter().map(|one| one.0).collect());
        }
        crate::strong::read::take_shared_cut(replicas, self.current.id).await
    }

    async fn read_shards(
        &mut self,
        replicas: &impl Replicas,
        namespace: &Arc<Namespace>,
        pins: &[Pin],
    ) -> Result<()> {
        // The logs do not list the leased keys that the base has omitted.
        let lacks_keys =
            self.base_omits_leases() && !read_leases(replicas, namespace, pins).await?.is_empty();
        if lacks_keys {
            self.current.known.forget_position();
        }
        let known = self.current.known.shards.clone();
        let stamp = xxh3_64(format!("{} {}", self.plan.id, self.plan.started_at).as_bytes());
        let mut sorted = log::sort_shards(replicas, namespace, &known, pins, stamp).await?;
        if lacks_keys {
            sorted.reason = Some(ScanReason::LeasesOmitted);
        }
        let generations = (pins.iter()).map(|pin| Generation::of_index(pin.revision().get()));
        if let Some(highest) = generations.max() {
            (self.index.generations).insert(self.current.id, highest.get());
        }
        self.index.tracking.is_worth_storing |= sorted.stamps != known || self.base_omits_leases();
        let mut followed = Followed {
            shards: sorted.followed,
            ..Followed::default()
        };
        if followed.shards.is_empty() {
            self.begin_scan(sorted.reason);
        } else if sorted.reason.is_some() {
            self.open_base(sorted.reason);
            let shards: BTreeSet<_> = followed.shards.iter().map(|one| one.pin.shard()).collect();
            if let Some(base) = &mut self.base {
                base.skipped = Some((sorted.sharding, shards));
            }
        } else if let Some(slice) = self.due_slice(replicas) {
            let compare = self.compare_shards(replicas, namespace, pins, &slice);
            followed.suspects = Box::pin(compare).await?;
        }
        self.current.known.shards = sorted.stamps;
        self.current.known.covers_leases = self.keeps_leases;
        let is_scan = followed.shards.is_empty() || sorted.reason.is_some();
        if is_scan {
            Box::pin(self.scan_leases(replicas, namespace, pins)).await?;
        } else {
            Box::pin(self.add_changed_leases(replicas, namespace, &followed.shards)).await?;
        }
        self.add_suspects(&mut followed, replicas, namespace);
        let is_changed = followed.shards.iter().any(|one| !one.keys.is_empty());
        let mut cursor = Some(CutCursor::new(&sorted.scanned, &Bytes::new()));
        while cursor.is_some() && !sorted.scanned.is_empty() {
            let page = replicas.read_cut(namespace, cursor).await?;
            for item in &page.items {
                (self.add_changes(replicas, namespace, &mut followed, Some(&item.key))).await?;
                self.scan_item(replicas, namespace, &page.cut, item).await?;
            }
            cursor = page.cursor;
        }
        (self.add_changes(replicas, namespace, &mut followed, None)).await?;
        if is_scan {
            self.end_scan().await?;
        }
        if !followed.shards.is_empty() && (is_changed || sorted.reason.is_some()) {
            let mut usage: Usage = self.current.scanned;
            for shard in &followed.shards {
                usage.keys += shard.usage.keys.unsigned_abs();
                usage.bytes += shard.usage.bytes.unsigned_abs();
            }
            self.set_usage(usage, true);
        }
        Ok(())
    }

    async fn compare_shards(
        &mut self,
        replicas: &impl Replicas,
        namespace: &Arc<Namespace>,
        pins: &[Pin],
        slice: &Slice,
    ) -> Result<Suspects> {
        self.begin_comparison(slice);
        let mut cursor = Some(CutCursor::new(pins, &slice.start));
        loop {
            let page = match replicas.read_cut(namespace, cursor).await {
                // A renewed cut has no snapshots, so the slice waits for the next real one.
                Err(Error::CutLost { .. }) => return Ok(self.stop_comparison()),
                page => page?,
            };
            for item in &page.items {
                self.scan_item(replicas, namespace, &page.cut, item).await?;
                if self.is_slice_done(slice) {
                    return self.end_comparison(Some(item.key.clone())).await;
                }
            }
            cursor = page.cursor;
            if cursor.is_none() {
                return self.end_comparison(None).await;
            }
        }
    }

    /// Adds the keys that the comparison has found, and the logs lack, to the changes of their shards.
    fn add_suspects(
        &mut self,
        followed: &mut Followed,
        replicas: &impl Replicas,
        namespace: &Namespace,
    ) {
        let sharding = replicas.node().strong_layout(namespace).sharding;
        for shard in &mut followed.shards {
            shard.keys.retain(|key| !is_lost(key));
        }
        for key in followed.suspects.keys.keys() {
            let owns = |one: &&mut ShardChanges| sharding.owns(one.pin.shard(), key);
            if let Some(shard) = followed.shards.iter_mut().find(owns)
                && shard.keys.insert(key.clone())
            {
                shard.missed.insert(key.clone());
                self.count_missed();
            }
        }
    }

    /// Writes the changed keys before `end`, or all remaining ones.
    async fn add_changes(
        &mut self,
        replicas: &impl Replicas,
        namespace: &Arc<Namespace>,
        followed: &mut Followed,
        end: Option<&Bytes>,
    ) -> Result<()> {
        loop {
            if followed.read.is_empty() {
                followed.read = log::read_keys(replicas, namespace, &mut followed.shards).await?;
            }
            let is_reached = |one: &mut ChangedKey| end.is_none_or(|end| one.key < end);
            let Some(changed) = followed.read.pop_front_if(is_reached) else {
                return Ok(());
            };
            Box::pin(self.add_change(replicas, namespace, followed, changed)).await?;
        }
    }

    async fn add_change(
        &mut self,
        replicas: &impl Replicas,
        namespace: &Arc<Namespace>,
        followed: &Followed,
        ChangedKey { key, record, shard }: ChangedKey,
    ) -> Result<()> {
        let shard = &followed.shards[shard];
        let had_collections = self.index.collections.contains(&self.current.id);
        let Some(record) = record else {
            self.note_shape(&key, None);
            let mut entry = Entry::new(Key::new(self.current.id, key), None);
            entry.drops_rows = had_collections;
            return self.add_changed(entry).await;
        };
        let item = Item { key, record };
        let mut rows = shard
            .changed_rows(&item)
            .filter(|_| self.has_rows_of(&item));
        if let (Some(listed), Some(suspect)) = (&rows, followed.suspects.keys.get(&item.key))
            && (suspect.rows.iter()).any(|row| listed.binary_search(row).is_err())
        {
            self.count_missed();
            rows = None;
        }
        let mut entry = self.head_of(replicas, namespace, &item)?;
        let has_head = entry.values.is_some();
        entry.drops_rows = had_collections && (rows.is_none() || !has_head);
        self.add_changed(entry).await?;
        match rows.zip(item.record.collection) {
            _ if !has_head => {}
            Some((rows, Collection { id, .. })) => {
                let mut unread = &rows[..];
                while !unread.is_empty() {
                    let read = log::read_rows(replicas, namespace, shard.pin, id, &mut unread);
                    for (row, value) in read.await? {
                        let entry = self.row_entry(&item, row, value.as_deref());
                        self.add_changed(entry).await?;
                    }
                }
            }
            None => {
                let cut = CollectionPins::from([(item.key.clone(), shard.pin)]);
                self.add_rows(replicas, namespace, &cut, &item, false)
                    .await?;
            }
        }
        Ok(())
    }

    async fn scan_item<D: Source>(
        &mut self,
        source: &D,
        namespace: &Arc<Namespace>,
        cut: &D::Cut,
        item: &Item,
    ) -> Result<()> {
        let entry = self.head_of(source, namespace, item)?;
        if entry.values.is_some() {
            self.add_scanned(entry).await?;
            self.add_rows(source, namespace, cut, item, true).await?;
        }
        Ok(())
    }

    /// Adds all rows of a collection. A scan compares each on its own, so a small change of a large
    /// collection uploads only a few rows.
    async fn add_rows<D: Source>(
        &mut self,
        source: &D,
        namespace: &Arc<Namespace>,
        cut: &D::Cut,
        item: &Item,
        is_scan: bool,
    ) -> Result<()> {
        let mut has_more = (item.record.collection).is_some_and(|one| one.elements_len > 0);
        let mut after = None;
        while has_more {
            let page = Box::pin(source.read_rows(namespace, cut, item, after)).await?;
            for (row, value) in page.rows {
                let entry = self.row_entry(item, row, Some(&value));
                match is_scan {
                    true => self.add_scanned(entry).await?,
                    false => self.add_changed(entry).await?,
                }
            }
            after = page.resume_after;
            has_more = after.is_some();
        }
        Ok(())
    }

    /// Returns the entry of a key, which is a delete if the key does not belong in a backup.
    fn head_of(
        &mut self,
        source: &impl Source,
        namespace: &Arc<Namespace>,
        item: &Item,
    ) -> Result<Entry> {
        let (id, record) = (self.current.id, &item.record);
        let mut entry = Entry::new(Key::new(id, item.key.clone()), None);
        self.note_shape(&item.key, Some(item));
        let stored = (record.content_type.as_deref(), &*record.value);
        let is_omitted = !is_kept(item) || record.lease.is_some() && !self.keeps_leases;
        if is_omitted || !keeps(source, namespace, &item.key, stored, &mut entry.large)? {
            return Ok(entry);
        }
        entry.values = Some(ValueList::of_strong(record));
        self.index.has_leases |= record.lease.is_some();
        if let Some(collection) = record.collection {
            self.index.collections.insert(id);
            if collection.kind >= Shape::Stream.kind() {
                self.index.extended_kinds.insert(id);
            }
            if is_annotated(collection.kind, &record.value) {
                self.index.annotated_heads.insert(id);
            }
        }
        Ok(entry)
    }

    fn row_entry(&self, item: &Item, row: Bytes, value: Option<&[u8]>) -> Entry {
        let key = Key {
            row: Some(row),
            ..Key::new(self.current.id, item.key.clone())
        };
        Entry::new(key, value.map(ValueList::of_row))
    }

    /// Records whether the layers will have the rows of a key, where its record will not show that later.
    fn note_shape(&mut self, key: &[u8], item: Option<&Item>) {
        // A comparison writes nothing.
        if self.current.suspects.is_some() {
            return;
        }
        let (known, hash) = (&mut self.current.known, xxh3_64(key));
        known.chunked.remove(&hash);
        known.omitted.remove(&hash);
        match item.filter(|item| item.record.collection.is_some()) {
            Some(item) if !is_kept(item) => drop(known.omitted.insert(hash)),
            Some(item) if item.record.is_chunked() => drop(known.chunked.insert(hash)),
            _ => {}
        }
    }

    /// Returns whether the base has the rows of a collection that its key already held at the base's cut.
    fn has_rows_of(&self, item: &Item) -> bool {
        let (known, hash) = (&self.current.known, xxh3_64(&item.key));
        match item.record.is_chunked() {
            true => known.chunked.contains(&hash),
            false => !known.omitted.contains(&hash),
        }
    }
}
