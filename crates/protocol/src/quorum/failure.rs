//! The ways in which a request to a single replica can fail.

use ringwood_types::{Epoch, Hlc};

/// The reason why a request to a replica failed. It determines whether the request may have taken
/// effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum Failure {
    /// The request could not be sent, or the replica is known to be down.
    #[error("unreachable")]
    Unreachable,
    /// The request was sent, but no response arrived. It may have taken effect, or may still do so.
    #[error("did not answer")]
    NoResponse,
    /// The replica has applied this later epoch.
    #[error("is already at epoch {0}")]
    Fenced(Epoch),
    /// The replica's disk is full.
    #[error("disk is full")]
    DiskFull,
    /// The replica is overloaded.
    #[error("overloaded")]
    Overloaded,
    /// The replica's hybrid time, given here, is above the request's timestamp limit.
    #[error("got the request too late, or its clock is too far ahead")]
    AboveLimit(Hlc),
    /// The key has a version with this timestamp, which is above the limit. A wrong clock wrote it.
    #[error("the key has a version with a future timestamp")]
    KeyAhead(Hlc),
    /// The replica rejected the request, for example because it is not an owner, it is rebuilding,
    /// or a timestamp is too far ahead.
    #[error("refused")]
    Refused,
    /// The replica's disk failed during the request. The request may have taken effect.
    #[error("disk failed")]
    DiskFailed,
    /// The key has the maximum number of siblings.
    #[error("the key has too many siblings")]
    TooManyVersions,
    /// The replica's share of the counter would overflow 64 bits.
    #[error("counter overflow: the value does not fit in 64 bits")]
    Overflow,
    /// Another region is further behind the replica than the cluster allows.
    #[error("another region is too far behind")]
    RegionLagging,
}

impl Failure {
    /// Returns whether the request is certain never to take effect.
    #[must_use]
    pub const fn did_nothing(self) -> bool {
        !matches!(self, Self::NoResponse | Self::DiskFailed)
    }
}
