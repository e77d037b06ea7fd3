//! Encodes the records and results of strong namespaces, as JSON and as headers.

use hyper::header::{HeaderMap, HeaderName, HeaderValue};
use ringwood_api::json::{self as api, Encoding, EntryReply, KeyText, WriteReply, WriteStatus};
use ringwood_env::UnixMillis;
use ringwood_lsm::Slice;
use ringwood_service::data::{Committed, KeyState, LargeValue, collection_type};
use ringwood_strong::model::{DeleteCause, OpResult, Record, Revision};

use crate::http::response::headers::{REPLAYED, REPLICAS, decimal, quoted};
use crate::http::response::json::LazyText;
use crate::http::response::problem::Problem;
use crate::http::response::{FullResponse, entries};

pub(crate) const REVISION: HeaderName = HeaderName::from_static("ringwood-revision");
/// Strong namespaces report the level that a request reached, and not a number of replicas.
pub(crate) const QUORUM: &str = "quorum";
const ONE: &str = "one";

/// Describes a key with its record. Instead of a value, a collection has its type and a large value
/// its size.
pub(crate) fn entry(
    key: &[u8],
    record: Record,
    encoding: Encoding,
    now: UnixMillis,
) -> EntryReply<LazyText> {
    let mut reply = metadata(key, &record);
    entries::set_expiry(&mut reply, record.expires_at, now);
    if let Some(large) = LargeValue::of_record(&record) {
        entries::set_size(&mut reply, &large);
    } else if reply.collection.is_none() {
        reply.content_type = record.content_type;
        entries::set_bytes(&mut reply, Slice::from_owner(record.value), encoding);
    }
    reply
}

/// Describes a key with a past record, which has no remaining time to live.
pub(crate) fn past_entry(key: &[u8], record: Record, encoding: Encoding) -> EntryReply<LazyText> {
    if record.is_kept() {
        let mut reply = entry(key, record, encoding, 0);
        reply.ttl = None;
        return reply;
    }
    let mut reply = metadata(key, &record);
    reply.expires_at = record.expires_at;
    reply.mark_not_kept();
    reply
}

pub(crate) const fn cause(cause: DeleteCause) -> api::DeleteCause {
    match cause {
        DeleteCause::Requested => api::DeleteCause::Requested,
        DeleteCause::Expired => api::DeleteCause::Expired,
        DeleteCause::LeaseEnded => api::DeleteCause::LeaseEnded,
    }
}

/// Describes a key with its type, its revisions and its lease.
pub(crate) fn metadata(key: &[u8], record: &Record) -> EntryReply<LazyText> {
    EntryReply {
        collection: collection_type(record),
        revision: text(record.revision),
        create_revision: text(record.created),
        version_count: Some(record.version),
        lease: record.lease.map(|lease| lease.to_string()),
        ..EntryReply::of_key(key)
    }
}

/// Repeats the revision as the version, for the routes that eventual namespaces have too.
pub(crate) fn versioned(mut entry: EntryReply<LazyText>) -> EntryReply<LazyText> {
    entry.version = entry.revision.clone().map(LazyText::Utf8);
    entry
}

/// Describes a put or a delete of `key`, which left its shard at `shard_revision`.
pub(crate) fn written(
    key: &[u8],
    result: &OpResult,
    shard_revision: Revision,
) -> WriteReply<LazyText> {
    let (status, revision, expires_at) = match *result {
        OpResult::Stored {
            revision,
            expires_at,
        } => (WriteStatus::Stored, revision, expires_at),
        _ => (WriteStatus::Deleted, shard_revision, None),
    };
    let KeyText { key, key64 } = KeyText::from(key);
    WriteReply {
        key,
        key64,
        status,
        version: LazyText::Utf8(text(revision).unwrap_or_default()),
        revision: text(revision),
        context: LazyText::Utf8(String::new()),
        expires_at,
        replicas: QUORUM.into(),
        replica_nodes: None,
        hints: None,
    }
}

/// Formats a revision. Returns `None` if the revision is not known, as across shards.
pub(crate) fn text(revision: Revision) -> Option<String> {
    (revision != Revision::NONE).then(|| revision.to_string())
}

/// Returns a revision in the form of a strong entity tag.
pub(crate) fn etag(revision: Revision) -> HeaderValue {
    quoted(revision.get())
}

/// Adds the headers that describe a read of one key.
pub(crate) fn add_read_headers(headers: &mut HeaderMap, state: &KeyState) {
    let level = match state.is_stale {
        true => const { HeaderValue::from_static(ONE) },
        false => const { HeaderValue::from_static(QUORUM) },
    };
    headers.append(REPLICAS, level);
    headers.append(REVISION, decimal(state.revision.get()));
}

/// Returns the 404 for a key without a record.
pub(crate) fn not_found(state: &KeyState) -> Box<Problem> {
    let mut problem = Problem::no_value();
    add_read_headers(&mut problem.headers, state);
    problem
}

/// Adds the headers that describe a write.
pub(crate) fn with_write_headers<T>(
    mut response: FullResponse,
    done: &Committed<T>,
) -> FullResponse {
    let headers = response.headers_mut();
    headers.append(REPLICAS, const { HeaderValue::from_static(QUORUM) });
    if done.revision != Revision::NONE {
        headers.append(REVISION, decimal(done.revision.get()));
    }
    mark_replay(headers, done.replayed);
    response
}

/// Marks a response that repeats the result of an earlier request.
pub(crate) fn mark_replay(headers: &mut HeaderMap, replayed: bool) {
    if replayed {
        headers.insert(REPLAYED, HeaderValue::from_static("true"));
    }
}
