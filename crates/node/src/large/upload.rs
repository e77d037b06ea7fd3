//! Stores a large value: opens an upload, writes its chunks, and seals it for the manifest.
//!
//! An upload can be abandoned at any point, so the reclaimer must be able to find its chunks and to
//! tell it from a finished one. Each upload therefore stores three small records:
//!
//! - The *open record* allows the upload to finish. The reclaimer deletes it to close the upload.
//! - The *size record* has an upper bound on the number of chunks, so that the reclaimer can delete
//!   them without a search.
//! - The *commit record* announces that all chunks are stored and that a manifest may follow.
//!
//! ```text
//! begin        put the open record; put the size record
//! write_chunk  raise the size record if necessary; put the chunk
//! seal         put the commit record; check that the open record still exists
//! then         put the manifest
//! ```
//! The reclaimer takes the mirrored steps: it deletes the open record, and then reads the commit
//! record. Quorums intersect, so at least one side sees the other's write.
//!
//! Invariant numbers refer to `docs/internals/invariants.md`.
//!
//! # Invariants
//! - `upload-1`: the open record of an upload id is put once, and nothing else of the upload is
//!   written before that put is acknowledged. A node that has found another key of the upload can
//!   therefore delete the open record for good (invariant 28).

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use ringwood_env::UnixMillis;
use ringwood_lsm::Durability;
use ringwood_protocol::quorum::Level;
use ringwood_strong::model::{
    self, Check, Expiry, LeaseId, MANIFEST_CONTENT_TYPE, Operation, Transaction,
};

use super::io::{Chunks, LargeIo, WRITE_LEVEL, retry};
use crate::dispatch::Execution;
use crate::error::NodeError;
use crate::injected_bugs::{Plant, is_planted};
use crate::namespace::Namespace;
use crate::node::Node;
use crate::request::{Consistency, Put, Request};
use crate::storage::large::{
    CHUNK_LEN, Manifest, RecordKind, UploadId, UploadRecord, chunk_checksum, chunk_key,
};
use crate::validate::Validator;

/// The number of chunks in the first size record. The bound doubles when the upload reaches it.
const FIRST_BOUND: u32 = 16;

/// The options of an [`Upload`].
#[derive(Clone, Copy, Debug)]
pub struct UploadOptions {
    /// The write level of the client's request. Chunks are written at `each-quorum`, or at `all`
    /// if this level needs more than a majority. Default: a quorum.
    pub level: Level,
    /// The size of the value in bytes, if the client has announced it. An upload that cannot fit in
    /// the namespace's quota then fails at once.
    pub len: Option<u64>,
    /// The size of a chunk in bytes. Default and maximum: [`CHUNK_LEN`].
    pub chunk_len: usize,
    /// The time that the manifest of a strong key has to reach its shard. It must cover the skew
    /// between the clocks of this node and the shard's leader. Default: 60 seconds.
    pub commit_window: Duration,
}

impl Default for UploadOptions {
    fn default() -> Self {
        Self {
            level: Level::Quorum,
            len: None,
            chunk_len: CHUNK_LEN,
            commit_window: Duration::from_secs(60),
        }
    }
}

/// A large value whose chunks are being written.
///
/// The user's key is unchanged until the manifest of the [`Sealed`] upload is put, whatever the
/// outcome in an earlier error says. Dropping an upload abandons it, and its chunks are reclaimed.
#[derive(Debug)]
pub struct Upload {
    active: Active,
    put: Put,
    level: Level,
    chunk_len: u32,
    commit_window: Duration,
    /// The number of chunks in the last acknowledged size record.
    bound: AtomicU32,
    /// The size of each chunk that a quorum has acknowledged, by index.
    stored: Mutex<BTreeMap<u32, usize>>,
}

/// Lists an upload as active on its node until it is dropped.
#[derive(Debug)]
struct Active {
    node: Node,
    namespace: Arc<Namespace>,
    id: UploadId,
}

impl Drop for Active {
    fn drop(&mut self) {
        self.node.shared.uploads.end(self.namespace.id(), self.id);
    }
}

impl Upload {
    /// Validates `put`, whose value is ignored, and opens an upload for it. This counts as one
    /// request towards the rate limit. The caller enforces the limits on the size of the value.
    ///
    /// # Errors
    /// The errors of a put, or [`NodeError::WrongNamespaceType`] in a
    /// namespace of counters or sets.
    pub async fn begin<I: LargeIo>(
        io: &I,
        namespace: &Arc<Namespace>,
        put: Put,
        options: UploadOptions,
    ) -> Result<Self, I::Error> {
        let (node, value) = (io.node(), Bytes::new());
        let put = Put { value, ..put };
        if !node.placement().is_known() {
            return Err(NodeError::NoView.into());
        }
        Validator::new(&node.shared, namespace).upload(&put, options.len, node.now())?;
        let chunks = Chunks::of(io, namespace)?;
        let len_max = CHUNK_LEN.min(node.shared.limits.batch_len_max / 2);
        let chunk_len = u32::try_from(options.chunk_len.min(len_max).max(1));
        let chunk_len = chunk_len.expect("a chunk has at most 1 MiB");
        // INVARIANT upload-1: a put that failed may still take effect, so each attempt has a new id.
        let open = || async {
            let upload = Self {
                active: Active::new(node, namespace, chunks.namespace(), &put.key),
                put: put.clone(),
                level: chunk_level(node, (namespace, &put.key), options.level),
                chunk_len,
                commit_window: options.commit_window,
                bound: AtomicU32::new(0),
                stored: Mutex::default(),
            };
            let (record, open) = (upload.record(0, 0), (RecordKind::Open, upload.id()));
            chunks.put_record(open, &record, upload.level).await?;
            Ok(upload)
        };
        let upload = retry(io, open).await?;
        upload.reserve(io, 0).await?;
        Ok(upload)
    }

