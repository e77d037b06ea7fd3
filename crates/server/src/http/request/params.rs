//! Decodes the request parameters that several routes share: namespace, key, consistency level,
//! durability, TTL, causal context, content type, encoding and page limit.

use std::borrow::Cow;

use hyper::header::{self, HeaderValue};
use ringwood_api::error::Code;
use ringwood_api::json::{Encoding, base64_decode};
use ringwood_node::{Durability, TTL_SECONDS_MAX, Ttl};
use ringwood_protocol::quorum::Level;
use ringwood_service::data::{RequestedConsistency, WriteOptions};

use super::headers::KnownHeaders;
use super::query::{Query, invalid_parameter, number, percent_decode};
use crate::http::response::headers::CONTEXT;
use crate::http::response::problem::{Problem, Result};

const CONSISTENCY: &str = "ringwood-consistency";
const CONSISTENCY_ALIAS: &str = "x-consistency-level";
/// The number of entries in a page if the request has no `limit`.
pub(crate) const DEFAULT_PAGE_LEN: usize = 100;

/// Decodes the namespace segment of a path, if the route has one.
pub(crate) fn namespace(segment: Option<&str>) -> Result<Option<Cow<'_, str>>> {
    let Some(segment) = segment else {
        return Ok(None);
    };
    let name = match percent_decode(segment, false) {
        Some(Cow::Borrowed(_)) => Some(Cow::Borrowed(segment)),
        Some(Cow::Owned(bytes)) => String::from_utf8(bytes).ok().map(Cow::Owned),
        None => None,
    };
    name.map(Some).ok_or_else(|| {
        Problem::new(
            Code::NamespaceNotFound,
            "the namespace name is not percent-encoded UTF-8",
        )
    })
}

/// Decodes the key from the path or from the parameter `key64`.
pub(crate) fn key<'a>(path: &'a str, query: &mut Query<'_>) -> Result<Cow<'a, [u8]>> {
    let invalid = |detail: &'static str| Problem::new(Code::KeyInvalid, detail);
    match query.take("key64")? {
        Some(_) if !path.is_empty() => Err(invalid(
            "the key is given both in the path and in key64; use only one",
        )),
        Some(key) => base64_decode(&key)
            .map(Cow::Owned)
            .ok_or_else(|| invalid("key64 is not base64url")),
        None => percent_decode(path, false).ok_or_else(|| {
            invalid("a % in the path is not followed by two hexadecimal digits (a plain % is %25)")
        }),
    }
}

/// Decodes the consistency level. The parameters `r` and `w` override the headers.
pub(crate) fn consistency(
    headers: &KnownHeaders<'_>,
    query: &mut Query<'_>,
) -> Result<RequestedConsistency> {
    let mut wanted = RequestedConsistency::default();
    for (name, given) in [
        (CONSISTENCY_ALIAS, headers.consistency_alias),
        (CONSISTENCY, headers.consistency),
    ] {
        if let Some(given) = given {
            let level = level(given).ok_or_else(|| {
                let detail = format!(
                    "{name} must be one (or eventual), quorum (or strong), each-quorum or all"
                );
                Problem::new(Code::HeaderInvalid, detail)
            })?;
            (wanted.read, wanted.write) = (Some(level), Some(level));
        }
    }
    if query.is_empty() {
        return Ok(wanted);
    }
    for (name, wanted) in [("r", &mut wanted.read), ("w", &mut wanted.write)] {
        if let Some(count) = query.take_number(name, 1, u64::from(u8::MAX))? {
            *wanted = Some(Level::Exactly(
                u8::try_from(count).expect("within its bounds"),
            ));
        }
    }
    wanted.sloppy = query.take_switch("sloppy")?;
    Ok(wanted)
}

fn level(given: &HeaderValue) -> Option<Level> {
    let is = |name: &[u8]| given.as_bytes().eq_ignore_ascii_case(name);
    match () {
        () if is(b"quorum") || is(b"strong") => Some(Level::Quorum),
        () if is(b"one") || is(b"eventual") => Some(Level::One),
        () if is(b"all") => Some(Level::All),
        () if is(b"each-quorum") => Some(Level::EachQuorum),
        () => None,
    }
}

/// Decodes the options that all data writes share, and rejects headers that writes do not support.
pub(crate) fn write_options(
    headers: &KnownHeaders<'_>,
    query: &mut Query<'_>,
) -> Result<WriteOptions> {
    let consistency = consistency(headers, query)?;
    reject_content_encoding(headers)?;
    Ok(WriteOptions {
        consistency,
        durability: durability(query)?,
    })
}

