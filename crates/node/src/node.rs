//! A node: what brings it up, and what it is asked outside of requests.

pub(crate) mod idle;
pub(crate) mod slow_peers;
pub(crate) mod statistics;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use arc_swap::{ArcSwap, ArcSwapOption};
use ringwood_env::{Clock, Random, UnixMillis};
use ringwood_lsm::{Batch, Db, Durability, Error, Keyspace, KeyspaceOptions, OpenReport};
use ringwood_protocol::coordinator::{Health, Nodes, Replica, ReplicaSet, Stage, Standing};
use ringwood_protocol::topology::{self, NodeState, View, ViewNode};
use ringwood_types::{Hlc, Incarnation, NamespaceId, NodeId, PartitionId};

use crate::bootstrap_state::Welcome;
use crate::config::{Fixed, NodeConfig};
use crate::cursor::Position;
use crate::error::{NodeError, OpenError};
use crate::identity::Identity;
use crate::identity::boot_ids::Starts;
use crate::identity::watermark::DiskMarks;
use crate::namespace::{Namespace, Policy, PolicyChange};
use crate::node::idle::Rest;
use crate::node::slow_peers::{Slow, Work};
use crate::node::statistics::{Counters, NodeStatistics};
use crate::request::NamespacePage;
use crate::request::limits::Limits;
use crate::scan::Parked;
use crate::storage::catalog::Catalog;
use crate::storage::hint_store::Hints;
use crate::storage::{Elsewhere, Mint, PartitionStore, Remembered, Stint};

pub(crate) const SYSTEM: &str = "system";
pub(crate) const DATA: &str = "data";
const HINTS: &str = "hints";
/// Whose cursors lists of namespaces have: ids of namespaces begin with 1.
const NO_NAMESPACE: NamespaceId = NamespaceId::new(0);

/// One node. Cheap to clone; the last clone to go closes it.
///
/// ```
/// use ringwood_node::{
///     Consistency, DEFAULT_NAMESPACE, KeyReply, Node, NodeConfig, Put, Reply, Request,
/// };
///
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let directory = tempfile::tempdir()?;
/// let node = Node::open(NodeConfig::new(directory.path()))?;
/// let namespace = node.namespace(DEFAULT_NAMESPACE)?;
/// let put = Put {
///     key: "ada".into(),
///     value: "mathematician".into(),
///     ..Put::default()
/// };
/// let request = Request::Put { namespace: namespace.clone(), put, durability: None };
/// let consistency = Consistency::default();
/// node.step(node.now(), consistency, request).wait()?;
///
/// let request = Request::Get { namespace, key: "ada".into() };
/// let Reply::Key(KeyReply::Entry(entry)) = node.step(node.now(), consistency, request).wait()? else {
///     unreachable!("it was put")
/// };
/// assert_eq!(entry.value(), b"mathematician");
/// # node.close()?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Node {
    pub(crate) shared: Arc<Shared>,
}

#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) store: PartitionStore,
    /// What it keeps for other nodes.
    pub(crate) hints: Hints,
    /// What the cluster is, as far as this node knows. `None`: it is alone, or has not heard yet.
    pub(crate) view: ArcSwapOption<View>,
    /// Whether it is the only replica of everything: then no request need look at the view.
    is_alone: AtomicBool,
    /// Other nodes that are not healthy.
    unwell: ArcSwap<BTreeMap<NodeId, Health>>,
    slow: Slow,
    pub(crate) disk_marks: DiskMarks,
    /// Held by whoever changes it.
    pub(crate) changes_view: Mutex<()>,
    pub(crate) catalog: Catalog,
    pub(crate) parked: Parked,
    pub(crate) counters: Counters,
    pub(crate) identity: Identity,
    pub(crate) rest: Rest,
    pub(crate) on_rest: fn(),
    pub(crate) limits: Limits,
    pub(crate) data_dir: PathBuf,
    /// For rates and rests only; requests bring their time.
    pub(crate) clock: Arc<dyn Clock>,
    /// Draws what must never repeat.
    pub(crate) random: Arc<dyn Random>,
}

