//! [`Transfer`]: moves the rows of one collection from the source to the destination.
//!
//! Rows that exceed one request travel in pieces, which the destination hides until the last one arrives. An
//! interrupted transfer therefore changes nothing, and the next one replaces its pieces.

use std::collections::BTreeMap;
use std::mem;

use anyhow::{Context, Result, anyhow};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ringwood_api::error::Code;
use ringwood_api::json::{Patch, PatchBody, PatchPiece, PatchPosition, PatchReply, PatchRow};
use ringwood_cli_core::client::{ClientError, Range};
use ringwood_cli_core::ui::output::{Format, printable};
use ringwood_client::blocking::Wait;
use ringwood_client::unstable_admin::Data;

use crate::idempotency::new_idempotency_key;
use crate::import_export::collections::Parts;
use crate::import_export::mirror::side::{Side, refused};
use crate::import_export::pages::Pages;
use crate::import_export::summary::Summary;

/// The most bytes of JSON in one piece, unless it has a single row. One page of rows fits.
const PIECE_LEN_MAX: usize = 3 << 19;
/// The bytes of JSON around the value of a row.
const ROW_OVERHEAD: usize = 48;
/// How often a whole copy starts again after it has lost its snapshot or its pieces.
const ATTEMPTS: usize = 5;

/// The two sides between which collections are copied.
#[derive(Clone, Copy)]
pub(super) struct Transfer<'a> {
    pub(super) source: &'a Side,
    pub(super) destination: &'a Side,
    /// Without patches, collections are read as elements. Release 0.19.0 has only those.
    pub(super) has_patches: bool,
}

/// The result of a copy from a snapshot.
enum Copied {
    /// The key has the state of this revision of the source.
    At(u64),
    /// The source has no collection with that key, and a later event has its successor.
    Nothing,
    Failed,
}

/// Returns whether the server of `source` returns patches.
pub(super) fn has_patches(source: &Side) -> Result<bool> {
    let data = source.client.data_without_options();
    match source.retry.run(|| Data(&data).patch_state(b"\0").wait()) {
        Err(error) if error.is(Code::RouteNotFound) || error.is(Code::UpgradeRequired) => Ok(false),
        // A token with a key prefix may not read this key.
        Err(error) if !error.is(Code::KeyNotFound) && !error.is(Code::Forbidden) => {
            Err(error).context("cannot read the source")
        }
        _ => Ok(true),
    }
}

impl<'a> Transfer<'a> {
    /// Applies the `rows` that lead to the state of `patch`, to the collection of `key` or of `origin`. Returns
    /// false if the destination has another state.
    pub(super) fn patch(
        self,
        key: &[u8],
        patch: &Patch,
        rows: &BTreeMap<u64, Option<String>>,
        origin: Option<&[u8]>,
    ) -> Result<bool> {
        let rows = rows.iter().map(|(&number, value)| PatchRow {
            number,
            value: value.clone(),
        });
        let mut upload = Upload::new(self.destination, key, patch.clone())?;
        upload.body.moved_from64 = origin.map(|origin| URL_SAFE_NO_PAD.encode(origin));
        Ok(upload.add(rows)? && upload.send(true)?)
    }

    /// Applies the rows that have changed after the revision `since`, or else copies all rows. Returns the
    /// revision that the destination then has.
    pub(super) fn copy_changes(self, key: &[u8], since: String) -> Result<Option<u64>> {
        match self.copy_snapshot(key, Some(since))? {
            Copied::At(revision) => Ok(Some(revision)),
            Copied::Nothing => Ok(None),
            Copied::Failed => self.copy(key, true),
        }
    }

    /// Replaces `key` with the source's present collection, if it has one, and returns its revision. If the
    /// destination `may_have_rows`, it first gets only the header of a large collection.
    pub(super) fn copy(self, key: &[u8], may_have_rows: bool) -> Result<Option<u64>> {
        if !self.has_patches {
            return self.copy_elements(key).and(Ok(None));
        }
        let first = self.read(key, &PatchPosition::default(), None);
        let Some(mut first) = first.context("cannot read the source")? else {
            return Ok(None);
        };
        let mut rows = mem::take(&mut first.patch.rows);
        if first.next.is_some() {
            first.patch.whole = false;
            rows.clear();
        }
        if first.patch.whole || may_have_rows {
            let mut upload = Upload::new(self.destination, key, first.patch)?;
            if upload.add(rows)? && upload.send(true)? {
                return Ok(Some(first.revision.parse()?));
            }
        }
        for _ in 0..ATTEMPTS {
            match self.copy_snapshot(key, None)? {
                Copied::At(revision) => return Ok(Some(revision)),
                Copied::Nothing => return Ok(None),
                Copied::Failed => {}
            }
        }
        Err(anyhow!(
            "{ATTEMPTS} copies of the collection {} have failed, because the source lost its snapshot or \
             the destination lost the first rows; the same command resumes",
            printable(key)
        ))
    }

    /// Copies all rows from a snapshot, or those that have changed after the revision `since`.
    fn copy_snapshot(self, key: &[u8], since: Option<String>) -> Result<Copied> {
        let pages = self.snapshot(key)?;
        let is_whole = since.is_none();
        let mut start = PatchPosition { since, after: None };
        let mut started: Option<Upload<'_>> = None;
        loop {
            let mut page = match self.read(key, &start, pages.snapshot()) {
                Ok(Some(page)) => page,
                Ok(None) => return Ok(Copied::Nothing),
                Err(error) if is_lost(&error) => return Ok(Copied::Failed),
                Err(error) => return Err(error).context("cannot read the source"),
            };
            let rows = mem::take(&mut page.patch.rows);
            page.patch.whole = is_whole;
            let upload = match &mut started {
                Some(upload) => upload,
                None => started.insert(Upload::new(self.destination, key, page.patch)?),
            };
            if !upload.add(rows)? {
                return Ok(Copied::Failed);
            }
            match page.next {
                Some(next) => start = next,
                None if upload.send(true)? => return Ok(Copied::At(page.revision.parse()?)),
                None => return Ok(Copied::Failed),
            }
        }
    }

