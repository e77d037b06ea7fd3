//! Backs up one partition: compares its live keys with the base, and uploads the difference.
//!
//! Both sides are sorted, so the comparison streams and its memory does not grow with the data. It
//! compares content, not versions, and is therefore correct for any base.

use std::future::Future;
use std::sync::Arc;

use bytes::Bytes;
use ringwood_node::{Namespace, NodeError, Page, Reply, Scan};
use ringwood_protocol::quorum::Level;
use ringwood_strong::client::ScanCursor;
use ringwood_types::PartitionId;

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
    ) -> impl Future<Output = Result<CutPage<Self::CutCursor>>> + Send;
}

/// Stores one partition of the backup that `plan` describes.
///
/// If an object of the base is missing or truncated, or its keys are corrupt, the whole partition
/// is uploaded. The values of the base are not read, so only a verification finds damage to them.
///
/// # Errors
/// Fails if the source or the store fails. The call can be repeated, on any node.
pub async fn upload_partition(
    store: &impl Store,
    source: &impl Source,
    plan: &Plan,
    partition: PartitionId,
) -> Result<Tally> {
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
            upload_changes(store, source, plan, partition, layers::reusable(&base)).await
        };
        match incremental.await {
            Err(error) if error.is_damage() => {
                tracing::warn!(%error, %partition, "the previous backup is damaged; uploading the whole partition");
            }
            result => return result,
        }
    }
    upload_changes(store, source, plan, partition, &[]).await
}

async fn upload_changes(
    store: &impl Store,
    source: &impl Source,
    plan: &Plan,
    partition: PartitionId,
    base: &[Layer],
) -> Result<Tally> {
    let mut upload = Upload {
        store,
        plan,
        partition,
        base: Merged::new(store, base, Sections::Keys, |_| true),
        base_head: None,
        segment: None,
        layer: Layer::new(),
        index: PartIndex {
            layers: base.to_vec(),
            ..PartIndex::default()
        },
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
                self.add(namespace, live.key.clone(), values).await?;
            }
            cursor = page.cursor;
            if cursor.is_none() {
                return Ok(());
            }
        }
    }

    /// Adds all keys of a strong namespace. Leased keys are left out, because the leases that would
    /// delete them are not restored.
    async fn add_strong(&mut self, source: &impl Source, namespace: &Arc<Namespace>) -> Result<()> {
        let mut cursor = None;
        loop {
            let page = source.read_cut(namespace, cursor).await?;
            (self.index.generations).insert(namespace.id().get(), page.generation.get());
            for item in page.items {
                if item.record.lease.is_none() {
                    let values = ValueList::of_strong(&item.record);
                    self.add(namespace, item.key, values).await?;
                }
            }
            cursor = page.cursor;
            if cursor.is_none() {
                return Ok(());
            }
        }
    }

    /// Adds the next live key.
    async fn add(&mut self, namespace: &Namespace, key: Bytes, values: ValueList) -> Result<()> {
        let namespace = namespace.id().get();
        let usage = self.index.namespaces.entry(namespace).or_default();
        usage.add_key(key.len() as u64 + values.bytes);
        let key = Key { namespace, key };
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
        let (segment, content) = self.segment.take()?.finish(&self.plan.id, self.partition);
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
        let index = document::encode(&self.index);
        let total = self.index.total();
        let tally = Tally {
            keys: total.keys,
            bytes: total.bytes,
            uploaded_bytes: uploaded + index.len() as u64,
        };
        // INVARIANT backup-2: a part index exists only if all its segments do.
        let name = layout::content_name(layout::PARTS, &self.plan.id, self.partition, &index);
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
        false => Level::Quorum,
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
