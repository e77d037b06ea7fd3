//! Reads and applies [patches](CollectionPatch) of collections, for a mirror.
//!
//! The change feed delivers most patches. A mirror reads rows here for a whole copy, or if the rows of a write
//! were too large for its event. In the second case the shard's log names the changed rows, and a snapshot has
//! their values.

use bytes::Bytes;
use ringwood_api::error::Code;
use ringwood_control::topology::Feature;
use ringwood_redis::remote::{PatchPage, PatchWrite, Request as Remote};
use ringwood_strong::client::{Request, Response, WatchCursor};
use ringwood_strong::model::{
    CollectionId, CollectionPatch, OpResult, PinnedRead, Revision, ShardId, row_number,
};
use ringwood_wire::Encoded;

use super::collections::is_applied;
use super::{Committed, Strong, StrongWrite};
use crate::context::RequestContext;
use crate::error::{Result, ServiceError};

/// The most bytes of rows in one page. It is the size of a page of changed rows too.
const PAGE_LEN_MAX: usize = 1 << 20;
/// The most changed rows in one page. Rows of the usual size fill a page earlier.
const CHANGED_ROWS_MAX: usize = 4096;

/// The start of a page of rows.
#[derive(Clone, Copy, Debug, Default)]
pub struct RowPosition {
    /// Selects only the rows that have changed after this revision. It needs a snapshot.
    pub since: Option<Revision>,
    /// The last row that earlier pages have covered.
    pub after: Option<u64>,
}

/// The rows to read from a collection.
#[derive(Clone, Debug)]
pub struct RowRange {
    /// The start of the page.
    pub start: RowPosition,
    /// The approximate maximum size of the rows, in bytes. With 0, the page has only the state.
    pub len_max: usize,
    /// The watch cursor of a scan with a snapshot, from which the rows then come.
    pub snapshot: Option<WatchCursor>,
}

/// The state of a collection, and one page of its rows.
#[derive(Clone, Debug)]
pub struct RowsPage {
    /// The state and the rows.
    pub patch: CollectionPatch,
    /// The revision of the collection's latest change.
    pub revision: Revision,
    /// The start of the next page, if there is one.
    pub next: Option<RowPosition>,
}

/// The place from which the pages of one request are read.
#[derive(Clone, Copy)]
struct Source<'a> {
    key: &'a Bytes,
    shard: ShardId,
    snapshot: Option<&'a WatchCursor>,
}

