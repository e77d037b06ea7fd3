//! Transactions: conditions, operations, and the checks that need no stored state.

use std::cmp::Ordering;

use bytes::Bytes;
use ringwood_env::UnixMillis;
use ringwood_wire::{Encoded, Writer, encoded_fields, encoded_variants};
use sha2::{Digest, Sha256};

use super::error::{Error, Limit};
use super::id::{LeaseId, Revision, ShardId, Sharding};
use super::limits;
use super::range::{KeyRange, RangeState};

/// One atomic request: if all conditions hold, run `then`, and otherwise run `otherwise`.
///
/// Operations run in order, and each sees the effects of the earlier ones. If one fails, the
/// transaction fails and has no effect.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Transaction {
    /// The conditions, which see the state before any operation.
    pub conditions: Vec<Condition>,
    /// The operations to run if all conditions hold.
    pub then: Vec<Operation>,
    /// The operations to run if a condition does not hold. Only within one shard.
    pub otherwise: Vec<Operation>,
    /// Whether each operation fails alone, as the items of a batch do. A failure is then an
    /// [`OpResult::Failed`](super::OpResult::Failed), and the other operations take effect.
    pub independent: bool,
    /// Makes a retry safe. Set it with [`Transaction::with_idempotency_key`].
    pub idempotency: Option<Idempotency>,
}

encoded_fields!(Transaction {
    conditions,
    then,
    otherwise,
    independent,
    idempotency
});

impl Transaction {
    /// Returns the transaction that runs one operation unconditionally.
    #[must_use]
    pub fn of(operation: Operation) -> Self {
        Self {
            then: vec![operation],
            ..Self::default()
        }
    }

    /// Adds a condition on `key`.
    #[must_use]
    pub fn when(mut self, key: Bytes, check: Check) -> Self {
        self.conditions.push(Condition::Key { key, check });
        self
    }

    /// Sets the idempotency key. Call this last, because it takes a fingerprint of the transaction.
    #[must_use]
    pub fn with_idempotency_key(mut self, key: Bytes) -> Self {
        self.idempotency = None;
        let mut encoded = Writer::new();
        self.write(&mut encoded);
        let digest = Sha256::digest(encoded.into_vec());
        let half = digest.first_chunk().expect("SHA-256 yields 32 bytes");
        self.idempotency = Some(Idempotency {
            key,
            fingerprint: u128::from_le_bytes(*half),
        });
        self
    }

    /// Returns the operations of both branches.
    pub fn operations(&self) -> impl Iterator<Item = &Operation> {
        self.then.iter().chain(&self.otherwise)
    }

    /// Returns whether no operation can change a key or a lease.
    #[must_use]
    pub fn is_read_only(&self) -> bool {
        self.operations()
            .all(|operation| matches!(operation, Operation::Get { .. } | Operation::Pin))
    }

    /// Returns an estimate of the transaction's size in bytes, in memory or encoded.
    #[must_use]
    pub fn size(&self) -> usize {
        let conditions = self.conditions.iter().map(Condition::size);
        let operations = self.operations().map(Operation::size);
        conditions.chain(operations).map(|len| len + 64).sum()
    }

    /// Checks everything that does not depend on stored state.
    ///
    /// # Errors
    /// [`Error::Invalid`], [`Error::OverLimit`] or [`Error::LeaseOfOtherShard`].
    pub fn validate(&self, sharding: &Sharding) -> Result<(), Error> {
        let counts = [self.conditions.len(), self.then.len(), self.otherwise.len()];
        if counts.iter().any(|&count| count > limits::OPERATIONS_MAX) {
            return Err(Limit::Operations.into());
        }
        if self.size() > limits::TRANSACTION_LEN_MAX {
            return Err(Limit::TransactionLen.into());
        }
        if let Some(Idempotency { key, .. }) = &self.idempotency
            && !(1..=limits::IDEMPOTENCY_KEY_LEN_MAX).contains(&key.len())
        {
            return Err(Error::invalid(format!(
                "an idempotency key must have 1 to {} bytes",
                limits::IDEMPOTENCY_KEY_LEN_MAX
            )));
        }
        for condition in &self.conditions {
            condition.validate(sharding)?;
        }
        self.operations()
            .try_for_each(|operation| operation.validate(sharding))
    }
}

