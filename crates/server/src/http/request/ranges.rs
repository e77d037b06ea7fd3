//! Byte ranges (RFC 9110, section 14): `Range` on a read, and `Content-Range` on a write.
//!
//! A read can select one range of a value. A write always replaces the whole value, so a body that
//! is only a part of one is rejected.

use std::ops::Range;

use hyper::header::{self, HeaderValue};
use ringwood_api::error::Code;

use super::headers::KnownHeaders;
use crate::http::response::problem::{Problem, Result};

/// Returns the part of a value of `len` bytes that a `Range` header selects, or `None` for the
/// whole value. Several ranges, other units, invalid syntax and any range of an empty value are
/// ignored, as the RFC allows.
///
/// # Errors
/// [`Code::RangeNotSatisfiable`] if the range selects no byte.
pub(crate) fn selected(range: &HeaderValue, len: usize) -> Result<Option<Range<usize>>> {
    let Some(part) = parse(range, len).filter(|_| len > 0) else {
        return Ok(None);
    };
    if !part.is_empty() {
        return Ok(Some(part));
    }
    let content_range = HeaderValue::from_str(&format!("bytes */{len}")).expect("digits fit");
    let detail = format!("the requested range is outside the value, which has {len} bytes");
    Err(Problem::new(Code::RangeNotSatisfiable, detail)
        .header(header::CONTENT_RANGE, content_range))
}

fn parse(range: &HeaderValue, len: usize) -> Option<Range<usize>> {
    let list = after_unit(range, '=')?.split(',').map(str::trim);
    let mut ranges = list.filter(|range| !range.is_empty());
    let only = ranges.next().filter(|_| ranges.next().is_none())?;
    match only.split_once('-')? {
        ("", suffix) => Some(len.saturating_sub(position(suffix)?)..len),
        (first, "") => Some(position(first)?..len),
        (first, last) => {
            let (first, last) = (position(first)?, position(last)?);
            (first <= last).then(|| first..last.saturating_add(1).min(len))
        }
    }
}

/// Returns the length that a write's `Content-Range` gives its body, if it has that header.
///
/// # Errors
/// [`Code::PartialWrite`] unless the range is a whole value, as `curl -C -` sends it.
#[inline]
pub(crate) fn whole_body_len(headers: &KnownHeaders<'_>) -> Result<Option<usize>> {
    let Some(range) = headers.content_range else {
        return Ok(None);
    };
    let len = whole_len(range).filter(|_| !headers.is_repeated(&header::CONTENT_RANGE));
    len.map(Some).ok_or_else(partial_write)
}

/// Parses `bytes 0-LAST/LEN`, where `LAST` must be the last byte.
fn whole_len(range: &HeaderValue) -> Option<usize> {
    let (last, len) = after_unit(range, ' ')?
        .strip_prefix("0-")?
        .split_once('/')?;
    let len = position(len)?;
    (position(last)?.checked_add(1)? == len).then_some(len)
}

/// Returns the error for a body that is not the whole value.
pub(crate) fn partial_write() -> Box<Problem> {
    let detail = "Content-Range does not describe this body as the whole value, and a write cannot \
                  be resumed or applied in part; send the whole value without Content-Range";
    Problem::new(Code::PartialWrite, detail)
}

/// Returns the text after the unit `bytes`, whose case does not matter, and its `separator`.
fn after_unit(header: &HeaderValue, separator: char) -> Option<&str> {
    let (unit, rest) = header.to_str().ok()?.split_once(separator)?;
    unit.eq_ignore_ascii_case("bytes").then_some(rest)
}

/// Parses a byte position. A number that overflows is still valid, and lies beyond any value.
fn position(digits: &str) -> Option<usize> {
    let is_number = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
    is_number.then(|| digits.parse().unwrap_or(usize::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of_ten(range: &'static str) -> Result<Option<Range<usize>>> {
        selected(&HeaderValue::from_static(range), 10)
    }

    #[test]
    fn one_range_is_clamped_to_the_value() {
        for (range, part) in [
            ("bytes=0-3", 0..4),
            ("BYTES=0-3", 0..4),
            ("bytes=, 0-3 ,", 0..4),
            ("bytes=9-", 9..10),
            ("bytes=5-99", 5..10),
            ("bytes=5-99999999999999999999999", 5..10),
            ("bytes=-4", 6..10),
            ("bytes=-99999999999999999999999", 0..10),
        ] {
            assert_eq!(of_ten(range).unwrap(), Some(part), "{range}");
        }
    }

    #[test]
    fn invalid_and_multiple_ranges_are_ignored() {
        for range in [
            "bytes=3-2",
            "bytes=a-b",
            "bytes=0-1,4-5",
            "lines=1-2",
            "bytes=",
            "bytes=-",
            "bytes=+0-1",
            "bytes=0-+1",
            "bytes=-+1",
        ] {
            assert_eq!(of_ten(range).unwrap(), None, "{range}");
        }
    }

    #[test]
    fn range_without_a_byte_of_the_value_is_unsatisfiable() {
        for range in [
            "bytes=10-",
            "bytes=10-12",
            "bytes=-0",
            "bytes=99999999999999999999999-",
        ] {
            assert_eq!(of_ten(range).unwrap_err().code(), Code::RangeNotSatisfiable);
        }
    }
}
