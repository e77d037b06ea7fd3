//! A schedule that takes points of one node, and a store that counts its requests and can fail.

use std::ops::Range;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use ringwood_backup::catalog::{self, Begin};
use ringwood_backup::points::{
    self, Chain, Committed, Contribution, NewPoint, Pack, Point, Timing,
};
use ringwood_backup::{
    BackupId, Cuts, Fetched, Origin, Pruned, Result, Store, StoreError, upload_partition,
};
use ringwood_env::encryption::Key;
use ringwood_node::Namespace;
use ringwood_node::changes::ChangeHold;
use ringwood_types::PartitionId;

use crate::support::{Memory, Single, run};

pub(crate) const EVERY: u64 = 10_000;
pub(crate) const START: u64 = 1_700_000_000_000;
/// The number of nodes among which the partitions are divided.
pub(crate) const NODES: usize = 2;

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Traffic {
    pub(crate) requests: usize,
    pub(crate) read_bytes: usize,
    pub(crate) listed_names: usize,
}

#[derive(Default)]
pub(crate) struct Bucket {
    pub(crate) memory: Memory,
    traffic: Mutex<Traffic>,
    /// The number of requests before an outage. Its first write or delete takes effect without a response.
    pub(crate) fuel: Mutex<Option<i64>>,
}

impl Bucket {
    pub(crate) fn new(memory: Memory) -> Self {
        Self {
            memory,
            ..Self::default()
        }
    }

    /// Returns the traffic since the last call.
    pub(crate) fn traffic(&self) -> Traffic {
        std::mem::take(&mut self.traffic.lock().unwrap())
    }

    pub(crate) fn names(&self, prefix: &str) -> Vec<String> {
        let objects = self.memory.0.lock().unwrap();
        Vec::from_iter(
            objects
                .keys()
                .filter(|name| name.starts_with(prefix))
                .cloned(),
        )
    }

    async fn request<T>(
        &self,
        effect: impl Future<Output = Result<T, StoreError>>,
    ) -> Result<T, StoreError> {
        self.traffic.lock().unwrap().requests += 1;
        let fuel = self.fuel.lock().unwrap().as_mut().map(|fuel| {
            *fuel -= 1;
            *fuel
        });
        match fuel {
            None | Some(0..) => return effect.await,
            Some(-1) => drop(effect.await),
            Some(_) => {}
        }
        Err(StoreError::Unavailable("an outage".to_owned()))
    }
}

impl Store for Bucket {
    fn keys(&self) -> &[Key] {
        self.memory.keys()
    }

    async fn put(&self, name: &str, content: Bytes) -> Result<(), StoreError> {
        self.request(self.memory.put(name, content)).await
    }

    async fn get(&self, name: &str, len: Option<u64>) -> Result<Fetched, StoreError> {
        let fetched = self.request(self.memory.get(name, len)).await?;
        self.traffic.lock().unwrap().read_bytes += fetched.content.len();
        Ok(fetched)
    }

    async fn get_range(&self, name: &str, range: Range<u64>) -> Result<Bytes, StoreError> {
        let content = self.request(self.memory.get_range(name, range)).await?;
        self.traffic.lock().unwrap().read_bytes += content.len();
        Ok(content)
    }

    async fn list(&self, folder: &str) -> Result<Vec<String>, StoreError> {
        let names = self.request(async { Ok(self.names(&format!("{folder}/"))) });
        let names = names.await?;
        self.traffic.lock().unwrap().listed_names += names.len();
        Ok(names)
    }

    async fn delete(&self, name: &str) -> Result<(), StoreError> {
        self.request(self.memory.delete(name)).await
    }
}

/// The leader and the workers of one cluster.
pub(crate) struct Schedule {
    pub(crate) node: Single,
    pub(crate) store: Bucket,
    pub(crate) chain: Option<Chain>,
    pub(crate) timing: Timing,
    pub(crate) now: u64,
    last_point: Option<BackupId>,
    known: Option<Point>,
}

impl Schedule {
    /// Takes the first base and the first point.
    pub(crate) fn start(node: Single, memory: Memory) -> Self {
        let now = node.node.now();
        let (since, until) = (now - 3_600_000, now + 3_600_000);
        node.node.hold_changes(Some(ChangeHold { since, until }));
        let mut schedule = Self {
            node,
            store: Bucket::new(memory),
            chain: None,
            timing: Timing {
                every: EVERY,
                keep_for: 7 * 86_400_000,
            },
            now: START,
            last_point: None,
            known: None,
        };
        schedule.rebase().unwrap();
        schedule.take().unwrap();
        schedule
    }

