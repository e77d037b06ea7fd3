//! Public items that are kept so that programs written against earlier releases still compile.

use std::time::Duration;

use crate::admin::reset_clock::CLOCK_LEAD_TOLERANCE;
use crate::key;
use crate::memory::heap::release_memory;

/// The kind of a change. The discriminants are the values used in the write-ahead log.
///
/// No function of this crate takes or returns this type. To inspect changes, use
/// [`Operation`](crate::Operation).
// Separate from the internal `key::Kind`, whose additional variants would break exhaustive matches.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum Kind {
    /// Deletes a key.
    Delete = key::Kind::Delete as u8,
    /// Sets a key to a value.
    Put = key::Kind::Put as u8,
    /// Sets a key to a value that expires.
    PutExpiring = key::Kind::PutExpiring as u8,
    /// Deletes a range of keys.
    RangeDelete = key::Kind::RangeDelete as u8,
}

/// The former name of [`CLOCK_LEAD_TOLERANCE`].
#[deprecated(since = "0.3.0", note = "renamed to `CLOCK_LEAD_TOLERANCE`")]
pub const USUALLY_AHEAD: Duration = CLOCK_LEAD_TOLERANCE;

/// The former name of [`release_memory`].
#[deprecated(since = "0.3.0", note = "renamed to `release_memory`")]
pub fn give_back_memory() {
    release_memory();
}
