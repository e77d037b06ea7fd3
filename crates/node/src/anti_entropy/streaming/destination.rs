//! The receiving side of streaming: builds the request for the next chunk of a partition, and
//! validates and applies the response.
//!
//! A stream takes one of two paths. On the *fast* path, the request has this replica's
//! *seen-clock*, the set of version ids that it has seen, and the source sends only other versions.
//! In a *full comparison*, the source covers all its keys, so this replica also learns which keys
//! are gone.
//!
//! # Invariants
//! The numbers in parentheses refer to `docs/internals/invariants.md`.
//!
//! - `destination-1` (9): in a full comparison, a version that the source has seen and does not
//!   hold is removed here too.

use std::iter::Peekable;
use std::ops::ControlFlow;
use std::sync::Arc;

use ringwood_env::UnixMillis;
use ringwood_lsm::Iter;
use ringwood_protocol::causality::Path;
use ringwood_protocol::streaming::{Failure, Page};
use ringwood_types::{DotSet, Incarnation, NamespaceId, PartitionId};

use super::Streaming;
use super::fingerprints::{self, Fingerprints};
use super::message::{PullRequest, PullResponse, PulledChunk};
use super::rows::{self, StreamEntry};
use crate::coverage::sometimes;
use crate::error::NodeError;
use crate::injected_bugs::{Plant, is_planted};
use crate::namespace::Namespace;
use crate::storage::hint_store::Marks;
use crate::storage::load::StreamLoader;
use crate::storage::{
    ImportedKey, PREFIX_LEN, PageImporter, PartitionKey, Rejection, ReplicatedVersion, StoredKey,
    StreamSession,
};

/// A source that scans for missing versions costs one byte of the throttle per this many bytes
/// read.
const READ_COST_DIVISOR: u64 = 4;
/// The rows of a namespace go to a table if they fill this fraction of a page.
const TABLE_DIVISOR: usize = 8;

/// The validated rows of a chunk, by namespace.
type Arrivals<'a> = Vec<(&'a Arc<Namespace>, Vec<ReplicatedVersion<'a>>)>;

