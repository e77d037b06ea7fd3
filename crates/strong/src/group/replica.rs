//! An open copy of a shard: performs the effects of Raft, and applies committed entries.
//!
//! `storage` holds the log and the shard, and decides what each batch contains. `serve` routes
//! requests, `peers` handles the messages of other members, `leadership` has the duties of a leader,
//! `space` its rules for full disks, and `bulk_link` chooses the link for its appends. `split` connects
//! a split to the topology, and `inspect` describes the copy. `load` writes keys in bulk, outside the log.
//! `healing` replaces a damaged copy, and `comparison` finds one that differs from the others. `assembly`
//! builds a snapshot from the rows that several damaged copies supply through `lending`. `changes` reads the
//! log for backups. `renewal` ends a generation without a loss.

mod assembly;
mod bulk_link;
mod changes;
mod comparison;
mod healing;
mod inspect;
mod leadership;
mod lending;
mod load;
mod peers;
mod present;
mod renewal;
mod serve;
mod space;
mod split;
mod storage;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ringwood_env::UnixMillis;
use ringwood_lsm::{Batch, Durability};
use ringwood_protocol::Time;
use ringwood_protocol::raft::{
    Effect, HardState, Index, Input, Outcome, RaftNode, Role, Snapshot, Stored,
};
use ringwood_types::NodeId;

use super::barriers::Barriers;
use super::direct::Offer;
use super::interface::{Config, Host, Output};
use super::job::{Done, Job, JobResult};
use super::lag::Lag;
use super::reads::Reads;
use super::replay::open_shard;
use super::rest::RaftClock;
use super::watchers::Watchers;
use super::{earliest, mix};
use crate::format::Stage;
use crate::injected_bugs::{Plant, is_planted};
use crate::load::Receiver;
use crate::log::{self, CopyRecord, Durable, Member, Position, Retention};
use crate::model::{Error, Now};
use crate::shard;

use leadership::{Leadership, Preload};
use present::PresentRequests;
use storage::{Logging, Storage};

/// The preferred leader of a new group campaigns after this time, which lets the other founders
/// store their copies.
const FIRST_ELECTION_DELAY: Duration = Duration::from_millis(30);
/// Failed elections lengthen the election timeout by at most this many times its minimum.
const BACKOFF_MAX: u32 = 6;
/// A sole member without history keeps logging for this long after a watch has polled it.
const WATCH_LINGER: Duration = Duration::from_secs(10);

/// The circumstances of one call, and the place for its results.
#[derive(Debug)]
pub(super) struct Turn<'a> {
    pub(super) now: Now,
    pub(super) config: &'a Config,
    pub(super) lost: &'a BTreeSet<NodeId>,
    pub(super) is_quota_reached: bool,
    pub(super) epoch: ringwood_types::Epoch,
    pub(super) out: &'a mut Output,
}

impl Turn<'_> {
    const fn time(&self) -> Time {
        self.now.monotonic
    }
}

/// A copy that takes part in its group.
#[derive(Debug)]
pub(super) struct Replica {
    host: Arc<Host>,
    /// Distinguishes this opening of the copy from all others.
    token: u64,
    raft: RaftNode<Member>,
    clock: RaftClock,
    storage: Storage,
    /// Raft's log in memory starts after this index.
    evicted: Index,

    leadership: Option<Leadership>,
    /// Raft's time at the last message of the leader, or `None` if the leader's node is lost.
    leader_heard: Option<Time>,
    /// The bytes of new data that this follower has accepted although its disk is full.
    accepted_when_full: usize,
    lag: Lag,

    barriers: Barriers,
    reads: Reads,
    watchers: Watchers,
    present_requests: PresentRequests,
    watched_at: Option<Time>,
    offer: Option<Offer>,
    /// A buffer for the outputs of the shard.
    outputs: Vec<shard::Output>,

    elections_won: u64,
    requests: u64,
    snapshots_started: u64,
    /// Whether the slot has unreadable rows, or the copy is outvoted.
    is_damaged: bool,
    /// Whether the copy has won an election, and could not read the rows that a leader needs.
    has_failed_to_lead: bool,
    hold: Option<Box<lending::Hold>>,
    comparison: Option<Box<comparison::Comparison>>,
    /// This member's part in a load, and the base of the latest load that has reached it.
    ingesting: Option<Box<Receiver>>,
    last_load: Position,
    /// The error that ends this opening of the copy.
    failure: Option<Error>,
}

