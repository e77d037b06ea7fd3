//! The scrub RPC and its encoding.
//!
//! # Format
//! ```text
//! ScrubRequest   partition u16 | epoch varint | 1 Span | root u32 | leaves u16
//!                                             | 2 Span | leaves u16 | list of leaf u16 | list of hash u32
//!                                             | 3 list of KeyAt
//!                                             | 4 list of KeyAt
//! ScrubResponse  1 same | 2 KeyAt | 3 list of hash u32 | 4 list of KeyAt | list of hash u32
//!                | 5 list of object bytes | 6 failure u8
//! Span           after flag, [KeyAt] | up to flag, [KeyAt] | salt varint | time varint
//! ```
//!
//! The upper half of the salt marks a shared scrub.

use ringwood_env::UnixMillis;
use ringwood_protocol::streaming::Failure;
use ringwood_types::{Epoch, PartitionId};
use ringwood_wire::{Kind, RpcRequest, encoded_fields, encoded_variants};

use crate::storage::PartitionKey;

/// The upper half of the salts of shared scrubs.
const SHARED: u64 = u32::from_be_bytes(*b"shrd") as u64;

/// A request from the initiator of a scrub to another replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScrubRequest {
    pub(super) partition: PartitionId,
    /// The partition's epoch. A responder in any other epoch refuses the request.
    pub(super) epoch: Epoch,
    pub(super) query: Query,
}

/// The response to a [`ScrubRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScrubResponse {
    pub(super) reply: Reply,
}

/// The range of keys that one Merkle tree covers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Span {
    pub(super) after: Option<PartitionKey>,
    /// The last key, inclusive. `None` means the end of the partition.
    pub(super) up_to: Option<PartitionKey>,
    pub(super) salt: u64,
    /// Versions that have expired by this time are left out.
    pub(super) now: UnixMillis,
}

impl Span {
    /// Marks the span as part of a shared scrub. The lower half of the salt stays random.
    pub(super) fn share(&mut self) {
        self.salt = SHARED << 32 | self.salt & u64::from(u32::MAX);
    }

    pub(super) const fn is_shared(&self) -> bool {
        self.salt >> 32 == SHARED
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Query {
    /// Compare this root, and return the hashes of `width` leaves if it differs.
    Root { span: Span, root: u32, width: u16 },
    /// Compare these key hashes, which are all of the initiator's keys in `leaves`.
    Leaves {
        span: Span,
        width: u16,
        leaves: Vec<u16>,
        hashes: Vec<u32>,
    },
    /// Return the digests of the versions of these keys.
    Digests { keys: Vec<PartitionKey> },
    /// Return the full versions of these keys, or of the first few.
    Objects { keys: Vec<PartitionKey> },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Reply {
    Same {},
    /// The responder's span is too large for one tree, and must end at this key.
    Shorter {
        up_to: PartitionKey,
    },
    Leaves {
        hashes: Vec<u32>,
    },
    /// The responder's keys whose hashes were not in the request, and the requested hashes that
    /// match none of its keys.
    Differences {
        keys: Vec<PartitionKey>,
        unknown: Vec<u32>,
    },
    Objects {
        objects: Vec<Box<[u8]>>,
    },
    Failed {
        failure: Failure,
    },
}

encoded_fields!(ScrubRequest {
    partition,
    epoch,
    query
});
encoded_fields!(ScrubResponse { reply });
encoded_fields!(Span {
    after,
    up_to,
    salt,
    now
});
encoded_variants!(Query {
    1 => Root { span, root, width },
    2 => Leaves { span, width, leaves, hashes },
    3 => Digests { keys },
    4 => Objects { keys },
});
encoded_variants!(Reply {
    1 => Same {},
    2 => Shorter { up_to },
    3 => Leaves { hashes },
    4 => Differences { keys, unknown },
    5 => Objects { objects },
    6 => Failed { failure },
});

impl RpcRequest for ScrubRequest {
    type Answer = ScrubResponse;
    const KIND: Kind = Kind::ScrubRequest;
    const ANSWER: Kind = Kind::ScrubResponse;
}
