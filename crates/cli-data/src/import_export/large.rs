//! Transfers large values, which a scan lists only by their size.
//!
//! An export downloads each one separately. In NDJSON it travels in parts: each line has the size of
//! the value and the position of its bytes. An import collects the parts in a temporary file, so it
//! stores nothing if one is missing, and can send the value again after a failure.

use std::fs::File;
use std::io::{self, Seek, Write};
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context, Result, anyhow};
use bytes::Bytes;
use ringwood_api::error::Code;
use ringwood_api::json::EntryReply;
use ringwood_cli_core::client::{Client, ClientError};
use ringwood_cli_core::retry::Retry;
use ringwood_cli_core::ui::human;
use ringwood_cli_core::ui::output::printable;
use ringwood_client::blocking::{self, Wait};
use ringwood_client::request::ValueStream;
use ringwood_client::{CausalContext, ErrorKind};
use serde_json::Value;

use super::leases;
use super::pages::Pages;
use crate::transfer::{Furthest, Observed, next_piece};

/// Returns the reason why a format leaves out a large value.
pub(super) fn unsupported(size: u64) -> String {
    format!(
        "this format cannot hold a value of {}; `export ndjson` and `export tree` keep it",
        human::bytes(size)
    )
}

/// The download of a large value that a scan has listed.
pub(super) struct Download<'a> {
    pages: &'a Pages<'a>,
    key: Vec<u8>,
    stream: ValueStream,
}

impl<'a> Download<'a> {
    /// Starts the download of `entry`. Outside a snapshot, it reads the present value, and returns
    /// `None` if the key has been deleted.
    ///
    /// # Errors
    /// If the server stays unavailable, or a value of a snapshot or a sibling has been replaced.
    pub(super) fn start(
        pages: &'a Pages<'a>,
        entry: &EntryReply,
        is_sibling: bool,
    ) -> Result<Option<Self>> {
        let key = (entry.key_bytes()).context("the server sent an invalid key")?;
        let revision = pages.snapshot().and(entry.revision.as_deref());
        let revision: Option<u64> = revision.and_then(|text| text.parse().ok());
        let get = |version: Option<&String>| {
            let get = pages.client.data().get_stream(&key);
            let get = revision
                .into_iter()
                .fold(get, |get, at| get.if_revision(at));
            version
                .into_iter()
                .fold(get, |get, one| get.version(one))
                .wait()
        };
        let listed = entry.version.as_ref();
        let stream = match pages.retry.run(|| get(listed.filter(|_| is_sibling))) {
            // The key has gained a sibling since the scan.
            Err(error) if error.is(Code::Siblings) => match pages.retry.run(|| get(listed)) {
                Ok(None) => Err(error),
                stream => stream,
            },
            stream => stream,
        };
        match stream.map_err(|error| explain(error, &key))? {
            Some(stream) => Ok(Some(Self { pages, key, stream })),
            None if revision.is_some() || is_sibling => Err(changed(&key)),
            None => Ok(None),
        }
    }

    pub(super) fn size(&self) -> u64 {
        self.stream.size()
    }

    /// Returns the next piece, or `None` at the end.
    ///
    /// # Errors
    /// If the server stays unavailable, or the value has been replaced.
    pub(super) fn next(&mut self) -> Result<Option<Bytes>> {
        next_piece(&mut self.stream, self.pages.retry).map_err(|error| explain(error, &self.key))
    }

    /// Gives the entry that the scan has `listed` the content type and the expiry time of the downloaded
    /// value, which may be newer.
    pub(super) fn describe(&self, mut listed: EntryReply) -> EntryReply {
        let read = self.stream.entry();
        // Only the scan tells a missing content type from `application/octet-stream`.
        if read.version != listed.version {
            listed.content_type.clone_from(&read.content_type);
        }
        let since_epoch = (read.expires_at).and_then(|at| at.duration_since(UNIX_EPOCH).ok());
        let expires_at = since_epoch.map(|time| time.as_millis().try_into().unwrap_or(u64::MAX));
        listed.expires_at = leases::expiry(&listed, expires_at);
        listed
    }
}