impl Replica {
    pub(super) fn open(
        host: &Arc<Host>,
        config: &Config,
        record: CopyRecord,
        seed: u64,
        now: Now,
    ) -> Result<Self, Error> {
        let applied = record.applied.position;
        let rows = host.store.unapplied_rows(&record)?;
        let stored = Stored {
            hard: HardState {
                term: record.term,
                vote: record.vote,
                commit: applied.index,
                stands_from: Index::ZERO,
            },
            snapshot: Snapshot {
                index: applied.index,
                term: applied.term,
                members: record.applied.members.clone(),
                state: Arc::default(),
            },
            entries: log::unapplied_in(&rows, &record),
        };
        let mut clock = RaftClock::new(now.monotonic);
        let (time, tuning) = (clock.read(now.monotonic), host.settings.tuning());
        let raft = RaftNode::restore(record.member, seed, time, stored, tuning);
        let raft = raft.map_err(log::unreadable)?;
        if record.term.get() == 0
            && config.group.target.first() == Some(&config.me)
            && let Some(election) = raft.next_deadline()
        {
            clock.advance(election.since(time).saturating_sub(FIRST_ELECTION_DELAY));
        }
        let shard = open_shard(&host.store, config.sharding.clone(), &record, applied.index)?;
        Ok(Self {
            is_damaged: host.store.is_damaged(record.slot),
            has_failed_to_lead: false,
            hold: None,
            comparison: None,
            ingesting: None,
            last_load: Position::default(),
            storage: Storage::open(host, record, rows, shard, now)?,
            host: Arc::clone(host),
            token: mix(seed, 1),
            raft,
            clock,
            evicted: applied.index,
            leadership: None,
            leader_heard: None,
            accepted_when_full: 0,
            lag: Lag::default(),
            barriers: Barriers::default(),
            reads: Reads::new(mix(seed, 2)),
            watchers: Watchers::default(),
            present_requests: PresentRequests::default(),
            watched_at: None,
            offer: None,
            outputs: Vec::new(),
            elections_won: 0,
            requests: 0,
            snapshots_started: 0,
            failure: None,
        })
    }

    /// Responds to all requests that wait here, and returns the record. Unwritten changes are lost,
    /// as in a crash.
    pub(super) fn close(mut self, now: Now, out: &mut Output) -> CopyRecord {
        let end = Time::from_micros(u64::MAX);
        self.wake_followers(out);
        self.resign(now.monotonic, out);
        self.barriers.expire(end, out);
        self.redirect_reads(end, out);
        self.present_requests.redirect(out);
        self.watchers.redirect(true, &mut out.responses);
        self.record().clone()
    }

    pub(super) const fn record(&self) -> &CopyRecord {
        self.storage.log.record()
    }

    pub(super) fn hard_state(&self) -> HardState<Member> {
        self.raft.hard_state()
    }

    pub(super) const fn take_failure(&mut self) -> Option<Error> {
        self.failure.take()
    }

    /// Returns whether this member is so far behind or so damaged that it should take the snapshot `new`. A log
    /// that reaches the snapshot must stay, because its later entries may have been acknowledged.
    pub(super) fn needs(&self, new: &CopyRecord) -> bool {
        let is_behind = self.raft.hard_state().commit < new.floor.index
            && self.raft.term_at(new.last.index) != Some(new.last.term);
        is_behind || self.is_healed_by(new)
    }

    /// Notes that the entry at `position` is committed.
    pub(super) fn committed(&mut self, Position { index, term }: Position, turn: &mut Turn<'_>) {
        self.handle(Input::Committed { index, term }, turn);
    }

    pub(super) fn flush(&mut self, turn: &mut Turn<'_>) {
        let now = turn.time();
        if (self.storage.shard.next_deadline()).is_some_and(|due| due <= now) {
            self.call_shard(turn, None, |shard, context, out| shard.wake(context, out));
        }
        if is_planted(Plant::DamagedCopyCloses) && self.is_damaged {
            self.failure = Some(log::unreadable("the copy is damaged"));
        }
        self.hold.take_if(|hold| hold.expires_at <= now);
        self.lead(turn);
        if self.raft_deadline().is_some_and(|due| due <= now) {
            self.handle(Input::Wake, turn);
        }
        if self.storage.shard.is_in_split() {
            self.review_split(turn);
        }
        if self.is_loading() {
            self.review_load(turn);
        }
        if self.ingesting.is_some() {
            self.continue_ingestion(turn);
        }
        self.serve_waiting(turn);
        self.barriers.expire(now, turn.out);
        self.evict(turn);
        self.storage.on_time(now);
        if self.storage.is_trim_due(now) {
            let retention = self.retention(turn.config, turn.now.wall);
            self.storage.trim(turn.now, retention);
        }
        self.rest_if_idle(turn);
        self.review_direct_reads();
    }

