//! Finds the changes of shards in their logs, and reads the changed keys and rows from a cut.
//!
//! Each backup logs a *hold* in every shard that it reads. The hold keeps the later entries for the next
//! backup, which also expects to find the hold's *stamp* among them. Without the stamp, the shard has
//! issued the base's revision twice, as after the restore of a disk.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::join_all;
use ringwood_node::{Namespace, NodeError};
use ringwood_strong::client::Response;
use ringwood_strong::model::{
    self, CollectionId, Item, LoggedChanges, PinnedRead, Record, Revision, Sharding, Usage,
};

use super::read::{cut_lost, read, reading, request, take_shared_cut, unexpected_reply};
use super::request_error;
use crate::cuts::Pin;
use crate::error::Result;
use crate::manifest::tracking::ScanReason;
use crate::replicas::{Backoff, Replicas, RequestError, is_dropped, request_len};

/// The memory of one task's changed keys and rows above which it scans instead, in bytes.
const CHANGES_LEN_MAX: usize = 64 << 20;
/// The memory that a key or a row counts in addition to its bytes.
const KEY_OVERHEAD: usize = 64;
/// The most keys or rows that one request names, and their size in bytes.
const BATCH_KEYS: usize = 512;
const BATCH_LEN: usize = 256 << 10;
/// The number of entries without changes after which a cut is replaced, so that they are not read for ever.
const IDLE_ENTRIES_MAX: u64 = 256;

/// The changes of one shard between the cut of the base and the new one.
pub(crate) struct ShardChanges {
    /// The new cut.
    pub(crate) pin: Pin,
    base: Revision,
    /// The changed keys that have not been read.
    pub(crate) keys: BTreeSet<Bytes>,
    /// The keys that only the slow comparison has found.
    pub(crate) missed: BTreeSet<Bytes>,
    elements: BTreeSet<Bytes>,
    moved: BTreeSet<CollectionId>,
    pub(crate) usage: Usage,
}

impl ShardChanges {
    /// Returns the changed rows in order, if the key has held this collection since the base.
    pub(crate) fn changed_rows(&self, item: &Item) -> Option<Vec<Bytes>> {
        let id = item.record.collection?.id;
        let is_same = item.record.created.max(id.revision) <= self.base
            && !self.moved.contains(&id)
            && !self.missed.contains(&item.key);
        is_same.then(|| self.rows_of(id))
    }

    /// Returns the changed rows of the collection `id` in order.
    pub(crate) fn rows_of(&self, id: CollectionId) -> Vec<Bytes> {
        let prefix = id.row_key(&[]);
        let following = self.elements.range(prefix.clone()..);
        let rows = following.take_while(|row_key| row_key.starts_with(&prefix));
        rows.map(|row_key| row_key.slice(prefix.len()..)).collect()
    }
}

/// The shards of a cut, divided by how they are read.
pub(crate) struct SortedShards {
    pub(crate) followed: Vec<ShardChanges>,
    pub(crate) scanned: Vec<Pin>,
    /// Set if a shard is scanned, or if the base has a shard that the cut lacks.
    pub(crate) reason: Option<ScanReason>,
    /// Routes the keys of the followed shards to them.
    pub(crate) sharding: Sharding,
    /// The cut with the stamps that the next backup will find.
    pub(crate) stamps: Vec<(Pin, u64)>,
}

/// Like [`take_shared_cut`], but returns `previous` if the namespace has not changed since that cut. Such a
/// cut may have no snapshots. It suffices for a task whose base was read from it, and others report it as lost.
///
/// # Errors
/// Those of [`take_shared_cut`].
pub async fn renew_shared_cut(
    replicas: &impl Replicas,
    namespace: u32,
    previous: &[Pin],
) -> Result<Vec<Pin>> {
    let all = replicas.node().namespace_admin().all();
    let unstamped: Vec<_> = previous.iter().map(|&pin| (pin, None)).collect();
    match all.iter().find(|one| one.id().get() == namespace) {
        Some(one) if is_current(replicas, one, &unstamped).await => Ok(previous.to_vec()),
        _ => take_shared_cut(replicas, namespace).await,
    }
}

