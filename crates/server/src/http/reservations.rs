//! Reserves memory for a response before the response is built.
//!
//! The estimates are those of JSON, so they also cover the smaller messages of gRPC.

use ringwood_api::error::Code;
use ringwood_node::Scan;
use ringwood_service::Caller;
use ringwood_service::admission::Reservation;
use ringwood_strong::model::Operation;
use tokio::time::Instant;

use super::app::{App, response_memory_exhausted};
use super::response::entries::{self, ENTRY_OVERHEAD};
use super::response::problem::{Problem, Result};
use super::transport::response_budget::SMALL_LEN_MAX;

/// A page may have this many bytes for each requested entry, but at least [`PAGE_LEN_MIN`].
const BYTES_PER_ENTRY: usize = 16 << 10;
const PAGE_LEN_MIN: usize = 256 << 10;
/// The most entries for which a page reserves memory. The node rejects a larger limit or ends the
/// page at its size limit.
const RESERVED_ENTRIES_MAX: usize = 10_000;

/// Reserves response memory for a page before it is read. If none is free, it shrinks the page to a
/// size that needs no reservation.
pub(crate) fn reserve_page(app: &App, caller: &Caller, scan: &mut Scan) -> Option<Reservation> {
    let len_max = scan.limit.saturating_mul(BYTES_PER_ENTRY).max(PAGE_LEN_MIN);
    let len_max = len_max.min(app.service.page_len_max());
    let len_max = len_max.min(scan.len_max.unwrap_or(usize::MAX));
    let memory = entries::memory_for(len_max, scan.limit.min(RESERVED_ENTRIES_MAX));
    let reservation = app.responses.large.of(caller.tenant()).try_take(memory);
    if reservation.is_some() {
        scan.len_max = Some(len_max);
    } else {
        scan.len_max = Some(SMALL_LEN_MAX / 4);
        scan.limit = scan.limit.min(SMALL_LEN_MAX / 2 / ENTRY_OVERHEAD);
    }
    reservation
}

/// Returns how many values, and how many items in all, the branches of a transaction can return.
pub(crate) fn count_results(branches: [&[Operation]; 2]) -> Result<(usize, usize)> {
    let mut gets = 0;
    let mut items = 0;
    for branch in branches {
        let mut entries = 0_usize;
        for operation in branch {
            match operation {
                Operation::Get { .. } => gets += 1,
                Operation::Range { read } => entries = entries.saturating_add(read.limit as usize),
                _ => {}
            }
        }
        if entries > RESERVED_ENTRIES_MAX {
            let detail = format!(
                "the limits of the range reads in one branch add up to {entries}; the maximum is \
                 {RESERVED_ENTRIES_MAX}"
            );
            return Err(Problem::new(Code::TransactionTooLarge, detail));
        }
        gets += entries;
        items += entries + branch.len();
    }
    Ok((gets, items))
}

/// Reserves response memory before a batch or a transaction runs, because the request cannot be
/// rejected once its writes are applied. Of its `items`, `gets` return a value.
pub(crate) async fn reserve_response(
    app: &App,
    caller: &Caller,
    (gets, items): (usize, usize),
    body_len: usize,
) -> Result<Option<Reservation>> {
    let values = gets.saturating_mul(app.limits.value_len);
    let values = values.min(app.service.page_len_max() + app.limits.value_len);
    // The response repeats every key, and the unprocessed items in full.
    let len = entries::memory_for(values, items) + body_len;
    if len <= SMALL_LEN_MAX {
        return Ok(None);
    }
    let until = Instant::now() + app.limits.answer_wait;
    let reservation = app
        .responses
        .large
        .of(caller.tenant())
        .take(len, until)
        .await;
    reservation.map(Some).ok_or_else(response_memory_exhausted)
}