impl Streaming<'_> {
    /// Builds the request for the next chunk of a partition from the replica `source`. If a session
    /// with that source and path exists, the request resumes it. Blocks on disk I/O.
    ///
    /// # Errors
    /// [`Failure::NoReplica`] if this node is not a replica of the partition.
    /// [`Failure::Destination`] if the local data cannot be read.
    pub fn next_pull(
        &self,
        partition: PartitionId,
        source: Incarnation,
        path: Path,
        len_max: u32,
    ) -> Result<PullRequest, Failure> {
        let store = self.store;
        let status = store.status(partition);
        let destination = status.replica.incarnation.ok_or(Failure::NoReplica)?;
        if status.replica.is_quarantined {
            return Err(Failure::Destination);
        }
        let run = store
            .stream_session(partition)
            .map_err(|error| failure_of(&error.into()))?;
        let run = self
            .node
            .shared
            .loads
            .slot(partition)
            .position()
            .cloned()
            .or(run);
        let run = run.filter(|run| run.matches(source, destination, path));
        let after = run.and_then(|run| run.after);
        let held = match path {
            Path::Fast => Ok(Fingerprints::default()),
            Path::Full => self.fingerprints(partition, after.as_ref(), len_max),
        };
        Ok(PullRequest {
            partition,
            epoch: status.replica.epoch,
            source,
            destination,
            path,
            seen: match path {
                Path::Fast => status.known.clocks().seen().clone(),
                Path::Full => DotSet::new(),
            },
            after,
            len_max,
            held: held.map_err(|error| failure_of(&error.into()))?,
        })
    }

    /// Applies the response to `pull`. After the last chunk, the whole session is durable on
    /// return. Blocks on disk I/O, but does not block writes to the partition.
    ///
    /// # Errors
    /// Any [`Failure`]. A partly applied chunk is harmless; request it again.
    pub fn apply(
        &self,
        now: UnixMillis,
        pull: &PullRequest,
        response: &PullResponse,
    ) -> Result<Page, Failure> {
        let applied = match response {
            PullResponse::Chunk(chunk) => self.apply_chunk(now, pull, chunk),
            PullResponse::Packed(chunk, rows) => {
                let items = rows.unpack().ok_or(Failure::Malformed)?;
                self.apply_chunk(
                    now,
                    pull,
                    &PulledChunk {
                        items,
                        ..chunk.clone()
                    },
                )
            }
            PullResponse::Failed(failure) => return Err(*failure),
        };
        applied.map_err(|rejection| failure_of(&rejection))
    }

    /// Returns the fingerprints of up to `len_max` bytes of local records after the key `after`.
    fn fingerprints(
        &self,
        partition: PartitionId,
        after: Option<&PartitionKey>,
        len_max: u32,
    ) -> Result<Fingerprints, NodeError> {
        let (salt, mut hashes, mut len) = (self.node.shared.random.next_u64(), Vec::new(), 0);
        let visit = |_: &Arc<Namespace>, iter: &Iter| -> Result<_, NodeError> {
            hashes.push(fingerprints::hash(iter, salt));
            len += iter.key().len() + iter.value().len();
            Ok(match len < len_max as usize {
                true => ControlFlow::Continue(()),
                false => ControlFlow::Break(()),
            })
        };
        let (namespaces, snapshot) = (self.catalog.by_id(), self.store.db().snapshot());
        self.store
            .walk(&namespaces, partition, after, &snapshot, visit)?;
        hashes.sort_unstable();
        Ok(Fingerprints { salt, hashes })
    }

    fn apply_chunk(
        &self,
        now: UnixMillis,
        pull: &PullRequest,
        chunk: &PulledChunk,
    ) -> Result<Page, Rejection> {
        let mut slot = self.node.shared.loads.slot(pull.partition);
        let before = self.store.stream_session(pull.partition)?;
        let run = self.session_of(pull, chunk, slot.position().or(before.as_ref()))?;
        // ORDER: the source may have purged tombstones up to its intent floor. This replica adopts that
        // floor before it applies the chunk. Otherwise a late intent (a write that another node has
        // held) could bring a deleted key back (`docs/internals/causality.md`, rule 24).
        let (fence, floor) = (chunk.intent_floor, chunk.intent_floor);
        (self.node.shared.hints.intents).raise(Marks { fence, floor })?;
        if pull.path == Path::Full && !is_planted(Plant::KeptDeletesNotPassedOn) {
            (self.store).adopt_purges(pull.partition, &chunk.kept, &chunk.session.purged)?;
        }
        if pull.after.is_none() {
            self.store.begin_stream(&run, &chunk.session)?;
        }
        let namespaces = self.catalog.by_id();
        let arrivals = self.validate(pull, chunk, &namespaces)?;
        if pull.path == Path::Full && !confirms_all(pull, chunk) {
            let mut comparing =
                PageImporter::new(self.store, &run, &chunk.session, pull.epoch, now);
            self.compare_absent(pull, chunk, &namespaces, &mut comparing)?;
            comparing.apply()?;
        }
        let len_min = pull.len_max as usize / TABLE_DIVISOR;
        let clock = &self.node.shared.clock;
        let mut loader = StreamLoader::new(
            self.store,
            &mut slot,
            &run,
            &chunk.session,
            pull.epoch,
            (now, clock.monotonic()),
        );
        for (namespace, rows) in arrivals {
            loader.add(namespace, rows, len_min)?;
        }
        let run = StreamSession {
            after: chunk.up_to.clone(),
            ..run.clone()
        };
        let is_stored = loader.finish(&run)?;
        match run.after {
            Some(_) if !is_stored => slot.touch(clock.monotonic()),
            Some(_) => self.store.advance_stream(&run, before.as_ref())?,
            None => self
                .store
                .finish_stream(&run, before.as_ref(), &chunk.session, now)?,
        }
        let same = chunk.same.iter().map(|place| place.key.len() as u64);
        let len = chunk.items.iter().map(StreamEntry::len).chain(same).sum();
        Ok(Page {
            keys: chunk.items.len() as u64,
            len,
            cost: match pull.path {
                Path::Fast => len.max(chunk.read / READ_COST_DIVISOR),
                Path::Full => len,
            },
            left: chunk.left,
            rest: self.store.db().write_delay().unwrap_or_default(),
            ended: run.after.is_none().then_some(run.source),
        })
    }

    /// Returns the session to which a chunk belongs, in its state before the chunk.
    fn session_of(
        &self,
        pull: &PullRequest,
        chunk: &PulledChunk,
        before: Option<&StreamSession>,
    ) -> Result<StreamSession, Rejection> {
        let PulledChunk {
            source, session, ..
        } = chunk;
        if (session.path, session.destination) != (pull.path, pull.destination)
            || source.incarnation != pull.source
        {
            return Err(Rejection::Malformed);
        }
        let status = self.store.status(pull.partition);
        // INVARIANT compare-2: reject a chunk that was requested in an earlier epoch, even one without
        // keys. Its source may have been retired since, and the set of that source's dots declared
        // final.
        if status.replica.incarnation != Some(pull.destination)
            || status.replica.epoch != pull.epoch
        {
            return Err(Rejection::Stale);
        }
        if chunk.epoch > status.replica.epoch {
            return Err(Rejection::UnknownEpoch);
        }
        let clocks = status.known.clocks();
        // The source has purged tombstones that this replica may not have seen. Only a full comparison
        // can remove the values that they deleted.
        if pull.path == Path::Fast && clocks.path(&session.purged) == Path::Full {
            sometimes!(PurgeFence);
            return Err(Rejection::Purged);
        }
        if pull.after.is_none() {
            return Ok(StreamSession {
                partition: pull.partition,
                source: *source,
                destination: pull.destination,
                path: pull.path,
                seen: session.seen.clone(),
                after: None,
            });
        }
        // INVARIANT run-2: reject a delayed or duplicate chunk. The end of the session merges the
        // source's clock, so the chunks must cover the partition without a gap.
        let is_next = |run: &&StreamSession| {
            run.matches(pull.source, pull.destination, pull.path) && run.after == pull.after
        };
        before.filter(is_next).cloned().ok_or(Rejection::Stale)
    }

    /// Validates the entries of a chunk, and prepares them for comparison with the local records.
    fn validate<'a>(
        &self,
        pull: &PullRequest,
        chunk: &'a PulledChunk,
        namespaces: &'a [Arc<Namespace>],
    ) -> Result<Arrivals<'a>, Rejection> {
        let places = chunk.items.iter().map(|item| &item.place);
        let ordered = pull.after.iter().chain(places);
        let last = chunk.items.last().map(|item| &item.place);
        let beyond = chunk.up_to.as_ref().is_some_and(|up_to| last > Some(up_to));
        if !ordered.is_sorted_by(|a, b| a < b) || beyond || !chunk.same.is_sorted() {
            return Err(Rejection::Malformed);
        }
        let mut arrivals = Vec::new();
        for items in chunk
            .items
            .chunk_by(|a, b| a.place.namespace == b.place.namespace)
        {
            let namespace = &items[0].place.namespace;
            let Ok(at) = namespaces.binary_search_by_key(namespace, |one| one.id()) else {
                // The namespace was dropped, or this node does not know it yet.
                match self.catalog.was_issued(*namespace) {
                    true => continue,
                    false => return Err(Rejection::UnknownEpoch),
                }
            };
            let namespace = &namespaces[at];
            arrivals.push((
                namespace,
                rows::validate(self.store, (namespace, pull.partition), items)?,
            ));
        }
        Ok(arrivals)
    }

    /// Compares the local keys in the chunk's range that the source lacks.
    ///
    /// INVARIANT destination-1: the source may have purged the tombstone of such a key. The absence of
    /// a version that the source has seen is then the only sign of the delete.
    fn compare_absent<'a>(
        &self,
        pull: &PullRequest,
        chunk: &'a PulledChunk,
        namespaces: &[Arc<Namespace>],
        comparing: &mut PageImporter<'a>,
    ) -> Result<(), Rejection> {
        // Skip the keys that matched their fingerprint, even if they have changed locally since.
        let mut sent = chunk.items.iter().map(|item| &item.place).peekable();
        let mut same = chunk.same.iter().peekable();
        let snapshot = self.store.db().snapshot();
        let visit = |namespace: &Arc<Namespace>, iter: &Iter| -> Result<_, Rejection> {
            let at = (namespace.id(), &iter.key()[PREFIX_LEN..]);
            let end = chunk.up_to.as_ref();
            if end.is_some_and(|end| at > (end.namespace, &end.key)) {
                return Ok(ControlFlow::Break(()));
            }
            if !skip_to(&mut sent, at) && !skip_to(&mut same, at) {
                comparing.add(ImportedKey {
                    namespace: Arc::clone(namespace),
                    key: StoredKey::new(at.0, pull.partition, at.1),
                    arrival: None,
                })?;
            }
            Ok(ControlFlow::Continue(()))
        };
        let after = pull.after.as_ref();
        self.store
            .walk(namespaces, pull.partition, after, &snapshot, visit)?;
        Ok(())
    }
}

