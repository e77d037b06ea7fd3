//! [`Handover`]: the state of one split on the leader of the shard that splits (the *parent*).
//!
//! The parent accepts writes while it copies its rows to two new shards, the *children*. It must stop serving
//! to send the last changes, and this pause should be short. The leader therefore *seals* the shard, which
//! stops requests, only when the split is likely to finish at once:
//!
//! 1. `Copying`: the leader sends chunks of rows (*imports*), and the children confirm each with a *receipt*.
//!    If they fall behind, the leader slows the parent's writes.
//! 2. `Confirming`: the children have the copy. The leader has the metadata group raise a counter, which
//!    shows that this group is available to finish the split.
//! 3. `Draining`: the leader refuses to prepare transactions across shards, and waits for the prepared ones.
//!    If it cannot seal in time, it returns to `Copying`.
//! 4. `Sealed`: the leader sends the last changes. Once both children have them (they are *filled*), it asks
//!    the metadata group to finish the split.
//!
//! The leader asks for an abort instead if a step fails or stalls, or if too many changes are unsent.
//!
//! A `Handover` runs one *pass*, an attempt to copy all rows from the start. Before the seal, a new pass
//! begins after an election, after an entry has deleted all keys, or if a child refuses a bulk load of the
//! keys.

use std::mem;
use std::time::Duration;

use ringwood_control::topology::AbortReason;
use ringwood_protocol::Time;

use super::copier::{Changed, Copier, Step};
use super::import_queue::ImportQueue;
use super::standing::{Division, Report};
use crate::commit::{Message, Receipt};
use crate::format::{Effects, Origin, Stage};
use crate::injected_bugs::{Plant, is_planted};
use crate::model::{Revision, ShardId};

/// A complete copy takes a step at least this often, which shows that the children still respond.
const IDLE_STEP: Duration = Duration::from_millis(100);
/// The split is aborted if a child confirms nothing, or a complete copy is not sealed, for this long.
const STALL_MAX: Duration = Duration::from_secs(60);
/// The split is aborted if the children are not filled this long after the seal.
const SEALED_MAX: Duration = Duration::from_secs(3);
/// The parent seals only this soon after responses of the metadata group and of both children.
const CONTACT_AGE_MAX: Duration = Duration::from_secs(1);
/// The pause after a failed attempt to seal. Transactions across shards proceed meanwhile.
const SEAL_RETRY: Duration = Duration::from_secs(2);
/// Beyond this many chunks of backlog, the parent slows its writes and does not seal.
const BACKLOG_MAX: usize = 4;
/// Each receipt then admits writes of a chunk's size divided by this.
const WRITE_SHARE: usize = 8;
/// Writes wait at most this long for a receipt, so a failed child does not stop its parent.
const THROTTLE_MAX: Duration = Duration::from_millis(100);
/// The split is aborted if the changes since the latest step exceed this many bytes.
const CHANGED_LEN_MAX: usize = 128 << 20;

#[derive(Debug)]
pub(in crate::shard) struct Handover {
    pub(in crate::shard) children: (ShardId, ShardId),
    chunk_len: usize,
    queues: [ImportQueue; 2],
    changed: Changed,
    /// The size of the changes since the latest receipt, in bytes.
    admitted_len: usize,
    /// `None` while a step runs, and after the last one.
    copier: Option<Copier>,
    /// The ticket and the revision of the running step.
    running: Option<(u64, Revision)>,
    stepped_at: Time,
    /// When the copy first became complete.
    copied_at: Option<Time>,
    phase: Phase,
    pub(in crate::shard) is_load_refused: bool,
    failure: Option<AbortReason>,
}

#[derive(Clone, Copy, Debug)]
enum Phase {
    /// No attempt to seal starts before this time.
    Copying(Time),
    /// The leader waits for the split's count of confirmations to exceed this one.
    Confirming(u64),
    /// Until this time, the leader refuses prepares and waits for the prepared transactions.
    Draining(Time),
    Sealed {
        revision: Revision,
        at: Time,
    },
}

