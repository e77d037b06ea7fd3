//! Splits a shard, the *parent*, into two new shards, its *children*, while it serves requests.
//!
//! Each child is a new Raft group, and takes over one part of the parent's keys (its *span*). Copying the
//! rows takes long, so requests pause only for the last changes:
//!
//! 1. The parent's leader copies its rows to the children in *steps*, each of which also carries the changes
//!    to rows that were copied earlier. A child logs each chunk of rows as an entry, called an *import*.
//! 2. The leader logs the *seal*, an entry that stops reads and writes of the parent's keys.
//! 3. It sends the last changes, and asks the metadata group to finish the split. That group alone decides
//!    between a finish and an abort. Replicas learn the outcome from their node's *view* of the topology.
//! 4. After a finish, the children serve, and the parent is *retired*. It stays for a while to serve its old
//!    events, its snapshots for scans and backups (*pins*), and its decisions on transactions across shards.
//!
//! `docs/internals/strong-splits.md` has the details and the failure cases.
//!
//! `standing` has the shard's role in the view. `handover` runs a split, with `copier` for the rows and
//! `import_queue` for their delivery. `merger` runs a merge, in which two empty parents hand over to one child under
//! the same rules. `serve::split` and `serve::merge` append the entries.
//!
//! # Invariants
//! - `split-1`: after the imports of a step, a child has exactly its part of that step's state, up to
//!   the copier's position. The keys of an unfinished load are not visible yet.
//! - `split-2`: an import leaves the parent only when the state that it was read from is committed.
//! - `split-3`: a parent seals only without prepared transactions and staged writes. After the seal,
//!   it changes no copied row and serves no read of its keys.
//! - `split-4`: a sealed parent serves again only if a view shows that this split was aborted.
//! - `split-5`: a child's replica serves and expires nothing until a view shows the finish and the
//!   replica has applied all imports. Imports yield no events.
//! - `split-6`: a retired parent is removed only without decisions and pins.
//! - `split-7`: a parent merges only if it has no keys, past versions or idempotency records at its committed
//!   seal. The child logs the higher fence of its parents with its activation, and its past starts there.
//! - `split-8`: only a retired parent releases its rows. Its events stay readable, and the entry marks the
//!   copy, so that no recovery takes it for a source of keys.

mod chunks;
mod congestion;
mod copier;
mod coupling;
mod handover;
mod import_queue;
mod leases;
mod merger;
mod release;
mod standing;

use bytes::Bytes;
use ringwood_protocol::Time;

use crate::format::{Effect, Effects, SplitRows, Table};
use crate::injected_bugs::{Plant, is_planted};
use crate::model::{ShardId, Usage};

pub(super) use copier::Step;
pub(super) use coupling::Coupling;
pub(super) use handover::Handover;
pub(super) use leases::adopt_checkpoints;
pub(super) use merger::{Inspection, Merger, inspect};
pub(super) use release::{ChunkSearch, Release};
pub(crate) use standing::{Division, Report, Role, SplitSettings, Standing};

/// A leader's state of the splits that involve its shard.
#[derive(Debug, Default)]
pub(super) struct SplitState {
    /// Whether the shard is filling, sealed or retired. It then runs no requests and no expiry.
    pub(super) is_closed: bool,
    /// The rows after the leader's last entry.
    pub(super) rows: SplitRows,
    pub(super) handover: Option<Box<Handover>>,
    /// Whether this leader has begun a pass. Only the first one loads keys, because a load can make a busy split fail.
    pub(super) has_begun_pass: bool,
    pub(super) merger: Option<Box<Merger>>,
    pub(super) release: Release,
    /// The latest report, and when to repeat it.
    pub(super) report: Option<(Report, Time)>,
    /// The latest time for the next review. `None` if the shard takes part in no split.
    pub(super) review_at: Option<Time>,
}

impl SplitState {
    /// Returns whether the shard is closed, or waits for its prepared transactions in order to seal.
    pub(super) fn refuses_prepares(&self) -> bool {
        self.is_closed
            || self.handover.as_ref().is_some_and(|one| one.is_draining())
            || self.merger.as_ref().is_some_and(|one| one.is_draining())
    }

    /// Returns this leader's earlier report that finishes or aborts the handover to `children`.
    pub(super) fn final_report(&self, children: (ShardId, ShardId)) -> Option<Report> {
        let (report, _) = self.report?;
        (report.ends() == Some(children)).then_some(report)
    }

    /// Returns whether the timers that change rows stand still.
    #[inline]
    pub(super) fn stops_timers(&self) -> bool {
        self.is_closed && !(self.rows.seal.is_none() && is_planted(Plant::FillingChildExpires))
    }
}

/// Returns the entry that deletes the imported rows of a child, which amount to `usage`.
pub(super) fn discard_imports(usage: Usage) -> Effects {
    let mut effects = Effects::default();
    effects.usage -= usage;
    for table in copier::TABLES
        .into_iter()
        .chain([Table::Elements, Table::LeaseHomes])
    {
        let from = Bytes::new();
        effects.changes.push(Effect::Truncate { table, from });
    }
    effects
}
