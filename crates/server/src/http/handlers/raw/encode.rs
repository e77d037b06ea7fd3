//! Encodes the results of raw reads and writes: the value in the body, and its metadata in headers.
//!
//! The entity tag of a value is its version, or its revision in a strong namespace.

use std::ops::Range;

use bytes::Bytes;
use hyper::header::{self, HeaderMap, HeaderName, HeaderValue};
use hyper::{Method, StatusCode};
use ringwood_api::error::Code;
use ringwood_api::json::{Encoding, EntryReply, WriteStatus};
use ringwood_env::UnixMillis;
use ringwood_node::{Entry, ReplicaAcks};
use ringwood_service::data::PerMode::{Eventual, Strong};
use ringwood_service::data::{Applied, Fetched, KeyState, LargeValue, Lookup};
use ringwood_strong::model::OpResult;
use ringwood_types::{ContextToken, NamespaceId};

use crate::http::handlers::call::Call;
use crate::http::handlers::ignored::Ignored;
use crate::http::request::headers::KnownHeaders;
use crate::http::request::preconditions::{self, Etag, Verdict};
use crate::http::request::ranges;
use crate::http::response::headers::{CONTEXT, EXPIRES_AT, add_replicas, decimal};
use crate::http::response::problem::{Problem, Result};
use crate::http::response::{FullResponse, empty, entries, records};
use crate::http::transport::response_body::ResponseBody;

const CREATE_REVISION: HeaderName = HeaderName::from_static("ringwood-create-revision");
const VERSION_COUNT: HeaderName = HeaderName::from_static("ringwood-version-count");
const NAMESPACE_ID: HeaderName = HeaderName::from_static("ringwood-namespace-id");
const LEASE: HeaderName = HeaderName::from_static("ringwood-lease");
/// Room for all headers of a usual response.
const HEADERS: usize = 10;
/// A stored value may be a web page. In a browser, this policy gives it no origin and no scripts.
const SANDBOX: HeaderValue = HeaderValue::from_static("default-src 'none'; sandbox");
const UNTYPED: HeaderValue = HeaderValue::from_static("application/octet-stream");
/// Only responses with larger values advertise `Accept-Ranges`.
const ACCEPT_RANGES_LEN: usize = 16 << 10;

const CONTEXT_LEN: usize = ContextToken::TIME_LEN;

/// A large value whose response still lacks its body.
pub(crate) struct Chunks {
    pub(super) value: LargeValue,
    /// The bytes to send, or `None` if the response has no body.
    pub(super) part: Option<Range<u64>>,
    /// The namespace that was read, if the result names it.
    pub(super) namespace: Option<NamespaceId>,
}

/// The request and the response of a raw read.
pub(super) struct ReadEncoder<'a> {
    pub(super) method: &'a Method,
    pub(super) headers: &'a KnownHeaders<'a>,
    pub(super) response: &'a mut FullResponse,
}

/// The part of a value that a response contains.
enum Wanted {
    /// The client already has this version.
    Nothing,
    Whole,
    Part(Range<usize>),
    Large(Box<Chunks>),
}

