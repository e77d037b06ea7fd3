//! Evaluates a transaction: checks its conditions, and runs the operations of the chosen branch.
//!
//! Only a shard's leader runs this code. The writes go to a `Draft`, which collects them before
//! anything is logged. Followers receive only the resulting row changes.

mod leases;
mod nested;

use bytes::Bytes;
use ringwood_env::UnixMillis;

use super::draft::Draft;
use crate::format::Table;
use crate::model::{
    Check, Comparison, Condition, DeleteCause, Error, Expiry, KeyRange, Kind, Limit, OpResult,
    Operation, Put, RangeState, Record, Revision, Transaction, Verdict, limits, parts_len,
};
use crate::program::Halt;

pub(super) use leases::{live_lease, live_leases, revoke};

/// Checks the conditions of `transaction`, and runs one of its branches.
pub(super) fn transact(draft: &mut Draft<'_>, transaction: &Transaction) -> Result<Verdict, Halt> {
    if transaction.term < draft.environment.term && transaction.needs_term() {
        return Err(Error::TermEnded.into());
    }
    // Only a part of a transaction across shards has no revision.
    draft.environment.may_be_large =
        transaction.may_be_large() && draft.environment.revision != Revision::NONE;
    draft.must_fit = draft.environment.revision == Revision::NONE
        || transaction.then.len() + transaction.otherwise.len() > 1;
    let mut failed = None;
    for (position, condition) in (0..).zip(&transaction.conditions) {
        if !holds(draft, condition)? {
            failed = Some(position);
            break;
        }
    }
    let branch = match failed {
        None => &transaction.then,
        Some(_) => &transaction.otherwise,
    };
    let mut results = Vec::with_capacity(branch.len());
    let mut results_len = 0;
    for operation in branch {
        results.push(match run(draft, operation, &mut results_len) {
            // An operation checks everything before it writes. Only a failed read can interrupt it.
            Err(Halt::Failed(error))
                if transaction.independent && !matches!(error, Error::Storage { .. }) =>
            {
                OpResult::Failed { error }
            }
            result => result?,
        });
    }
    let revision = draft.environment.revision;
    Ok(Verdict {
        failed,
        results,
        revision: match draft.is_write() || revision == Revision::NONE {
            true => revision,
            false => draft.view.revision(),
        },
        replayed: false,
        is_long: false,
    })
}

/// Fails if the log has not reached `revision`, and otherwise changes nothing.
pub(super) fn check_reached(draft: &Draft<'_>, revision: Revision) -> Result<(), Error> {
    let current = draft.environment.last;
    if revision <= current {
        return Ok(());
    }
    draft.view.observe(current);
    Err(Error::FutureRevision { revision, current })
}

fn holds(draft: &mut Draft<'_>, condition: &Condition) -> Result<bool, Halt> {
    match condition {
        Condition::Key {
            check: Check::OnBehalfOf { .. },
            ..
        } => Ok(true),
        Condition::Key { key, check } => {
            if let Check::Revision { is, revision } | Check::Created { is, revision } = *check
                && is == Comparison::Equal
            {
                check_reached(draft, revision)?;
            }
            let record = draft.get_and_keep(key)?;
            match *check {
                Check::AbsentSince { revision } if record.is_none() => {
                    check_reached(draft, revision)?;
                    // The deletion may be uncommitted.
                    draft.view.observe(draft.environment.last);
                    let deletions = draft.view.deletions;
                    Ok(deletions.is_none_or(|known| !known.may_include(key, revision)))
                }
                // INVARIANT manifests-1: the chunks of an upload may be reclaimed once the shard's fence has
                // reached the commit limit. A later put would store a manifest without its chunks.
                Check::CommitLimit { time } => match fence(draft)?.max(draft.environment.now) {
                    reached if reached >= time => Err(Error::TimedOut.into()),
                    _ => Ok(true),
                },
                Check::Value { .. } if record.as_ref().is_some_and(Record::is_chunked) => {
                    Ok(passes(draft.get_value(key)?.as_ref(), check))
                }
                _ => Ok(passes(record.as_ref(), check)),
            }
        }
        // The token describes a shard that has split.
        Condition::Range { shard, .. } if *shard != draft.environment.shard => Ok(false),
        Condition::Range { range, state, .. } => {
            let mut found = RangeState::default();
            for (_, footprint) in draft.list(range)? {
                found.add(footprint.revision);
            }
            Ok(found == *state)
        }
    }
}

fn passes(record: Option<&Record>, check: &Check) -> bool {
    let missing = Record::default();
    let stored = record.unwrap_or(&missing);
    match check {
        Check::Exists { exists } => record.is_some() == *exists,
        Check::Revision { is, revision } => is.holds(&stored.revision, revision),
        Check::Created { is, revision } => is.holds(&stored.created, revision),
        Check::Version { is, version } => is.holds(&stored.version, version),
        Check::Value { is, value } => {
            record.is_some() && stored.kind() == Kind::PLAIN && is.holds(&stored.value, value)
        }
        Check::Lease { lease } => stored.lease == Some(*lease),
        Check::AbsentSince { .. } => record.is_none(),
        Check::CommitLimit { .. } | Check::OnBehalfOf { .. } => true,
    }
}

