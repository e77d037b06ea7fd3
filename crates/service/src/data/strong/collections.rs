//! The collections of a strong namespace, for protocols other than Redis.
//!
//! The elements of a collection are read and written in parts, which is how exports and imports move it.

use bytes::Bytes;
use ringwood_api::error::Code;
use ringwood_api::json::CollectionType;
use ringwood_control::topology::Feature;
use ringwood_env::UnixMillis;
use ringwood_node::NodeError;
use ringwood_redis::collection::Element;
use ringwood_redis::remote::{Edit, Part, PartRange, Request as Remote};
use ringwood_strong::client::{Request, Response, WatchCursor};
use ringwood_strong::model::{
    OpResult, Operation, PinnedRead, Revision, ShardId, Transaction, limits,
};

use super::kinds::{collection_type, stored_kind};
use super::{Committed, Strong, StrongWrite};
use crate::context::RequestContext;
use crate::error::{Result, ServiceError};

/// The most bytes of elements in one read. The limit on the results of a transaction also counts
/// their encoding and the head of the collection.
const PART_LEN_MAX: usize = limits::RESULTS_LEN_MAX / 2;

/// The elements to read from a collection.
#[derive(Clone, Copy, Debug)]
pub struct ElementRange {
    /// The position of the first element.
    pub offset: u64,
    /// The maximum number of elements.
    pub limit: usize,
    /// The maximum size of the elements in bytes. The first one may exceed it.
    pub len_max: usize,
}

/// Consecutive elements of a collection.
#[derive(Clone, Debug)]
pub struct CollectionPart {
    /// The type of the collection.
    pub kind: CollectionType,
    /// The position of the first element.
    pub offset: u64,
    /// The elements.
    pub elements: Vec<Element>,
    /// The time at which the collection expires.
    pub expires_at: Option<UnixMillis>,
    /// Whether further elements follow.
    pub has_more: bool,
}

/// A change of one element. [`Edit`] describes the fields.
#[derive(Clone, Debug)]
#[allow(missing_docs)]
pub struct ElementEdit {
    pub kind: CollectionType,
    pub position: Option<u64>,
    pub old: Option<Element>,
    pub new: Option<Element>,
}

/// The result of reading elements.
#[derive(Clone, Debug)]
pub struct CollectionPage {
    /// The elements.
    pub part: CollectionPart,
    /// The number of elements in the whole collection.
    pub length: u64,
    /// The number of expired fields that `part` leaves out. They keep their positions until a write
    /// reclaims them, so that positions change only with the revision.
    pub expired: u64,
    /// The revision of the collection's latest change.
    pub revision: Revision,
}

