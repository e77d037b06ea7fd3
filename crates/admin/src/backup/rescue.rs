//! Turns the directories of a stopped cluster into a backup.
//!
//! The result is an ordinary full backup. Its cut is the time at which the oldest directory was
//! copied or stopped.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use ringwood_api::error::Code;
use ringwood_api::json::BackupRow;
use ringwood_backup::catalog::{self, Entry, Marks, State};
use ringwood_backup::{CutPage, Cuts, Error, Origin, Source, upload_partition};
use ringwood_env::{Clock, SystemClock, UnixMillis};
use ringwood_lsm::Options;
use ringwood_node::large::{Manifest as ValueManifest, chunk_key};
use ringwood_node::{Copies, EtcdRevisions, Namespace, NodeError, Page, StoppedCluster};
use ringwood_service::encryption::Keys;
use ringwood_service::{Result, ServiceError};
use ringwood_strong::model::{Item, LeaseId, RowPage, SavedLease, ShardId};
use ringwood_strong::salvage::{Elements, Salvage};
use ringwood_types::PartitionId;

use super::new_backup_id;
use super::report::{self, settings_in};
use super::target::{Target, TargetUrl};

/// A page of a strong namespace ends once its keys and values reach this many bytes.
const PAGE_LEN: usize = 1 << 20;

/// The result of a [`rescue`].
#[derive(Clone, Debug)]
pub struct Rescued {
    /// The new backup.
    pub backup: BackupRow,
    /// The number of partitions of the cluster.
    pub partitions: u32,
    /// The number of partitions without a replica. The backup has none of their keys.
    pub missing: usize,
    /// The number of partitions with fewer replicas than a read quorum. They may lack writes and
    /// deletes that had not reached every replica.
    pub below_quorum: usize,
    /// The number of shards of strong namespaces without a copy.
    pub shards_missing: usize,
    /// The number of shards with too few copies to be sure of their latest writes.
    pub shards_below_quorum: usize,
    /// The number of large values that were left out because they lack a chunk.
    pub large_values_missing: usize,
    /// Whether the directory lacks its identity, so that the namespaces were inferred from its keys.
    pub is_identity_lost: bool,
}

/// Reads one directory for each element of `directories`, and writes a backup to `url`. The first
/// of `backup_keys` encrypts it.
///
/// `on_progress` receives the number of finished partitions and the total. The future blocks its
/// thread on disk I/O.
///
/// # Errors
/// Fails if the directories are not those of one cluster, or the target cannot be written. Unless
/// `allow_missing` is set, it also fails if a partition or a shard has no replica among the directories,
/// a large value lacks a chunk, keys are doubtful, or the directory has lost its identity.
pub fn rescue<'a>(
    directories: &'a [Options],
    url: &'a str,
    backup_keys: Option<&'a Keys>,
    allow_missing: bool,
    on_progress: &'a mut dyn FnMut(u32, u32),
) -> LocalBoxFuture<'a, Result<Rescued>> {
    Box::pin(run(
        directories,
        url,
        backup_keys,
        allow_missing,
        on_progress,
    ))
}

