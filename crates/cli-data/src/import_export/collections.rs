//! Transfers the hashes, sets, lists, sorted sets and streams of a strong namespace.
//!
//! A collection can be larger than memory, so it travels in parts. Each part is one item of the
//! file, and names the position of its first element. The part at position 0 replaces the key. The
//! server rejects a later part if an earlier one is missing, so an import never leaves a gap.
//! An import divides a part that is too large for its server.

use std::ops::Range;

use anyhow::{Result, bail};
use ringwood_api::error::Code;
use ringwood_api::json::{
    CollectionBody, CollectionReply, CollectionType, Element, KeyText, WriteReply,
};
use ringwood_cli_core::client::{Client, ClientError, len_in_batch};
use ringwood_cli_core::retry::Retry;
use ringwood_cli_core::ui::output::printable;
use ringwood_client::blocking::Wait;
use ringwood_client::unstable_admin::Data;
use serde::Serialize;

use super::loss::Loss;
use super::pages::Pages;
use crate::idempotency::new_idempotency_key;

/// The maximum number of elements in an exported part. The server returns fewer if they are large.
const PART_ELEMENTS: usize = 1000;

/// Consecutive elements of one collection. The serialized form is a line of NDJSON.
#[derive(Debug, Serialize)]
pub(super) struct Part {
    #[serde(flatten)]
    name: KeyText,
    #[serde(flatten)]
    pub(super) body: CollectionBody,
    #[serde(skip)]
    key: Vec<u8>,
    /// Whether readers see the old value of the key until the last part is stored.
    #[serde(skip)]
    is_atomic: bool,
}

impl Part {
    pub(super) fn new(key: Vec<u8>, body: CollectionBody) -> Self {
        let name = KeyText::from(&key[..]);
        Self {
            name,
            body,
            key,
            is_atomic: false,
        }
    }

    /// Makes this a part of a collection that replaces its key in one step, with the part that `is_last`.
    pub(super) const fn atomic(mut self, is_last: bool) -> Self {
        self.is_atomic = true;
        self.body.more = !is_last;
        self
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
        let texts = elements.flat_map(|one| {
            let of_entry = one
                .stream
                .iter()
                .flat_map(|record| record.fields.iter().flatten());
            of_entry.chain(&one.field).chain([&one.value])
        });
        texts.map(String::len).sum()
    }

    /// Stores the part, with retries. The inner error is the reason why the server rejected it.
    pub(super) fn store(
        &self,
        client: &Client,
        retry: &Retry,
    ) -> Result<Result<(), String>, ClientError> {
        let body_len_max = retry.run(|| client.limits())?.batch_len;
        let total = self.body.elements.len();
        let (mut start, mut count) = (0, total);
        while start < total {
            count = count.min(total - start);
            let piece = self.piece(start..start + count);
            if count > 1 && len_in_batch(&piece) > body_len_max {
                count = count.div_ceil(2);
                continue;
            }
            match self.put(&piece, client, retry) {
                Ok(_) => start += count,
                // Only the server knows how many bytes the elements add to its log.
                Err(error) if error.is(Code::TransactionTooLarge) && count > 1 => {
                    count = count.div_ceil(2)
                }
                Err(error) if error.is(Code::OtherKind) => {
                    let kind = piece.kind;
                    return Ok(Err(format!("this {kind} needs a strong namespace")));
                }
                Err(error) if REJECTIONS.iter().any(|&code| error.is(code)) => {
                    let (kind, position) = (piece.kind, self.body.offset + start as u64);
                    return Ok(Err(format!(
                        "the {kind} lacks its elements from position {position}: {error}"
                    )));
                }
                Err(error) => return Err(error),
            }
        }
        Ok(Ok(()))
    }

    /// Returns the request for some of the elements, which follows those for the earlier ones.
    fn piece(&self, range: Range<usize>) -> CollectionBody {
        let CollectionBody { kind, offset, .. } = self.body;
        let has_more = self.body.more || range.end < self.body.elements.len();
        CollectionBody {
            offset: match matches!(kind, CollectionType::List | CollectionType::String)
                || range.start == 0
            {
                true => offset + range.start as u64,
                // The earlier elements may have repeated each other, so their number is unknown.
                false => offset.max(1),
            },
            more: has_more && (self.is_atomic || all_expire(&self.body.elements[range.clone()])),
            elements: self.body.elements[range].to_vec(),
            ..self.body
        }
    }

