//! Serves a coordinator's request for the changed keys of several partitions.
//!
//! The request comes from a *consumer*, such as the change feed or a backup. Its *mark* for a partition
//! describes the versions that it already has. The replica first compares each mark with the versions
//! that it has seen itself. If none has news, it responds without touching the disk. Otherwise it syncs
//! once, takes one snapshot, and lists the changed keys partition by partition until a limit is reached.
//! The work of a request is bounded, and the first partition always makes progress.
//!
//! A request without a mark starts a consumer. The replica then returns its own mark and lists no keys.

use std::ops::ControlFlow;

use bytes::Bytes;
use ringwood_env::UnixMillis;
use ringwood_lsm::{Iter, ReadTier, Snapshot};
use ringwood_protocol::view::View;
use ringwood_types::{DotSet, Kind, Object, RecordError, RecordHead, Sibling};

use super::admission::{Role, fence, find_namespace, reads_nothing, rejection_failure};
use super::message::{ChangesRequest, ChangesResponse, PartRequest, PartResponse, ReplicaRecord};
use super::range::{KEY_OVERHEAD, LEN_MAX, TIME_MAX};
use crate::error::NodeError;
use crate::node::NodeInner;
use crate::request::changes::{ChangeQuery, UnknownReason};
use crate::storage::{ChangeMark, ChangeRange, MarkRefusal, PAUSE_LEN, PREFIX_LEN, Rejection};

/// A response ends after this many bytes were read, however few of them have changed.
const READ_LEN_MAX: usize = 32 << 20;
/// The clock is read once for this many bytes.
const TIMED_LEN: usize = 256 << 10;

/// Reads the changes. Waits for the disk.
pub(super) fn read(
    shared: &NodeInner,
    view: Option<&View>,
    request: &ChangesRequest,
) -> Result<ChangesResponse, Rejection> {
    let store = &shared.store;
    find_namespace(shared, request.namespace, ReadTier::Disk)?.check_alive()?;
    let count = store.ring().partitions().get() as usize;
    let parts = &request.parts;
    if !parts.is_sorted_by(|a, b| a.partition < b.partition)
        || (parts.last()).is_some_and(|last| last.partition.index() >= count)
    {
        return Err(Rejection::Malformed);
    }
    let is_single = |part: &PartRequest| shared.is_single_replica(view, part.partition);
    if (parts.iter()).any(|part| part.since == ChangeMark::None && is_single(part)) {
        // ORDER: a single replica keeps no tombstones, so a *hold* makes its engine keep the deletes.
        // The hold must exist before a new consumer gets its first position, or a delete could be lost.
        shared.review_holds()?;
    }
    let position = store.data.position().into();
    let mut marks = Vec::with_capacity(parts.len());
    for part in parts {
        let single = is_single(part).then_some(ChangeMark::Engine { position });
        marks.push(present_mark(shared, view, (request, part), single)?);
    }
    // ORDER: consumer-1. Read the marks, sync, and only then take the snapshot. Otherwise a mark could
    // cover a version that the snapshot lacks, and the consumer would never receive it.
    let with_clocks = parts.iter().zip(&marks);
    let with_clocks = with_clocks.filter(|(_, mark)| matches!(mark, Ok(ChangeMark::Clock { .. })));
    store.sync_clocks(&Vec::from_iter(with_clocks.map(|(part, _)| part.partition)))?;
    let snapshot = store.db().snapshot();
    if parts.iter().any(is_single) && store.db().synced() < snapshot.seq() {
        // The only replica shows buffered writes, and a crash would undo them without a change.
        store.db().sync()?;
    }
    let mut reader = Reader {
        shared,
        request,
        snapshot,
        keys_left: (request.limit as usize).clamp(1, ChangeQuery::LIMIT_MAX),
        len_left: (request.len_max as usize).clamp(1, LEN_MAX),
        read_len: 0,
        until: store.db().now().saturating_add(TIME_MAX),
        is_late: false,
    };
    let mut responses = Vec::with_capacity(parts.len());
    for (part, mark) in parts.iter().zip(marks) {
        responses.push(match mark {
            Err(response) => response,
            Ok(mark) if part.since == ChangeMark::None => PartResponse::Start {
                mark,
                purged: store.purged_clock(part.partition),
            },
            Ok(_) if reader.is_spent() => break,
            Ok(mark) => (reader.read_part(part, mark)).unwrap_or_else(|why| failed(&why)),
        });
    }
    Ok(ChangesResponse(responses))
}

