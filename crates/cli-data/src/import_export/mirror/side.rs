//! [`Side`]: the source or the destination of a mirror.

use std::io::{self, Write};
use std::sync::Arc;

use anyhow::{Context, Result};
use digest_io::IoWrapper;
use ringwood_api::error::Code;
use ringwood_api::json::{ChangesBody, ChangesReply, EntryReply, NamespaceReply, Policy};
use ringwood_cli_core::client::{Client, ClientError, Level, Options, Range, split_siblings};
use ringwood_cli_core::retry::Retry;
use ringwood_cli_core::ui::output::{Format, printable};
use ringwood_client::Method;
use ringwood_client::blocking::Wait;
use ringwood_client::request::ValueStream;
use sha2::{Digest as _, Sha256};

use crate::import_export::collections::{Part, Parts};
pub(super) use crate::import_export::kind::Kind;
use crate::import_export::pages::Pages;
use crate::import_export::summary::Summary;
use crate::import_export::values;
use crate::transfer::next_piece;

/// The number of keys in the first page of a scan.
const PAGE: usize = 500;

/// The keys of one namespace that have the mirror's prefix.
#[derive(Clone)]
pub(super) struct Side {
    pub(super) client: Client,
    pub(super) retry: Arc<Retry>,
    pub(super) policy: Policy,
    /// The uid of the namespace at the start of the run. A server of an earlier release sends none.
    pub(super) uid: Option<String>,
    prefix: Option<String>,
}

/// One value of a key, in a form that is equal in every namespace.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Fingerprint {
    digest: [u8; 32],
    content_type: Option<String>,
    expires_at: Option<u64>,
}

impl Side {
    pub(super) fn open(client: &Client, prefix: &str, retry: Arc<Retry>) -> Result<Self> {
        let namespace = retry.run(|| client.admin().namespace(client.namespace()).wait())?;
        let policy = namespace.policy;
        // INVARIANT mirror-1: the position must not pass a write that a read could miss or a power loss
        // could undo, whatever the namespace's defaults are.
        let mut options = client.options().clone();
        options.is_synced = true;
        let levels = [&policy.read_consistency, &policy.write_consistency];
        if levels
            .iter()
            .any(|level| level.as_deref() == Some(Level::One.as_str()))
        {
            options.level.get_or_insert(Level::Quorum);
        }
        if policy.sloppy {
            options.sloppy.get_or_insert(false);
        }
        Ok(Self {
            client: Client::new(options)?,
            policy,
            uid: namespace.uid,
            prefix: Some(prefix.to_owned()).filter(|prefix| !prefix.is_empty()),
            retry,
        })
    }

    pub(super) fn name(&self) -> &str {
        self.client.namespace()
    }

    /// Returns a client that names no term.
    pub(super) fn without_term(&self) -> Result<Client> {
        Ok(Client::new(Options {
            term: None,
            ..self.client.options().clone()
        })?)
    }

    /// Describes the namespace that has this side's name now.
    pub(super) fn describe(&self) -> Result<NamespaceReply> {
        let describe = || self.client.admin().namespace(self.name()).wait();
        (self.retry.run(describe)).with_context(|| format!("cannot use {}", self.name()))
    }

    /// Returns whether another namespace has taken the name, as after a restore or a drop.
    pub(super) fn is_replaced(&self) -> Result<bool> {
        let present = self.describe()?.uid;
        Ok(self.uid.is_some() && present.is_some() && self.uid != present)
    }

    /// Reads a page of the change feed, for the keys with the prefix.
    pub(super) fn read_changes(&self, mut body: ChangesBody) -> Result<ChangesReply, ClientError> {
        body.prefix.clone_from(&self.prefix);
        self.retry.run(|| {
            let data = self.client.data_without_options();
            let request = data.request(Method::Post, "changes").idempotent();
            request.json(&body).wait()?.json()
        })
    }

    /// Reads the next event without its value. That shows whether the namespace has a change feed, and
    /// whether it can continue `cursor`.
    pub(super) fn peek_feed(&self, cursor: Option<String>) -> Result<ChangesReply, ClientError> {
        let body = ChangesBody {
            cursor,
            limit: Some(1),
            keys_only: true,
            ..ChangesBody::default()
        };
        self.read_changes(body)
    }

    /// Returns the present entry of a key, as a scan shows it.
    pub(super) fn read(&self, key: &[u8]) -> Result<Option<EntryReply>> {
        let mut scan = Scan::new(Pages::new(&self.client, &self.retry, only(key), None));
        Ok(scan.next_with_leased()?.and_then(|mut page| page.pop()))
    }

    pub(super) fn is_strong(&self) -> bool {
        self.policy.mode == "strong"
    }

    pub(super) fn kind(&self) -> Kind {
        Kind::of(&self.policy.conflicts)
    }

    /// Returns whether the namespace refuses deletes.
    pub(super) fn only_grows(&self) -> bool {
        self.policy.conflicts.starts_with("g-")
    }

