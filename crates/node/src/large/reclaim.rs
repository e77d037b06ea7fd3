//! Reclaims the chunks of replaced, deleted, expired and abandoned values.
//!
//! Replacing or deleting a large value changes only its manifest, so its chunks stay behind. The
//! reclaimer finds them through the *records* that each upload stores (see `upload`). An upload is
//! *committed* once it has a commit record. To *close* an upload is to delete its open record, and
//! also its chunks unless it is committed.
//!
//! Every node runs a [`Reclaimer`]. It finds work in three ways:
//!
//! - An upload that has ended on this node is closed at once.
//! - A *pass* reads the upload records of the partitions in which this node is the first healthy
//!   replica. It closes the uploads that no node is receiving, and has `references` decide whether
//!   a committed value is still in use. A pass reads no chunks.
//! - A rare `sweep` reads the chunks, to find those that arrived after their records were deleted.
//!
//! The reclaimer stores nothing, and it is safe for several nodes to work on one upload. A record is
//! deleted only after the chunks that it describes, so a later pass repeats interrupted work.

mod concurrent;
mod references;
mod sweep;

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use ringwood_protocol::Time;
use ringwood_protocol::quorum::Health;
use ringwood_types::{NodeId, PartitionId};
use ringwood_wire::Encoded;

use super::io::{Chunks, ReclaimIo};
use super::probe::{UploadProbe, UploadReport};
use crate::namespace::Namespace;
use crate::node::Node;
use crate::storage::large::{RECORD_PREFIX, RecordKind, UploadId, UploadRecord, chunk_key};

use references::{Check, Usage};
use sweep::Sweep;

/// How often the reclaimer looks for uploads that have ended on this node.
const TICK: Duration = Duration::from_secs(1);
/// The bytes of upload records that a pass reads at a time.
const PAGE_LEN: usize = 64 << 10;
/// The pause that each value in use adds before the next pass. It bounds the load of a store with
/// many large values to 200 lookups per second.
const PAUSE_PER_VALUE: Duration = Duration::from_millis(5);
/// The most chunks that one batch deletes.
const DELETES_PER_BATCH: usize = 64;
/// The most values whose check is in progress. Further ones wait for a later pass.
const CHECKS_MAX: usize = 1 << 16;

/// The timing of reclamation. None of these times affects its safety.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReclaimOptions {
    /// How long the chunks of a value stay after a pass has found it unused, so that running
    /// downloads can finish. An upload is closed once its node has not answered for the same time.
    pub delay: Duration,
    /// The least pause between two passes.
    pub pass_interval: Duration,
    /// The pause between two sweeps. The first one starts after 1/24 of it.
    pub sweep_interval: Duration,
}

impl ReclaimOptions {
    /// Returns the node's configured delay, with a pass at least every 10 seconds and a daily sweep.
    #[must_use]
    pub fn of(node: &Node) -> Self {
        let delay = node.shared.limits.chunk_reclaim_delay;
        Self {
            delay,
            pass_interval: delay.min(Duration::from_secs(10)),
            sweep_interval: Duration::from_secs(24 * 3600),
        }
    }
}

/// One node's reclamation of unused chunks.
#[derive(Debug)]
pub struct Reclaimer {
    options: ReclaimOptions,
    next_pass: Time,
    sweep: Sweep,
    /// The results of the previous pass.
    previous: Findings,
    /// The results of the running pass, which works on several partitions at a time.
    current: Mutex<Findings>,
}

/// The uploads that one pass could not finish.
#[derive(Debug, Default)]
struct Findings {
    /// The time since which the node of an upload has not answered.
    unanswered: BTreeMap<UploadId, Time>,
    checks: BTreeMap<UploadId, Check>,
    /// The number of values that are unused here, including those in `checks`.
    waiting: u64,
    in_use: u32,
    /// The nodes that have failed to answer in this pass, and are not asked again.
    unreachable: Vec<NodeId>,
}

impl Reclaimer {
    /// Creates a reclaimer at the monotonic time `now`.
    #[must_use]
    pub fn new(options: ReclaimOptions, now: Time) -> Self {
        Self {
            options,
            next_pass: now.after(options.pass_interval),
            sweep: Sweep::new(now.after(options.sweep_interval / 24)),
            previous: Findings::default(),
            current: Mutex::default(),
        }
    }

    /// Reclaims chunks until the future is dropped.
    pub async fn run<I: ReclaimIo>(mut self, io: &I) {
        loop {
            io.sleep(TICK).await;
            self.step(io).await;
        }
    }

