//! The log entries and messages with which a shard's leader takes part in a split (see `shard::split`).
//!
//! The leader of the *parent*, the shard that splits, drives the copy of its rows and then logs the *seal*,
//! which stops requests for its keys. The leader of each new shard, a *child*, logs the chunks of rows that
//! it receives (*imports*), and confirms each once it is committed.
//!
//! The metadata group decides the outcome, and `review_split` follows the node's view of that decision. A
//! shard is *closed* while it must not serve its keys. A child opens after a finish, and a parent opens again
//! after an abort. Both log the outcome before they accept a write.

use std::mem;
use std::time::Duration;

use bytes::Bytes;
use ringwood_control::topology::AbortReason;
use ringwood_lsm::ReadTier;
use ringwood_wire::Encoded;

use super::Server;
use crate::commit::{Host, Message, Receipt, Release, Vote};
use crate::format::{Effects, Origin, Seal, Stage, Table};
use crate::injected_bugs::{Plant, invariant, is_planted};
use crate::model::{Condition, Error, Operation, Revision, ShardId, Transaction};
use crate::shard::deletions::Deletions;
use crate::shard::interface::{Barrier, Output};
use crate::shard::job::Job;
use crate::shard::pacing::Pacing;
use crate::shard::split::{self, Division, Handover, Report, Role, SplitSettings};
use crate::shard::state::Through;
use crate::shard::timers::Timers;

/// The resolution of the timers of a running handover.
const REVIEW_INTERVAL: Duration = Duration::from_millis(20);
/// A report is repeated at this interval until the view shows its result.
const REPORT_INTERVAL: Duration = Duration::from_millis(500);

