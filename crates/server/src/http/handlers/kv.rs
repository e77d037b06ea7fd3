//! Handlers for `/v1/kv`: get, put, delete and scan with JSON bodies.

use std::borrow::Cow;

use bytes::Bytes;
use hyper::StatusCode;
use ringwood_api::json::{CompatPageReply, Encoding, PutBody};
use ringwood_node::{Put, Scan};
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::call::Call;
use super::strong::past;
use super::{classic, replies};
use crate::http::action::Dialect;
use crate::http::request::body::Received;
use crate::http::request::headers::KnownHeaders;
use crate::http::request::json::{decode_value, parse};
use crate::http::request::{params, strong};
use crate::http::reservations::reserve_page;
use crate::http::response::entries::{self, ENTRY_OVERHEAD};
use crate::http::response::problem::Result;
use crate::http::response::{FullResponse, json};

// Under `/api/v1/kv`, `range` and `batch` are special for one method each. For the other methods
// they are ordinary keys.
actions! {
    /// Scan one page of a key range
    GET "/v1/kv" "/v1/namespaces/{ns}/kv" "/api/v1/kv" "/api/v1/keys" "/api/v1/kv/range" => scan,
        "scan" Read Scan, reply: json::<PageReply>(), compat_reply: json::<CompatPageReply>(),
        classic_reply: Some(json::<ClassicPageReply>()),
        query: "start end prefix limit cursor reverse keys_only encoding r w sloppy read
            max_stale_ms min_revision snapshot at";
    /// Read a key
    GET "/v1/kv/{key}" "/v1/namespaces/{ns}/kv/{key}" "/api/v1/kv/{key}" "/api/v1/keys/{key}"
        "/api/v1/kv/batch" => get,
        "get" Read Get, reply: json::<EntryReply>(), classic_reply: Some(json::<ClassicEntryReply>()),
        query: "key64 r w sloppy encoding read max_stale_ms min_revision at revision",
        headers: "If-Match If-None-Match", reply_headers: "Ringwood-Replicas Ringwood-Revision";
    /// Store a value
    PUT "/v1/kv/{key}" "/v1/namespaces/{ns}/kv/{key}" "/api/v1/kv/{key}" "/api/v1/keys/{key}"
        "/api/v1/kv/range" "/api/v1/kv/batch" => put,
        "put" KeyWrite Put, body: json::<PutBody>(), reply: json::<WriteReply>(),
        classic_reply: Some(json::<ClassicWriteReply>()),
        query: "key64 r w sloppy durability ttl expires_at encoding lease", headers: KEY_WRITE,
        reply_headers: STRONG_WRITE_REPLY;
    /// Delete a key
    DELETE "/v1/kv/{key}" "/v1/namespaces/{ns}/kv/{key}" "/api/v1/kv/{key}" "/api/v1/keys/{key}"
        "/api/v1/kv/range" "/api/v1/kv/batch" => delete,
        "delete" KeyWrite Delete, reply: json::<WriteReply>(),
        classic_reply: Some(json::<ClassicWriteReply>()),
        compat_reply: json::<CompatDeleteReply>(), query: "key64 r w sloppy durability",
        headers: KEY_WRITE, reply_headers: STRONG_WRITE_REPLY;
}

async fn get(call: &mut Call<'_>) -> Result<FullResponse> {
    let (namespace, key) = (call.namespace()?, call.key()?);
    let encoding = params::named_encoding(&mut call.query)?;
    let moment = strong::moment(&mut call.query)?;
    let (keys, options) = (call.keys(&namespace), call.get_options()?);
    let now = call.app.service.now();
    let fetched = match moment {
        None => keys.get(&call.context, &key, options).await?,
        Some(moment) => Box::pin(past::get(call, &namespace, &key, moment)).await?,
    };
    replies::get(call, &key, fetched, encoding, now)
}

async fn put(call: &mut Call<'_>) -> Result<FullResponse> {
    let (namespace, key) = (call.namespace()?, call.key()?);
    let mut put = Put {
        key: Bytes::copy_from_slice(&key),
        ttl: params::put_ttl(&mut call.query)?,
        ..Put::default()
    };
    let is_classic = call.is_classic()?;
    let encoding = params::named_encoding(&mut call.query)?;
    let encoding = encoding.unwrap_or(replies::default_encoding(call, is_classic));
    let writer = call.writer(call.keys(&namespace))?;
    let _received = read_put(call, &mut put, encoding).await?;
    let applied = writer.put(&call.context, put).await?;
    Ok(match is_classic {
        true => classic::write(call, &namespace, &key, applied),
        false => replies::write(call, &key, applied),
    })
}

