//! The `export ndjson` command. Each line is a JSON object with a key, its value and its expiry time, or
//! with a part of a collection or of a large value.
//!
//! Text is written as text, and other bytes in base64. Each value names its encoding. A value that does
//! not expire has `"ttl":"never"`, so that an import does not give it the namespace's default TTL.

use std::mem;

use anyhow::{Context, Result};
use base64_simd::STANDARD;
use bytes::BytesMut;
use clap::Args;
use ringwood_api::json::{CollectionBody, CollectionType, Element, Encoding, EntryReply};
use ringwood_cli_core::client::{Client, split_siblings};
use ringwood_cli_core::outcome::Outcome;
use ringwood_cli_core::ui::output::{self, Format};
use ringwood_redis::collection::stream::{record_from_json, record_to_json};
use serde::Serialize;

use super::collections::Parts;
use super::export::{ExportArgs, Layout, Scan};
use super::large::Download;
use super::output::Output;
use super::{leases, values};

/// The most bytes in a part of a large value, which are 1 MiB in base64.
const PART_LEN: usize = 768 << 10;
const INVALID: &str = "the server sent an invalid item";

/// Export keys as newline-delimited JSON, in key order.
///
/// A value is written as text if it is UTF-8 without control characters, apart from tabs and line
/// breaks. Other values are written in base64.
#[derive(Args, Debug)]
pub struct ExportNdjson {
    #[command(flatten)]
    export: ExportArgs,
}

impl ExportNdjson {
    /// Exports all keys with the prefix.
    ///
    /// # Errors
    /// If the server stays unavailable or the file cannot be written.
    pub(crate) fn run(self, client: &Client, format: Format) -> Result<Outcome> {
        self.export.run(client, format, &Lines)
    }
}

/// The layout of an export: one line for each key, and for each part of a collection or a large
/// value.
struct Lines;

/// A value, a part of a large value, or a key with its siblings.
#[derive(Default, Serialize)]
struct Line<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key64: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    size: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    offset: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    encoding: Option<Encoding>,
    #[serde(skip_serializing_if = "Option::is_none")]
    content_type: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_at: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ttl: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    conflicts: Option<&'a str>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    values: Vec<Self>,
}

impl<'a> Line<'a> {
    fn of_key(entry: &'a EntryReply) -> Self {
        Self {
            key: entry.key.as_deref(),
            key64: entry.key64.as_deref(),
            ..Self::default()
        }
    }

    /// Returns `bytes` with the key, the content type and the expiry time of `entry`.
    fn of_value(entry: &'a EntryReply, bytes: &[u8]) -> Self {
        let (value, encoding) = match as_text(bytes) {
            Some(text) => (text, Encoding::Utf8),
            None => (STANDARD.encode_to_string(bytes), Encoding::Base64),
        };
        Self {
            value: Some(value),
            encoding: Some(encoding),
            content_type: entry.content_type.as_deref(),
            expires_at: entry.expires_at,
            ttl: entry.expires_at.is_none().then_some("never"),
            ..Self::of_key(entry)
        }
    }
}

impl Layout for Lines {
    fn name(&self) -> String {
        "ndjson".to_owned()
    }

    fn write(&self, out: &mut Output, entry: EntryReply, scan: &mut Scan<'_>) -> Result<()> {
        if entry.collection.is_some() {
            return write_collection(out, &entry, scan);
        }
        let is_large = |value: &EntryReply| value.size.is_some();
        if !is_large(&entry) && !entry.values.iter().flatten().any(is_large) {
            return write_small(out, &entry, scan);
        }
        // Write the newest sibling last, so that it wins in a last-write-wins namespace.
        let has_siblings = entry.values.is_some();
        for value in split_siblings(entry).into_iter().rev() {
            if is_large(&value) {
                write_large(out, value, has_siblings, scan)?;
            } else {
                write_small(out, &value, scan)?;
            }
        }
        Ok(())
    }
}

