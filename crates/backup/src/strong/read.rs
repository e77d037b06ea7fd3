//! Reads some or all shards of a strong namespace in key order, for a backup.
//!
//! The reads use a *cut*: a snapshot of every shard, such that no transaction is only partly included.
//! Each shard keeps (*pins*) its snapshot only while it is in use, so this module also keeps the cut
//! alive.
//!
//! Every read names a shard and its pinned revision. It therefore does not depend on the present shards
//! of the namespace, or on their leaders.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use ringwood_control::topology::Generation;
use ringwood_node::{Namespace, Node, NodeError};
use ringwood_strong::client::{Request, Response, ScanRequest};
use ringwood_strong::model::{
    self, CollectionId, Item, KeyRange, PinnedRead, ReadMode, RowPage, Scan,
};

use super::request_error;
use crate::cuts::{Cuts, Pin};
use crate::error::{Error, Result};
use crate::replicas::{Backoff, Replicas, RequestError, is_dropped, request_len};

/// How often the leader of a job calls [`hold_cuts`].
pub const HOLD_INTERVAL: Duration = Duration::from_secs(10);

/// The number of keys that a reader buffers for all of its shards together.
const PAGE_ITEMS: usize = 1000;
/// The fewest keys that it buffers for one shard.
const SHARD_ITEMS_MIN: usize = 16;

/// One page of a strong namespace. All pages of one scan show the same cut.
#[derive(Clone, Debug)]
pub struct CutPage<C = CutCursor, K = CollectionPins> {
    /// The keys in ascending order.
    pub items: Vec<Item>,
    /// The position of the next page, or `None` on the last page.
    pub cursor: Option<C>,
    /// The highest generation of the shards that are read.
    pub generation: Generation,
    /// The cut, from which the rows of the page's collections are read.
    pub cut: K,
}

/// The snapshot that holds each collection of a page, by key.
pub type CollectionPins = BTreeMap<Bytes, Pin>;

/// The position of a task in the shards that it reads.
#[derive(Clone, Debug)]
pub struct CutCursor(Vec<ShardCursor>);

#[derive(Clone, Debug)]
struct ShardCursor {
    pin: Pin,
    /// The keys that have been read, and wait for the lower keys of other shards.
    buffered: VecDeque<Item>,
    /// The keys that have not been read, or `None` at the end of the shard.
    unread: Option<KeyRange>,
}

/// Returns the ids of the namespaces whose shards a backup should copy in parallel.
#[must_use]
pub fn namespaces_to_share(node: &Node) -> Vec<u32> {
    let mut all = node.namespace_admin().all();
    all.retain(|one| one.policy().is_strong() && node.strong_layout(one).sharding.count() > 1);
    all.iter().map(|one| one.id().get()).collect()
}

/// Takes a cut of the namespace with this id, and holds it. A dropped namespace has no shards.
///
/// # Errors
/// Fails if a shard stays unavailable. The call can be repeated.
pub async fn take_shared_cut(replicas: &impl Replicas, namespace: u32) -> Result<Vec<Pin>> {
    let all = replicas.node().namespace_admin().all();
    let Some(namespace) = all.iter().find(|one| one.id().get() == namespace) else {
        return Ok(Vec::new());
    };
    let pins = take_cut(replicas, namespace).await?;
    hold(replicas, namespace, &pins).await;
    Ok(pins)
}

/// Postpones the release of all snapshots of `cuts`. Failures are ignored, because a lost snapshot
/// matters only to a task that still needs it.
pub async fn hold_cuts(replicas: &impl Replicas, cuts: &Cuts) {
    let (all, mut holds) = (replicas.node().namespace_admin().all(), Vec::new());
    for namespace in &all {
        if let Some(pins) = cuts.0.get(&namespace.id().get()) {
            holds.push(hold(replicas, namespace, pins));
        }
    }
    join_all(holds).await;
}

async fn hold(replicas: &impl Replicas, namespace: &Arc<Namespace>, pins: &[Pin]) {
    let send = |pin: &Pin| replicas.strong(namespace, request(*pin, PinnedRead::Hold));
    let holds: Vec<_> = pins.iter().map(send).collect();
    join_all(holds).await;
}

