//! Handlers for `/kv/{key}`: the body is the value itself, and its metadata is in headers.
//!
//! Reads support `ETag` validation (`If-None-Match`) and a single byte range. [`begin`] is
//! synchronous, so that the router can complete a cached read without a future.

use std::mem::take;
use std::ops::Range;

use bytes::Bytes;
use hyper::header::{self, HeaderMap, HeaderName, HeaderValue};
use hyper::{Response, StatusCode};
use ringwood_api::error::Code;
use ringwood_api::json::Encoding;
use ringwood_env::UnixMillis;
use ringwood_node::{Entry, Put, ReplicaAcks};
use ringwood_service::RequestContext;
use ringwood_service::data::{self, Lookup, PendingRead};
use ringwood_types::{ContextToken, Version};

use super::call::Call;
use crate::http::app::App;
use crate::http::request::headers::KnownHeaders;
use crate::http::request::params;
use crate::http::request::query::{Query, number};
use crate::http::response::headers::{CONTEXT, replica_headers};
use crate::http::response::problem::{Problem, Result};
use crate::http::response::{FullResponse, entries, json};
use crate::http::routes::Route;
use crate::http::transport::response_body::ResponseBody;

const EXPIRES_AT: HeaderName = HeaderName::from_static("ringwood-expires-at");
/// A stored value may be a web page. In a browser, this policy gives it no origin and no scripts.
const SANDBOX: HeaderValue = HeaderValue::from_static("default-src 'none'; sandbox");
const UNTYPED: HeaderValue = HeaderValue::from_static("application/octet-stream");
/// Only responses with larger values advertise `Accept-Ranges`.
const ACCEPT_RANGES_LEN: usize = 16 << 10;

const ETAG_LEN: usize = Version::TEXT_LEN + 2;
const CONTEXT_LEN: usize = ContextToken::TIME_LEN;

/// A raw read that [`begin`] has started.
pub(crate) enum Read {
    /// The read completed from memory.
    Ready(Found),
    /// The read needs the disk or other replicas. Pass it to [`finish`].
    Pending(PendingRead),
}

/// Starts a `GET` or `HEAD`, and completes it if that needs no waiting.
pub(crate) fn begin(
    app: &App,
    context: &RequestContext<'_>,
    headers: &KnownHeaders<'_>,
    route: Route<'_>,
    mut query: Query<'_>,
) -> Result<Read> {
    let key = params::key(route.key, &mut query)?;
    let consistency = params::consistency(headers, &mut query)?;
    query.finish()?;
    let namespace = params::namespace(route.namespace)?;
    let kv = app.service.kv();
    match kv.begin_get(context, namespace.as_deref(), &key, consistency)? {
        data::Read::Ready(lookup) => Found::of(lookup, headers).map(Read::Ready),
        data::Read::Pending(read) => Ok(Read::Pending(read)),
    }
}

/// Waits for a read that [`begin`] could not complete.
pub(crate) async fn finish(
    app: &App,
    context: &RequestContext<'_>,
    headers: &KnownHeaders<'_>,
    read: PendingRead,
) -> Result<FullResponse> {
    let lookup = app.service.kv().finish_get(context, read).await?;
    Ok(Found::of(lookup, headers)?.into_response(HeaderMap::new()))
}

pub(super) async fn get(call: Call<'_>) -> Result<FullResponse> {
    let read = match begin(
        call.app,
        &call.context,
        &call.headers,
        call.route,
        call.query,
    )? {
        Read::Ready(found) => return Ok(found.into_response(HeaderMap::new())),
        Read::Pending(read) => read,
    };
    finish(call.app, &call.context, &call.headers, read).await
}

pub(super) async fn put(mut call: Call<'_>) -> Result<FullResponse> {
    let namespace = call.namespace()?;
    let write = call.key_write()?;
    let ttl = params::ttl(&mut call.query)?;
    call.query.finish()?;
    let content_type = params::content_type(&call.headers)?;
    // `received` keeps its memory reservation until the write is done.
    let mut received = call.read_value(0).await?;
    let put = Put {
        key: write.key,
        value: take(&mut received.bytes),
        content_type,
        ttl,
        context: write.causal_context,
    };
    let kv = call.app.service.kv();
    let written = kv.put(&call.context, namespace, put, write.options).await?;
    let mut response = no_content();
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
    let mut response = no_content();
    let headers = response.headers_mut();
    let context = Bytes::copy_from_slice(written.context.as_ref());
    let context = HeaderValue::from_maybe_shared(context).expect("base64 is valid in a header");
    headers.insert(CONTEXT, context);
    headers.extend(replica_headers(&written.acks));
    Ok(response)
}

