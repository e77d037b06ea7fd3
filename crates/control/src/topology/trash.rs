//! The trash, which keeps dropped and overwritten namespaces for a period.
//!
//! A namespace in the trash is a hidden one, named `NAME~dropped-ID` or `NAME~overwritten-ID`. Clients
//! cannot address it, but it is replicated, moved and repaired like any other. An *undrop* only renames
//! it, so its shards continue their logs. [`Trash`] holds the period, and the order and the times of the
//! entries. It is stored in a register, so a store that predates it has the period 0.
//!
//! # Invariants
//! - `trash-1`: an entry expires only once a majority of the clocks has passed its period, which starts
//!   at a time that a majority had not passed.
//! - `trash-2`: a step that deletes entries never deletes a namespace that has left the trash.
//! - `trash-3`: the trash is bounded, and no count deletes an entry. A limit refuses the drop or the new
//!   shard that would exceed it.
//! - `trash-4`: an undropped namespace has all its acknowledged writes, and none of its tokens. It can
//!   take over the tokens of the namespace that it replaces.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use ringwood_types::NamespaceId;
use ringwood_wire::{encoded_fields, encoded_variants};

/// The setting and the entries of the trash. Times are in Unix milliseconds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Trash {
    /// How long an entry stays, in milliseconds. With 0, a drop deletes at once.
    pub period_ms: u64,
    /// The entries in the order of their drops.
    pub entries: Vec<TrashEntry>,
    /// The latest automatic deletions, oldest first. Every node reports them as events.
    pub removals: Vec<Removal>,
    /// The number of entries that were deleted automatically before their period had ended.
    pub evictions: u64,
}

/// A namespace in the trash.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TrashEntry {
    /// The namespace.
    pub id: NamespaceId,
    /// The name that it had.
    pub name: String,
    /// The start of its period. It is `None` until a node that knows the time of a majority sets it.
    pub dropped_at: Option<u64>,
}

/// The automatic deletion of an entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Removal {
    /// The entry.
    pub entry: TrashEntry,
    /// The reason.
    pub cause: RemovalCause,
}

/// The reason for a [`Removal`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RemovalCause {
    /// The period has ended.
    Expired,
    /// The trash had too many entries or shards, in a cluster without [`KeptTrash`](super::Feature::KeptTrash).
    TrashFull,
    /// Other namespaces needed the room for their shards, in such a cluster.
    ShardLimit,
    /// A node was short of disk space.
    DiskSpace,
    /// The shards could not outlive a region that was removed.
    RegionRemoved,
}

/// A change of the trash. A time `at` is one that a majority of the clocks has not passed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TrashStep {
    /// Sets the period, also for the present entries. The period 0 deletes them.
    SetPeriod {
        /// The period in milliseconds.
        period_ms: u64,
    },
    /// Moves a namespace to the trash, or deletes it if the period is 0.
    Drop {
        /// The id of the namespace, and the revision whose policy the proposer has checked.
        namespace: (NamespaceId, u64),
        /// The time, if the proposer knows it.
        at: Option<u64>,
    },
    /// Ends a restore. It drops the replaced namespaces in this way, and deletes the staged ones.
    DropReplaced {
        /// The time, if the proposer knows it.
        at: Option<u64>,
    },
    /// Takes a namespace out of the trash.
    Undrop {
        /// The id and the revision of the namespace.
        namespace: (NamespaceId, u64),
        /// Its new name.
        name: String,
        /// Its new encoded policy.
        policy: Box<[u8]>,
        /// The id and the revision of the namespace that has this name, and goes to the trash.
        replaces: Option<(NamespaceId, u64)>,
        /// The time, if the proposer knows it.
        at: Option<u64>,
    },
    /// Like `Undrop`, and passes the tokens of the replaced namespace to the one that returns.
    UndropKeepingTokens {
        /// The id and the revision of the namespace.
        namespace: (NamespaceId, u64),
        /// Its new name.
        name: String,
        /// Its new encoded policy.
        policy: Box<[u8]>,
        /// The id and the revision of the namespace that has this name, and goes to the trash.
        replaces: (NamespaceId, u64),
        /// The time, if the proposer knows it.
        at: Option<u64>,
    },
    /// Ends a change of mode. A copy takes the name and the tokens of its source, which goes to the trash.
    Swap {
        /// The id and the revision of the source.
        source: (NamespaceId, u64),
        /// The encoded policy with which the source goes to the trash.
        source_policy: Box<[u8]>,
        /// The id and the revision of the copy.
        copy: (NamespaceId, u64),
        /// The new encoded policy of the copy.
        copy_policy: Box<[u8]>,
        /// The time, if the proposer knows it.
        at: Option<u64>,
    },
    /// Starts the period of an entry that has no time yet.
    StartPeriod {
        /// The id and the revision of the namespace.
        namespace: (NamespaceId, u64),
        /// The time.
        at: u64,
    },
    /// Deletes the entries whose period has ended.
    Expire {
        /// A time that a majority of the clocks has reached.
        reached: u64,
    },
    /// Deletes entries. It ignores those that are already deleted.
    Purge {
        /// The namespaces.
        ids: Vec<NamespaceId>,
        /// The reason, or `None` for the request of an operator.
        cause: Option<RemovalCause>,
    },
}