impl Node {
    /// Brings a node up; in an empty directory, makes its store.
    ///
    /// # Errors
    /// [`OpenError`]; what is on disk is unchanged but for the engine's recovery.
    pub fn open(config: NodeConfig) -> Result<Self, OpenError> {
        config.validate()?;
        let elsewhere = Arc::new(Elsewhere::default());
        let mut engine = config.engine.clone();
        engine
            .expiry_filters
            .insert(DATA.into(), Arc::<Elsewhere>::clone(&elsewhere));
        let counts = Arc::new(Remembered::from_now(&engine.clock));
        engine
            .expiry_filters
            .insert(SYSTEM.into(), Arc::<Remembered>::clone(&counts));
        let db = Db::open(engine)?;
        tell(db.open_report());
        check_keyspaces(&db, &config.engine.path)?;
        let system = KeyspaceOptions {
            expiry_filter: Some(counts),
            ..KeyspaceOptions::default()
        };
        let system = open_keyspace(&db, SYSTEM, system)?;
        let data = KeyspaceOptions {
            expiry_filter: Some(Arc::<Elsewhere>::clone(&elsewhere)),
            ..config.data.clone()
        };
        let data = open_keyspace(&db, DATA, data)?;
        let hints = open_keyspace(&db, HINTS, KeyspaceOptions::default())?;
        let disk_marks = DiskMarks::at_rest(&db, &system)?;
        Starts::note_held(&db, &system, disk_marks.is_some())?;
        let disk_marks = match Starts::are_there(&system)? {
            true => disk_marks.unwrap_or_default(),
            // Of one that comes back with an empty disk others know an earlier start: it has heard what it does not know.
            false if config.joins.iter().any(Fixed::is_of_known_node) => DiskMarks::default(),
            false => DiskMarks::none(),
        };
        let identity = load_or_make(&db, &system, &data, &config)?;
        identity.check(&config)?;
        // A member answers nothing before it has heard what it holds: others may hold it too.
        let is_alone = !Starts::are_there(&system)? && Welcome::load(&system)?.is_none();
        let mint = Mint::open(
            system.clone(),
            is_alone,
            identity.incarnation,
            identity.ring.partitions(),
            (config.clock_skew_max, Arc::clone(&config.engine.clock)),
            elsewhere,
        )?;
        let catalog = Catalog::load(&system)?;
        tracing::info!(node = %identity.node, partitions = %identity.ring.partitions(), "node is up");
        Ok(Self {
            shared: Arc::new(Shared {
                hints: Hints::open(db.clone(), hints)?,
                store: PartitionStore::new(db, system, data, identity.ring, mint),
                view: ArcSwapOption::empty(),
                is_alone: AtomicBool::new(is_alone),
                unwell: ArcSwap::default(),
                slow: Slow::default(),
                disk_marks,
                changes_view: Mutex::default(),
                catalog,
                parked: Parked::new(config.parked_scans_len, config.parked_scans_time),
                counters: Counters::default(),
                identity,
                rest: Rest::default(),
                on_rest: config.on_rest,
                limits: Limits::of(&config),
                data_dir: config.engine.path,
                clock: config.engine.clock,
                random: config.engine.random,
            }),
        })
    }

    /// The time to pass to [`Node::step`]: never goes back, whatever the machine's clock does, so
    /// that what has expired stays expired. But where that is ahead of most other nodes' time, it is theirs (`clocks-2`),
    /// from when they have said so: that is a step back, and what had expired here alone shows again.
    #[must_use]
    pub fn now(&self) -> UnixMillis {
        let store = &self.shared.store;
        store.lead().not_ahead(store.db().now())
    }

    /// Where it keeps its data.
    #[must_use]
    pub fn data_dir(&self) -> &Path {
        &self.shared.data_dir
    }

    /// Who this is.
    #[must_use]
    pub fn identity(&self) -> &Identity {
        &self.shared.identity
    }

    /// Most entries of a page.
    #[must_use]
    pub fn page_entries_max(&self) -> usize {
        self.shared.limits.page_entries_max
    }

    /// Most items of a batch.
    #[must_use]
    pub fn batch_items_max(&self) -> usize {
        self.shared.limits.batch_items_max
    }

