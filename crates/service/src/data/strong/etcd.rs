//! [`EtcdStore`]: a strong namespace as the clients of etcd's protocol see it.
//!
//! Every read and write is a [`Nested`] transaction on the only shard. This module completes the range reads
//! that the shard has ended early. `lift` converts revisions, `counts` remembers the counts of paged lists, and
//! `watches` shares one poll among all watches.

mod counts;
mod lift;
mod watches;

use std::sync::Arc;
use std::time::Duration;

use ringwood_api::error::{Code, Outcome};
use ringwood_strong::client::{Request, Response};
use ringwood_strong::model::{
    Event, KeyRange, Nested, NestedPart, NestedResult, OpResult, Operation, RangePage, RangeRead,
    Revision, ShardId, Step, StepResult, Transaction,
};

use super::Strong;
use super::writes::{Committed, StrongWrite};
use crate::admission::Budget;
use crate::backend::Backend;
use crate::context::RequestContext;
use crate::error::{Result, ServiceError};

use counts::Counts;
use lift::Lift;
pub use watches::{EtcdWatches, WatchMessage, WatchStart};
use watches::{Feeds, Log};

/// The size of the items that one call to the shard returns, in bytes.
const PAGE_LEN: u32 = 2 << 20;
/// The maximum size of the items of one response, in bytes.
const RESPONSE_LEN_MAX: usize = 256 << 20;

/// The memory that the etcd clients of a node share.
#[derive(Default)]
pub(crate) struct EtcdState {
    counts: Counts,
    feeds: Feeds,
}

/// The operations of etcd's protocol on one namespace. They take and return [lifted](Lift) revisions.
#[derive(Clone, Copy)]
pub(crate) struct EtcdStore<'a> {
    pub(crate) strong: Strong<'a>,
    pub(crate) backend: &'a Arc<Backend>,
    pub(crate) state: &'a EtcdState,
    /// Limits the memory of large results while they are collected.
    pub(crate) budget: Option<&'a Budget>,
}

