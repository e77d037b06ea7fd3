//! The messages between shard leaders, and the records that the commit protocol stores.

use bytes::Bytes;
use ringwood_env::UnixMillis;
use ringwood_wire::{encoded_fields, encoded_variants};

use crate::model::{Error, LoadStep, Revision, ShardId, Transaction, Verdict};

/// One attempt to commit a transaction. Ids order attempts by age, oldest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct AttemptId {
    /// When the transaction reached its coordinator. Retries keep this time, so a transaction
    /// eventually becomes the oldest. Clock skew affects only fairness.
    pub started: UnixMillis,
    /// The shard that coordinates the transaction.
    pub home: ShardId,
    /// Identifies the leader of the home shard that runs the attempt.
    pub tenure: Revision,
    /// The number of the transaction on that leader.
    pub sequence: u64,
    /// The number of earlier attempts of the transaction.
    pub retry: u32,
}

encoded_fields!(AttemptId {
    started,
    home,
    tenure,
    sequence,
    retry
});

/// The home shard's record that an attempt has committed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decision {
    /// The attempt.
    pub attempt: AttemptId,
    /// The other shards that the attempt writes to, each with the index of its prepare entry.
    pub prepares: Vec<(ShardId, Revision)>,
}

encoded_fields!(Decision { attempt, prepares });

/// A one-way message between the coordinator of an attempt and a participant, or between a shard that
/// splits and one of its children.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)] // Each variant describes its fields.
pub enum Message {
    /// Asks a participant to evaluate and lock `part`. The coordinator abandons the attempt after
    /// `timeout_ms`.
    Prepare {
        attempt: AttemptId,
        part: Transaction,
        timeout_ms: u32,
    },
    /// The answer of the participant `from` to a prepare.
    Vote {
        attempt: AttemptId,
        from: ShardId,
        vote: Vote,
    },
    /// Tells a participant to apply its prepare entry at `index`.
    Commit { attempt: AttemptId, index: Revision },
    /// Tells a participant to discard its prepare entry at `index`. Without an index the attempt
    /// writes nothing, and the participant discards whatever it has of it.
    Abort {
        attempt: AttemptId,
        index: Option<Revision>,
    },
    /// The participant `from` has durably applied a commit.
    Resolved { attempt: AttemptId, from: ShardId },
    /// The participant `from` asks for the outcome of its prepare entry at `index`.
    Inquire {
        attempt: AttemptId,
        from: ShardId,
        index: Revision,
    },
    /// Asks a child to log the encoded `effects` together with its new, encoded
    /// [`origin`](crate::format::Origin).
    Import { origin: Bytes, effects: Bytes },
    /// The response of the child `from` to an import. It has no `receipt` if the child's disk is full.
    Imported {
        from: ShardId,
        receipt: Option<Receipt>,
    },
    /// Like `Import`, with a `step` of a load that the child takes first.
    LoadImport {
        origin: Bytes,
        effects: Bytes,
        step: LoadStep,
    },
    /// The child `from` cannot continue the load of `pass`.
    LoadRefused { from: ShardId, pass: Revision },
}

encoded_variants!(Message {
    1 => Prepare { attempt, part, timeout_ms },
    2 => Vote { attempt, from, vote },
    3 => Commit { attempt, index },
    4 => Abort { attempt, index },
    5 => Resolved { attempt, from },
    6 => Inquire { attempt, from, index },
    7 => Import { origin, effects },
    8 => Imported { from, receipt },
    9 => LoadImport { origin, effects, step },
    10 => LoadRefused { from, pass },
});

impl Message {
    /// Returns the response of the shard `to` if a split has removed it. It was sealed without prepared
    /// transactions, and was removed without decisions.
    pub(crate) const fn response_of_removed(&self, to: ShardId) -> Option<Self> {
        match *self {
            Self::Commit { attempt, .. } => Some(Self::Resolved { attempt, from: to }),
            Self::Inquire { attempt, index, .. } => Some(Self::Abort {
                attempt,
                index: Some(index),
            }),
            Self::Prepare { attempt, .. } => Some(Self::Vote {
                attempt,
                from: to,
                vote: Vote::Refused {
                    error: Error::NotLeader,
                },
            }),
            _ => None,
        }
    }
}

/// A child's confirmation that it has committed an import.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Receipt {
    /// The pass of the import.
    pub pass: Revision,
    /// Its number within the pass.
    pub number: u64,
    /// A committed revision of the child that includes the import.
    pub revision: Revision,
    /// The revision that the child's responsive members and its replicas in other regions have.
    pub replicated: Revision,
}

encoded_fields!(Receipt {
    pass,
    number,
    revision,
    replicated
});

/// A participant's answer to a prepare.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Vote {
    /// The participant has committed a prepare entry and holds its locks.
    ///
    /// A part whose condition or operation fails is prepared too. Its locks keep the failure true
    /// until the coordinator knows which failure of the whole transaction comes first.
    Prepared {
        /// The index of the entry.
        index: Revision,
        /// Whether the part has effects to apply.
        writes: bool,
        /// The result of the part.
        result: Result<Verdict, Error>,
    },
    /// An older transaction holds or awaits a conflicting lock. The coordinator tries again.
    Conflict,
    /// The participant cannot prepare, and the transaction fails.
    Refused {
        /// The reason.
        error: Error,
    },
}

encoded_variants!(Vote {
    1 => Prepared { index, writes, result },
    2 => Conflict {},
    3 => Refused { error },
});