    pub(super) fn next_deadline(&self) -> Option<Time> {
        earliest([
            self.raft_deadline(),
            self.storage.next_deadline(),
            self.leadership.as_ref().and_then(Leadership::next_deadline),
            self.ingesting.as_ref().map(|one| one.expires_at()),
            self.hold.as_ref().map(|hold| hold.expires_at),
            self.barriers.next_deadline(),
            self.reads.next_deadline(),
            self.watchers.next_deadline(),
            self.present_requests.next_deadline(),
            (self.lag.next_deadline()).filter(|_| self.watchers.len() + self.reads.len() > 0),
        ])
    }

    pub(super) fn has_writes(&self) -> bool {
        self.storage.has_writes() || self.leadership.as_ref().is_some_and(|one| one.has_staged)
    }

    pub(super) fn replicate(&mut self, turn: &mut Turn<'_>) {
        if (self.leadership.as_mut()).is_some_and(|one| std::mem::take(&mut one.has_staged)) {
            self.handle(Input::Flush, turn);
        }
    }

    pub(super) fn write(&mut self, batch: &mut Batch, turn: &mut Turn<'_>) -> Durability {
        self.replicate(turn);
        let is_watched = self.watchers.len() > 0
            || (self.watched_at).is_some_and(|at| turn.time().since(at) < WATCH_LINGER);
        // Any pinned snapshot may belong to a backup, whose next increment needs the entries after it.
        let is_needed = || {
            is_watched
                || self.storage.shard.has_pins()
                || self.backup_needs_after(turn.now.wall).is_some()
        };
        let logging = match self.is_alone() && self.is_serving() {
            false => Logging::Replicated,
            true if turn.config.history.is_zero() && !is_needed() => Logging::Omitted,
            true => Logging::Local,
        };
        // Unflushed state would keep a sole member without history from omitting its later entries.
        let logs_state = turn.config.history.is_zero() && self.is_alone();
        let written = self.storage.write(turn.time(), batch, logging, logs_state);
        self.check(written).unwrap_or(Durability::Synced)
    }

    pub(super) fn written(&mut self, turn: &mut Turn<'_>) {
        // A sole member has stored the rows of the entries that it applies next. The shard learns
        // that first, so that it does not keep these rows in memory.
        self.storage.state_written();
        if let Some(durable) = self.storage.log.written() {
            self.on_durable(durable, turn);
        }
        self.perform_effects(turn);
    }

    pub(super) fn job_done(&mut self, result: JobResult, turn: &mut Turn<'_>) {
        if result.replica != self.token {
            return;
        }
        match result.done {
            Done::Shard(result) => self.call_shard(turn, None, |shard, context, out| {
                shard.job_done(context, result, out);
            }),
            Done::Decoded(result) => {
                if let Some(entry) = self.check(result) {
                    self.storage.on_decoded(entry);
                    self.perform_effects(turn);
                }
            }
            Done::Replayed(_) | Done::Loaded(_) | Done::Rewritten { .. } => {}
            Done::Ingested { base, result } => self.on_ingested(base, result, turn),
            Done::Hashed(step) => self.on_hashed(step, turn),
            Done::Preloaded => {
                if let Some(leadership) = &mut self.leadership {
                    leadership.preload = Preload::Done;
                }
            }
            Done::Entries { to, result } => match result {
                Ok(Some((prev_term, entries))) => {
                    let fetched = Input::Fetched {
                        to,
                        prev_term,
                        entries,
                    };
                    self.handle(fetched, turn);
                }
                Ok(None) => self.start_snapshot(to, turn),
                Err(error) => {
                    self.on_failed_read(&error);
                    self.start_snapshot(to, turn);
                }
            },
            Done::Lent { to, body } => self.send_or_receive(to, *body, turn),
            Done::Backlog { id, result } => {
                let now = turn.time();
                self.watchers
                    .on_backlog(now, id, result, &mut turn.out.responses);
            }
            Done::Changes { id, result } => self.on_changes_read(id, result, turn),
            Done::Chunk { to, read } => self.on_chunk_read(to, read, turn),
        }
    }