    /// Scans the keys after `last_key`.
    pub(super) fn scan(&self, keys_only: bool, last_key: Option<Vec<u8>>) -> Scan<'_> {
        let range = Range {
            prefix: self.prefix.clone().map(String::into_bytes),
            keys_only,
            page: PAGE,
            ..Range::default()
        };
        Scan::new(Pages::new(&self.client, &self.retry, range, last_key))
    }

    pub(super) fn is_empty(&self) -> Result<bool> {
        Ok(self.scan(true, None).next_page()?.is_none())
    }

    /// Returns the fingerprints of a key's values, sorted. It downloads large values and collections.
    pub(super) fn fingerprints(&self, key: &[u8], entry: &EntryReply) -> Result<Vec<Fingerprint>> {
        let mut all = Vec::new();
        for value in split_siblings(entry.clone()) {
            let mut digest = IoWrapper(Sha256::new());
            if let Some(kind) = value.collection {
                self.read_collection(key, |part| {
                    if part.body.offset == 0 {
                        digest.0 = Sha256::new_with_prefix(kind.to_string());
                    }
                    let mut elements = part.body.elements.iter();
                    Ok(elements.try_for_each(|one| serde_json::to_writer(&mut digest, one))?)
                })?;
            } else if value.size.is_none() {
                digest.0.update(values::decode(&value).unwrap_or_default());
            } else if let Some(stream) = self.download(key, &value)? {
                self.copy(stream, &mut digest)?;
            }
            all.push(Fingerprint {
                digest: digest.0.finalize().into(),
                content_type: value.content_type,
                expires_at: value.expires_at,
            });
        }
        all.sort();
        Ok(all)
    }

    /// Starts the download of a large value. Returns `None` if it has been replaced or deleted.
    pub(super) fn download(&self, key: &[u8], listed: &EntryReply) -> Result<Option<ValueStream>> {
        let is_sibling = self.kind() == Kind::Siblings;
        let stream = self.retry.run(|| {
            let get = self.client.data().get_stream(key);
            let version = listed.version.iter().filter(|_| is_sibling);
            version.fold(get, |get, one| get.version(one)).wait()
        });
        match stream {
            Err(error) if error.is(Code::WrongType) => Ok(None),
            stream => Ok(stream?),
        }
    }

    /// Writes the rest of a download to `out`. Returns `false` if the value is replaced meanwhile.
    pub(super) fn copy(&self, mut stream: ValueStream, out: &mut impl Write) -> Result<bool> {
        let replaced = [
            Code::PreconditionFailed,
            Code::Siblings,
            Code::WrongType,
            Code::KeyNotFound,
        ];
        loop {
            match next_piece(&mut stream, &self.retry) {
                Ok(Some(piece)) => out.write_all(&piece)?,
                Ok(None) => return Ok(true),
                Err(error) if replaced.into_iter().any(|code| error.is(code)) => return Ok(false),
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Passes the parts of a collection to `take`. If the collection changes between two parts, it starts
    /// again with the first part, from a snapshot.
    pub(super) fn read_collection(
        &self,
        key: &[u8],
        mut take: impl FnMut(Part) -> Result<()>,
    ) -> Result<()> {
        let mut read = |snapshot| {
            let range = Range {
                snapshot,
                ..only(key)
            };
            let mut scan = Scan::new(Pages::new(&self.client, &self.retry, range, None));
            if snapshot {
                let page = scan.next_page()?.unwrap_or_default();
                if page.iter().all(|entry| entry.collection.is_none()) {
                    return Ok(());
                }
            }
            let mut parts = Parts::new(&scan.pages, key);
            while let Some(part) = parts.next()? {
                take(part)?;
            }
            Ok(())
        };
        read(false).or_else(|_: anyhow::Error| read(true))
    }
}

/// Returns the range of one key.
fn only(key: &[u8]) -> Range {
    Range {
        start: Some(key.to_vec()),
        end: Some([key, &[0]].concat()),
        page: 2,
        ..Range::default()
    }
}

/// A scan of the present state.
pub(super) struct Scan<'a> {
    pages: Pages<'a>,
    /// Only a scan of the past skips keys, so this stays empty.
    summary: Summary,
}

impl<'a> Scan<'a> {
    fn new(pages: Pages<'a>) -> Self {
        let summary = Summary::start(Format::Json, "keys");
        Self { pages, summary }
    }

    /// Returns the next non-empty page, or `None` at the end.
    pub(super) fn next_with_leased(&mut self) -> Result<Option<Vec<EntryReply>>> {
        self.pages.next(&mut self.summary)
    }

    /// Returns the next non-empty page without the keys of leases, or `None` at the end.
    pub(super) fn next_page(&mut self) -> Result<Option<Vec<EntryReply>>> {
        while let Some(mut page) = self.next_with_leased()? {
            page.retain(|entry| entry.lease.is_none());
            if !page.is_empty() {
                return Ok(Some(page));
            }
        }
        Ok(None)
    }
}

/// Returns the error for a `key` that the destination refuses.
pub(super) fn refused(key: &[u8], why: &str) -> anyhow::Error {
    anyhow::anyhow!(
        "the destination refuses the key {}: {why}; correct that, and the same command resumes",
        printable(key)
    )
}

/// Decodes the key of an entry that a server has sent.
pub(super) fn key_of(entry: &EntryReply) -> io::Result<Vec<u8>> {
    (entry.key_bytes()).ok_or_else(|| io::Error::other("the server sent an invalid key"))
}
