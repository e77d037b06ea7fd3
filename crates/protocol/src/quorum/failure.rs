//! The ways in which a request to a single replica can fail.

use core::fmt;

use ringwood_types::{Epoch, Hlc};

/// The reason why a request to a replica failed. It determines whether the request may have taken
/// effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Failure {
    /// The request could not be sent, or the replica is known to be down.
    Unreachable,
    /// The request was sent, but no response arrived. It may have taken effect, or may still do so.
    NoResponse,
    /// The replica has applied this later epoch.
    Fenced(Epoch),
    /// The replica's disk is full.
    DiskFull,
    /// The replica is overloaded.
    Overloaded,
    /// The replica's hybrid time, given here, is above the request's timestamp limit.
    AboveLimit(Hlc),
    /// The key has a version with this timestamp, which is above the limit. A wrong clock wrote it.
    KeyAhead(Hlc),
    /// The replica rejected the request, for example because it is not an owner, it is rebuilding,
    /// or a timestamp is too far ahead.
    Refused,
    /// The replica's disk failed during the request. The request may have taken effect.
    DiskFailed,
    /// The key has the maximum number of siblings.
    TooManyVersions,
    /// The replica's share of the counter would overflow 64 bits.
    Overflow,
    /// Another region is further behind the replica than the cluster allows.
    RegionLagging,
}

impl Failure {
    /// Returns whether the request is certain never to take effect.
    #[must_use]
    pub const fn did_nothing(self) -> bool {
        !matches!(self, Self::NoResponse | Self::DiskFailed)
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unreachable => f.write_str("unreachable"),
            Self::NoResponse => f.write_str("did not answer"),
            Self::Fenced(epoch) => write!(f, "is already at epoch {}", epoch.get()),
            Self::DiskFull => f.write_str("disk is full"),
            Self::Overloaded => f.write_str("overloaded"),
            Self::AboveLimit(_) => f.write_str("clock is too far ahead"),
            Self::KeyAhead(_) => f.write_str("the key has a version with a future timestamp"),
            Self::Refused => f.write_str("refused"),
            Self::DiskFailed => f.write_str("disk failed"),
            Self::TooManyVersions => f.write_str("the key has too many siblings"),
            Self::RegionLagging => f.write_str("another region is too far behind"),
            Self::Overflow => f.write_str("counter overflow: the value does not fit in 64 bits"),
        }
    }
}