    /// What the cluster is from now on: nothing more is minted or stored here for an earlier epoch of a
    /// partition, also after a restart. Where this node begins another stint as a replica, it mints under that.
    /// Durable on return. A view that is behind the one there is changes nothing. Waits for the disk.
    ///
    /// # Errors
    /// As a write; the view before stays, though partitions may have gone ahead of it: try again.
    pub fn set_view(&self, view: Arc<View>) -> Result<(), NodeError> {
        let Shared {
            store,
            identity,
            view: present,
            changes_view,
            ..
        } = &*self.shared;
        let _alone = changes_view.lock().unwrap_or_else(PoisonError::into_inner);
        let is_behind = |present: &Arc<View>| view.epoch() < present.epoch();
        if present.load().as_ref().is_some_and(is_behind) {
            return Ok(());
        }
        let stint = |partition| stint(&view, partition, identity.node);
        let is_shared = |partition: &PartitionId| {
            store.stint(*partition).is_alone && !stint(*partition).is_alone
        };
        let shared: Vec<_> = view.ring().partitions().iter().filter(is_shared).collect();
        if !shared.is_empty() {
            store.share(&shared)?;
        }
        let mut all_alone = true;
        for partition in view.ring().partitions().iter() {
            let stint = stint(partition);
            store.enter(partition, stint)?;
            let listed = |view: &View| !view.gone(partition).is_empty();
            if listed(&view) || present.load().as_deref().is_some_and(listed) {
                store.retire(partition, view.gone(partition))?;
            }
            all_alone &= stint.is_alone;
        }
        store.remember_epoch(view.epoch())?;
        present.store(Some(view));
        self.shared.is_alone.store(all_alone, Release);
        Ok(())
    }

    /// What is known of other nodes' health, all of it; whoever is not named is healthy.
    pub fn set_health(&self, unwell: BTreeMap<NodeId, Health>) {
        self.shared.unwell.store(Arc::new(unwell));
    }

    /// Says whether a node, which may be this one, lets requests wait: while it does, others are asked first. Returns
    /// whether that is new.
    pub fn set_slow(&self, node: NodeId, work: Work, is_slow: bool) -> bool {
        self.shared.slow.set(node, work, is_slow)
    }

    pub(crate) fn is_slow(&self, node: NodeId, work: Work) -> bool {
        self.shared.slow.has(node, work)
    }

    /// By how much its time is ahead of most other nodes', as far as it knows.
    #[must_use]
    pub fn lead(&self) -> Duration {
        let store = &self.shared.store;
        store.lead().of(store.own_time())
    }

    /// By how much its clock is behind most other nodes' time, as far as it knows. What they write has later versions all
    /// the same; but what has expired with them has not here.
    #[must_use]
    pub fn lag(&self) -> Duration {
        self.shared.store.lead().lag(Hlc::at(self.now()))
    }

    /// Whether it can be asked for data: it is alone, or has heard from its cluster.
    #[must_use]
    pub fn knows_its_cluster(&self) -> bool {
        self.shared.is_alone() || self.shared.view.load().is_some()
    }

    /// The replicas of a partition, as they stand now; `None`: this node has not heard yet.
    ///
    /// # Panics
    /// With a partition that the ring does not have.
    #[must_use]
    pub fn standing(&self, partition: PartitionId) -> Option<Standing> {
        let view = self.shared.view.load();
        let unwell = self.shared.unwell.load();
        let health = |node| unwell.get(&node).copied().unwrap_or(Health::Healthy);
        let replicas = match view.as_deref() {
            Some(view) => *view.replicas(partition),
            None if self.shared.is_alone() => {
                let epoch = self.shared.store.stint(partition).epoch;
                let me = [Replica::whole(self.identity().node)];
                ReplicaSet::new(epoch, Stage::Settled, &me).expect("one that stays")
            }
            None => return None,
        };
        Some(Standing::new(replicas, health))
    }

    /// A replica that can count for a key, one that is well if there is any: see [`Request::Count`](crate::Request::Count).
    #[must_use]
    pub fn actor(&self, namespace: &Namespace, key: &[u8]) -> Option<Incarnation> {
        let actors = self
            .shared
            .actors(self.shared.store.partition(namespace, key))
            .ok()?;
        let (unwell, me) = (self.shared.unwell.load(), self.identity().node);
        let best = actors
            .into_iter()
            .min_by_key(|(node, _)| (unwell.contains_key(node), *node != me));
        best.map(|(_, actor)| actor)
    }

    /// Nodes that are well and no replicas of a partition: they can keep what those do not take. For each partition
    /// another one comes first.
    pub(crate) fn fallbacks(&self, partition: PartitionId) -> Nodes {
        let Some(view) = self.view() else {
            return Nodes::default();
        };
        let (unwell, replicas) = (self.shared.unwell.load(), view.replicas(partition));
        let may_keep = |node: &&ViewNode| {
            node.state == NodeState::Joined
                && !unwell.contains_key(&node.id)
                && !replicas.contains(node.id)
        };
        let others = view.nodes().iter().filter(may_keep);
        let mut others: Vec<NodeId> = others.map(|node| node.id).collect();
        let first = partition.index() % others.len().max(1);
        others.rotate_left(first);
        Nodes::of(&others)
    }