/// Returns whether the chunk consists of exactly the records that the request has fingerprinted. The
/// replica then had no other key in the chunk's range, and a later write counts as following the chunk.
fn confirms_all(pull: &PullRequest, chunk: &PulledChunk) -> bool {
    // Until the first chunk, the replica still accepts late versions whose tombstones the source has purged.
    (pull.after.is_some() || chunk.session.purged.is_empty())
        && chunk.items.is_empty()
        && chunk.same.len() == pull.held.hashes.len()
}

/// Skips the keys before `at`, and returns whether `at` is the next one.
fn skip_to<'a>(
    keys: &mut Peekable<impl Iterator<Item = &'a PartitionKey>>,
    at: (NamespaceId, &[u8]),
) -> bool {
    while keys
        .next_if(|one| (one.namespace, &one.key[..]) < at)
        .is_some()
    {}
    keys.peek()
        .is_some_and(|one| (one.namespace, &one.key[..]) == at)
}

fn failure_of(rejection: &Rejection) -> Failure {
    match rejection {
        Rejection::UnknownEpoch => Failure::Behind,
        Rejection::Purged => Failure::Purged,
        Rejection::Skew(skew) => {
            tracing::warn!(%skew, "rejected streamed versions because of clock skew; correct the clock of the source or of this node");
            Failure::Skew
        }
        Rejection::Malformed => Failure::Malformed,
        Rejection::Node(error) => {
            tracing::warn!(%error, "cannot apply a streamed chunk of a partition");
            Failure::Destination
        }
        _ => Failure::Void,
    }
}