fn no_content() -> FullResponse {
    let mut response = Response::new(ResponseBody::default());
    *response.status_mut() = StatusCode::NO_CONTENT;
    response
}

/// Returns the 409 for a key with siblings. It lists them, with the context that resolves them.
fn siblings_conflict(siblings: Vec<Entry>) -> Box<Problem> {
    let detail = format!(
        "concurrent writes have left {} values; put one value with this {CONTEXT} to replace them all",
        siblings.len()
    );
    let context = siblings.first().map(Entry::context);
    let context = context.and_then(|context| HeaderValue::from_str(context.as_str()).ok());
    let values = json::to_vec(&entries::all(b"", siblings, Encoding::Base64, 0).values, 0);
    let problem = Problem::new(Code::Siblings, detail).with_values(values);
    match context {
        Some(context) => problem.header(CONTEXT, context),
        None => problem,
    }
}

/// A value, and the part of it that the client requested.
pub(crate) struct Found {
    entry: Entry,
    etag: Etag,
    wanted: Wanted,
}

#[derive(Debug, PartialEq, Eq)]
enum Wanted {
    /// The client already has this version.
    Nothing,
    Whole,
    Part(Range<usize>),
}

impl Found {
    fn of(lookup: Lookup, head: &KnownHeaders<'_>) -> Result<Self> {
        let entry = match lookup {
            Lookup::Found(entry) => entry,
            Lookup::Missing(missing) => return Err(Problem::key_not_found(&missing)),
            Lookup::Siblings(siblings) => return Err(siblings_conflict(siblings)),
        };
        let etag = Etag::of(entry.version());
        let wanted = wanted(head, &etag, entry.value().len())?;
        Ok(Self {
            entry,
            etag,
            wanted,
        })
    }

    /// Builds the response. `headers` must be empty; its allocation is reused.
    pub(crate) fn into_response(self, mut headers: HeaderMap) -> FullResponse {
        let Self {
            entry,
            etag,
            wanted,
        } = self;
        headers.reserve(10);
        let answered = entry.answered();
        describe(
            &mut headers,
            &etag,
            &entry.context(),
            entry.deadline(),
            answered,
        );
        let mut response = Response::new(ResponseBody::default());
        if wanted == Wanted::Nothing {
            *response.headers_mut() = headers;
            *response.status_mut() = StatusCode::NOT_MODIFIED;
            return response;
        }
        headers.insert(header::CONTENT_TYPE, content_type_of(&entry));
        headers.insert(header::CONTENT_SECURITY_POLICY, SANDBOX);
        let len = entry.value().len();
        if len > ACCEPT_RANGES_LEN {
            headers.insert(header::ACCEPT_RANGES, HeaderValue::from_static("bytes"));
        }
        let value = entry.into_value();
        *response.body_mut() = if let Wanted::Part(part) = wanted {
            let content_range = format!("bytes {}-{}/{len}", part.start, part.end - 1);
            let content_range = HeaderValue::from_str(&content_range).expect("digits fit a header");
            headers.insert(header::CONTENT_RANGE, content_range);
            *response.status_mut() = StatusCode::PARTIAL_CONTENT;
            ResponseBody::from(Bytes::from_owner(value).slice(part))
        } else {
            ResponseBody::from(value)
        };
        *response.headers_mut() = headers;
        response
    }
}

/// A version in the form of an `ETag`, with quotes.
struct Etag([u8; ETAG_LEN]);

