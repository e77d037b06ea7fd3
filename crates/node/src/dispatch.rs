//! The entry point for client requests: chooses an execution path once per request.
//!
//! After the rate limit, [`Path::choose`] sends the request to `local` (this node is the only
//! replica) or to `eventual` (a quorum of replicas). Each path handles every operation. A
//! strong namespace has requests of its own, which enter through `strong`.
//!
//! Dispatch never waits. It does the work that memory allows on the caller's thread and returns an
//! [`Execution`] that tells the caller how to complete the request: await a durable write, read
//! blocks from the disk, or drive a coordinator.

pub(crate) mod coalesce;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ringwood_env::UnixMillis;
use ringwood_lsm::{Fetch, ReadTier};
use ringwood_protocol::quorum::Level;
use ringwood_types::PartitionId;
use ringwood_types::bytes::shared_copy;

use crate::error::NodeError;
use crate::eventual::coordinator::{
    PreparedBatch, PreparedChanges, PreparedKeyOp, PreparedScan, sole_replica,
};
use crate::eventual::prepare::{self, Prepared};
use crate::local::{self, EarlierGets, PendingWrite, Progress};
use crate::namespace::Namespace;
use crate::node::hot_cache::CacheMiss;
use crate::node::traffic::Access;
use crate::node::{Node, NodeInner};
use crate::request::changes::{ChangeHold, ChangeQuery, Position};
use crate::request::limits::check_key;
use crate::request::{BatchItem, Consistency, ExecutionContext, Reply, Request, Scan};
use crate::validate::{ValidatedScan, Validator};

impl Node {
    /// Starts a request. Never waits for the disk or the network.
    ///
    /// `now` is [`Node::now`], read once for this request or for all requests that arrived with it.
    pub fn execute(
        &self,
        now: UnixMillis,
        consistency: Consistency,
        request: Request,
    ) -> Execution {
        if let Request::Get { namespace, key } | Request::Head { namespace, key } = &request {
            return self.get(consistency, namespace, key);
        }
        let namespace = request.namespace();
        if let Err(error) = namespace.check_writable()
            && request.is_write()
        {
            return Execution::Reply(Err(error));
        }
        if let Err(error) = admit(&self.shared, namespace, request.cost()) {
            return Execution::Reply(Err(error));
        }
        self.observe(&request);
        let cx = ExecutionContext {
            consistency,
            now,
            tier: ReadTier::Memory,
        };
        Path::choose(&self.shared, namespace, request.key()).execute(self, request, cx, None)
    }

    /// Starts a [`Request::Get`]. The key is not copied if this node can answer from memory.
    pub fn get(
        &self,
        consistency: Consistency,
        namespace: &Arc<Namespace>,
        key: &[u8],
    ) -> Execution {
        let shared = &*self.shared;
        if let Err(error) = admit(shared, namespace, 1) {
            return Execution::Reply(Err(error));
        }
        self.observe_key(namespace, key, Access::Read);
        let tier = ReadTier::Memory;
        let get = || local::get(shared, namespace, key, consistency, tier);
        let mut fetch = Fetch::default();
        match Path::choose(shared, namespace, Some(key)) {
            Path::Standalone => match fetch.attempt(get) {
                Err(error) if error.would_block() => {
                    let request = Request::Get {
                        namespace: Arc::clone(namespace),
                        key: Bytes::copy_from_slice(key),
                    };
                    // A get does not use the request time, so the clock is not read.
                    let cx = ExecutionContext {
                        consistency,
                        now: 0,
                        tier,
                    };
                    Execution::blocking(
                        self,
                        request,
                        cx,
                        ReadSoFar {
                            fetch,
                            gets: EarlierGets::new(),
                        },
                    )
                }
                reply => Execution::Reply(reply),
            },
            Path::Eventual => {
                let (namespace, key) = (Arc::clone(namespace), shared_copy(key));
                Execution::prepared(self, prepare::get(self, namespace, key, consistency))
            }
        }
    }

