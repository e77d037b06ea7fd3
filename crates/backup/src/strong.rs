//! Reads a strong namespace at one cut, and writes restored keys to one.
//!
//! One task uploads all shards of a namespace, as part of one partition of the backup. Every attempt
//! takes its own cut, so the tasks of a backup need no agreement, and a partition that is uploaded
//! twice is still valid in either version (`backup-4`).

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::join_all;
use ringwood_node::{Namespace, NodeError, Outcome};
use ringwood_protocol::topology::Generation;
use ringwood_redis::remote::{self, Restore};
use ringwood_strong::client::{Request, Response, ScanCursor, ScanRequest, WatchCursor};
use ringwood_strong::model::{
    self, Expiry, Item, KeyRange, OpResult, Operation, PinnedRead, Put, ReadMode, RowPage, Scan,
    Transaction,
};
use ringwood_types::PartitionId;

use crate::error::{Error, Result};
use crate::replicas::{Backoff, Replicas, RequestError, is_dropped, request_len};
use crate::segment::Record;

/// The maximum number of keys in a page.
const PAGE_ITEMS: u32 = 1000;
/// A record of more bytes is written alone, so that no batch exceeds the size of a transaction.
const BATCHED_LEN_MAX: u64 = 1 << 20;

/// One page of a strong namespace. All pages of one scan show the same cut.
#[derive(Clone, Debug)]
pub struct CutPage<C, K = WatchCursor> {
    /// The keys in ascending order.
    pub items: Vec<Item>,
    /// The position of the next page, or `None` on the last page.
    pub cursor: Option<C>,
    /// The highest generation of the namespace's shards.
    pub generation: Generation,
    /// The cut, from which the rows of the page's collections are read. `None` if the namespace has
    /// been dropped.
    pub cut: Option<K>,
}

/// Returns whether a key belongs in a backup. A leased key does not, because the lease that would
/// delete it is not restored. Neither does a collection that a restore has not finished.
pub(crate) fn is_kept(item: &Item) -> bool {
    let record = &item.record;
    record.lease.is_none() && !(record.collection.is_some() && record.value.is_empty())
}

/// Returns the partition of a backup that holds all keys of a strong namespace.
pub(crate) fn partition_of(namespace: &Namespace, partitions: u32) -> PartitionId {
    let number = namespace.id().get() % partitions.max(1);
    PartitionId::new(u16::try_from(number).unwrap_or_default())
}

/// Reads one page, with retries. The first page takes the cut. A namespace that has been dropped has
/// no keys.
pub(crate) async fn read_page(
    replicas: &impl Replicas,
    namespace: &Arc<Namespace>,
    cursor: Option<ScanCursor>,
) -> Result<CutPage<ScanCursor>> {
    let request = Request::Scan(ScanRequest {
        scan: Scan {
            range: KeyRange::ALL,
            reverse: false,
            keys_only: false,
            limit: PAGE_ITEMS,
            len_max: u32::try_from(request_len(replicas)).unwrap_or(u32::MAX),
        },
        mode: ReadMode::Leader,
        cursor,
        snapshot: true,
    });
    let page = match read(replicas, namespace, request).await? {
        Some(Response::Page(page)) => page,
        Some(_) => return Err(RequestError::unexpected_reply().during(reading(namespace))),
        None => {
            return Ok(CutPage {
                items: Vec::new(),
                cursor: None,
                generation: Generation::FIRST,
                cut: None,
            });
        }
    };
    let revisions = page.watch.revisions().iter();
    let generations = revisions.map(|(_, at)| Generation::of_index(at.get()));
    Ok(CutPage {
        generation: generations.max().unwrap_or_default(),
        items: page.items,
        cursor: page.cursor,
        cut: Some(page.watch),
    })
}

/// Reads the rows of the collection `item` that follow the row `after`, with retries.
pub(crate) async fn read_rows(
    replicas: &impl Replicas,
    namespace: &Arc<Namespace>,
    cut: &WatchCursor,
    item: &Item,
    after: Option<Bytes>,
) -> Result<RowPage> {
    let Some(collection) = item.record.collection else {
        return Ok(RowPage::default());
    };
    let request = Request::Pinned {
        cut: cut.clone(),
        shard: (replicas.node().strong_layout(namespace).sharding).of_key(&item.key),
        read: PinnedRead::Rows {
            id: collection.id,
            after,
            len_max: u32::try_from(request_len(replicas)).unwrap_or(u32::MAX),
        },
    };
    match read(replicas, namespace, request).await? {
        Some(Response::Rows(page)) => Ok(page),
        Some(_) => Err(RequestError::unexpected_reply().during(reading(namespace))),
        // The upload must start again, or it would store a part of the collection.
        None => Err(Error::CutLost(namespace.name().to_owned())),
    }
}

/// Reads from a cut, with retries. Returns `None` if the namespace has been dropped.
async fn read(
    replicas: &impl Replicas,
    namespace: &Arc<Namespace>,
    request: Request,
) -> Result<Option<Response>> {
    let mut backoff = Backoff::default();
    loop {
        let error = match replicas.strong(namespace, request.clone()).await {
            Ok(response) => return Ok(Some(response)),
            Err(_) if is_dropped(replicas, namespace) => return Ok(None),
            Err(NodeError::Strong(model::Error::PinLost)) => {
                return Err(Error::CutLost(namespace.name().to_owned()));
            }
            Err(error) => request_error(error),
        };
        (backoff.after(replicas, error.during(reading(namespace)))).await?;
    }
}