/// Rejects a compressed body, which would otherwise be stored and served as if it were plain.
pub(crate) fn reject_content_encoding(headers: &KnownHeaders<'_>) -> Result<()> {
    let is_plain = |encoding: &HeaderValue| encoding.as_bytes().eq_ignore_ascii_case(b"identity");
    if headers.content_encoding.is_none_or(|first| {
        is_plain(first)
            && headers
                .further_lines(header::CONTENT_ENCODING)
                .all(is_plain)
    }) {
        return Ok(());
    }
    let detail = "Content-Encoding is not supported; send the body uncompressed, or store the \
                  compressed bytes with their own Content-Type";
    let accepted = HeaderValue::from_static("identity");
    Err(Problem::new(Code::EncodingUnsupported, detail).header(header::ACCEPT_ENCODING, accepted))
}

/// Returns the causal context in the headers of a write.
pub(crate) fn causal_context(headers: &KnownHeaders<'_>) -> Result<Option<String>> {
    let context = headers
        .context
        .map(|context| context.to_str().map(str::to_owned));
    context.transpose().map_err(|_| {
        let detail = format!("the {CONTEXT} header is not a context that this cluster issued");
        Problem::new(Code::ContextInvalid, detail)
    })
}

/// Decodes the parameter `ttl`: seconds, or `never`. The node checks the range.
pub(crate) fn ttl(query: &mut Query<'_>) -> Result<Ttl> {
    match query.take("ttl")?.as_deref() {
        None => Ok(Ttl::Default),
        Some("never") => Ok(Ttl::Never),
        Some(text) => number(text).map(Ttl::Seconds).ok_or_else(invalid_ttl),
    }
}

/// Decodes the parameters `ttl` and `expires_at` of a put, which exclude each other.
pub(crate) fn put_ttl(query: &mut Query<'_>) -> Result<Ttl> {
    if query.is_empty() {
        return Ok(Ttl::Default);
    }
    ttl_or_time(ttl(query)?, query.take_number("expires_at", 0, u64::MAX)?)
}

/// Returns the expiry of a put that may have either a TTL or an expiry time.
pub(crate) fn ttl_or_time(ttl: Ttl, expires_at: Option<u64>) -> Result<Ttl> {
    match (ttl, expires_at) {
        (ttl, None) => Ok(ttl),
        (Ttl::Default, Some(time)) => Ok(crate::expiry::until(time)?),
        (_, Some(_)) => Err(invalid_parameter(
            "expires_at",
            "cannot be combined with ttl",
        )),
    }
}

/// Decodes the field `ttl` of a JSON body.
pub(crate) fn json_ttl(ttl: Option<&serde_json::Value>) -> Result<Ttl> {
    match ttl {
        None | Some(serde_json::Value::Null) => Ok(Ttl::Default),
        Some(value) if value == "never" => Ok(Ttl::Never),
        Some(serde_json::Value::String(text)) if number::<u64>(text).is_some() => {
            let detail = "ttl is a string; send the number of seconds without quotes";
            Err(Problem::new(Code::TtlInvalid, detail))
        }
        Some(value) => integer(value).map(Ttl::Seconds).ok_or_else(invalid_ttl),
    }
}

/// Returns the value of a JSON integer. As in JSON Schema, `60.0` is one.
fn integer(value: &serde_json::Value) -> Option<i64> {
    // A whole `f64` is displayed without a point or an exponent.
    let from_float = || value.as_f64()?.to_string().parse().ok();
    value.as_i64().or_else(from_float)
}

fn invalid_ttl() -> Box<Problem> {
    let detail =
        format!("ttl must be a whole number of seconds from 1 to {TTL_SECONDS_MAX}, or never");
    Problem::new(Code::TtlInvalid, detail)
}

/// Returns the media type to store. The form type is ignored, because `curl --data` sends it by
/// default. The node checks the length.
pub(crate) fn content_type(headers: &KnownHeaders<'_>) -> Result<Option<String>> {
    match headers.content_type.map(HeaderValue::to_str) {
        None | Some(Ok("" | "application/x-www-form-urlencoded")) => Ok(None),
        Some(Ok(text)) => Ok(Some(text.to_owned())),
        Some(Err(_)) => {
            let detail = "Content-Type must be printable ASCII";
            Err(Problem::new(Code::HeaderInvalid, detail))
        }
    }
}

/// Decodes the parameter `encoding`, which selects the form of values in JSON.
pub(crate) fn encoding(query: &mut Query<'_>) -> Result<Encoding> {
    Ok(named_encoding(query)?.unwrap_or_default())
}

/// Decodes the parameter `encoding`, if the request has it.
pub(crate) fn named_encoding(query: &mut Query<'_>) -> Result<Option<Encoding>> {
    match query.take("encoding")?.as_deref() {
        None => Ok(None),
        Some(name) => Encoding::from_name(name)
            .map(Some)
            .ok_or_else(|| invalid_parameter("encoding", "must be base64 or utf8")),
    }
}

/// Decodes the parameter `limit`. The node checks it against its maximum.
pub(crate) fn limit(query: &mut Query<'_>) -> Result<Option<usize>> {
    limit_up_to(query, u32::MAX.into())
}