impl EtcdStore<'_> {
    pub(crate) fn lifted(self, revision: Revision) -> Revision {
        self.lift().up(revision)
    }

    pub(crate) async fn transact(
        self,
        context: &RequestContext<'_>,
        mut nested: Nested,
    ) -> Result<Committed<NestedResult>> {
        let lift = self.lift();
        lift.lower_request(&mut nested)?;
        let deletion = self
            .strong
            .begin_range_deletion(context, nested.parts().filter_map(deleted_range))?;
        let done = match Counts::page_of_list(&nested) {
            Some(read) => Box::pin(self.list(context, read)).await,
            None => self.run(context, &nested).await,
        };
        if let Some(deletion) = deletion {
            deletion.finish_if(&done, |done| done.result.has_written());
        }
        let mut done = done?;
        done.revision = lift.up(done.revision);
        let mut is_kept = true;
        done.result.change_records(&mut |record| {
            is_kept &= record.is_kept();
            lift.show(record);
        });
        if !is_kept {
            return Err(compacted().with_outcome(outcome_of(&done.result)));
        }
        Ok(done)
    }

    /// Returns the present revision. The rate limit does not apply, because keep-alives need the revision.
    pub(crate) async fn revision(self, context: &RequestContext<'_>) -> Result<Revision> {
        let exempt = self.strong.exempt_namespace();
        let done = call(
            self.strong.through(exempt.as_ref()),
            context,
            Nested::default(),
        )
        .await?;
        Ok(self.lifted(done.revision))
    }

    /// Makes the revisions before `revision` unreadable, unless the namespace is protected. Returns the present one.
    pub(crate) async fn compact(
        self,
        context: &RequestContext<'_>,
        revision: Revision,
    ) -> Result<Revision> {
        let (floor, present) = self.raise_floor(context, Revision::NONE).await?;
        if revision <= floor {
            return Err(compacted());
        }
        if revision > present {
            return Err(future());
        }
        if self.strong.namespace.policy().protected {
            return Ok(present);
        }
        match self.raise_floor(context, revision).await {
            Ok((_, present)) => Ok(present),
            Err(error) => Err(error.with_outcome(Outcome::Unknown)),
        }
    }

    /// Finds the position of a watch that starts at the revision `first`, or else after the present one.
    pub(crate) async fn start_watch(
        self,
        context: &RequestContext<'_>,
        range: KeyRange,
        first: Option<Revision>,
    ) -> Result<WatchStart> {
        self.strong.require_history()?;
        let Some(first) = first else {
            let present = self.revision(context).await?;
            return Ok(WatchStart {
                range,
                after: present,
                present,
                compacted: None,
            });
        };
        let (floor, present) = self.raise_floor(context, Revision::NONE).await?;
        let after = Revision::new(first.get().saturating_sub(1));
        // The shard would never reach a revision of a later generation, which comes from another namespace.
        let is_foreign = first.generation() > present.generation();
        let mut compacted = (first < floor || is_foreign).then_some(floor);
        // Clients ask for all events with revision 1. The floor of a new shard can be a few empty entries later.
        if compacted.is_some() && after == Revision::NONE {
            let start = self.log().read(KeyRange::ALL, after, Duration::ZERO).await;
            if start.is_ok_and(|(events, through)| {
                events
                    .first()
                    .map_or(through.next(), |event| event.revision)
                    > floor
            }) {
                compacted = None;
            }
        }
        Ok(WatchStart {
            range,
            after,
            present,
            compacted,
        })
    }

    /// Opens a stream of watches. `present` is a recent revision.
    pub(crate) fn watches(self, present: Revision) -> EtcdWatches {
        self.state.feeds.join(self.log(), present)
    }

    /// Waits for the next events in `range` that follow `after`.
    pub(crate) async fn changes(self, range: KeyRange, after: Revision) -> Result<Vec<Event>> {
        self.strong.require_history()?;
        let log = self.log();
        self.strong
            .waiters
            .unless_stopping(log.next_events(range, after))
            .await?
    }

    /// Reads one page of a list. If an earlier page has counted the range, it counts only the keys in between.
    async fn list(
        self,
        context: &RequestContext<'_>,
        read: &RangeRead,
    ) -> Result<Committed<NestedResult>> {
        let namespace = self.strong.namespace.id();
        let known = self.state.counts.find(namespace, read);
        let mut nested = Nested::of(
            RangeRead {
                count: known.is_none(),
                ..read.clone()
            }
            .into(),
        );
        if let Some((skipped, _)) = &known {
            nested.then.push(
                RangeRead {
                    range: skipped.clone(),
                    limit: 0,
                    ..read.clone()
                }
                .into(),
            );
        }
        let mut done = self.run(context, &nested).await?;
        let mut results = std::mem::take(&mut done.result.results).into_iter();
        let mut page = page_of(results.next())?;
        if let Some((_, count)) = known {
            page.count = count.saturating_sub(page_of(results.next())?.count);
        }
        self.state
            .counts
            .remember(namespace, read, read.at.unwrap_or(done.revision), &page);
        done.result.results.push(StepResult::Range { page });
        Ok(done)
    }

    /// Runs a transaction with the shard's revisions, and completes its range reads.
    async fn run(
        self,
        context: &RequestContext<'_>,
        nested: &Nested,
    ) -> Result<Committed<NestedResult>> {
        let mut done = call(self.strong, context, nested.clone()).await?;
        let outcome = outcome_of(&done.result);
        let mut pages = Vec::new();
        done.result.find_incomplete(nested, &mut pages);
        if !pages.is_empty() {
            let completed = Box::pin(self.complete(context, pages)).await;
            completed.map_err(|error| error.with_outcome(outcome))?;
        }
        Ok(done)
    }

    async fn complete(
        self,
        context: &RequestContext<'_>,
        pages: Vec<(&RangeRead, &mut RangePage)>,
    ) -> Result<()> {
        // The rate limit has admitted the request as a whole.
        let exempt = self.strong.exempt_namespace();
        let strong = self.strong.through(exempt.as_ref());
        let mut reservation = None;
        let mut earlier_len = 0;
        for (read, page) in pages {
            while let Some(next) = page.next_read(read) {
                let context = RequestContext {
                    deadline: context.deadline.restarted(),
                    ..*context
                };
                let len = earlier_len + page.size() + PAGE_LEN as usize;
                if len > RESPONSE_LEN_MAX {
                    let detail =
                        "the response would exceed 256 MiB; read the range in pages, with a limit";
                    return Err(ServiceError::new(Code::TransactionTooLarge, detail));
                }
                if let Some(budget) = self.budget
                    && !budget
                        .cover(
                            &mut reservation,
                            len,
                            RESPONSE_LEN_MAX,
                            context.deadline.expires_at(),
                        )
                        .await
                {
                    let detail =
                        "the memory for responses is in use; retry, or read the range in pages";
                    return Err(ServiceError::new(Code::Overloaded, detail));
                }
                let mut part = match call(strong, &context, Nested::of(next.into())).await {
                    Err(error) if error.code() == Code::PastCompacted && read.at.is_none() => {
                        let detail =
                            "a compaction has overtaken the read of a large range; read it again";
                        return Err(ServiceError::new(Code::Unavailable, detail));
                    }
                    part => part?,
                };
                page.extend(read, page_of(part.result.results.pop())?);
            }
            earlier_len += page.size();
        }
        Ok(())
    }

    /// Raises the floor to `revision` if it is lower. Returns the floor and the present revision.
    async fn raise_floor(
        self,
        context: &RequestContext<'_>,
        revision: Revision,
    ) -> Result<(Revision, Revision)> {
        let request = Request::RaiseFloor {
            shard: ShardId::default(),
            revision: self.lift().down(revision).unwrap_or_default(),
        };
        match self
            .strong
            .call(request, &context.deadline)
            .await
            .map_err(explain)?
        {
            Response::Versions(page) => Ok((
                self.lifted(page.readable.oldest.revision),
                self.lifted(page.readable.newest.revision),
            )),
            _ => Err(ServiceError::unexpected_reply()),
        }
    }

    fn lift(self) -> Lift {
        Lift::of(self.strong.namespace)
    }

    fn log(self) -> Log {
        Log {
            backend: Arc::clone(self.backend),
            namespace: Arc::clone(self.strong.namespace),
        }
    }
}