/// Returns whether the `known` cut still has every acknowledged write of the namespace.
pub(crate) async fn is_unchanged(
    replicas: &impl Replicas,
    namespace: &Arc<Namespace>,
    known: &[(Pin, u64)],
) -> bool {
    let stamped: Vec<_> = known.iter().map(|one| (one.0, Some(one.1))).collect();
    is_current(replicas, namespace, &stamped).await
}

async fn is_current(
    replicas: &impl Replicas,
    namespace: &Arc<Namespace>,
    cut: &[(Pin, Option<u64>)],
) -> bool {
    let sharding = replicas.node().strong_layout(namespace).sharding;
    let shards: BTreeSet<_> = cut.iter().map(|one| one.0.shard()).collect();
    if shards != sharding.shards().collect() {
        return false;
    }
    let mut reads = Vec::new();
    for (pin, _) in cut {
        let after = pin.revision();
        let latest = Pin::new(pin.shard(), Revision::new(u64::MAX));
        reads.push(replicas.strong(namespace, request(latest, PinnedRead::Changes { after })));
    }
    let responses = join_all(reads).await;
    responses.iter().zip(cut).all(|(response, &(pin, stamp))| {
        let Ok(Response::Changes(changes)) = response else {
            return false;
        };
        let is_own = |hold: &(Revision, u64)| {
            hold.0 == pin.revision() && stamp.is_none_or(|stamp| stamp == hold.1)
        };
        changes.is_current
            && changes.keys.is_empty()
            && changes.elements.is_empty()
            && !changes.has_unlisted
            && changes.holds.iter().any(is_own)
            && changes.through.get() <= pin.revision().get() + IDLE_ENTRIES_MAX
    })
}

/// Reads the log of each shard from the `known` cut to `pins`, and places the holds for the next backup.
pub(crate) async fn sort_shards(
    replicas: &impl Replicas,
    namespace: &Arc<Namespace>,
    known: &[(Pin, u64)],
    pins: &[Pin],
    stamp: u64,
) -> Result<SortedShards> {
    let sharding = replicas.node().strong_layout(namespace).sharding;
    let serving: BTreeSet<_> = sharding.shards().collect();
    let is_in_cut = |one: &(Pin, u64)| pins.iter().any(|pin| pin.shard() == one.0.shard());
    let has_same_shards = known.len() == pins.len() && known.iter().all(is_in_cut);
    let mut sorted = SortedShards {
        followed: Vec::new(),
        scanned: Vec::new(),
        reason: (!has_same_shards).then_some(ScanReason::ShardsChanged),
        sharding,
        stamps: Vec::new(),
    };
    let mut room = CHANGES_LEN_MAX;
    for &pin in pins {
        let base = known.iter().find(|one| one.0.shard() == pin.shard());
        let changes = match base {
            None if known.is_empty() => Err(ScanReason::NoPosition),
            // The keys of a shard that has split since the cut cannot be told from those of others.
            Some(&base) if serving.contains(&pin.shard()) => {
                read_log(replicas, namespace, base, pin, &mut room).await?
            }
            _ => Err(ScanReason::ShardsChanged),
        };
        let after = changes.as_ref().map_or(pin.revision(), |one| one.base);
        match base.filter(|base| base.0 == pin && changes.is_ok()) {
            Some(&unchanged) => sorted.stamps.push(unchanged),
            None => {
                let keep = request(pin, PinnedRead::KeepChanges { after, stamp });
                read(replicas, namespace, keep).await?;
                sorted.stamps.push((pin, stamp));
            }
        }
        match changes {
            Ok(changes) => sorted.followed.push(changes),
            Err(reason) => {
                sorted.scanned.push(pin);
                sorted.reason = Some(reason);
            }
        }
    }
    Ok(sorted)
}

