//! Handlers for `/kv/{key}`: the body is the value itself, and its metadata is in headers.
//!
//! Reads support preconditions and a single byte range. [`begin`] is
//! synchronous, so that the router can complete a cached read without a future. The handlers of
//! strong namespaces share [`wanted`], [`respond`] and [`respond_large`].

use std::mem::take;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use hyper::header::{self, HeaderMap, HeaderValue};
use hyper::http::request::Parts;
use hyper::{Method, Response, StatusCode};
use ringwood_api::error::Code;
use ringwood_api::json::{Encoding, EntryReply};
use ringwood_env::UnixMillis;
use ringwood_node::{Entry, Put, ReplicaAcks};
use ringwood_service::data::{self, Download, LargeValue, Lookup, Upload};
use ringwood_service::operations::GuardedRead;
use ringwood_service::{RequestContext, ServiceError};
use ringwood_types::ContextToken;

use super::call::Call;
use super::large::{self, RawValue};
use crate::http::app::App;
use crate::http::request::headers::KnownHeaders;
use crate::http::request::preconditions::{self, Etag, Verdict};
use crate::http::request::query::Query;
use crate::http::request::{params, ranges};
use crate::http::response::headers::{CONTEXT, EXPIRES_AT, replica_headers};
use crate::http::response::problem::{Problem, Result};
use crate::http::response::{FullResponse, empty, entries};
use crate::http::routes::{self, Action, Route};
use crate::http::transport::response_body::ResponseBody;

/// A stored value may be a web page. In a browser, this policy gives it no origin and no scripts.
const SANDBOX: HeaderValue = HeaderValue::from_static("default-src 'none'; sandbox");
const UNTYPED: HeaderValue = HeaderValue::from_static("application/octet-stream");
/// Only responses with larger values advertise `Accept-Ranges`.
const ACCEPT_RANGES_LEN: usize = 16 << 10;

const CONTEXT_LEN: usize = ContextToken::TIME_LEN;

/// A raw read that [`begin`] has started.
pub(crate) enum Read {
    /// The read completed from memory.
    Ready(Found),
    /// The read must wait. Pass it to [`finish`].
    Pending(PendingRead),
    /// The namespace is strong, or the request has further parameters. Dispatch it like any other.
    General,
}

/// The remaining work of a raw read.
pub(crate) enum PendingRead {
    /// The read needs the disk or other replicas.
    Lookup(GuardedRead),
    /// The read has found a large value, whose chunks must be fetched.
    Chunks(Box<Found>),
}

impl PendingRead {
    /// Gives up the read because of `error`, and returns the error.
    pub(crate) fn fail(self, error: ServiceError) -> ServiceError {
        match self {
            Self::Lookup(read) => read.fail(error),
            Self::Chunks(_) => error,
        }
    }
}

/// Starts a `GET` or `HEAD`, and completes it if that needs no waiting.
pub(crate) fn begin(
    app: &App,
    context: &RequestContext<'_>,
    method: &Method,
    headers: &KnownHeaders<'_>,
    route: Route<'_>,
    mut query: Query<'_>,
) -> Result<Read> {
    let key = params::key(route.key, &mut query)?;
    let consistency = params::consistency(headers, &mut query)?;
    if !query.is_empty() {
        return Ok(Read::General);
    }
    let namespace = params::namespace(route.namespace)?;
    let kv = app.service.kv();
    match kv.begin_get(context, namespace.as_deref(), &key, consistency)? {
        data::Read::Ready(lookup) => Ok(match Found::of(lookup, method, headers)? {
            found if found.large.is_none() => Read::Ready(found),
            found => Read::Pending(PendingRead::Chunks(Box::new(found))),
        }),
        data::Read::Pending(read) => Ok(Read::Pending(PendingRead::Lookup(read))),
        data::Read::Strong => Ok(Read::General),
    }
}

/// Waits for a read that [`begin`] could not complete.
pub(crate) async fn finish(
    app: &Arc<App>,
    context: &RequestContext<'_>,
    parts: &Parts,
    read: PendingRead,
) -> Result<FullResponse> {
    let found = match read {
        PendingRead::Chunks(found) => *found,
        PendingRead::Lookup(read) => {
            let lookup = app.service.kv().finish_get(context, read).await?;
            Found::of(lookup, &parts.method, &KnownHeaders::of(&parts.headers))?
        }
    };
    if found.large.is_none() {
        return Ok(found.into_response(HeaderMap::new()));
    }
    // Decoding the request again keeps the key out of the state of every small read.
    let route = routes::find(&parts.method, parts.uri.path());
    let route = route.expect("the read was started with this route");
    let key = params::key(route.key, &mut Query::of(&parts.uri, &parts.headers))?;
    let name = params::namespace(route.namespace)?;
    Box::pin(found.stream(app, context, &parts.method, name.as_deref(), &key)).await
}

