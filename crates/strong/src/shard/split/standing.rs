//! A shard's role in a split or a merge, and the requests that its leader sends to the metadata group.
//!
//! The metadata group decides when a split begins, finishes or is aborted. A replica learns this from its
//! node's *view* of the topology, from which `Standing` derives the role:
//!
//! - `Filling`: a new shard (a *child*) that is still receiving its rows.
//! - `Serving`: an ordinary shard.
//! - `Splitting` or `Merging`: a *parent* that is handing its keys over.
//! - `Retired`: a parent whose keys now belong to its children.
//!
//! The view and the shard's log advance independently, so either can be ahead. For example, the view may show
//! a finished split before a replica of a child has applied all copied rows. That replica must not serve yet
//! (`split-5`).

use std::time::Duration;

use ringwood_control::topology::{AbortReason, Command, GroupId, ShardState, Span};
use ringwood_env::UnixMillis;

use crate::format::Seal;
use crate::injected_bugs::{Plant, is_planted};
use crate::model::{Error, Revision, ShardId, Sharding};
use crate::shard::request::ShardRequest;

/// A shard's place in one view. The view can be older or newer than the shard's log.
#[derive(Debug)]
pub(crate) struct Standing {
    pub(crate) role: Role,
    /// No import follows this revision, and no event precedes it.
    pub(crate) filled: Revision,
    /// The applied revision from which a replica without a seal serves.
    opens_at: Revision,
    sharding: Sharding,
}

#[derive(Debug)]
pub(crate) enum Role {
    Filling,
    Serving,
    Splitting(Box<Division>),
    Merging { child: ShardId },
    Retired { sealed: Revision },
}

/// An unfinished split.
#[derive(Clone, Debug)]
pub(crate) struct Division {
    pub(in crate::shard) children: (ShardId, ShardId),
    pub(in crate::shard) confirmations: u64,
    pub(super) spans: [Span; 2],
    pub(super) sharding: Sharding,
}

/// The settings of a group that concern splits.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SplitSettings {
    /// The size of an import, in bytes. A single row may exceed it.
    pub(crate) chunk_len: usize,
    /// The size from which the keys are sent as a load.
    pub(crate) load_len_min: u64,
    /// How long a retired shard stays after its seal.
    pub(crate) retention: Duration,
    /// How long it keeps its rows.
    pub(crate) release_after: Duration,
}

/// A request of a shard's leader to the metadata group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Report {
    /// Raise the count of confirmations, which was `seen`.
    Confirm {
        children: (ShardId, ShardId),
        seen: u64,
    },
    Finish {
        children: (ShardId, ShardId),
        sealed: Revision,
        filled: [Revision; 2],
    },
    Abort {
        children: (ShardId, ShardId),
        reason: AbortReason,
    },
    /// This shard is ready for the merge into `child`.
    Ready {
        child: ShardId,
        revision: Revision,
        fence: UnixMillis,
    },
    Remove,
}

impl Standing {
    /// Returns the standing of a copy of `shard` that belongs to `generation`, which rises whenever the
    /// group may have lost committed entries.
    pub(in crate::shard) fn new(shard: ShardId, sharding: &Sharding, generation: u16) -> Self {
        let role = match (sharding.state(shard), sharding.sealed_at(shard)) {
            (Some(ShardState::Filling), _) => Role::Filling,
            (Some(ShardState::Merging { child }), _) => Role::Merging {
                child: ShardId::new(child),
            },
            (_, Some(sealed)) if sealed.generation() <= generation => Role::Retired { sealed },
            // A recovery has finished the split without knowing the index, and has dropped the log.
            (_, Some(_)) => Role::Retired {
                sealed: Revision::start_of(generation),
            },
            (_, None) => Division::new(shard, sharding)
                .map_or(Role::Serving, |one| Role::Splitting(Box::new(one))),
        };
        let filled = sharding.filled_at(shard).unwrap_or_default();
        // INVARIANT split-5: the view can show the finish before this replica of a child has applied all
        // imports. The replica would miss keys if it served before the revision `filled`.
        let opens_at = match role {
            Role::Filling | Role::Retired { .. } => Revision::new(u64::MAX),
            _ if is_planted(Plant::UnfilledReplicaReads) => Revision::NONE,
            _ => filled,
        };
        Self {
            role,
            filled,
            opens_at,
            sharding: sharding.clone(),
        }
    }

    /// Returns whether a replica with `seal` may serve its keys at the revision `applied`.
    #[inline]
    pub(in crate::shard) fn is_open(&self, seal: Option<&Seal>, applied: Revision) -> bool {
        applied >= self.opens_at && seal.is_none_or(|seal| self.is_void(seal, applied))
    }

