//! The scan of an export, which retries a page that fails. It requests the next page while the caller
//! writes the current one.
//!
//! An eventual namespace is read in its present state, and the scan can resume from any key. A strong
//! namespace is read from one snapshot, so that the export contains no part of a transaction. Only
//! the cursor names that snapshot, so such a scan cannot resume from a key. A scan of the past can.

use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::{Context, Result};
use clap::Args;
use ringwood_api::error::Code;
use ringwood_api::json::{EntryReply, PageReply};
use ringwood_cli_core::client::scan::grown;
use ringwood_cli_core::client::{Client, ClientError, Range};
use ringwood_cli_core::outcome::UsageError;
use ringwood_cli_core::retry::Retry;
use ringwood_cli_core::ui::output::printable;

use super::summary::Summary;

/// How often an export reads its snapshot, which ends after a minute without a read.
const RENEW_EVERY: Duration = Duration::from_secs(10);
/// The most bytes of a key from which a scan resumes. More would not fit in a request beside a cursor.
const START_LEN_MAX: usize = 4 << 10;

/// The options that choose which state of a strong namespace is exported.
#[derive(Args, Debug, Default)]
pub(crate) struct SnapshotArgs {
    /// In a strong namespace, read each page from the present state instead of from one snapshot.
    /// The export can then resume, but it may contain a part of a transaction.
    #[arg(long)]
    no_snapshot: bool,
    /// Export the keys as they were at this time: a duration ago such as 10m, or a date and time such as
    /// 2027-01-31T09:30:00Z. The namespace must keep versions.
    #[arg(long, value_name = "TIME", conflicts_with = "no_snapshot")]
    at: Option<String>,
}

impl SnapshotArgs {
    /// Returns whether the export reads a snapshot.
    ///
    /// # Errors
    /// If the namespace cannot be read, or if the export would have both a snapshot and a journal.
    pub(crate) fn applies(
        &self,
        client: &Client,
        retry: &Retry,
        has_journal: bool,
    ) -> Result<bool> {
        let snapshot =
            !self.no_snapshot && self.at.is_none() && retry.run(|| client.is_strong())?;
        if snapshot && has_journal {
            let message = "a strong namespace is exported from one snapshot, which a later run \
                           cannot resume; nothing was exported";
            let help = "omit --journal, or add --no-snapshot";
            return Err(UsageError::new(message).with_help(help).into());
        }
        Ok(snapshot)
    }

    /// Returns the time that all pages read, if there is one. It asks the server unless the time is `known`
    /// from a journal or an earlier namespace, so a duration is resolved only once.
    ///
    /// # Errors
    /// If that time cannot be read.
    pub(crate) fn time(
        &self,
        client: &Client,
        retry: &Retry,
        known: &mut Option<u64>,
    ) -> Result<Option<String>> {
        if self.at.is_some() && known.is_none() {
            let range = Range {
                at: self.at.clone(),
                keys_only: true,
                page: 1,
                ..Range::default()
            };
            let page = retry.run(|| client.page(&range, None))?;
            *known = Some(page.at.context("the server did not read the past")?);
        }
        Ok(known.map(|time| time.to_string()))
    }

    /// Extends the name by which a journal recognizes its export.
    pub(crate) fn label(&self, what: String) -> String {
        match &self.at {
            Some(time) => format!("{what} at {time}"),
            None => what,
        }
    }
}

/// Reads a range in key order.
pub(crate) struct Pages<'a> {
    pub(super) client: &'a Client,
    pub(super) retry: &'a Retry,
    range: Range,
    cursor: Option<String>,
    /// The first attempt to read the page at `cursor`.
    prefetch: Option<JoinHandle<Result<PageReply, ClientError>>>,
    last_key: Option<Vec<u8>>,
    /// Whether the scan has resumed before `last_key`, and has not passed that key yet.
    is_behind: bool,
    done: bool,
    snapshot: Option<String>,
    /// Dropping this ends the thread that keeps the snapshot.
    renewal: Option<Sender<()>>,
}

impl<'a> Pages<'a> {
    /// Starts a scan of `range`, after `last_key` if one is given.
    pub(crate) fn new(
        client: &'a Client,
        retry: &'a Retry,
        range: Range,
        last_key: Option<Vec<u8>>,
    ) -> Self {
        Self {
            client,
            retry,
            range,
            cursor: None,
            prefetch: None,
            last_key,
            is_behind: false,
            done: false,
            snapshot: None,
            renewal: None,
        }
    }

    /// Returns the watch cursor that names the snapshot of the pages, if they have one.
    pub(crate) fn snapshot(&self) -> Option<&str> {
        self.snapshot.as_deref()
    }

