//! Uploads of large values: checks the write, stores the chunks as they arrive, and then writes the
//! manifest.
//!
//! Everything that can be checked is checked before the first byte is read, so that a client which
//! waits for `100 Continue` sends nothing in vain. The conditions of a strong write are checked
//! again with the manifest, and only that check counts.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use ring::digest;
use ringwood_api::error::{Code, Outcome};
use ringwood_node::large::{self, Sealed, UploadOptions};
use ringwood_node::{Namespace, Put};
use ringwood_protocol::scheduling::Work;
use ringwood_strong::model::{Check, LeaseId};
use ringwood_types::NamespaceId;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::{Large, Steps, WINDOW, memory_exhausted, task_failed};
use crate::admission::{ChunkMemory, ChunkReservation};
use crate::context::RequestContext;
use crate::data::{Applied, Strong, StrongWrite, WriteOptions, Written};
use crate::error::{Result, ServiceError};

/// The size of a chunk beside the short requests of another namespace. A chunk is one log write,
/// and those requests wait for it.
const SMALL_CHUNK_LEN: usize = 256 << 10;
/// How long an upload waits out a write stall for its memory or its manifest.
const STALL_PATIENCE: Duration = Duration::from_secs(30);
const STALL_PAUSE: Duration = Duration::from_millis(100);

/// The bytes of a value as they arrive from a client.
pub trait ValueSource: Send {
    /// Returns the next bytes, or `None` after the last ones. Fails if the value is cut short or
    /// arrives too slowly.
    fn next(&mut self) -> impl Future<Output = Result<Option<Bytes>>> + Send;
}

/// A put without its value.
#[derive(Clone, Debug)]
pub struct Upload {
    /// The size of the value in bytes, if the client has announced it.
    pub(crate) len: Option<u64>,
    pub(crate) put: Put,
    pub(crate) write: StrongWrite,
    pub(crate) lease: Option<LeaseId>,
    pub(crate) checks: Vec<Check>,
}

impl Large<'_> {
    /// Stores the bytes of `source` under the key of `upload`. `authorize` is called before each
    /// chunk and before the manifest, because an upload can outlast its token.
    ///
    /// # Errors
    /// Those of a put and of `source`, or
    /// `OVERLOADED` if `memory` stays used up. The key keeps its value unless the outcome says
    /// otherwise.
    pub async fn upload(
        self,
        context: &RequestContext<'_>,
        namespace: &Arc<Namespace>,
        upload: Upload,
        (source, memory): (&mut impl ValueSource, ChunkMemory<'_>),
        authorize: impl Fn() -> Result<()>,
    ) -> Result<Applied> {
        let steps = Steps::new(self, &context.deadline);
        let authorize = || match context.deadline.spans_pause() {
            true => Err(crate::threads::pauses::refusal()),
            false => authorize(),
        };
        let mut cutter = Cutter {
            source,
            pending: Bytes::new(),
            received: 0,
            has_ended: false,
            digest: (upload.write.idempotency_key.is_some())
                .then(|| digest::Context::new(&digest::SHA256)),
        };
        let stored = async {
            let chunks = self.begin(context, namespace, &upload, &steps).await?;
            let check = |received: u64| {
                check_announced(upload.len.filter(|&len| received > len), received)?;
                self.check_len(namespace, received)
                    .and_then(|()| authorize())
            };
            let chunks = cutter
                .store((chunks, namespace.id()), &steps, memory, check)
                .await?;
            check_announced(upload.len, cutter.received)?;
            let sealed = chunks.seal(&steps).await?;
            authorize().map(|()| sealed)
        };
        // INVARIANT large-value-2: a chunk's own outcome says nothing about the key.
        let sealed = stored.await;
        let sealed = sealed.map_err(|error| error.with_outcome(Outcome::NotApplied))?;
        let context = RequestContext {
            deadline: steps.write_deadline().await,
            ..*context
        };
        let digest = (cutter.digest).map(|digest| Bytes::from_owner(digest.finish()));
        self.commit(&context, namespace, upload, &sealed, digest)
            .await
    }

    /// Checks the size, the options and the conditions of a write, and starts its upload.
    async fn begin(
        self,
        context: &RequestContext<'_>,
        namespace: &Arc<Namespace>,
        upload: &Upload,
        steps: &Steps,
    ) -> Result<large::Upload> {
        let least = self.value_len_max(namespace) as u64 + 1;
        self.check_len(namespace, upload.len.unwrap_or(least))?;
        let namespace = &if namespace.policy().is_strong() {
            let strong = Strong::new(self.backend, self.waiters, namespace)?;
            let conditions = (upload.lease, &upload.checks[..]);
            (strong.check_upload(context, &upload.put, conditions, &upload.write)).await?
        } else {
            Arc::clone(namespace)
        };
        let consistency = upload.write.options.consistency;
        let options = UploadOptions {
            level: consistency.for_read(namespace.policy()).write,
            len: upload.len,
            chunk_len: match self.backend.scheduler().has_neighbour(namespace.id()) {
                true => SMALL_CHUNK_LEN,
                false => large::CHUNK_LEN,
            },
            ..UploadOptions::default()
        };
        large::Upload::begin(steps, namespace, upload.put.clone(), options).await
    }

    /// Writes the manifest. `digest` identifies the content of a write with an idempotency key.
    async fn commit(
        self,
        context: &RequestContext<'_>,
        namespace: &Arc<Namespace>,
        upload: Upload,
        sealed: &Sealed,
        digest: Option<Bytes>,
    ) -> Result<Applied> {
        let Upload {
            mut put,
            write,
            lease,
            checks,
            ..
        } = upload;
        if !namespace.policy().is_strong() {
            let WriteOptions {
                consistency,
                durability,
            } = write.options;
            let until = Instant::now() + STALL_PATIENCE;
            loop {
                let step = sealed.put(consistency.for_read(namespace.policy()), durability);
                match self
                    .backend
                    .complete(step, &context.deadline.restarted())
                    .await
                {
                    Err(error)
                        if error.is_stall
                            && error.outcome() == Outcome::NotApplied
                            && Instant::now() < until => {}
                    reply => {
                        let written = Written::from_reply(reply?)?;
                        ServiceError::check_unsealed(namespace)?;
                        return Ok(Applied::Eventual(written));
                    }
                }
                sleep(STALL_PAUSE).await;
            }
        }
        put.value = digest.unwrap_or_default();
        let strong = Strong::new(self.backend, self.waiters, sealed.namespace())?;
        let done = strong.commit_upload(context, sealed, put, (lease, &checks), write);
        done.await.map(Applied::Strong)
    }
}