impl ReadEncoder<'_> {
    /// Fills the response. Returns the chunks that must still be fetched, if the value is large.
    pub(super) fn encode(mut self, fetched: Fetched) -> Result<Option<Box<Chunks>>> {
        let entry = match fetched {
            Eventual(Lookup::Found(entry)) => entry,
            Eventual(Lookup::Missing(missing)) => return Err(Problem::key_not_found(&missing)),
            Eventual(Lookup::Siblings(siblings)) => return Err(siblings_conflict(siblings)),
            Strong(state) => return self.encode_record(state),
        };
        let (etag, headers) = (Etag::of(entry.version()), self.response.headers_mut());
        let answered = entry.answered();
        headers.reserve(HEADERS);
        describe(headers, &etag, &entry.context(), entry.deadline(), answered);
        let wanted = match LargeValue::of_entry(&entry) {
            None => self.select_part(etag.as_bytes(), entry.content_type(), entry.value().len())?,
            Some(value) => self.select_large(etag.as_bytes(), value)?,
        };
        Ok(self.set_body(entry.into_value(), wanted))
    }

    fn encode_record(mut self, mut state: KeyState) -> Result<Option<Box<Chunks>>> {
        let Some(record) = state.record.take() else {
            return Err(records::not_found(&state));
        };
        let (etag, headers) = (records::etag(record.revision), self.response.headers_mut());
        headers.reserve(HEADERS);
        records::add_read_headers(headers, &state);
        if self.headers.if_none_match.is_some() {
            // Keys keep their revisions when they move to another name, so a cache needs both.
            headers.append(NAMESPACE_ID, state.namespace.get().into());
        }
        headers.append(CREATE_REVISION, decimal(record.created.get()));
        headers.append(VERSION_COUNT, decimal(record.version));
        if let Some(lease) = record.lease {
            headers.append(LEASE, decimal(lease.get()));
        }
        add_expiry(headers, record.expires_at);
        let stored_type = record.content_type.as_deref();
        let mut wanted = match LargeValue::of_record(&record) {
            None => self.select_part(etag.as_bytes(), stored_type, record.value.len())?,
            Some(value) => self.select_large(etag.as_bytes(), value)?,
        };
        if let Wanted::Large(chunks) = &mut wanted {
            chunks.namespace = Some(state.namespace);
        }
        self.response.headers_mut().append(header::ETAG, etag);
        Ok(self.set_body(record.value, wanted))
    }

    /// Chooses the part of a large value.
    fn select_large(&mut self, etag: &[u8], value: LargeValue) -> Result<Wanted> {
        let len = usize::try_from(value.size()).unwrap_or(usize::MAX);
        let part = match self.select_part(etag, value.content_type(), len)? {
            Wanted::Whole => Some(0..value.size()),
            Wanted::Part(part) => Some(part.start as u64..part.end as u64),
            _ => None,
        };
        if let Some(Range { start, end }) = part {
            (self.response.headers_mut()).append(header::CONTENT_LENGTH, decimal(end - start));
        }
        let part = part.filter(|_| *self.method != Method::HEAD);
        Ok(Wanted::Large(Box::new(Chunks {
            value,
            part,
            namespace: None,
        })))
    }

    /// Applies the preconditions and then the range to a value of `len` bytes, and sets the status
    /// and the headers of the content. Only `GET` has ranges (RFC 9110, section 14.2).
    fn select_part(&mut self, etag: &[u8], media_type: Option<&str>, len: usize) -> Result<Wanted> {
        if preconditions::evaluate(self.headers, Some(etag))? == Verdict::NotModified {
            *self.response.status_mut() = StatusCode::NOT_MODIFIED;
            return Ok(Wanted::Nothing);
        }
        let headers = self.response.headers_mut();
        headers.append(header::CONTENT_TYPE, content_type(media_type));
        headers.append(header::CONTENT_SECURITY_POLICY, SANDBOX);
        if len > ACCEPT_RANGES_LEN {
            headers.append(header::ACCEPT_RANGES, HeaderValue::from_static("bytes"));
        }
        if let Some(range) = self.headers.range
            && *self.method == Method::GET
            && !self.headers.is_repeated(&header::RANGE)
            && preconditions::allow_range(self.headers, etag)
            && let Some(part) = ranges::selected(range, len)?
        {
            let content_range = format!("bytes {}-{}/{len}", part.start, part.end - 1);
            let content_range = HeaderValue::from_str(&content_range).expect("digits fit a header");
            headers.append(header::CONTENT_RANGE, content_range);
            *self.response.status_mut() = StatusCode::PARTIAL_CONTENT;
            return Ok(Wanted::Part(part));
        }
        Ok(Wanted::Whole)
    }

    #[inline]
    fn set_body(
        self,
        value: impl AsRef<[u8]> + Into<ResponseBody> + Send + 'static,
        wanted: Wanted,
    ) -> Option<Box<Chunks>> {
        *self.response.body_mut() = match wanted {
            Wanted::Nothing => return None,
            Wanted::Large(chunks) => return Some(chunks),
            Wanted::Whole => value.into(),
            Wanted::Part(part) => Bytes::from_owner(value).slice(part).into(),
        };
        None
    }
}