pub(super) async fn get(mut call: Call<'_>) -> Result<FullResponse> {
    let key = call.key()?;
    let consistency = call.consistency()?;
    let version = call.query.take("version")?;
    call.query.finish()?;
    let (kv, namespace) = (call.app.service.kv(), call.namespace_name()?);
    let mut lookup = kv
        .get(&call.context, namespace.as_deref(), &key, consistency)
        .await?;
    if let Some(version) = version {
        lookup = Lookup::Found(lookup.into_version(&version)?);
    }
    let found = Found::of(lookup, call.method, &call.headers)?;
    if found.large.is_none() {
        return Ok(found.into_response(HeaderMap::new()));
    }
    let (context, name) = (&call.context, namespace.as_deref());
    Box::pin(found.stream(call.app, context, call.method, name, &key)).await
}

pub(super) async fn put(mut call: Call<'_>) -> Result<FullResponse> {
    let namespace = call.namespace()?;
    let write = call.key_write()?;
    let ttl = params::ttl(&mut call.query)?;
    call.query.finish()?;
    let content_type = params::content_type(&call.headers)?;
    let mut put = Put {
        key: write.key,
        value: Bytes::new(),
        content_type,
        ttl,
        context: write.causal_context,
    };
    let written = match large::read_value(&mut call, &namespace).await? {
        // `received` keeps its memory reservation until the write is done.
        RawValue::Small(mut received) => {
            put.value = take(&mut received.bytes);
            let kv = call.app.service.kv();
            kv.put(&call.context, namespace, put, write.options).await?
        }
        RawValue::Large(prefix) => {
            let upload = Upload::eventual(put, write.options);
            let uploaded = Box::pin(large::upload(call, &namespace, upload, prefix));
            uploaded.await?.into_eventual()?
        }
    };
    let mut response = empty(StatusCode::NO_CONTENT);
    let headers = response.headers_mut();
    headers.reserve(8);
    let etag = Etag::of(written.version);
    describe(
        headers,
        &etag,
        &written.context,
        written.expires_at,
        &written.acks,
    );
    Ok(response)
}

pub(super) async fn delete(call: Call<'_>) -> Result<FullResponse> {
    let (_, written) = super::kv::delete_key(call).await?;
    let mut response = empty(StatusCode::NO_CONTENT);
    let headers = response.headers_mut();
    let context = Bytes::copy_from_slice(written.context.as_ref());
    let context = HeaderValue::from_maybe_shared(context).expect("base64 is valid in a header");
    headers.insert(CONTEXT, context);
    headers.extend(replica_headers(&written.acks));
    Ok(response)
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

/// A value, and the part of it that the client requested.
pub(crate) struct Found {
    entry: Entry,
    large: Option<Box<LargeValue>>,
    etag: Etag,
    wanted: Wanted,
}

/// The part of a value that a response contains.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Wanted {
    /// The client already has this version.
    Nothing,
    Whole,
    Part(Range<usize>),
}

impl Found {
    fn of(lookup: Lookup, method: &Method, head: &KnownHeaders<'_>) -> Result<Self> {
        let entry = match lookup {
            Lookup::Found(entry) => entry,
            Lookup::Missing(missing) => return Err(Problem::key_not_found(&missing)),
            Lookup::Siblings(siblings) => return Err(siblings_conflict(siblings)),
        };
        let etag = Etag::of(entry.version());
        let large = LargeValue::of_entry(&entry).map(Box::new);
        let len = (large.as_ref()).map_or(entry.value().len(), |large| large_len(large.size()));
        let wanted = wanted(method, head, etag.as_bytes(), len)?;
        Ok(Self {
            entry,
            large,
            etag,
            wanted,
        })
    }

    /// Builds the response for a value that is not large. `headers` must be empty; its allocation is
    /// reused.
    pub(crate) fn into_response(self, mut headers: HeaderMap) -> FullResponse {
        self.describe(&mut headers);
        let content_type = content_type(self.entry.content_type());
        respond(headers, content_type, self.entry.into_value(), self.wanted)
    }

    /// Builds the response for a large value, which is the value of `key` in the namespace `name`.
    async fn stream(
        self,
        app: &Arc<App>,
        context: &RequestContext<'_>,
        method: &Method,
        name: Option<&str>,
        key: &[u8],
    ) -> Result<FullResponse> {
        let mut headers = HeaderMap::new();
        self.describe(&mut headers);
        let operation = Action::RawGet.operation();
        let namespace = (app.service.namespaces()).resolve(context, operation, name)?;
        let value = self.large.expect("the caller has checked the size");
        let download = Download::new(namespace, Bytes::copy_from_slice(key), *value)?;
        respond_large(app, context, method, headers, download, self.wanted).await
    }