/// Fails if a value of `received` bytes does not have the size that the client has `announced`.
fn check_announced(announced: Option<u64>, received: u64) -> Result<()> {
    let Some(len) = announced.filter(|&len| len != received) else {
        return Ok(());
    };
    let detail = format!("{received} bytes have arrived of a value that was announced with {len}");
    Err(ServiceError::new(Code::BodyIncomplete, detail))
}

/// Waits for the memory of a chunk. The wait exceeds `patience` only while a write stall keeps other
/// chunks from releasing theirs.
async fn reserve_chunk(
    steps: &Steps,
    memory: ChunkMemory<'_>,
    len: usize,
    patience: Duration,
) -> Result<ChunkReservation> {
    let (backend, until) = (&steps.backend, Instant::now() + STALL_PATIENCE);
    loop {
        let stalls = backend.admission.upload_stalls.load(Relaxed);
        if let Some(reserved) = memory.take(len, Instant::now() + patience).await {
            return Ok(reserved);
        }
        let has_stalled = backend.admission.upload_stalls.load(Relaxed) != stalls
            || backend.node.write_delay().is_some();
        if !has_stalled || Instant::now() >= until {
            return Err(memory_exhausted());
        }
    }
}

/// Cuts the bytes of a source into chunks.
struct Cutter<'s, S> {
    source: &'s mut S,
    /// Bytes that have arrived and are in no chunk yet.
    pending: Bytes,
    received: u64,
    has_ended: bool,
    digest: Option<digest::Context>,
}

impl<S: ValueSource> Cutter<'_, S> {
    /// Stores all chunks, and returns once they are durable. `check` sees the size so far before
    /// each chunk is written.
    async fn store(
        &mut self,
        (chunks, namespace): (large::Upload, NamespaceId),
        steps: &Steps,
        memory: ChunkMemory<'_>,
        check: impl Fn(u64) -> Result<()>,
    ) -> Result<large::Upload> {
        let (chunk_len, chunks) = (chunks.chunk_len(), Arc::new(chunks));
        // A write that is in flight runs to its end, even if the upload is dropped.
        let (mut writes, mut index) = (VecDeque::<JoinHandle<Result<()>>>::new(), 0);
        // A new upload gives up sooner than one that has made progress.
        let mut patience = steps.timeout / 2;
        while self.has_more().await? {
            let reserved = reserve_chunk(steps, memory, chunk_len, patience).await?;
            let chunk = self.cut(chunk_len).await?;
            check(self.received)?;
            while (writes.len() >= WINDOW || writes.front().is_some_and(JoinHandle::is_finished))
                && let Some(write) = writes.pop_front()
            {
                write.await.map_err(task_failed)??;
            }
            let (steps_of_chunk, chunks) = (steps.clone(), Arc::clone(&chunks));
            writes.push_back(tokio::spawn(async move {
                let _reserved = reserved;
                steps_of_chunk.write_deadline().await;
                let work = Work::request(namespace, 1, chunk_len);
                let _permit = steps_of_chunk.backend.scheduler().slice(work).await;
                let write = chunks.write_chunk(&steps_of_chunk, index, chunk);
                steps_of_chunk
                    .backend
                    .admission
                    .write_chunk(namespace.into(), write)
                    .await
            }));
            (index, patience) = (index + 1, steps.timeout);
        }
        for write in writes {
            write.await.map_err(task_failed)??;
        }
        Arc::into_inner(chunks).ok_or_else(ServiceError::unexpected_reply)
    }

    /// Waits until there are pending bytes, or the value ends.
    async fn has_more(&mut self) -> Result<bool> {
        while self.pending.is_empty() && !self.has_ended {
            let data = self.source.next().await?;
            self.has_ended = data.is_none();
            let data = data.unwrap_or_default();
            self.received += data.len() as u64;
            self.digest
                .iter_mut()
                .for_each(|digest| digest.update(&data));
            self.pending = data;
        }
        Ok(!self.pending.is_empty())
    }

    /// Returns the next `len` bytes, or the rest of the value if it is shorter.
    async fn cut(&mut self, len: usize) -> Result<Bytes> {
        let mut chunk = BytesMut::with_capacity(len);
        while chunk.len() < len && self.has_more().await? {
            let taken = self.pending.len().min(len - chunk.len());
            chunk.extend_from_slice(&self.pending.split_to(taken));
        }
        Ok(chunk.freeze())
    }
}