fn run(
    draft: &mut Draft<'_>,
    operation: &Operation,
    results_len: &mut usize,
) -> Result<OpResult, Halt> {
    match operation {
        Operation::Get { key } => get(draft, key, results_len),
        Operation::Put { put: new } => put(draft, new),
        Operation::Delete { key } => {
            let record = draft.get(key)?;
            match &record {
                Some(record) => draft.delete(key, record.into(), DeleteCause::Requested)?,
                None => draft.delete_hidden(key)?,
            }
            let keys = record.is_some().into();
            Ok(OpResult::Deleted { keys })
        }
        Operation::DeleteRange { range } => {
            let listed = draft.with_hidden(|draft| draft.list(range))?;
            for (key, footprint) in &listed {
                draft.delete(key, *footprint, DeleteCause::Requested)?;
            }
            let keys = listed.len() as u64;
            Ok(OpResult::Deleted { keys })
        }
        Operation::Range { read } => {
            let result = draft.read_range(read)?;
            count_result(result.value_len(), results_len)?;
            Ok(result)
        }
        Operation::Nested { nested, page_len } => {
            nested::run(draft, nested, *page_len).map(|result| OpResult::Nested { result })
        }
        Operation::Increment { key, by, expiry } => increment(draft, key, *by, *expiry),
        Operation::Expire { key, expiry } => set_expiry(draft, key, *expiry),
        Operation::Grant { lease, ttl_seconds } => leases::grant(draft, *lease, *ttl_seconds),
        Operation::Revoke { lease } => revoke(draft, *lease).map(|keys| OpResult::Deleted { keys }),
        Operation::Lock { key, lease, value } => leases::lock(draft, key, *lease, value),
        Operation::Run { program } => {
            let output = draft.run(program)?;
            count_result(parts_len(&output), results_len)?;
            Ok(OpResult::Ran { output })
        }
        Operation::Fence { key, time } => {
            // INVARIANT manifests-1: a hidden manifest can return, so its chunks must stay.
            let result = draft.with_hidden(|draft| get(draft, key, results_len))?;
            raise_fence(draft, *time).map(|()| result)
        }
        Operation::RaiseTerm { term, .. } => {
            draft.raise_term(*term);
            Ok(OpResult::Got { record: None })
        }
        Operation::Pin => {
            let last = draft.environment.last;
            draft.lock_range(&KeyRange::ALL);
            draft.view.observe(last);
            draft.changes.pins = true;
            let revisions = vec![last];
            Ok(OpResult::Pinned { revisions })
        }
    }
}

fn get(draft: &mut Draft<'_>, key: &Bytes, results_len: &mut usize) -> Result<OpResult, Halt> {
    let record = draft.get_value(key)?.inspect(|_| draft.touch(key));
    let len = record.as_ref().map_or(0, |record| record.value.len());
    count_result(len, results_len)?;
    let record = record.map(|record| record.written_at(draft.environment.revision));
    Ok(OpResult::Got { record })
}

fn fence(draft: &Draft<'_>) -> Result<UnixMillis, Halt> {
    Ok(draft.view.row(Table::Fence, &[])?.unwrap_or(0))
}

fn raise_fence(draft: &mut Draft<'_>, time: UnixMillis) -> Result<(), Halt> {
    if fence(draft)? >= time {
        return Ok(());
    }
    // A fence in the future would refuse the manifests of running uploads.
    if time.saturating_add(draft.environment.presumed_ms) > draft.environment.now {
        return Err(Error::TimedOut.into());
    }
    draft.set_fence(time);
    Ok(())
}

const fn count_result(len: usize, results_len: &mut usize) -> Result<(), Limit> {
    if len > 0 && *results_len > 0 && *results_len + len > limits::RESULTS_LEN_MAX {
        return Err(Limit::ResultsLen);
    }
    *results_len += len;
    Ok(())
}

fn put(draft: &mut Draft<'_>, put: &Put) -> Result<OpResult, Halt> {
    if let Some(lease) = put.lease {
        leases::check_covers(draft, lease, &put.key)?;
    }
    let expires_at = put.expiry.time(draft.environment.ttl_start);
    let record = Record {
        lease: put.lease,
        expires_at,
        content_type: put.content_type.clone(),
        value: put.value.clone(),
        ..Record::default()
    };
    let current = draft.get(&put.key)?;
    draft.put(&put.key, current.as_ref(), record)?;
    Ok(OpResult::Stored {
        revision: draft.environment.revision,
        expires_at,
    })
}

#[inline(never)]
fn set_expiry(draft: &mut Draft<'_>, key: &Bytes, expiry: Expiry) -> Result<OpResult, Halt> {
    let Some(current) = draft.get(key)? else {
        return Ok(OpResult::Got { record: None });
    };
    let expires_at = expiry.time(draft.environment.ttl_start);
    let record = Record {
        expires_at,
        ..current.clone()
    };
    draft.put(key, Some(&current), record)?;
    Ok(OpResult::Stored {
        revision: draft.environment.revision,
        expires_at,
    })
}

fn increment(
    draft: &mut Draft<'_>,
    key: &Bytes,
    by: i64,
    expiry: Expiry,
) -> Result<OpResult, Halt> {
    let current = draft.get(key)?;
    let mut record = current.clone().unwrap_or_else(|| Record {
        expires_at: expiry.time(draft.environment.ttl_start),
        value: Bytes::from_static(b"0"),
        ..Record::default()
    });
    if record.is_joined() {
        record = draft.join(record)?;
    }
    if record.kind() != Kind::PLAIN {
        return Err(Error::WrongKind.into());
    }
    let text = str::from_utf8(&record.value).map_err(|_| Error::NotAnInteger)?;
    let total: i64 = text.parse().map_err(|_| Error::NotAnInteger)?;
    let value = total.checked_add(by).ok_or(Error::Overflow)?;
    record.value = value.to_string().into();
    draft.put(key, current.as_ref(), record)?;
    let revision = draft.environment.revision;
    Ok(OpResult::Counted { value, revision })
}