    /// Returns the id of the upload.
    #[must_use]
    pub fn id(&self) -> UploadId {
        self.active.id
    }

    /// Returns the size that every chunk but the last must have, in bytes.
    #[must_use]
    pub fn chunk_len(&self) -> usize {
        self.chunk_len as usize
    }

    /// Stores chunk `index`, counted from 0. Up to 16 consecutive chunks may be in flight at once.
    ///
    /// # Errors
    /// [`NodeError::QuotaExceeded`], [`NodeError::UploadClosed`], or the errors of a quorum write
    /// that persist through a few retries.
    pub async fn write_chunk<I: LargeIo>(
        &self,
        io: &I,
        index: u32,
        bytes: Bytes,
    ) -> Result<(), I::Error> {
        let Active {
            node, namespace, ..
        } = &self.active;
        namespace.check_open()?;
        // The handle of the namespace is a snapshot, and the quota may have changed since.
        let current = node.shared.catalog.find_id(namespace.id());
        Validator::new(&node.shared, current.as_ref().unwrap_or(namespace)).check_space(1)?;
        self.reserve(io, index).await?;
        let (chunks, key) = (Chunks::of(io, namespace)?, chunk_key(self.id(), index));
        let len = bytes.len();
        let put = Put {
            content_type: Some(chunk_checksum(&key, &bytes)),
            key,
            value: bytes,
            ..Put::default()
        };
        let level = match is_planted(Plant::ChunksInOneRegion) {
            true => Level::Quorum,
            false => self.level,
        };
        match is_planted(Plant::ManifestBeforeChunks) {
            true => drop(chunks.put(put, Level::One).await),
            false => retry(io, || chunks.put(put.clone(), level)).await?,
        }
        node.shared.uploads.chunks_written.add(1);
        (self.stored.lock().unwrap_or_else(PoisonError::into_inner)).insert(index, len);
        Ok(())
    }

    /// Ends the upload after its last chunk.
    ///
    /// # Errors
    /// [`NodeError::UploadClosed`] if the upload was taken for abandoned, or the errors of a quorum
    /// write. [`NodeError::DamagedLargeValue`] if a chunk was skipped or has the wrong size.
    pub async fn seal<I: LargeIo>(self, io: &I) -> Result<Sealed, I::Error> {
        let (manifest, id) = (self.manifest()?, self.id());
        let chunks = Chunks::of(io, &self.active.namespace)?;
        let window = u64::try_from(self.commit_window.as_millis()).unwrap_or(u64::MAX);
        let commit_limit = io.node().majority_time().latest.saturating_add(window);
        let record = self.record(manifest.chunk_count(), commit_limit);
        let commit = (RecordKind::Commit, id);
        retry(io, || chunks.put_record(commit, &record, WRITE_LEVEL)).await?;
        // INVARIANT large-2: the read starts after the commit record is acknowledged. A reclaimer that
        // closes the upload too late for this read then finds the commit record, and keeps the chunks.
        self.check_open(io, &chunks).await?;
        // INVARIANT staging-5: a restore checks that a namespace is empty before it replaces and drops
        // it. An upload can outlast that check, and its value would be dropped with the namespace.
        if self.active.namespace.is_replaced() {
            let name = self.active.namespace.name().to_owned();
            return Err(NodeError::NamespaceReplaced { name }.into());
        }
        self.active.namespace.check_open()?;
        Ok(Sealed {
            namespace: Arc::new(self.active.namespace.for_manifest()),
            put: Put {
                value: manifest.to_value(),
                content_type: Some(MANIFEST_CONTENT_TYPE.into()),
                ..self.put
            },
            active: self.active,
            manifest,
            commit_limit,
        })
    }

    /// Builds the manifest.
    ///
    /// INVARIANT large-1: fails unless all chunks are acknowledged, or a reader could find one missing.
    fn manifest(&self) -> Result<Manifest, NodeError> {
        let stored = self.stored.lock().unwrap_or_else(PoisonError::into_inner);
        let manifest = Manifest {
            upload: self.id(),
            len: stored.values().map(|&len| len as u64).sum(),
            chunk_len: self.chunk_len,
            content_type: self.put.content_type.clone().filter(|one| !one.is_empty()),
        };
        let is_wrong = |&index: &u32| {
            let range = manifest.chunk_range(index);
            stored.get(&index).map(|&len| len as u64) != Some(range.end - range.start)
        };
        match (0..manifest.chunk_count()).find(is_wrong) {
            None => Ok(manifest),
            chunk => Err(NodeError::DamagedLargeValue { chunk }),
        }
    }