async fn call(
    strong: Strong<'_>,
    context: &RequestContext<'_>,
    nested: Nested,
) -> Result<Committed<NestedResult>> {
    let transaction = Transaction::of(Operation::Nested {
        nested: Box::new(nested),
        page_len: PAGE_LEN,
    });
    let mut verdict = strong
        .commit(context, transaction, StrongWrite::default())
        .await
        .map_err(explain)?;
    match verdict.results.pop() {
        Some(OpResult::Nested { result }) => Ok(Committed {
            result,
            revision: verdict.revision,
            replayed: false,
        }),
        _ => Err(ServiceError::unexpected_write_reply()),
    }
}

/// Replaces the errors of reads of the past, whose details have the shard's own revisions.
fn explain(error: ServiceError) -> ServiceError {
    match error.code() {
        Code::PastCompacted => compacted(),
        Code::FutureTime => future(),
        Code::VersionsNotKept => ServiceError::new(
            Code::Unavailable,
            "the shard has not begun to keep versions; retry shortly",
        ),
        _ => error,
    }
}

fn compacted() -> ServiceError {
    ServiceError::new(
        Code::PastCompacted,
        "the versions of this revision are no longer kept",
    )
}

fn future() -> ServiceError {
    ServiceError::new(
        Code::FutureRevision,
        "the namespace has not reached this revision",
    )
}

fn page_of(result: Option<StepResult>) -> Result<RangePage> {
    match result {
        Some(StepResult::Range { page }) => Ok(page),
        _ => Err(ServiceError::unexpected_reply()),
    }
}

fn deleted_range(part: NestedPart<'_>) -> Option<&KeyRange> {
    match part {
        NestedPart::Step(Step::Delete { range, .. }) if range.only_key().is_none() => Some(range),
        _ => None,
    }
}

/// Returns whether a transaction has changed a key.
pub(crate) fn outcome_of(result: &NestedResult) -> Outcome {
    if result.has_written() {
        Outcome::Applied
    } else {
        Outcome::NotApplied
    }
}
