//! The operations of a transaction.

use bytes::Bytes;
use ringwood_env::UnixMillis;
use ringwood_wire::{encoded_fields, encoded_variants};

use super::error::Error;
use super::id::{LeaseId, ShardId};
use super::limits;
use super::nested::Nested;
use super::program::{Program, parts_len};
use super::range::KeyRange;
use super::range_read::RangeRead;
use super::record::MANIFEST_CONTENT_TYPE;
use super::sharding::Sharding;
use super::validate::{validate_key, validate_range};

/// One step of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)] // Each variant describes its fields.
pub enum Operation {
    /// Reads `key`.
    Get { key: Bytes },
    /// Sets a key, replacing its value, its expiry and its lease.
    Put { put: Put },
    /// Deletes `key`, whether or not it exists.
    Delete { key: Bytes },
    /// Deletes the keys in `range`, in every shard that the operation is sent to.
    DeleteRange { range: KeyRange },
    /// Adds `by` to the decimal integer in `key`. A missing key counts as 0 and is created with
    /// `expiry`. An existing key keeps its expiry, its lease and its media type.
    Increment { key: Bytes, by: i64, expiry: Expiry },
    /// Creates a lease that ends `ttl_seconds` after its latest keep-alive.
    Grant { lease: NewLease, ttl_seconds: u32 },
    /// Ends `lease` and deletes its keys.
    Revoke { lease: LeaseId },
    /// Creates `key` with `value` under `lease`, unless the key exists. Repeating the operation with
    /// the holder's lease returns the same token. Deleting the key releases the lock.
    Lock {
        key: Bytes,
        lease: LeaseId,
        value: Bytes,
    },
    /// Takes a shared lock on all keys of every shard, and makes each leader keep a snapshot for
    /// later scans. The snapshots form one cut, which contains no part of a transaction.
    Pin,
    /// Runs `program` with the interpreter of the shard's leader.
    Run { program: Program },
    /// Raises the fence of the shard to `time`, and reads `key`. The shard then never accepts a put whose
    /// [commit limit](super::Check::CommitLimit) is `time` or earlier, whatever its leaders' clocks
    /// show. The operation fails with [`Error::TimedOut`] while `time` is in the leader's future.
    Fence { key: Bytes, time: UnixMillis },
    /// Replaces the `expiry` of `key` and keeps everything else. The result is that of a put, or that
    /// of a get if the key is missing.
    Expire { key: Bytes, expiry: Expiry },
    /// Performs `read` in every shard that can have keys of its range.
    Range { read: Box<RangeRead> },
    /// Runs `nested`, whose range reads stop after about `page_len` bytes in all. It must be the only part of
    /// its transaction.
    Nested { nested: Box<Nested>, page_len: u32 },
    /// Waits until no transaction is prepared in `shard`, and logs `term`. The shard then refuses every
    /// write of an earlier [term](super::Transaction::term). The result is that of a get of a missing key.
    /// It needs peer protocol 18.
    RaiseTerm { shard: ShardId, term: u64 },
}

encoded_variants!(Operation {
    1 => Get { key },
    2 => Put { put },
    3 => Delete { key },
    4 => DeleteRange { range },
    5 => Increment { key, by, expiry },
    6 => Grant { lease, ttl_seconds },
    7 => Revoke { lease },
    8 => Lock { key, lease, value },
    9 => Pin {},
    10 => Run { program },
    11 => Fence { key, time },
    20 => Expire { key, expiry },
    30 => Range { read },
    31 => Nested { nested, page_len },
    40 => RaiseTerm { shard, term },
});

impl Operation {
    /// Returns a put with no media type, expiry or lease.
    #[must_use]
    pub fn put(key: Bytes, value: Bytes) -> Self {
        let put = Put {
            key,
            value,
            ..Put::default()
        };
        Self::Put { put }
    }