async fn take_cut(replicas: &impl Replicas, namespace: &Arc<Namespace>) -> Result<Vec<Pin>> {
    let request = Request::Scan(ScanRequest {
        scan: Scan {
            keys_only: true,
            ..scan(KeyRange::ALL, 1, 1)
        },
        mode: ReadMode::Leader,
        cursor: None,
        snapshot: true,
    });
    match read(replicas, namespace, request).await? {
        Some(Response::Page(page)) => {
            let pins = page.watch.revisions().iter();
            Ok(pins.map(|&(shard, at)| Pin::new(shard, at)).collect())
        }
        Some(_) => Err(unexpected_reply(namespace)),
        None => Ok(Vec::new()),
    }
}

/// Reads one page, with retries. The first page starts from the task's share, or else takes a cut. A
/// namespace that has been dropped has no keys.
pub(crate) async fn read_page(
    replicas: &impl Replicas,
    namespace: &Arc<Namespace>,
    cursor: Option<CutCursor>,
) -> Result<CutPage> {
    let mut cursor = match (cursor, replicas.share().pins(namespace.id().get())) {
        (Some(cursor), _) => cursor,
        (None, Some(pins)) => CutCursor::new(pins, &Bytes::new()),
        (None, None) => CutCursor::new(&take_cut(replicas, namespace).await?, &Bytes::new()),
    };
    let count = cursor.0.len();
    let shards = cursor.0.iter_mut();
    let fills: Vec<_> = shards
        .map(|one| one.fill(replicas, namespace, count))
        .collect();
    join_all(fills).await.into_iter().collect::<Result<()>>()?;
    Ok(cursor.into_page())
}

impl CutCursor {
    /// Returns the position before the key `first` in these shards.
    pub(crate) fn new(pins: &[Pin], first: &Bytes) -> Self {
        let start = |&pin| ShardCursor {
            pin,
            buffered: VecDeque::new(),
            unread: Some(KeyRange {
                start: first.clone(),
                end: None,
            }),
        };
        Self(pins.iter().map(start).collect())
    }

    /// Returns the buffered keys that precede the unread keys of every shard.
    fn into_page(mut self) -> CutPage {
        let unread = self.0.iter().filter_map(|one| one.unread.as_ref());
        let end = unread.map(|range| &range.start).min().cloned();
        let is_ready = |item: &mut Item| end.as_ref().is_none_or(|end| item.key < end);
        let (mut items, mut cut) = (Vec::new(), CollectionPins::new());
        let mut generation = Generation::FIRST;
        for shard in &mut self.0 {
            generation = generation.max(Generation::of_index(shard.pin.revision().get()));
            while let Some(item) = shard.buffered.pop_front_if(is_ready) {
                if item.record.collection.is_some() {
                    cut.insert(item.key.clone(), shard.pin);
                }
                items.push(item);
            }
        }
        items.sort_by(|one, other| one.key.cmp(&other.key));
        CutPage {
            items,
            cursor: end.map(|_| self),
            generation,
            cut,
        }
    }
}

impl ShardCursor {
    /// Fills the buffer of one of `count` shards. If there is no room or nothing to read, it asks for no
    /// keys, which keeps the snapshot alive until the buffered keys have been used.
    async fn fill(
        &mut self,
        replicas: &impl Replicas,
        namespace: &Arc<Namespace>,
        count: usize,
    ) -> Result<()> {
        let lens = self
            .buffered
            .iter()
            .map(|one| one.key.len() + one.record.value.len());
        let len_max = request_len(replicas)
            .div_ceil(count)
            .saturating_sub(lens.sum());
        let limit = (PAGE_ITEMS / count)
            .max(SHARD_ITEMS_MIN)
            .saturating_sub(self.buffered.len());
        let scan = match &self.unread {
            None if self.buffered.is_empty() => return Ok(()),
            Some(range) if len_max > 0 => scan(range.clone(), limit, len_max),
            _ => scan(KeyRange::ALL, 0, 0),
        };
        let only_renews = scan.limit == 0;
        match read(
            replicas,
            namespace,
            request(self.pin, PinnedRead::Keys { scan }),
        )
        .await?
        {
            Some(Response::ShardPage(_)) if only_renews => {}
            Some(Response::ShardPage(page)) => {
                self.buffered.extend(page.items);
                self.unread = page.resume_after.map(|last| KeyRange::after(&last));
            }
            Some(_) => return Err(unexpected_reply(namespace)),
            None => (self.buffered, self.unread) = Default::default(),
        }
        Ok(())
    }
}

