//! Scratch keys: the places where large copies of collections are built out of sight.
//!
//! A copy that needs several requests collects its rows under the *scratch key* of its target, and the last
//! request moves them in one step. A scratch key is the target followed by a reserved suffix. It has a time
//! to live, so the sweep removes the remains of an interrupted copy.
//!
//! # Invariants
//! - `scratch-1`: a scratch key is always in the shard of its target.
//! - `scratch-2`: no client can write a scratch key, and no scan, range, watch or backup lists one.

use bytes::Bytes;

/// It is not UTF-8, and long enough that no key of a client ends with it by chance.
const SUFFIX: &[u8; 16] = b"\0\xffringwood copy\xfe";

/// Returns the scratch key of `key`.
pub(crate) fn scratch_key(key: &[u8]) -> Bytes {
    [key, SUFFIX].concat().into()
}

/// Returns whether `key` is a scratch key.
#[inline]
pub(crate) fn is_scratch_key(key: &[u8]) -> bool {
    key.ends_with(SUFFIX)
}

/// INVARIANT scratch-1: returns the key that determines the shard of `key`.
#[inline]
pub(crate) fn routed_key(key: &[u8]) -> &[u8] {
    key.strip_suffix(SUFFIX).unwrap_or(key)
}
