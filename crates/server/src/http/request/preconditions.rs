//! Conditional requests (RFC 9110, section 13).
//!
//! The entity tag of a value is its version, or its revision in a strong namespace. Nothing has a
//! modification date, so a read ignores `If-Modified-Since` and `If-Unmodified-Since`, as the RFC
//! requires. Only a write of one key in a strong namespace can guarantee a precondition. Any other
//! write is rejected if it has one.

use hyper::header::{self, HeaderValue};
use ringwood_api::error::Code;
use ringwood_service::ServiceError;
use ringwood_types::Version;

use super::headers::KnownHeaders;
use crate::http::response::problem::{Problem, Result};

/// A version in the form of a strong entity tag, with quotes.
pub(crate) struct Etag([u8; Self::LEN]);

impl Etag {
    pub(crate) const LEN: usize = Version::TEXT_LEN + 2;

    pub(crate) fn of(version: Version) -> Self {
        let mut text = [b'"'; Self::LEN];
        text[1..=Version::TEXT_LEN].copy_from_slice(&version.to_text());
        Self(text)
    }

    pub(crate) fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

/// The response that the preconditions of a read allow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The client gets the resource.
    Proceed,
    /// The client already has the current version.
    NotModified,
}

/// Returns whether a read has a precondition that [`evaluate`] considers.
#[inline]
pub(crate) fn are_present(headers: &KnownHeaders<'_>) -> bool {
    headers.if_match.is_some() || headers.if_none_match.is_some()
}

/// Evaluates the preconditions of a read in the order of section 13.2.2. `current` is the tag of
/// the resource, if it has one.
///
/// Call this only for a read that would otherwise succeed: an error such as 404 takes precedence.
///
/// # Errors
/// [`Code::PreconditionFailed`] if `If-Match` does not list the current tag.
#[inline]
pub(crate) fn evaluate(headers: &KnownHeaders<'_>, current: Option<&[u8]>) -> Result<Verdict> {
    match are_present(headers) {
        true => compare(headers, current),
        false => Ok(Verdict::Proceed),
    }
}

fn compare(headers: &KnownHeaders<'_>, current: Option<&[u8]>) -> Result<Verdict> {
    let is_current = |tag: &[u8]| current == Some(tag);
    if let Some(first) = headers.if_match {
        let mut lines = std::iter::once(first).chain(headers.further_lines(header::IF_MATCH));
        if !lines.any(|line| lists(line, is_current)) {
            return Err(mismatch(current));
        }
    }
    // The tag may come from a cache that read this URL in another namespace.
    if headers.namespace.is_some() {
        return Ok(Verdict::Proceed);
    }
    let is_weakly_current = |tag: &[u8]| is_current(tag.strip_prefix(b"W/").unwrap_or(tag));
    let further = headers.further_lines(header::IF_NONE_MATCH);
    let mut lines = headers.if_none_match.into_iter().chain(further);
    Ok(match lines.any(|line| lists(line, is_weakly_current)) {
        true => Verdict::NotModified,
        false => Verdict::Proceed,
    })
}

/// Returns whether a header line is `*` or lists a matching tag. Splitting may cut a foreign tag
/// that contains a comma, but neither piece can then equal a version.
fn lists(line: &HeaderValue, matches: impl Fn(&[u8]) -> bool) -> bool {
    let line = line.as_bytes().trim_ascii();
    let mut tags = line.split(|&byte| byte == b',').map(<[u8]>::trim_ascii);
    line == b"*" || tags.any(matches)
}

fn mismatch(current: Option<&[u8]>) -> Box<Problem> {
    let detail = match current {
        Some(current) => format!(
            "If-Match does not list the current version, {}; read the value again from its start",
            String::from_utf8_lossy(current)
        ),
        None => "this resource has no single version for If-Match to name; omit the header".into(),
    };
    Problem::new(Code::PreconditionFailed, detail)
}

/// Returns whether a read may return a range of the value with the tag `current`. `If-Range` needs
/// a strong match, so a weak tag or a date gets the whole value. So does a read with
/// `Ringwood-Namespace`, whose tag may belong to another namespace.
pub(crate) fn allow_range(headers: &KnownHeaders<'_>, current: &[u8]) -> bool {
    headers.if_range.is_none_or(|tag| {
        tag.as_bytes() == current
            && headers.namespace.is_none()
            && !headers.is_repeated(&header::IF_RANGE)
    })
}

/// Rejects a write that has a precondition. Ignoring it would overwrite the state that the client
/// meant to protect.
pub(crate) fn reject_on_write(headers: &KnownHeaders<'_>) -> Result<()> {
    of_write(headers).map_or(Ok(()), |name| Err(unsupported(name).into()))
}

/// Returns the name of the first precondition of a write.
#[inline]
pub(crate) fn of_write(headers: &KnownHeaders<'_>) -> Option<&'static str> {
    (headers.if_match.and(Some("If-Match")))
        .or(headers.if_none_match.and(Some("If-None-Match")))
        .or(headers.if_unmodified_since.and(Some("If-Unmodified-Since")))
}

/// Returns the error for a write that cannot check the precondition `name`.
pub(crate) fn unsupported(name: &str) -> ServiceError {
    let detail = format!(
        "{name} cannot be checked atomically with this write; only a write of one key in a strong \
         namespace takes If-Match and If-None-Match"
    );
    ServiceError::new(Code::ConditionUnsupported, detail)
}
