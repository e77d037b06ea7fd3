//! Large values on a standalone node. The simulator covers clusters.

use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use ringwood_env::{Clock, ManualClock, Random, SeededRandom};
use ringwood_lsm::ReadOptions;
use ringwood_node::large::{
    LargeIo, Manifest, ReclaimIo, ReclaimOptions, Reclaimer, Sealed, Upload, UploadOptions,
    UploadProbe, UploadReport, chunk_key,
};
use ringwood_node::{
    ConflictPolicy, Consistency, Execution, KeyReply, Namespace, Node, NodeConfig, NodeError,
    Policy, Put, Reply, Request, Ttl,
};
use ringwood_protocol::Time;
use ringwood_strong::client;
use ringwood_strong::model::MANIFEST_CONTENT_TYPE;
use ringwood_types::NodeId;

use crate::builders::policy_with;
use crate::world::{flush_with_live_data, run};

const CHUNK_LEN: usize = 100;
const DELAY: Duration = Duration::from_secs(60);

/// A node with one namespace, whose requests complete on the calling thread.
struct Store {
    node: Node,
    namespace: Arc<Namespace>,
    clock: Arc<ManualClock>,
    is_backing_up: AtomicBool,
    /// The number of further requests that fail with a write stall.
    stalls: AtomicU32,
    _directory: tempfile::TempDir,
}

impl LargeIo for Store {
    type Error = NodeError;

    fn node(&self) -> &Node {
        &self.node
    }

    async fn complete(&self, step: Execution) -> Result<Reply, NodeError> {
        if self.stalls.load(Relaxed) > 0 {
            self.stalls.fetch_sub(1, Relaxed);
            return Err(NodeError::Engine(ringwood_lsm::Error::Stalled));
        }
        step.wait()
    }

    fn is_stall(error: &NodeError) -> bool {
        matches!(error, NodeError::Engine(ringwood_lsm::Error::Stalled))
    }

    fn is_transient(_: &NodeError) -> bool {
        false
    }

    async fn sleep(&self, duration: Duration) {
        self.clock.advance(duration);
    }
}

impl ReclaimIo for Store {
    fn now(&self) -> Time {
        Time::ZERO.after(self.clock.monotonic())
    }

    async fn strong(
        &self,
        _: &Arc<Namespace>,
        _: client::Request,
    ) -> Result<client::Response, NodeError> {
        unreachable!("the namespace is not strong")
    }

    async fn probe(&self, _: NodeId, _: UploadProbe) -> Option<UploadReport> {
        unreachable!("the node has no peers")
    }

    async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Node) -> Result<T, NodeError> + Send + 'static,
    ) -> Result<T, NodeError> {
        work(&self.node)
    }

    async fn is_backup_running(&self) -> bool {
        self.is_backing_up.load(Relaxed)
    }
}

fn put(key: impl Into<Bytes>) -> Put {
    Put {
        key: key.into(),
        ..Put::default()
    }
}

fn siblings() -> Policy {
    policy_with(ConflictPolicy::Siblings)
}

impl Store {
    fn new(policy: Policy) -> Self {
        Self::open(policy, |_| {})
    }