impl Handover {
    /// Starts a pass. `pass` is the revision of the leader's last entry. Once that entry is committed, the
    /// revision exceeds those of all earlier passes, so a child can tell which pass is the newest.
    pub(in crate::shard) fn new(
        now: Time,
        parent: ShardId,
        division: &Division,
        pass: Revision,
        chunk_len: usize,
        loads_keys: bool,
    ) -> Self {
        let (lower, upper) = division.children;
        let queue = |child, side: usize| {
            let span = division.spans[side].clone();
            ImportQueue::new(now, child, Origin::new(parent, span, pass))
        };
        Self {
            children: division.children,
            chunk_len,
            queues: [queue(lower, 0), queue(upper, 1)],
            changed: Changed::default(),
            admitted_len: 0,
            copier: Some(Copier::new(division.clone(), loads_keys)),
            running: None,
            stepped_at: now,
            copied_at: None,
            phase: Phase::Copying(now),
            is_load_refused: false,
            failure: None,
        }
    }

    /// Notes an entry that the leader appends.
    #[cold]
    pub(in crate::shard) fn observe(&mut self, effects: &Effects) {
        let before = self.changed.len;
        self.changed.add(effects);
        self.admitted_len += self.changed.len - before;
    }

    pub(in crate::shard) const fn needs_new_pass(&self) -> bool {
        self.changed.is_cleared || self.is_load_refused
    }

    pub(in crate::shard) const fn is_draining(&self) -> bool {
        matches!(self.phase, Phase::Draining(_))
    }

    /// Returns whether new writes must wait, so that the children can catch up.
    #[cold]
    pub(in crate::shard) fn delays_writes(&self, now: Time) -> bool {
        let is_working = |queue: &ImportQueue| {
            queue.backlog() == 0 || now.since(queue.confirmed_at) < THROTTLE_MAX
        };
        self.backlog() > BACKLOG_MAX
            && self.admitted_len > self.chunk_len / WRITE_SHARE
            && self.queues.iter().all(is_working)
            && self.silence(now) < CONTACT_AGE_MAX
    }

    /// Advances the preparations for the seal. Returns whether the leader should seal as soon as it has
    /// no unfinished writes. `confirmations` is the count in the current view.
    pub(in crate::shard) fn prepare_seal(&mut self, now: Time, confirmations: u64) -> bool {
        let is_ready = self.queues.iter().all(|queue| queue.is_replicated)
            && self.silence(now) < CONTACT_AGE_MAX;
        self.phase = match self.phase {
            Phase::Copying(from) if is_ready && from <= now => Phase::Confirming(confirmations),
            Phase::Confirming(seen) if seen < confirmations => {
                Phase::Draining(now.after(CONTACT_AGE_MAX))
            }
            Phase::Draining(until) if until <= now => Phase::Copying(now.after(SEAL_RETRY)),
            unchanged => unchanged,
        };
        is_ready
            && self.is_draining()
            && self.backlog() <= BACKLOG_MAX
            && self.copier.as_ref().is_some_and(Copier::is_complete)
    }

    pub(in crate::shard) fn on_sealed(&mut self, at: Time, revision: Revision) {
        self.phase = Phase::Sealed { revision, at };
        if is_planted(Plant::FinishBeforeTail) {
            self.changed = Changed::default();
        }
    }

    /// Returns the next step, if one is due. It must run on the leader's state at `revision`.
    pub(in crate::shard) fn next_step(
        &mut self,
        now: Time,
        ticket: u64,
        revision: Revision,
    ) -> Option<Step> {
        let backlog = self.queues[0].backlog().max(self.queues[1].backlog());
        // A busy parent allows no rest, because its changes would accumulate.
        let is_busy = self.changed.len >= self.chunk_len;
        let needs_rest = self
            .queues
            .iter()
            .any(|queue| queue.congestion.needs_rest(now));
        let is_due = match self.copier.as_ref()?.is_complete() {
            false if needs_rest && !is_busy => false,
            // The next chunk is read while the previous one is in flight.
            false => backlog <= 1,
            true if matches!(self.phase, Phase::Sealed { .. }) => true,
            true => {
                backlog == 0
                    && (self.changed.len >= self.chunk_len / WRITE_SHARE
                        || now.since(self.stepped_at) >= IDLE_STEP)
            }
        };
        let copier = self.copier.take_if(|_| is_due)?;
        (self.running, self.stepped_at) = (Some((ticket, revision)), now);
        Some(copier.step(mem::take(&mut self.changed), self.chunk_len))
    }

