//! Connects a shard's part in a split to its replica. `shard::split` describes the protocol.
//!
//! This module passes changes of the topology to the shard, and proposes the shard's reports to the
//! metadata group, which decides the outcome. On the leader of a new shard, it accepts the
//! *imports*: the chunks of rows that the splitting shard (the *parent*) sends.

use bytes::Bytes;
use ringwood_wire::Encoded;

use super::{Replica, Turn};
use crate::format::Origin;
use crate::injected_bugs::{Plant, is_planted};
use crate::log;
use crate::model::{LoadStep, Revision};
use crate::shard::{Role, Shard, SplitSettings};

impl Replica {
    /// Adopts a new description of the group.
    pub(in super::super) fn configure(&mut self, turn: &mut Turn<'_>) {
        self.wake(turn);
        let (shard, config) = (&mut self.storage.shard, turn.config);
        let was_splitting = matches!(shard.standing().role, Role::Splitting(_));
        shard.configure(&config.sharding);
        if was_splitting && self.leadership.is_some() {
            log_outcome(shard, turn);
        }
        // The direct reader has the old table of shards.
        self.offer = None;
        if matches!(shard.standing().role, Role::Retired { .. }) {
            self.watchers.redirect(true, &mut turn.out.responses);
        }
        self.review_split(turn);
    }

    /// Lets the leader's shard continue its split, and proposes its report.
    #[cold]
    pub(super) fn review_split(&mut self, turn: &mut Turn<'_>) {
        if !self.is_serving() {
            return;
        }
        // A sole member must log its first entries for the watches that arrive from its parent.
        if !self.storage.shard.is_open() {
            self.watched_at = Some(turn.time());
        }
        let settings = &self.host.settings;
        let settings = SplitSettings {
            chunk_len: settings
                .message_len_max
                .min(settings.entry_len_max)
                .div_ceil(2),
            load_len_min: settings.load_len_min,
            retention: settings.retire_after.max(turn.config.history),
            release_after: settings.retire_after,
        };
        let report = self.call_shard(turn, None, |shard, context, out| {
            shard.review_split(context, settings, out)
        });
        turn.out
            .reports
            .extend(report.map(|one| one.into_command(turn.config.group.id)));
    }

    /// Passes an import to the shard. The parent repeats one that a busy leader drops.
    #[cold]
    pub(super) fn import(
        &mut self,
        origin: &[u8],
        effects: Bytes,
        step: Option<LoadStep>,
        turn: &mut Turn<'_>,
    ) {
        if !self.accepts_writes(turn.time()) {
            return;
        }
        if let Ok(next) = Origin::decode(origin)
            && self.storage.shard.expects_import(&next)
        {
            match step {
                Some(step) => return self.import_load(next, effects, step, turn.time()),
                None => self.cancel_import_load(turn),
            }
        }
        self.log_import(origin, &effects, turn);
    }

    pub(super) fn log_import(&mut self, origin: &[u8], effects: &[u8], turn: &mut Turn<'_>) {
        let replicated = self.replicated(turn);
        self.call_shard(turn, None, |shard, context, out| {
            shard.import(context, origin, effects, replicated, out)
        });
    }

    /// Returns the revision at which a poll for the events after `after` starts, and whether it may wait.
    pub(super) fn bounds_of_poll(&self, after: Revision) -> (Revision, bool) {
        let standing = self.storage.shard.standing();
        let start = match after <= standing.filled && is_planted(Plant::ImportEmitsEvents) {
            true => after.min(log::revision(self.record().floor.index)),
            // A recovery can reuse the id of a child. The history of its earlier generation is gone.
            false if after.generation() < standing.filled.generation() => after,
            // INVARIANT split-5: the entries up to `filled` are imports. A watch must skip them, because the
            // parent has already reported those changes.
            false => after.max(standing.filled),
        };
        (start, !matches!(standing.role, Role::Retired { .. }))
    }

    /// Returns the last entry that all responsive members and all replicas in other regions have.
    fn replicated(&self, turn: &Turn<'_>) -> Revision {
        let remote = turn.config.group.learners.iter().map(|&learner| {
            let follower = self.raft.followers().find(|one| one.id.host() == learner);
            follower.map_or(Revision::NONE, |one| log::revision(one.matched))
        });
        let responsive = self.slowest_follower().unwrap_or(self.hard_state().commit);
        remote.fold(log::revision(responsive), Revision::min)
    }
}

/// Logs the end of the split of `shard`, if the view shows one.
fn log_outcome(shard: &Shard, turn: &Turn<'_>) {
    let (group, table) = (turn.config.group.id, turn.config.sharding.table());
    let sealed_ms = shard
        .split_rows()
        .seal
        .map_or(0, |seal| turn.now.wall.saturating_sub(seal.time));
    if matches!(shard.standing().role, Role::Retired { .. }) {
        tracing::info!(%group, sealed_ms, "the shard has split");
    } else if let Some(reason) = table.and_then(|table| table.get(group.shard)?.aborted) {
        tracing::warn!(%group, sealed_ms, %reason, "the split was aborted; the shard keeps its data");
    }
}