    pub(crate) fn chain(&mut self) -> &mut Chain {
        self.chain.as_mut().unwrap()
    }

    pub(crate) fn newest(&self) -> BackupId {
        self.chain.as_ref().unwrap().newest().clone()
    }

    /// Takes an ordinary backup on top of the newest point.
    pub(crate) fn back_up(&mut self, has_points: bool) -> Result<BackupId> {
        self.now += 1000;
        let (store, node, ring) = (&self.store, &self.node, self.node.node.identity().ring);
        let how = Begin {
            has_points,
            point: self.chain.as_ref().map(Chain::newest),
            ..Begin::default()
        };
        let id = BackupId::new(self.now, (ring.seed() >> 32).try_into().unwrap());
        let plan = run(catalog::begin_with(store, id, ring, self.now, how))?;
        for partition in ring.partitions().iter() {
            run(upload_partition(store, node, &plan, partition))?;
        }
        let namespaces = node.node.namespace_admin().all();
        Ok(run(catalog::commit(
            store,
            &plan.id,
            &namespaces,
            None,
            self.now,
        ))?
        .id)
    }

    /// Takes a base, and continues with its chain.
    pub(crate) fn rebase(&mut self) -> Result<BackupId> {
        let id = self.back_up(true)?;
        let mut chain = run(Chain::open(&self.store, &id, self.timing))?;
        self.last_point.iter().for_each(|id| chain.follow(id));
        self.chain = Some(chain);
        Ok(id)
    }

    /// Has all nodes read their changes since `parent`.
    pub(crate) fn read(&mut self, parent: &BackupId) -> Result<Vec<Contribution>> {
        let (store, node) = (&self.store, &self.node);
        let parent = run(Point::read(store, parent, self.known.as_ref()))?;
        let parent = self.known.insert(parent);
        let partitions: Vec<PartitionId> = node.node.identity().ring.partitions().iter().collect();
        let share = |first: usize| {
            let pack = Pack::new(parent, self.now);
            for &partition in partitions.iter().skip(first).step_by(NODES) {
                run(pack.add(store, node, partition))?;
            }
            run(pack.finish(store))
        };
        (0..NODES).map(share).collect()
    }

    pub(crate) fn commit(&mut self, contributions: Vec<Contribution>) -> Result<Committed> {
        self.commit_listing(contributions, &self.node.node.namespace_admin().all())
    }

    pub(crate) fn commit_listing(
        &mut self,
        contributions: Vec<Contribution>,
        namespaces: &[Arc<Namespace>],
    ) -> Result<Committed> {
        let point = NewPoint {
            cut: self.now - 500,
            time: self.now,
            cuts: &Cuts::default(),
            namespaces,
            settings: None,
            origin: Origin::default(),
        };
        let chain = self.chain.as_mut().unwrap();
        let committed = run(chain.commit(&self.store, contributions, point))?;
        self.last_point = Some(chain.newest().clone());
        Ok(committed)
    }

    /// Takes the point of the next period.
    pub(crate) fn take(&mut self) -> Result<Committed> {
        self.now += EVERY;
        let contributions = self.read(&self.newest())?;
        self.commit(contributions)
    }

    pub(crate) fn merge(&mut self) -> Result<()> {
        let head = self.chain().head();
        if let Some(merged) = run(points::merge(&self.store, &self.node, &head))? {
            self.chain().apply(merged);
        }
        Ok(())
    }

    /// Writes a key, takes a point, merges runs if that is due, and returns the point.
    pub(crate) fn change(&mut self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> BackupId {
        self.node.put("default", key, value);
        self.take().unwrap();
        self.merge().unwrap();
        self.newest()
    }

    pub(crate) fn prune(&self, needed: Vec<BackupId>) -> Result<Pruned> {
        let (own, keep_for) = (self.node.tag(), self.timing.keep_for);
        run(points::prune(&self.store, &own, keep_for, needed, self.now))
    }

    pub(crate) fn find_at(&self, time: u64) -> Result<BackupId> {
        run(points::find_at(&self.store, time, &self.node.tag(), None))
    }

    pub(crate) fn windows(&self) -> Vec<(u64, u64)> {
        let windows = run(points::windows(&self.store)).unwrap();
        Vec::from_iter(windows.iter().map(|one| (one.from, one.until)))
    }

    pub(crate) fn verify(&self) -> Result<()> {
        run(points::verify(&self.store, &self.node, None))
    }
}

pub(crate) fn time(point: &BackupId) -> u64 {
    point.point_time().unwrap()
}
