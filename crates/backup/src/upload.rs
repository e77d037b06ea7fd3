//! Backs up one partition: compares its live keys with the base, and uploads the difference.
//!
//! Both sides are sorted, so the comparison streams and its memory does not grow with the data. It
//! compares content, not versions, and is therefore correct for any base.
//!
//! Large values are copied after the last key, because the cut of a strong namespace would expire
//! meanwhile. The cluster reclaims no replaced value while a backup runs.

use std::sync::Arc;

use bytes::Bytes;
use ringwood_node::Namespace;
use ringwood_redis::collection::{Shape, is_annotated};
use ringwood_strong::model::{Item, ShardId};
use ringwood_types::PartitionId;

use crate::cipher::Cipher;
use crate::cuts;
use crate::document;
use crate::error::{Error, Result};
use crate::injected_bugs::{InjectedBug, is_injected};
use crate::large::{Found, LargeValues};
use crate::layers::{self, Merged};
use crate::layout;
use crate::manifest::{Layer, PartIndex, Plan};
use crate::progress::Tally;
use crate::segment::{Key, Record, Sections, SegmentWriter, ValueList};
use crate::source::Source;
use crate::store::{self, Store};
use crate::strong;

/// How often a task starts again with a new cut before it gives the partition back.
const NEW_CUTS_MAX: usize = 4;

/// Stores one partition of the backup that `plan` describes.
///
/// If an object of the base is missing or truncated, or its keys are corrupt, the whole partition
/// is uploaded. The values of the base are not read, so only a verification finds damage to them.
///
/// # Errors
/// [`Error::PlainUpload`] if the backup is plain although the store has a key. Also fails if the
/// source or the store fails. The call can be repeated, on any node.
pub async fn upload_partition(
    store: &impl Store,
    source: &impl Source,
    plan: &Plan,
    partition: PartitionId,
) -> Result<Tally> {
    if plan.key.is_none() && !store.keys().is_empty() {
        return Err(Error::PlainUpload);
    }
    let mut known = LargeValues::new();
    for _ in 0..NEW_CUTS_MAX {
        match upload_once(store, source, plan, partition, &mut known).await {
            // Only the leader of the job can replace a shared cut.
            Err(error @ Error::CutLost { namespace, .. })
                if source.assigned().pins(namespace).is_some() =>
            {
                return Err(error);
            }
            // A value whose chunk is gone may have been replaced.
            Err(error @ (Error::CutLost { .. } | Error::ChunkMissing { .. })) => {
                tracing::warn!(%error, %partition, "uploading the partition again from a new cut");
            }
            result => return result,
        }
    }
    upload_once(store, source, plan, partition, &mut known).await
}

/// `known` collects the large values that the base or an earlier attempt has stored.
async fn upload_once(
    store: &impl Store,
    source: &impl Source,
    plan: &Plan,
    partition: PartitionId,
    known: &mut LargeValues,
) -> Result<Tally> {
    if let Some(base) = plan.base_parts.get(partition.index()) {
        let incremental = async {
            let base = PartIndex::read(store, base).await?;
            known.extend(base.large.clone());
            upload_changes(
                store,
                source,
                plan,
                partition,
                layers::reusable(base),
                known,
            )
            .await
        };
        match incremental.await {
            Err(error) if error.is_damage() => {
                tracing::warn!(%error, %partition, "the previous backup is damaged; uploading the whole partition");
            }
            result => return result,
        }
    }
    upload_changes(store, source, plan, partition, PartIndex::default(), known).await
}

/// Uploads the difference from the layers of `index`, and adds it to them.
async fn upload_changes(
    store: &impl Store,
    source: &impl Source,
    plan: &Plan,
    partition: PartitionId,
    index: PartIndex,
    known: &mut LargeValues,
) -> Result<Tally> {
    let base = &index.layers.clone();
    let mut upload = Upload {
        store,
        plan,
        cipher: plan.cipher(store)?,
        partition,
        base: Merged::new(store, base, Sections::Keys, |_| true),
        base_head: None,
        segment: None,
        layer: Layer::new(),
        large: Vec::new(),
        index,
    };
    upload.index.share = source.assigned().id();
    upload.base_head = upload.base.next().await?;
    let mut namespaces = source.namespaces();
    namespaces.sort_unstable_by_key(|namespace| namespace.id());
    for namespace in &namespaces {
        let id = namespace.id().get();
        if !namespace.policy().is_strong() {
            upload.add_eventual(source, namespace).await?;
        } else if source.assigned().pins(id).is_some()
            || cuts::partition_of(id, ShardId::default(), plan.partitions) == partition
        {
            upload.add_strong(source, namespace).await?;
        }
    }
    Box::pin(upload.copy_large(source, known)).await?;
    upload.finish().await
}