    pub(in crate::shard) fn on_step(&mut self, now: Time, ticket: u64, step: Step) {
        let Some((_, through)) = self.running.take_if(|(running, _)| *running == ticket) else {
            return;
        };
        if let Some(reason) = step.failure {
            return self.fail(reason);
        }
        let stage = match self.phase {
            _ if !step.copier.is_complete() => Stage::Copying,
            Phase::Sealed { revision, .. } if revision <= through => Stage::Filled,
            _ => Stage::Copied,
        };
        if stage == Stage::Copied {
            self.copied_at.get_or_insert(now);
        }
        for (queue, chunks) in self.queues.iter_mut().zip(step.chunks) {
            queue.extend(chunks, through, stage);
        }
        self.copier = (stage != Stage::Filled).then_some(step.copier);
    }

    /// Handles the response of the child `from`. A child without disk space sends no receipt.
    pub(in crate::shard) fn on_imported(
        &mut self,
        now: Time,
        from: ShardId,
        receipt: Option<Receipt>,
    ) {
        let Some(queue) = self.queues.iter_mut().find(|queue| queue.child == from) else {
            return;
        };
        match receipt.map(|receipt| queue.confirm(now, &receipt)) {
            Some(true) => self.admitted_len = 0,
            Some(false) => {}
            None => self.fail(AbortReason::DiskFull),
        }
    }

    /// Makes the copy start again through the logs, unless the refusal is out of date.
    pub(in crate::shard) fn on_load_refused(&mut self, from: ShardId, pass: Revision) {
        self.is_load_refused |= self
            .queues
            .iter()
            .any(|queue| queue.child == from && queue.is_loading(pass));
    }

    pub(in crate::shard) fn fail(&mut self, reason: AbortReason) {
        self.failure.get_or_insert(reason);
    }

    /// Returns the next import to send: the child, the message, and the revision of its rows.
    pub(in crate::shard) fn poll_import(
        &mut self,
        now: Time,
    ) -> Option<(ShardId, Message, Revision)> {
        self.queues.iter_mut().find_map(|queue| queue.poll(now))
    }

    /// Returns the report that the metadata group should get now.
    pub(in crate::shard) fn report(&self, now: Time) -> Option<Report> {
        let children = self.children;
        let abort = |reason| Some(Report::Abort { children, reason });
        let unsealed_for = self.copied_at.map_or(Duration::ZERO, |at| now.since(at));
        match (self.phase, self.queues[0].filled.zip(self.queues[1].filled)) {
            (Phase::Sealed { revision, .. }, Some(filled)) => Some(Report::Finish {
                children,
                sealed: revision,
                filled: filled.into(),
            }),
            _ if self.failure.is_some() => self.failure.and_then(abort),
            (Phase::Sealed { at, .. }, None) if now.since(at) < SEALED_MAX => None,
            (Phase::Sealed { .. }, None) => abort(AbortReason::Stalled),
            _ if self.silence(now).max(unsealed_for) >= STALL_MAX => abort(AbortReason::Stalled),
            _ if self.changed.len > CHANGED_LEN_MAX => abort(AbortReason::TooBusy),
            (Phase::Confirming(seen), _) => Some(Report::Confirm { children, seen }),
            (Phase::Copying(_) | Phase::Draining(_), _) => None,
        }
    }

    /// Returns the number of chunks by which the slower child is behind.
    fn backlog(&self) -> usize {
        self.queues[0].backlog().max(self.queues[1].backlog()) + self.changed.len / self.chunk_len
    }

    /// Returns the longest time for which a child has confirmed nothing.
    fn silence(&self, now: Time) -> Duration {
        now.since(self.queues[0].confirmed_at.min(self.queues[1].confirmed_at))
    }
}