    /// Returns whether this copy is the only member of the latest configuration.
    fn is_alone(&self) -> bool {
        let members = self.raft.members();
        members.voters() == [self.record().member]
            && members.learners().is_empty()
            && !members.is_joint()
    }

    /// Returns whether the shard evaluates requests as the leader.
    fn is_serving(&self) -> bool {
        self.leadership.as_ref().is_some_and(|one| one.is_serving)
    }

    /// Returns whether this replica leads a load.
    fn is_loading(&self) -> bool {
        self.leadership
            .as_ref()
            .is_some_and(|one| one.loading.is_some())
    }

    fn raft_deadline(&self) -> Option<Time> {
        let needs_timer = self.leadership.is_none() || !self.is_alone();
        let deadline = self.raft.next_deadline().filter(|_| needs_timer)?;
        let mut delay = self.election_backoff();
        if self.is_damaged && self.leadership.is_none() && !self.is_alone() {
            let handicap = 1 + u32::from(self.has_failed_to_lead);
            delay += handicap * healing::CAMPAIGN_DELAY * self.host.settings.election;
        }
        self.clock.when(deadline.after(delay))
    }

    /// Returns the extra time for the present election. An election needs two syncs in a row, so on
    /// slow disks it would never end within a fixed timeout.
    fn election_backoff(&self) -> Duration {
        if self.raft.leader().is_some()
            || self.is_alone()
            || is_planted(Plant::ElectionOutrunsDisks)
        {
            return Duration::ZERO;
        }
        // Every leader appends an entry, so the terms between that entry's and this one had none.
        let led = self.raft.term_at(self.raft.last()).unwrap_or_default();
        let failed = self
            .hard_state()
            .term
            .get()
            .saturating_sub(led.next().get());
        self.host.settings.election * u32::try_from(failed).unwrap_or(u32::MAX).min(BACKOFF_MAX)
    }

    fn handle(&mut self, input: Input<Member>, turn: &mut Turn<'_>) {
        self.raft.handle(self.clock.read(turn.time()), input);
        self.perform_effects(turn);
    }

    fn perform_effects(&mut self, turn: &mut Turn<'_>) {
        loop {
            // ORDER: a deposed leader discards its uncommitted changes before it applies its successor's
            // entries, which can have the same indexes.
            self.follow_role(turn);
            let Some(effect) = self.raft.poll_effect() else {
                self.apply(turn);
                return self.release_committed(turn);
            };
            match effect {
                Effect::Send { to, message } => self.send_raft(to, message, turn),
                Effect::Persist(persist) => {
                    if let Some(durable) = self.storage.log.push(persist) {
                        self.on_durable(durable, turn);
                    }
                }
                Effect::Apply(entries) => {
                    for entry in entries {
                        self.storage.push_committed(entry);
                    }
                }
                Effect::ReadAt { id, at } => {
                    if let Some(round) = self.reads.on_answer(turn.time(), id, at) {
                        self.barriers.on_confirmed(round, turn.out);
                    }
                }
                Effect::ReadRefused { .. } => {
                    self.redirect_reads(Time::from_micros(u64::MAX), turn.out);
                    self.reads.reset(self.leadership.is_some());
                }
                Effect::Resolved { outcome, .. } => {
                    if let (Outcome::NotApplied, Some(leadership)) = (outcome, &mut self.leadership)
                    {
                        let spans_regions = turn.config.group.spans_regions();
                        leadership.on_change_refused(turn.time(), spans_regions);
                    }
                }
                Effect::Fetch { to, from } => self.fetch(to, from, turn),
            }
        }
    }

    /// Releases the responses whose entries any majority has synced. This replica may store and apply
    /// them later: a leader reads its unapplied entries from memory.
    fn release_committed(&mut self, turn: &mut Turn<'_>) {
        let commit = match is_planted(Plant::LeaderAwaitsOwnSync) {
            true => self.storage.applied().position.index,
            false => self.hard_state().commit,
        };
        if commit <= self.barriers.commit() {
            return;
        }
        (self.barriers).on_committed(commit, |index| self.raft.term_at(index), turn.out);
        // A commit on slow disks can outlast the idle time. If the leader rested before it has sent
        // the commit index, its followers would stay awake and elect another leader.
        if self.leadership.is_some() {
            self.clock.wake(turn.time());
        }
    }