/// The state of one partition's upload.
struct Upload<'a, S> {
    store: &'a S,
    plan: &'a Plan,
    cipher: Cipher<'a>,
    partition: PartitionId,
    base: Merged<'a, S>,
    /// The first key of the base that has not been compared yet.
    base_head: Option<Record>,
    segment: Option<SegmentWriter>,
    /// The segments written so far.
    layer: Layer,
    /// The large values whose manifests have been added.
    large: Vec<Found>,
    index: PartIndex,
}

impl<S: Store> Upload<'_, S> {
    /// Adds the keys that an eventual namespace has in this partition.
    async fn add_eventual(
        &mut self,
        source: &impl Source,
        namespace: &Arc<Namespace>,
    ) -> Result<()> {
        let mut cursor = None;
        loop {
            let page = source.read(namespace, self.partition, cursor).await?;
            for live in &page.entries {
                let mut values = Vec::new();
                for one in live.values() {
                    let stored = (one.content_type(), one.value());
                    let is_kept = self.keeps(source, namespace, &live.key, stored)?;
                    values.extend(is_kept.then_some(one));
                }
                if !values.is_empty() {
                    let key = Key::new(namespace.id().get(), live.key.clone());
                    self.add(key, ValueList::new(&values)).await?;
                }
            }
            cursor = page.cursor;
            if cursor.is_none() {
                return Ok(());
            }
        }
    }

    /// Adds the keys that a strong namespace has in this partition.
    async fn add_strong(&mut self, source: &impl Source, namespace: &Arc<Namespace>) -> Result<()> {
        let mut cursor = None;
        loop {
            let page = source.read_cut(namespace, cursor).await?;
            (self.index.generations).insert(namespace.id().get(), page.generation.get());
            for item in page.items.iter().filter(|item| strong::is_kept(item)) {
                let stored = (item.record.content_type.as_deref(), &*item.record.value);
                if !self.keeps(source, namespace, &item.key, stored)? {
                    continue;
                }
                let key = Key::new(namespace.id().get(), item.key.clone());
                self.add(key, ValueList::of_strong(&item.record)).await?;
                if let Some(collection) = item.record.collection {
                    self.index.collections.insert(namespace.id().get());
                    if collection.kind >= Shape::Stream.kind() {
                        self.index.extended_kinds.insert(namespace.id().get());
                    }
                    if is_annotated(collection.kind, &item.record.value) {
                        self.index.annotated_heads.insert(namespace.id().get());
                    }
                    if collection.elements_len > 0 {
                        self.add_rows(source, namespace, &page.cut, item).await?;
                    }
                }
            }
            cursor = page.cursor;
            if cursor.is_none() {
                return Ok(());
            }
        }
    }

    /// Adds the rows of a collection. Each is compared on its own, so a small change of a large
    /// collection uploads only a few rows.
    async fn add_rows<D: Source>(
        &mut self,
        source: &D,
        namespace: &Arc<Namespace>,
        cut: &D::Cut,
        item: &Item,
    ) -> Result<()> {
        let mut after = None;
        loop {
            let page = source.read_rows(namespace, cut, item, after).await?;
            for (row, value) in page.rows {
                let key = Key {
                    row: Some(row),
                    ..Key::new(namespace.id().get(), item.key.clone())
                };
                self.add(key, ValueList::of_row(&value)).await?;
            }
            after = page.resume_after;
            if after.is_none() {
                return Ok(());
            }
        }
    }

    /// Returns whether a value with its content type belongs in the backup, and notes a large one.
    fn keeps(
        &mut self,
        source: &impl Source,
        namespace: &Arc<Namespace>,
        key: &Bytes,
        stored: (Option<&str>, &[u8]),
    ) -> Result<bool> {
        match Found::of(namespace, key, stored)? {
            Some(found) if source.gives_up(namespace, &found.manifest) => return Ok(false),
            found => self.large.extend(found),
        }
        Ok(true)
    }

    /// Adds the bytes of all large values, and shares those that are `known`.
    async fn copy_large(&mut self, source: &impl Source, known: &mut LargeValues) -> Result<()> {
        for found in std::mem::take(&mut self.large) {
            let Found {
                namespace,
                key,
                manifest,
            } = &found;
            let id = manifest.upload.to_string();
            let value = match known.get(&id) {
                Some(value) if value.is_present(self.store).await? => value.clone(),
                _ => {
                    let read = |index| source.read_chunk(namespace, key, manifest, index);
                    found
                        .copy(self.store, (self.plan, self.partition), read)
                        .await?
                }
            };
            let usage = self.index.namespaces.entry(value.namespace).or_default();
            usage.bytes += value.bytes;
            known.insert(id.clone(), value.clone());
            self.index.large.insert(id, value);
        }
        Ok(())
    }

    /// Adds the next live entry.
    async fn add(&mut self, key: Key, values: ValueList) -> Result<()> {
        let usage = self.index.namespaces.entry(key.namespace).or_default();
        usage.add(key.row.is_some(), key.bytes() + values.bytes);
        if self.advance_base(Some(&key)).await? != Some(values.fingerprint) {
            self.push(&key, Some(&values)).await?;
        }
        Ok(())
    }

    /// Deletes the keys of the base before `live`, or all remaining keys if it is `None`. Returns
    /// the fingerprint that `live` has in the base.
    async fn advance_base(&mut self, live: Option<&Key>) -> Result<Option<u128>> {
        let is_reached = |head: &mut Record| live.is_none_or(|live| head.key <= *live);
        while let Some(head) = self.base_head.take_if(is_reached) {
            self.base_head = self.base.next().await?;
            if Some(&head.key) == live {
                return Ok(head.fingerprint);
            }
            self.push(&head.key, None).await?;
        }
        Ok(None)
    }

    async fn push(&mut self, key: &Key, values: Option<&ValueList>) -> Result<()> {
        let segment = self.segment.get_or_insert_with(SegmentWriter::new);
        segment.push(key, values);
        if segment.is_full()
            && let Some((name, content)) = self.seal_segment()
        {
            store::put(self.store, &name, content).await?;
        }
        Ok(())
    }

    /// Adds the open segment to the layer, and returns its name and content.
    fn seal_segment(&mut self) -> Option<(String, Bytes)> {
        let stem = self.plan.stem(layout::DATA, self.partition);
        let (segment, content) = self.segment.take()?.finish(self.cipher, &stem);
        let name = segment.name.clone();
        self.layer.push(segment);
        Some((name, content))
    }

    async fn finish(mut self) -> Result<Tally> {
        self.advance_base(None).await?;
        let mut objects = Vec::from_iter(self.seal_segment());
        if !self.layer.is_empty() {
            self.index.layers.push(self.layer);
        }
        let stem = self.plan.stem(layout::PARTS, self.partition);
        let index = document::encode(&self.index, self.cipher, &stem);
        let total = self.index.total();
        let is_new = |(name, _): &(&str, u64)| layout::owner(name).as_ref() == Some(&self.plan.id);
        let uploaded: u64 = self
            .index
            .objects()
            .filter(is_new)
            .map(|(_, len)| len)
            .sum();
        let tally = Tally {
            keys: total.keys,
            bytes: total.bytes,
            uploaded_bytes: uploaded + index.len() as u64,
        };
        // INVARIANT backup-2, backup-6: a part index exists only if all its objects do.
        let name = layout::content_name(&stem, &index);
        objects.push((name, index));
        if is_injected(InjectedBug::ManifestBeforeData) {
            objects.reverse();
        }
        for (name, content) in objects {
            store::put(self.store, &name, content).await?;
        }
        Ok(tally)
    }
}
