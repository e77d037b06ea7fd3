//! Backs up one partition: compares its live keys with the base, and uploads the difference.
//!
//! Both sides are sorted, so the comparison streams and its memory does not grow with the data. It
//! compares content, not versions, and is therefore correct for any base.

use std::future::Future;
use std::sync::Arc;

use bytes::Bytes;
use ringwood_node::{Namespace, NodeError, Page, Reply, Scan};
use ringwood_protocol::quorum::Level;
use ringwood_strong::client::{ScanCursor, WatchCursor};
use ringwood_strong::model::{Item, RowPage};
use ringwood_types::PartitionId;

use crate::cipher::Cipher;
use crate::document;
use crate::error::{Error, Result};
use crate::injected_bugs::{InjectedBug, is_injected};
use crate::layers::{self, Merged};
use crate::layout;
use crate::manifest::{Layer, PartIndex, Plan};
use crate::progress::Tally;
use crate::replicas::{Backoff, Replicas, RequestError, request_len};
use crate::segment::{Key, Record, Sections, SegmentWriter, ValueList};
use crate::store::{self, Store};
use crate::strong::{self, CutPage};

/// The maximum number of keys in a page.
const PAGE_ENTRIES: usize = 1000;
/// How often a task starts again with a new cut before it gives the partition back.
const NEW_CUTS_MAX: usize = 4;

/// The data that is backed up: a running cluster, or the directories of a stopped one.
pub trait Source: Sync {
    /// A position in the cut of a strong namespace.
    type CutCursor: Send;
    /// Names the cut of a strong namespace, for reading the rows of its collections.
    type Cut: Send + Sync;

    /// Returns all namespaces.
    fn namespaces(&self) -> Vec<Arc<Namespace>>;

    /// Returns the page of a partition's live keys that follows the page with this `cursor`.
    fn read(
        &self,
        namespace: &Arc<Namespace>,
        partition: PartitionId,
        cursor: Option<String>,
    ) -> impl Future<Output = Result<Page>> + Send;

    /// Returns the page of a strong namespace that follows the page with this `cursor`. Without a
    /// cursor, it takes a new cut.
    fn read_cut(
        &self,
        namespace: &Arc<Namespace>,
        cursor: Option<Self::CutCursor>,
    ) -> impl Future<Output = Result<CutPage<Self::CutCursor, Self::Cut>>> + Send;

    /// Returns the rows that follow the row key `after` in the collection `item`, as of `cut`.
    fn read_rows(
        &self,
        namespace: &Arc<Namespace>,
        cut: &Self::Cut,
        item: &Item,
        after: Option<Bytes>,
    ) -> impl Future<Output = Result<RowPage>> + Send;
}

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
    for _ in 0..NEW_CUTS_MAX {
        match upload_once(store, source, plan, partition).await {
            Err(error @ Error::CutLost(_)) => {
                tracing::warn!(%error, %partition, "uploading the partition again from a new cut");
            }
            result => return result,
        }
    }
    upload_once(store, source, plan, partition).await
}

async fn upload_once(
    store: &impl Store,
    source: &impl Source,
    plan: &Plan,
    partition: PartitionId,
) -> Result<Tally> {
    if let Some(base) = plan.base_parts.get(partition.index()) {
        let incremental = async {
            let base = PartIndex::read(store, base).await?;
            upload_changes(store, source, plan, partition, layers::reusable(base)).await
        };
        match incremental.await {
            Err(error) if error.is_damage() => {
                tracing::warn!(%error, %partition, "the previous backup is damaged; uploading the whole partition");
            }
            result => return result,
        }
    }
    upload_changes(store, source, plan, partition, PartIndex::default()).await
}