async fn run(
    directories: &[Options],
    url: &str,
    backup_keys: Option<&Keys>,
    allow_missing: bool,
    on_progress: &mut dyn FnMut(u32, u32),
) -> Result<Rescued> {
    let url = TargetUrl::parse(url)?;
    let cluster = StoppedCluster::open(directories)
        .map_err(|error| ServiceError::new(Code::PathInvalid, error.to_string()))?;
    let is_identity_lost = cluster.is_identity_lost();
    if is_identity_lost && !allow_missing {
        let detail = "the directory has lost the node's identity or its list of namespaces, so it \
                      may lack data; save its keys with --allow-missing";
        return Err(ServiceError::new(Code::LastCopy, detail.to_owned()));
    }
    let has_doubts = cluster.topology().is_some_and(|all| {
        all.doubts()
            .iter()
            .any(|one| !all.namespaces().is_in_trash(one.owner))
    });
    if has_doubts && !allow_missing {
        let detail = "damage has made some keys doubtful, so they may be missing or outdated; accept \
                      the loss with --allow-missing";
        return Err(ServiceError::new(Code::LastCopy, detail.to_owned()));
    }
    let (ring, now) = (cluster.ring(), SystemClock.wall());
    let partitions = ring.partitions().get();
    let copies = ring.partitions().iter().map(|one| cluster.copies(one));
    let (missing, below_quorum) = count_incomplete(copies);
    let (shards_missing, shards_below_quorum) = count_incomplete(cluster.shard_copies());
    if missing + shards_missing > 0 && !allow_missing {
        let lost = match missing {
            0 => format!("{shards_missing} shards of strong namespaces"),
            _ => format!("{missing} of {partitions} partitions"),
        };
        let detail = format!(
            "{lost} have no replica in these directories; add the directories of the other nodes, \
             or accept the loss with --allow-missing"
        );
        return Err(ServiceError::new(Code::LastCopy, detail));
    }
    let paths: Vec<&Path> = directories.iter().map(|one| &*one.path).collect();
    let keys = backup_keys.map(|keys| keys.all().to_vec());
    let target = Target::create(&url, &paths)?.with_keys(keys.unwrap_or_default());
    let cut = cluster.stopped_at().unwrap_or(now).min(now);
    // A backup without a shard is partial too, although the shard's home partition may be present.
    let lost = u32::try_from(missing.max(shards_missing)).unwrap_or(partitions);
    let mut plan = catalog::begin_offline(&target, new_backup_id(cut), ring, cut, lost).await?;
    let source = Directories {
        cluster,
        now,
        given_up: allow_missing.then(Mutex::default),
    };
    for (done, partition) in (1..).zip(ring.partitions().iter()) {
        let uploaded = upload_partition(&target, &source, &plan, partition).await;
        uploaded.map_err(explain_missing_chunk)?;
        on_progress(done, partitions);
    }
    let given_up = source.given_up.as_ref().and_then(|all| all.lock().ok());
    let large_values_missing = given_up.map_or(0, |all| all.len());
    if (large_values_missing > 0 || is_identity_lost || has_doubts) && lost == 0 {
        // Mark the backup as partial before it is committed.
        plan = catalog::begin_offline(&target, plan.id, ring, cut, 1).await?;
    }
    let (namespaces, settings) = (
        source.namespaces(),
        source.cluster.topology().map(settings_in),
    );
    let revisions = source.cluster.topology().and_then(|topology| {
        let register = topology.find_register(EtcdRevisions::REGISTER)?;
        serde_json::from_slice::<EtcdRevisions>(&register.value).ok()
    });
    let seen = revisions.map(|all| all.seen_in(namespaces.iter().map(|one| &**one)));
    let origin = Origin {
        etcd_revisions: seen.unwrap_or_default(),
        highest_generation: (source.cluster.topology())
            .map(|topology| topology.groups().highest_generation().get()),
        ..Origin::default()
    };
    source.cluster.close()?;
    let (cuts, now) = (Cuts::default(), SystemClock.wall());
    let manifest =
        catalog::commit_with_origin(&target, &plan.id, origin, &cuts, &namespaces, settings, now)
            .await?;
    let entry = Entry {
        id: plan.id.clone(),
        state: State::Complete(plan, manifest),
        marks: Marks::default(),
    };
    Ok(Rescued {
        backup: report::backup(&entry, false),
        partitions,
        missing,
        below_quorum,
        shards_missing,
        shards_below_quorum,
        large_values_missing,
        is_identity_lost,
    })
}

fn explain_missing_chunk(error: Error) -> ServiceError {
    let Error::ChunkMissing { namespace, key } = error else {
        return error.into();
    };
    let detail = format!(
        "the large value of \"{key}\" in {namespace:?} lacks a chunk in these directories; add the \
         directories of the other nodes, or accept the loss with --allow-missing"
    );
    ServiceError::new(Code::LastCopy, detail)
}

/// Counts the partitions or shards that have no replica, and those that have too few.
fn count_incomplete(all: impl IntoIterator<Item = Copies>) -> (usize, usize) {
    let incomplete = all.into_iter().filter(|one| !one.is_enough);
    let (missing, too_few): (Vec<_>, Vec<_>) = incomplete.partition(|one| one.found == 0);
    (missing.len(), too_few.len())
}

struct Directories {
    cluster: StoppedCluster,
    /// Values that have expired by this time are left out.
    now: UnixMillis,
    /// The upload ids of the large values that were left out. `None` if none may be.
    given_up: Option<Mutex<BTreeSet<u128>>>,
}

/// The rows of the collections in one page, and the shard of each collection by key.
struct Collections {
    elements: Arc<Elements>,
    shards: BTreeMap<Bytes, ShardId>,
}

