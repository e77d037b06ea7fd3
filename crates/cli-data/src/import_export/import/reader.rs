//! [`Reader`]: fills the windows of an import, and finds the data that the namespace cannot hold.
//!
//! For a journal, the reader keeps a digest of all writes so far. A resumed import reads the earlier
//! records again and compares that digest. It covers the writes and not their text, so a user can save
//! the file in another layout or encoding, but any change to what is stored is noticed.

use std::io;

use anyhow::{Context, Result, bail};
use digest_io::IoWrapper;
use ringwood_api::json::Policy;
use ringwood_cli_core::text_input::InputError;
use ringwood_cli_core::ui::output::printable;
use sha2::{Digest, Sha256};

use super::writes::{MissingTtl, Write};
use crate::import_export::journal::Progress;
use crate::import_export::kind::Kind;
use crate::import_export::loss::Loss;
use crate::import_export::window::Window;

/// Maximum size of a window. A window is acknowledged completely before the next one is sent.
const WINDOW_BYTES: usize = 16 << 20;
const WINDOW_RECORDS: usize = 30_000;
const WINDOW_LARGE_VALUES: usize = 16;
/// An expiry time below this bound, in the year 1973, was probably given in seconds.
const PLAUSIBLE_EXPIRY_MIN: u64 = 100_000_000_000;
/// An expiry time above this bound, just after the year 9999, may have been given in microseconds.
const PLAUSIBLE_EXPIRY_MAX: u64 = 253_402_400_000_000;

/// A reader of a file format that can be imported.
pub(in crate::import_export) trait Source {
    /// Returns the next record, or `None` at the end of the input.
    fn next(&mut self) -> Result<Option<Record>, InputError>;
}

/// One item of a file. All parts of a large value form one record.
pub(in crate::import_export) struct Record {
    /// The first line of the record.
    pub(in crate::import_export) line: usize,
    /// The length of its text, in bytes.
    pub(in crate::import_export) len: usize,
    /// One write, or the siblings of one key, oldest first.
    pub(in crate::import_export) writes: Vec<Write>,
    /// Whether an export writes siblings in this form, as consecutive records with the same key.
    pub(in crate::import_export) may_be_sibling: bool,
}

/// Fills windows with the records that no earlier run has imported.
pub(super) struct Reader<'a, S> {
    source: S,
    policy: &'a Policy,
    kind: Kind,
    missing_ttl: Option<MissingTtl>,
    /// The number of records so far.
    records: u64,
    /// The digest of their writes. It is computed only for a journal.
    digest: Option<IoWrapper<Sha256>>,
    previous: Previous,
    /// The first line whose expiry time is implausibly late.
    pub(super) far_expiry: Option<usize>,
}

/// The key of the latest record.
#[derive(Default)]
struct Previous {
    key: Vec<u8>,
    may_be_sibling: bool,
    /// Whether the key has had a loss, which counts once for all its records.
    has_loss: bool,
}

/// The records that are sent together.
pub(super) struct Chunk {
    pub(super) window: Window,
    /// They enter the summary with the window, so that a journal has none beyond its position.
    pub(super) omissions: Vec<Omission>,
    /// The number and the digest of all records up to the end of this chunk.
    pub(super) records: u64,
    pub(super) digest: Option<String>,
    /// Whether more records may follow. After an error, the window holds the records before it.
    pub(super) has_more: Result<bool, InputError>,
}

/// A key that is not stored as the file has it.
pub(super) struct Omission {
    /// The kind of loss, if a user can accept it.
    pub(super) loss: Option<Loss>,
    pub(super) key: String,
    pub(super) why: &'static str,
}

impl<'a, S: Source> Reader<'a, S> {
    pub(super) fn new(source: S, policy: &'a Policy, missing_ttl: Option<MissingTtl>) -> Self {
        Self {
            source,
            policy,
            kind: Kind::of(&policy.conflicts),
            missing_ttl,
            records: 0,
            digest: None,
            previous: Previous::default(),
            far_expiry: None,
        }
    }

    /// Starts the digest, and reads past the records that `progress` counts.
    ///
    /// # Errors
    /// If the input cannot be read, or does not start with the writes of the earlier run.
    pub(super) fn resume(&mut self, progress: &Progress) -> Result<()> {
        self.digest = Some(IoWrapper(Sha256::new()));
        while self.records < progress.items {
            match self.next() {
                Ok(Some(_)) => {}
                Ok(None) => bail!("the file has fewer items than its journal records"),
                Err(InputError::Invalid { line, why }) => bail!("line {line}: {why}"),
                Err(InputError::Io(error)) => return Err(error).context("cannot read the input"),
            }
        }
        if progress.items > 0 && self.digest() != progress.digest {
            bail!(
                "the file or the options have changed, so the items up to number {} differ from \
                 those of the earlier run",
                progress.items
            );
        }
        Ok(())
    }

    /// Reads the next window. It leaves out the writes that expire until `now`.
    pub(super) fn read_chunk(&mut self, concurrency: usize, now: u64) -> Chunk {
        let mut window = Window::new(concurrency);
        let mut omissions = Vec::new();
        let has_more = self.fill(&mut window, &mut omissions, now);
        Chunk {
            window,
            omissions,
            records: self.records,
            digest: self.digest(),
            has_more,
        }
    }