    /// Does the work that is due. Failed work is repeated by a later pass.
    pub async fn step<I: ReclaimIo>(&mut self, io: &I) {
        let node = io.node();
        if !node.placement().is_known() {
            return;
        }
        let ended = node.shared.uploads.take_ended().into();
        concurrent::for_each(ended, |(namespace, upload)| async move {
            if let Ok(namespace) = node.shared.catalog.find_id(namespace) {
                log_failure(close(io, &namespace, upload).await);
            }
        })
        .await;
        if io.now() >= self.next_pass {
            self.pass(io).await;
        }
        let interval = self.options.sweep_interval;
        log_failure(self.sweep.step(io, interval).await);
    }

    async fn pass<I: ReclaimIo>(&mut self, io: &I) {
        let node = io.node();
        let partitions = led_partitions(node);
        for namespace in node.shared.catalog.list() {
            let Some(chunks) = namespace.chunks().cloned() else {
                continue;
            };
            let has_keys = io.on_disk(move |node| node.shared.store.has_keys(&chunks));
            if !has_keys.await.unwrap_or(false) {
                continue;
            }
            let (reclaimer, namespace) = (&*self, &namespace);
            concurrent::for_each(partitions.clone(), |partition| async move {
                log_failure(reclaimer.pass_partition(io, namespace, partition).await);
            })
            .await;
        }
        let findings = std::mem::take(&mut *lock(&self.current));
        self.previous = findings;
        let pending = self.previous.waiting + self.previous.unanswered.len() as u64;
        node.shared.uploads.pending.store(pending, Relaxed);
        let pause = (PAUSE_PER_VALUE * self.previous.in_use).max(self.options.pass_interval);
        self.next_pass = io.now().after(pause);
    }

    async fn pass_partition<I: ReclaimIo>(
        &self,
        io: &I,
        namespace: &Arc<Namespace>,
        partition: PartitionId,
    ) -> Result<(), I::Error> {
        let mut after: Option<Bytes> = None;
        loop {
            let chunks = Arc::clone(Chunks::of(io, namespace)?.namespace());
            let read = io.on_disk(move |node| {
                let (store, at) = (&node.shared.store, (&*chunks, partition));
                store.chunk_namespace_page(at, RECORD_PREFIX, after.as_deref(), PAGE_LEN)
            });
            let page = read.await?;
            for (key, value) in &page.entries {
                let found = UploadId::of_key(key).zip(RecordKind::of_key(key));
                if let Some(((upload, kind), record)) = found.zip(UploadRecord::decode(value).ok())
                {
                    log_failure(self.examine(io, namespace, (kind, upload), &record).await);
                }
            }
            after = page.last;
            if after.is_none() {
                return Ok(());
            }
        }
    }

    /// Takes the next step for one record of an upload.
    async fn examine<I: ReclaimIo>(
        &self,
        io: &I,
        namespace: &Arc<Namespace>,
        (kind, upload): (RecordKind, UploadId),
        record: &UploadRecord,
    ) -> Result<(), I::Error> {
        if kind == RecordKind::Commit {
            return self.examine_value(io, namespace, upload, record).await;
        }
        match self.is_running(io, upload, record.node).await {
            true => Ok(()),
            false => close(io, namespace, upload).await,
        }
    }

    /// Advances the check of a committed value, and deletes its chunks once the check has passed.
    async fn examine_value<I: ReclaimIo>(
        &self,
        io: &I,
        namespace: &Arc<Namespace>,
        upload: UploadId,
        record: &UploadRecord,
    ) -> Result<(), I::Error> {
        let usage = Usage {
            io,
            namespace,
            upload,
            record,
            findings: &self.current,
        };
        let earlier = self.previous.checks.get(&upload).cloned();
        if usage.is_visible().await? {
            let mut findings = lock(&self.current);
            findings.in_use = findings.in_use.saturating_add(1);
            return Ok(());
        }
        // The manifest of a running upload may be about to arrive.
        if earlier.is_none() && self.is_running(io, upload, record.node).await {
            return Ok(());
        }
        lock(&self.current).waiting += 1;
        if lock(&self.current).checks.len() >= CHECKS_MAX {
            return Ok(());
        }
        let mut check = earlier.unwrap_or_else(|| Check::new(io.now().after(self.options.delay)));
        let is_unused = usage.is_unused(&mut check).await;
        lock(&self.current).checks.insert(upload, check);
        // ORDER: look for a backup only after the value is known to be unused. A running backup may
        // still need the chunks, but one that starts later cannot read the manifest.
        if !is_unused? || io.is_backup_running().await {
            return Ok(());
        }
        let chunks = Chunks::of(io, namespace)?;
        delete_chunks(io, &chunks, upload, record.chunks).await?;
        chunks.delete(RecordKind::Commit.key(upload)).await?;
        let mut findings = lock(&self.current);
        findings.checks.remove(&upload);
        findings.waiting -= 1;
        io.node().shared.uploads.values_reclaimed.add(1);
        Ok(())
    }

