//! The interfaces through which large values reach the cluster, and the requests that they share.

use std::fmt::Display;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ringwood_protocol::Time;
use ringwood_protocol::quorum::Level;
use ringwood_strong::client;
use ringwood_types::{NodeId, Version};
use ringwood_wire::Encoded;

use super::probe::{UploadProbe, UploadReport};
use crate::dispatch::Execution;
use crate::error::NodeError;
use crate::namespace::Namespace;
use crate::node::Node;
use crate::request::{BatchItem, Consistency, KeyReply, Put, Reply, Request};
use crate::storage::Entry;
use crate::storage::large::{RecordKind, UploadId, UploadRecord};

/// The lowest level at which chunks and upload records are written and deleted.
///
/// A quorum read in any region intersects it, so all reads here are local. A manifest is shipped
/// like any value, and finds its chunks in whichever region it reaches.
pub(super) const WRITE_LEVEL: Level = Level::EachQuorum;

/// The pauses between the attempts of a request that is safe to repeat.
const RETRY_PAUSES: [Duration; 3] = [
    Duration::from_millis(50),
    Duration::from_millis(400),
    Duration::from_secs(2),
];
/// A write waits out a stall with this many pauses, which amount to 30 seconds.
const STALL_PAUSES: u32 = 120;
const STALL_PAUSE: Duration = Duration::from_millis(250);

/// The cluster, as seen from the node that uploads or downloads a large value.
pub trait LargeIo: Sync {
    /// The error of a request.
    type Error: From<NodeError> + Display + Send;

    /// Returns the node that coordinates the requests.
    fn node(&self) -> &Node;

    /// Completes a request that the node has started. Each call needs a deadline of its own.
    fn complete(&self, step: Execution) -> impl Future<Output = Result<Reply, Self::Error>> + Send;

    /// Returns whether a request that failed with `error` should be sent again.
    fn is_transient(error: &Self::Error) -> bool;

    /// Returns whether a write failed with `error` only because an engine is behind.
    fn is_stall(_error: &Self::Error) -> bool {
        false
    }

    /// Waits for `duration`.
    fn sleep(&self, duration: Duration) -> impl Future<Output = ()> + Send;
}

/// The further services that the [`Reclaimer`](super::Reclaimer) needs.
pub trait ReclaimIo: LargeIo {
    /// Returns the monotonic time.
    fn now(&self) -> Time;

    /// Runs a request on a strong namespace.
    fn strong(
        &self,
        namespace: &Arc<Namespace>,
        request: client::Request,
    ) -> impl Future<Output = Result<client::Response, Self::Error>> + Send;

    /// Passes `probe` to [`Node::answer_upload_probe`] on another node. Returns `None` if no answer
    /// arrives in time.
    fn probe(
        &self,
        to: NodeId,
        probe: UploadProbe,
    ) -> impl Future<Output = Option<UploadReport>> + Send;

    /// Runs `work` on a thread that may wait for the disk.
    fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Node) -> Result<T, NodeError> + Send + 'static,
    ) -> impl Future<Output = Result<T, Self::Error>> + Send;

    /// Returns whether a backup may be running. It could still read a value that was replaced.
    fn is_backup_running(&self) -> impl Future<Output = bool> + Send;
}

/// Repeats `attempt` a few times while it fails with a transient error. It also waits out a write stall,
/// because a client cannot resume an upload.
pub(super) async fn retry<I: LargeIo, T, F>(io: &I, attempt: impl Fn() -> F) -> Result<T, I::Error>
where
    F: Future<Output = Result<T, I::Error>>,
{
    let (mut stalls, mut failures) = (0, 0);
    loop {
        let pause = match attempt().await {
            Err(error) if I::is_stall(&error) && stalls < STALL_PAUSES => {
                stalls += 1;
                STALL_PAUSE
            }
            Err(error) if I::is_transient(&error) && failures < RETRY_PAUSES.len() => {
                failures += 1;
                RETRY_PAUSES[failures - 1]
            }
            result => return result,
        };
        io.sleep(pause).await;
    }
}