    #[inline]
    fn describe(&self, headers: &mut HeaderMap) {
        let (entry, etag) = (&self.entry, &self.etag);
        headers.reserve(10);
        let answered = entry.answered();
        describe(headers, etag, &entry.context(), entry.deadline(), answered);
    }
}

/// Converts the size of a large value to the type of byte ranges.
pub(super) fn large_len(size: u64) -> usize {
    usize::try_from(size).unwrap_or(usize::MAX)
}

/// Like [`respond`], for a large value. It fetches no chunk for a response without a body.
pub(super) async fn respond_large(
    app: &Arc<App>,
    context: &RequestContext<'_>,
    method: &Method,
    headers: HeaderMap,
    mut download: Download,
    wanted: Wanted,
) -> Result<FullResponse> {
    let len = large_len(download.size());
    let mut response = head(headers, content_type(download.content_type()), len, &wanted);
    let part = match wanted {
        Wanted::Nothing => return Ok(response),
        Wanted::Whole => 0..len,
        Wanted::Part(part) => part,
    };
    (response.headers_mut()).insert(header::CONTENT_LENGTH, part.len().into());
    if *method != Method::HEAD {
        download.select(part.start as u64..part.end as u64);
        *response.body_mut() = large::download(app, context, download).await?;
    }
    Ok(response)
}

/// Builds the response to a read from the `headers` that describe the value.
#[inline]
pub(super) fn respond(
    headers: HeaderMap,
    content_type: HeaderValue,
    value: impl AsRef<[u8]> + Into<ResponseBody> + Send + 'static,
    wanted: Wanted,
) -> FullResponse {
    let mut response = head(headers, content_type, value.as_ref().len(), &wanted);
    match wanted {
        Wanted::Nothing => {}
        Wanted::Whole => *response.body_mut() = value.into(),
        Wanted::Part(part) => *response.body_mut() = Bytes::from_owner(value).slice(part).into(),
    }
    response
}

/// Builds the response to a read of a value of `len` bytes, without its body.
#[inline]
fn head(
    mut headers: HeaderMap,
    content_type: HeaderValue,
    len: usize,
    wanted: &Wanted,
) -> FullResponse {
    let mut response = Response::new(ResponseBody::default());
    if *wanted == Wanted::Nothing {
        *response.headers_mut() = headers;
        *response.status_mut() = StatusCode::NOT_MODIFIED;
        return response;
    }
    headers.insert(header::CONTENT_TYPE, content_type);
    headers.insert(header::CONTENT_SECURITY_POLICY, SANDBOX);
    if len > ACCEPT_RANGES_LEN {
        headers.insert(header::ACCEPT_RANGES, HeaderValue::from_static("bytes"));
    }
    if let Wanted::Part(part) = wanted {
        let content_range = format!("bytes {}-{}/{len}", part.start, part.end - 1);
        let content_range = HeaderValue::from_str(&content_range).expect("digits fit a header");
        headers.insert(header::CONTENT_RANGE, content_range);
        *response.status_mut() = StatusCode::PARTIAL_CONTENT;
    }
    *response.headers_mut() = headers;
    response
}

/// Adds the headers with the version, context, replicas and expiry time of a value.
fn describe(
    headers: &mut HeaderMap,
    etag: &Etag,
    context: &ContextToken,
    deadline: Option<UnixMillis>,
    answered: &ReplicaAcks,
) {
    // The ETag and the context share one allocation.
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
    headers.insert(header::ETAG, text(etag));
    headers.insert(CONTEXT, text(context));
    headers.extend(replica_headers(answered));
    if let Some(deadline) = deadline {
        headers.insert(EXPIRES_AT, HeaderValue::from(deadline));
    }
}

/// Returns the `Content-Type` header for a value with the `stored` media type.
pub(super) fn content_type(stored: Option<&str>) -> HeaderValue {
    let given = stored.map(HeaderValue::from_str);
    given.and_then(std::result::Result::ok).unwrap_or(UNTYPED)
}

/// Applies the preconditions, and then the range. Only `GET` has ranges (RFC 9110, section 14.2).
pub(super) fn wanted(
    method: &Method,
    head: &KnownHeaders<'_>,
    etag: &[u8],
    len: usize,
) -> Result<Wanted> {
    if preconditions::evaluate(head, Some(etag))? == Verdict::NotModified {
        return Ok(Wanted::Nothing);
    }
    let Some(range) = head.range else {
        return Ok(Wanted::Whole);
    };
    let applies = *method == Method::GET
        && !head.is_repeated(&header::RANGE)
        && preconditions::allow_range(head, etag);
    match applies {
        true => Ok(ranges::selected(range, len)?.map_or(Wanted::Whole, Wanted::Part)),
        false => Ok(Wanted::Whole),
    }
}
