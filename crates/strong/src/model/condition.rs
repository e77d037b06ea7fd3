//! The conditions of a transaction.

use std::cmp::Ordering;

use bytes::Bytes;
use ringwood_env::UnixMillis;
use ringwood_wire::encoded_variants;

use super::error::Error;
use super::id::{LeaseId, Revision, ShardId};
use super::queue::WaiterId;
use super::range::{KeyRange, RangeState};
use super::record::Record;
use super::sharding::Sharding;
use super::validate::{validate_key, validate_range};

/// A requirement on the state before a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Condition {
    /// One key passes a check.
    Key {
        /// The key.
        key: Bytes,
        /// The check.
        check: Check,
    },
    /// The keys of one shard in a range are the same as when a scan read them.
    Range {
        /// The shard.
        shard: ShardId,
        /// The range.
        range: KeyRange,
        /// The summary of the keys that the scan returned from this shard.
        state: RangeState,
    },
}

encoded_variants!(Condition {
    1 => Key { key, check },
    2 => Range { shard, range, state },
});

impl Condition {
    /// Returns the shard that evaluates the condition.
    #[must_use]
    pub fn shard(&self, sharding: &Sharding) -> ShardId {
        match self {
            Self::Key { key, .. } => sharding.of_key(key),
            // The condition of a shard that has split fails in its first heir.
            Self::Range { shard, .. } => sharding.heirs(*shard).next().unwrap_or(*shard),
        }
    }

    pub(super) fn size(&self) -> usize {
        match self {
            Self::Key {
                key,
                check: Check::Value { value, .. },
            } => key.len() + value.len(),
            Self::Key { key, .. } => key.len(),
            Self::Range { range, .. } => range.size(),
        }
    }

    pub(super) fn validate(&self, sharding: &Sharding) -> Result<(), Error> {
        match self {
            Self::Key { key, .. } => validate_key(key),
            Self::Range { shard, .. } if !sharding.knows(*shard) => Err(Error::invalid(format!(
                "the namespace has no shard {shard}; use the token of a scan of this namespace"
            ))),
            Self::Range { range, .. } => validate_range(range),
        }
    }
}

/// A check of one key. A missing key has revision 0 and version 0, and fails every check of its
/// value or its lease.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)] // Each variant describes its fields.
pub enum Check {
    /// The key exists, or does not exist.
    Exists { exists: bool },
    /// The revision of the key's latest write compares to `revision` as `is` says.
    Revision { is: Comparison, revision: Revision },
    /// The revision that created the key compares to `revision`. This checks a fencing token.
    Created { is: Comparison, revision: Revision },
    /// The key's version count compares to `version`.
    Version { is: Comparison, version: u64 },
    /// The key's value compares bytewise to `value`. A collection or a manifest fails this check.
    Value { is: Comparison, value: Bytes },
    /// The key is attached to `lease`.
    Lease { lease: LeaseId },
    /// The key, which was absent at `revision`, has not been created since. The check also fails
    /// if the leader cannot know that, as after an election.
    AbsentSince { revision: Revision },
    /// Neither the leader's time nor the shard's [fence](super::Operation::Fence) has reached `time`.
    /// Otherwise the transaction fails with [`Error::TimedOut`]. The put of a manifest needs this check.
    CommitLimit { time: UnixMillis },
    /// Always holds. In the key's shard, the transaction uses the turn of `waiter`.
    OnBehalfOf { waiter: WaiterId },
}

encoded_variants!(Check {
    1 => Exists { exists },
    2 => Revision { is, revision },
    3 => Created { is, revision },
    4 => Version { is, version },
    5 => Value { is, value },
    6 => Lease { lease },
    7 => AbsentSince { revision },
    8 => CommitLimit { time },
    60 => OnBehalfOf { waiter },
});

impl Check {
    /// Returns the check of a compare-and-set: the key's latest write is `revision`.
    #[must_use]
    pub const fn revision(revision: Revision) -> Self {
        Self::Revision {
            is: Comparison::Equal,
            revision,
        }
    }

    /// Returns the check that a key has not been written, deleted or created since a read returned
    /// `record` at the shard's `revision`.
    #[must_use]
    pub const fn unchanged(record: Option<&Record>, revision: Revision) -> Self {
        match record {
            Some(record) => Self::revision(record.revision),
            None => Self::AbsentSince { revision },
        }
    }

    /// Returns the check of a fenced write: the lock is still held with `token`.
    #[must_use]
    pub const fn token(token: Revision) -> Self {
        Self::Created {
            is: Comparison::Equal,
            revision: token,
        }
    }
}

/// How a stored quantity must relate to the one in a [`Check`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Comparison {
    /// The two are equal.
    Equal,
    /// The two differ.
    NotEqual,
    /// The stored quantity is less.
    Less,
    /// The stored quantity is greater.
    Greater,
}

encoded_variants!(Comparison {
    1 => Equal {},
    2 => NotEqual {},
    3 => Less {},
    4 => Greater {},
});

impl Comparison {
    /// Returns whether `stored` relates to `given` in this way.
    #[must_use]
    pub fn holds<T: Ord>(self, stored: &T, given: &T) -> bool {
        let order = stored.cmp(given);
        match self {
            Self::Equal => order == Ordering::Equal,
            Self::NotEqual => order != Ordering::Equal,
            Self::Less => order == Ordering::Less,
            Self::Greater => order == Ordering::Greater,
        }
    }
}