    /// Returns the key of an operation on one key.
    #[must_use]
    pub const fn key(&self) -> Option<&Bytes> {
        match self {
            Self::Get { key }
            | Self::Put {
                put: Put { key, .. },
            }
            | Self::Delete { key }
            | Self::Increment { key, .. }
            | Self::Lock { key, .. }
            | Self::Expire { key, .. }
            | Self::Fence { key, .. } => Some(key),
            Self::DeleteRange { .. }
            | Self::Range { .. }
            | Self::Nested { .. }
            | Self::Grant { .. }
            | Self::Revoke { .. }
            | Self::Pin
            | Self::RaiseTerm { .. }
            | Self::Run { .. } => None,
        }
    }

    /// Returns the keys of an operation on a range.
    #[must_use]
    pub fn range(&self) -> Option<&KeyRange> {
        match self {
            Self::DeleteRange { range } => Some(range),
            Self::Range { read } => Some(&read.range),
            _ => None,
        }
    }

    /// Returns whether the operation cannot change a key or a lease.
    #[must_use]
    #[inline]
    pub fn is_read_only(&self) -> bool {
        match self {
            Self::Get { .. } | Self::Pin | Self::Range { .. } => true,
            Self::Run { program } => program.is_read_only,
            Self::Nested { nested, .. } => nested.is_read_only(),
            _ => false,
        }
    }

    /// Returns whether the operation stores the manifest of a large value.
    #[must_use]
    pub fn is_manifest_put(&self) -> bool {
        matches!(self, Self::Put { put } if put.content_type.as_deref() == Some(MANIFEST_CONTENT_TYPE))
    }

    /// Returns the existing lease that the operation names.
    #[must_use]
    pub const fn lease(&self) -> Option<LeaseId> {
        match self {
            Self::Put { put } => put.lease,
            Self::Revoke { lease } | Self::Lock { lease, .. } => Some(*lease),
            _ => None,
        }
    }

    /// Returns the shard that runs the operation, or `None` if [several](Self::shards) run it.
    #[must_use]
    pub fn shard(&self, sharding: &Sharding) -> Option<ShardId> {
        match self {
            Self::DeleteRange { range } => only_shard(range, sharding),
            Self::Range { read } => only_shard(&read.range, sharding),
            Self::Grant { lease, .. } => Some(sharding.at(lease.position())),
            Self::Revoke { lease } => Some(sharding.of_lease(*lease)),
            Self::Run { program } => Some(program.shard),
            Self::RaiseTerm { shard, .. } => Some(*shard),
            Self::Nested { .. } => Some(sharding.first()),
            _ => self.key().map(|key| sharding.of_key(key)),
        }
    }

    /// Returns all shards that run the operation, in id order.
    #[must_use]
    pub fn shards(&self, sharding: &Sharding) -> Vec<ShardId> {
        match (self.range(), self.shard(sharding)) {
            (_, Some(only)) => vec![only],
            (Some(range), _) if sharding.is_ranged() => sharding.of_range(range),
            _ => sharding.shards().collect(),
        }
    }

    pub(crate) fn size(&self) -> usize {
        let rest = match self {
            Self::Put { put } => put.value.len() + put.content_type.as_ref().map_or(0, String::len),
            Self::Lock { value, .. } => value.len(),
            Self::DeleteRange { range } => range.size(),
            Self::Range { read } => read.range.size(),
            Self::Run { program } => parts_len(&program.code),
            Self::Nested { nested, .. } => nested.size(),
            _ => 0,
        };
        self.key().map_or(0, Bytes::len) + rest
    }