/// Returns the mark that a read of the partition will reach, or the response if it needs no read.
/// `single` is that mark if this node is the only replica.
fn present_mark(
    shared: &NodeInner,
    view: Option<&View>,
    (request, part): (&ChangesRequest, &PartRequest),
    single: Option<ChangeMark>,
) -> Result<Result<ChangeMark, PartResponse>, Rejection> {
    let (me, partition) = (shared.identity.node, part.partition);
    if reads_nothing(me, view, partition, part.epoch) {
        return Ok(Err(PartResponse::Filling));
    }
    match fence(me, view, partition, part.epoch, Role::Reader) {
        Ok(()) => {}
        // The whole request waits for the epoch.
        Err(Rejection::UnknownEpoch) => return Err(Rejection::UnknownEpoch),
        Err(rejection) => return Ok(Err(failed(&rejection))),
    }
    let known = match (&part.since, single) {
        (ChangeMark::None | ChangeMark::Engine { .. }, Some(mark)) => return Ok(Ok(mark)),
        (ChangeMark::None, None) => None,
        (ChangeMark::Clock { seen }, None) => (!request.is_copy).then_some(seen),
        (ChangeMark::Clock { .. }, Some(_)) | (ChangeMark::Engine { .. }, None) => {
            let reason = UnknownReason::ReplicasChanged;
            return Ok(Err(PartResponse::Unknown { reason }));
        }
    };
    Ok(match shared.store.clock_for_consumer(partition, known) {
        Ok(Some(seen)) => Ok(ChangeMark::Clock { seen }),
        Ok(None) => Err(PartResponse::Unchanged),
        Err(rejection) => Err(failed(&rejection)),
    })
}

fn failed(rejection: &Rejection) -> PartResponse {
    let failure = rejection_failure(rejection);
    PartResponse::Failed { failure }
}

/// The scan of one request, with the limits that its partitions share.
struct Reader<'a> {
    shared: &'a NodeInner,
    request: &'a ChangesRequest,
    snapshot: Snapshot,
    keys_left: usize,
    len_left: usize,
    read_len: usize,
    until: UnixMillis,
    is_late: bool,
}

