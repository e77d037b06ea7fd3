//! Decodes the parts of a request that only strong namespaces have: read modes, idempotency keys,
//! the preconditions of writes, revisions and lease ids.

use hyper::header::{self, HeaderName, HeaderValue};
use ringwood_api::error::Code;
use ringwood_service::ServiceError;
use ringwood_service::data::{PastMoment, PastTime};
use ringwood_strong::model::{Check, Comparison, LeaseId, ReadMode, Revision, limits};
use serde_json::Value;

use crate::http::request::headers::KnownHeaders;
use crate::http::request::query::{Query, invalid_parameter, number};
use crate::http::response::problem::{Problem, Result};

const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");

/// Decodes the parameters `read`, `max_stale_ms` and `min_revision`, of which at least one is set.
pub(crate) fn read_mode(query: &mut Query<'_>) -> Result<ReadMode> {
    let max_stale_ms = query.take_number("max_stale_ms", 0, u64::from(u32::MAX))?;
    let min_revision = revision_parameter(query, "min_revision")?;
    let is_bounded = max_stale_ms.is_some() || min_revision.is_some();
    match query.take("read")?.as_deref() {
        None | Some("stale") => Ok(ReadMode::Stale {
            max_stale_ms,
            min_revision: min_revision.unwrap_or_default(),
        }),
        Some("leader" | "follower") if is_bounded => Err(invalid_parameter(
            "read",
            "selects a linearizable read, which is never stale; omit max_stale_ms and min_revision",
        )),
        Some("leader") => Ok(ReadMode::Leader),
        Some("follower") => Ok(ReadMode::Follower),
        Some(_) => Err(invalid_parameter(
            "read",
            "must be leader, follower or stale",
        )),
    }
}

/// Decodes the parameters `at` and `revision` of a get.
#[inline]
pub(crate) fn moment(query: &mut Query<'_>) -> Result<Option<PastMoment>> {
    if query.is_empty() {
        return Ok(None);
    }
    match (query.take("at")?, revision_parameter(query, "revision")?) {
        (Some(_), Some(_)) => Err(invalid_parameter("revision", "cannot be combined with at")),
        (Some(time), None) => Ok(Some(PastMoment::Time(time.parse()?))),
        (None, revision) => Ok(revision.map(PastMoment::Revision)),
    }
}

/// Decodes the parameter `at` of a scan.
pub(crate) fn scan_time(query: &mut Query<'_>) -> Result<Option<PastTime>> {
    let Some(time) = query.take("at")? else {
        return Ok(None);
    };
    if query.take_flag("snapshot")? {
        return Err(invalid_parameter("snapshot", "cannot be combined with at"));
    }
    Ok(Some(time.parse()?))
}

/// Decodes the header `Idempotency-Key`, if the request has it.
#[inline]
pub(crate) fn idempotency_key<'a>(
    headers: &KnownHeaders<'a>,
) -> Option<Result<&'a [u8], ServiceError>> {
    let (key, limit) = (headers.idempotency_key?, limits::IDEMPOTENCY_KEY_LEN_MAX);
    if !(1..=limit).contains(&key.len()) || headers.is_repeated(&IDEMPOTENCY_KEY) {
        let detail = format!("send one Idempotency-Key header, with a value of 1 to {limit} bytes");
        return Some(Err(ServiceError::new(Code::HeaderInvalid, detail)));
    }
    Some(Ok(key.as_bytes()))
}

/// Converts the preconditions of a write to checks of its key.
///
/// A tag that is not a revision is an error. RFC 9110 would let it fail `If-Match` and pass
/// `If-None-Match`, but the first would hide a mistake and the second would overwrite a value.
pub(crate) fn preconditions(headers: &KnownHeaders<'_>) -> Result<Vec<Check>> {
    if headers.if_unmodified_since.is_some() {
        let detail = "If-Unmodified-Since is not supported, because values have no modification \
                      date; use If-Match with the key's revision";
        return Err(Problem::new(Code::ConditionUnsupported, detail));
    }
    let lines = |first: Option<_>, name| first.into_iter().chain(headers.further_lines(name));
    let mut checks = Vec::new();
    for tag in lines(headers.if_match, header::IF_MATCH).flat_map(tags) {
        if !checks.is_empty() {
            let detail = "the If-Match header of a write may name only one revision";
            return Err(Problem::new(Code::HeaderInvalid, detail));
        }
        checks.push(match tag {
            b"*" => Check::Exists { exists: true },
            tag => Check::revision(tagged_revision("If-Match", tag)?),
        });
    }
    for tag in lines(headers.if_none_match, header::IF_NONE_MATCH).flat_map(tags) {
        checks.push(match tag {
            b"*" => Check::Exists { exists: false },
            tag => Check::Revision {
                is: Comparison::NotEqual,
                revision: tagged_revision("If-None-Match", tag)?,
            },
        });
    }
    Ok(checks)
}

fn tags(line: &HeaderValue) -> impl Iterator<Item = &[u8]> {
    let tags = line.as_bytes().split(|&byte| byte == b',');
    tags.map(<[u8]>::trim_ascii)
}

fn tagged_revision(header: &str, tag: &[u8]) -> Result<Revision> {
    let digits = tag.strip_prefix(b"\"").and_then(|t| t.strip_suffix(b"\""));
    let revision = digits.and_then(|digits| number(std::str::from_utf8(digits).ok()?));
    revision.ok_or_else(|| {
        let detail = format!("{header} must be * or a revision in quotes, such as \"57\"");
        Problem::new(Code::RevisionInvalid, detail)
    })
}

/// Decodes a query parameter that is a revision.
pub(crate) fn revision_parameter(query: &mut Query<'_>, name: &str) -> Result<Option<Revision>> {
    let parse = |text: &str| {
        number(text).ok_or_else(|| {
            let detail = format!("parameter {name:?} must be a revision, such as 57");
            Problem::new(Code::RevisionInvalid, detail)
        })
    };
    query.take(name)?.as_deref().map(parse).transpose()
}

/// Decodes a JSON field that is a revision. A JSON number is rejected, because the sender may have
/// rounded it.
pub(crate) fn revision_field(name: &str, value: &Value) -> Result<Revision> {
    value.as_str().and_then(number).ok_or_else(|| {
        let detail = format!("`{name}` must be a revision in quotes, such as \"57\"");
        Problem::new(Code::RevisionInvalid, detail)
    })
}

/// Decodes a lease id from a path or a query parameter.
pub(crate) fn lease_id(text: &str) -> Result<LeaseId> {
    number(text).ok_or_else(|| {
        let detail = "the lease id must be the decimal number that the grant returned";
        Problem::new(Code::LeaseInvalid, detail)
    })
}

/// Decodes a JSON field that is a lease id, as [`revision_field`] decodes a revision.
pub(crate) fn lease_field(name: &str, value: &Value) -> Result<LeaseId> {
    value.as_str().and_then(number).ok_or_else(|| {
        let detail = format!("`{name}` must be a lease id in quotes, such as \"57\"");
        Problem::new(Code::LeaseInvalid, detail)
    })
}