    /// Like [`Node::get`], but may return the result of a read at the same level that began on this
    /// node less than `max_stale` ago. Pass a [`CacheMiss`] to [`Node::fill_cache`] with the reply.
    pub fn get_stale(
        &self,
        consistency: Consistency,
        namespace: &Arc<Namespace>,
        key: &[u8],
        max_stale: Duration,
    ) -> (Execution, Option<CacheMiss>) {
        // A cached read passes all checks of an ordinary one, including the rate limit and whether
        // the namespace still exists. Nothing is sent before the caller starts the coordinator.
        let step = self.get(consistency, namespace, key);
        if !matches!(step, Execution::ReplicatedKey(_)) {
            return (step, None);
        }
        match self.read_cache(namespace, key, consistency.read, max_stale) {
            Ok(reply) => (Execution::Reply(Ok(Reply::Key(reply))), None),
            Err(miss) => (step, Some(miss)),
        }
    }

    /// Starts a scan of the keys that a namespace has in one partition. The reply is
    /// [`Reply::Page`]. Backups use this, so it is exempt from the namespace's rate limit.
    ///
    /// # Errors
    /// Fails if the namespace has been dropped, the scan is invalid, or the node has no view.
    ///
    /// # Panics
    /// The coordinator panics if the ring has no such partition.
    pub fn scan_partition(
        &self,
        level: Level,
        namespace: &Arc<Namespace>,
        partition: PartitionId,
        scan: Scan,
    ) -> Result<Execution, NodeError> {
        let scan = self.prepare_backup_scan(level, namespace, scan)?;
        Ok(Execution::ReplicatedScan(Box::new(scan.only(partition))))
    }

    /// Like [`Node::scan_partition`], for the whole namespace.
    ///
    /// # Errors
    /// As [`Node::scan_partition`].
    pub fn scan_all_partitions(
        &self,
        level: Level,
        namespace: &Arc<Namespace>,
        scan: Scan,
    ) -> Result<Execution, NodeError> {
        let scan = self.prepare_backup_scan(level, namespace, scan)?;
        Ok(Execution::ReplicatedScan(Box::new(scan)))
    }

    fn prepare_backup_scan(
        &self,
        level: Level,
        namespace: &Arc<Namespace>,
        scan: Scan,
    ) -> Result<PreparedScan, NodeError> {
        let validated = ValidatedScan::new(&self.shared, namespace, &scan)?;
        if !self.placement().is_known() {
            return Err(NodeError::NoView);
        }
        let namespace = Arc::clone(namespace);
        Ok(PreparedScan::new(
            self.clone(),
            namespace,
            (scan, validated),
            level,
            self.now(),
        ))
    }

    /// Starts to read the next page of an eventual namespace's [changes](crate::changes) since
    /// `position`. The reply is [`Reply::Changes`]. The read is exempt from the namespace's rate limit.
    ///
    /// ```
    /// use ringwood_node::changes::{ChangeQuery, ChangeRead, Position};
    /// use ringwood_node::{DEFAULT_NAMESPACE, Node, NodeConfig, Reply};
    ///
    /// # fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let directory = tempfile::tempdir()?;
    /// let node = Node::open(NodeConfig::new(directory.path()))?;
    /// let namespace = node.namespace(DEFAULT_NAMESPACE)?;
    /// let mut position = Position::beginning(node.identity().ring.partitions().iter());
    /// while position.is_copying() {
    ///     let reply = node.read_changes(&namespace, position, ChangeQuery::default())?.wait()?;
    ///     let Reply::Changes(read) = reply else { unreachable!() };
    ///     let ChangeRead::Page(page) = *read else { panic!("start again") };
    ///     page.changes.iter().for_each(|change| println!("{change:?}"));
    ///     position = page.position;
    /// }
    /// # node.close()?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Fails if the namespace is strong or has been dropped, if the prefix is longer than a key, if the
    /// node has no view, or if a member runs a release without this feature.
    pub fn read_changes(
        &self,
        namespace: &Arc<Namespace>,
        position: Position,
        query: ChangeQuery,
    ) -> Result<Execution, NodeError> {
        namespace.check_open()?;
        if namespace.policy().is_strong() {
            return Err(not_eventual(namespace));
        }
        if !query.prefix.is_empty() {
            check_key(&query.prefix)?;
        }
        if !self.placement().is_known() {
            return Err(NodeError::NoView);
        }
        Ok(Execution::ReplicatedChanges(Box::new(PreparedChanges {
            node: self.clone(),
            namespace: Arc::clone(namespace),
            position,
            query,
        })))
    }

    /// Replaces this node's hold on the deletes of eventual namespaces. `None` releases it. Never waits.
    ///
    /// Call this on every node, before the first position that needs the hold is read. The hold survives
    /// a restart.
    pub fn hold_changes(&self, hold: Option<ChangeHold>) {
        self.shared.store.retention.set_hold(hold);
    }