    /// Releases the messages that waited for the disk. The caller performs the resulting effects.
    fn on_durable(&mut self, durable: Durable, turn: &mut Turn<'_>) {
        for (to, message) in durable.messages {
            self.send_raft(to, message, turn);
        }
        let number = durable.number;
        (self.raft).handle(self.clock.read(turn.time()), Input::Persisted { number });
    }

    fn follow_role(&mut self, turn: &mut Turn<'_>) {
        let term = (self.raft.role() == Role::Leader).then(|| self.hard_state().term);
        if term == self.leadership.as_ref().map(|one| one.term) {
            return;
        }
        if self.leadership.is_some() {
            self.resign(turn.time(), turn.out);
        }
        self.clock.wake(turn.time());
        self.reads.reset(term.is_some());
        self.leadership = term.map(|term| Leadership::new(term, self.raft.last().previous()));
        self.elections_won += u64::from(term.is_some());
    }

    /// Applies committed entries, as far as the memory for unwritten changes allows.
    fn apply(&mut self, turn: &mut Turn<'_>) {
        while self.failure.is_none() {
            if self.hold.is_some() && self.awaits_held_state(turn) {
                break;
            }
            let applied = self.storage.apply_next(turn.now);
            let Some(entry) = self.check(applied).flatten() else {
                break;
            };
            let watched = self.watchers.on_applied(&entry, &mut turn.out.responses);
            self.check(watched);
            if let Some(leadership) = &mut self.leadership {
                leadership.on_applied(&entry);
            }
            if self.comparison.is_some() {
                self.freeze_if_due(turn);
            }
        }
        if let Some(decode) = self.storage.start_decoding() {
            self.start_job(turn.out, || Done::Decoded(decode()));
        }
        self.storage.report_backlog();
    }

    /// Drops applied entries from memory. A leader keeps those that a follower is about to need.
    fn evict(&mut self, turn: &mut Turn<'_>) {
        let applied = self.storage.applied().position.index;
        let needed_after = self.slowest_follower().unwrap_or(applied);
        let index = match &mut self.leadership {
            Some(leadership) => leadership.release(needed_after, &self.host.settings),
            None => Some(applied),
        };
        if let Some(index) = index.filter(|&index| index > self.evicted) {
            self.evicted = index;
            self.handle(Input::Evict { index }, turn);
        }
    }

    /// Returns the lowest index that a responsive follower has confirmed.
    fn slowest_follower(&self) -> Option<Index> {
        let active = self.raft.followers().filter(|follower| follower.is_active);
        active.map(|follower| follower.matched).min()
    }

    fn retention(&self, config: &Config, now: UnixMillis) -> Retention {
        let settings = &self.host.settings;
        if self.host.store.db.is_disk_full() {
            return Retention {
                time: Duration::ZERO,
                len_max: 0,
                imports: (Index::ZERO, Duration::ZERO),
                held_after: None,
                backup: None,
            };
        }
        let snapshots = self
            .leadership
            .iter()
            .flat_map(|one| one.snapshots.values());
        let followers = self.raft.followers().filter(|one| one.is_active);
        let floor = self.record().floor.index;
        let held = (followers.map(|one| one.matched).filter(|&at| at >= floor))
            .chain(snapshots.map(|snapshot| snapshot.held_after()))
            // An absent member may have the only intact copy, and this copy cannot send it a snapshot.
            .chain((self.is_damaged && !self.is_alone()).then_some(floor));
        // Imports yield no events, and keeping them would double the disk space of a split.
        let time = match self.storage.shard.split_rows().stage() {
            Some(Stage::Copying) => settings.history_min,
            _ => config.history.max(settings.history_min),
        };
        Retention {
            time,
            len_max: settings.history_len_max,
            imports: (
                log::index(self.storage.shard.standing().filled),
                settings.history_min,
            ),
            held_after: held.min(),
            backup: self.backup_needs_after(now).map(|after| {
                // Beyond this size, a scan of the shard costs little more than its log.
                let len = self.storage.shard.usage().bytes.unsigned_abs() / 4;
                (after, len.max(settings.history_len_max / 256))
            }),
        }
    }

    fn start_job(&self, out: &mut Output, read: impl FnOnce() -> Done + Send + 'static) {
        out.jobs.push(Job::new(self.token, read));
    }

    /// Returns the value of `result`. An error ends this opening of the copy.
    fn check<T>(&mut self, result: Result<T, Error>) -> Option<T> {
        let note = |error| {
            self.failure.get_or_insert(error);
        };
        result.map_err(note).ok()
    }
}