    /// What the cluster is, as far as this node knows. `None`: it is alone, or has not heard yet.
    #[must_use]
    pub fn view(&self) -> Option<Arc<View>> {
        self.shared.view.load_full()
    }

    /// The namespaces are these from now on, as the cluster has decided. Durable on return; waits for the disk.
    ///
    /// # Errors
    /// As a write; what was done stays, and the rest is done when this is called again.
    pub fn set_namespaces(&self, namespaces: &[topology::Namespace]) -> Result<(), NodeError> {
        let Shared { catalog, store, .. } = &*self.shared;
        catalog.adopt(store, namespaces)
    }

    /// What people call a node.
    pub(crate) fn name_of(&self, node: NodeId) -> String {
        let view = self.shared.view.load();
        let known = view.as_ref().and_then(|view| view.node(node));
        known.map_or_else(|| node.to_string(), |known| known.name.clone())
    }

    /// The latest time of versions that this node knows of.
    #[must_use]
    pub fn hybrid_time(&self, now: UnixMillis) -> Hlc {
        self.shared.store.hybrid_time(now)
    }

    /// The namespace of this name. Takes no lock; look it up for each request.
    ///
    /// # Errors
    /// [`NodeError::NoSuchNamespace`]; [`NodeError::NoView`] where there may be one by now, and this node has not heard.
    pub fn namespace(&self, name: &str) -> Result<Arc<Namespace>, NodeError> {
        self.in_namespace(name, Arc::clone)
    }

    /// What `work` makes of the namespace of this name. All threads count who holds a namespace in one place, and
    /// wait for each other there: what is done at once need not hold it.
    ///
    /// # Errors
    /// As [`Node::namespace`]; then nothing was done.
    pub fn in_namespace<T>(
        &self,
        name: &str,
        work: impl FnOnce(&Arc<Namespace>) -> T,
    ) -> Result<T, NodeError> {
        let done = self.shared.catalog.with(name, work);
        match done {
            Err(NodeError::NoSuchNamespace { .. }) if !self.knows_its_cluster() => {
                Err(NodeError::NoView)
            }
            done => done,
        }
    }

    /// A page of the namespaces, by name: up to `limit`, behind the page that gave out `cursor`.
    ///
    /// # Errors
    /// [`NodeError::InvalidLimit`], [`NodeError::InvalidCursor`]; [`NodeError::NoView`] where there may be others by now.
    pub fn namespaces(
        &self,
        limit: usize,
        cursor: Option<&str>,
    ) -> Result<NamespacePage, NodeError> {
        let Shared {
            catalog,
            identity,
            limits,
            ..
        } = &*self.shared;
        limits.check_page(limit)?;
        if !self.knows_its_cluster() {
            return Err(NodeError::NoView);
        }
        let last = cursor
            .map(|cursor| Position::decode(cursor, &identity.secret, NO_NAMESPACE, 0))
            .transpose()?;
        let last = last.map(|at| String::from_utf8_lossy(&at.last).into_owned());
        let (namespaces, more) = catalog.page(last.as_deref(), limit);
        let cursor = namespaces.last().filter(|_| more).map(|last| {
            let at = Position {
                namespace: NO_NAMESPACE,
                range: 0,
                warm: 0,
                last: last.name().into(),
            };
            at.encode(&identity.secret)
        });
        Ok(NamespacePage { namespaces, cursor })
    }

    /// Makes a namespace, durable on return. Waits for the disk.
    ///
    /// # Errors
    /// [`NodeError::InvalidNamespaceName`], [`NodeError::NamespaceExists`],
    /// [`NodeError::UnsupportedPolicy`], [`NodeError::TooManyNamespaces`], or as a write.
    pub fn create_namespace(
        &self,
        name: &str,
        policy: Policy,
    ) -> Result<Arc<Namespace>, NodeError> {
        let Shared {
            catalog,
            store,
            limits,
            ..
        } = &*self.shared;
        catalog.create(store, name, policy.settled(), limits.namespaces_max)
    }

    /// Changes a namespace's policy, durable on return. Waits for the disk.
    ///
    /// # Errors
    /// [`NodeError::NoSuchNamespace`], [`NodeError::UnsupportedPolicy`], or as a write.
    pub fn update_namespace(
        &self,
        name: &str,
        change: &PolicyChange,
    ) -> Result<Arc<Namespace>, NodeError> {
        let Shared { catalog, store, .. } = &*self.shared;
        catalog.update(store, name, change)
    }

