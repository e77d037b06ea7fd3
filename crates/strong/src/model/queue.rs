//! The requests for the wait queues that the leader of a shard keeps.
//!
//! Clients that wait for a lock, or for an element of an empty list, should not race for it. A
//! *waiter* therefore joins the queues of some keys, and waits for its *turn*. It then sends an
//! ordinary transaction that names its [`WaiterId`]. Until that arrives, the leader holds back the
//! writes that would overtake it.

use bytes::Bytes;
use ringwood_wire::{encoded_fields, encoded_variants};
use xxhash_rust::xxh3::xxh3_64;

use super::error::{Error, Limit};
use super::id::LeaseId;
use super::limits;
use super::validate::validate_key;

/// Identifies a waiter across its requests, whichever nodes they come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[allow(missing_docs)] // Each variant describes its fields.
pub enum WaiterId {
    /// `lease` waits for the lock whose key has `key_hash`.
    Lock { lease: LeaseId, key_hash: u64 },
    /// Any other waiter, with a random `number`.
    Random { number: u64 },
}

encoded_variants!(WaiterId {
    1 => Lock { lease, key_hash },
    2 => Random { number },
});

impl WaiterId {
    pub(crate) fn of_lock(key: &[u8], lease: LeaseId) -> Self {
        let key_hash = xxh3_64(key);
        Self::Lock { lease, key_hash }
    }
}

/// The event that a waiter waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Want {
    /// One of its keys does not exist, so that it can take a lock.
    Absent,
    /// One of its keys exists, so that it can take an element.
    Present,
    /// It is the only writer of all its keys, so that it can read them in several steps.
    Claim,
}

encoded_variants!(Want {
    1 => Absent {},
    2 => Present {},
    3 => Claim {},
});

/// A waiter in one shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Waiter {
    /// The id. All requests with one id have the same keys and the same `want`.
    pub id: WaiterId,
    /// The keys whose queues it joins.
    pub keys: Vec<Bytes>,
    /// The event that it waits for.
    pub want: Want,
}

encoded_fields!(Waiter { id, keys, want });

impl Waiter {
    /// As the only key of a claim, this stands for all keys of the shard.
    pub const ALL_KEYS: &[u8] = b"";
}

/// A request for the wait queues of one shard. It changes no data, and is safe to repeat.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)] // Each variant describes its fields.
pub enum QueueRequest {
    /// Gives `waiter` a place unless it has one, and waits up to `wait_ms` for its turn.
    Wait { waiter: Waiter, wait_ms: u32 },
    /// Gives up the place of the waiter `id`.
    Leave { id: WaiterId },
    /// Returns once a majority has confirmed the leader.
    ConfirmLeader,
}

encoded_variants!(QueueRequest {
    1 => Wait { waiter, wait_ms },
    2 => Leave { id },
    3 => ConfirmLeader {},
});

impl QueueRequest {
    pub(crate) fn size(&self) -> usize {
        self.keys().iter().map(Bytes::len).sum()
    }

    pub(crate) fn validate(&self) -> Result<(), Error> {
        if self.size() > limits::TRANSACTION_LEN_MAX {
            return Err(Limit::TransactionLen.into());
        }
        self.keys().iter().try_for_each(|key| validate_key(key))
    }

    fn keys(&self) -> &[Bytes] {
        match self {
            Self::Wait { waiter, .. }
                if waiter.want == Want::Claim && waiter.keys == [Waiter::ALL_KEYS] =>
            {
                &[]
            }
            Self::Wait { waiter, .. } => &waiter.keys,
            Self::Leave { .. } | Self::ConfirmLeader => &[],
        }
    }
}
