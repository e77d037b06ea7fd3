//! The store's time: a clock that never goes back, and permanent TTL expiry.

pub(crate) mod clock;
pub(crate) mod expiry;