impl TrashStep {
    /// Makes an undrop that replaces a namespace keep its tokens. Any other step stays the same.
    #[must_use]
    pub fn keeping_tokens(self) -> Self {
        match self {
            Self::Undrop {
                namespace,
                name,
                policy,
                replaces: Some(replaces),
                at,
            } => Self::UndropKeepingTokens {
                namespace,
                name,
                policy,
                replaces,
                at,
            },
            other => other,
        }
    }
}

impl Trash {
    /// The name of the register.
    pub const REGISTER: &str = "trash";
    /// The number of entries at which a drop is refused. It equals the default limit on namespaces, so all
    /// of them fit. A restore is never refused, and can exceed it.
    pub const ENTRIES_MAX: usize = 1024;

    /// Returns the entry of a namespace.
    #[must_use]
    pub fn entry(&self, id: NamespaceId) -> Option<&TrashEntry> {
        self.entries.iter().find(|one| one.id == id)
    }

    /// Returns the end of an entry's period, or `None` if that has not started.
    #[must_use]
    pub fn deadline(&self, entry: &TrashEntry) -> Option<u64> {
        Some(entry.dropped_at?.saturating_add(self.period_ms))
    }

    /// Returns the step that deletes the entries which are due at `reached`. The step is the same at
    /// every call, so that a proposer recognizes it while it is in flight.
    #[must_use]
    pub fn expiry(&self, reached: u64) -> Option<TrashStep> {
        let deadlines = self.entries.iter().filter_map(|one| self.deadline(one));
        let reached = deadlines.filter(|&one| one <= reached).max()?;
        Some(TrashStep::Expire { reached })
    }
}

/// Returns whether `name` is that of a namespace in the trash.
#[must_use]
pub fn is_in_trash(name: &str) -> bool {
    name.contains("~dropped-") || is_overwritten(name)
}

/// Returns whether `name` is that of a namespace that a restore has moved to the trash.
#[must_use]
pub fn is_overwritten(name: &str) -> bool {
    name.contains("~overwritten-")
}

/// Returns the name in the trash for a namespace that is visible, or that a restore has replaced.
pub(super) fn name_in_trash(name: &str, id: NamespaceId) -> String {
    match name.split_once('~') {
        Some((name, _)) => format!("{name}~overwritten-{id}"),
        None => format!("{name}~dropped-{id}"),
    }
}

encoded_fields!(Trash {
    period_ms,
    entries,
    removals,
    evictions
});

encoded_fields!(TrashEntry {
    id,
    name,
    dropped_at
});

encoded_fields!(Removal { entry, cause });

encoded_variants!(RemovalCause {
    1 => Expired {},
    2 => TrashFull {},
    3 => ShardLimit {},
    4 => DiskSpace {},
    5 => RegionRemoved {},
});

encoded_variants!(TrashStep {
    1 => SetPeriod { period_ms },
    2 => Drop { namespace, at },
    3 => DropReplaced { at },
    4 => Undrop { namespace, name, policy, replaces, at },
    5 => StartPeriod { namespace, at },
    6 => Expire { reached },
    7 => Purge { ids, cause },
    8 => UndropKeepingTokens { namespace, name, policy, replaces, at },
    9 => Swap { source, source_policy, copy, copy_policy, at },
});
