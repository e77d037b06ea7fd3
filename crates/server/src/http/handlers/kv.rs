//! Handlers for `/v1/kv`: get, put, delete and scan with JSON bodies.

use std::borrow::Cow;

use bytes::Bytes;
use hyper::StatusCode;
use ringwood_api::error::Code;
use ringwood_api::json::{
    CompatDeleteReply, CompatNotFound, CompatPageReply, Encoding, PageReply, PutBody,
};
use ringwood_node::{PageEntry, Put, Scan};
use ringwood_service::admission::Reservation;
use ringwood_service::data::{LargeValue, Lookup, Missing, ScanPage, Written};
use serde::Deserialize;

use super::call::Call;
use crate::http::request::body::Received;
use crate::http::request::headers::KnownHeaders;
use crate::http::request::json::{decode_value, parse};
use crate::http::request::params;
use crate::http::request::preconditions::{self, Etag, Verdict};
pub(super) use crate::http::reservations::reserve_page;
use crate::http::response::entries::{self, ENTRY_OVERHEAD};
use crate::http::response::json::{self, LazyText};
use crate::http::response::problem::{Problem, Result};
use crate::http::response::{FullResponse, empty};
use crate::http::routes::Dialect;

pub(super) async fn get(mut call: Call<'_>) -> Result<FullResponse> {
    let key = call.key()?;
    let encoding = params::encoding(&mut call.query)?;
    let consistency = call.consistency()?;
    call.query.finish()?;
    let namespace = call.namespace_name()?;
    let (kv, now) = (call.app.service.kv(), call.app.service.now());
    let (etag, reply) = match kv
        .get(&call.context, namespace.as_deref(), &key, consistency)
        .await?
    {
        Lookup::Missing(missing) => return Err(not_found(&key, &missing, call.route.dialect)),
        Lookup::Siblings(siblings) => (None, entries::all(&key, siblings, encoding, now)),
        Lookup::Found(entry) => {
            if LargeValue::of_entry(&entry).is_none() {
                check_encoding(entry.value(), encoding)?;
            }
            let etag = Etag::of(entry.version());
            (Some(etag), entries::single(&key, entry, encoding, now))
        }
    };
    // The response has no `ETag`. With one, a cache would revalidate it and serve an old `ttl`.
    match preconditions::evaluate(&call.headers, etag.as_ref().map(Etag::as_bytes))? {
        Verdict::Proceed => Ok(json::ok(&reply)),
        Verdict::NotModified => Ok(empty(StatusCode::NOT_MODIFIED)),
    }
}

/// Fails if a get asks for a value as text, and the value is not text.
pub(super) fn check_encoding(value: &[u8], encoding: Encoding) -> Result<()> {
    if encoding == Encoding::Utf8 && std::str::from_utf8(value).is_err() {
        let detail = "the value is not UTF-8 text; omit encoding=utf8, or read it raw from /kv/";
        return Err(Problem::new(Code::ValueNotUtf8, detail));
    }
    Ok(())
}

fn not_found(key: &[u8], missing: &Missing, dialect: Dialect) -> Box<Problem> {
    let problem = Problem::key_not_found(missing);
    match dialect {
        Dialect::Native => problem,
        Dialect::Compat => problem.with_fields(&CompatNotFound {
            error: Code::KeyNotFound.title().to_owned(),
            key: key.into(),
        }),
    }
}

pub(super) async fn put(mut call: Call<'_>) -> Result<FullResponse> {
    let namespace = call.namespace()?;
    let write = call.key_write()?;
    let ttl = params::ttl(&mut call.query)?;
    let encoding = params::encoding(&mut call.query)?;
    call.query.finish()?;
    let mut put = Put {
        key: write.key.clone(),
        ttl,
        context: write.causal_context,
        ..Put::default()
    };
    let _received = read_put(&mut call, &mut put, encoding).await?;
    let kv = call.app.service.kv();
    let written = kv.put(&call.context, namespace, put, write.options).await?;
    Ok(json::ok(&entries::written(&write.key, written)))
}

pub(super) async fn delete(call: Call<'_>) -> Result<FullResponse> {
    let dialect = call.route.dialect;
    let (key, written) = delete_key(call).await?;
    let tombstone_version = LazyText::Version(written.version);
    let write = entries::written(&key, written);
    Ok(match dialect {
        Dialect::Native => json::ok(&write),
        Dialect::Compat => json::ok(&CompatDeleteReply {
            write,
            deleted: true,
            tombstone_version,
        }),
    })
}

/// Decodes and runs a delete. The raw and JSON routes differ only in their responses.
pub(super) async fn delete_key(mut call: Call<'_>) -> Result<(Bytes, Written)> {
    let namespace = call.namespace()?;
    let write = call.key_write()?;
    call.query.finish()?;
    let (kv, key) = (call.app.service.kv(), write.key.clone());
    let written = kv
        .delete(
            &call.context,
            namespace,
            key,
            write.causal_context,
            write.options,
        )
        .await?;
    Ok((write.key, written))
}

/// Reads the body of a put into `put`. The result holds the body's memory reservation.
pub(super) async fn read_put(
    call: &mut Call<'_>,
    put: &mut Put,
    encoding: Encoding,
) -> Result<Received> {
    // Base64 adds a third to the value, and the other fields need space too.
    let overhead = call.app.limits.value_len / 3 + (16 << 10);
    let received = call.read_value(overhead).await?;
    match as_json(&call.headers, &received.bytes)? {
        Some(body) => apply_body(put, body, encoding)?,
        None => {
            put.value = received.bytes.clone();
            put.content_type = params::content_type(&call.headers)?;
        }
    }
    Ok(received)
}

