//! Reads the libraries of functions for `export rdb`.
//!
//! Each token scope has its own libraries, but an RDB file holds one set. The export writes the set of
//! its own token. A token without a scope reads it from the namespace that stores all sets, which needs
//! no Redis listener. A token with a scope may not read that namespace, so it asks the listener.

use anyhow::{Context, Result};
use bytes::Bytes;
use ringwood_api::error::Code;
use ringwood_api::well_known::SCRIPTS_NAMESPACE;
use ringwood_cli_core::client::{Client, ClientError, Range};
use ringwood_cli_core::retry::Retry;
use ringwood_redis::rdb::restore_functions;
use ringwood_redis::script::Libraries;

use crate::import_export::collections::Parts;
use crate::import_export::export::PAGE;
use crate::import_export::loss::Loss;
use crate::import_export::pages::Pages;
use crate::import_export::redis::redis_connection::Endpoint;
use crate::import_export::summary::Summary;
use crate::import_export::values::decode_text;

/// The start of the key of each set. The scope follows, and begins with the name of its namespace.
const PREFIX: &str = "functions:";
/// The field of such a key that has the libraries.
const FIELD: &[u8] = b"libraries";
const MALFORMED: &str = "the server sent malformed libraries";

/// Returns the source code of the libraries of the client's token. The libraries of other tokens for
/// one of the exported `namespaces` count as a loss.
///
/// # Errors
/// If the server stays unavailable, or the stored libraries are malformed.
pub(super) fn read(
    client: &Client,
    retry: &Retry,
    namespaces: &[&str],
    summary: &mut Summary,
) -> Result<Vec<Bytes>> {
    let stored = read_stored(client, retry, namespaces, summary);
    let Err(error) = &stored else { return stored };
    match error.downcast_ref::<ClientError>() {
        Some(error) if error.is(Code::NamespaceNotFound) => Ok(Vec::new()),
        Some(error) if error.is(Code::Forbidden) => Ok(ask_listener(client, namespaces[0])
            .unwrap_or_else(|error| {
                let why = format!("any libraries that it has are left out: {error:#}");
                summary.lose(Loss::Functions, "this token".to_owned(), why);
                Vec::new()
            })),
        _ => stored.context("cannot read the libraries of functions"),
    }
}

fn read_stored(
    client: &Client,
    retry: &Retry,
    namespaces: &[&str],
    summary: &mut Summary,
) -> Result<Vec<Bytes>> {
    let client = client.in_namespace(SCRIPTS_NAMESPACE)?;
    let range = Range {
        prefix: Some(PREFIX.into()),
        snapshot: true,
        page: PAGE,
        ..Range::default()
    };
    let mut pages = Pages::new(&client, retry, range, None);
    let mut own = Vec::new();
    while let Some(entries) = pages.next(summary)? {
        for key in entries.iter().filter_map(|entry| entry.key.as_deref()) {
            let scope = key.strip_prefix(PREFIX).unwrap_or(key);
            let namespace = scope.split([':', '#']).next().unwrap_or_default();
            if scope.is_empty() {
                own = read_sources(&pages, key)?;
            } else if namespaces.contains(&namespace) && !read_sources(&pages, key)?.is_empty() {
                let why =
                    "its tokens have their own libraries; export with such a token to keep them";
                summary.lose(Loss::Functions, format!("scope {scope}"), why.to_owned());
            }
        }
    }
    Ok(own)
}

fn read_sources(pages: &Pages<'_>, key: &str) -> Result<Vec<Bytes>> {
    let mut parts = Parts::new(pages, key.as_bytes());
    while let Some(part) = parts.next()? {
        let encoding = part.body.encoding;
        let bytes = |text| decode_text(text, encoding).context(MALFORMED);
        for element in part.body.elements {
            if bytes(element.field.unwrap_or_default())? == FIELD {
                let libraries = Libraries::decode(&bytes(element.value)?).context(MALFORMED)?;
                return Ok(libraries.sources().cloned().collect());
            }
        }
    }
    Ok(Vec::new())
}

fn ask_listener(client: &Client, namespace: &str) -> Result<Vec<Bytes>> {
    let mut listener = Endpoint::of_ringwood(client, None)?.connect()?;
    listener.call(&["select", namespace])?;
    let reply = listener.call(&["function", "dump"])?;
    let payload = reply.bytes().context(MALFORMED)?;
    Ok(restore_functions(payload, u64::MAX)?)
}
