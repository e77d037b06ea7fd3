//! The sending side of streaming: reads one chunk of a partition per request, and keeps no state
//! between requests. For a repair, it reads only the records that have changed since a checkpoint
//! (`storage::export::changes`).
//!
//! # Invariants
//! The numbers in parentheses refer to `docs/internals/invariants.md`.
//!
//! - `source-1` (9): a chunk contains every stored version in its range that its seen-clock covers.
//!   The source takes the clock, waits until all writes that it covers are visible, and then reads.

use std::fmt;
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use ringwood_control::topology::Attestation;
use ringwood_protocol::causality::Path;
use ringwood_protocol::streaming::Failure;
use ringwood_types::{DotSet, Epoch, Object, RecordHead, Sibling};

use super::Streaming;
use super::message::{PullRequest, PullResponse, PulledChunk};
use super::rows::{PackedRows, StreamEntry};
use crate::error::NodeError;
use crate::injected_bugs::{Plant, is_planted};
use crate::namespace::Namespace;
use crate::storage::{KeptDeletes, PREFIX_LEN, PartitionKey, PartitionStatus, ScanKind, Step};

/// A chunk ends after this many bytes were read, however few are sent, so that other work gets the
/// disk.
const READ_LEN_MAX: usize = 16 << 20;

/// A pull between its two halves.
#[must_use]
pub struct BegunPull(Result<SourceState, ReadError>);

/// The state of this replica before it reads a chunk.
struct SourceState {
    applied: Epoch,
    status: PartitionStatus,
    /// Whether the destination may lack any version.
    has_news: bool,
}

impl fmt::Debug for BegunPull {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BegunPull").finish_non_exhaustive()
    }
}

