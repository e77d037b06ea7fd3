//! Reads a strong namespace at one cut, and writes restored keys to one.
//!
//! One task uploads all shards of a namespace, as part of one partition of the backup. Every attempt
//! takes its own cut, so the tasks of a backup need no agreement, and a partition that is uploaded
//! twice is still valid in either version (`backup-4`).

use std::sync::Arc;

use ringwood_node::{Namespace, NodeError, Outcome};
use ringwood_protocol::topology::Generation;
use ringwood_strong::client::{Request, Response, ScanCursor, ScanRequest};
use ringwood_strong::model::{
    self, Expiry, Item, KeyRange, OpResult, Operation, Put, ReadMode, Scan, Transaction,
};
use ringwood_types::PartitionId;

use crate::error::{Error, Result};
use crate::replicas::{Backoff, Replicas, RequestError, request_len};
use crate::segment::Record;

/// The maximum number of keys in a page.
const PAGE_ITEMS: u32 = 1000;
/// A record of more bytes is written alone, so that no batch exceeds the size of a transaction.
const BATCHED_LEN_MAX: u64 = 1 << 20;

/// One page of a strong namespace. All pages of one scan show the same cut.
#[derive(Clone, Debug)]
pub struct CutPage<C> {
    /// The keys in ascending order.
    pub items: Vec<Item>,
    /// The position of the next page, or `None` on the last page.
    pub cursor: Option<C>,
    /// The highest generation of the namespace's shards.
    pub generation: Generation,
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
    let mut backoff = Backoff::default();
    loop {
        let error = match replicas.strong(namespace, request.clone()).await {
            Ok(Response::Page(page)) => {
                let revisions = page.watch.revisions().iter();
                let generations = revisions.map(|(_, at)| Generation::of_index(at.get()));
                return Ok(CutPage {
                    generation: generations.max().unwrap_or_default(),
                    items: page.items,
                    cursor: page.cursor,
                });
            }
            Ok(_) => RequestError::unexpected_reply(),
            Err(_) if is_dropped(replicas, namespace) => {
                return Ok(CutPage {
                    items: Vec::new(),
                    cursor: None,
                    generation: Generation::FIRST,
                });
            }
            Err(NodeError::Strong(model::Error::PinLost)) => {
                return Err(Error::CutLost(namespace.name().to_owned()));
            }
            Err(error) => request_error(error),
        };
        let action = format!("read the strong namespace {:?}", namespace.name());
        backoff.after(replicas, error.during(action)).await?;
    }
}

fn is_dropped(replicas: &impl Replicas, namespace: &Namespace) -> bool {
    let current = replicas.node().namespace(namespace.name());
    !current.is_ok_and(|one| one.id() == namespace.id())
}

/// Writes records, with retries. A repeated put changes only the revision of its key.
pub(crate) async fn write(
    replicas: &impl Replicas,
    namespace: &Arc<Namespace>,
    records: &[Record],
) -> Result<()> {
    let is_small = |record: &Record| record.bytes() <= BATCHED_LEN_MAX;
    for batch in records.chunk_by(|one, next| is_small(one) && is_small(next)) {
        let mut puts: Vec<Operation> = batch.iter().filter_map(put).collect();
        let mut backoff = Backoff::default();
        while let Err(error) = write_once(replicas, namespace, &mut puts).await {
            let action = format!("write to the strong namespace {:?}", namespace.name());
            backoff.after(replicas, error.during(action)).await?;
        }
    }
    Ok(())
}

/// Sends `puts` as one batch, and removes those that succeed.
async fn write_once(
    replicas: &impl Replicas,
    namespace: &Arc<Namespace>,
    puts: &mut Vec<Operation>,
) -> Result<(), RequestError> {
    let batch = Request::Transact(Transaction {
        then: puts.clone(),
        independent: true,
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
fn request_error(error: impl Into<NodeError>) -> RequestError {
    let error = error.into();
    RequestError {
        is_transient: error.retryable() || error.outcome() == Outcome::Unknown,
        cause: error.to_string(),
    }
}
