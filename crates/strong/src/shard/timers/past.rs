//! [`Recorder`]: the part of a shard's leader that stores past versions of keys, and deletes them when they
//! expire.
//!
//! A namespace can keep replaced records for a configured time, so that clients can read an earlier state.
//! The evaluation of a write adds the record that it replaces to its effects. The recorder turns these
//! records into rows when the log entry is appended, because only then are its revision and its time known.
//!
//! - The *window* is the readable part of the past. Its *floor* is the oldest readable revision and time.
//! - A *period* is a run of consecutive revisions whose rows are deleted together, by one range delete.
//! - A *mark* is a row that maps a time to the first revision with that time. It serves reads by time.
//! - A *review* is the timer step that adopts a changed retention time, closes the open period and deletes
//!   expired periods.
//!
//! For example, with a retention of one hour, a period that starts at 12:00 is closed at 12:15 and deleted at
//! 13:15. The floor then rises to 12:15. `docs/internals/past-versions.md` describes the design.
//!
//! # Invariants
//! - `window-1`: every change of a key after the floor has a row. An entry that lacks one raises the floor.
//! - `window-2`: the times of a shard's entries never decrease. A time is read only after a later one is
//!   logged, so the state at that time never changes.
//! - `window-3`: the entry that deletes a period raises the floor to the period's end. Unless the floor is
//!   already beyond it, a majority's time has passed that end by the length of the window.
//! - `window-4`: a leader does not change the window from an older view than the one that has set it.

use std::collections::BTreeSet;
use std::mem;
use std::ops::ControlFlow;
use std::time::Duration;

use bytes::Bytes;
use ringwood_env::UnixMillis;
use ringwood_protocol::Time;
use ringwood_wire::Encoded;

use super::changes::RecentChanges;
use super::{RETRY_INTERVAL, wait_until};
use crate::format::{Effect, Effects, PastPeriod, Table, Window, time_of_mark};
use crate::injected_bugs::{Plant, invariant, is_planted};
use crate::model::{Now, Point, Revision};
use crate::program::Halt;
use crate::shard::interface::Context;
use crate::shard::view::View;

/// A period lasts the window divided by this. A read merges the periods, and the oldest one outlasts the window.
const PERIODS_PER_WINDOW: u64 = 4;
/// With this many periods, the last one stays open. That happens only while the clocks disagree.
const PERIODS_MAX: usize = 16;
/// The size of a period is logged whenever it has grown by this many bytes.
const SIZE_STEP: u64 = 16 << 10;
/// The minimum time between two reviews that the timer starts.
const REVIEW_PAUSE: Duration = Duration::from_millis(50);

/// The state of a shard's past after the leader's last entry.
#[derive(Debug, Default)]
pub(in crate::shard) struct Recorder {
    /// `None` while the shard keeps no versions.
    window: Option<Window>,
    /// The latest logged time.
    clock: UnixMillis,
    /// The bytes of the open period that `window` does not count yet.
    uncounted: u64,
    review_at: Option<Time>,
    pub(in crate::shard) changes: RecentChanges,
    /// The tickets of the reads that wait for their time to pass.
    pub(in crate::shard) waiting: BTreeSet<(Time, u64)>,
}

impl Recorder {
    pub(in crate::shard) fn load(view: &View<'_>) -> Result<Self, Halt> {
        let mut recorder = Self::default();
        recorder.adopt(view.row(Table::Past, &[])?);
        if let Some(period) = recorder.open_period().copied() {
            view.visit(Table::Past, &period.marks_from(0), true, |row_key, _| {
                recorder.observe_mark(row_key);
                Ok(ControlFlow::Break(()))
            })?;
        }
        Ok(recorder)
    }

    pub(in crate::shard) const fn window(&self) -> Option<&Window> {
        self.window.as_ref()
    }

    #[inline]
    pub(in crate::shard) const fn is_on(&self) -> bool {
        self.window.is_some()
    }

    pub(in crate::shard) const fn clock(&self) -> UnixMillis {
        self.clock
    }

    /// INVARIANT window-2: returns the time for an entry that is appended `now`. A time that only the local
    /// clock shows is never logged, because all later entries would inherit it.
    pub(in crate::shard) fn time(&self, now: Now) -> UnixMillis {
        now.wall.max(self.clock)
    }