    pub(super) fn validate(&self, sharding: &Sharding) -> Result<(), Error> {
        if let Some(key) = self.key() {
            validate_key(key)?;
            // If shards split, only the leader knows the position of a lease.
            if let Some(lease) = self.lease()
                && !sharding.is_splittable()
                && sharding.of_lease(lease) != sharding.of_key(key)
            {
                return Err(Error::LeaseOfOtherShard { lease });
            }
        }
        match self {
            Self::DeleteRange { range } => validate_range(range),
            Self::Range { read } if read.limit as usize > limits::RANGE_KEYS_MAX => {
                Err(Error::invalid(format!(
                    "the limit of a range read must be at most {}",
                    limits::RANGE_KEYS_MAX
                )))
            }
            Self::Range { read } if read.at.is_some() && self.shard(sharding).is_none() => {
                Err(Error::revision_across_shards())
            }
            Self::Range { read } => validate_range(&read.range),
            Self::Nested { .. } if sharding.count() > 1 || sharding.is_splittable() => Err(
                Error::invalid("a nested transaction needs a namespace with one fixed shard"),
            ),
            Self::Nested { nested, .. } => nested.validate(),
            Self::Run { program } if !sharding.knows(program.shard) => {
                let why = format!("the namespace has no shard {}", program.shard);
                Err(Error::invalid(why))
            }
            Self::Grant { ttl_seconds, .. }
                if !(1..=limits::LEASE_SECONDS_MAX).contains(ttl_seconds) =>
            {
                Err(Error::invalid(format!(
                    "the time to live of a lease must be 1 to {} seconds",
                    limits::LEASE_SECONDS_MAX
                )))
            }
            _ => Ok(()),
        }
    }
}

/// Returns the shard that runs an operation on `range`, unless several do.
fn only_shard(range: &KeyRange, sharding: &Sharding) -> Option<ShardId> {
    if sharding.is_ranged() {
        return match sharding.of_range(range)[..] {
            [only] => Some(only),
            _ => None,
        };
    }
    sharding
        .of_prefix(&range.start)
        .filter(|_| sharding.count() == 1 || *range == KeyRange::prefix(range.start.clone()))
}

/// A value to store under a key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Put {
    /// The key.
    pub key: Bytes,
    /// The value.
    pub value: Bytes,
    /// The media type of the value.
    pub content_type: Option<String>,
    /// When the key expires. The caller has already applied the namespace's default.
    pub expiry: Expiry,
    /// The lease whose end deletes the key.
    pub lease: Option<LeaseId>,
}

encoded_fields!(Put {
    key,
    value,
    content_type,
    expiry,
    lease
});

/// When a key expires.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs)] // Each variant describes its fields.
pub enum Expiry {
    /// The key does not expire.
    #[default]
    Never,
    /// The key expires `millis` after the leader evaluates the write.
    After { millis: u64 },
    /// The key expires at `time`. A restore uses this to keep the original expiry time.
    At { time: UnixMillis },
}

encoded_variants!(Expiry {
    1 => Never {},
    2 => After { millis },
    3 => At { time },
});

impl Expiry {
    /// Returns the expiry time of a key that is written at `now`.
    #[must_use]
    pub const fn time(self, now: UnixMillis) -> Option<UnixMillis> {
        match self {
            Self::Never => None,
            Self::After { millis } => Some(now.saturating_add(millis)),
            Self::At { time } => Some(time),
        }
    }
}

/// How a new lease gets its id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)] // Each variant describes its fields.
pub enum NewLease {
    /// The client chose `id`.
    Chosen { id: LeaseId },
    /// The shard chooses an id at `position`, which is the [`Sharding::position`] of a key that the
    /// lease is meant for.
    At { position: u16 },
    /// A restore brings back the lease `id`, which has `remaining_ms` left. The grant has no effect if
    /// the lease exists. It needs peer protocol 18.
    Restored { id: LeaseId, remaining_ms: u64 },
}

encoded_variants!(NewLease {
    1 => Chosen { id },
    2 => At { position },
    3 => Restored { id, remaining_ms },
});

impl NewLease {
    /// Returns the lease's position on the hash ring.
    #[must_use]
    pub const fn position(self) -> u16 {
        match self {
            Self::Chosen { id } | Self::Restored { id, .. } => id.position(),
            Self::At { position } => position,
        }
    }
}