async fn delete(call: &mut Call<'_>) -> Result<FullResponse> {
    let (namespace, key) = (call.namespace()?, call.key()?);
    let writer = call.writer(call.keys(&namespace))?;
    let is_classic = call.is_classic()?;
    let deleted = writer.delete(&call.context, Bytes::copy_from_slice(&key));
    let applied = deleted.await?;
    Ok(match is_classic {
        true => classic::write(call, &namespace, &key, applied),
        false => replies::write(call, &key, applied),
    })
}

/// Reads the body of a put into `put`. The result holds the body's memory reservation.
async fn read_put(call: &mut Call<'_>, put: &mut Put, encoding: Encoding) -> Result<Received> {
    // Base64 adds a third to the value, and the other fields need space too.
    let overhead = call.app.limits.value_len / 3 + (16 << 10);
    let received = call.read_value(overhead).await?;
    match as_json(call.headers, &received.bytes)? {
        Some(body) => apply_body(put, body, encoding)?,
        None => {
            put.value = received.bytes.clone();
            put.content_type = params::content_type(call.headers)?;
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
/// form type that `curl` sends by default, is the value itself unless it is an [`Envelope`].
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
        Err(problem) if parse::<Envelope>(body).is_ok() || is_unmarked_envelope(body) => {
            Err(problem)
        }
        Err(_) => Ok(None),
    }
}

/// Returns whether `body` looks like an [`Envelope`] in UTF-16 without a byte order mark. It cannot be
/// parsed, and must not become the value either.
fn is_unmarked_envelope(body: &[u8]) -> bool {
    const FIELD: &[u8] = b"\"\0v\0a\0l\0u\0e\0\"";
    let first = body
        .iter()
        .find(|&&byte| byte != 0 && !byte.is_ascii_whitespace());
    body.iter().take(2).any(|&byte| byte == 0)
        && first == Some(&b'{')
        && body.windows(FIELD.len()).any(|window| window == FIELD)
}

/// The field that shows that a body is meant as a [`PutBody`], even if it is invalid. Storing such a
/// body as it is would give the key a wrong value, and no TTL.
#[derive(Deserialize)]
struct Envelope {
    #[serde(rename = "value")]
    _value: IgnoredAny,
}

async fn scan(call: &mut Call<'_>) -> Result<FullResponse> {
    let (namespace, mut scan) = (call.namespace()?, decode_scan(call)?);
    let is_classic = call.is_classic()?;
    let default_encoding = replies::default_encoding(call, is_classic);
    let (limit, keys_only, query) = (scan.limit, scan.keys_only, &mut call.query);
    let encoding = params::named_encoding(query)?.unwrap_or(default_encoding);
    let time = strong::scan_time(query)?;
    let snapshot = query.take_strong_only(&["snapshot"], |query| query.take_flag("snapshot"));
    let (keys, options) = (call.keys(&namespace), call.get_options()?);
    let reservation = reserve_page(call.app, call.context.caller, &mut scan);
    let reply = if let Some(time) = time {
        Box::pin(past::page(call, &namespace, scan, time, encoding)).await?
    } else {
        let scanned = keys.scan(&call.context, scan, options, snapshot).await?;
        replies::page(call, scanned, encoding, keys_only)
    };
    let len = ENTRY_OVERHEAD + reply.items.iter().map(entries::json_len).sum::<usize>();
    let dialect = call.route.dialect;
    let encode = move || match dialect {
        _ if is_classic => json::respond(StatusCode::OK, &classic::page(reply, limit), len),
        Dialect::Native => json::respond(StatusCode::OK, &reply, len),
        Dialect::Compat => json::respond(StatusCode::OK, &CompatPageReply::new(reply, limit), len),
    };
    let mut response = call
        .app
        .service
        .encode_response(&namespace, len, encode)
        .await?;
    if let Some(reservation) = reservation {
        response.body_mut().hold(reservation);
    }
    Ok(response)
}

/// Decodes the parameters that select the range and the page of a scan.
fn decode_scan(call: &mut Call<'_>) -> Result<Scan> {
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

#[cfg(test)]
mod tests {
    use super::*;
    use hyper::header::HeaderValue;
    use ringwood_api::error::Code;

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
            r#"["aGk="]"#,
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
