//! Moves a chunked string like a list whose elements are its consecutive pieces.

use bytes::Bytes;
use ringwood_strong::model::{Chunked, Error, Kind, Limit};
use ringwood_strong::program::{Halt, Head, Store};
use ringwood_wire::Encoded;

use super::{Part, PartRange};
use crate::chunks;
use crate::collection::Element;

/// The size of each element of a string but the last, in bytes.
pub const STRING_PIECE_LEN: usize = 64 << 10;

/// See [`Part::read`].
pub(super) fn read(
    store: &mut dyn Store,
    key: &Bytes,
    head: &Head,
    range: PartRange,
) -> Result<(u64, Part), Halt> {
    let len = header_of(head)?.len;
    let count = range
        .limit
        .min((range.len_max / STRING_PIECE_LEN as u64).max(1));
    let [start, end] =
        [range.offset, range.offset.saturating_add(count)].map(|piece| start_of(piece).min(len));
    let bytes = chunks::read(store, key, start..end)?;
    let pieces = bytes
        .chunks(STRING_PIECE_LEN)
        .map(|piece| bytes.slice_ref(piece));
    let part = Part {
        kind: head.kind,
        offset: range.offset,
        elements: pieces.map(Element::new).collect(),
        expires_at: head.expires_at,
    };
    Ok((len.div_ceil(STRING_PIECE_LEN) as u64, part))
}

/// See [`Part::write`].
pub(super) fn write(store: &mut dyn Store, key: &Bytes, part: Part) -> Result<bool, Halt> {
    let mut lens = part.elements.iter().map(|piece| piece.member.len());
    let start = start_of(part.offset);
    let end = lens.clone().fold(start, usize::saturating_add);
    if !matches!(lens.next_back(), Some(1..=STRING_PIECE_LEN))
        || lens.any(|len| len != STRING_PIECE_LEN)
    {
        let why =
            "each element of a string must have 65536 bytes; only the last may have 1 to 65535";
        return Err(Error::invalid(why).into());
    }
    let max = store.string_len_max();
    if end > max {
        return Err(Limit::ValueLen { max: max as u64 }.into());
    }
    let mut header = match store.get(key)?.filter(|head| head.kind == Kind::CHUNKED) {
        _ if start == 0 => chunks::create(store, key, end, None)?,
        Some(head) => header_of(&head)?,
        None => return Ok(false),
    };
    if header.len < start {
        return Ok(false);
    }
    for (number, piece) in (part.offset..).zip(part.elements) {
        chunks::write(store, key, start_of(number), piece.member)?;
    }
    header.len = header.len.max(end);
    chunks::finish(store, key, header)?;
    store.set_expiry(key, part.expires_at).and(Ok(true))
}

fn start_of(piece: u64) -> usize {
    usize::try_from(piece).map_or(usize::MAX, |piece| piece.saturating_mul(STRING_PIECE_LEN))
}

fn header_of(head: &Head) -> Result<Chunked, Error> {
    let why = "the string is damaged, or its restore has not finished";
    Chunked::decode(&head.value).map_err(|_| Error::invalid(why))
}
