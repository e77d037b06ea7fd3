//! Converts the leases of exported keys to expiry times.
//!
//! No format holds a lease, and a lock that was copied without one would never be released. A leased
//! key therefore expires when its lease would end without a further keep-alive. Its owner cannot extend
//! the copy, so each such key counts as a loss.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result};
use ringwood_api::error::Code;
use ringwood_api::json::EntryReply;
use ringwood_cli_core::ui::output::printable;
use ringwood_client::LeaseId;
use ringwood_client::blocking::Wait;

use super::loss::Loss;
use super::pages::Pages;
use super::summary::Summary;

const CONVERTED: &str = "the copy expires when the lease would end, and no keep-alive extends it";
const ENDED: &str = "the key is left out, because its lease has ended";
const FORBIDDEN: &str = "the key is left out, because the token may not read its lease";

/// Returns the next page of an export, which may be empty. A leased entry keeps its `lease`, and its
/// `expires_at` is no later than the end of that lease.
///
/// # Errors
/// If the server stays unavailable or rejects the scan.
pub(super) fn next_page(
    pages: &mut Pages<'_>,
    summary: &mut Summary,
) -> Result<Option<Vec<EntryReply>>> {
    let Some(entries) = pages.next(summary)? else {
        return Ok(None);
    };
    let mut ends = HashMap::new();
    let mut kept = Vec::with_capacity(entries.len());
    for mut entry in entries {
        if let Some(lease) = &entry.lease {
            let id = lease.parse().context("the server sent an invalid lease")?;
            let end = match ends.entry(id) {
                Entry::Occupied(known) => *known.get(),
                Entry::Vacant(unknown) => *unknown.insert(read_end(pages, id)?),
            };
            let name = printable(&entry.key_bytes().unwrap_or_default());
            summary.lose(Loss::Leases, name, end.err().unwrap_or(CONVERTED).into());
            let Ok(end) = end else { continue };
            entry.expires_at = Some(entry.expires_at.map_or(end, |own| own.min(end)));
        }
        kept.push(entry);
    }
    Ok(Some(kept))
}

/// Returns the expiry time for a value that was read after the scan had `listed` its key. `read` is the
/// time that came with the value, and does not include the lease.
pub(super) fn expiry(listed: &EntryReply, read: Option<u64>) -> Option<u64> {
    let of_lease = listed.expires_at.filter(|_| listed.lease.is_some());
    read.into_iter().chain(of_lease).min()
}

/// Returns the time at which a lease ends, in Unix milliseconds, or the reason why it is unknown.
fn read_end(pages: &Pages<'_>, id: u64) -> Result<Result<u64, &'static str>> {
    let lease = pages.client.data_without_options().lease(LeaseId::new(id));
    match pages.retry.run(|| lease.status().wait()) {
        Ok(status) => {
            let end = (SystemTime::now() + status.remaining).duration_since(UNIX_EPOCH)?;
            Ok(Ok(end.as_millis().try_into()?))
        }
        Err(error) if error.is(Code::LeaseNotFound) => Ok(Err(ENDED)),
        Err(error) if error.is(Code::Forbidden) => Ok(Err(FORBIDDEN)),
        Err(error) => Err(error.into()),
    }
}