    fn open(policy: Policy, prepare: fn(&mut NodeConfig)) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let clock = Arc::new(ManualClock::new(1_800_000_000_000));
        let mut config = NodeConfig::new(directory.path());
        config.engine.clock = Arc::<ManualClock>::clone(&clock);
        config.partitions = ringwood_node::PartitionCount::new(4);
        // Chunks and manifests are exempt from this limit.
        config.value_len_max = 8;
        prepare(&mut config);
        let node = Node::open(config).unwrap();
        Self {
            namespace: node.namespace_admin().create("files", policy).unwrap(),
            node,
            clock,
            is_backing_up: AtomicBool::new(false),
            stalls: AtomicU32::new(0),
            _directory: directory,
        }
    }

    fn begin(&self, put: Put, len: Option<u64>) -> Result<Upload, NodeError> {
        let options = UploadOptions {
            chunk_len: CHUNK_LEN,
            len,
            ..UploadOptions::default()
        };
        run(Upload::begin(self, &self.namespace, put, options))
    }

    /// Writes the chunks of a value, each filled with its index.
    fn write(&self, put: Put, chunks: u8) -> Upload {
        let upload = self.begin(put, None).unwrap();
        for index in 0..chunks {
            run(upload.write_chunk(self, index.into(), vec![index; CHUNK_LEN].into())).unwrap();
        }
        upload
    }

    fn seal(&self, put: Put) -> Sealed {
        run(self.write(put, 3).seal(self)).unwrap()
    }

    fn store(&self, put: Put) -> Manifest {
        let sealed = self.seal(put);
        sealed.put(Consistency::default(), None).wait().unwrap();
        sealed.manifest().clone()
    }

    fn execute(&self, request: Request) -> Result<Reply, NodeError> {
        (self
            .node
            .execute(self.node.now(), Consistency::default(), request))
        .wait()
    }

    fn put(&self, namespace: &Arc<Namespace>, put: Put) -> Result<Reply, NodeError> {
        let (namespace, durability) = (Arc::clone(namespace), None);
        self.execute(Request::Put {
            namespace,
            put,
            durability,
        })
    }

    fn has_chunks(&self, manifest: &Manifest) -> bool {
        let read = |index| run(manifest.read_chunk(self, &self.namespace, index)).unwrap();
        (0..manifest.chunk_count()).all(|index| read(index).is_some())
    }

    /// Returns the number of chunks and upload records in the engine.
    fn hidden_keys(&self) -> usize {
        let data = self.node.engine().keyspace("data").unwrap();
        let start = Bound::Included(&[0x80][..]);
        let keys = data.range((start, Bound::Unbounded), &ReadOptions::default());
        keys.unwrap().entries().count()
    }

    /// Runs a new reclaimer for `duration`.
    fn reclaim_for(&self, duration: Duration) {
        let options = ReclaimOptions {
            sweep_interval: DELAY * 24,
            ..ReclaimOptions::of(&self.node)
        };
        let mut reclaimer = Reclaimer::new(options, self.now());
        for _ in 0..duration.as_secs() / 5 {
            self.clock.advance(Duration::from_secs(5));
            run(reclaimer.step(self));
        }
    }
}

#[test]
fn chunks_skip_the_log() {
    let store = Store::new(Policy::default());
    let before = store.node.engine().statistics().log_bytes;
    let options = UploadOptions::default();
    let upload = run(Upload::begin(&store, &store.namespace, put("k"), options)).unwrap();
    run(upload.write_chunk(&store, 0, vec![7; options.chunk_len].into())).unwrap();
    assert!(store.has_chunks(run(upload.seal(&store)).unwrap().manifest()));
    let logged = store.node.engine().statistics().log_bytes - before;
    assert!(logged < options.chunk_len as u64);
}

#[test]
fn stored_value_is_a_manifest_whose_chunks_can_be_read() {
    let store = Store::new(Policy::default());
    let content_type = Some("video/mp4".to_owned());
    let stored = store.store(Put {
        content_type,
        ..put("k")
    });
    store.reclaim_for(DELAY * 3);
    let (namespace, key) = (Arc::clone(&store.namespace), "k".into());
    let Ok(Reply::Key(KeyReply::Entry(entry))) = store.execute(Request::Get { namespace, key })
    else {
        panic!("the key is missing");
    };
    let manifest = Manifest::of(entry.content_type(), entry.value())
        .unwrap()
        .unwrap();
    assert_eq!(manifest, stored);
    assert_eq!(
        (manifest.len, manifest.content_type.as_deref()),
        (300, Some("video/mp4"))
    );
    let chunk = run(manifest.read_chunk(&store, &store.namespace, 2)).unwrap();
    assert_eq!(chunk.unwrap(), vec![2; CHUNK_LEN]);
    assert_eq!(store.hidden_keys(), 4, "the chunks and the commit record");
    assert_eq!(store.node.namespace_admin().all().len(), 2);
}

#[test]
fn replaced_value_is_reclaimed_after_the_delay_and_after_a_backup() {
    let store = Store::new(Policy::default());
    let (old, new) = (store.store(put("k")), store.store(put("k")));
    store.reclaim_for(DELAY);
    assert!(store.has_chunks(&old));
    store.is_backing_up.store(true, Relaxed);
    store.reclaim_for(DELAY * 2);
    assert!(store.has_chunks(&old));
    assert_eq!(store.node.large_statistics().reclaims_pending, 1);
    store.is_backing_up.store(false, Relaxed);
    store.reclaim_for(DELAY * 2);
    assert!(store.has_chunks(&new));
    assert_eq!(store.hidden_keys(), 4);
}

