//! What an audit asks, and what is answered, byte for byte.
//!
//! # Format
//! ```text
//! Inquiry    partition u16 | epoch varint | 1 Span | root u32 | leaves u16
//!                                         | 2 Span | leaves u16 | list of leaf u16 | list of hash u32
//!                                         | 3 list of KeyAt
//!                                         | 4 list of KeyAt
//! Testimony  1 same | 2 KeyAt | 3 list of hash u32 | 4 list of KeyAt | list of hash u32
//!            | 5 list of object bytes | 6 why not u8
//! Span       after flag, [KeyAt] | up to flag, [KeyAt] | salt varint | time varint
//! ```

use ringwood_env::UnixMillis;
use ringwood_protocol::transfer::Failure;
use ringwood_types::{Epoch, PartitionId};
use ringwood_wire::{Kind, Question, encoded_fields, encoded_variants};

use crate::storage::KeyAt;

/// A question of an audit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Inquiry {
    pub(super) partition: PartitionId,
    /// Of the partition: it is answered in no other.
    pub(super) epoch: Epoch,
    pub(super) about: About,
}

/// The answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Testimony {
    pub(super) says: Says,
}

/// Keys of a partition that make one tree.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Span {
    pub(super) after: Option<KeyAt>,
    /// Included. `None`: to the end.
    pub(super) up_to: Option<KeyAt>,
    pub(super) salt: u64,
    /// What has expired by then is left out.
    pub(super) now: UnixMillis,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum About {
    /// Is that your root? If not, what are your leaves, if there are so many?
    Root { span: Span, root: u32, width: u16 },
    /// In these leaves I have keys with these hashes: where do you differ?
    Leaves {
        span: Span,
        width: u16,
        leaves: Vec<u16>,
        hashes: Vec<u32>,
    },
    /// The versions of these keys, with hashes for their values.
    Outlines { keys: Vec<KeyAt> },
    /// The versions of these keys, or of the first few.
    Objects { keys: Vec<KeyAt> },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Says {
    Same {},
    /// Here the span has too much for one tree.
    Shorter {
        up_to: KeyAt,
    },
    Leaves {
        hashes: Vec<u32>,
    },
    /// Keys here whose hashes were not named, and hashes that no key here has.
    Differences {
        keys: Vec<KeyAt>,
        unknown: Vec<u32>,
    },
    Objects {
        objects: Vec<Box<[u8]>>,
    },
    Not {
        why: Failure,
    },
}

encoded_fields!(Inquiry {
    partition,
    epoch,
    about
});
encoded_fields!(Testimony { says });
encoded_fields!(Span {
    after,
    up_to,
    salt,
    now
});
encoded_variants!(About {
    1 => Root { span, root, width },
    2 => Leaves { span, width, leaves, hashes },
    3 => Outlines { keys },
    4 => Objects { keys },
});
encoded_variants!(Says {
    1 => Same {},
    2 => Shorter { up_to },
    3 => Leaves { hashes },
    4 => Differences { keys, unknown },
    5 => Objects { objects },
    6 => Not { why },
});

impl Question for Inquiry {
    type Answer = Testimony;
    const KIND: Kind = Kind::Inquiry;
    const ANSWER: Kind = Kind::Testimony;
}
