//! [`Transaction`]: conditions and operations that take effect atomically.

use bytes::Bytes;
use ring::digest::{SHA256, digest};
use ringwood_wire::{Encoded, Reader, Writer, encoded_fields};

use super::Program;
use super::condition::{Check, Condition};
use super::error::{Error, Limit};
use super::id::ShardId;
use super::limits;
use super::operation::Operation;
use super::queue::WaiterId;
use super::sharding::Sharding;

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
    /// The term of the namespace in which a node has admitted the write. A shard that knows a later
    /// term fails it with [`Error::TermEnded`]. A term above 0 needs peer protocol 18.
    pub term: u64,
}

/// The flags of an encoded transaction.
const IS_INDEPENDENT: u8 = 1;
const HAS_TERM: u8 = 2;

impl Encoded for Transaction {
    fn write(&self, to: &mut Writer) {
        self.conditions.write(to);
        self.then.write(to);
        self.otherwise.write(to);
        let independence = u8::from(self.independent) * IS_INDEPENDENT;
        if self.term == 0 {
            to.u8(independence);
        } else {
            to.u8(independence | HAS_TERM);
            self.term.write(to);
        }
        self.idempotency.write(to);
    }

    fn read(from: &mut Reader<'_>) -> Option<Self> {
        let conditions = Encoded::read(from)?;
        let then = Encoded::read(from)?;
        let otherwise = Encoded::read(from)?;
        let flags = from
            .u8()
            .filter(|&flags| flags <= IS_INDEPENDENT | HAS_TERM)?;
        let term = match flags & HAS_TERM {
            0 => 0,
            _ => u64::read(from).filter(|&term| term > 0)?,
        };
        Some(Self {
            conditions,
            then,
            otherwise,
            independent: flags & IS_INDEPENDENT != 0,
            idempotency: Encoded::read(from)?,
            term,
        })
    }
}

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
        debug_assert_eq!(
            self.term, 0,
            "a retry in a later term has the same fingerprint"
        );
        self.idempotency = None;
        let mut encoded = Writer::new();
        encoded.reserve(self.size());
        if self.has_programs() {
            // A retry after a split names other shards.
            let mut unplaced = self.clone();
            for operation in unplaced.then.iter_mut().chain(&mut unplaced.otherwise) {
                if let Operation::Run { program } = operation {
                    program.shard = ShardId::default();
                }
            }
            unplaced.write(&mut encoded);
        } else {
            self.write(&mut encoded);
        }
        let hash = digest(&SHA256, encoded.as_slice());
        let half = hash
            .as_ref()
            .first_chunk()
            .expect("SHA-256 yields 32 bytes");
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

    /// Returns the program, if the transaction has no other operation and no condition.
    #[must_use]
    #[inline]
    pub fn sole_program(&self) -> Option<&Program> {
        match (&self.conditions[..], &self.then[..], &self.otherwise[..]) {
            ([], [Operation::Run { program }], []) => Some(program),
            _ => None,
        }
    }

    /// Returns whether no operation can change a key or a lease.
    #[must_use]
    #[inline]
    pub fn is_read_only(&self) -> bool {
        self.operations().all(Operation::is_read_only)
    }

    /// Returns whether the transaction can change a key or a lease, and therefore needs a present term.
    /// The two kinds of fence write only rows of their own.
    #[must_use]
    #[inline]
    pub fn needs_term(&self) -> bool {
        let is_exempt = |operation: &Operation| {
            operation.is_read_only()
                || matches!(
                    operation,
                    Operation::Fence { .. } | Operation::RaiseTerm { .. }
                )
        };
        !self.operations().all(is_exempt)
    }

    /// Returns whether the transaction is an [`Operation::RaiseTerm`].
    pub(crate) fn raises_term(&self) -> bool {
        (self.operations()).any(|one| matches!(one, Operation::RaiseTerm { .. }))
    }

    /// Returns whether any operation runs a program.
    #[must_use]
    #[inline]
    pub fn has_programs(&self) -> bool {
        (self.operations()).any(|operation| matches!(operation, Operation::Run { .. }))
    }

    /// Returns whether the transaction is one program whose code, effects and output may exceed a frame
    /// and a log entry, provided that its conditions are on the same shard.
    #[must_use]
    #[inline]
    pub fn may_be_large(&self) -> bool {
        matches!(&self.then[..], [Operation::Run { program }] if program.string_len_max > 0)
            && self.otherwise.is_empty()
    }

    /// Returns whether the transaction is the put of one manifest, with a commit limit and with
    /// conditions on its key only.
    #[must_use]
    pub fn puts_manifest(&self) -> bool {
        self.sole_operation()
            .is_some_and(Operation::is_manifest_put)
            && self.conditions.iter().any(is_commit_limit)
    }

    /// Returns whether the transaction has a manifest, a fence or a commit limit, which belong to large values.
    fn concerns_large_values(&self) -> bool {
        let is_for_upload =
            |one: &Operation| one.is_manifest_put() || matches!(one, Operation::Fence { .. });
        self.operations().any(is_for_upload) || self.conditions.iter().any(is_commit_limit)
    }

    /// Returns whether the transaction is one [optimistic](Program::is_optimistic) program.
    pub(crate) fn is_optimistic(&self) -> bool {
        matches!(&self.then[..], [Operation::Run { program }] if program.is_optimistic)
    }

    /// Returns the waiter for which the transaction runs. If it names several, the last one counts.
    pub(crate) fn waiter(&self) -> Option<WaiterId> {
        if let [Operation::Lock { key, lease, .. }] = &self.then[..] {
            return Some(WaiterId::of_lock(key, *lease));
        }
        let mut conditions = self.conditions.iter().rev();
        conditions.find_map(|condition| match condition {
            Condition::Key {
                check: Check::OnBehalfOf { waiter },
                ..
            } => Some(*waiter),
            _ => None,
        })
    }

    #[cold]
    fn is_valid_large_program(&self, sharding: &Sharding) -> bool {
        let is_local = |one: &Condition| Some(one.shard(sharding)) == self.then[0].shard(sharding);
        self.may_be_large()
            && self.conditions.iter().all(is_local)
            && self.size() <= limits::LARGE_PROGRAM_LEN_MAX
    }

    /// Returns the only operation, if all conditions are on its key.
    fn sole_operation(&self) -> Option<&Operation> {
        let ([operation], []) = (&self.then[..], &self.otherwise[..]) else {
            return None;
        };
        let is_on_key = |condition: &Condition| matches!(condition, Condition::Key { key, .. } if Some(key) == operation.key());
        self.conditions.iter().all(is_on_key).then_some(operation)
    }

    /// Returns an estimate of the transaction's size in bytes, in memory or encoded.
    #[must_use]
    pub fn size(&self) -> usize {
        const PART_LEN: usize = 64;

        let conditions = self.conditions.iter().map(Condition::size);
        let operations = self.operations().map(Operation::size);
        conditions.chain(operations).map(|len| len + PART_LEN).sum()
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
        if self.size() > limits::TRANSACTION_LEN_MAX && !self.is_valid_large_program(sharding) {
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
        if self.independent && self.has_programs() {
            return Err(Error::invalid("a batch cannot contain a program"));
        }
        // INVARIANT manifests-1: a part that was prepared before a fence could commit after it.
        let is_fence = matches!(self.sole_operation(), Some(Operation::Fence { .. }));
        if self.concerns_large_values() && !self.puts_manifest() && !is_fence {
            return Err(Error::invalid(
                "a large value must be written alone, and with a commit limit",
            ));
        }
        if self
            .operations()
            .any(|one| matches!(one, Operation::Nested { .. }))
            && (self.sole_operation().is_none() || self.independent || self.idempotency.is_some())
        {
            return Err(Error::invalid("a nested transaction must run alone"));
        }
        if self.raises_term() && self.sole_operation().is_none() {
            return Err(Error::invalid("a raise of the term must run alone"));
        }
        for condition in &self.conditions {
            condition.validate(sharding)?;
        }
        self.operations()
            .try_for_each(|operation| operation.validate(sharding))
    }
}