/// Strict requests to one chunk namespace.
pub(super) struct Chunks<'a, I> {
    io: &'a I,
    namespace: Arc<Namespace>,
}

impl<'a, I: LargeIo> Chunks<'a, I> {
    /// Returns access to the chunk namespace of `owner`.
    pub(super) fn of(io: &'a I, owner: &Namespace) -> Result<Self, NodeError> {
        let namespace = owner.chunks().ok_or(NodeError::NamespacesExhausted)?;
        let namespace = Arc::clone(namespace);
        Ok(Self { io, namespace })
    }

    pub(super) fn namespace(&self) -> &Arc<Namespace> {
        &self.namespace
    }

    pub(super) async fn put(&self, put: Put, level: Level) -> Result<(), I::Error> {
        let request = Request::Put {
            namespace: Arc::clone(&self.namespace),
            put,
            durability: None,
        };
        self.execute(Level::Quorum, level, request).await.map(drop)
    }

    pub(super) async fn get(&self, key: Bytes, level: Level) -> Result<Option<Entry>, I::Error> {
        let namespace = Arc::clone(&self.namespace);
        let request = Request::Get { namespace, key };
        match self.execute(level, WRITE_LEVEL, request).await? {
            Reply::Key(KeyReply::Entry(entry)) => Ok(Some(entry)),
            Reply::Key(KeyReply::Missing { .. }) => Ok(None),
            _ => unreachable!("a last-write-wins key has one value or none"),
        }
    }

    /// Deletes keys, with one batch if possible.
    pub(super) async fn delete_all(&self, keys: &[Bytes]) -> Result<(), I::Error> {
        let delete = |key| BatchItem::Delete { key, context: None };
        let request = Request::Batch {
            namespace: Arc::clone(&self.namespace),
            items: keys.iter().cloned().map(delete).collect(),
            durability: None,
        };
        let Reply::Batch(results) = self.execute(Level::Quorum, WRITE_LEVEL, request).await? else {
            unreachable!("a batch has one result per item");
        };
        // A key with a future timestamp can only be deleted alone (`ahead-2`).
        for (key, result) in keys.iter().zip(results) {
            if result.is_err() {
                self.delete(key.clone()).await?;
            }
        }
        Ok(())
    }

    pub(super) async fn put_record(
        &self,
        (kind, upload): (RecordKind, UploadId),
        record: &UploadRecord,
        level: Level,
    ) -> Result<(), I::Error> {
        let put = Put {
            key: kind.key(upload),
            value: record.to_vec().into(),
            ..Put::default()
        };
        self.put(put, level).await
    }

    /// Reads an upload record from a quorum of the local region.
    pub(super) async fn record(
        &self,
        kind: RecordKind,
        upload: UploadId,
    ) -> Result<Option<UploadRecord>, I::Error> {
        let entry = self.get(kind.key(upload), Level::Quorum).await?;
        let record = entry.map(|entry| UploadRecord::decode(entry.value()));
        Ok((record.transpose()).map_err(|_| NodeError::DamagedLargeValue { chunk: None })?)
    }

    /// Deletes a key, and returns the version of the tombstone.
    pub(super) async fn delete(&self, key: Bytes) -> Result<Version, I::Error> {
        let request = Request::Delete {
            namespace: Arc::clone(&self.namespace),
            key,
            context: None,
            durability: None,
        };
        match self.execute(Level::Quorum, WRITE_LEVEL, request).await? {
            Reply::Key(KeyReply::Deleted { version, .. }) => Ok(version),
            _ => unreachable!("a delete returns its tombstone"),
        }
    }

    async fn execute(
        &self,
        read: Level,
        write: Level,
        request: Request,
    ) -> Result<Reply, I::Error> {
        let (node, sloppy) = (self.io.node(), Some(false));
        let consistency = Consistency {
            read,
            write,
            sloppy,
        };
        let step = node.execute(node.now(), consistency, request);
        self.io.complete(step).await
    }
}