    /// Copies a collection as elements. If it changes between two parts, it is read again from a snapshot.
    fn copy_elements(self, key: &[u8]) -> Result<()> {
        let to = self.destination;
        let copy = |pages: &Pages<'_>| {
            let mut parts = Parts::new(pages, key);
            let mut next = parts.next()?;
            while let Some(part) = next {
                next = parts.next()?;
                let stored = part.atomic(next.is_none()).store(&to.client, &to.retry);
                (stored.context("cannot write the destination")?)
                    .map_err(|why| refused(key, &why))?;
            }
            Ok(())
        };
        copy(&self.pages(key, false)).or_else(|_: anyhow::Error| {
            let mut pages = self.pages(key, true);
            let entries = pages.next(&mut Summary::start(Format::Json, "keys"))?;
            if entries.iter().flatten().all(|one| one.collection.is_none()) {
                return Ok(());
            }
            copy(&pages)
        })
    }

    /// Takes a snapshot of the shard of `key`, which lasts as long as the result.
    fn snapshot(self, key: &[u8]) -> Result<Pages<'a>> {
        let mut pages = self.pages(key, true);
        let first = pages.next(&mut Summary::start(Format::Json, "keys"));
        first.context("cannot read the source")?;
        Ok(pages)
    }

    fn pages(self, key: &[u8], snapshot: bool) -> Pages<'a> {
        let range = Range {
            start: Some(key.to_vec()),
            end: Some([key, &[0]].concat()),
            keys_only: true,
            snapshot,
            page: 2,
            ..Range::default()
        };
        Pages::new(&self.source.client, &self.source.retry, range, None)
    }

    /// Reads a page of rows, or returns `None` if the key holds no collection.
    fn read(
        self,
        key: &[u8],
        start: &PatchPosition,
        snapshot: Option<&str>,
    ) -> Result<Option<PatchReply>, ClientError> {
        let data = self.source.client.data_without_options();
        match (self.source.retry).run(|| Data(&data).patch(key, start, snapshot).wait()) {
            Err(error) if error.is(Code::KeyNotFound) => Ok(None),
            page => page.map(Some),
        }
    }
}

/// Sends the rows of one patch, in as few requests as possible.
struct Upload<'a> {
    to: &'a Side,
    key: &'a [u8],
    /// The next request, and the size of its rows as JSON.
    body: PatchBody,
    len: usize,
    len_max: usize,
}

impl<'a> Upload<'a> {
    /// Starts the upload of `patch`, which has no rows yet.
    fn new(to: &'a Side, key: &'a [u8], patch: Patch) -> Result<Self> {
        let limits = to.retry.run(|| to.client.limits());
        let body_len_max = limits.context("cannot read the destination")?.batch_len;
        Ok(Self {
            to,
            key,
            body: PatchBody {
                patch,
                moved_from64: None,
                piece: None,
            },
            len: 0,
            len_max: PIECE_LEN_MAX.min(body_len_max / 2),
        })
    }

    /// Adds `rows`, and sends the pieces that they fill. Returns false if the destination refuses one.
    fn add(&mut self, rows: impl IntoIterator<Item = PatchRow>) -> Result<bool> {
        for row in rows {
            let len = ROW_OVERHEAD + row.value.as_ref().map_or(0, String::len);
            if self.len > 0 && self.len + len > self.len_max && !self.send(false)? {
                return Ok(false);
            }
            self.len += len;
            self.body.patch.rows.push(row);
        }
        Ok(true)
    }

    /// Sends the added rows. Returns false if the destination lacks an earlier piece, or if the last one does
    /// not lead to the state of the patch.
    fn send(&mut self, is_last: bool) -> Result<bool> {
        let first = (!is_last).then(|| PatchPiece {
            id: fastrand::u32(..),
            number: 0,
            last: false,
        });
        let following = self.body.piece.map(|earlier| PatchPiece {
            number: earlier.number + 1,
            last: is_last,
            ..earlier
        });
        self.body.piece = following.or(first);
        // Without the key, a delayed first attempt could undo the writes that follow it.
        let idempotency_key = new_idempotency_key();
        let data = self.to.client.data_without_options();
        let sent = self.to.retry.run(|| {
            let call = Data(&data).apply_patch(self.key, &self.body);
            call.idempotency_key(&idempotency_key).wait()
        });
        self.body.patch.rows.clear();
        self.len = 0;
        match sent {
            Ok(_) => Ok(true),
            Err(error) if error.is(Code::PreconditionFailed) => Ok(false),
            // One write cannot apply that many changed rows, but it can replace the key.
            Err(error) if error.is(Code::TransactionTooLarge) && !self.body.patch.whole => {
                Ok(false)
            }
            Err(error) if REFUSALS.iter().any(|&code| error.is(code)) => {
                Err(refused(self.key, &error.to_string()))
            }
            Err(error) => Err(error).context("cannot write the destination"),
        }
    }
}

/// The errors that concern one key, and not the whole destination.
const REFUSALS: [Code; 4] = [
    Code::BodyTooLarge,
    Code::KeyTooLarge,
    Code::TransactionTooLarge,
    Code::ValueTooLarge,
];

/// Returns whether the source no longer has the snapshot or the log that a read needs.
fn is_lost(error: &ClientError) -> bool {
    error.is(Code::SnapshotExpired) || error.is(Code::HistoryCompacted)
}