/// Uploads the difference from the layers of `index`, and adds it to them.
async fn upload_changes(
    store: &impl Store,
    source: &impl Source,
    plan: &Plan,
    partition: PartitionId,
    index: PartIndex,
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
        index,
    };
    upload.base_head = upload.base.next().await?;
    let mut namespaces = source.namespaces();
    namespaces.sort_unstable_by_key(|namespace| namespace.id());
    for namespace in &namespaces {
        if !namespace.policy().is_strong() {
            upload.add_eventual(source, namespace).await?;
        } else if strong::partition_of(namespace, plan.partitions) == partition {
            upload.add_strong(source, namespace).await?;
        }
    }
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
                let values = ValueList::new(&live.values().collect::<Vec<_>>());
                let key = Key::new(namespace.id().get(), live.key.clone());
                self.add(key, values).await?;
            }
            cursor = page.cursor;
            if cursor.is_none() {
                return Ok(());
            }
        }
    }

    /// Adds all keys of a strong namespace.
    async fn add_strong(&mut self, source: &impl Source, namespace: &Arc<Namespace>) -> Result<()> {
        let mut cursor = None;
        loop {
            let page = source.read_cut(namespace, cursor).await?;
            (self.index.generations).insert(namespace.id().get(), page.generation.get());
            for item in page.items.iter().filter(|item| strong::is_kept(item)) {
                let key = Key::new(namespace.id().get(), item.key.clone());
                self.add(key, ValueList::of_strong(&item.record)).await?;
                if let Some(collection) = item.record.collection {
                    self.index.collections.insert(namespace.id().get());
                    if let Some(cut) = page.cut.as_ref().filter(|_| collection.elements_len > 0) {
                        self.add_rows(source, namespace, cut, item).await?;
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
        let uploaded: u64 = self.layer.iter().map(|segment| segment.len).sum();
        if !self.layer.is_empty() {
            self.index.layers.push(self.layer);
        }
        let stem = self.plan.stem(layout::PARTS, self.partition);
        let index = document::encode(&self.index, self.cipher, &stem);
        let total = self.index.total();
        let tally = Tally {
            keys: total.keys,
            bytes: total.bytes,
            uploaded_bytes: uploaded + index.len() as u64,
        };
        // INVARIANT backup-2: a part index exists only if all its segments do.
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

/// A running cluster is read at a quorum (INVARIANT backup-1).
impl<R: Replicas> Source for R {
    type CutCursor = ScanCursor;
    type Cut = WatchCursor;

    fn namespaces(&self) -> Vec<Arc<Namespace>> {
        self.node().namespace_admin().all()
    }

    async fn read(
        &self,
        namespace: &Arc<Namespace>,
        partition: PartitionId,
        cursor: Option<String>,
    ) -> Result<Page> {
        let page = read_page(self, namespace, partition, cursor, false).await?;
        let values = page.entries.iter().flat_map(|entry| entry.values());
        let values: usize = values.map(|value| value.value().len()).sum();
        let keys: usize = page.entries.iter().map(|entry| entry.key.len()).sum();
        self.pace((keys + values) as u64).await?;
        Ok(page)
    }

    async fn read_cut(
        &self,
        namespace: &Arc<Namespace>,
        cursor: Option<ScanCursor>,
    ) -> Result<CutPage<ScanCursor>> {
        let page = strong::read_page(self, namespace, cursor).await?;
        let lens = (page.items.iter()).map(|item| item.key.len() + item.record.value.len());
        self.pace(lens.sum::<usize>() as u64).await?;
        Ok(page)
    }

    async fn read_rows(
        &self,
        namespace: &Arc<Namespace>,
        cut: &WatchCursor,
        item: &Item,
        after: Option<Bytes>,
    ) -> Result<RowPage> {
        let page = strong::read_rows(self, namespace, cut, item, after).await?;
        let lens = page.rows.iter().map(|(row, value)| row.len() + value.len());
        self.pace(lens.sum::<usize>() as u64).await?;
        Ok(page)
    }
}

/// Reads one page of a partition at a quorum, with retries. A namespace that has been dropped has
/// no keys.
pub(crate) async fn read_page(
    replicas: &impl Replicas,
    namespace: &Arc<Namespace>,
    partition: PartitionId,
    cursor: Option<String>,
    keys_only: bool,
) -> Result<Page> {
    let node = replicas.node();
    let level = match is_injected(InjectedBug::OneReplicaRead) {
        true => Level::One,
        // A write may be acknowledged in one region and not yet be in the others.
        false => Level::EachQuorum,
    };
    let mut backoff = Backoff::default();
    loop {
        let scan = Scan {
            limit: PAGE_ENTRIES.min(node.page_entries_max()),
            len_max: Some(request_len(replicas)),
            cursor: cursor.clone(),
            keys_only,
            ..Scan::default()
        };
        let reply = match node.scan_partition(level, namespace, partition, scan) {
            Ok(step) => replicas.complete(step).await,
            Err(NodeError::NoSuchNamespace { .. }) => return Ok(Page::default()),
            Err(error) => Err(error.into()),
        };
        let error = match reply {
            Ok(Reply::Page(page)) => return Ok(page),
            Ok(_) => RequestError::unexpected_reply(),
            Err(error) => error,
        };
        let action = format!("read partition {partition} of {:?}", namespace.name());
        backoff.after(replicas, error.during(action)).await?;
    }
}
