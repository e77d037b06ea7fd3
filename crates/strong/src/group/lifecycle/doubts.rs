//! Reports the unreadable rows of a shard's copy that no replica can repair, and drops them if an operator
//! agrees.
//!
//! A damaged copy is normally replaced by a snapshot from other replicas. That is impossible if it is the
//! only copy, or if all copies have lost the same rows. The unreadable rows are then called *doubtful*.
//!
//! 1. The copy reports the key ranges of its doubtful rows: at once if it is the only copy, and otherwise
//!    after `PATIENCE`.
//! 2. An operator runs `ringwood cluster accept-loss`. That command freezes the Raft group, and chooses its
//!    best copy to restart the group as a new *generation*.
//! 3. If that copy has reported doubtful rows, a background job first rewrites it without them, under a new
//!    key prefix (*slot*) in the storage engine.
//! 4. The rewritten copy starts the new generation. The other copies are replaced by snapshots.
//!
//! # Invariants
//! The numbers in parentheses refer to `docs/internals/invariants.md`.
//!
//! - `doubtful-rows-1` (1): a copy drops only rows that it has reported before its generation was ended.

use std::time::Duration;

use ringwood_control::topology::Generation;
use ringwood_protocol::Time;

use super::Copy;
use crate::format::Slot;
use crate::group::founding::{Start, first_record};
use crate::group::job::{Done, Job};
use crate::group::{Group, Output};
use crate::log::CopyRecord;
use crate::model::{Error, KeyRange, Now};
use crate::salvage::Rewrite;

/// A copy with peers reports its rows after it has been unable to heal for this long.
const PATIENCE: Duration = Duration::from_secs(10);
/// More ranges are reported as one, which bounds the report.
const RANGES_MAX: usize = 16;

/// The damage of a copy that cannot heal.
#[derive(Debug)]
pub(in crate::group) struct Doubt {
    slot: Slot,
    /// The generation of the group when the doubt arose.
    generation: Generation,
    since: Time,
    /// The healer's count of changes when `rows` was computed.
    orders: u64,
    /// The reported rows, or `None` until the report is due.
    pub(in crate::group) rows: Option<Vec<KeyRange>>,
}

impl Group {
    #[inline]
    pub(in crate::group) fn review_doubt(&mut self, now: Time) {
        match &self.copy {
            Copy::Running(replica) if !replica.cannot_heal() => self.doubt = None,
            Copy::Missing => self.doubt = None,
            Copy::Running(_) | Copy::Damaged(_) => self.update_doubt(now),
            Copy::Closed(_) | Copy::Starting(_) => {}
        }
    }

    #[cold]
    fn update_doubt(&mut self, now: Time) {
        let Some((record, config)) = self.copy.record().zip(self.config.as_ref()) else {
            return;
        };
        let store = &self.host.store;
        let slot = record.slot;
        let generation = config.group.generation;
        self.doubt.take_if(|one| one.slot != slot);
        // A copy that is known to be wrong must not replace the others.
        if !store.is_damaged(slot) || store.is_outvoted(slot) {
            self.doubt = None;
            return;
        }
        let orders = store.orders();
        let doubt = self.doubt.get_or_insert_with(|| {
            Box::new(Doubt {
                slot,
                generation,
                since: now,
                orders,
                rows: None,
            })
        });
        let is_due = record.is_alone() || now.since(doubt.since) >= PATIENCE;
        // INVARIANT doubtful-rows-1: the list stays fixed once `accept-loss` has ended the generation.
        // Otherwise the rewrite could drop rows whose loss the operator has not accepted.
        if is_due
            && doubt.generation == generation
            && (doubt.rows.is_none() || doubt.orders != orders)
        {
            let mut rows = store.unreadable_rows(slot);
            if rows.len() > RANGES_MAX {
                rows[0].end = rows.iter().filter_map(|one| one.end.clone()).max();
                rows.truncate(1);
            }
            doubt.rows = Some(rows);
            doubt.orders = orders;
        }
    }

    /// Starts to rewrite the closed copy if the loss of its doubtful rows is accepted. Returns whether it has.
    pub(super) fn start_rewrite(&mut self, now: Now, out: &mut Output) -> bool {
        let Some(config) = &self.config else {
            return false;
        };
        let group = &config.group;
        let is_survivor =
            group.is_forced() && group.founders == [config.me] && group.may_found(config.me);
        let doubt = self
            .doubt
            .take_if(|one| is_survivor && one.generation < group.generation);
        let doubt = doubt.filter(|one| Some(one.slot) == self.copy.slot());
        let Some((from, rows)) = doubt.and_then(|one| Some((one.slot, one.rows?))) else {
            return false;
        };
        let store = &self.host.store;
        let record = Box::new(first_record(store.allocate(), group, config.me));
        let rewrite = Rewrite::new(
            store.clone(),
            record.slot,
            rows,
            self.host.settings.chunk_len(),
        );
        let latest = now.wall.saturating_add(now.uncertainty_ms);
        self.rewriting = Some(from);
        out.jobs
            .push(Job::load(record.slot.get(), move || Done::Rewritten {
                record,
                result: rewrite.run(from, latest),
            }));
        true
    }

    /// Activates the rewritten copy. After a failure the old copy founds the generation, and reports its
    /// rows again.
    pub(in crate::group) fn on_rewritten(&mut self, record: CopyRecord, result: Result<(), Error>) {
        let from = self.rewriting.take();
        match result {
            Ok(()) if self.is_current(&record) && from == self.copy.slot() => {
                tracing::warn!(group = %self.id, "the shard continues without its unreadable rows");
                self.copy = Copy::Starting(Box::new(Start::activate(record, from)));
                return;
            }
            Ok(()) => {}
            Err(error) => tracing::error!(
                group = %self.id, %error,
                "cannot copy the readable rows of the shard, so nothing was deleted; run `ringwood cluster accept-loss` again, or restore the namespace"
            ),
        }
        self.garbage.push(record.slot);
    }
}