impl Strong<'_> {
    /// Reads some elements of a collection, or returns `None` if the key does not exist. `snapshot`
    /// is the watch cursor of a scan with a snapshot, from which the elements then come.
    ///
    /// # Errors
    /// `WRONG_TYPE`, `SNAPSHOT_EXPIRED`, an invalid limit, or the error of an unavailable shard.
    pub async fn elements(
        self,
        context: &RequestContext<'_>,
        key: Bytes,
        range: ElementRange,
        snapshot: Option<WatchCursor>,
    ) -> Result<Option<CollectionPage>> {
        let (limit, limit_max) = (range.limit, self.backend.node.page_entries_max());
        if !(1..=limit_max).contains(&limit) {
            return Err(NodeError::InvalidLimit { limit, limit_max }.into());
        }
        let range = PartRange {
            offset: range.offset,
            limit: limit as u64,
            len_max: range
                .len_max
                .min(self.backend.node.page_len_max())
                .min(PART_LEN_MAX) as u64,
        };
        match snapshot {
            None => {
                let read = |shard| self.read_part(context, shard, key.clone(), range, None);
                self.on_shard_of(&key, &context.deadline, read).await
            }
            Some(cut) => {
                let shard = self.pinned_shard(&cut, &key);
                self.read_part(context, shard, key, range, Some(cut)).await
            }
        }
    }

    /// Returns the shard that has `key` in the snapshot `cut`. A snapshot stays in its shard after a split.
    pub(super) fn pinned_shard(self, cut: &WatchCursor, key: &[u8]) -> ShardId {
        let sharding = self.sharding();
        let mut shards = cut.revisions().iter().map(|&(shard, _)| shard);
        let pinned = shards.find(|&shard| sharding.owns(shard, key));
        pinned.unwrap_or_else(|| sharding.of_key(key))
    }

    /// Leaves the expired fields of a hash out of `page`.
    pub(crate) fn without_expired(self, mut page: CollectionPage) -> CollectionPage {
        if page.part.kind == CollectionType::Hash {
            let now = self.node().expiry_time();
            let stored = page.part.elements.len();
            page.part.elements.retain(|field| !field.has_expired(now));
            page.expired += (stored - page.part.elements.len()) as u64;
        }
        page
    }

    async fn read_part(
        self,
        context: &RequestContext<'_>,
        shard: ShardId,
        key: Bytes,
        range: PartRange,
        snapshot: Option<WatchCursor>,
    ) -> Result<Option<CollectionPage>> {
        let get = Operation::Get { key: key.clone() };
        let part = Remote::ReadPart { key, range }.on(shard);
        let read = |operations| self.read_shard(context, shard, operations, snapshot.clone());
        match read(vec![get.clone(), part.clone()]).await {
            // One element can exceed the limit, and must then be the only result.
            Err(error) if error.code() == Code::TransactionTooLarge => {}
            results => return page_of(&results?),
        }
        let head = read(vec![get.clone()]).await?;
        let elements = read(vec![part]).await?;
        if read(vec![get]).await? != head {
            let detail = "the collection changed while a large element was read; try again";
            return Err(ServiceError::new(Code::Contended, detail));
        }
        page_of(&[head, elements].concat())
    }

    /// Runs read-only operations on the present state of a shard, or on its snapshot.
    pub(super) async fn read_shard(
        self,
        context: &RequestContext<'_>,
        shard: ShardId,
        operations: Vec<Operation>,
        snapshot: Option<WatchCursor>,
    ) -> Result<Vec<OpResult>> {
        let transaction = Transaction {
            then: operations,
            ..Transaction::default()
        };
        let request = match snapshot {
            None => Request::Transact(transaction),
            Some(cut) => {
                let read = PinnedRead::Transact { transaction };
                Request::Pinned { cut, shard, read }
            }
        };
        match self.call(request, &context.deadline).await? {
            Response::Verdict(verdict) => Ok(verdict.results),
            _ => Err(ServiceError::unexpected_reply()),
        }
    }

    /// Replaces `key` with `part`, or adds the part to the collection if its offset is not 0.
    /// The call can be repeated until the next part is stored. Only an idempotency key makes a later
    /// repetition harmless.
    ///
    /// If the part `is_atomic`, readers see the old value of `key` until the last part is stored.
    ///
    /// # Errors
    /// `PRECONDITION_FAILED` if the earlier parts are missing, or the errors of
    /// [`Strong::transact`].
    pub async fn put_elements(
        self,
        context: &RequestContext<'_>,
        key: Bytes,
        part: CollectionPart,
        is_atomic: bool,
        write: StrongWrite,
    ) -> Result<Committed<OpResult>> {
        let CollectionPart {
            kind,
            offset,
            elements,
            expires_at,
            has_more,
        } = part;
        if elements.is_empty() {
            let detail = "a part needs at least one element; delete the key to remove them all";
            return Err(ServiceError::new(Code::ParameterInvalid, detail));
        }
        let must_wait = has_more && has_field_expiry(kind, &elements);
        let part = Part {
            kind: stored_kind(kind),
            offset,
            elements,
            expires_at,
        };
        let is_hidden = is_atomic && (offset > 0 || has_more);
        if is_hidden {
            self.node().require(Feature::CollectionPatches)?;
        }
        let request = match (must_wait, key.clone()) {
            (_, key) if is_hidden => Remote::WriteHiddenPart {
                key,
                part,
                is_last: !has_more,
            },
            (true, key) => Remote::WriteEarlyPart { key, part },
            (false, key) => Remote::WritePart { key, part },
        };
        let attempt = |shard| self.write(context, request.on(shard), &[], write.clone());
        let done = self.on_shard_of(&key, &context.deadline, attempt).await?;
        if !is_applied(&done.result)? {
            let detail = format!(
                "the key is not a {kind} with at least {offset} elements; store the earlier parts \
                 first"
            );
            return Err(
                ServiceError::new(Code::PreconditionFailed, detail).replayed_if(done.replayed)
            );
        }
        let revision = done.revision;
        Ok(done.with(OpResult::Stored {
            revision,
            expires_at,
        }))
    }

    /// Adds, replaces or removes one element of the existing collection `key`, and keeps its expiry.
    ///
    /// # Errors
    /// `PRECONDITION_FAILED` if the collection is not as the edit expects, or the errors of
    /// [`Strong::transact`].
    pub async fn edit_element(
        self,
        context: &RequestContext<'_>,
        key: Bytes,
        edit: ElementEdit,
        write: StrongWrite,
    ) -> Result<Committed<OpResult>> {
        let ElementEdit {
            kind,
            position,
            old,
            new,
        } = edit;
        let has_valid_position = match kind {
            CollectionType::List => position.is_some() || old.is_none(),
            _ => position.is_none(),
        };
        if !has_valid_position || (old.is_none() && new.is_none()) {
            let detail = "an edit needs `old` or `new`; `old` in a list also needs `position`, which \
                          other types cannot have";
            return Err(ServiceError::new(Code::ParameterInvalid, detail));
        }
        let edit = Edit {
            kind: stored_kind(kind),
            position,
            old,
            new,
        };
        let request = Remote::Edit {
            key: key.clone(),
            edit,
        };
        let attempt = |shard| self.write(context, request.on(shard), &[], write.clone());
        let done = self.on_shard_of(&key, &context.deadline, attempt).await?;
        if !is_applied(&done.result)? {
            let detail = format!(
                "the key is not a {kind} with the old element, or the name, id or position of the \
                 new element is not available; read the collection again"
            );
            return Err(
                ServiceError::new(Code::PreconditionFailed, detail).replayed_if(done.replayed)
            );
        }
        let (revision, expires_at) = (done.revision, None);
        Ok(done.with(OpResult::Stored {
            revision,
            expires_at,
        }))
    }
}