impl Server<'_> {
    /// Performs the actions that are due, and returns a report for the metadata group.
    pub(in crate::shard) fn review_split(&mut self, settings: SplitSettings) -> Option<Report> {
        let (now, standing) = (self.turn.context.now.monotonic, self.standing);
        self.follow_view();
        self.review_past();
        let report = match &standing.role {
            Role::Splitting(division) => self.hand_over(division, settings),
            // A deposed leader may lack the seal, and the decisions before it.
            Role::Retired { sealed } if self.turn.state.applied() < *sealed => None,
            Role::Retired { .. } if self.may_be_removed(settings) => Some(Report::Remove),
            Role::Retired { .. } => {
                self.release_rows(settings);
                None
            }
            Role::Merging { child } => self.merge_into(*child),
            Role::Filling => self.announce_child(),
            Role::Serving => None,
        };
        let split = &mut self.turn.tenure.split;
        let is_running = report.is_none_or(|one| one.ends().is_none());
        let is_splitting = is_running && matches!(standing.role, Role::Splitting(_));
        let is_merging = is_running && matches!(standing.role, Role::Merging { .. });
        split.handover.take_if(|_| !is_splitting);
        split.merger.take_if(|_| !is_merging);
        split.review_at = match is_splitting || is_merging {
            true => Some(now.after(REVIEW_INTERVAL)),
            false => (split.is_closed || report.is_some()).then(|| now.after(REPORT_INTERVAL)),
        };
        let report =
            report.filter(|&new| split.report.is_none_or(|(old, at)| old != new || at <= now))?;
        split.report = Some((report, now.after(REPORT_INTERVAL)));
        Some(report)
    }

    /// Handles a message from the leader of another shard.
    pub(in crate::shard) fn deliver(&mut self, message: Message) {
        let (now, split) = (self.turn.context.now, &mut self.turn.tenure.split);
        let refuses_prepares = split.refuses_prepares();
        match (message, &mut split.handover, &mut self.committer) {
            (Message::Imported { from, receipt }, Some(handover), _) => {
                handover.on_imported(now.monotonic, from, receipt);
            }
            (Message::LoadRefused { from, pass }, Some(handover), _) => {
                handover.on_load_refused(from, pass)
            }
            (Message::Prepare { attempt, .. }, ..) if refuses_prepares => {
                let vote = match self.standing.role {
                    // The caller repeats the request, and the coordinator plans it again.
                    Role::Retired { .. } => Vote::Refused {
                        error: Error::NotLeader,
                    },
                    _ => Vote::Conflict,
                };
                let from = self.turn.shard;
                self.turn.send(
                    attempt.home,
                    Message::Vote {
                        attempt,
                        from,
                        vote,
                    },
                    Release::Now,
                );
            }
            (message, _, Some(committer)) => committer.receive(now, &mut self.turn, message),
            (_, _, None) => {}
        }
    }

    /// Logs an import if it is the next one, and confirms it. A malformed import is ignored.
    pub(in crate::shard) fn import(&mut self, origin: &[u8], effects: &[u8], replicated: Revision) {
        let (Ok(new), Ok(effects)) = (Origin::decode(origin), Effects::decode(effects)) else {
            return;
        };
        let (from, parent, pass, number) = (self.turn.shard, new.parent, new.pass, new.number);
        let old = self.turn.tenure.split.rows.origin.as_ref();
        if old != Some(&new) {
            if !new.follows(old) {
                return;
            }
            if self.turn.context.is_disk_full {
                return self.turn.send(
                    parent,
                    Message::Imported {
                        from,
                        receipt: None,
                    },
                    Release::Now,
                );
            }
            self.append_import(new, effects);
        }
        let revision = self.turn.context.last_index;
        let receipt = Some(Receipt {
            pass,
            number,
            revision,
            replicated,
        });
        self.turn.send(
            parent,
            Message::Imported { from, receipt },
            Release::Committed,
        );
    }

    /// Returns the error for a transaction that was planned with other shards than this leader knows.
    pub(super) fn misrouted(&self, transaction: &Transaction) -> Option<Error> {
        let sharding = self.turn.sharding;
        let programs = || {
            transaction
                .operations()
                .filter_map(|one| match one {
                    Operation::Run { program } => Some(program.shard),
                    _ => None,
                })
                .filter(|&shard| shard != self.turn.shard)
        };
        // `Moved` would deny an earlier attempt, whose record the release may have deleted. After this
        // error, the caller turns to the children only if it has made no such attempt.
        if self.turn.tenure.split.rows.is_released() {
            return Some(Error::NotLeader);
        }
        // Of the closed shards, only a retired one accepts transactions.
        if self.turn.tenure.split.is_closed
            || programs().any(|shard| sharding.successors(shard).is_some())
        {
            return Some(Error::Moved);
        }
        programs()
            .chain(token_shards(transaction))
            .any(|shard| !sharding.knows(shard))
            .then_some(Error::NotLeader)
    }

    fn append_import(&mut self, origin: Origin, mut effects: Effects) {
        // The first import of a new pass (a restart of the copy) deletes the rows of the earlier pass.
        if origin.number == 0 && self.turn.tenure.split.rows.origin.is_some() {
            let usage = self
                .turn
                .state
                .view(Through::Proposed, ReadTier::Memory)
                .usage;
            self.turn.tenure.timers = Timers::default();
            effects = split::discard_imports(usage);
        }
        split::adopt_checkpoints(&mut effects, origin.through, self.turn.context.last_index);
        self.turn.tenure.timers.past.observe_import(&effects);
        self.append_origin(origin, effects);
        // The child opens only after this empty entry. A replica applies it only once the engine has stored
        // the range deletes of all imports, so no read sees deleted elements (see
        // `Shard::must_be_written`).
        if self.turn.tenure.split.rows.stage() == Some(Stage::Filled) {
            self.turn.append(Effects::default(), false);
        }
    }

    fn append_origin(&mut self, origin: Origin, mut effects: Effects) {
        // An activation must succeed on a full disk.
        let grows = !effects.is_empty() && origin.stage != Stage::Active;
        effects.put_row(Table::Split, Origin::KEY.into(), origin.to_row());
        self.turn.append(effects, grows);
        self.turn.tenure.split.rows.origin = Some(origin);
    }

    /// Opens or closes the shard, and logs the outcome of a split before any write that depends on it.
    fn follow_view(&mut self) {
        let (now, applied) = (self.turn.context.now, self.turn.state.applied());
        let rows = &mut self.turn.tenure.split.rows;
        let is_late =
            |seal: &Seal| is_planted(Plant::UnsealOnTimeout) && now.wall > seal.time + 100;
        if !self
            .standing
            .is_open(rows.seal.as_ref().filter(|seal| !is_late(seal)), applied)
        {
            return self.close();
        }
        if rows.seal.take().is_some() {
            let mut effects = Effects::default();
            effects.delete_row(Table::Split, Seal::KEY.into());
            self.turn.append(effects, false);
        }
        if let Some(origin) = self.inactive_origin() {
            // The child does not know which keys its parent has deleted.
            self.turn.state.deletions = Deletions::new(applied, self.turn.sharding);
            let mut effects = Effects::default();
            let past = &mut self.turn.tenure.timers.past;
            // INVARIANT split-7: the child of a merge takes the higher fence of its parents. Otherwise it
            // could accept the manifest of an upload whose chunks have been reclaimed.
            if let Some(merge) = self.turn.sharding.merge_of(self.turn.shard) {
                effects.put_row(Table::Fence, Bytes::new(), merge.fence.to_vec().into());
                past.start(&self.turn.context, merge.fence, &mut effects);
            } else {
                past.inherit(
                    &self.turn.context,
                    origin.stage == Stage::Filled,
                    &mut effects,
                );
            }
            self.append_origin(
                Origin {
                    stage: Stage::Active,
                    ..origin
                },
                effects,
            );
        }
        if mem::take(&mut self.turn.tenure.split.is_closed) {
            self.turn
                .tenure
                .timers
                .resume(now, self.turn.context.last_index);
        }
    }

    /// Returns the origin of a child that has not logged its activation.
    fn inactive_origin(&self) -> Option<Origin> {
        let (sharding, shard) = (self.turn.sharding, self.turn.shard);
        match &self.turn.tenure.split.rows.origin {
            Some(origin) => (origin.stage != Stage::Active).then(|| origin.clone()),
            // The child is empty after a merge or an accepted loss.
            None => Some(Origin::new(
                match sharding.merge_of(shard) {
                    Some(merge) => ShardId::new(merge.parents[0]),
                    None => sharding.parent(shard)?,
                },
                sharding.span(shard)?.into_owned(),
                Revision::NONE,
            )),
        }
    }

    /// Refuses all work that has not taken effect. Its callers try again, as after a change of the leader.
    fn close(&mut self) {
        let tenure = &mut *self.turn.tenure;
        if mem::replace(&mut tenure.split.is_closed, true) {
            return;
        }
        if tenure.staging.is_none() {
            tenure.pacing = Pacing::default();
        }
        let queues = mem::take(&mut tenure.queues);
        for id in self.tasks.clear().chain(queues.requests()) {
            self.turn.respond(id, Err(Error::NotLeader), Barrier::None);
        }
        if let Some(committer) = &mut self.committer
            && !is_planted(Plant::DecideAfterSeal)
        {
            committer.abort_undecided(&mut self.turn);
        }
    }

    /// Starts or continues the handover, unless its result is known.
    fn hand_over(&mut self, division: &Division, settings: SplitSettings) -> Option<Report> {
        let (now, children) = (self.turn.context.now.monotonic, division.children);
        let split = &mut self.turn.tenure.split;
        if let Some(report) = split.final_report(children) {
            return Some(report);
        }
        let mut handover = match split.handover.take() {
            Some(one) if one.children == children && !one.needs_new_pass() => one,
            // A new pass would keep the shard sealed for the whole copy.
            _ if split.rows.seal.is_some() => {
                return Some(Report::Abort {
                    children,
                    reason: AbortReason::LeaderChanged,
                });
            }
            _ if split.is_closed => return None,
            earlier => {
                let is_first = !std::mem::replace(&mut split.has_begun_pass, true);
                if earlier.is_some_and(|one| one.is_load_refused) {
                    // A pass is named by the leader's last revision, and a child follows only a higher one.
                    self.turn.append(Effects::default(), false);
                }
                let len = self.turn.state.usage().bytes.unsigned_abs();
                let loads_keys = is_first && len >= settings.load_len_min;
                Box::new(Handover::new(
                    now,
                    self.turn.shard,
                    division,
                    self.turn.context.last_index,
                    settings.chunk_len,
                    loads_keys,
                ))
            }
        };
        if self.turn.context.is_disk_full {
            handover.fail(AbortReason::DiskFull);
        }
        // INVARIANT split-3: a prepared transaction or a staged write would still change rows after the
        // seal, and the children would miss those changes.
        if handover.prepare_seal(now, division.confirmations)
            && self.turn.tenure.staging.is_none()
            && (self.is_unlocked() || is_planted(Plant::SealIgnoresPrepared))
        {
            if !is_planted(Plant::FinishWithoutSeal) {
                self.seal(children);
            }
            handover.on_sealed(now, self.turn.context.last_index);
        }
        self.feed_children(&mut handover);
        self.turn.tenure.split.handover.insert(handover).report(now)
    }

    /// Starts the next step of the copy, and sends the imports that are due.
    fn feed_children(&mut self, handover: &mut Handover) {
        let now = self.turn.context.now.monotonic;
        // A partly published write can have elements without their head.
        let ticket = self.tasks.new_ticket();
        if !self.turn.tenure.is_publishing()
            && let Some(step) = handover.next_step(now, ticket, self.turn.context.last_index)
        {
            let view = self.turn.state.view(Through::Proposed, ReadTier::Disk);
            let state = view.freeze_whole(self.turn.state.store().db.snapshot());
            self.turn
                .out
                .push(Output::Run(Job::copy(ticket, state, step)));
        }
        while let Some((to, message, revision)) = handover.poll_import(now) {
            // INVARIANT split-2: the rows may come from uncommitted entries. Hold the import until they are
            // committed, or a child could keep a write that the parent loses in an election.
            let barrier = match is_planted(Plant::ImportUncommitted) {
                true => Barrier::None,
                false => Barrier::Observed(revision),
            };
            self.turn.out.push(Output::Send {
                to,
                message,
                barrier,
            });
        }
    }

    pub(super) fn seal(&mut self, children: (ShardId, ShardId)) {
        invariant!(
            self.turn.tenure.prepared.is_empty() && self.turn.tenure.staging.is_none(),
            "split-3: a parent seals without prepared transactions and staged writes"
        );
        self.close();
        let context = &self.turn.context;
        let seal = Seal {
            children,
            revision: context.last_index.next(),
            time: context.now.wall,
        };
        let mut effects = Effects::default();
        effects.put_row(Table::Split, Bytes::from_static(Seal::KEY), seal.to_row());
        self.turn.append(effects, false);
        self.turn.tenure.split.rows.seal = Some(seal);
    }

    /// Takes the next step towards deleting the rows of a retired shard, if that is due.
    fn release_rows(&mut self, settings: SplitSettings) {
        invariant!(
            self.turn.tenure.split.is_closed,
            "split-8: a shard that serves keys never releases its rows"
        );
        let (context, state) = (&self.turn.context, &mut self.turn.tenure.split);
        let view = self.turn.state.view(Through::Proposed, ReadTier::Disk);
        let Some(seal) = state.rows.seal else {
            return;
        };
        let age = Duration::from_millis(context.now.wall.saturating_sub(seal.time));
        // A merged parent has no keys, and neither has a released one.
        if age < settings.release_after || view.usage.keys == 0 {
            return;
        }
        match state.release.take(context.entry_len_max) {
            Some(search) if search.has_chunks() && context.is_disk_full => {
                state.release = split::Release::Paused(search);
            }
            Some(search) if search.is_done => {
                state.rows.seal = Some(seal.released());
                let effects = search.into_effects(seal, view.usage);
                self.turn.append(effects, false);
            }
            Some(search) => {
                let ticket = self.tasks.new_ticket();
                state.release = split::Release::Reading(ticket);
                let rows = view.freeze_whole(self.turn.state.store().db.snapshot());
                self.turn
                    .out
                    .push(Output::Run(Job::search(ticket, rows, search)));
            }
            None => {}
        }
    }

    /// INVARIANT split-6: returns whether a retired shard has passed its retention time and holds no
    /// decisions.
    ///
    /// Other shards may still ask for the decision on a cross-shard transaction. A removed shard counts as
    /// having aborted it. `Shard::review_split` checks the pins.
    fn may_be_removed(&self, settings: SplitSettings) -> bool {
        let (tenure, now) = (&self.turn.tenure, self.turn.context.now.wall);
        let age = |seal: Seal| Duration::from_millis(now.saturating_sub(seal.time));
        let has_decisions = self
            .committer
            .as_ref()
            .is_none_or(|one| one.has_decisions());
        tenure
            .split
            .rows
            .seal
            .is_none_or(|seal| age(seal) >= settings.retention)
            && (!has_decisions || is_planted(Plant::RetireWithDecisions))
    }
}

/// Returns the shards that the range tokens of `transaction` describe.
pub(super) fn token_shards(transaction: &Transaction) -> impl Iterator<Item = ShardId> {
    transaction.conditions.iter().filter_map(|one| match one {
        Condition::Range { shard, .. } => Some(*shard),
        Condition::Key { .. } => None,
    })
}