/// Writes one line with the value of `entry`, or with all its siblings.
fn write_small<'a>(out: &mut Output, entry: &'a EntryReply, scan: &mut Scan<'_>) -> Result<()> {
    let mut len = 0;
    let mut line_of = |value: &'a EntryReply| -> Result<Line<'a>> {
        let bytes = values::decode(value).context(INVALID)?;
        len += bytes.len() as u64;
        Ok(Line::of_value(value, &bytes))
    };
    let line = match &entry.values {
        None => line_of(entry)?,
        Some(siblings) => Line {
            values: siblings.iter().map(line_of).collect::<Result<_>>()?,
            ..Line::of_key(entry)
        },
    };
    let conflicts = scan.conflicts.as_deref();
    output::json(out, &Line { conflicts, ..line })?;
    scan.summary.add(len);
    Ok(())
}

/// Writes one line for each part of a large value.
fn write_large(
    out: &mut Output,
    listed: EntryReply,
    is_sibling: bool,
    scan: &mut Scan<'_>,
) -> Result<()> {
    let Some(mut download) = Download::start(&scan.pages, &listed, is_sibling)? else {
        return Ok(());
    };
    let entry = download.describe(listed);
    let size = download.size();
    let mut buffer = BytesMut::new();
    let mut offset = 0;
    loop {
        while buffer.len() <= PART_LEN
            && let Some(piece) = download.next()?
        {
            buffer.extend_from_slice(&piece);
        }
        let bytes = buffer.split_to(part_len(&buffer));
        let line = Line {
            size: Some(size),
            offset: Some(offset),
            ..Line::of_value(&entry, &bytes)
        };
        output::json(out, &line)?;
        (scan.meter)(bytes.len());
        offset += bytes.len() as u64;
        if buffer.is_empty() {
            scan.summary.add(size);
            return Ok(());
        }
    }
}

/// Returns the length of the next part of `rest`. A part of a text ends between two characters.
fn part_len(rest: &[u8]) -> usize {
    if rest.len() <= PART_LEN {
        return rest.len();
    }
    match str::from_utf8(&rest[..PART_LEN]) {
        Err(cut) if cut.error_len().is_none() => cut.valid_up_to(),
        _ => PART_LEN,
    }
}

/// Writes one line for each part of a collection. Each line counts as an item, as in an import.
fn write_collection(out: &mut Output, entry: &EntryReply, scan: &mut Scan<'_>) -> Result<()> {
    let key = entry.key_bytes().context(INVALID)?;
    let mut parts = Parts::new(&scan.pages, &key);
    while let Some(mut part) = parts.next()? {
        part.body.expires_at = leases::expiry(entry, part.body.expires_at);
        if let Some(elements) = elements_as_text(&part.body) {
            part.body.elements = elements;
            part.body.encoding = Encoding::Utf8;
        }
        output::json(out, &part)?;
        scan.summary.add(part.size() as u64);
    }
    Ok(())
}

/// Returns the elements of a part in the encoding `utf8`, if all of them are text.
fn elements_as_text(part: &CollectionBody) -> Option<Vec<Element>> {
    let bytes = |encoded| values::decode_text(encoded, part.encoding).context(INVALID);
    let decode = |element: &Element| {
        if part.kind == CollectionType::Stream {
            let record = record_from_json(element.clone(), bytes).ok()?;
            return record_to_json(&record, |bytes| as_text(bytes).ok_or(())).ok();
        }
        let mut decoded = element.clone();
        for string in decoded.field.iter_mut().chain([&mut decoded.value]) {
            *string = as_text(&bytes(mem::take(string)).ok()?)?;
        }
        Some(decoded)
    };
    part.elements.iter().map(decode).collect()
}

fn as_text(bytes: &[u8]) -> Option<String> {
    values::as_text(bytes, &['\t', '\n', '\r']).map(str::to_owned)
}