/// Copies the fields of a JSON body into `put`. They override query parameters and headers.
fn apply_body(put: &mut Put, body: PutBody, default_encoding: Encoding) -> Result<()> {
    put.value = decode_value(body.value, body.encoding.unwrap_or(default_encoding))?;
    put.content_type = body.content_type;
    if body.ttl.is_some() {
        put.ttl = params::json_ttl(body.ttl.as_ref())?;
    }
    if body.context.is_some() {
        put.context = body.context;
    }
    Ok(())
}

/// Parses the body of a put as JSON. Returns `None` if the body is the value itself.
///
/// A body declared as JSON must be a valid [`PutBody`]. A body without a content type, or with the
/// form type that `curl` sends by default, is the value itself unless it is a valid [`PutBody`] or
/// has the fields of an [`Envelope`].
fn as_json(headers: &KnownHeaders<'_>, body: &[u8]) -> Result<Option<PutBody>> {
    let given = headers
        .content_type
        .map_or(&b""[..], |value| value.as_bytes());
    let kind = given
        .split(|&byte| byte == b';')
        .next()
        .unwrap_or_default()
        .trim_ascii();
    if kind.eq_ignore_ascii_case(b"application/json") {
        return parse(body).map(Some);
    }
    let is_untyped =
        kind.is_empty() || kind.eq_ignore_ascii_case(b"application/x-www-form-urlencoded");
    if !is_untyped {
        return Ok(None);
    }
    match parse(body) {
        Ok(put) => Ok(Some(put)),
        Err(problem) if parse::<Envelope>(body).is_ok() => Err(problem),
        Err(_) => Ok(None),
    }
}

/// The fields that show that a body is meant as a [`PutBody`], even if its other fields are wrong.
#[derive(Deserialize)]
struct Envelope {
    #[serde(rename = "value")]
    _value: String,
    #[serde(rename = "encoding")]
    _encoding: Encoding,
}

pub(super) async fn scan(mut call: Call<'_>) -> Result<FullResponse> {
    let mut scan = decode_scan(&mut call)?;
    let limit = scan.limit;
    let encoding = params::encoding(&mut call.query)?;
    let consistency = call.consistency()?;
    call.query.finish()?;
    let namespace = call.namespace()?;
    let reservation = reserve_page(call.app, &mut scan);
    let kv = call.app.service.kv();
    let ScanPage { page, now } = kv.scan(&call.context, namespace, scan, consistency).await?;
    let item = |found: PageEntry| match found.entry {
        Some(entry) if found.siblings.is_empty() => {
            entries::single(&found.key, entry, encoding, now)
        }
        entry => {
            let siblings = entry.into_iter().chain(found.siblings).collect();
            entries::all(&found.key, siblings, encoding, now)
        }
    };
    let reply = PageReply {
        items: page.entries.into_iter().map(item).collect(),
        cursor: page.cursor,
        range_token: None,
        watch_cursor: None,
    };
    Ok(page_response(reply, call.route.dialect, limit, reservation))
}

/// Decodes the parameters that select the range and the page of a scan.
pub(super) fn decode_scan(call: &mut Call<'_>) -> Result<Scan> {
    let limit = call.page_limit()?;
    let query = &mut call.query;
    let owned = |key: Option<Cow<'_, [u8]>>| key.map(|key| Bytes::from(key.into_owned()));
    Ok(Scan {
        start: owned(query.take_bytes("start")?),
        end: owned(query.take_bytes("end")?),
        prefix: owned(query.take_bytes("prefix")?),
        limit,
        reverse: query.take_flag("reverse")?,
        keys_only: query.take_flag("keys_only")?,
        cursor: query.take("cursor")?.map(Cow::into_owned),
        len_max: None,
        until: None,
    })
}

/// Encodes a page that was requested with `limit`.
pub(super) fn page_response(
    reply: PageReply<LazyText>,
    dialect: Dialect,
    limit: usize,
    reservation: Option<Reservation>,
) -> FullResponse {
    let len = ENTRY_OVERHEAD + reply.items.iter().map(entries::json_len).sum::<usize>();
    let mut response = match dialect {
        Dialect::Native => json::respond(StatusCode::OK, &reply, len),
        Dialect::Compat => json::respond(StatusCode::OK, &CompatPageReply::new(reply, limit), len),
    };
    if let Some(reservation) = reservation {
        response.body_mut().hold(reservation);
    }
    response
}

#[cfg(test)]
mod tests {
    use super::*;
    use hyper::header::HeaderValue;

    #[test]
    fn declared_json_must_be_valid_and_untyped_bodies_may_be_raw() {
        let read = |kind: Option<&'static str>, body: &str| {
            let kind = kind.map(HeaderValue::from_static);
            let headers = KnownHeaders {
                content_type: kind.as_ref(),
                ..KnownHeaders::default()
            };
            as_json(&headers, body.as_bytes())
        };
        let json = Some("application/json; charset=utf-8");
        let form = Some("application/x-www-form-urlencoded");
        let good = r#"{"value":"aGk=","ttl":3}"#;
        for kind in [json, form, None] {
            assert!(read(kind, good).unwrap().is_some(), "{kind:?}");
        }
        assert!(read(Some("text/plain"), good).unwrap().is_none());
        for bad in [
            "{",
            "",
            "[]",
            r#"["aGk=",null,3,null,null]"#,
            r#"{"value":3}"#,
            r#"{"value":"","tll":3}"#,
            r#"{"ttl":1}"#,
        ] {
            assert_eq!(
                read(json, bad).unwrap_err().code(),
                Code::JsonInvalid,
                "{bad}"
            );
            assert!(read(form, bad).unwrap().is_none(), "{bad}");
        }
    }
}