    /// Validates writes to multi-value keys without applying them.
    ///
    /// A batch applies its valid items even if others are invalid. Call this first to reject the
    /// whole batch instead.
    ///
    /// # Errors
    /// The error of the first invalid item.
    pub fn check_changes(
        &self,
        namespace: &Namespace,
        items: &[BatchItem],
    ) -> Result<(), NodeError> {
        let (validator, now) = (Validator::new(&self.shared, namespace), self.now());
        items
            .iter()
            .try_for_each(|item| validator.multi_value_item(item, now).map(drop))
    }
}

/// Charges a request to the rate limit of its namespace, which must not be strong.
#[inline]
fn admit(shared: &NodeInner, namespace: &Namespace, cost: u64) -> Result<(), NodeError> {
    match namespace.policy().is_strong() {
        true => Err(not_eventual(namespace)),
        false => Validator::new(shared, namespace).admit(cost),
    }
}

#[cold]
fn not_eventual(namespace: &Namespace) -> NodeError {
    NodeError::WrongNamespaceType {
        name: namespace.name().into(),
        reason: "is strong, and this request applies only to eventual namespaces",
    }
}

/// The implementation that executes a request.
#[derive(Clone, Copy, Debug)]
enum Path {
    /// This node is the only replica, and reads and writes its store directly.
    Standalone,
    /// A coordinator gathers a quorum of replicas.
    Eventual,
}

impl Path {
    /// Chooses the path for a request on one `key`, or on the whole namespace if there is none.
    fn choose(shared: &NodeInner, namespace: &Namespace, key: Option<&[u8]>) -> Self {
        // Multi-value keys have one implementation, which also runs with a single replica.
        // A sole replica that holds intents must leave tombstones until it has delivered them.
        if namespace.policy().conflicts.keeps_siblings() || !shared.hints.intents.is_empty() {
            return Self::Eventual;
        }
        let holds_alone = |key| shared.is_sole_replica(shared.store.partition(namespace, key));
        // Only a coordinator refuses doubtful keys.
        let has_doubts =
            || (shared.view.load().as_ref()).is_some_and(|view| !view.doubts().is_empty());
        match shared.is_standalone() || (key.is_some_and(holds_alone) && !has_doubts()) {
            true => Self::Standalone,
            false => Self::Eventual,
        }
    }

    /// `resumed` is `None` for the first attempt.
    fn execute(
        self,
        node: &Node,
        request: Request,
        cx: ExecutionContext,
        resumed: Option<ReadSoFar>,
    ) -> Execution {
        // A change of a TTL has one implementation, which also runs with a single replica.
        let path = match request {
            Request::Expire { .. } => Self::Eventual,
            _ => self,
        };
        let is_resumed = resumed.is_some();
        let mut read = resumed.unwrap_or_default();
        let attempt = || local::execute(&node.shared, &request, cx, &mut read.gets);
        match path {
            Self::Standalone => match read.fetch.attempt(attempt) {
                Progress::Done(reply) => Execution::Reply(reply),
                Progress::Pending(write) => Execution::Pending(write),
                Progress::NeedsDisk if is_resumed => {
                    Execution::Blocking(Blocking::new(node, request, cx, read))
                }
                Progress::NeedsDisk => Execution::blocking(node, request, cx, read),
                Progress::HasReplicas(write) => {
                    Execution::prepared(node, prepare::write(node, request, write, cx.consistency))
                }
            },
            Self::Eventual => Execution::prepared(node, prepare::request(node, request, cx)),
        }
    }
}

/// The state of a request after [`Node::execute`] returns. It tells the caller how to complete it.
#[derive(Debug)]
#[must_use = "the request is not answered yet"]
pub enum Execution {
    /// The request is complete.
    Reply(Result<Reply, NodeError>),
    /// The reply is ready once the write is durable.
    Pending(PendingWrite),
    /// The request needs the disk.
    Blocking(Blocking),
    /// A coordinator must run the operation on the replicas of one partition. Concurrent reads can
    /// share one through [`PreparedKeyOp::coalesce`].
    ReplicatedKey(Box<PreparedKeyOp>),
    /// A coordinator must read the page from the replicas of all partitions in the range.
    ReplicatedScan(Box<PreparedScan>),
    /// A coordinator must run the batch on the replicas of its keys.
    ReplicatedBatch(Box<PreparedBatch>),
    /// A coordinator must read a page of changes from the replicas.
    ReplicatedChanges(Box<PreparedChanges>),
}

