//! The peer messages with which a job's leader checks the other nodes and assigns partitions.
//!
//! A task names only the job, the phase and the partition. The worker reads everything else from
//! its own copy of the ledger, so a deposed leader cannot start work for a job that has ended.
//!
//! # Format
//! ```text
//! Request   1 Probe: URL text | flag, [backup id text]
//!           2 Work: job varint | phase u8 | partition u16
//!           3 CheckKey: flag, [key id text]
//!           4 WorkOnShare: the fields of Work | share id u64
//!           5 CheckSpace: bytes varint
//!           6 Pack: the task as JSON | 7 Points | 8 CheckUnencrypted
//! Report    1 Running: bytes varint | 2 Done: keys, bytes, uploaded bytes: varint each
//!           3 Failed: cause text | is transient
//!           4 CutLost: namespace id | cause text
//!           5 Packed: contribution bytes | 6 Points: the state as JSON
//!           7 Restored: the fields of Done | expired keys varint
//! ```

use ringwood_types::PartitionId;
use ringwood_wire::{Kind, RpcRequest, encoded_fields, encoded_variants};

use super::point::{PointState, PointTask};
use crate::cuts::ShareId;
use crate::ledger::Phase;
use crate::points::Contribution;
use crate::progress::Tally;

/// The work on one partition in one phase of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Task {
    /// The number of the job.
    pub job: u64,
    /// The phase.
    pub phase: Phase,
    /// The partition.
    pub partition: PartitionId,
}

/// A request to one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// Checks that the node can use a target. Any response shows that it supports backups.
    Probe {
        /// The URL of the target.
        url: String,
        /// A backup whose plan the node must be able to read.
        backup: Option<String>,
    },
    /// Starts a task, or renews its [`LEASE`](crate::LEASE). The node responds when the task ends,
    /// or after a second.
    Work {
        /// The task.
        task: Task,
    },
    /// Checks that the node has the backup key that a job needs. It is sent only in a cluster that
    /// supports encrypted backups.
    CheckKey {
        /// The id of the key. With `None`, the job writes a plain backup, so the node must have no key.
        key: Option<String>,
    },
    /// Checks that the node's data directory is not encrypted, before a plain backup that no operator has
    /// allowed. It is sent only in a cluster that supports that choice.
    CheckUnencrypted {},
    /// Like [`Work`](Self::Work), for the upload of a partition that holds shards of shared cuts. It is
    /// sent only in a cluster that supports parallel backups.
    WorkOnShare {
        /// The task.
        task: Task,
        /// The share that the worker's copy of the ledger must show.
        share: ShareId,
    },
    /// Checks that the node has the disk space for its part of a restore. It is sent only in a cluster
    /// that supports staged restores.
    CheckSpace {
        /// The size of one copy of all data that has yet to be written.
        bytes: u64,
    },
    /// Like [`Work`](Self::Work), for this node's part of a recovery point. It is sent only in a cluster
    /// that supports them, like the next request.
    Pack {
        /// The task.
        task: Box<PointTask>,
    },
    /// Asks the leader for the state of the recovery points.
    Points {},
}

/// The response to a [`Request`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Report {
    /// The task continues.
    Running {
        /// The size of the keys and values that it has processed so far.
        bytes: u64,
    },
    /// The task or the probe has succeeded.
    Done {
        /// The amount of work.
        tally: Tally,
    },
    /// Like [`Done`](Self::Done), for a task that has left out expired keys. The encoding of a tally lacks
    /// their number. It is sent only in a cluster that supports this count.
    Restored {
        /// The amount of work.
        tally: Tally,
        /// See [`Tally::expired`].
        expired: u64,
    },
    /// The task or the probe has failed.
    Failed {
        /// The cause, in words.
        cause: String,
        /// Whether another attempt may succeed.
        is_transient: bool,
    },
    /// The task of a [`Request::WorkOnShare`] has failed, and needs a new cut.
    CutLost {
        /// The id of the namespace.
        namespace: u32,
        /// The cause, in words.
        cause: String,
    },
    /// The task of a [`Request::Pack`] has succeeded.
    Packed {
        /// The node's part of the point's record.
        contribution: Contribution,
    },
    /// The response to [`Request::Points`].
    Points {
        /// The state.
        state: Box<PointState>,
    },
}

impl RpcRequest for Request {
    type Answer = Report;
    const KIND: Kind = Kind::BackupRequest;
    const ANSWER: Kind = Kind::BackupReport;
}

encoded_fields!(Task {
    job,
    phase,
    partition
});
encoded_fields!(Tally {
    keys,
    bytes,
    uploaded_bytes
} without { expired: 0 });
encoded_variants!(Request {
    1 => Probe { url, backup },
    2 => Work { task },
    3 => CheckKey { key },
    4 => WorkOnShare { task, share },
    5 => CheckSpace { bytes },
    6 => Pack { task },
    7 => Points {},
    8 => CheckUnencrypted {},
});
encoded_variants!(Report {
    1 => Running { bytes },
    2 => Done { tally },
    3 => Failed { cause, is_transient },
    4 => CutLost { namespace, cause },
    5 => Packed { contribution },
    6 => Points { state },
    7 => Restored { tally, expired },
});
encoded_variants!(Phase {
    1 => Upload {},
    2 => Commit {},
    3 => Prune {},
    4 => Verify {},
    5 => Prepare {},
    6 => Clear {},
    7 => Load {},
    8 => Finish {},
});
