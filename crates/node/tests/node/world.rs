//! A test fixture: one node with its own disk, clock and seed, and shorthands for requests.

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use ringwood_env::faulty::{Class, CrashMode, Failure, Fault, FaultPlan, FaultyDisk, Operation};
use ringwood_env::{ManualClock, Random, SeededRandom};
use ringwood_node::{
    BatchItem, Consistency, DEFAULT_NAMESPACE, Durability, Entry, Execution, KeyIndexer, KeyReply,
    Namespace, Node, NodeConfig, NodeError, OpenError, Page, Policy, Put, Reply, Request, Scan,
    Ttl,
};
use ringwood_types::{PartitionCount, Routing, Version};

use crate::builders::{batch_request, delete_request, get_request, put_request};

pub(crate) const START: u64 = 1_750_000_000_000;

pub(crate) struct World {
    pub(crate) disk: FaultyDisk,
    pub(crate) clock: Arc<ManualClock>,
    pub(crate) config: NodeConfig,
    node: Option<Node>,
}

impl World {
    pub(crate) fn new() -> Self {
        Self::with(|_| {})
    }

    pub(crate) fn with(configure: impl FnOnce(&mut NodeConfig)) -> Self {
        let disk = FaultyDisk::new(1);
        let clock = Arc::new(ManualClock::new(START));
        let mut config = NodeConfig::new("store");
        config.engine.disk = Arc::new(disk.clone());
        config.engine.clock = Arc::<ManualClock>::clone(&clock);
        config.engine.memory_budget = 16 << 20;
        config.engine.log_segment_len = 4 << 20;
        config.partitions = PartitionCount::new(16);
        config.engine.random = Arc::new(SeededRandom::new(7));
        configure(&mut config);
        let node = Some(Node::open(config.clone()).unwrap());
        Self {
            disk,
            clock,
            config,
            node,
        }
    }

    /// Uses log segments that fill up before a memtable does, so that no flush frees one.
    pub(crate) fn with_short_logs() -> Self {
        Self::with(|config| {
            config.engine.log_segment_len = 512 << 10;
            config.engine.memtable_len = Some(8 << 20);
        })
    }

    pub(crate) fn node(&self) -> &Node {
        self.node.as_ref().expect("up")
    }

    pub(crate) fn stop(&mut self) {
        self.node.take().expect("up").close().unwrap();
    }

    pub(crate) fn start(&mut self) {
        self.node = Some(self.open().unwrap());
    }

    pub(crate) fn open(&self) -> Result<Node, OpenError> {
        Node::open(self.config.clone())
    }

    /// Crashes the disk, which loses unsynced data according to `mode`, and reopens the node.
    pub(crate) fn crash(&mut self, mode: CrashMode) {
        self.disk.crash(mode);
        self.node = None;
        self.start();
    }

    /// Reopens the node from an older image of its disk.
    pub(crate) fn restore(&mut self, image: FaultyDisk) {
        self.node = None;
        self.config.engine.disk = Arc::new(image.clone());
        self.disk = image;
        self.start();
    }

    pub(crate) fn restart(&mut self) {
        self.stop();
        self.start();
    }

    /// Returns a second node opened from the state that a power cut would leave now.
    pub(crate) fn after_power_cut(&self, seed: u64) -> Self {
        let disk = self.disk.image(seed);
        disk.crash(CrashMode::Subset);
        let mut config = self.config.clone();
        config.engine.disk = Arc::new(disk.clone());
        let node = Some(Node::open(config.clone()).unwrap());
        Self {
            disk,
            clock: Arc::clone(&self.clock),
            config,
            node,
        }
    }

    pub(crate) fn namespace(&self, name: &str) -> Arc<Namespace> {
        self.node().namespace(name).unwrap()
    }

    pub(crate) fn create(&self, name: &str, policy: Policy) -> Arc<Namespace> {
        self.node().namespace_admin().create(name, policy).unwrap()
    }

    pub(crate) fn step(&self, request: Request) -> Execution {
        let node = self.node();
        node.execute(node.now(), Consistency::default(), request)
    }

    pub(crate) fn ask(&self, request: Request) -> Result<Reply, NodeError> {
        let mut step = self.step(request);
        if self.config.engine.threads == 0 {
            if let Execution::Blocking(blocking) = step {
                step = blocking.run();
            }
            self.work();
        }
        step.wait()
    }

    /// Runs the indexer until it has nothing to do, and returns the number of ready key indexes.
    pub(crate) fn build_key_indexes(&self) -> u64 {
        let mut indexer = KeyIndexer::new(self.node());
        indexer.review();
        while indexer.build() {}
        self.node().statistics().key_indexes_ready
    }

    /// Runs all pending background jobs.
    pub(crate) fn work(&self) {
        let engine = self.node().engine();
        while let Some(job) = engine.next_job() {
            engine.run(job).unwrap();
        }
    }

    pub(crate) fn put(&self, namespace: &str, put: Put) -> Result<KeyReply, NodeError> {
        key_reply(self.ask(put_request(self.namespace(namespace), put)))
    }

