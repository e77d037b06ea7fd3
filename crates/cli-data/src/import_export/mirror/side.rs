//! [`Side`]: the source or the destination of a mirror.

use std::fmt;
use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use digest_io::IoWrapper;
use ringwood_api::error::Code;
use ringwood_api::json::{EntryReply, Policy};
use ringwood_cli_core::client::{Client, Range, split_siblings};
use ringwood_cli_core::retry::Retry;
use ringwood_cli_core::ui::output::Format;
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
const IDENTITY_TIMEOUT: Duration = Duration::from_secs(5);

/// The keys of one namespace that have the mirror's prefix.
pub(super) struct Side {
    pub(super) client: Client,
    pub(super) retry: Arc<Retry>,
    pub(super) policy: Policy,
    /// The id of the cluster. A standalone node has none.
    pub(super) cluster: Option<String>,
    /// The uid of the namespace at the start of the run.
    pub(super) uid: Option<String>,
    prefix: Option<Vec<u8>>,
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
        let identity = retry.run(|| client.identity(IDENTITY_TIMEOUT))?;
        Ok(Self {
            client: retry.run(|| client.reading_quorums())?,
            policy: namespace.policy,
            uid: namespace.uid,
            cluster: identity.and_then(|ids| Some(ids.split_once('/')?.0.to_owned())),
            prefix: Some(prefix.into()).filter(|prefix: &Vec<u8>| !prefix.is_empty()),
            retry,
        })
    }

    pub(super) fn name(&self) -> &str {
        self.client.namespace()
    }

    /// Returns the uid of the namespace that has this side's name now.
    pub(super) fn fetch_uid(&self) -> Result<Option<String>> {
        let describe = || self.client.admin().namespace(self.name()).wait();
        Ok(self.retry.run(describe)?.uid.clone())
    }

    /// Returns the present policy, which may have changed since the start of the run.
    pub(super) fn fetch_policy(&self) -> Result<Policy> {
        let describe = || self.client.admin().namespace(self.name()).wait();
        Ok(self.retry.run(describe)?.policy.clone())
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

    /// Scans the keys after `last_key`, without those of leases.
    pub(super) fn scan(&self, keys_only: bool, last_key: Option<Vec<u8>>) -> Scan<'_> {
        let range = Range {
            prefix: self.prefix.clone(),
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
        all.dedup();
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
        let replaced = [Code::PreconditionFailed, Code::Siblings, Code::WrongType];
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
                start: Some(key.to_vec()),
                end: Some([key, &[0]].concat()),
                snapshot,
                page: 2,
                ..Range::default()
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

/// Identifies the side in a journal. Only its address tells one standalone node from another.
impl fmt::Display for Side {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.cluster {
            Some(cluster) => write!(out, "{} in cluster {cluster}", self.name()),
            None => write!(out, "{} at {}", self.name(), self.client.bases().join(",")),
        }
    }
}

/// A scan of the present state.
pub(super) struct Scan<'a> {
    pages: Pages<'a>,
    /// Only a scan of the past skips keys, so this stays empty.
    summary: Summary,
    /// The number of keys with a lease that the scan has left out, and the first of them.
    pub(super) leased: u64,
    pub(super) first_leased: Option<Vec<u8>>,
}

impl<'a> Scan<'a> {
    fn new(pages: Pages<'a>) -> Self {
        let summary = Summary::start(Format::Json, "keys");
        Self {
            pages,
            summary,
            leased: 0,
            first_leased: None,
        }
    }

    /// Returns the next non-empty page without the keys of leases, or `None` at the end.
    pub(super) fn next_page(&mut self) -> Result<Option<Vec<EntryReply>>> {
        while let Some(mut page) = self.pages.next(&mut self.summary)? {
            for entry in page.extract_if(.., |entry| entry.lease.is_some()) {
                self.leased += 1;
                self.first_leased.get_or_insert(key_of(&entry)?);
            }
            if !page.is_empty() {
                return Ok(Some(page));
            }
        }
        Ok(None)
    }
}

/// Decodes the key of an entry that a server has sent.
pub(super) fn key_of(entry: &EntryReply) -> io::Result<Vec<u8>> {
    (entry.key_bytes()).ok_or_else(|| io::Error::other("the server sent an invalid key"))
}
