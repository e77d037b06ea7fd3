//! A store in memory, and a standalone node that runs whole jobs on it.

mod shards;

use std::collections::BTreeMap;
use std::future::Future;
use std::pin::pin;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use ringwood_backup::{
    BackupId, ClusterTag, Fetched, Manifest, Plan, Replicas, RequestError, Result, Store,
    StoreError, catalog, restore_partition, upload_partition, verify_partition,
};
use ringwood_control::topology::{Generation, UpgradeState};
use ringwood_env::encryption::Key;
use ringwood_node::{
    ConflictPolicy, Consistency, Durability, Execution, Namespace, Node, NodeConfig, NodeError,
    Policy, Put, Reply, Request, Scan, Ttl,
};
use ringwood_strong::client;
use ringwood_types::{PartitionCount, PartitionId};

use self::shards::Shards;

/// Polls a future until it is done. No future of these tests waits for anything.
pub(crate) fn run<T>(future: impl Future<Output = T>) -> T {
    let mut future = pin!(future);
    loop {
        if let Some(output) = step(future.as_mut()) {
            return output;
        }
    }
}

/// Lets a future make its next requests to the store.
pub(crate) fn step<T>(future: std::pin::Pin<&mut (impl Future<Output = T> + ?Sized)>) -> Option<T> {
    match future.poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(output) => Some(output),
        Poll::Pending => None,
    }
}

/// Suspends the caller once, so that a test can interleave jobs.
async fn suspend() {
    let mut is_first = true;
    std::future::poll_fn(|_| match std::mem::take(&mut is_first) {
        true => Poll::Pending,
        false => Poll::Ready(()),
    })
    .await;
}

/// The objects, and the backup keys.
#[derive(Default)]
pub(crate) struct Memory(pub(crate) Mutex<BTreeMap<String, Bytes>>, Vec<Key>);

impl Memory {
    pub(crate) fn with(objects: BTreeMap<String, Bytes>) -> Self {
        Self(Mutex::new(objects), Vec::new())
    }

    /// Returns a copy with other keys. Each key consists of one repeated byte.
    pub(crate) fn with_keys(&self, keys: &[u8]) -> Self {
        let keys = keys.iter().map(|&byte| Key::from_bytes(&[byte; 32]));
        Self(Mutex::new(self.objects()), keys.collect())
    }

    pub(crate) fn objects(&self) -> BTreeMap<String, Bytes> {
        self.0.lock().unwrap().clone()
    }
}

impl Store for Memory {
    fn keys(&self) -> &[Key] {
        &self.1
    }

    async fn put(&self, name: &str, content: Bytes) -> Result<(), StoreError> {
        suspend().await;
        self.0.lock().unwrap().insert(name.to_owned(), content);
        Ok(())
    }

    async fn get(&self, name: &str, len: Option<u64>) -> Result<Fetched, StoreError> {
        suspend().await;
        let objects = self.0.lock().unwrap();
        let object = objects.get(name).ok_or(StoreError::NotFound)?;
        let len = len.map_or(usize::MAX, |len| len.try_into().unwrap());
        Ok(Fetched {
            content: object.slice(..len.min(object.len())),
            object_len: object.len() as u64,
        })
    }

    async fn list(&self, folder: &str) -> Result<Vec<String>, StoreError> {
        suspend().await;
        let names = self.objects().into_keys().rev();
        Ok(Vec::from_iter(
            names.filter(|name| name.starts_with(&format!("{folder}/"))),
        ))
    }

    async fn delete(&self, name: &str) -> Result<(), StoreError> {
        suspend().await;
        self.0.lock().unwrap().remove(name);
        Ok(())
    }
}

/// The values of each key of each namespace, with their content types and expiry times.
pub(crate) type Contents = BTreeMap<(String, Bytes), Vec<(Bytes, Option<String>, Option<u64>)>>;

pub(crate) struct Single {
    pub(crate) node: Node,
    pub(crate) shards: Mutex<Shards>,
    /// The number of backups so far, which gives each backup its own start time.
    backups: AtomicU32,
    _directory: tempfile::TempDir,
}

impl Replicas for Single {
    fn node(&self) -> &Node {
        &self.node
    }

    async fn complete(&self, step: Execution) -> Result<Reply, RequestError> {
        Ok(step.wait()?)
    }

    async fn strong(
        &self,
        namespace: &Arc<Namespace>,
        request: client::Request,
    ) -> Result<client::Response, NodeError> {
        self.shards.lock().unwrap().call(namespace, request)
    }

    async fn pace(&self, _: u64) -> Result<()> {
        Ok(())
    }

    async fn sleep(&self, _: Duration) {}
}