fn has_field_expiry(kind: CollectionType, elements: &[Element]) -> bool {
    kind == CollectionType::Hash && elements.iter().any(|one| one.expires_at().is_some())
}

/// Decodes the output of a program that stores a part, or applies an edit or a patch.
pub(super) fn is_applied(result: &OpResult) -> Result<bool> {
    let output = match result {
        OpResult::Ran { output } => Remote::output(output),
        _ => None,
    };
    output.ok_or_else(ServiceError::unexpected_write_reply)
}

/// Combines the results of a get and of a read of elements.
fn page_of(results: &[OpResult]) -> Result<Option<CollectionPage>> {
    let [OpResult::Got { record }, OpResult::Ran { output }] = results else {
        return Err(ServiceError::unexpected_reply());
    };
    let Some(record) = record else {
        return Ok(None);
    };
    let Some(kind) = collection_type(record) else {
        let detail = "the key holds a value, not a collection; read it as a key";
        return Err(ServiceError::new(Code::WrongType, detail));
    };
    let read = Remote::output::<Option<(u64, Part)>>(output).flatten();
    let (length, part) = read.ok_or_else(ServiceError::unexpected_reply)?;
    Ok(Some(CollectionPage {
        part: CollectionPart {
            kind,
            offset: part.offset,
            has_more: part.offset.saturating_add(part.elements.len() as u64) < length,
            elements: part.elements,
            expires_at: part.expires_at,
        },
        length,
        expired: 0,
        revision: record.revision,
    }))
}