    /// Sets a key and returns its new version.
    pub(crate) fn set(
        &self,
        namespace: &str,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Version {
        match self.put(namespace, put(key, value)).unwrap() {
            KeyReply::Stored { version, .. } => version,
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn set_for(&self, namespace: &str, key: &str, value: &str, seconds: i64) {
        let put = expiring_put(key, value, seconds);
        self.put(namespace, put).unwrap();
    }

    pub(crate) fn delete(&self, namespace: &str, key: impl AsRef<[u8]>) -> Version {
        let reply = self.ask(delete_request(self.namespace(namespace), bytes(key), None));
        match key_reply(reply).unwrap() {
            KeyReply::Deleted { version, .. } => version,
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn entry(&self, namespace: &str, key: impl AsRef<[u8]>) -> Option<Entry> {
        let reply = self.ask(get_request(self.namespace(namespace), bytes(key)));
        match key_reply(reply).unwrap() {
            KeyReply::Entry(entry) => Some(entry),
            KeyReply::Missing { .. } => None,
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn get(&self, namespace: &str, key: impl AsRef<[u8]>) -> Option<Vec<u8>> {
        self.entry(namespace, key)
            .map(|entry| entry.value().to_vec())
    }

    pub(crate) fn batch(
        &self,
        namespace: &str,
        items: Vec<BatchItem>,
    ) -> Result<Vec<Result<KeyReply, NodeError>>, NodeError> {
        let reply = self.ask(batch_request(self.namespace(namespace), items))?;
        match reply {
            Reply::Batch(results) => Ok(results),
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn page(&self, namespace: &str, scan: Scan) -> Result<Page, NodeError> {
        let reply = self.ask(Request::Scan {
            namespace: self.namespace(namespace),
            scan,
        })?;
        match reply {
            Reply::Page(page) => Ok(page),
            other => panic!("{other:?}"),
        }
    }

    /// Returns all keys of a scan, over as many pages as necessary.
    pub(crate) fn keys(&self, namespace: &str, mut scan: Scan) -> Vec<Bytes> {
        let mut keys = Vec::new();
        loop {
            let page = self.page(namespace, scan.clone()).unwrap();
            keys.extend(page.entries.into_iter().map(|entry| entry.key));
            let Some(cursor) = page.cursor else {
                return keys;
            };
            scan.cursor = Some(cursor);
        }
    }

    /// Leaves the disk no space for another log segment and fills the existing ones to within 64
    /// KiB. Returns the key that was written.
    pub(crate) fn fill_log(&self) -> String {
        self.fill_log_but_for(64 << 10)
    }

    /// Like [`World::fill_log`], but leaves no space for any write.
    pub(crate) fn fill_log_to_the_brim(&self) {
        for len in [64 << 10, 1 << 10, 0] {
            self.fill_log_but_for(len);
        }
    }

    fn fill_log_but_for(&self, len: usize) -> String {
        let full = Failure::for_good(Class::Only(Operation::Create), 1, Fault::NoSpace);
        self.disk.set_plan(FaultPlan::fail(full.of(".tmp")));
        let fill = || self.put(DEFAULT_NAMESPACE, put("filler", vec![0; len]));
        let refused = (0..10_000).find_map(|_| fill().err());
        let refused = refused.expect("logs end");
        assert!(
            matches!(&refused, NodeError::Engine(error) if error.is_disk_full()),
            "{refused}"
        );
        "filler".into()
    }

    /// Returns a key in a different partition from `key`.
    pub(crate) fn key_of_another_partition(&self, key: &str) -> String {
        let ring = self.node().identity().ring;
        let partition = |key: &str| ring.partition(key.as_bytes(), Routing::WholeKey);
        let mut keys = (0..).map(|n| format!("key {n}"));
        keys.find(|other| partition(other) != partition(key))
            .expect("there is more than one partition")
    }

    pub(crate) fn pass(&self, seconds: u64) {
        self.clock.advance(Duration::from_secs(seconds));
    }
}

pub(crate) fn bytes(bytes: impl AsRef<[u8]>) -> Bytes {
    Bytes::copy_from_slice(bytes.as_ref())
}

pub(crate) fn put(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Put {
    Put {
        key: bytes(key),
        value: bytes(value),
        ..Put::default()
    }
}

pub(crate) fn key_reply(reply: Result<Reply, NodeError>) -> Result<KeyReply, NodeError> {
    match reply? {
        Reply::Key(reply) => Ok(reply),
        other => panic!("{other:?}"),
    }
}

/// Flushes with so much live data of no namespace that the engine does not compact by itself.
pub(crate) fn flush_with_live_data(node: &Node) {
    let random = SeededRandom::new(2);
    let words = (0..100_000).flat_map(|_| random.next_u64().to_le_bytes());
    let data = node.engine().keyspace("data").unwrap();
    let value: Vec<u8> = words.collect();
    data.put(&[0x7f; 8], &value, Durability::Buffered).unwrap();
    node.engine().flush().unwrap();
}

/// Runs a future that never waits.
pub(crate) fn run<T>(future: impl Future<Output = T>) -> T {
    match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(value) => value,
        Poll::Pending => unreachable!("the future has yielded"),
    }
}

pub(crate) fn expiring_put(key: &str, value: &str, seconds: i64) -> Put {
    Put {
        ttl: Ttl::Seconds(seconds),
        ..put(key, value)
    }
}

/// An offset in the first data block of a table.
pub(crate) const FIRST_BLOCK: usize = 40;

/// Flushes a node, and returns the path and the size of the newest table of `keyspace`.
pub(crate) fn flush_table(world: &World, keyspace: &str) -> (String, usize) {
    world.node().engine().flush().unwrap();
    let tables = world.disk.paths().into_iter().filter_map(|path| {
        let bytes = world.disk.read_file(&path)?;
        let mut windows = bytes.windows(keyspace.len());
        let is_wanted = path.contains(".sst") && windows.any(|one| one == keyspace.as_bytes());
        is_wanted.then_some((path, bytes.len()))
    });
    tables.max().unwrap()
}

/// Flips a bit during a restart, and checks that the start has removed the damage.
pub(crate) fn restart_with_damage(world: &mut World, path: &str, offset: usize) {
    world.stop();
    world.disk.flip(path, offset, 0);
    world.start();
    assert!(world.node().engine().verify().unwrap().is_clean());
}