    pub(super) fn next_deadline(&self) -> Option<Time> {
        let read = self.waiting.first().map(|&(time, _)| time);
        read.into_iter().chain(self.review_at).min()
    }

    pub(in crate::shard) fn is_due(&self, now: Time) -> bool {
        self.review_at.is_some_and(|time| time <= now)
    }

    /// Turns the replaced records in `effects` into rows of the past, for the entry at `revision`. Only a
    /// shard that serves its keys calls this.
    #[inline(never)]
    pub(in crate::shard) fn record(&mut self, now: Now, revision: Revision, effects: &mut Effects) {
        let summary = Summary::of(effects);
        let is_cleared = effects.clears() || effects.keeps_load();
        if summary.keys == 0 && !summary.is_staged && !is_cleared {
            return;
        }
        // The pieces of a staged write keep the time of its commit, so no time shows a part of the write.
        let time = if summary.is_piece && !is_cleared {
            self.clock
        } else {
            self.time(now)
        };
        let at = Point { revision, time };
        // INVARIANT window-1: a key changes without its replaced record, so a read of an earlier revision
        // would return the wrong state. Raise the floor to this entry.
        let has_gap = is_cleared || summary.replaced < summary.keys;
        if let Some(window) = self.window.as_mut().filter(|_| has_gap) {
            window.floor = at;
            if is_cleared {
                delete_periods(window, window.periods.len(), effects);
            }
        }
        let period = self.mark(now, at, effects);
        for effect in &mut effects.changes {
            if let Effect::Replaced { key, row } = effect {
                let key = period.change_key(key, at);
                self.uncounted += (key.len() + row.len()) as u64;
                let value = Some(mem::take(row));
                *effect = Effect::Row {
                    table: Table::Past,
                    key,
                    value,
                };
            }
        }
        if has_gap || period.bytes == 0 || self.uncounted >= SIZE_STEP {
            self.log_window(effects);
        }
        if (summary.keys > 0 || is_cleared) && self.changes.last().is_some() {
            self.changes.push(revision, effects);
        }
    }

    /// Returns the entry that makes all times before the present readable.
    pub(in crate::shard) fn advance_clock(&mut self, context: &Context) -> Effects {
        let mut effects = Effects::default();
        self.mark(context.now, self.next_point(context), &mut effects);
        self.log_window(&mut effects);
        effects
    }

    /// Returns the entry that raises the floor to `revision`, unless it is already there.
    pub(in crate::shard) fn raise_floor(&mut self, revision: Revision) -> Option<Effects> {
        let window = self
            .window
            .as_mut()
            .filter(|window| window.floor.revision < revision)?;
        window.floor = Point {
            revision,
            time: self.clock,
        };
        let mut effects = Effects::default();
        self.log_window(&mut effects);
        Some(effects)
    }

    /// Notes the rows that the child of a split imports.
    pub(in crate::shard) fn observe_import(&mut self, effects: &Effects) {
        for effect in &effects.changes {
            if let Effect::Row {
                table: Table::Past,
                key,
                value: Some(row),
            } = effect
            {
                self.observe_mark(key);
                if key.is_empty() {
                    self.adopt(Window::decode(row).ok());
                }
            }
        }
    }

    /// Adds the window to the entry with which the child of a split starts to serve. The child is
    /// incomplete if it lacks some of its parent's rows, because an operator has accepted a loss of data.
    pub(in crate::shard) fn inherit(
        &mut self,
        context: &Context,
        is_complete: bool,
        effects: &mut Effects,
    ) {
        let at = self.next_point(context);
        let Some(window) = &mut self.window else {
            return;
        };
        // Each child counts half of the parent's bytes. The quota needs only the sum over both children.
        for period in &mut window.periods {
            period.bytes = period.bytes.div_ceil(2);
        }
        // INVARIANT window-1: an incomplete child may lack past versions, so its past starts here.
        if !is_complete {
            window.floor = at;
            self.clock = at.time;
        }
        self.log_window(effects);
    }

