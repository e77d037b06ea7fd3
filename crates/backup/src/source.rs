//! The interface to the data that is backed up, and its implementation for a running cluster.

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;

use bytes::Bytes;
use ringwood_node::large::Manifest as ValueManifest;
use ringwood_node::{Namespace, NodeError, Page, PageEntry, Reply, Scan};
use ringwood_protocol::quorum::Level;
use ringwood_strong::model::{Item, LeaseId, RowPage, SavedLease};
use ringwood_types::PartitionId;

use crate::cuts::Share;
use crate::error::Result;
use crate::injected_bugs::{InjectedBug, is_injected};
use crate::large;
use crate::replicas::occupancy::Occupied;
use crate::replicas::{Backoff, LEVEL, NoCluster, Replicas, RequestError, request_len};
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

    /// Returns the running cluster, which can report its changes. Any other source is always scanned.
    fn cluster(&self) -> Option<&impl Replicas> {
        None::<&NoCluster>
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

    /// Returns the leases of a strong namespace as of `cut`. Those of a running cluster are read from its
    /// [replicas](Self::cluster) instead.
    ///
    /// # Errors
    /// Fails if the leases cannot be read.
    fn saved_leases(
        &self,
        _namespace: &Namespace,
        _cut: &Self::Cut,
    ) -> Result<BTreeMap<LeaseId, SavedLease>> {
        Ok(BTreeMap::new())
    }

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

    fn cluster(&self) -> Option<&impl Replicas> {
        Some(self)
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
        let scan = Scan {
            cursor,
            ..Scan::default()
        };
        read_values(self, namespace, partition, &scan).await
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

/// Returns whether a namespace is known to have had no key in `partition` after the backup began.
pub(crate) async fn is_vacant(
    replicas: &impl Replicas,
    namespace: &Arc<Namespace>,
    partition: PartitionId,
) -> bool {
    let Some(occupancy) = replicas.occupancy() else {
        return false;
    };
    let scan = find_occupied(replicas, namespace);
    occupancy.is_vacant(namespace.id(), partition, scan).await
}

/// Like [`read_page`], and waits for the throttle.
pub(crate) async fn read_values(
    replicas: &impl Replicas,
    namespace: &Arc<Namespace>,
    partition: PartitionId,
    scan: &Scan,
) -> Result<Page> {
    let page = read_page(replicas, namespace, partition, scan).await?;
    replicas.pace(len_of(&page.entries)).await?;
    Ok(page)
}

/// Records progress of `bytes`, and waits as long as the throttle of a running cluster requires.
pub(crate) async fn throttle(source: &impl Source, bytes: u64) -> Result<()> {
    match source.cluster() {
        Some(replicas) => replicas.pace(bytes).await,
        None => Ok(()),
    }
}

/// Returns the size of the keys and values, in bytes.
pub(crate) fn len_of(entries: &[PageEntry]) -> u64 {
    let values = entries.iter().flat_map(PageEntry::values);
    let values: usize = values.map(|value| value.value().len()).sum();
    let keys: usize = entries.iter().map(|entry| entry.key.len()).sum();
    (keys + values) as u64
}

/// Reads one page of a partition at a quorum, with retries. It chooses the limits of `scan`. A namespace
/// that has been dropped has no keys.
pub(crate) async fn read_page(
    replicas: &impl Replicas,
    namespace: &Arc<Namespace>,
    partition: PartitionId,
    scan: &Scan,
) -> Result<Page> {
    let node = replicas.node();
    let mut backoff = Backoff::default();
    loop {
        let scan = Scan {
            limit: PAGE_ENTRIES.min(node.page_entries_max()),
            len_max: Some(request_len(replicas)),
            ..scan.clone()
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

pub(crate) fn read_level() -> Level {
    match is_injected(InjectedBug::OneReplicaRead) {
        true => Level::One,
        false => LEVEL,
    }
}
