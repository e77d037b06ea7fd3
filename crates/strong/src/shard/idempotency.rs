//! Idempotency records: the result of a transaction, logged in the same entry as its effects.
//!
//! A failure is recorded too. Otherwise a delayed first attempt could succeed after its retry had
//! been refused.

use bytes::Bytes;
use ringwood_wire::Encoded;

use super::draft::Environment;
use super::view::View;
use crate::format::{Deadline, Effects, Expiring, RequestRow, Table};
use crate::injected_bugs::{Plant, is_planted};
use crate::model::{Error, Idempotency, OpResult, Verdict, limits};
use crate::program::Halt;

/// Returns the recorded result of an earlier attempt of the request.
pub(super) fn replay(
    view: &View<'_>,
    request: &Idempotency,
) -> Result<Option<Result<Verdict, Error>>, Halt> {
    let row = view.row::<RequestRow>(Table::Requests, &request.key)?;
    match row.filter(|_| !is_planted(Plant::NoDeduplication)) {
        None => Ok(None),
        Some(row) if row.fingerprint != request.fingerprint => {
            Err(Error::IdempotencyKeyReused.into())
        }
        Some(row) => Ok(Some(row.result.map(|verdict| Verdict {
            replayed: true,
            ..verdict
        }))),
    }
}

/// Adds the record of `result` to `effects`, unless a retry should run again. After an error
/// the caller discards `effects`.
pub(super) fn record(
    effects: &mut Effects,
    request: &Idempotency,
    result: &Result<Verdict, Error>,
    environment: &Environment,
) -> Result<(), Error> {
    let is_transient = matches!(
        result,
        Err(Error::DiskFull
            | Error::QuotaExceeded
            | Error::TimedOut
            | Error::Storage { .. }
            | Error::LeaseMoved { .. })
    );
    let has_failed = !result.as_ref().is_ok_and(Verdict::succeeded);
    if is_transient || has_failed && is_planted(Plant::FailureNotRecorded) {
        return Ok(());
    }
    // A full disk still takes small records, so that a delete can have an idempotency key.
    let is_output = |result: &OpResult| matches!(result, OpResult::Ran { .. });
    let results = result.iter().flat_map(|verdict| &verdict.results);
    if environment.is_disk_full
        && results
            .clone()
            .any(|one| !is_output(one) && one.value_len() > 0)
    {
        return Err(Error::DiskFull);
    }
    let output_len: usize = results
        .filter(|one| is_output(one))
        .map(OpResult::value_len)
        .sum();
    let row = RequestRow {
        fingerprint: request.fingerprint,
        // Such a record still keeps a retry from running again.
        result: match output_len > limits::RECORDED_OUTPUT_LEN_MAX {
            true => Err(Error::OutcomeUnknown),
            false => result.clone(),
        },
    };
    let deadline = Deadline {
        time: environment
            .ttl_start
            .saturating_add(limits::IDEMPOTENCY_WINDOW.as_secs() * 1000),
        kind: Expiring::Request,
        key: request.key.clone(),
    };
    effects.put_row(Table::Requests, request.key.clone(), row.to_vec().into());
    effects.put_row(Table::Deadlines, deadline.row_key(), Bytes::new());
    Ok(environment.check_entry(effects.size())?)
}