/// Decodes the parameter `limit` of a route that rejects values above `most`.
pub(crate) fn limit_up_to(query: &mut Query<'_>, most: u64) -> Result<Option<usize>> {
    let limit = query.take_number("limit", 1, most)?;
    Ok(limit.map(|limit| usize::try_from(limit).unwrap_or(usize::MAX)))
}

/// Decodes the parameter `durability`.
pub(crate) fn durability(query: &mut Query<'_>) -> Result<Option<Durability>> {
    match query.take("durability")?.as_deref() {
        None => Ok(None),
        Some("synced") => Ok(Some(Durability::Synced)),
        Some("buffered") => Ok(Some(Durability::Buffered)),
        Some(_) => Err(invalid_parameter(
            "durability",
            "must be synced or buffered",
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn code<T>(result: Result<T>) -> Option<Code> {
        result.err().map(|problem| problem.code())
    }

    #[test]
    fn key_is_given_in_the_path_or_in_key64() {
        let parse = |path, query| key(path, &mut Query::new(query)).map(Cow::into_owned);
        assert_eq!(parse("abcd", None).unwrap(), b"abcd");
        assert_eq!(parse("", None).unwrap(), b"", "refused by the node");
        assert_eq!(code(parse("%4", None)), Some(Code::KeyInvalid));
        assert_eq!(parse("", Some("key64=_-8")).unwrap(), b"\xff\xef");
        assert_eq!(parse("", Some("key64=_-8%3D")).unwrap(), b"\xff\xef");
        assert_eq!(code(parse("a", Some("key64=_w"))), Some(Code::KeyInvalid));
        assert_eq!(code(parse("", Some("key64=!"))), Some(Code::KeyInvalid));
    }

    #[test]
    fn times_to_live_are_whole_seconds_or_never() {
        let parse = |text: &str| ttl(&mut Query::new(Some(text)));
        assert_eq!(parse("ttl=1").unwrap(), Ttl::Seconds(1));
        assert_eq!(
            parse("ttl=-1").unwrap(),
            Ttl::Seconds(-1),
            "refused by the node"
        );
        assert_eq!(parse("ttl=never").unwrap(), Ttl::Never);
        assert_eq!(parse("").unwrap(), Ttl::Default);
        for bad in [
            "ttl=1e3",
            "ttl=",
            "ttl=1.5",
            "ttl=%2B5",
            "ttl=99999999999999999999",
        ] {
            assert_eq!(code(parse(bad)), Some(Code::TtlInvalid), "{bad}");
        }
        assert_eq!(json_ttl(Some(&60.0_f64.into())).unwrap(), Ttl::Seconds(60));
        for bad in ["1.5", "\"1\"", "true", "[]", "1e40", "99999999999999999999"] {
            let value = serde_json::from_str(bad).unwrap();
            assert_eq!(
                code(json_ttl(Some(&value))),
                Some(Code::TtlInvalid),
                "{bad}"
            );
        }
    }

    #[test]
    fn replica_counts_override_consistency_headers() {
        let take = |own: Option<&'static str>, alias: Option<&'static str>, query| {
            let (own, alias) = (
                own.map(HeaderValue::from_static),
                alias.map(HeaderValue::from_static),
            );
            let headers = KnownHeaders {
                consistency: own.as_ref(),
                consistency_alias: alias.as_ref(),
                ..KnownHeaders::default()
            };
            let mut query = Query::new(query);
            let wanted = consistency(&headers, &mut query)?;
            query.finish()?;
            Ok((wanted.read, wanted.write))
        };
        let both = |level| (Some(level), Some(level));
        assert_eq!(take(None, None, None).unwrap(), (None, None));
        assert_eq!(take(Some("ALL"), None, None).unwrap(), both(Level::All));
        let each = take(Some("each-quorum"), None, None).unwrap();
        assert_eq!(each, both(Level::EachQuorum));
        assert_eq!(
            take(Some("one"), Some("all"), None).unwrap(),
            both(Level::One)
        );
        assert_eq!(
            take(Some("strong"), None, None).unwrap(),
            both(Level::Quorum)
        );
        assert_eq!(
            take(None, Some("Eventual"), None).unwrap(),
            both(Level::One)
        );
        let numbers = take(None, Some("all"), Some("w=2&sloppy=true")).unwrap();
        assert_eq!(numbers, (Some(Level::All), Some(Level::Exactly(2))));
        assert_eq!(
            code(take(Some("two"), None, None)),
            Some(Code::HeaderInvalid)
        );
        for bad in ["w=many", "w=0", "r=256", "sloppy=maybe"] {
            let refused = code(take(None, None, Some(bad)));
            assert_eq!(refused, Some(Code::ParameterInvalid), "{bad}");
        }
    }
}
