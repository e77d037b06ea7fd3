//! Checks the absolute expiry times that clients send over HTTP and gRPC.

use std::ops::RangeInclusive;

use ringwood_api::error::Code;
use ringwood_env::UnixMillis;
use ringwood_node::Ttl;
use ringwood_service::{Result, ServiceError};

/// The lower bound, in September 2001, rejects a time in seconds, with which the value would expire
/// at once. The upper bound is that of the Redis protocol.
const TIMES: RangeInclusive<UnixMillis> = 1_000_000_000_000..=i64::MAX.unsigned_abs();

/// Returns the TTL that ends at `time`. The time may have passed, because a key can expire between
/// a read and the write that keeps its expiry time.
pub(crate) fn until(time: UnixMillis) -> Result<Ttl> {
    if TIMES.contains(&time) {
        return Ok(Ttl::Until(time));
    }
    let (first, last) = TIMES.into_inner();
    let detail =
        format!("an expiry time must be milliseconds since the Unix epoch, from {first} to {last}");
    Err(ServiceError::new(Code::TtlInvalid, detail))
}