/// The identity of a request that a client may send more than once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Idempotency {
    /// The key that the client chose.
    pub key: Bytes,
    /// A hash of the whole transaction, which detects the reuse of the key for another request.
    pub fingerprint: u128,
}

encoded_fields!(Idempotency { key, fingerprint });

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
            Self::Range { shard, .. } => *shard,
        }
    }

    fn size(&self) -> usize {
        match self {
            Self::Key {
                key,
                check: Check::Value { value, .. },
            } => key.len() + value.len(),
            Self::Key { key, .. } => key.len(),
            Self::Range { range, .. } => range.size(),
        }
    }

    fn validate(&self, sharding: &Sharding) -> Result<(), Error> {
        match self {
            Self::Key { key, .. } => validate_key(key),
            Self::Range { shard, .. } if u32::from(shard.get()) >= sharding.count() => {
                Err(Error::invalid(format!(
                    "the namespace has no shard {shard}; use the token of a scan of this namespace"
                )))
            }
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
    /// The key's value compares bytewise to `value`.
    Value { is: Comparison, value: Bytes },
    /// The key is attached to `lease`.
    Lease { lease: LeaseId },
}

encoded_variants!(Check {
    1 => Exists { exists },
    2 => Revision { is, revision },
    3 => Created { is, revision },
    4 => Version { is, version },
    5 => Value { is, value },
    6 => Lease { lease },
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
            | Self::Lock { key, .. } => Some(key),
            Self::DeleteRange { .. } | Self::Grant { .. } | Self::Revoke { .. } | Self::Pin => None,
        }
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

    /// Returns the shard that runs the operation, or `None` if every shard runs it.
    #[must_use]
    pub fn shard(&self, sharding: &Sharding) -> Option<ShardId> {
        match self {
            Self::DeleteRange { range } => sharding.of_prefix(&range.start).filter(|_| {
                sharding.count() == 1 || *range == KeyRange::prefix(range.start.clone())
            }),
            Self::Grant { lease, .. } => Some(sharding.at(lease.position())),
            Self::Revoke { lease } => Some(sharding.of_lease(*lease)),
            _ => self.key().map(|key| sharding.of_key(key)),
        }
    }

    fn size(&self) -> usize {
        let rest = match self {
            Self::Put { put } => put.value.len() + put.content_type.as_ref().map_or(0, String::len),
            Self::Lock { value, .. } => value.len(),
            Self::DeleteRange { range } => range.size(),
            _ => 0,
        };
        self.key().map_or(0, Bytes::len) + rest
    }

    fn validate(&self, sharding: &Sharding) -> Result<(), Error> {
        if let Some(key) = self.key() {
            validate_key(key)?;
            if let Some(lease) = self.lease()
                && sharding.of_lease(lease) != sharding.of_key(key)
            {
                return Err(Error::LeaseOfOtherShard { lease });
            }
        }
        match self {
            Self::DeleteRange { range } => validate_range(range),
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
}

encoded_variants!(NewLease {
    1 => Chosen { id },
    2 => At { position },
});

impl NewLease {
    /// Returns the lease's position on the hash ring.
    #[must_use]
    pub const fn position(self) -> u16 {
        match self {
            Self::Chosen { id } => id.position(),
            Self::At { position } => position,
        }
    }
}

fn validate_key(key: &[u8]) -> Result<(), Error> {
    match key.len() {
        0 => Err(Error::invalid("a key must not be empty")),
        1..=limits::KEY_LEN_MAX => Ok(()),
        _ => Err(Limit::KeyLen.into()),
    }
}

fn validate_range(range: &KeyRange) -> Result<(), Error> {
    // The bound that follows a key is one byte longer than the key.
    let mut bounds = range.end.iter().chain([&range.start]);
    if bounds.any(|bound| bound.len() > limits::KEY_LEN_MAX + 1) {
        return Err(Limit::KeyLen.into());
    }
    match range.end.as_ref().is_some_and(|end| *end < range.start) {
        true => Err(Error::invalid("the start of a range is after its end")),
        false => Ok(()),
    }
}