const fn is_commit_limit(condition: &Condition) -> bool {
    matches!(
        condition,
        Condition::Key {
            check: Check::CommitLimit { .. },
            ..
        }
    )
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

#[cfg(test)]
mod tests {
    use ringwood_types::{PartitionCount, Routing};

    use super::*;
    use crate::model::{KeyRange, LeaseId, NewLease};

    #[test]
    fn validation_refuses_each_mistake() {
        let sharding = Sharding::new(PartitionCount::new(2).unwrap(), 0, Routing::WholeKey);
        let validate = |then| {
            Transaction {
                then,
                ..Transaction::default()
            }
            .validate(&sharding)
        };
        let get = |len| Operation::Get {
            key: vec![0; len].into(),
        };
        assert_eq!(validate(vec![get(limits::KEY_LEN_MAX)]), Ok(()));
        assert_eq!(
            validate(vec![get(limits::KEY_LEN_MAX + 1)]),
            Err(Limit::KeyLen.into())
        );
        assert_eq!(validate(vec![get(1); limits::OPERATIONS_MAX]), Ok(()));
        assert_eq!(
            validate(vec![get(1); limits::OPERATIONS_MAX + 1]),
            Err(Limit::Operations.into())
        );
        assert_eq!(
            validate(vec![get(limits::KEY_LEN_MAX); 240]),
            Err(Limit::TransactionLen.into())
        );

        let lease = LeaseId::at(!sharding.position(b"k"), 0);
        let (key, value) = ("k".into(), Bytes::new());
        assert_eq!(
            validate(vec![Operation::Lock { key, lease, value }]),
            Err(Error::LeaseOfOtherShard { lease })
        );

        let range = KeyRange {
            start: "b".into(),
            end: Some("a".into()),
        };
        let grant = Operation::Grant {
            lease: NewLease::Chosen { id: lease },
            ttl_seconds: 0,
        };
        for operation in [get(0), Operation::DeleteRange { range }, grant] {
            assert!(matches!(
                validate(vec![operation]),
                Err(Error::Invalid { .. })
            ));
        }
    }
}
