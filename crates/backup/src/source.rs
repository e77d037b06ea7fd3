//! The interface to the data that is backed up, and its implementation for a running cluster.

use std::future::Future;
use std::sync::Arc;

use bytes::Bytes;
use ringwood_node::large::Manifest as ValueManifest;
use ringwood_node::{Namespace, NodeError, Page, Reply, Scan};
use ringwood_protocol::quorum::Level;
use ringwood_strong::model::{Item, RowPage};
use ringwood_types::PartitionId;

use crate::cuts::Share;
use crate::error::Result;
use crate::injected_bugs::{InjectedBug, is_injected};
use crate::large;
use crate::occupancy::Occupied;
use crate::replicas::{Backoff, LEVEL, Replicas, RequestError, request_len};
use crate::strong::read::{self, CollectionPins, CutCursor, CutPage};

/// The maximum number of keys in a page.
const PAGE_ENTRIES: usize = 1000;
/// A namespace with more keys is read in every partition.
const SMALL_KEYS_MAX: usize = 128;

/// The data that is backed up: a running cluster, or the directories of a stopped one.
pub trait Source: Sync {
    /// A position in the cut of a strong namespace.
    type CutCursor: Send;
    /// Names the cut of a strong namespace, for reading the rows of its collections.
    type Cut: Send + Sync;

    /// Returns the shards of shared cuts to which [`read_cut`](Self::read_cut) is limited.
    fn assigned(&self) -> &Share {
        Share::EMPTY
    }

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
    /// cursor, it starts at the [assigned](Self::assigned) shards, or else takes a new cut.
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

    /// Returns a verified chunk of the large value of `key`, or `None` if the chunk does not exist.
    fn read_chunk(
        &self,
        namespace: &Namespace,
        key: &[u8],
        manifest: &ValueManifest,
        index: u32,
    ) -> impl Future<Output = Result<Option<Bytes>>> + Send;

    /// Returns whether the backup leaves out a large value that is known to lack chunks. The caller
    /// must then mark the backup as partial.
    fn gives_up(&self, _namespace: &Namespace, _manifest: &ValueManifest) -> bool {
        false
    }
}

/// A running cluster is read at a quorum (INVARIANT backup-1).
impl<R: Replicas> Source for R {
    type CutCursor = CutCursor;
    type Cut = CollectionPins;

    fn assigned(&self) -> &Share {
        self.share()
    }

    fn namespaces(&self) -> Vec<Arc<Namespace>> {
        self.node().namespace_admin().all()
    }

    async fn read(
        &self,
        namespace: &Arc<Namespace>,
        partition: PartitionId,
        cursor: Option<String>,
    ) -> Result<Page> {
        if let Some(occupancy) = self.occupancy().filter(|_| cursor.is_none()) {
            let scan = find_occupied(self, namespace);
            if Box::pin(occupancy.is_vacant(namespace.id(), partition, scan)).await {
                return Ok(Page::default());
            }
        }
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
        cursor: Option<CutCursor>,
    ) -> Result<CutPage> {
        let page = read::read_page(self, namespace, cursor).await?;
        let lens = (page.items.iter()).map(|item| item.key.len() + item.record.value.len());
        self.pace(lens.sum::<usize>() as u64).await?;
        Ok(page)
    }

    async fn read_rows(
        &self,
        namespace: &Arc<Namespace>,
        cut: &CollectionPins,
        item: &Item,
        after: Option<Bytes>,
    ) -> Result<RowPage> {
        let page = read::read_rows(self, namespace, cut, item, after).await?;
        let lens = page.rows.iter().map(|(row, value)| row.len() + value.len());
        self.pace(lens.sum::<usize>() as u64).await?;
        Ok(page)
    }

    async fn read_chunk(
        &self,
        namespace: &Namespace,
        key: &[u8],
        manifest: &ValueManifest,
        index: u32,
    ) -> Result<Option<Bytes>> {
        large::read_chunk(self, namespace, key, manifest, index).await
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
    let mut backoff = Backoff::default();
    loop {
        let scan = Scan {
            limit: PAGE_ENTRIES.min(node.page_entries_max()),
            len_max: Some(request_len(replicas)),
            cursor: cursor.clone(),
            keys_only,
            ..Scan::default()
        };
        let reply = match node.scan_partition(read_level(), namespace, partition, scan) {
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

/// Finds the partitions in which a small namespace has keys. It makes only one attempt: after a failure,
/// the reads of the partitions retry and report the error.
async fn find_occupied(replicas: &impl Replicas, namespace: &Arc<Namespace>) -> Occupied {
    let node = replicas.node();
    let ring = node.identity().ring;
    // The scan sends a request to most nodes. In a large cluster, a node uploads too few partitions to save
    // that many.
    let nodes = node.view().map_or(1, |view| view.nodes().len()) as u64;
    if nodes * nodes > 2 * u64::from(ring.partitions().get()) {
        return None;
    }
    let scan = Scan {
        limit: SMALL_KEYS_MAX.min(node.page_entries_max()),
        keys_only: true,
        ..Scan::default()
    };
    let step = node
        .scan_all_partitions(read_level(), namespace, scan)
        .ok()?;
    let Ok(Reply::Page(page)) = replicas.complete(step).await else {
        return None;
    };
    let routing = namespace.policy().routing;
    let partitions = page
        .entries
        .iter()
        .map(|entry| ring.partition(&entry.key, routing));
    page.cursor.is_none().then(|| partitions.collect())
}

fn read_level() -> Level {
    match is_injected(InjectedBug::OneReplicaRead) {
        true => Level::One,
        false => LEVEL,
    }
}