/// Lists the changes of one shard in at most `room` bytes, and subtracts their size from it.
async fn read_log(
    replicas: &impl Replicas,
    namespace: &Arc<Namespace>,
    (base, stamp): (Pin, u64),
    pin: Pin,
    room: &mut usize,
) -> Result<Result<ShardChanges, ScanReason>> {
    let mut changes = ShardChanges {
        pin,
        base: base.revision(),
        keys: BTreeSet::new(),
        missed: BTreeSet::new(),
        elements: BTreeSet::new(),
        moved: BTreeSet::new(),
        usage: Usage::default(),
    };
    if base.revision() > pin.revision() {
        return Ok(Err(ScanReason::OtherHistory));
    }
    // The stamp follows its cut, so a renewed cut looks for it in the later entries.
    let is_renewed = base == pin;
    let last = match is_renewed {
        true => Pin::new(pin.shard(), Revision::new(u64::MAX)),
        false => pin,
    };
    let (mut after, mut len, mut has_stamp) = (base.revision(), 0, false);
    loop {
        let Some(page) = read_log_page(replicas, namespace, after, last).await? else {
            return Ok(Err(ScanReason::ChangesGone));
        };
        has_stamp |= page.holds.contains(&(base.revision(), stamp));
        (changes.usage, after) = (page.usage, page.through);
        if is_renewed {
            break;
        }
        if page.has_unlisted {
            return Ok(Err(ScanReason::Cleared));
        }
        changes.moved.extend(page.moved);
        let lists = [
            (&mut changes.keys, page.keys),
            (&mut changes.elements, page.elements),
        ];
        for (all, listed) in lists {
            for key in listed {
                let size = key.len() + KEY_OVERHEAD;
                len += if all.insert(key) { size } else { 0 };
            }
        }
        if len > *room {
            return Ok(Err(ScanReason::TooManyChanges));
        }
        if after >= pin.revision() {
            break;
        }
        read(replicas, namespace, request(pin, PinnedRead::Hold)).await?;
    }
    if !has_stamp {
        return Ok(Err(ScanReason::OtherHistory));
    }
    *room -= len;
    Ok(Ok(changes))
}

/// Reads at least one entry after `after`, with retries. Returns `None` if the log cannot supply them.
async fn read_log_page(
    replicas: &impl Replicas,
    namespace: &Arc<Namespace>,
    after: Revision,
    last: Pin,
) -> Result<Option<Box<LoggedChanges>>> {
    let mut backoff = Backoff::default();
    loop {
        let request = request(last, PinnedRead::Changes { after });
        let error = match replicas.strong(namespace, request).await {
            Ok(Response::Changes(page)) if page.through > after => {
                let keys = page.keys.iter().chain(&page.elements);
                let len = keys.map(Bytes::len).sum::<usize>();
                replicas.pace(len as u64).await?;
                return Ok(Some(page));
            }
            Ok(Response::Changes(_)) if last.revision().get() == u64::MAX => return Ok(None),
            Ok(_) => RequestError {
                cause: "the leader of a shard has not applied the entries of the cut".to_owned(),
                is_transient: true,
            },
            Err(NodeError::Strong(
                model::Error::HistoryCompacted { .. }
                | model::Error::Storage { .. }
                | model::Error::PinLost,
            )) => return Ok(None),
            Err(_) if is_dropped(replicas, namespace) => return Ok(None),
            Err(error) => request_error(error),
        };
        (backoff.after(replicas, error.during(reading(namespace)))).await?;
    }
}

/// The state of a changed key at the cut.
pub(crate) struct ChangedKey {
    pub(crate) key: Bytes,
    /// `None` if the key is deleted.
    pub(crate) record: Option<Record>,
    /// The position of its shard in the list that was read.
    pub(crate) shard: usize,
}