impl Strong<'_> {
    /// Reads one page of the rows of `key`, or returns `None` if it is no collection.
    ///
    /// # Errors
    /// `UPGRADE_REQUIRED`, `SNAPSHOT_EXPIRED`, `HISTORY_COMPACTED`, or the error of an unavailable shard.
    pub async fn read_patch(
        self,
        context: &RequestContext<'_>,
        key: &Bytes,
        range: &RowRange,
    ) -> Result<Option<RowsPage>> {
        self.node().require(Feature::CollectionPatches)?;
        let snapshot = range.snapshot.as_ref();
        let read = |shard| {
            let source = Source {
                key,
                shard,
                snapshot,
            };
            self.read_rows(context, source, range)
        };
        match snapshot {
            Some(cut) => read(self.pinned_shard(cut, key)).await,
            None => self.on_shard_of(key, &context.deadline, read).await,
        }
    }

    /// Applies a patch to `key`, or stores one of its pieces out of sight.
    ///
    /// # Errors
    /// `PRECONDITION_FAILED` if the patch does not lead to the state that it names, `UPGRADE_REQUIRED`, or
    /// the errors of [`Strong::transact`].
    pub async fn write_patch(
        self,
        context: &RequestContext<'_>,
        key: &Bytes,
        patch: PatchWrite,
        write: StrongWrite,
    ) -> Result<Committed<OpResult>> {
        self.node().require(Feature::CollectionPatches)?;
        let expires_at = patch.patch.expires_at;
        let moved_from = patch.moved_from.clone();
        let request = Remote::WritePatch {
            key: key.clone(),
            write: patch,
        };
        let attempt = async |shard| {
            if (moved_from.as_ref()).is_some_and(|from| self.sharding().of_key(from) != shard) {
                let detail = "the two keys are in different shards; send a whole patch instead";
                return Err(ServiceError::new(Code::PreconditionFailed, detail));
            }
            (self.write(context, request.on(shard), &[], write.clone())).await
        };
        let done = self.on_shard_of(key, &context.deadline, attempt).await?;
        if !is_applied(&done.result)? {
            let detail = "the patch does not lead to the state that it names, because the key has another \
                          state or an earlier piece is missing; send a whole patch";
            let error = ServiceError::new(Code::PreconditionFailed, detail);
            return Err(error.replayed_if(done.replayed));
        }
        let revision = done.revision;
        Ok(done.with(OpResult::Stored {
            revision,
            expires_at,
        }))
    }

    async fn read_rows(
        self,
        context: &RequestContext<'_>,
        source: Source<'_>,
        range: &RowRange,
    ) -> Result<Option<RowsPage>> {
        let RowPosition { since, after } = range.start;
        let len_max = match since {
            Some(_) => 0,
            None => range.len_max.min(PAGE_LEN_MAX),
        };
        let request = Remote::ReadPatch {
            key: source.key.clone(),
            after,
            len_max: u32::try_from(len_max).unwrap_or(u32::MAX),
        };
        let stored: Option<PatchPage> = self.run_read(context, source, &request).await?;
        let Some(stored) = stored else {
            return Ok(None);
        };
        let mut page = RowsPage {
            patch: stored.patch,
            revision: stored.revision,
            next: (stored.resume_after).map(|row| RowPosition {
                since: None,
                after: Some(row),
            }),
        };
        if let Some(since) = since {
            let changed = self.changed_rows(context, source, stored.id, (since, after));
            let (numbers, next) = changed.await?;
            self.read_values(context, source, &numbers, &mut page.patch)
                .await?;
            page.next = match page.patch.rows.last() {
                Some(&(last, _)) if page.patch.rows.len() < numbers.len() => Some(RowPosition {
                    since: Some(since),
                    after: Some(last),
                }),
                _ => next,
            };
        }
        Ok(Some(page))
    }

    /// Returns the rows after `after` that the next part of the log has changed in the collection `id`, and
    /// the start of the following part if the snapshot includes one.
    async fn changed_rows(
        self,
        context: &RequestContext<'_>,
        source: Source<'_>,
        id: CollectionId,
        (since, after): (Revision, Option<u64>),
    ) -> Result<(Vec<u64>, Option<RowPosition>)> {
        let mut pins = source.snapshot.into_iter().flat_map(WatchCursor::revisions);
        let Some(&(shard, revision)) = pins.find(|(shard, _)| *shard == source.shard) else {
            let detail = "`since` needs `as_of`, with a snapshot that includes the key";
            return Err(ServiceError::new(Code::ParameterInvalid, detail).with_parameter("since"));
        };
        if since >= revision {
            return Ok((Vec::new(), None));
        }
        let request = Request::Snapshot {
            shard,
            revision,
            read: PinnedRead::Changes { after: since },
        };
        let Response::Changes(changes) = self.call(request, &context.deadline).await? else {
            return Err(ServiceError::unexpected_reply());
        };
        let rows = (changes.elements.iter()).filter_map(|key| CollectionId::of_row_key(key));
        let numbers = rows.filter_map(|(owner, row)| row_number(row).filter(|_| owner == id));
        let next = (changes.through < revision).then_some(RowPosition {
            since: Some(changes.through),
            after: None,
        });
        Ok((numbers.filter(|&row| Some(row) > after).collect(), next))
    }

    /// Gives `patch` the values of the first rows of `numbers`.
    async fn read_values(
        self,
        context: &RequestContext<'_>,
        source: Source<'_>,
        numbers: &[u64],
        patch: &mut CollectionPatch,
    ) -> Result<()> {
        let rows = numbers.iter().take(CHANGED_ROWS_MAX);
        let request = Remote::ReadRows {
            key: source.key.clone(),
            rows: (rows.map(|row| Bytes::copy_from_slice(&row.to_be_bytes()))).collect(),
        };
        let values: Vec<Option<Bytes>> = self.run_read(context, source, &request).await?;
        patch.rows = numbers.iter().copied().zip(values).collect();
        Ok(())
    }

    async fn run_read<T: Encoded>(
        self,
        context: &RequestContext<'_>,
        source: Source<'_>,
        request: &Remote,
    ) -> Result<T> {
        let operations = vec![request.on(source.shard)];
        let results = self.read_shard(context, source.shard, operations, source.snapshot.cloned());
        let output = match &results.await?[..] {
            [OpResult::Ran { output }] => Remote::output(output),
            _ => None,
        };
        output.ok_or_else(ServiceError::unexpected_reply)
    }
}