    fn put(
        &self,
        piece: &CollectionBody,
        client: &Client,
        retry: &Retry,
    ) -> Result<WriteReply, ClientError> {
        // Without the key, a delayed first attempt could replace the parts that follow it.
        let idempotency_key = new_idempotency_key();
        retry.run(|| {
            let data = client.data_without_options();
            let call = Data(&data).put_collection(&self.key, piece, self.is_atomic);
            call.idempotency_key(&idempotency_key).wait()
        })
    }
}

/// Returns whether a hash with these fields could end before its next part. Only such a part needs
/// to announce the next one.
fn all_expire(elements: &[Element]) -> bool {
    elements.iter().all(|one| one.expires_at.is_some())
}

/// The errors that concern one part, and not the whole import.
const REJECTIONS: [Code; 9] = [
    Code::BodyTooLarge,
    Code::Base64Invalid,
    Code::KeyTooLarge,
    Code::ParameterInvalid,
    Code::PreconditionFailed,
    Code::TransactionInvalid,
    Code::TransactionTooLarge,
    Code::ValueTooLarge,
    Code::WrongType,
];

/// Returns the loss of a format that leaves out a collection, and its reason.
pub(super) fn unsupported(kind: CollectionType) -> (Loss, String) {
    if kind == CollectionType::String {
        let why =
            "this format cannot hold a long string; `export ndjson` and `export tree` keep it";
        return (Loss::LargeValues, why.to_owned());
    }
    let why = format!("this format cannot hold a {kind}; `export ndjson` keeps it");
    (Loss::Collections, why)
}

/// Reads the parts of one collection in order.
pub(super) struct Parts<'a> {
    pages: &'a Pages<'a>,
    key: &'a [u8],
    /// The revision of the first part.
    revision: Option<String>,
    /// The position of the next part, or `None` after the last one.
    offset: Option<u64>,
    /// The number of elements in the parts so far. Expired fields have positions only on the server.
    returned: u64,
}

impl<'a> Parts<'a> {
    pub(super) fn new(pages: &'a Pages<'a>, key: &'a [u8]) -> Self {
        Self {
            pages,
            key,
            revision: None,
            offset: Some(0),
            returned: 0,
        }
    }

    /// Returns the next part, or `None` at the end. A collection that was deleted before its first
    /// part was read has no parts.
    ///
    /// # Errors
    /// If the server stays unavailable, or the collection changes between two parts.
    pub(super) fn next(&mut self) -> Result<Option<Part>> {
        while let Some(offset) = self.offset {
            let (client, retry) = (self.pages.client, self.pages.retry);
            let read = || client.elements(self.key, offset, PART_ELEMENTS, self.pages.snapshot());
            let reply: CollectionReply = match retry.run(read) {
                Err(error) if error.is(Code::KeyNotFound) && offset == 0 => return Ok(None),
                Err(error) if error.is(Code::KeyNotFound) || error.is(Code::WrongType) => {
                    return self.changed();
                }
                reply => reply?,
            };
            let count = reply.elements.len() as u64;
            let end = offset + count + reply.expired.unwrap_or(0);
            let revision = self.revision.get_or_insert_with(|| reply.revision.clone());
            if *revision != reply.revision || end == offset {
                return self.changed();
            }
            self.offset = Some(end).filter(|&end| end < reply.length);
            if count == 0 {
                continue;
            }
            let body = CollectionBody {
                kind: reply.kind,
                offset: self.returned,
                more: self.offset.is_some() && all_expire(&reply.elements),
                elements: reply.elements,
                encoding: reply.encoding,
                expires_at: reply.expires_at,
            };
            self.returned += count;
            return Ok(Some(Part::new(self.key.to_vec(), body)));
        }
        Ok(None)
    }

    fn changed(&self) -> Result<Option<Part>> {
        bail!(
            "the collection {} changed while it was read, so the export is incomplete; run it \
             again, preferably without --no-snapshot",
            printable(self.key)
        )
    }
}