/// Reads the lowest changed keys of `shards`, and removes them from their lists. The result is ascending,
/// and is empty only after the last key.
pub(crate) async fn read_keys(
    replicas: &impl Replicas,
    namespace: &Arc<Namespace>,
    shards: &mut [ShardChanges],
) -> Result<VecDeque<ChangedKey>> {
    let count = shards.iter().filter(|one| !one.keys.is_empty()).count();
    let len_max = u32::try_from(request_len(replicas) / count.max(1)).unwrap_or(u32::MAX);
    let (mut reads, mut batches) = (Vec::new(), Vec::new());
    for (at, shard) in shards.iter().enumerate() {
        let keys = batch(shard.keys.iter(), BATCH_KEYS.div_ceil(count.max(1)));
        if let Some(last) = keys.last() {
            let has_more = keys.len() < shard.keys.len();
            batches.push((at, has_more.then(|| last.clone())));
            let items = request(shard.pin, PinnedRead::Items { keys, len_max });
            reads.push(read(replicas, namespace, items));
        }
    }
    let (mut records, mut ends, mut len) = (BTreeMap::new(), Vec::new(), 0);
    for (response, (_, batch_end)) in join_all(reads).await.into_iter().zip(&batches) {
        let page = match response? {
            Some(Response::ShardPage(page)) => page,
            Some(_) => return Err(unexpected_reply(namespace)),
            None => return Err(cut_lost(namespace)),
        };
        ends.extend(page.resume_after.or_else(|| batch_end.clone()));
        for Item { key, record } in page.items {
            len += key.len() + record.value.len();
            records.insert(key, record);
        }
    }
    // The keys after the shortest page must wait, because that shard may have lower ones.
    let end = ends.into_iter().min();
    let mut changed = Vec::new();
    for (shard, _) in batches {
        let keys = &mut shards[shard].keys;
        while (keys.first()).is_some_and(|key| end.as_ref().is_none_or(|end| key <= end))
            && let Some(key) = keys.pop_first()
        {
            let record = records.remove(&key);
            changed.push(ChangedKey { key, record, shard });
        }
    }
    changed.sort_by(|one, other| one.key.cmp(&other.key));
    if !changed.is_empty() {
        replicas.pace(len as u64).await?;
    }
    Ok(changed.into())
}

/// Reads the first of the `unread` rows of the collection `id`, and advances past them. A deleted row has
/// no value.
pub(crate) async fn read_rows(
    replicas: &impl Replicas,
    namespace: &Arc<Namespace>,
    pin: Pin,
    id: CollectionId,
    unread: &mut &[Bytes],
) -> Result<Vec<(Bytes, Option<Bytes>)>> {
    let mut rows = batch(unread.iter(), BATCH_KEYS);
    let elements = PinnedRead::Elements {
        id,
        rows: rows.clone(),
        len_max: u32::try_from(request_len(replicas)).unwrap_or(u32::MAX),
    };
    let page = match read(replicas, namespace, request(pin, elements)).await? {
        Some(Response::Rows(page)) => page,
        Some(_) => return Err(unexpected_reply(namespace)),
        None => return Err(cut_lost(namespace)),
    };
    rows.retain(|row| page.resume_after.as_ref().is_none_or(|last| row <= last));
    *unread = &unread[rows.len()..];
    let mut values = BTreeMap::from_iter(page.rows);
    let len = values.values().map(Bytes::len).sum::<usize>();
    replicas.pace(len as u64).await?;
    let with_value = |row: Bytes| {
        let value = values.remove(&row);
        (row, value)
    };
    Ok(rows.into_iter().map(with_value).collect())
}

/// Returns the first `count` keys, or fewer if they are long.
fn batch<'a>(keys: impl Iterator<Item = &'a Bytes>, count: usize) -> Vec<Bytes> {
    let mut len = 0;
    let fits = |key: &&Bytes| {
        let has_room = len < BATCH_LEN;
        len += key.len();
        has_room
    };
    keys.take(count).take_while(fits).cloned().collect()
}