impl Streaming<'_> {
    /// Reads the chunk of a partition that another replica has requested. Blocks on disk I/O.
    #[must_use]
    pub fn pull(&self, pull: &PullRequest) -> PullResponse {
        self.finish_pull(pull, self.begin_pull(pull))
    }

    /// The first half of [`Self::pull`]. It is short, but holds the partition's lock and writes to the log.
    pub fn begin_pull(&self, pull: &PullRequest) -> BegunPull {
        BegunPull(self.sync_source(pull))
    }

    /// The second half of [`Self::pull`], which reads the rows.
    #[must_use]
    pub fn finish_pull(&self, pull: &PullRequest, begun: BegunPull) -> PullResponse {
        match begun.0.and_then(|source| self.read_chunk(pull, source)) {
            Ok(chunk) => PullResponse::Chunk(chunk),
            Err(ReadError::Refused(failure)) => PullResponse::Failed(failure),
            Err(ReadError::Node(error)) => {
                tracing::warn!(partition = %pull.partition, %error, "cannot read a partition for streaming to another node");
                PullResponse::Failed(Failure::Disk)
            }
        }
    }

    /// Compresses a response for the wire.
    #[must_use]
    pub fn compress(&self, response: PullResponse) -> PullResponse {
        match response {
            PullResponse::Chunk(mut chunk) if !chunk.items.is_empty() => {
                let rows = PackedRows::of(&std::mem::take(&mut chunk.items));
                PullResponse::Packed(chunk, rows)
            }
            response => response,
        }
    }

    fn sync_source(&self, pull: &PullRequest) -> Result<SourceState, ReadError> {
        let partition = pull.partition;
        let view = self.node.shared.view.load_full();
        let view = view.filter(|view| partition.index() < view.ring().partitions().get() as usize);
        let applied = view.ok_or(ReadError::Refused(Failure::NoReplica))?.epoch();
        let mut status = self.store.status(partition);
        let may_skip = pull.path == Path::Fast && pull.after.is_none();
        let has_news = !(may_skip && status.known.is_covered_by(&pull.seen));
        if has_news {
            // ORDER: source-1. Wait until every write in the seen-clock is visible. The destination
            // merges that clock, so it would never fetch a version that the chunk has missed.
            let (now, ticket) = self.store.sync_status(partition)?;
            self.store.db().wait_for(ticket)?;
            status = now;
        }
        Ok(SourceState {
            applied,
            status,
            has_news,
        })
    }

    fn read_chunk(
        &self,
        pull: &PullRequest,
        source: SourceState,
    ) -> Result<PulledChunk, ReadError> {
        let SourceState {
            applied,
            status,
            has_news,
        } = source;
        // INVARIANT table-load-3: during a restore's table load, the seen-clock covers rows that are
        // not visible yet. The destination would merge that clock without getting the rows.
        if status.has_staged_dots {
            return Err(ReadError::Refused(Failure::Behind));
        }
        let PartitionStatus { replica, known, .. } = status;
        // INVARIANT source-1: a replica that is quarantined for healing may drop damaged rows that its
        // clock still covers.
        if replica.epoch < pull.epoch || replica.is_quarantined {
            return Err(ReadError::Refused(Failure::Behind));
        }
        let incarnation = replica.incarnation;
        let incarnation = incarnation.ok_or(ReadError::Refused(Failure::NoReplica))?;
        if incarnation != pull.source {
            return Err(ReadError::Refused(Failure::Behind));
        }
        let Contents {
            items,
            same,
            up_to,
            read,
        } = match has_news {
            true => self.read_items(pull)?,
            false => Contents::default(),
        };
        if self.store.replica_state(pull.partition).incarnation != Some(incarnation) {
            // The partition may have been cleaned up during the read.
            return Err(ReadError::Refused(Failure::Void));
        }
        // Read the time last, so that it is not earlier than any version in the chunk.
        let hybrid = self.store.latest_time();
        let clocks = known.clocks();
        Ok(PulledChunk {
            source: Attestation {
                incarnation,
                applied,
            },
            epoch: replica.epoch,
            session: clocks.session(pull.path, pull.destination, hybrid),
            left: self.estimate_remaining(pull, &items, up_to.as_ref()),
            items,
            up_to,
            same,
            read: read as u64,
            intent_floor: self.node.shared.hints.intents.marks().floor,
            kept: match pull.path {
                Path::Full => self.store.kept_deletes(pull.partition),
                Path::Fast => KeptDeletes::default(),
            },
        })
    }

    /// Estimates the bytes that remain after a chunk. Tables are compressed and contain overwritten
    /// data, so their size is scaled by the ratio that this chunk had. Returns `None` if the chunk
    /// came from memtables.
    fn estimate_remaining(
        &self,
        pull: &PullRequest,
        items: &[StreamEntry],
        up_to: Option<&PartitionKey>,
    ) -> Option<u64> {
        if up_to.is_none() {
            return Some(0);
        }
        let namespaces = self.catalog.by_id();
        let len_after = |after| {
            self.store
                .size_after(&namespaces, pull.partition, after)
                .ok()
        };
        let (before, after) = (len_after(pull.after.as_ref())?, len_after(up_to)?);
        let sent: u64 = items.iter().map(StreamEntry::len).sum();
        sent.checked_mul(after)?
            .checked_div(before.checked_sub(after)?)
    }

    /// Reads the records after `pull.after` that the destination needs.
    fn read_items(&self, pull: &PullRequest) -> Result<Contents, NodeError> {
        // This list includes every namespace that existed when the seen-clock was taken.
        let namespaces = self.catalog.by_id();
        let snapshot = self.store.db().snapshot();
        let len_max = usize::try_from(pull.len_max).unwrap_or(usize::MAX);
        let (mut chunk, mut len) = (Contents::default(), 0);
        let mut visit = |namespace: &Arc<Namespace>, step: Step<'_>| -> Result<_, NodeError> {
            let (key, entry_len) = match step {
                Step::Record(iter) => (
                    &iter.key()[PREFIX_LEN..],
                    iter.key().len() + iter.value().len(),
                ),
                Step::Passed { key, len } => (key, len),
            };
            chunk.read += entry_len;
            let place = || PartitionKey {
                namespace: namespace.id(),
                key: Bytes::copy_from_slice(key),
            };
            match step {
                Step::Record(iter) if pull.held.contains(iter) => {
                    // Count the record although it is not sent: the fingerprints cover only one chunk.
                    len += entry_len;
                    chunk.same.push(place());
                }
                Step::Record(iter)
                    if pull.path == Path::Full || is_new(iter.value(), &pull.seen) =>
                {
                    len += entry_len;
                    chunk.items.push(StreamEntry {
                        place: place(),
                        deadline: iter.deadline(),
                        record: Bytes::from_owner(iter.pin_value()),
                    });
                }
                Step::Record(_) | Step::Passed { .. } => {}
            }
            if len < len_max && chunk.read < READ_LEN_MAX {
                return Ok(ControlFlow::Continue(()));
            }
            chunk.up_to = Some(place());
            Ok(ControlFlow::Break(()))
        };
        let from = (pull.partition, pull.after.as_ref());
        let walked = match pull.path {
            Path::Fast => (self.store)
                .walk_changes(&namespaces, from, &pull.seen, &snapshot, &mut visit)
                .map(|kind| self.count_scan(kind)),
            Path::Full => {
                (self.store).walk(&namespaces, from.0, from.1, &snapshot, |namespace, iter| {
                    visit(namespace, Step::Record(iter))
                })
            }
        };
        // A chunk that left out unreadable keys would make its destination delete them.
        if !is_planted(Plant::DamagedSourceOmitsKeys) {
            walked?;
        }
        Ok(chunk)
    }

    fn count_scan(&self, kind: ScanKind) {
        let counters = &self.node.shared.counters;
        match kind {
            ScanKind::Incremental => counters.repair_scans_incremental.add(1),
            ScanKind::Full => counters.repair_scans_full.add(1),
        }
    }
}

/// The fields of a [`PulledChunk`] that come from the scan.
#[derive(Default)]
struct Contents {
    items: Vec<StreamEntry>,
    same: Vec<PartitionKey>,
    up_to: Option<PartitionKey>,
    read: usize,
}

enum ReadError {
    Refused(Failure),
    Node(NodeError),
}

impl<E: Into<NodeError>> From<E> for ReadError {
    fn from(error: E) -> Self {
        Self::Node(error.into())
    }
}

/// Returns whether a record has a dot that `seen` does not cover. A record that cannot be decoded
/// is sent, and the destination rejects it.
fn is_new(record: &[u8], seen: &DotSet) -> bool {
    if Object::is_stored(record) {
        let object = Object::decode(&Bytes::copy_from_slice(record), None);
        let is_new = |one: &Sibling| !seen.covers(one.dot());
        return object.map_or(true, |object| object.siblings().iter().any(is_new));
    }
    RecordHead::decode(record).map_or(true, |head| !seen.covers(head.version.dot))
}