impl Execution {
    /// Completes the request on this thread and returns its reply.
    ///
    /// # Errors
    /// The request's error, or [`NodeError::HasReplicas`] if it needs other nodes.
    pub fn wait(self) -> Result<Reply, NodeError> {
        match self {
            Self::Reply(reply) => reply,
            Self::Pending(write) => write.wait(),
            Self::Blocking(blocking) => blocking.run().wait(),
            Self::ReplicatedKey(op) => {
                sole_replica::wait(op.node().clone(), |now, until| op.begin(now, until))
            }
            Self::ReplicatedScan(scan) => {
                sole_replica::wait(scan.node().clone(), |now, until| scan.begin(now, until))
            }
            Self::ReplicatedChanges(read) => {
                sole_replica::wait(read.node.clone(), |now, until| read.begin(now, until))
            }
            Self::ReplicatedBatch(batch) => {
                sole_replica::wait(batch.node().clone(), |now, until| batch.begin(now, until))
            }
        }
    }

    fn prepared(node: &Node, prepared: Result<Prepared, NodeError>) -> Self {
        match prepared {
            Err(error) => Self::Reply(Err(error)),
            Ok(Prepared::Reply(reply)) => Self::Reply(Ok(reply)),
            Ok(Prepared::Key(op)) => Self::ReplicatedKey(op),
            Ok(Prepared::Scan(scan)) => Self::ReplicatedScan(scan),
            Ok(Prepared::Batch(batch)) => Self::ReplicatedBatch(batch),
            Ok(Prepared::NeedsDisk(request, cx)) => {
                Self::blocking(node, request, cx, ReadSoFar::default())
            }
        }
    }

    fn blocking(node: &Node, request: Request, cx: ExecutionContext, read: ReadSoFar) -> Self {
        // A scan always runs on a blocking thread, so it does not indicate a cache miss.
        if !matches!(request, Request::Scan { .. }) {
            node.shared.counters.requests_blocked.add(1);
        }
        Self::Blocking(Blocking::new(node, request, cx, read))
    }
}

/// A request that needs the disk, and has had no effect yet.
///
/// If it names its blocks in a [`fetch`](Self::fetch), the caller can read those and
/// [`resume`](Self::resume) it. In any case, the caller can [`run`](Self::run) it on a thread that may wait.
#[derive(Debug)]
#[must_use = "the request is not answered yet"]
pub struct Blocking {
    node: Node,
    request: Request,
    cx: ExecutionContext,
    /// The box keeps every [`Execution`] small.
    read: Box<ReadSoFar>,
}

/// The data that the attempts at a request have read.
#[derive(Debug, Default)]
struct ReadSoFar {
    fetch: Fetch,
    gets: EarlierGets,
}

impl Blocking {
    fn new(node: &Node, request: Request, cx: ExecutionContext, read: ReadSoFar) -> Self {
        debug_assert!(
            cx.tier == ReadTier::Memory,
            "a disk read never asks to block"
        );
        let node = node.clone();
        Self {
            node,
            request,
            cx,
            read: Box::new(read),
        }
    }

    /// Returns the reads with which the request can proceed, if there are any.
    pub fn fetch(&mut self) -> Option<&mut Fetch> {
        self.read.fetch.has_reads().then_some(&mut self.read.fetch)
    }

    /// Continues the request with the blocks that were read. Never waits.
    pub fn resume(self) -> Execution {
        self.continue_from(ReadTier::Memory)
    }

    /// Continues the request and waits for the disk if necessary. Never returns
    /// [`Execution::Blocking`].
    pub fn run(self) -> Execution {
        self.continue_from(ReadTier::Disk)
    }

    fn continue_from(self, tier: ReadTier) -> Execution {
        let Self {
            node,
            request,
            cx,
            read,
        } = self;
        let path = match &request {
            // Only the standalone path defers reads, and it also completes them.
            Request::Get { .. } | Request::Scan { .. } => Path::Standalone,
            // Replicas may have been added while a write waited.
            _ => Path::choose(&node.shared, request.namespace(), request.key()),
        };
        path.execute(&node, request, ExecutionContext { tier, ..cx }, Some(*read))
    }
}