    /// Ensures that the size record covers chunk `index`, so that reclamation finds the chunk.
    async fn reserve<I: LargeIo>(&self, io: &I, index: u32) -> Result<(), I::Error> {
        if index < self.bound.load(Relaxed) {
            return Ok(());
        }
        let bound = index.saturating_add(1).checked_next_power_of_two();
        let record = self.record(bound.unwrap_or(u32::MAX).max(FIRST_BOUND), 0);
        let chunks = Chunks::of(io, &self.active.namespace)?;
        if index > 0 {
            // A client should not send gigabytes to an upload that has been closed.
            self.check_open(io, &chunks).await?;
        }
        let size = (RecordKind::Size, self.id());
        retry(io, || chunks.put_record(size, &record, WRITE_LEVEL)).await?;
        self.bound.fetch_max(record.chunks, Relaxed);
        Ok(())
    }

    async fn check_open<I: LargeIo>(&self, io: &I, chunks: &Chunks<'_, I>) -> Result<(), I::Error> {
        let open = retry(io, || chunks.record(RecordKind::Open, self.id())).await?;
        match open.is_some() || is_planted(Plant::ClosedUploadCommitted) {
            true => Ok(()),
            false => Err(NodeError::UploadClosed.into()),
        }
    }

    fn record(&self, chunks: u32, commit_limit: UnixMillis) -> UploadRecord {
        UploadRecord {
            node: self.active.node.identity().node,
            chunks,
            commit_limit,
            key: self.put.key.clone(),
        }
    }
}

impl Active {
    /// Registers a new upload, with an id that puts its records in the partition of the user's key.
    fn new(node: &Node, namespace: &Arc<Namespace>, chunks: &Namespace, key: &[u8]) -> Self {
        let (store, random) = (&node.shared.store, &node.shared.random);
        let partition = store.partition(namespace, key);
        let mut bits = u128::from(random.next_u64()) << 64 | u128::from(random.next_u64());
        while store.partition(chunks, &RecordKind::Open.key(UploadId::new(bits))) != partition {
            bits = bits.wrapping_add(1);
        }
        let id = UploadId::new(bits);
        node.shared.uploads.begin(id);
        Self {
            node: node.clone(),
            namespace: Arc::clone(namespace),
            id,
        }
    }
}

/// Returns the level of the chunks of a key for which the client has `requested` a level.
///
/// INVARIANT large-1: a local level is never used, even with one region, because the cluster can
/// gain a region during the upload. More copies than a majority therefore mean all replicas.
fn chunk_level(node: &Node, (namespace, key): (&Namespace, &[u8]), requested: Level) -> Level {
    let targets = (node.placement()).targets(node.shared.store.partition(namespace, key));
    let replicas = targets.map_or(1, |targets| targets.replicas().local().read_set_len());
    match (requested.of(replicas), WRITE_LEVEL.of(replicas)) {
        (Ok(copies), Ok(least)) if copies <= least && requested != Level::All => WRITE_LEVEL,
        (Ok(_), _) => Level::All,
        // The first write of the upload reports that the level is impossible.
        (Err(_), _) => requested,
    }
}

/// An upload whose manifest may be written. Keep it until that write has been answered.
#[derive(Debug)]
pub struct Sealed {
    active: Active,
    namespace: Arc<Namespace>,
    put: Put,
    manifest: Manifest,
    commit_limit: UnixMillis,
}

impl Sealed {
    /// Returns the manifest.
    #[must_use]
    pub fn manifest(&self) -> &Manifest {
        &self.manifest
    }

    /// Returns the namespace in which to run the [transaction](Self::transaction). The handle is
    /// exempt from the rate limit, which [`Upload::begin`] has charged.
    #[must_use]
    pub fn namespace(&self) -> &Arc<Namespace> {
        &self.namespace
    }

    /// Starts the put of the manifest in an eventual namespace. The put is never sloppy, and the
    /// value's time to live starts now.
    pub fn put(&self, consistency: Consistency, durability: Option<Durability>) -> Execution {
        let (node, sloppy) = (&self.active.node, Some(false));
        let request = Request::Put {
            namespace: Arc::clone(&self.namespace),
            put: self.put.clone(),
            durability,
        };
        let strict = Consistency {
            sloppy,
            ..consistency
        };
        node.execute(node.now(), strict, request)
    }

    /// Returns the transaction that puts the manifest in a strong namespace. The caller may add
    /// conditions on the key, and must run it within the commit window.
    #[must_use]
    pub fn transaction(&self, expiry: Expiry, lease: Option<LeaseId>) -> Transaction {
        let put = model::Put {
            key: self.put.key.clone(),
            value: self.put.value.clone(),
            content_type: self.put.content_type.clone(),
            expiry,
            lease,
        };
        let time = self.commit_limit;
        Transaction::of(Operation::Put { put })
            .when(self.put.key.clone(), Check::CommitLimit { time })
    }
}