/// Reads the rows of the collection `item` that follow the row `after`, with retries.
pub(crate) async fn read_rows(
    replicas: &impl Replicas,
    namespace: &Arc<Namespace>,
    cut: &CollectionPins,
    item: &Item,
    after: Option<Bytes>,
) -> Result<RowPage> {
    let Some(collection) = item.record.collection else {
        return Ok(RowPage::default());
    };
    let pin = *cut.get(&item.key).ok_or_else(|| cut_lost(namespace))?;
    let rows = PinnedRead::Rows {
        id: collection.id,
        after,
        len_max: u32::try_from(request_len(replicas)).unwrap_or(u32::MAX),
    };
    match read(replicas, namespace, request(pin, rows)).await? {
        Some(Response::Rows(page)) => Ok(page),
        Some(_) => Err(unexpected_reply(namespace)),
        // The upload must start again, or it would store a part of the collection.
        None => Err(cut_lost(namespace)),
    }
}

/// Reads the [rows](CollectionId::LEASES) of all leases in `pins`, with retries. A namespace that has been
/// dropped has none.
pub(crate) async fn read_leases(
    replicas: &impl Replicas,
    namespace: &Arc<Namespace>,
    pins: &[Pin],
) -> Result<BTreeMap<Bytes, Bytes>> {
    let mut leases = BTreeMap::new();
    for &pin in pins {
        let (mut after, mut has_more) = (None, true);
        while has_more {
            let rows = PinnedRead::Rows {
                id: CollectionId::LEASES,
                after,
                len_max: u32::try_from(request_len(replicas)).unwrap_or(u32::MAX),
            };
            let page = match read(replicas, namespace, request(pin, rows)).await? {
                Some(Response::Rows(page)) => page,
                Some(_) => return Err(unexpected_reply(namespace)),
                None => return Ok(BTreeMap::new()),
            };
            let lens = page.rows.iter().map(|(row, value)| row.len() + value.len());
            if let len @ 1.. = lens.sum::<usize>() {
                replicas.pace(len as u64).await?;
            }
            leases.extend(page.rows);
            after = page.resume_after;
            has_more = after.is_some();
        }
    }
    Ok(leases)
}

/// Reads from a cut, with retries. Returns `None` if the namespace has been dropped.
pub(super) async fn read(
    replicas: &impl Replicas,
    namespace: &Arc<Namespace>,
    request: Request,
) -> Result<Option<Response>> {
    let mut backoff = Backoff::default();
    loop {
        let error = match replicas.strong(namespace, request.clone()).await {
            Ok(response) => return Ok(Some(response)),
            Err(_) if is_dropped(replicas, namespace) => return Ok(None),
            Err(NodeError::Strong(model::Error::PinLost)) => return Err(cut_lost(namespace)),
            Err(error) => request_error(error),
        };
        (backoff.after(replicas, error.during(reading(namespace)))).await?;
    }
}

pub(super) fn request(pin: Pin, read: PinnedRead) -> Request {
    Request::Snapshot {
        shard: pin.shard(),
        revision: pin.revision(),
        read,
    }
}

fn scan(range: KeyRange, limit: usize, len_max: usize) -> Scan {
    Scan {
        range,
        reverse: false,
        keys_only: false,
        limit: u32::try_from(limit).unwrap_or(u32::MAX),
        len_max: u32::try_from(len_max).unwrap_or(u32::MAX),
    }
}

pub(super) fn cut_lost(namespace: &Namespace) -> Error {
    Error::CutLost {
        namespace: namespace.id().get(),
        name: namespace.name().to_owned(),
    }
}

pub(super) fn unexpected_reply(namespace: &Namespace) -> Error {
    RequestError::unexpected_reply().during(reading(namespace))
}

pub(super) fn reading(namespace: &Namespace) -> String {
    format!("read the strong namespace {:?}", namespace.name())
}