fn reading(namespace: &Namespace) -> String {
    format!("read the strong namespace {:?}", namespace.name())
}

/// Writes the records of a backup to a strong namespace, in their order.
#[derive(Default)]
pub(crate) struct Loader {
    /// The head of the collection whose rows are being written. It is written after the last one.
    head: Option<Record>,
}

impl Loader {
    /// Writes records, with retries. `next` is the record that follows them. A repeated write
    /// changes only the revision of its key.
    pub(crate) async fn write(
        &mut self,
        replicas: &impl Replicas,
        namespace: &Arc<Namespace>,
        mut records: &[Record],
        next: Option<&Record>,
    ) -> Result<()> {
        let sharding = replicas.node().strong_layout(namespace).sharding;
        let is_small = |record: &Record| record.bytes() <= BATCHED_LEN_MAX;
        for batch in records.chunk_by(|one, next| is_small(one) && is_small(next)) {
            // A batch cannot have programs, so each shard gets its own transaction for them.
            let (mut puts, mut programs) = (Vec::new(), BTreeMap::<_, Vec<_>>::new());
            for entries in batch.chunk_by(Record::has_key_of) {
                records = &records[entries.len()..];
                let following = records.first().or(next);
                let is_last = following.is_none_or(|record| !record.has_key_of(&entries[0]));
                if !entries[0].is_of_collection() {
                    puts.extend(put(&entries[0]));
                } else if let Some(restore) = self.restore(entries, is_last) {
                    let shard = sharding.of_key(&restore.key);
                    let program = remote::Request::Restore { restore }.on(shard);
                    programs.entry(shard).or_default().push(program);
                }
            }
            let requests = programs.into_values().chain([puts]);
            let writes = requests.map(|operations| write_all(replicas, namespace, operations));
            join_all(writes).await.into_iter().collect::<Result<()>>()?;
        }
        Ok(())
    }

    /// Returns the request for consecutive entries of one collection, or `None` if its head has
    /// expired and was left out.
    fn restore(&mut self, entries: &[Record], is_last: bool) -> Option<Restore> {
        let is_first = entries[0].kind.is_some();
        if is_first {
            self.head = Some(entries[0].clone());
        }
        let head = self
            .head
            .as_ref()
            .filter(|head| head.has_key_of(&entries[0]))?;
        let value = head.values.first()?;
        let rows = entries
            .iter()
            .filter_map(|entry| Some((entry.key.row.clone()?, entry.values.first()?.data.clone())));
        Some(Restore {
            key: head.key.key.clone(),
            kind: head.kind?,
            is_first,
            rows: rows.collect(),
            head: is_last.then(|| (value.data.clone(), value.expires_at)),
        })
    }
}

/// Sends `operations` until all of them have succeeded.
async fn write_all(
    replicas: &impl Replicas,
    namespace: &Arc<Namespace>,
    mut operations: Vec<Operation>,
) -> Result<()> {
    let mut backoff = Backoff::default();
    while !operations.is_empty()
        && let Err(error) = write_once(replicas, namespace, &mut operations).await
    {
        let action = format!("write to the strong namespace {:?}", namespace.name());
        backoff.after(replicas, error.during(action)).await?;
    }
    Ok(())
}

/// Sends `puts` as one request, and removes those that succeed. They are either plain puts, or
/// programs for one shard.
async fn write_once(
    replicas: &impl Replicas,
    namespace: &Arc<Namespace>,
    puts: &mut Vec<Operation>,
) -> Result<(), RequestError> {
    let batch = Request::Transact(Transaction {
        then: puts.clone(),
        independent: matches!(puts.first(), Some(Operation::Put { .. })),
        ..Transaction::default()
    });
    let results = match replicas
        .strong(namespace, batch)
        .await
        .map_err(request_error)?
    {
        Response::Verdict(verdict) if verdict.results.len() == puts.len() => verdict.results,
        _ => return Err(RequestError::unexpected_reply()),
    };
    let failed = (puts.drain(..).zip(results)).filter_map(|(put, result)| match result {
        OpResult::Failed { error } => Some((put, request_error(error))),
        _ => None,
    });
    let errors: Vec<RequestError>;
    (*puts, errors) = failed.unzip();
    let worst = errors.into_iter().min_by_key(|error| error.is_transient);
    worst.map_or(Ok(()), Err)
}

fn put(record: &Record) -> Option<Operation> {
    let value = record.values.first()?;
    let put = Put {
        key: record.key.key.clone(),
        value: value.data.clone(),
        content_type: Some(value.content_type.clone()).filter(|text| !text.is_empty()),
        expiry: (value.expires_at).map_or(Expiry::Never, |time| Expiry::At { time }),
        lease: None,
    };
    Some(Operation::Put { put })
}

/// Converts the error of a request. All requests of a job can be repeated, so an unknown outcome is
/// transient too.
pub(crate) fn request_error(error: impl Into<NodeError>) -> RequestError {
    let error = error.into();
    RequestError {
        is_transient: error.retryable() || error.outcome() == Outcome::Unknown,
        cause: error.to_string(),
    }
}