impl Etag {
    fn of(version: Version) -> Self {
        let mut text = [b'"'; ETAG_LEN];
        text[1..=Version::TEXT_LEN].copy_from_slice(&version.to_text());
        Self(text)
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
    // The ETag and the context share one allocation.
    let mut etag = match context.as_ref() {
        context if context.len() == CONTEXT_LEN => {
            let mut texts = [0; ETAG_LEN + CONTEXT_LEN];
            texts[..ETAG_LEN].copy_from_slice(&etag.0);
            texts[ETAG_LEN..].copy_from_slice(context);
            Bytes::from_owner(texts)
        }
        context => Bytes::from([&etag.0, context].concat()),
    };
    let context = etag.split_off(ETAG_LEN);
    let text = |text| HeaderValue::from_maybe_shared(text).expect("versions are plain ASCII");
    headers.insert(header::ETAG, text(etag));
    headers.insert(CONTEXT, text(context));
    headers.extend(replica_headers(answered));
    if let Some(deadline) = deadline {
        headers.insert(EXPIRES_AT, HeaderValue::from(deadline));
    }
}

fn content_type_of(entry: &Entry) -> HeaderValue {
    let given = entry.content_type().map(HeaderValue::from_str);
    given.and_then(std::result::Result::ok).unwrap_or(UNTYPED)
}

fn wanted(head: &KnownHeaders<'_>, etag: &Etag, len: usize) -> Result<Wanted> {
    if head
        .if_none_match
        .is_some_and(|known| is_known(known, etag))
    {
        return Ok(Wanted::Nothing);
    }
    let part = head
        .range
        .map(|range| wanted_part(range, head.if_range, etag, len));
    Ok(match part.transpose()?.flatten() {
        Some(part) => Wanted::Part(part),
        None => Wanted::Whole,
    })
}

/// Returns whether an `If-None-Match` header lists `etag`.
fn is_known(known: &HeaderValue, etag: &Etag) -> bool {
    known.as_bytes().split(|&byte| byte == b',').any(|one| {
        let one = one.trim_ascii();
        one == b"*" || one.strip_prefix(b"W/").unwrap_or(one) == etag.0
    })
}

/// Parses a `Range` header with one byte range. Multiple ranges, other units and invalid syntax are
/// ignored, as RFC 9110 allows.
fn wanted_part(
    range: &HeaderValue,
    if_range: Option<&HeaderValue>,
    etag: &Etag,
    len: usize,
) -> Result<Option<Range<usize>>> {
    if if_range.is_some_and(|known| known.as_bytes() != etag.0) {
        return Ok(None);
    }
    let Some((first, last)) = range
        .to_str()
        .ok()
        .and_then(|text| text.strip_prefix("bytes="))
        .and_then(|text| text.split_once('-'))
    else {
        return Ok(None);
    };
    let part = match (number::<usize>(first), number::<usize>(last)) {
        (Some(first), Some(last)) if first <= last => first..last.saturating_add(1).min(len),
        (Some(first), None) if last.is_empty() => first..len,
        (None, Some(suffix)) if first.is_empty() => len.saturating_sub(suffix)..len,
        _ => return Ok(None),
    };
    if part.start < part.end {
        return Ok(Some(part));
    }
    let content_range = HeaderValue::from_str(&format!("bytes */{len}")).expect("digits fit");
    Err(Problem::new(
        Code::RangeNotSatisfiable,
        format!("the requested range is outside the value, which has {len} bytes"),
    )
    .header(header::CONTENT_RANGE, content_range))
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringwood_types::{Dot, Hlc, Incarnation};

    const LEN: usize = 10;

    fn etag() -> Etag {
        Etag::of(Version {
            time: Hlc::at(7),
            dot: Dot {
                incarnation: Incarnation::new(1),
                counter: 1,
            },
        })
    }

    fn part(range: &'static str, if_range: Option<&HeaderValue>) -> Result<Option<Range<usize>>> {
        wanted_part(&HeaderValue::from_static(range), if_range, &etag(), LEN)
    }

    #[test]
    fn one_range_is_served_nonsense_ignored_and_the_unsatisfiable_refused() {
        let part = |range| part(range, None);
        assert_eq!(part("bytes=0-3").unwrap(), Some(0..4));
        assert_eq!(part("bytes=9-").unwrap(), Some(9..10));
        assert_eq!(part("bytes=5-99").unwrap(), Some(5..10));
        assert_eq!(part("bytes=-4").unwrap(), Some(6..10));
        assert_eq!(part("bytes=-99").unwrap(), Some(0..10));
        for ignored in [
            "bytes=3-2",
            "bytes=a-b",
            "bytes=0-1,4-5",
            "lines=1-2",
            "bytes=-",
            "bytes=+0-1",
            "bytes=0-+1",
            "bytes=-+1",
        ] {
            assert_eq!(part(ignored).unwrap(), None, "{ignored}");
        }
        for refused in ["bytes=10-", "bytes=10-12", "bytes=-0"] {
            assert_eq!(part(refused).unwrap_err().code(), Code::RangeNotSatisfiable);
        }
    }

    #[test]
    fn a_range_of_another_version_is_not_served() {
        let same = HeaderValue::from_bytes(&etag().0).unwrap();
        assert_eq!(part("bytes=0-3", Some(&same)).unwrap(), Some(0..4));
        let other = HeaderValue::from_static("\"other\"");
        assert_eq!(part("bytes=0-3", Some(&other)).unwrap(), None);
    }

    #[test]
    fn known_versions_are_recognised_in_lists() {
        let etag = etag();
        let own = std::str::from_utf8(&etag.0).unwrap();
        let known = |text: &str| is_known(&HeaderValue::from_str(text).unwrap(), &etag);
        assert_eq!(own, "\"0000000000070000-0000000000000001\"");
        assert!(known(own) && known("*") && known(&format!("\"a\", W/{own}")));
        assert!(!known("\"a\"") && !known(""));
    }
}