    fn fill(
        &mut self,
        window: &mut Window,
        omissions: &mut Vec<Omission>,
        now: u64,
    ) -> Result<bool, InputError> {
        let end = self.records + WINDOW_RECORDS as u64;
        let mut bytes = 0;
        while bytes < WINDOW_BYTES && self.records < end {
            let Some((record, loss)) = self.next()? else {
                return Ok(false);
            };
            omissions.extend(loss);
            bytes += record.len;
            for write in record.writes {
                if let Write::Large(upload, _) = &write {
                    // Each large value has an open file, so a window takes only a few.
                    bytes += WINDOW_BYTES / WINDOW_LARGE_VALUES;
                    bytes += usize::try_from(upload.size)
                        .map_or(WINDOW_BYTES, |len| len.min(WINDOW_BYTES));
                }
                match write.expires_at() {
                    _ if self.needs_strong(&write) || write.has_lease() => {}
                    Some(at) if at <= now => omissions.push(expired(write.key(), at)),
                    _ => write.add_to(window),
                }
            }
        }
        Ok(true)
    }

    /// Reads and counts the next record, and returns it with its loss.
    fn next(&mut self) -> Result<Option<(Record, Option<Omission>)>, InputError> {
        let Some(mut record) = self.source.next()? else {
            return Ok(None);
        };
        let line = record.line;
        for write in &mut record.writes {
            let settled = write.settle_expiry(self.missing_ttl, self.policy.default_ttl.is_some());
            settled.map_err(|why| InputError::at(line, why))?;
            if write.expires_at() > Some(PLAUSIBLE_EXPIRY_MAX) {
                self.far_expiry.get_or_insert(line);
            }
        }
        self.add_to_digest(&record)?;
        self.records += 1;
        let loss = self.find_loss(&record);
        Ok(Some((record, loss)))
    }

    fn add_to_digest(&mut self, record: &Record) -> io::Result<()> {
        let Some(digest) = &mut self.digest else {
            return Ok(());
        };
        record.writes.iter().try_for_each(|one| one.hash(digest))
    }

    fn digest(&self) -> Option<String> {
        let digest = self.digest.as_ref()?.0.clone().finalize();
        Some(base16ct::lower::encode_string(&digest))
    }

    /// Returns the loss of the record's key, unless the previous record has reported it.
    fn find_loss(&mut self, record: &Record) -> Option<Omission> {
        let write = record.writes.first()?;
        let is_same_key = self.previous.key == write.key();
        let has_siblings = record.writes.len() > 1
            || is_same_key && (record.may_be_sibling || self.previous.may_be_sibling);
        if !is_same_key {
            write.key().clone_into(&mut self.previous.key);
            self.previous.has_loss = false;
        }
        self.previous.may_be_sibling = record.may_be_sibling;
        let (loss, why) = if self.needs_strong(write) {
            let why = "only a strong namespace can hold this Redis type";
            (Loss::Collections, why)
        } else if write.has_lease() {
            let why = "the key is left out, because its copy would outlive its lease; `export ndjson` \
                       writes the end of the lease as an expiry time";
            (Loss::Leases, why)
        } else if has_siblings && self.kind != Kind::Siblings {
            let why = "this namespace keeps only the newest value; to keep all, import into a \
                       namespace with `--conflicts siblings`";
            (Loss::Siblings, why)
        } else if let Some(why) = self.changed_kind(write) {
            (Loss::Policy, why)
        } else if self.drops_content_type(write) {
            (Loss::ContentTypes, "a counter has no content type")
        } else {
            return None;
        };
        let is_reported = std::mem::replace(&mut self.previous.has_loss, true);
        (!is_reported).then(|| Omission {
            loss: Some(loss),
            key: printable(write.key()),
            why,
        })
    }

    /// Returns the reason why a counter or an element of a set does not stay one. A strong namespace
    /// can increment any decimal value, so it keeps counters.
    fn changed_kind(&self, write: &Write) -> Option<&'static str> {
        let Write::Put(put) = write else { return None };
        match put.kind {
            kind if kind == self.kind => None,
            Kind::Counters if self.policy.mode != "strong" => Some(
                "this namespace has no counters; to keep the counter, import into a namespace with \
                 `--conflicts pn-counter`",
            ),
            Kind::Sets => Some(
                "this namespace stores each element of the set as a separate key; to keep the set, \
                 import into a namespace with `--conflicts or-set`",
            ),
            Kind::Values | Kind::Siblings | Kind::Counters => None,
        }
    }

    /// The import itself gives a JSON number the type `application/json`, so that type does not count.
    fn drops_content_type(&self, write: &Write) -> bool {
        self.kind == Kind::Counters
            && !matches!(
                write.content_type(),
                None | Some("application/json" | "application/octet-stream")
            )
    }

    fn needs_strong(&self, write: &Write) -> bool {
        matches!(write, Write::Part(_)) && self.policy.mode != "strong"
    }
}

fn expired(key: &[u8], at: u64) -> Omission {
    Omission {
        loss: None,
        key: printable(key),
        why: match at {
            PLAUSIBLE_EXPIRY_MIN.. => "has expired",
            _ => "has expired; `expires_at` counts milliseconds, not seconds",
        },
    }
}
