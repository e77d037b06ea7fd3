//! Converts the native responses about keys to the classic style.

use ringwood_api::json::{
    ClassicEntryReply, ClassicPageReply, ClassicWriteReply, Encoding, EntryEncoding, EntryReply,
    KeyText, PageReply, WriteReply, WriteStatus,
};
use ringwood_node::Namespace;
use ringwood_service::data::Applied;
use ringwood_service::data::PerMode::{Eventual, Strong};
use ringwood_service::data::classic::{date, number_of_revision, number_of_time};
use ringwood_strong::model::Revision;

use super::call::Call;
use super::ignored::Ignored;
use crate::http::action::Dialect;
use crate::http::response::json::{self, LazyText};
use crate::http::response::{FullResponse, entries, records};

/// Encodes the result of a put or a delete.
pub(super) fn write(
    call: &Call<'_>,
    namespace: &Namespace,
    key: &[u8],
    applied: Applied,
) -> FullResponse {
    let classic = call.app.service.keys().classic();
    let dialect = call.route.dialect;
    let replicas = (dialect == Dialect::Compat).then(|| classic.replica_names(namespace, key));
    let encode = |native| json::ok(&written(native, dialect, replicas));
    match applied {
        Eventual(done) => {
            classic.advance_past(done.version.time);
            let mut response = encode(entries::written(key, done));
            Ignored::of(call).report(&mut response);
            response
        }
        Strong(done) => {
            let response = encode(records::written(key, &done.result, done.revision));
            records::with_write_headers(response, &done)
        }
    }
}

/// Converts a page that was requested with `limit`.
pub(super) fn page(page: PageReply<LazyText>, limit: usize) -> ClassicPageReply<LazyText> {
    ClassicPageReply {
        total: page.items.len(),
        keys: page.items.into_iter().map(entry).collect(),
        limit,
        cursor: page.cursor,
    }
}

/// Converts an entry. A key with siblings has the version of the newest one.
pub(super) fn entry(native: EntryReply<LazyText>) -> ClassicEntryReply<LazyText> {
    let newest = native.values.iter().flatten().next().unwrap_or(&native);
    let version = number(newest.version.as_ref(), newest.revision.as_deref());
    let encoding = native.encoding.map(|encoding| match encoding {
        Encoding::Base64 => EntryEncoding::Base64,
        Encoding::Utf8 => EntryEncoding::Utf8,
    });
    let (key, key64) = (native.key, native.key64);
    ClassicEntryReply {
        key: KeyText { key, key64 },
        value: native.value,
        version,
        ttl: native.ttl,
        expires_at: native.expires_at.map(date),
        encoding: encoding.or(native.omitted),
        content_type: native.content_type,
        size: native.size,
        collection: native.collection,
        values: (native.values).map(|all| all.into_iter().map(entry).collect()),
        revision: native.revision,
        context: native.context,
    }
}

fn written(
    native: WriteReply<LazyText>,
    dialect: Dialect,
    replicas: Option<Vec<String>>,
) -> ClassicWriteReply<LazyText> {
    let version = number(Some(&native.version), native.revision.as_deref()).unwrap_or_default();
    let is_delete = native.status == WriteStatus::Deleted;
    let (key, key64) = (native.key, native.key64);
    ClassicWriteReply {
        key: KeyText { key, key64 },
        status: match dialect {
            _ if is_delete => "deleted",
            Dialect::Compat => "success",
            Dialect::Native => "ok",
        },
        version,
        replicas,
        deleted: is_delete.then_some(true),
        tombstone_version: is_delete.then_some(version),
        revision: native.revision,
        context: native.context,
        hints: native.hints,
    }
}

fn number(version: Option<&LazyText>, revision: Option<&str>) -> Option<u64> {
    match version {
        Some(LazyText::Version(version)) => Some(number_of_time(version.time)),
        _ => Some(number_of_revision(Revision::new(revision?.parse().ok()?))),
    }
}