impl Single {
    pub(crate) fn new(partitions: u32) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let mut config = NodeConfig::new(directory.path());
        config.partitions = PartitionCount::new(partitions);
        Self::open(config, directory)
    }

    /// Returns a node that has only the features of release 0.19.0, until its upgrade is finished.
    pub(crate) fn held(partitions: u32) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let mut config = NodeConfig::new(directory.path());
        config.partitions = PartitionCount::new(partitions);
        let created = Node::open(config.clone()).unwrap();
        (created.set_local_register(UpgradeState::REGISTER, &[])).unwrap();
        created.close().unwrap();
        config.hold_upgrade = true;
        Self::open(config, directory)
    }

    fn open(config: NodeConfig, directory: tempfile::TempDir) -> Self {
        let node = Node::open(config).unwrap();
        Self {
            shards: Mutex::new(Shards::new(&node)),
            node,
            backups: AtomicU32::new(0),
            _directory: directory,
        }
    }

    pub(crate) fn tag(&self) -> ClusterTag {
        ClusterTag::of(self.node.identity().ring)
    }

    pub(crate) fn create(&self, name: &str, conflicts: ConflictPolicy) -> Arc<Namespace> {
        let policy = Policy {
            conflicts,
            ..Policy::default()
        };
        self.node.namespace_admin().create(name, policy).unwrap()
    }

    pub(crate) fn execute(&self, request: Request) -> Reply {
        let step = self
            .node
            .execute(self.node.now(), Consistency::default(), request);
        step.wait().unwrap()
    }

    pub(crate) fn put_with(&self, namespace: &str, put: Put) {
        self.execute(Request::Put {
            namespace: self.node.namespace(namespace).unwrap(),
            put,
            durability: Some(Durability::Buffered),
        });
    }

    pub(crate) fn put(&self, namespace: &str, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) {
        let put = Put {
            key: Bytes::copy_from_slice(key.as_ref()),
            value: Bytes::copy_from_slice(value.as_ref()),
            ..Put::default()
        };
        self.put_with(namespace, put);
    }

    pub(crate) fn delete(&self, namespace: &str, key: impl AsRef<[u8]>) {
        self.execute(Request::Delete {
            namespace: self.node.namespace(namespace).unwrap(),
            key: Bytes::copy_from_slice(key.as_ref()),
            context: None,
            durability: Some(Durability::Buffered),
        });
    }

    /// Stores every kind of data.
    pub(crate) fn fill(&self) {
        self.put("default", b"\0\xff", "");
        let typed = Put {
            key: "page".into(),
            value: "<p>".into(),
            content_type: Some("text/html".to_owned()),
            ttl: Ttl::Until(4_000_000_000_000),
            context: None,
        };
        self.put_with("default", typed);
        self.create("carts", ConflictPolicy::Siblings);
        for value in ["milk", "bread", "tea"] {
            self.put("carts", "ada", value);
        }
        self.create("counters", ConflictPolicy::PnCounter);
        for (key, total) in [
            ("debt", "-5"),
            ("zero", "0"),
            ("visits", "9223372036854775807"),
        ] {
            self.put("counters", key, total);
        }
        self.create("sets", ConflictPolicy::OrSet);
        self.put("sets", "tags\0red", "");
        self.put("sets", "tags\0blue", "");
    }

    pub(crate) fn contents(&self) -> Contents {
        let mut contents = Contents::new();
        for namespace in self.node.namespace_admin().all() {
            let mut cursor = None;
            loop {
                let scan = Scan {
                    limit: 1000,
                    cursor,
                    ..Scan::default()
                };
                let request = Request::Scan {
                    namespace: namespace.clone(),
                    scan,
                };
                let Reply::Page(page) = self.execute(request) else {
                    panic!("a scan returns a page");
                };
                for entry in &page.entries {
                    let values = entry.values().map(|one| {
                        let content_type = one.content_type().map(str::to_owned);
                        (
                            Bytes::copy_from_slice(one.value()),
                            content_type,
                            one.deadline(),
                        )
                    });
                    contents.insert(
                        (namespace.name().to_owned(), entry.key.clone()),
                        values.collect(),
                    );
                }
                cursor = page.cursor;
                if cursor.is_none() {
                    break;
                }
            }
        }
        contents
    }

    pub(crate) async fn begin(&self, store: &Memory) -> Result<Plan> {
        let now = 1000 * u64::from(self.backups.fetch_add(1, Relaxed));
        let ring = self.node.identity().ring;
        let id = BackupId::new(now, (ring.seed() >> 32).try_into().unwrap());
        catalog::begin(store, id, ring, now, false).await
    }

    pub(crate) async fn back_up(&self, store: &Memory) -> Result<Manifest> {
        self.finish(store, &self.begin(store).await?).await
    }

    pub(crate) async fn finish(&self, store: &Memory, plan: &Plan) -> Result<Manifest> {
        for partition in self.node.identity().ring.partitions().iter() {
            upload_partition(store, self, plan, partition).await?;
        }
        let namespaces = self.node.namespace_admin().all();
        catalog::commit(store, &plan.id, &namespaces, None, plan.started_at).await
    }

    pub(crate) fn verify(&self, store: &Memory, id: &BackupId) -> Result<()> {
        let (_, manifest) = run(catalog::find(store, Some(id)))?;
        partitions(&manifest)
            .try_for_each(|one| run(verify_partition(store, self, &manifest, one)).map(drop))
    }

    /// Restores all namespaces of a backup, and creates the missing ones.
    pub(crate) fn restore(&self, store: &Memory, id: &BackupId) -> Result<()> {
        let (_, manifest) = run(catalog::find(store, Some(id)))?;
        let into = manifest.namespaces.iter().map(|one| {
            let policy: Policy = serde_json::from_value(one.policy.clone()).unwrap();
            let generation = match policy.is_strong() {
                true => one.restored_generation(0).unwrap(),
                false => Generation::FIRST,
            };
            let created = (self.node.namespace_admin()).create_at(&one.name, policy, generation);
            (
                one.id,
                created.or_else(|_| self.node.namespace(&one.name)).unwrap(),
            )
        });
        let into = into.collect();
        partitions(&manifest).try_for_each(|one| {
            run(restore_partition(store, self, &manifest, one, &into, 1)).map(drop)
        })
    }
}

fn partitions(manifest: &Manifest) -> impl Iterator<Item = PartitionId> + use<> {
    (0..manifest.parts.len().try_into().unwrap()).map(PartitionId::new)
}

/// Restores a backup into a new node with another number of partitions.
pub(crate) fn restored(store: &Memory, id: &BackupId) -> Contents {
    let node = Single::new(8);
    node.restore(store, id).unwrap();
    node.contents()
}
