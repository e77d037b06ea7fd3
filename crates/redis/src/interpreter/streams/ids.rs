//! Parsers for the ids and the ranges of ids in the arguments of stream commands.

use std::ops::RangeInclusive;

use crate::collection::stream::StreamId;
use crate::resp::ErrorReply;

pub(super) const INVALID: ErrorReply =
    ErrorReply::constant("ERR Invalid stream ID specified as stream command argument");

/// Parses an id that consists of numbers.
pub(super) fn exact(arg: &[u8]) -> Result<StreamId, ErrorReply> {
    StreamId::parse(arg, 0).ok_or(INVALID)
}

/// Parses an id, `-` or `+`.
pub(super) fn bound(arg: &[u8], default_seq: u64) -> Result<StreamId, ErrorReply> {
    match arg {
        b"-" => Ok(StreamId::ZERO),
        b"+" => Ok(StreamId::MAX),
        _ => StreamId::parse(arg, default_seq).ok_or(INVALID),
    }
}

/// Parses the bounds of a range. A leading `(` excludes a bound.
pub(super) fn range(start: &[u8], end: &[u8]) -> Result<RangeInclusive<StreamId>, ErrorReply> {
    let start = match start.strip_prefix(b"(") {
        Some(id) => exact(id)?.successor(),
        None => Some(bound(start, 0)?),
    };
    let start = start.ok_or(ErrorReply::constant(
        "ERR invalid start ID for the interval",
    ))?;
    let end = match end.strip_prefix(b"(") {
        Some(id) => StreamId::parse(id, u64::MAX).ok_or(INVALID)?.predecessor(),
        None => Some(bound(end, u64::MAX)?),
    };
    Ok(start..=end.ok_or(ErrorReply::constant("ERR invalid end ID for the interval"))?)
}

/// Returns the ids above `id`.
pub(super) fn above(id: StreamId) -> RangeInclusive<StreamId> {
    match id.successor() {
        Some(start) => start..=StreamId::MAX,
        None => id..=StreamId::ZERO,
    }
}