/// Encodes the result of a put or a delete.
pub(super) fn write(call: &Call<'_>, applied: &Applied) -> FullResponse {
    let mut response = empty(StatusCode::NO_CONTENT);
    let headers = response.headers_mut();
    headers.reserve(HEADERS);
    match applied {
        Eventual(written) if matches!(written.status, WriteStatus::Stored) => {
            let (etag, acks) = (Etag::of(written.version), &written.acks);
            describe(headers, &etag, &written.context, written.expires_at, acks);
        }
        Eventual(deleted) => {
            let context = HeaderValue::from_bytes(deleted.context.as_ref());
            headers.append(CONTEXT, context.expect("base64 is valid in a header"));
            add_replicas(headers, &deleted.acks);
        }
        Strong(done) => {
            if let OpResult::Stored {
                revision,
                expires_at,
            } = done.result
            {
                headers.append(header::ETAG, records::etag(revision));
                add_expiry(headers, expires_at);
            }
            return records::with_write_headers(response, done);
        }
    }
    Ignored::of(call).report(&mut response);
    response
}

/// Returns the 409 for a key with siblings. It lists them, with the context that resolves them.
fn siblings_conflict(siblings: Vec<Entry>) -> Box<Problem> {
    let detail = format!(
        "concurrent writes have left {} values; read one with ?version=, or put one value with this \
         {CONTEXT} to replace them all",
        siblings.len()
    );
    let context = siblings.first().map(Entry::context);
    let context = context.and_then(|context| HeaderValue::from_str(context.as_str()).ok());
    let only_values = EntryReply {
        values: entries::all(b"", siblings, Encoding::Base64, 0).values,
        ..EntryReply::default()
    };
    let problem = Problem::new(Code::Siblings, detail).with_fields(&only_values);
    match context {
        Some(context) => problem.header(CONTEXT, context),
        None => problem,
    }
}

/// Adds the headers with the version, context, replicas and expiry time of a value.
fn describe(
    headers: &mut HeaderMap,
    etag: &Etag,
    context: &ContextToken,
    deadline: Option<UnixMillis>,
    answered: &ReplicaAcks,
) {
    let (etag, context) = version_headers(etag, context);
    headers.append(header::ETAG, etag);
    headers.append(CONTEXT, context);
    add_replicas(headers, answered);
    add_expiry(headers, deadline);
}

/// Returns the header values of the ETag and the context, which share one allocation.
#[inline]
fn version_headers(etag: &Etag, context: &ContextToken) -> (HeaderValue, HeaderValue) {
    let mut etag = match context.as_ref() {
        context if context.len() == CONTEXT_LEN => {
            let mut texts = [0; Etag::LEN + CONTEXT_LEN];
            texts[..Etag::LEN].copy_from_slice(etag.as_bytes());
            texts[Etag::LEN..].copy_from_slice(context);
            Bytes::from_owner(texts)
        }
        context => Bytes::from([etag.as_bytes(), context].concat()),
    };
    let context = etag.split_off(Etag::LEN);
    let text = |text| HeaderValue::from_maybe_shared(text).expect("versions are plain ASCII");
    (text(etag), text(context))
}

#[inline]
fn add_expiry(headers: &mut HeaderMap, deadline: Option<UnixMillis>) {
    if let Some(deadline) = deadline {
        headers.append(EXPIRES_AT, decimal(deadline));
    }
}

/// Returns the `Content-Type` header for a value with the `stored` media type. The most common types
/// need no allocation.
fn content_type(stored: Option<&str>) -> HeaderValue {
    match stored {
        None | Some("application/octet-stream") => UNTYPED,
        Some("application/json") => const { HeaderValue::from_static("application/json") },
        Some(other) => HeaderValue::from_str(other).unwrap_or(UNTYPED),
    }
}
