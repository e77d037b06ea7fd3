//! The wall clock, which the clients share with the nodes.

use std::time::SystemTime;

/// Milliseconds since the Unix epoch.
pub(super) type Millis = u64;

pub(super) fn now() -> Millis {
    let since = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    Millis::try_from(since.as_millis()).unwrap_or(Millis::MAX)
}
