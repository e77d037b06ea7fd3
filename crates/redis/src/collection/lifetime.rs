//! Ends a hash together with its last field.
//!
//! If all fields of a hash expire, its key gets the expiry time of the last one, and the shard deletes
//! it like any other key. The key's *own* expiry time, which `EXPIRE` sets and `TTL` reports, is then
//! kept in the head.
//!
//! ```text
//! lifetime  0                                           some field never expires
//!           1 | end (8 bytes) | own time (8 bytes)      an own time of 0 means none
//! ```

use bytes::Bytes;
use ringwood_env::UnixMillis;
use ringwood_strong::program::{Halt, Head, Store};
use ringwood_wire::{Reader, Writer};

use super::{ANNOTATED_FORMAT, Shape};

/// The start of a head that has an end.
const PREFIX: [u8; 2] = [ANNOTATED_FORMAT, 1];

/// Returns the expiry time that a client has given to the key.
pub(crate) fn own_expiry(head: &Head) -> Option<UnixMillis> {
    match times(head) {
        // Any other time is earlier, or was set without a Redis command.
        Some((end, own, _)) if head.expires_at == Some(end) => Some(own).filter(|&own| own > 0),
        _ => head.expires_at,
    }
}

/// Sets or removes the own expiry time of any `key`. Expired fields do not end the key before
/// `kept_until`.
pub(crate) fn set_expiry(
    store: &mut dyn Store,
    key: &Bytes,
    own: Option<UnixMillis>,
    kept_until: UnixMillis,
) -> Result<(), Halt> {
    let (head, mut time) = (store.get(key)?, own);
    if let Some((old_end, old_own, rest)) = head.as_ref().and_then(times) {
        let (end, stored_own) = (old_end.max(kept_until), own.unwrap_or(0));
        if (end, stored_own) != (old_end, old_own) {
            let parts = [
                &PREFIX[..],
                &end.to_be_bytes(),
                &stored_own.to_be_bytes(),
                rest,
            ];
            store.update(key, parts.concat().into())?;
        }
        time = Some(end.min(own.unwrap_or(end)));
    }
    store.set_expiry(key, time).map(drop)
}

/// Replaces the head of the collection `key` with a newly saved one, and keeps its own expiry time.
pub(crate) fn update(store: &mut dyn Store, key: &Bytes, value: Bytes) -> Result<(), Halt> {
    let old = store.get(key)?.unwrap_or_default();
    let is_affected = has_end(&old.value) || has_end(&value);
    store.update(key, value)?;
    match is_affected {
        true => set_expiry(store, key, own_expiry(&old), 0),
        false => Ok(()),
    }
}

/// Returns whether all fields of the collection with this `head` expire.
pub(crate) fn has_end(head: &[u8]) -> bool {
    head.starts_with(&PREFIX)
}

pub(super) fn encode(end: Option<UnixMillis>, to: &mut Writer) {
    to.bool(end.is_some());
    if let Some(end) = end {
        to.put(&end.to_be_bytes());
        to.put(&[0; 8]);
    }
}

pub(super) fn skip(from: &mut Reader<'_>) -> Option<()> {
    let len = if from.bool()? { 16 } else { 0 };
    from.take(len).map(drop)
}

/// Returns the end, the stored own time and the rest of a head that has an end.
fn times(head: &Head) -> Option<(UnixMillis, UnixMillis, &[u8])> {
    let value = (head.kind == Shape::Hash.kind()).then_some(&head.value)?;
    let (end, rest) = value.strip_prefix(&PREFIX)?.split_first_chunk()?;
    let (own, rest) = rest.split_first_chunk()?;
    Some((u64::from_be_bytes(*end), u64::from_be_bytes(*own), rest))
}