    /// Drops a namespace with all its keys, durable on return. Waits for the disk.
    ///
    /// # Errors
    /// [`NodeError::NoSuchNamespace`], [`NodeError::DefaultNamespace`], or as a write. If its outcome
    /// is unknown, the namespace stays listed and answers [`NodeError::NamespaceInDoubt`] until the
    /// node comes up again; after any other error it is as it was.
    pub fn drop_namespace(&self, name: &str) -> Result<(), NodeError> {
        let Shared { catalog, store, .. } = &*self.shared;
        catalog.drop(store, name)
    }

    /// Lets go of what was kept for clients that did not come back, and too long for other nodes, measures namespaces
    /// that may hold so many bytes only, and writes memtables out once the node rests. Call it about once a second; it
    /// may wait for the disk.
    pub fn sweep(&self, now: UnixMillis) {
        let Shared { catalog, store, .. } = &*self.shared;
        self.shared.parked.sweep(now);
        if let Err(error) = self.shared.hints.expire(now) {
            tracing::warn!(%error, "hints that are too old cannot be dropped");
        }
        let counts = self.statistics();
        let writes = counts.keys_put + counts.keys_deleted;
        let time = self.shared.clock.monotonic();
        if self.shared.rest.begins(writes, time) {
            store.write_out();
            (self.shared.on_rest)();
        }
        let mut limited = catalog.list();
        limited.iter().for_each(|one| one.share.measure(time));
        limited.retain(|namespace| namespace.policy().bytes_max.is_some());
        store.write_out_for_room(&limited, time);
        if !limited.is_empty() {
            store.measure(&limited);
        }
    }

    /// Gives namespaces room that are at their quota of bytes, by merging their tables where that is due. It may take
    /// long, and is to be called now and then by a thread that has nothing else to do.
    pub fn make_room(&self) {
        let Shared { catalog, store, .. } = &*self.shared;
        for namespace in catalog.list() {
            let limit = namespace.policy().bytes_max.unwrap_or(u64::MAX);
            let bytes = &namespace.bytes;
            // What is in memory is written out first, and may make room by that.
            if bytes.bytes() < limit || bytes.is_guessed() {
                continue;
            }
            let (written, now) = (bytes.written(), self.shared.clock.monotonic());
            // On a full disk the engine merges by itself, as far as that fits.
            if !bytes.is_merging_due(limit, now) || store.db().is_disk_full() {
                continue;
            }
            match store.compact(&namespace) {
                true => bytes.merged(written, now),
                false => bytes.merging_failed(self.shared.clock.monotonic()),
            }
        }
    }

    /// How long a polite writer waits before its next write, while background work is behind.
    #[must_use]
    pub fn write_delay(&self) -> Option<Duration> {
        self.shared.store.db().write_delay()
    }

    /// Counts since the node came up.
    #[must_use]
    pub fn statistics(&self) -> NodeStatistics {
        let (parked_scans, parked_scans_len) = self.shared.parked.usage();
        NodeStatistics {
            parked_scans,
            parked_scans_len,
            writes_discarded: self.shared.store.discarded.get(),
            ..self.shared.counters.read()
        }
    }

    /// Requests that it has coordinated and that did not get enough replicas, by the names of operation and reason.
    #[must_use]
    pub fn quorum_failures(&self) -> BTreeMap<(&'static str, &'static str), u64> {
        self.shared.counters.quorum_failures.get()
    }

    /// Bytes of keys and values at which a page ends; and the values of a batch, whose further gets are
    /// left unprocessed. The last value may go beyond.
    #[must_use]
    pub fn page_len_max(&self) -> usize {
        self.shared.limits.page_len_max
    }

    /// Bytes of keys and values that it holds, roughly: what is replaced or deleted counts until it is merged away.
    #[must_use]
    pub fn data_len(&self) -> u64 {
        let keyspaces = self.engine().statistics().keyspaces;
        let data = keyspaces.iter().filter(|keyspace| keyspace.name == DATA);
        data.map(|data| {
            let tables = data.levels.iter().map(|level| level.bytes);
            tables.sum::<u64>() + data.value_log_bytes + data.memtable_bytes as u64
        })
        .sum()
    }

    /// The engine below, for its statistics, checkpoints and the like.
    #[must_use]
    pub fn engine(&self) -> &Db {
        self.shared.store.db()
    }

