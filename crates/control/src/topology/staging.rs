//! Hidden namespaces, with which a restore builds its result before it replaces anything.
//!
//! A restore creates `NAME~staged` and fills it. One command, the *switch*, then renames `NAME` to
//! `NAME~replaced` and `NAME~staged` to `NAME`. The replaced namespace still serves the requests that are
//! in flight, until a last command discards it or moves it to the trash.
//! No valid name has a `~`, so clients cannot address a
//! hidden namespace. In all other respects it is replicated, moved and repaired like any other.
//!
//! # Invariants
//! - `staging-1`: a switch replaces all its namespaces or none, and no name is ever absent.
//! - `staging-2`: each step is committed together with a compare-and-set of the record of the restore.
//!   A cancelled restore therefore never switches, and hidden namespaces end when it can no longer resume.
//! - `staging-3`: every shard of a replacement has a later generation than every shard that it replaces.
//! - `staging-4`: a staged namespace has every key that the restore has written to it. A loss cannot be
//!   accepted in it, and a recovery of the cluster drops it.
//! - `staging-5`: a restore that may not overwrite drops a replaced namespace only after every node has
//!   stopped acknowledging writes to it, and no replica has a key. Otherwise that namespace gets a visible name.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use ringwood_types::NamespaceId;
use ringwood_wire::{encoded_fields, encoded_variants};

use super::group::Generation;
use super::home::Home;
use super::trash::TrashStep;

/// Returns whether `name` is that of a hidden namespace.
#[must_use]
pub fn is_hidden(name: &str) -> bool {
    name.contains('~')
}

/// Returns the name of the hidden namespace that will replace `name`.
#[must_use]
pub fn staged_name(name: &str) -> String {
    format!("{name}~staged")
}

/// Returns the name that the namespace `name` has after it was replaced.
#[must_use]
pub fn replaced_name(name: &str) -> String {
    format!("{name}~replaced")
}

/// A change of the hidden namespaces.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StagingStep {
    /// Creates the staged namespaces that do not exist yet.
    Create {
        /// The namespaces.
        namespaces: Vec<NewNamespace>,
    },
    /// Gives staged namespaces their names, and hides the namespaces that had these names.
    Switch {
        /// The namespaces.
        namespaces: Vec<Replacement>,
    },
    /// Deletes the staged and the replaced namespaces.
    Discard,
    /// Makes some replaced namespaces visible again, and discards the others.
    Keep {
        /// The name before the switch, and the new name, of each namespace to keep if it exists.
        names: Vec<(String, String)>,
    },
    /// Changes the trash, in a way that concerns a backup or a restore.
    Trash {
        /// The change.
        step: TrashStep,
    },
}

/// A namespace to stage.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewNamespace {
    /// The name after the switch.
    pub name: String,
    /// The encoded policy until the switch.
    pub policy: Box<[u8]>,
    /// The number of shards, or `None` for an eventual namespace.
    pub shards: Option<u16>,
    /// The requested generation of the shards. See [`Generation::for_new_namespace`].
    pub generation: Generation,
    /// The home of the shards.
    pub home: Home,
}

/// One namespace of a switch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replacement {
    /// The name after the switch.
    pub name: String,
    /// The encoded policy after the switch.
    pub policy: Box<[u8]>,
    /// The id and the revision of the namespace that had the name when the proposer checked its policy.
    pub replaces: Option<(NamespaceId, u64)>,
    /// Whether the tokens of the replaced namespace pass to this one. Otherwise they are revoked.
    pub keeps_tokens: bool,
}

/// The reason why a command conflicts with the hidden namespaces. Nothing was changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StagingRefusal {
    /// A switch names a namespace that is not staged.
    #[error(
        "a recovery of the cluster has dropped the hidden namespaces of the restore; start the restore again"
    )]
    NotStaged,
    /// The switch would violate `staging-3`.
    #[error(
        "a shard was recovered or the name was reused during the restore, so the restored namespace could repeat its revisions; start the restore again"
    )]
    Outdated,
    /// A split or a merge could violate `staging-3`.
    #[error("a restore is replacing the namespace, so its shards do not split or merge")]
    BeingReplaced,
    /// An accepted loss would violate `staging-4`.
    #[error(
        "a restore would replace the current data with an incomplete copy; run `ringwood backup cancel` first, and `ringwood restore URL --abandon` if the restore is then unfinished"
    )]
    WouldLoseKeys,
}

encoded_variants!(StagingStep {
    1 => Create { namespaces },
    2 => Switch { namespaces },
    3 => Discard {},
    4 => Keep { names },
    5 => Trash { step },
});

encoded_fields!(NewNamespace {
    name,
    policy,
    shards,
    generation,
    home
});

encoded_fields!(Replacement {
    name,
    policy,
    replaces,
    keeps_tokens
});

encoded_variants!(StagingRefusal {
    1 => NotStaged {},
    2 => Outdated {},
    3 => BeingReplaced {},
    4 => WouldLoseKeys {},
});