fn explain(error: ClientError, key: &[u8]) -> anyhow::Error {
    let is_changed = [Code::PreconditionFailed, Code::Siblings, Code::WrongType];
    match is_changed.into_iter().any(|code| error.is(code)) {
        true => changed(key),
        false => anyhow::Error::from(error).context(format!(
            "cannot read the value of {}, so the export is incomplete",
            printable(key)
        )),
    }
}

fn changed(key: &[u8]) -> anyhow::Error {
    anyhow!(
        "the large value of {} changed while it was exported, so the export is incomplete; run it \
         again",
        printable(key)
    )
}

/// A large value of an import, whose parts are collected in a temporary file without a name.
#[derive(Debug)]
pub(super) struct Upload {
    pub(super) key: Vec<u8>,
    pub(super) size: u64,
    /// The number of bytes so far.
    pub(super) len: u64,
    file: File,
}

impl Upload {
    pub(super) fn new(key: Vec<u8>, size: u64) -> io::Result<Self> {
        Ok(Self {
            key,
            size,
            len: 0,
            file: tempfile::tempfile().map_err(spool_failed)?,
        })
    }

    pub(super) fn append(&mut self, part: &[u8]) -> io::Result<()> {
        self.len += part.len() as u64;
        self.file.write_all(part).map_err(spool_failed)
    }

    /// Writes the complete value to `out`.
    pub(super) fn copy_to(&self, out: &mut impl Write) -> io::Result<()> {
        (&self.file).rewind()?;
        io::copy(&mut &self.file, out).map(drop)
    }

    /// Stores the value with the expiry and `content_type` of the batch item `fields`, with retries.
    /// The inner error is the reason why the value was rejected.
    pub(super) fn store(
        &self,
        fields: &Value,
        client: &Client,
        retry: &Retry,
    ) -> Result<Result<(), String>, ClientError> {
        let expires_at = fields["expires_at"].as_u64().map(Duration::from_millis);
        let ttl = match &fields["ttl"] {
            ttl if ttl.is_null() || ttl == "never" || expires_at.is_some() => None,
            ttl if ttl.is_u64() => ttl.as_u64().map(Duration::from_secs),
            ttl => {
                return Ok(Err(format!(
                    "`ttl` is {ttl}, but must be seconds or \"never\""
                )));
            }
        };
        let mut furthest = Furthest::new(retry);
        let stored = retry.run(|| {
            // If this fails, the reader is too short, and the put reports that.
            let _ = (&self.file).rewind();
            furthest.restart();
            let reader = Observed(&self.file, |piece: &[u8]| furthest.advance(piece.len()));
            let put = (client.data()).put_stream(&self.key, blocking::source(reader));
            let put = match (ttl, expires_at) {
                (Some(ttl), _) => put.ttl(ttl),
                (None, Some(since_epoch)) => put.expires_at(UNIX_EPOCH + since_epoch),
                (None, None) if fields["ttl"].is_null() => put,
                (None, None) => put.no_ttl(),
            };
            let content_type = fields["content_type"].as_str().into_iter();
            let put = content_type.fold(put, |put, text| put.content_type(text));
            let context = fields["context"].as_str().map(CausalContext::new);
            put.context(context).size(self.size).wait()
        });
        match stored {
            Ok(_) => Ok(Ok(())),
            Err(error) if concerns_one_value(&error) => Ok(Err(error.to_string())),
            Err(error) => Err(error),
        }
    }
}

impl Write for Upload {
    fn write(&mut self, part: &[u8]) -> io::Result<usize> {
        self.append(part).map(|()| part.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Returns whether the error of a raw request concerns only its value, and not the whole import.
pub(super) fn concerns_one_value(error: &ClientError) -> bool {
    match error.kind() {
        ErrorKind::Rejected => {
            matches!(error.status(), Some(400 | 413 | 414 | 431)) || error.is(Code::UpgradeRequired)
        }
        kind => kind == ErrorKind::Source,
    }
}

fn spool_failed(error: io::Error) -> io::Error {
    let directory = std::env::temp_dir();
    let message = format!(
        "a large value does not fit into a temporary file in {} ({error}); set TMPDIR to a \
         directory with enough space",
        directory.display()
    );
    io::Error::new(error.kind(), message)
}