    /// Starts to keep versions if the policy asks for that. No key has changed after `time`.
    pub(in crate::shard) fn start(
        &mut self,
        context: &Context,
        time: UnixMillis,
        effects: &mut Effects,
    ) {
        let revision = context.last_index;
        self.adopt(context.keep_versions_ms.map(|keep_ms| Window {
            keep_ms,
            source: (revision.generation(), context.epoch),
            floor: Point { revision, time },
            periods: Vec::new(),
        }));
        self.log_window(effects);
    }

    /// Returns the entry that adopts the retention time, ends the open period and deletes expired ones. It is
    /// empty if none of that is due.
    pub(in crate::shard) fn review(&mut self, context: &Context, may_delete: bool) -> Effects {
        let mut effects = Effects::default();
        let at = self.next_point(context);
        self.review_at = None;
        let Some(mut window) = self.window.clone() else {
            self.start(context, at.time, &mut effects);
            return effects;
        };
        let source = (at.revision.generation(), context.epoch);
        match context.keep_versions_ms {
            // INVARIANT window-4: this leader's view is older than the one that set the window. Following
            // it could restore an outdated retention time, and delete versions that must be kept.
            _ if source < window.source => {}
            Some(keep_ms) if keep_ms != window.keep_ms => {
                window.keep_ms = keep_ms;
                window.source = source;
            }
            None if may_delete => return self.stop(),
            _ => {}
        }
        // All later entries inherit the time of the end, so only a write logs an unconfirmed time.
        let time = context.now.confirmed().max(self.clock);
        if closing_time(&window).is_some_and(|closing| closing <= time)
            && let Some(period) = window.periods.last_mut()
        {
            // INVARIANT last-change-1: the end becomes the floor when the period is deleted. End at the
            // last change, so that the revision that etcd's clients were given stays readable.
            period.end = Some(Point {
                revision: self.changes.last().unwrap_or(context.last_index),
                time,
            });
            period.closed_by = context.now.latest().max(at.time);
            period.bytes += mem::take(&mut self.uncounted);
        }
        if may_delete {
            prune(&mut window, context.now.confirmed(), &mut effects);
        }
        if self.window.as_ref() != Some(&window) {
            self.adopt(Some(window));
            self.log_window(&mut effects);
        }
        self.schedule(context.now);
        if context.keep_versions_ms != self.window.as_ref().map(|window| window.keep_ms) {
            self.postpone(context.now);
        }
        effects
    }

    pub(in crate::shard) fn postpone(&mut self, now: Now) {
        self.review_at = Some(now.monotonic.after(RETRY_INTERVAL));
    }

    fn stop(&mut self) -> Effects {
        self.window = None;
        self.clock = 0;
        self.changes = RecentChanges::default();
        let mut effects = Effects::default();
        effects.changes.push(Effect::Truncate {
            table: Table::Past,
            from: Bytes::new(),
        });
        // Replicas cache the size of the past from the changes of this row.
        effects.delete_row(Table::Past, Bytes::new());
        effects
    }

    /// Logs the time of the entry `at`, and returns its period. The caller logs the window if that period is empty.
    fn mark(&mut self, now: Now, at: Point, effects: &mut Effects) -> PastPeriod {
        invariant!(
            at.time >= self.clock,
            "window-2: the times of entries never decrease"
        );
        let open = self.open_period().copied();
        let period = open.unwrap_or(PastPeriod {
            start: at,
            end: None,
            closed_by: 0,
            bytes: 0,
        });
        if open.is_none() || at.time > self.clock {
            effects.put_row(
                Table::Past,
                period.mark_key(at.time),
                at.revision.to_vec().into(),
            );
            self.clock = at.time;
        }
        if let (None, Some(window)) = (open, &mut self.window) {
            window.periods.push(period);
            self.uncounted = 0;
            self.schedule(now);
        }
        period
    }

    fn log_window(&mut self, effects: &mut Effects) {
        let uncounted = mem::take(&mut self.uncounted);
        if let Some(period) = self.open_period() {
            period.bytes += uncounted;
        }
        if let Some(window) = &self.window {
            effects.put_row(Table::Past, Bytes::new(), window.to_vec().into());
        }
    }

