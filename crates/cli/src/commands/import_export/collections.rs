//! Transfers the hashes, sets, lists and sorted sets of a strong namespace.
//!
//! A collection can be larger than memory, so it travels in parts. Each part is one item of the
//! file, and names the position of its first element. The part at position 0 replaces the key. The
//! server rejects a later part if an earlier one is missing, so an import never leaves a gap.

use anyhow::{Result, bail};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use ringwood_api::error::Code;
use ringwood_api::json::{CollectionBody, CollectionReply, CollectionType, KeyText, WriteReply};
use ringwood_client::Method;
use ringwood_client::blocking::Wait;
use serde::Serialize;

use crate::client::{Client, ClientError};
use crate::commands::idempotency::new_idempotency_key;
use crate::commands::retry::Retry;
use crate::ui::output::printable;

/// The maximum number of elements in an exported part. The server returns fewer if they are large.
const PART_ELEMENTS: usize = 1000;

/// Consecutive elements of one collection. The serialized form is a line of NDJSON.
#[derive(Debug, Serialize)]
pub(super) struct Part {
    #[serde(flatten)]
    name: KeyText,
    #[serde(flatten)]
    body: CollectionBody,
    #[serde(skip)]
    key: Vec<u8>,
}

impl Part {
    pub(super) fn new(key: Vec<u8>, body: CollectionBody) -> Self {
        let name = KeyText::from(&key[..]);
        Self { name, body, key }
    }

    pub(super) fn key(&self) -> &[u8] {
        &self.key
    }

    pub(super) const fn expires_at(&self) -> Option<u64> {
        self.body.expires_at
    }

    /// Returns the size of the encoded fields and values.
    pub(super) fn size(&self) -> usize {
        let elements = self.body.elements.iter();
        let sizes = elements.map(|one| one.field.as_ref().map_or(0, String::len) + one.value.len());
        sizes.sum()
    }

    /// Stores the part, with retries. The inner error is the reason why the server rejected it.
    pub(super) fn store(
        &self,
        client: &Client,
        retry: &Retry,
    ) -> Result<Result<(), String>, ClientError> {
        // Without the key, a delayed first attempt could replace the parts that follow it.
        let idempotency_key = new_idempotency_key();
        let put = || {
            let request = client
                .data_without_options()
                .request(Method::Put, "collections/");
            let request = request.query("key64", URL_SAFE_NO_PAD.encode(&self.key));
            let request = request.idempotency_key(&idempotency_key).json(&self.body);
            request.wait()?.json::<WriteReply>()
        };
        match retry.run(put) {
            Ok(_) => Ok(Ok(())),
            Err(error) if REJECTIONS.iter().any(|&code| error.is(code)) => {
                let CollectionBody { kind, offset, .. } = self.body;
                Ok(Err(format!(
                    "the {kind} lacks its elements from position {offset}: {error}"
                )))
            }
            Err(error) => Err(error),
        }
    }
}

/// The errors that concern one part, and not the whole import.
const REJECTIONS: [Code; 9] = [
    Code::BodyTooLarge,
    Code::Base64Invalid,
    Code::KeyTooLarge,
    Code::OtherKind,
    Code::ParameterInvalid,
    Code::PreconditionFailed,
    Code::TransactionTooLarge,
    Code::ValueTooLarge,
    Code::WrongType,
];

/// Returns the reason why a format without collections skips one.
pub(super) fn unsupported(kind: CollectionType) -> String {
    format!("is a {kind}, which this format cannot hold; use `export ndjson` to keep collections")
}

/// Reads the parts of one collection in order.
pub(super) struct Parts<'a> {
    client: &'a Client,
    retry: &'a Retry,
    key: &'a [u8],
    /// The watch cursor of the snapshot that the export reads.
    snapshot: Option<&'a str>,
    /// The revision of the first part.
    revision: Option<String>,
    /// The position of the next part, or `None` after the last one.
    offset: Option<u64>,
}

impl<'a> Parts<'a> {
    pub(super) fn new(
        client: &'a Client,
        retry: &'a Retry,
        key: &'a [u8],
        snapshot: Option<&'a str>,
    ) -> Self {
        Self {
            client,
            retry,
            key,
            snapshot,
            revision: None,
            offset: Some(0),
        }
    }

    /// Returns the next part, or `None` at the end. A collection that was deleted before its first
    /// part was read has no parts.
    ///
    /// # Errors
    /// If the server stays unavailable, or the collection changes between two parts.
    pub(super) fn next(&mut self) -> Result<Option<Part>> {
        let Some(offset) = self.offset else {
            return Ok(None);
        };
        let limit = PART_ELEMENTS.min(self.retry.run(|| self.client.limits())?.page_items);
        let mut path = path(self.client, self.key) + &format!("&offset={offset}&limit={limit}");
        path.extend(self.snapshot.map(|cursor| format!("&as_of={cursor}")));
        let reply: CollectionReply = match self.retry.run(|| self.client.get_json(&path)) {
            Err(error) if error.is(Code::KeyNotFound) && offset == 0 => return Ok(None),
            Err(error) if error.is(Code::KeyNotFound) || error.is(Code::WrongType) => {
                return self.changed();
            }
            reply => reply?,
        };
        let revision = self.revision.get_or_insert_with(|| reply.revision.clone());
        if *revision != reply.revision || reply.elements.is_empty() {
            return self.changed();
        }
        self.offset = Some(offset + reply.elements.len() as u64).filter(|&end| end < reply.length);
        let body = CollectionBody {
            kind: reply.kind,
            offset,
            elements: reply.elements,
            encoding: reply.encoding,
            expires_at: reply.expires_at,
        };
        Ok(Some(Part::new(self.key.to_vec(), body)))
    }

    fn changed(&self) -> Result<Option<Part>> {
        bail!(
            "the collection {} changed while it was read, so the export is incomplete; run it \
             again, preferably without --no-snapshot",
            printable(self.key)
        )
    }
}

fn path(client: &Client, key: &[u8]) -> String {
    let key = URL_SAFE_NO_PAD.encode(key);
    let namespace = utf8_percent_encode(client.namespace(), NON_ALPHANUMERIC);
    format!("/v1/namespaces/{namespace}/collections/?key64={key}")
}