    /// Returns whether `node` is receiving an upload, or has been unreachable only briefly.
    async fn is_running<I: ReclaimIo>(&self, io: &I, upload: UploadId, node: NodeId) -> bool {
        let probe = UploadProbe::Activity { upload };
        match ask(io, node, probe, &self.current).await {
            Some(UploadReport::Activity { is_active }) => is_active,
            _ => {
                let since = self.previous.unanswered.get(&upload).copied();
                let since = since.unwrap_or_else(|| io.now());
                lock(&self.current).unanswered.insert(upload, since);
                io.now().since(since) < self.options.delay
            }
        }
    }
}

/// Closes an upload, and deletes its chunks unless it has a commit record.
async fn close<I: ReclaimIo>(io: &I, owner: &Namespace, upload: UploadId) -> Result<(), I::Error> {
    let chunks = Chunks::of(io, owner)?;
    // INVARIANT upload-1: the size record proves that the put of the open record was acknowledged.
    // Without it, that put may still arrive and undo the delete below, so the chunks must stay.
    let size = chunks.record(RecordKind::Size, upload).await?;
    chunks.delete(RecordKind::Open.key(upload)).await?;
    let Some(size) = size else {
        return Ok(());
    };
    // INVARIANT large-2: the read starts after the delete is acknowledged. An upload that commits too
    // late for this read then finds its open record gone, and writes no manifest.
    if chunks.record(RecordKind::Commit, upload).await?.is_none() {
        delete_chunks(io, &chunks, upload, size.chunks).await?;
        io.node().shared.uploads.uploads_reclaimed.add(1);
    }
    chunks.delete(RecordKind::Size.key(upload)).await?;
    Ok(())
}

async fn delete_chunks<I: ReclaimIo>(
    io: &I,
    chunks: &Chunks<'_, I>,
    upload: UploadId,
    count: u32,
) -> Result<(), I::Error> {
    let batch_len = DELETES_PER_BATCH.min(io.node().batch_items_max());
    for first in (0..count).step_by(batch_len) {
        let keys = (first..count).take(batch_len);
        let keys: Vec<_> = keys.map(|index| chunk_key(upload, index)).collect();
        let deleted = keys.len() as u64;
        chunks.delete_all(&keys).await?;
        io.node().shared.uploads.chunks_deleted.add(deleted);
    }
    Ok(())
}

/// Sends a probe to any node, unless that node has already failed to answer in this pass.
async fn ask<I: ReclaimIo>(
    io: &I,
    to: NodeId,
    probe: UploadProbe,
    findings: &Mutex<Findings>,
) -> Option<UploadReport> {
    if to == io.node().identity().node {
        let answer = io.on_disk(move |node| node.answer_upload_probe(&probe));
        return answer.await.ok();
    }
    if lock(findings).unreachable.contains(&to) {
        return None;
    }
    let report = io.probe(to, probe).await;
    (lock(findings).unreachable).extend(report.is_none().then_some(to));
    report
}

/// Returns the partitions in which this node is the first healthy replica that serves reads.
fn led_partitions(node: &Node) -> Vec<PartitionId> {
    let (me, view) = (node.identity().node, node.view());
    let is_healthy =
        |one: &&NodeId| **one == me || node.placement().health(**one) == Health::Healthy;
    let leads = |&partition: &PartitionId| {
        view.as_ref().is_none_or(|view| {
            let readers = view.replicas(partition).readers();
            readers.as_slice().iter().find(is_healthy) == Some(&me)
        })
    };
    let partitions = node.identity().ring.partitions();
    partitions.iter().filter(leads).collect()
}

fn lock(findings: &Mutex<Findings>) -> MutexGuard<'_, Findings> {
    findings.lock().unwrap_or_else(PoisonError::into_inner)
}

fn log_failure<E: std::fmt::Display>(result: Result<(), E>) {
    if let Err(error) = result {
        tracing::debug!(%error, "cannot reclaim the chunks of a large value now; a later pass retries");
    }
}