    fn schedule(&mut self, now: Now) {
        let Some(window) = &self.window else { return };
        let expiries = window
            .periods
            .iter()
            .filter_map(|period| expiry(window, period));
        // Periods close and expire by the confirmed time, which can be behind `now.wall`.
        let confirmed_at = |time: UnixMillis| time.saturating_add(now.presumed_ms);
        let closing = closing_time(window).map(|time| match time <= self.clock {
            true => time,
            false => confirmed_at(time),
        });
        let next = expiries.map(confirmed_at).chain(closing).min();
        let due = next.map(|time| now.monotonic.after(wait_until(now, time).max(REVIEW_PAUSE)));
        self.review_at = due.into_iter().chain(self.review_at).min();
    }

    fn adopt(&mut self, window: Option<Window>) {
        if let Some(window) = &window {
            let ends = window.periods.iter().filter_map(|period| period.end);
            self.clock = ends
                .chain([window.floor])
                .fold(self.clock, |clock, point| clock.max(point.time));
        }
        self.window = window;
    }

    fn observe_mark(&mut self, row_key: &[u8]) {
        self.clock = self.clock.max(time_of_mark(row_key).unwrap_or(0));
    }

    fn open_period(&mut self) -> Option<&mut PastPeriod> {
        self.window
            .as_mut()?
            .periods
            .last_mut()
            .filter(|period| period.end.is_none())
    }

    fn next_point(&self, context: &Context) -> Point {
        Point {
            revision: context.last_index.next(),
            time: self.time(context.now),
        }
    }
}

/// The effects of one entry that concern the past.
#[derive(Default)]
struct Summary {
    keys: usize,
    replaced: usize,
    is_staged: bool,
    /// Whether the entry publishes a piece of a staged write.
    is_piece: bool,
}

impl Summary {
    fn of(effects: &Effects) -> Self {
        let mut summary = Self::default();
        for effect in &effects.changes {
            match effect {
                Effect::Put { .. } | Effect::Delete { .. } => summary.keys += 1,
                Effect::Replaced { .. } => summary.replaced += 1,
                Effect::Row {
                    table: Table::Staged,
                    value,
                    ..
                } => {
                    summary.is_staged = true;
                    summary.is_piece |= value.is_none();
                }
                _ => {}
            }
        }
        // A deletion keeps its row until its last entry.
        summary.is_piece |= summary.is_staged && summary.keys > 0;
        summary
    }
}

/// Returns the time at which the open period ends.
fn closing_time(window: &Window) -> Option<UnixMillis> {
    let open = window
        .periods
        .last()
        .filter(|period| period.end.is_none())?;
    let time = open
        .start
        .time
        .saturating_add(window.keep_ms / PERIODS_PER_WINDOW);
    (window.periods.len() < PERIODS_MAX).then_some(time)
}

/// INVARIANT window-3: returns the time from which a closed period may be deleted. That is the retention
/// time after its close, or at once if the whole period is below the floor and thus unreadable.
fn expiry(window: &Window, period: &PastPeriod) -> Option<UnixMillis> {
    if period.end?.revision < window.floor.revision || is_planted(Plant::PastPrunedEarly) {
        return Some(0);
    }
    Some(period.closed_by.saturating_add(window.keep_ms))
}

/// Deletes the newest expired period. The older ones have ended before it, whatever the clocks showed then.
fn prune(window: &mut Window, now: UnixMillis, effects: &mut Effects) {
    let is_expired = |period: &PastPeriod| expiry(window, period).is_some_and(|time| time <= now);
    let Some(last) = window.periods.iter().rposition(is_expired) else {
        return;
    };
    if let Some(end) = window.periods[last].end
        && !is_planted(Plant::PruningKeepsFloor)
    {
        window.floor.revision = window.floor.revision.max(end.revision);
        window.floor.time = window.floor.time.max(end.time);
    }
    delete_periods(window, last + 1, effects);
}

/// Deletes the oldest `count` periods.
fn delete_periods(window: &mut Window, count: usize, effects: &mut Effects) {
    if let Some(newest) = window.periods.drain(..count).next_back() {
        // Older periods sort last (see `format::past`), so this open-ended delete spares the newer ones.
        effects.changes.push(Effect::Truncate {
            table: Table::Past,
            from: newest.first_key(),
        });
    }
}