    /// Returns the error for `request` on a replica that is not open, unless it can still serve it.
    /// After [`Error::NotLeader`], the calling node repeats the request until the split is decided.
    #[cold]
    pub(in crate::shard) fn refusal(
        &self,
        request: &ShardRequest,
        applied: Revision,
    ) -> Option<Error> {
        let is_filled = !matches!(self.role, Role::Filling) && applied >= self.filled;
        match (request, &self.role) {
            (ShardRequest::ScanPinned { .. } | ShardRequest::ReadPinned { .. }, _) => None,
            (ShardRequest::Get { .. }, _) if is_filled && is_planted(Plant::SealedParentReads) => {
                None
            }
            (ShardRequest::Lease { .. }, _)
                if is_filled && is_planted(Plant::SealedParentRenewsLease) =>
            {
                None
            }
            (ShardRequest::Get { .. }, Role::Filling)
                if is_planted(Plant::ChildServesBeforeFinish) =>
            {
                None
            }
            (
                ShardRequest::Events {
                    after: Some(after), ..
                },
                Role::Retired { sealed },
            ) if after < sealed => (applied < *sealed).then_some(Error::NotLeader),
            // The leader looks for the record of an earlier attempt first.
            (ShardRequest::Transact { transaction }, Role::Retired { .. })
                if transaction.idempotency.is_some() =>
            {
                None
            }
            (_, Role::Retired { .. }) => Some(Error::Moved),
            (ShardRequest::Events { after: Some(_), .. }, _) if is_filled => None,
            _ => Some(Error::NotLeader),
        }
    }

    /// INVARIANT split-4: returns whether the split of `seal` was aborted, so that the parent may serve
    /// again.
    ///
    /// A view that merely lacks the split is no proof: it may be old, and the children may already accept
    /// writes. A new *generation*, which a group starts after a restore or a recovery, also aborts the
    /// unfinished split.
    #[cold]
    fn is_void(&self, seal: &Seal, applied: Revision) -> bool {
        let is_aborted = self
            .sharding
            .table()
            .is_some_and(|table| table.is_aborted(seal.children.0.get()));
        is_aborted && !is_planted(Plant::NoUnseal)
            || seal.revision.generation() < applied.generation()
            || matches!(self.role, Role::Serving) && is_planted(Plant::UnsealOnOldView)
    }
}

impl Division {
    fn new(parent: ShardId, sharding: &Sharding) -> Option<Self> {
        let table = sharding.table()?;
        let entry = table.get(parent.get())?;
        let [lower, upper] = entry.state.children()?;
        Some(Self {
            children: (ShardId::new(lower), ShardId::new(upper)),
            confirmations: entry.confirmations.into(),
            spans: [
                table.get(lower)?.span.clone(),
                table.get(upper)?.span.clone(),
            ],
            sharding: sharding.clone(),
        })
    }

    /// Returns 0 for a key of the lower child, and 1 for one of the upper child.
    pub(super) fn side_of_key(&self, key: &[u8]) -> usize {
        self.sharding.contains(&self.spans[1], key).into()
    }

    /// Like [`side_of_key`](Self::side_of_key), for a position on the hash ring.
    pub(super) fn side_of_position(&self, position: u16) -> usize {
        self.sharding
            .owns_position(self.children.1, position)
            .into()
    }
}

impl Report {
    /// Returns the children of the split that this report finishes or aborts.
    pub(in crate::shard) const fn ends(self) -> Option<(ShardId, ShardId)> {
        match self {
            Self::Finish { children, .. } | Self::Abort { children, .. } => Some(children),
            Self::Confirm { .. } | Self::Ready { .. } | Self::Remove => None,
        }
    }

    /// Returns the command for a report of `group`.
    pub(crate) fn into_command(self, group: GroupId) -> Command {
        let lower = |(shard, _): (ShardId, ShardId)| GroupId {
            shard: shard.get(),
            ..group
        };
        match self {
            Self::Confirm { children, .. } => Command::ConfirmSplit {
                child: lower(children),
            },
            Self::Finish {
                children,
                sealed,
                filled,
            } => Command::FinishSplit {
                child: lower(children),
                sealed: sealed.get(),
                filled: filled.map(Revision::get).into(),
            },
            Self::Abort { children, reason } => Command::AbortSplit {
                child: lower(children),
                reason,
            },
            Self::Ready {
                child,
                revision,
                fence,
            } => Command::ReadyToMerge {
                group,
                child: child.get(),
                index: revision.get(),
                fence,
            },
            Self::Remove => Command::RemoveShard { group },
        }
    }
}
