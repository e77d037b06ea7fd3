//! Deletes benchmark records in batches.

use std::thread;
use std::time::Duration;

use ringwood_cli_core::client::{Client, ClientError, ErrorExt, Range};
use serde_json::json;

use super::keys;
use super::progress::Progress;

/// Keys per request.
const BATCH: usize = 1000;
/// Attempts per batch after transient errors, and the delay between them.
const ATTEMPTS: u32 = 50;
const PAUSE: Duration = Duration::from_millis(200);

/// The result of a cleanup.
#[derive(Debug, Default)]
pub(super) struct Removal {
    pub(super) removed: u64,
    /// Number of records that remain, and the error that stopped the cleanup.
    pub(super) left: u64,
    pub(super) why: Option<String>,
}

/// Deletes keys until none remain, a batch fails, or `stop` returns `true`.
pub(super) fn remove(
    client: &Client,
    mut names: impl Iterator<Item = String>,
    progress: &mut Progress,
    stop: impl Fn() -> bool,
) -> Removal {
    let mut removal = Removal::default();
    // If the limits cannot be fetched, the first batch reports the error.
    let batch = client
        .limits()
        .map_or(BATCH, |limits| BATCH.min(limits.batch_items));
    while !stop() {
        let part: Vec<_> = names.by_ref().take(batch).collect();
        if part.is_empty() {
            break;
        }
        if let Err(why) = remove_part(client, &part, &stop) {
            removal.why = Some(why);
            break;
        }
        removal.removed += part.len() as u64;
        progress.show(removal.removed);
    }
    progress.finish();
    removal
}

/// Deletes one batch of keys. Deletes are idempotent, so the whole batch is retried.
fn remove_part(client: &Client, names: &[String], stop: &impl Fn() -> bool) -> Result<(), String> {
    let items: Vec<_> = names
        .iter()
        .map(|name| json!({ "op": "delete", "key": name }))
        .collect();
    let items: Vec<_> = items.iter().collect();
    let mut why = String::new();
    for _ in 0..ATTEMPTS {
        match client.batch(&items) {
            Ok(report) if report.failed == 0 => return Ok(()),
            Ok(report) => {
                let code = report.results.iter().find_map(|one| one.code.as_deref());
                why = code.unwrap_or("some were not removed").to_owned();
            }
            Err(error) if error.is_worth_waiting() => why = error.to_string(),
            Err(error) => return Err(error.to_string()),
        }
        if stop() {
            break;
        }
        thread::sleep(PAUSE);
    }
    Err(why)
}

/// Lists the keys under `prefix` that have the form of benchmark records.
pub(super) fn found(client: &Client, prefix: &str) -> Result<Vec<String>, ClientError> {
    let range = Range {
        prefix: Some(prefix.as_bytes().to_vec()),
        keys_only: true,
        page: BATCH,
        ..Range::default()
    };
    let mut names = Vec::new();
    let mut cursor = None;
    loop {
        let page = client.page(&range, cursor.as_deref())?;
        let keys = page.items.into_iter().filter_map(|item| item.key);
        names.extend(keys.filter(|key| keys::is_name(prefix, key)));
        cursor = page.cursor;
        if cursor.is_none() {
            return Ok(names);
        }
    }
}