    /// Makes every acknowledged write durable and closes the engine. Requests fail from then on.
    ///
    /// # Errors
    /// As a synced write.
    pub fn close(self) -> Result<(), NodeError> {
        self.shared.parked.clear();
        let (db, system) = (self.shared.store.db(), self.shared.store.system());
        if Starts::are_there(system).map_err(NodeError::from)? {
            self.shared.disk_marks.rest(db, system)?;
        }
        Ok(db.clone().close()?)
    }
}

impl Shared {
    /// Who may count in a partition, and as which incarnation.
    pub(crate) fn actors(
        &self,
        partition: PartitionId,
    ) -> Result<Vec<(NodeId, Incarnation)>, NodeError> {
        let Some(view) = &*self.view.load() else {
            let own = self
                .store
                .stint(partition)
                .incarnation
                .filter(|_| self.is_alone());
            return Ok(vec![(self.identity.node, own.ok_or(NodeError::NoView)?)]);
        };
        let replicas = view.replicas(partition);
        let (whole, rebuilding) = (replicas.minters(), replicas.rebuilding());
        let owners = whole.as_slice().iter().chain(rebuilding.as_slice());
        let actor = |&node| Some((node, view.incarnation(partition, node)?));
        Ok(owners.filter_map(actor).collect())
    }

    /// Whether this node is the only replica of everything.
    pub(crate) fn is_alone(&self) -> bool {
        self.is_alone.load(Acquire)
    }

    /// Whether this node is the only replica of a partition, current or pending.
    pub(crate) fn is_alone_with(&self, partition: PartitionId) -> bool {
        let is_alone = |view: &View| view.replicas(partition).nodes() == [self.identity.node];
        self.is_alone() || self.view.load().as_deref().is_some_and(is_alone)
    }
}

/// What `node` is to a partition.
fn stint(view: &View, partition: PartitionId, node: NodeId) -> Stint {
    let replicas = view.replicas(partition);
    Stint {
        epoch: replicas.epoch(),
        incarnation: view.incarnation(partition, node),
        is_whole: replicas.minters().as_slice().contains(&node),
        is_alone: replicas.nodes() == [node],
    }
}

/// Says what opening found; the engine has told of a torn log.
fn tell(report: &OpenReport) {
    for damage in &report.healed {
        tracing::warn!(%damage, "damage was put right, and nothing is lost");
    }
    if report.replayed > 0 {
        tracing::info!(changes = report.replayed, "the log was replayed");
    }
}

/// Looks before anything is made, so that a store of something else stays as it is.
fn check_keyspaces(db: &Db, path: &Path) -> Result<(), OpenError> {
    let ours = |name: &String| [SYSTEM, DATA, HINTS].contains(&&**name);
    if db.keyspaces().iter().all(ours) {
        return Ok(());
    }
    Err(OpenError::NotANode {
        path: path.to_owned(),
    })
}

fn open_keyspace(db: &Db, name: &str, options: KeyspaceOptions) -> Result<Keyspace, OpenError> {
    match db.keyspace(name) {
        Err(Error::NoSuchKeyspace { .. }) => Ok(db.create_keyspace(name, options)?),
        other => Ok(other?),
    }
}

/// The identity is written last, in one batch with the catalog: a store without one was being made
/// when its node stopped, and must be empty.
fn load_or_make(
    db: &Db,
    system: &Keyspace,
    data: &Keyspace,
    config: &NodeConfig,
) -> Result<Identity, OpenError> {
    let path: &Path = &config.engine.path;
    if let Some(identity) = Identity::load(system, path)? {
        return Ok(identity);
    }
    if !is_empty(system)? || !is_empty(data)? {
        return Err(OpenError::NotANode {
            path: path.to_owned(),
        });
    }
    let identity = Identity::draw(config);
    let mut batch = Batch::new();
    identity.store(system, &mut batch)?;
    if let Some((welcome, start)) = config.joins.iter().find_map(|joins| joins.welcome.as_ref()) {
        welcome.store(system, &mut batch)?;
        Starts::put_first(db, system, &mut batch, *start, welcome.generation)?;
    }
    Catalog::store_first(system, &mut batch)?;
    db.write(&batch, Durability::Synced)?;
    Ok(identity)
}

fn is_empty(keyspace: &Keyspace) -> Result<bool, OpenError> {
    use std::ops::Bound::Unbounded;
    let mut iter = keyspace.range(
        (Unbounded, Unbounded),
        &ringwood_lsm::ReadOptions::default(),
    )?;
    iter.seek_to_first()?;
    Ok(!iter.valid())
}