#[test]
fn siblings_keep_their_chunks() {
    let store = Store::new(siblings());
    let (first, second) = (store.store(put("k")), store.store(put("k")));
    store.reclaim_for(DELAY * 3);
    assert!(store.has_chunks(&first) && store.has_chunks(&second));
}

#[test]
fn expired_value_is_removed_before_its_chunks() {
    for policy in [Policy::default(), siblings()] {
        let store = Store::new(policy);
        let ttl = Ttl::Seconds(100);
        let manifest = store.store(Put { ttl, ..put("k") });
        store.reclaim_for(Duration::from_secs(95));
        assert!(store.has_chunks(&manifest));
        store.clock.advance(Duration::from_secs(10));
        // The engine records the time on another thread, which the manual clock would outrun.
        let now = store.node.now();
        while !store.node.engine().has_expired(now, now).unwrap() {
            std::thread::yield_now();
        }
        store.reclaim_for(DELAY * 3);
        let data = store.node.engine().keyspace("data").unwrap();
        let options = ReadOptions {
            show_expired: true,
            ..ReadOptions::default()
        };
        let all = (Bound::Unbounded, Bound::Unbounded);
        assert_eq!(data.range(all, &options).unwrap().entries().count(), 0);
    }
}

#[test]
fn upload_is_kept_while_it_runs_and_reclaimed_once_it_is_dropped() {
    let store = Store::new(Policy::default());
    let upload = store.write(put("k"), 40);
    store.reclaim_for(DELAY * 3);
    assert_eq!(store.hidden_keys(), 42);
    drop(upload);
    store.reclaim_for(Duration::from_secs(5));
    assert_eq!(store.hidden_keys(), 0);
}

#[test]
fn large_store_1_closed_upload_cannot_be_committed() {
    for policy in [Policy::default(), siblings()] {
        let store = Store::new(policy);
        let close = |upload| {
            let namespace = Arc::clone(store.namespace.chunks().unwrap());
            let (key, context, durability) = (format!("u{upload}/open").into(), None, None);
            store
                .execute(Request::Delete {
                    namespace,
                    key,
                    context,
                    durability,
                })
                .unwrap();
        };
        let upload = store.write(put("k"), 16);
        close(upload.id());
        let grown = run(upload.write_chunk(&store, 16, vec![0; CHUNK_LEN].into()));
        assert!(matches!(grown, Err(NodeError::UploadClosed)));
        assert!(matches!(
            run(upload.seal(&store)),
            Err(NodeError::UploadClosed)
        ));

        let sealed = store.seal(put("k"));
        close(sealed.manifest().upload);
        let error = sealed.put(Consistency::default(), None).wait().unwrap_err();
        assert_eq!(error.outcome(), ringwood_node::Outcome::NotApplied);
        drop(sealed);
        store.reclaim_for(DELAY * 2);
        assert_eq!(store.hidden_keys(), 0);
    }
}

#[test]
fn large_1_upload_with_a_missing_chunk_cannot_be_sealed() {
    let store = Store::new(Policy::default());
    let upload = store.write(put("k"), 1);
    run(upload.write_chunk(&store, 2, vec![0; CHUNK_LEN].into())).unwrap();
    let error = run(upload.seal(&store)).unwrap_err();
    assert!(matches!(
        error,
        NodeError::DamagedLargeValue { chunk: Some(1) }
    ));
}

#[test]
fn sweep_deletes_a_late_chunk_and_a_read_detects_a_wrong_one() {
    let store = Store::new(Policy::default());
    let (manifest, late) = (store.store(put("k")), store.write(put("k"), 0).id());
    store.reclaim_for(Duration::from_secs(5));
    let chunks = store.namespace.chunks().unwrap();
    for upload in [late, manifest.upload] {
        let value = vec![9; CHUNK_LEN].into();
        store
            .put(
                chunks,
                Put {
                    value,
                    ..put(chunk_key(upload, 0))
                },
            )
            .unwrap();
    }
    store.reclaim_for(DELAY * 2);
    assert_eq!(store.hidden_keys(), 4);
    let error = run(manifest.read_chunk(&store, &store.namespace, 0)).unwrap_err();
    assert!(matches!(
        error,
        NodeError::DamagedLargeValue { chunk: Some(0) }
    ));
}

