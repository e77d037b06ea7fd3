//! Idempotency records: the result of a transaction, logged in the same entry as its effects.
//!
//! A failure is recorded too. Otherwise a delayed first attempt could succeed after its retry had
//! been refused.
//!
//! A record has one of two formats:
//!
//! - Normally it is one row of `Table::Results`, grouped with the records that expire in the same
//!   ten-minute [`Period`]. One range delete removes the whole group. A *marker* row shows that a period
//!   has records.
//! - An *indexed* record is a row of `Table::Requests` and a row of the deadline index, from which `expiry`
//!   deletes it individually. The leader uses this format if the record would need a period
//!   beyond `PERIODS_MAX`.
//!
//! # Invariant
//! - `records-1`: a period with records has a marker, and is deleted only after all of them have expired.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use ringwood_env::UnixMillis;
use ringwood_wire::{Encoded, Reader, Writer};

use super::interface::Context;
use super::view::{View, malformed};
use crate::format::{Deadline, Effect, Effects, Expiring, Period, RequestRow, ResultKey, Table};
use crate::injected_bugs::{Plant, is_planted};
use crate::model::{Error, Idempotency, KeyRange, OpResult, Verdict, limits};
use crate::program::Halt;

/// The most periods that a shard starts, because a lookup reads each one. There are two or three, unless
/// clocks disagree.
const PERIODS_MAX: usize = 4;
/// Room for the row of a usual record, in bytes.
const USUAL_ROW_LEN: usize = 64;

/// A leader's summary of the records in its shard, including the uncommitted ones.
#[derive(Clone, Debug, Default)]
pub(super) struct Records {
    /// The stored periods, each with a time at which all its records have expired.
    periods: BTreeMap<Period, UnixMillis>,
    may_have_indexed: bool,
}

impl Records {
    pub(super) fn load(view: &View<'_>) -> Result<Self, Halt> {
        let mut records = Self::default();
        view.visit(Table::Requests, &KeyRange::ALL, false, |_, _| {
            records.may_have_indexed = true;
            Ok(ControlFlow::Break(()))
        })?;
        view.visit(
            Table::Results,
            &KeyRange::prefix(Period::MARKER_PREFIX.into()),
            false,
            |key, found| {
                let Some(ResultKey::Marker(period)) = ResultKey::parse(key) else {
                    return Err(malformed(Table::Results).into());
                };
                if !found.is_deleted() {
                    records.periods.insert(period, period.end());
                }
                Ok(ControlFlow::Continue(()))
            },
        )?;
        Ok(records)
    }

    /// Notes a row of either table of records that the leader is about to log.
    pub(super) fn observe(&mut self, table: Table, key: &[u8], value: &[u8]) {
        if table == Table::Requests {
            self.may_have_indexed = true;
        } else if let Some(ResultKey::Marker(period) | ResultKey::Record(period)) =
            ResultKey::parse(key)
        {
            let expired_at = self.periods.entry(period).or_default();
            *expired_at = UnixMillis::read(&mut Reader(value))
                .unwrap_or(0)
                .max(*expired_at);
        }
    }