impl Directories {
    /// Returns a chunk if a directory has an intact copy.
    fn chunk(
        &self,
        namespace: &Namespace,
        manifest: &ValueManifest,
        index: u32,
    ) -> Result<Option<Bytes>, NodeError> {
        let Some(chunks) = namespace.chunks() else {
            return Ok(None);
        };
        let copies =
            (self.cluster).copies_of_key(chunks, &chunk_key(manifest.upload, index), self.now)?;
        let mut values = copies.iter().flat_map(|copy| copy.values());
        let intact =
            values.find(|one| manifest.verify_chunk(index, one.content_type(), one.value()));
        Ok(intact.map(|one| Bytes::copy_from_slice(one.value())))
    }

    fn salvage_page(
        &self,
        namespace: &Namespace,
        rest: Option<Salvage>,
    ) -> Result<CutPage<Salvage, Collections>, NodeError> {
        let mut rest = rest.map_or_else(|| self.cluster.salvage(namespace), Ok)?;
        let (mut items, mut len) = (Vec::new(), 0);
        let (elements, mut shards) = (rest.elements(), BTreeMap::new());
        while len < PAGE_LEN
            && let Some((shard, item)) = rest.next_item()?
        {
            len += item.key.len() + item.record.value.len();
            shards.extend(item.record.collection.map(|_| (item.key.clone(), shard)));
            items.extend((!item.record.is_overdue(self.now)).then_some(item));
        }
        Ok(CutPage {
            items,
            generation: rest.generation(),
            cut: Collections { elements, shards },
            cursor: (len >= PAGE_LEN).then_some(rest),
        })
    }
}

impl Source for Directories {
    type CutCursor = Salvage;
    type Cut = Collections;

    fn namespaces(&self) -> Vec<Arc<Namespace>> {
        self.cluster.namespaces()
    }

    async fn read(
        &self,
        namespace: &Arc<Namespace>,
        partition: PartitionId,
        cursor: Option<String>,
    ) -> Result<Page, Error> {
        let page = (self.cluster).scan_partition(namespace, partition, cursor.as_deref(), self.now);
        page.map_err(|error| Error::Cluster {
            action: format!("read partition {partition} of {:?}", namespace.name()),
            cause: error.to_string(),
            is_transient: false,
        })
    }

    async fn read_cut(
        &self,
        namespace: &Arc<Namespace>,
        cursor: Option<Salvage>,
    ) -> Result<CutPage<Salvage, Self::Cut>, Error> {
        (self.salvage_page(namespace, cursor)).map_err(|error| unreadable(namespace, &error))
    }

    async fn read_rows(
        &self,
        namespace: &Arc<Namespace>,
        cut: &Self::Cut,
        item: &Item,
        after: Option<Bytes>,
    ) -> Result<RowPage, Error> {
        let page = (cut.elements).page(cut.shards[&item.key], item, after.as_deref(), PAGE_LEN);
        page.map_err(|error| unreadable(namespace, &error.into()))
    }

    fn saved_leases(
        &self,
        namespace: &Namespace,
        cut: &Self::Cut,
    ) -> Result<BTreeMap<LeaseId, SavedLease>, Error> {
        (cut.elements.leases()).map_err(|error| unreadable(namespace, &error.into()))
    }

    async fn read_chunk(
        &self,
        namespace: &Namespace,
        _key: &[u8],
        manifest: &ValueManifest,
        index: u32,
    ) -> Result<Option<Bytes>, Error> {
        self.chunk(namespace, manifest, index)
            .map_err(|error| Error::Cluster {
                action: format!("read a large value of {:?}", namespace.name()),
                cause: error.to_string(),
                is_transient: false,
            })
    }

    fn gives_up(&self, namespace: &Namespace, manifest: &ValueManifest) -> bool {
        let Some(given_up) = &self.given_up else {
            return false;
        };
        let is_lost = |index| matches!(self.chunk(namespace, manifest, index), Ok(None));
        let lacks_chunk = (0..manifest.chunk_count()).any(is_lost);
        let mut given_up = given_up.lock().unwrap_or_else(PoisonError::into_inner);
        given_up.extend(lacks_chunk.then_some(manifest.upload.get()));
        lacks_chunk
    }
}

fn unreadable(namespace: &Namespace, error: &NodeError) -> Error {
    Error::Cluster {
        action: format!("read the strong namespace {:?}", namespace.name()),
        cause: error.to_string(),
        is_transient: false,
    }
}