#[test]
fn chunks_count_towards_the_quota_of_their_namespace() {
    let bytes_max = Some(2000);
    let store = Store::new(Policy {
        bytes_max,
        ..Policy::default()
    });
    let is_over = |error| matches!(error, Some(NodeError::QuotaExceeded { .. }));
    let refused = store.begin(put("k"), Some(2001)).unwrap_err();
    assert!(matches!(refused, NodeError::UploadOverQuota { .. }));
    let upload = store.begin(put("k"), None).unwrap();
    let write = |index| run(upload.write_chunk(&store, index, vec![0; CHUNK_LEN].into())).err();
    assert!(is_over((0..20).find_map(write)));
    assert!(is_over(store.put(&store.namespace, put("small")).err()));
}

/// The namespace never reaches its quota, and is written to all the time.
#[test]
fn refused_upload_frees_the_quota_of_a_replaced_value() {
    let store = Store::new(Policy {
        bytes_max: Some(20_000),
        ..Policy::default()
    });
    let upload = store.begin(put("k"), None).unwrap();
    let random = SeededRandom::new(1);
    for index in 0..80 {
        let chunk = (0..CHUNK_LEN).map(|_| random.next_u64().to_le_bytes()[0]);
        run(upload.write_chunk(&store, index, chunk.collect())).unwrap();
    }
    let sealed = run(upload.seal(&store)).unwrap();
    sealed.put(Consistency::default(), None).wait().unwrap();
    drop(sealed);
    flush_with_live_data(&store.node);
    store.put(&store.namespace, put("k")).unwrap();
    store.reclaim_for(DELAY * 2);
    let fits_after_a_while = || {
        for _ in 0..3 {
            store.clock.advance(Duration::from_secs(10));
            store.node.maintenance().sweep(store.node.now());
            store.put(&store.namespace, put("small")).unwrap();
            store.node.maintenance().reclaim_space();
        }
        store.begin(put("k"), Some(15_000)).is_ok()
    };
    // The engine sometimes frees the space unasked. Otherwise the first refusal must cause that.
    if !fits_after_a_while() {
        assert!(fits_after_a_while());
    }
}

#[test]
fn dropping_a_namespace_deletes_its_chunks() {
    let store = Store::new(Policy::default());
    let upload = store.write(put("k"), 3);
    store.node.namespace_admin().remove("files").unwrap();
    let error = run(upload.write_chunk(&store, 3, "late".into())).unwrap_err();
    assert!(matches!(error, NodeError::NoSuchNamespace { .. }));
    assert_eq!(store.hidden_keys(), 0);
}

#[test]
fn clients_cannot_forge_a_manifest_or_upload_a_counter() {
    let store = Store::new(Policy::default());
    let content_type = Some(MANIFEST_CONTENT_TYPE.to_owned());
    let forged = Put {
        content_type,
        ..put("k")
    };
    let is_refused = |error| matches!(error, Some(NodeError::InvalidContentType { .. }));
    assert!(is_refused(
        store.put(&store.namespace, forged.clone()).err()
    ));
    assert!(is_refused(store.begin(forged, None).err()));
    let conflicts = ConflictPolicy::PnCounter;
    let counters = Store::new(policy_with(conflicts));
    let error = counters.begin(put("k"), None).unwrap_err();
    assert!(matches!(error, NodeError::WrongNamespaceType { .. }));
}

#[test]
fn download_does_not_fill_the_block_cache() {
    let store = Store::new(Policy::default());
    let sealed = run(store.write(put("k"), 200).seal(&store)).unwrap();
    store.node.engine().flush().unwrap();
    let cached = || {
        let mut memory = store.node.engine().statistics().memory.into_iter();
        memory.find(|&(name, _)| name == "cache").unwrap().1
    };
    let before = cached();
    assert!(store.has_chunks(sealed.manifest()));
    assert!(cached() < before + 50 * CHUNK_LEN, "{}", cached());
}

#[test]
fn upload_waits_out_a_write_stall_for_thirty_seconds() {
    let store = Store::new(Policy::default());
    let upload = store.write(put("key"), 0);
    for (index, stalls, seconds) in [(0, 40, 10), (1, u32::MAX, 30)] {
        store.stalls.store(stalls, Relaxed);
        let began = store.clock.monotonic();
        let written = run(upload.write_chunk(&store, index, vec![0; CHUNK_LEN].into()));
        assert_eq!(written.is_ok(), index == 0);
        assert_eq!((store.clock.monotonic() - began).as_secs(), seconds);
    }
}