    /// Returns the recorded result of an earlier attempt of the request.
    pub(super) fn replay(
        &self,
        view: &View<'_>,
        request: &Idempotency,
        now: UnixMillis,
    ) -> Result<Option<Result<Verdict, Error>>, Halt> {
        match self
            .find(view, &request.key, now)?
            .filter(|_| !is_planted(Plant::NoDeduplication))
        {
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

    /// Adds the record of `result` to `effects`, unless a retry should run again. The caller checks the
    /// size of `effects`, and discards them after an error.
    pub(super) fn record(
        &self,
        effects: &mut Effects,
        request: &Idempotency,
        result: &Result<Verdict, Error>,
        context: &Context,
    ) -> Result<(), Error> {
        let Some(row) = row_of(request, result, context.is_disk_full)? else {
            return Ok(());
        };
        let time = context
            .now
            .latest()
            .saturating_add(limits::IDEMPOTENCY_WINDOW.as_secs() * 1000);
        let has_room =
            |period: &Period| self.periods.len() < PERIODS_MAX || self.periods.contains_key(period);
        if let Some(period) = Period::of(time).filter(has_room) {
            // INVARIANT records-1: a new leader finds the periods by their markers. Without the marker, it
            // would neither replay nor delete these records.
            if !self.periods.contains_key(&period) {
                effects.put_row(Table::Results, period.marker_key(), Bytes::new());
            }
            let mut value = Writer::new();
            value.reserve(USUAL_ROW_LEN);
            (time, row).write(&mut value);
            effects.put_row(
                Table::Results,
                period.record_key(&request.key),
                value.into_vec().into(),
            );
        } else {
            let deadline = Deadline {
                time,
                kind: Expiring::Request,
                key: request.key.clone(),
            };
            effects.put_row(Table::Requests, request.key.clone(), row.to_vec().into());
            effects.put_row(Table::Deadlines, deadline.row_key(), Bytes::new());
        }
        Ok(())
    }

    /// Returns the time at which the oldest period can be deleted, or `None` if there is no period.
    pub(super) fn next_expiry(&self) -> Option<UnixMillis> {
        self.periods.values().next().copied()
    }

    /// INVARIANT records-1: returns the entry that deletes the oldest period, if it has expired. The caller must log it.
    pub(super) fn take_expired(&mut self, now: UnixMillis) -> Option<Effects> {
        let (period, _) = self
            .periods
            .first_entry()
            .filter(|oldest| *oldest.get() <= now)?
            .remove_entry();
        let mut effects = Effects::default();
        // Older periods sort last (see `format::results`), so this open-ended delete spares the newer ones.
        effects.changes.push(Effect::Truncate {
            table: Table::Results,
            from: period.record_key(&[]),
        });
        effects.delete_row(Table::Results, period.marker_key());
        Some(effects)
    }

    fn find(
        &self,
        view: &View<'_>,
        key: &[u8],
        now: UnixMillis,
    ) -> Result<Option<RequestRow>, Halt> {
        for period in self.periods.keys().rev() {
            let stored =
                view.row::<(UnixMillis, RequestRow)>(Table::Results, &period.record_key(key))?;
            if let Some((_, row)) = stored.filter(|(expires_at, _)| *expires_at > now) {
                return Ok(Some(row));
            }
        }
        match self.may_have_indexed {
            true => view.row(Table::Requests, key),
            false => Ok(None),
        }
    }
}

/// Returns the row that records `result`, or `None` if a retry should run again.
fn row_of(
    request: &Idempotency,
    result: &Result<Verdict, Error>,
    is_disk_full: bool,
) -> Result<Option<RequestRow>, Error> {
    let is_transient = matches!(
        result,
        Err(Error::DiskFull
            | Error::QuotaExceeded
            | Error::TimedOut
            | Error::TermEnded
            | Error::Storage { .. }
            | Error::LeaseMoved { .. })
    );
    let has_failed = !result.as_ref().is_ok_and(Verdict::succeeded);
    if is_transient || has_failed && is_planted(Plant::FailureNotRecorded) {
        return Ok(None);
    }
    // A full disk still takes small records, so that a delete can have an idempotency key. Results that
    // carry values are refused. The output of a program is exempt: even a Redis `DEL` has a reply, and
    // `RECORDED_OUTPUT_LEN_MAX` bounds the recorded size.
    let is_output = |result: &OpResult| matches!(result, OpResult::Ran { .. });
    let results = result.iter().flat_map(|verdict| &verdict.results);
    if is_disk_full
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
    Ok(Some(RequestRow {
        fingerprint: request.fingerprint,
        // A record without the output still keeps a retry from running again.
        result: match output_len > limits::RECORDED_OUTPUT_LEN_MAX {
            true => Err(Error::OutcomeUnknown),
            false => result.clone(),
        },
    }))
}