impl Reader<'_> {
    const fn is_spent(&self) -> bool {
        self.keys_left == 0 || self.len_left == 0 || self.read_len >= READ_LEN_MAX || self.is_late
    }

    fn read_part(
        &mut self,
        part: &PartRequest,
        reached: ChangeMark,
    ) -> Result<PartResponse, Rejection> {
        let (shared, partition) = (self.shared, part.partition);
        let range = ChangeRange {
            namespace: self.request.namespace,
            partition,
            prefix: &self.request.prefix,
            after: part.after.as_deref(),
            since: &part.since,
            is_copy: self.request.is_copy,
        };
        let (mut keys, mut up_to) = (Vec::new(), None);
        // The dots that the consumer's mark will gain. Each belongs to one key, so the scan can end once it
        // has found them all. It passes every unchanged key in the memtable otherwise.
        let news = match (&part.since, &reached) {
            (ChangeMark::Clock { seen: known }, ChangeMark::Clock { seen }) if !range.is_copy => {
                Some(seen.difference(known))
            }
            _ => None,
        };
        let mut found = DotSet::new();
        let snapshot = self.snapshot.clone();
        let visited = shared.store.visit_changes(range, &snapshot, |iter| {
            let key = || Bytes::copy_from_slice(&iter.key()[PREFIX_LEN..]);
            let len = iter.key().len() + iter.value().len() + KEY_OVERHEAD;
            self.count_read(if iter.is_pause() { PAUSE_LEN } else { len });
            let listed = listed(iter, range, part.with_values, &mut found);
            let listed = listed.map_err(|cause| NodeError::DamagedRecord { partition, cause })?;
            if let Listed::Yes(record) = listed {
                keys.push((key(), record));
                self.keys_left -= 1;
                self.len_left = self.len_left.saturating_sub(len);
                if news.as_ref().is_some_and(|news| found.contains(news)) {
                    return Ok(ControlFlow::Break(()));
                }
            }
            up_to = self.is_spent().then(key);
            Ok(match up_to {
                Some(_) => ControlFlow::Break(()),
                None => ControlFlow::Continue(()),
            })
        })?;
        shared.check_still_readable(partition)?;
        let unknown = |reason| PartResponse::Unknown { reason };
        Ok(match visited {
            Ok(()) => PartResponse::Keys {
                reached,
                keys,
                up_to,
            },
            Err(MarkRefusal::DeletesPurged) => unknown(UnknownReason::DeletesPurged),
            Err(MarkRefusal::OtherHistory) => unknown(UnknownReason::ReplicasChanged),
        })
    }

    fn count_read(&mut self, len: usize) {
        let before = self.read_len;
        self.read_len += len;
        if before / TIMED_LEN != self.read_len / TIMED_LEN {
            self.is_late = self.shared.store.db().now() >= self.until;
        }
    }
}

/// Whether a key belongs in the response.
enum Listed {
    No,
    Yes(Option<ReplicaRecord>),
}

/// Decides on the current key of `iter`, and adds the dots of its wanted versions to `found`.
fn listed(
    iter: &Iter,
    range: ChangeRange<'_>,
    with_values: bool,
    found: &mut DotSet,
) -> Result<Listed, RecordError> {
    let clock = match range.since {
        ChangeMark::Clock { seen } => Some(seen),
        ChangeMark::Engine { .. } | ChangeMark::None => None,
    };
    if iter.is_pause() || (iter.is_hidden() && (clock.is_some() || range.is_copy)) {
        return Ok(Listed::No);
    }
    if iter.is_hidden() {
        return Ok(Listed::Yes(None));
    }
    let mut is_wanted = |dot, is_tombstone: bool| match (range.is_copy, clock) {
        (true, _) => !is_tombstone,
        (false, None) => true,
        (false, Some(clock)) if clock.covers(dot) => false,
        (false, Some(_)) => {
            found.add(dot);
            true
        }
    };
    let whole = || Bytes::from_owner(iter.pin_value());
    let record = if Object::is_stored(iter.value()) {
        let object = Object::decode(&whole(), None)?;
        let is_new = |one: &&Sibling| is_wanted(one.dot(), one.kind == Kind::Tombstone);
        match (
            object.siblings().iter().filter(is_new).count() > 0,
            with_values,
        ) {
            (false, _) => return Ok(Listed::No),
            (true, true) => whole(),
            (true, false) => without_values(&object).to_vec().into(),
        }
    } else {
        let head = RecordHead::decode(iter.value())?;
        match (
            is_wanted(head.version.dot, head.is_tombstone()),
            with_values,
        ) {
            (false, _) => return Ok(Listed::No),
            (true, true) => whole(),
            (true, false) => Bytes::copy_from_slice(&iter.value()[..head.value_start()]),
        }
    };
    let deadline = iter.deadline();
    Ok(Listed::Yes(Some(ReplicaRecord { record, deadline })))
}

fn without_values(object: &Object) -> Object {
    let mut heads = object.clone();
    for sibling in object
        .siblings()
        .iter()
        .filter(|one| one.kind == Kind::Live)
    {
        heads.insert(Sibling {
            value: Bytes::new(),
            ..sibling.clone()
        });
    }
    heads
}