    /// Returns the last key of the pages so far, even if it was skipped.
    pub(crate) fn last_key(&self) -> Option<&[u8]> {
        self.last_key.as_deref()
    }

    /// Returns the next non-empty page, or `None` at the end. Values that were not kept count as skipped.
    ///
    /// # Errors
    /// A permanent error, or the last transient error when the retries time out.
    pub(crate) fn next(&mut self, summary: &mut Summary) -> Result<Option<Vec<EntryReply>>> {
        while !self.done {
            let mut page = self.fetch()?;
            self.retry.note_progress();
            self.range.page = grown(self.range.page);
            if self.is_behind {
                page.items.retain(|item| item.key_bytes() > self.last_key);
                self.is_behind = page.items.is_empty();
            }
            if let Some(last) = page.items.last().and_then(EntryReply::key_bytes) {
                self.last_key = Some(last);
            }
            self.done = page.cursor.is_none();
            if self.range.snapshot && self.renewal.is_none() {
                self.renewal = Some(keep_snapshot(self.client, &self.range, &page));
            }
            self.cursor = page.cursor;
            self.snapshot = page.watch_cursor.filter(|_| self.range.snapshot);
            for item in page
                .items
                .extract_if(.., |item| item.not_kept == Some(true))
            {
                let key = item.key_bytes().unwrap_or_default();
                summary.skip(printable(&key), "its past value was not kept".to_owned());
            }
            if !page.items.is_empty() {
                self.start_prefetch(&page.items);
                return Ok(Some(page.items));
            }
        }
        Ok(None)
    }

    /// Collections and large values take long to write, and the next page would become stale meanwhile.
    fn start_prefetch(&mut self, current: &[EntryReply]) {
        if self.cursor.is_some() && current.iter().all(|entry| entry.value.is_some()) {
            let (client, range, cursor) =
                (self.client.clone(), self.range.clone(), self.cursor.clone());
            self.prefetch = Some(thread::spawn(move || {
                client.page(&range, cursor.as_deref())
            }));
        }
    }

    fn fetch(&mut self) -> Result<PageReply> {
        let cursor = self.cursor.take();
        let mut page = || match self.prefetch.take() {
            Some(thread) => thread
                .join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic)),
            None => self.client.page(&self.range, cursor.as_deref()),
        };
        if self.range.snapshot {
            return match self.retry.run(page) {
                Err(error) if error.is(Code::SnapshotExpired) => {
                    Err(error).context("the export is incomplete, so run it again")
                }
                page => Ok(page?),
            };
        }
        // Another seek would return to the pages that were just skipped.
        if self.is_behind {
            return Ok(self.retry.run(page)?);
        }
        // A restarted server may reject the cursor.
        match cursor.as_ref().and_then(|_| page().ok()) {
            Some(page) => Ok(page),
            None => Ok(self.seek()?),
        }
    }

    /// Fetches the page after the last returned key, or after the start of a long one, with retries.
    fn seek(&mut self) -> Result<PageReply, ClientError> {
        if let Some(last) = &self.last_key {
            self.is_behind = last.len() > START_LEN_MAX;
            let last = &last[..last.len().min(START_LEN_MAX)];
            // Appending a zero byte gives the immediate successor.
            self.range.start = Some([last, &[0]].concat());
        }
        self.retry.run(|| self.client.page(&self.range, None))
    }
}

/// Keeps the snapshot of `page` from expiring until the result is dropped. This needs a thread,
/// because the export may be busy with a large value or blocked on a pipe.
fn keep_snapshot(client: &Client, range: &Range, page: &PageReply) -> Sender<()> {
    let (client, mut range) = (client.clone(), range.clone());
    range.page = 1;
    let (cursor, snapshot) = (page.cursor.clone(), page.watch_cursor.clone());
    // A scan with one page has no cursor. Only its collections still need the snapshot.
    let collections = page.items.iter().filter(|item| item.collection.is_some());
    let keys = Vec::from_iter(collections.filter_map(EntryReply::key_bytes));
    let (stop, stopped) = mpsc::channel();
    thread::spawn(move || {
        while stopped.recv_timeout(RENEW_EVERY) == Err(RecvTimeoutError::Timeout) {
            // If the snapshot is lost, the export's next read reports that.
            if cursor.is_some() {
                let _ = client.page(&range, cursor.as_deref());
            } else {
                for key in &keys {
                    let _ = client.elements(key, 0, 1, snapshot.as_deref());
                }
            }
        }
    });
    stop
}
