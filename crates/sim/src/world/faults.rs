//! Fault injection, and the end of the fault phase.
//!
//! The faults are crashes, pauses, network partitions, clock jumps, and disks that are lost, rolled
//! back, full, corrupt or failing.

use ringwood_env::Random;
use ringwood_env::faulty::CrashMode;
use ringwood_protocol::quorum::Level;

use super::{Event, FaultKind, World};
use crate::history::{FIRST_KEPT, Kept, Kind, Terms};
use crate::mix::Aim;
use crate::queue::{MILLI, Moment, SECOND};

/// The largest small forward jump. A store follows it, and its time then stands still until the
/// real time catches up, which happens within the recovery phase.
const LEAP_AHEAD_MS_MAX: u64 = 5000;
/// The largest clock jump. A store follows a jump of up to an hour, so this covers both cases.
const LEAP_FAR_MS_MAX: u64 = 3 * HOUR_MS;
/// The smallest jump that `ringwood reset-clock` must undo.
const LEAP_FAR_MS_MIN: u64 = 2 * 60 * 1000;
const HOUR_MS: u64 = 60 * 60 * 1000;
/// The range of long faults: from below the 20 s that a purge waits for reads, to above the 30 s
/// after which a node is down.
pub(super) const LONG_MIN: Moment = 15 * SECOND;
pub(super) const LONG_MAX: Moment = 50 * SECOND;

impl World {
    pub(super) fn heal(&mut self) {
        self.tell(|| "faults are over".to_owned());
        self.set_clocks();
        (0..self.members.len()).for_each(|member| self.reboot(member));
        self.healing = true;
        self.cut.clear();
        for member in 0..self.members.len() {
            self.members[member].paused_until = 0;
            self.members[member].disk_is_slow = false;
            self.members[member].fill_disk(false);
            self.replace_disk(member);
            self.start(member);
        }
    }

    /// Stops the clients and reads each key once from all its replicas.
    pub(super) fn finish(&mut self) {
        self.finishing = true;
        let serving = self
            .members
            .iter()
            .position(|member| member.serving().is_some());
        let at = serving.unwrap_or_default();
        let all = Terms::of(Level::All);
        for key in 0..self.mix.keys {
            let op = self.history.begin(key, Kind::Get, all, self.now);
            self.coordinate_at(at, op, key, Kind::Get);
            let key = FIRST_KEPT + key;
            let op = self.history.begin(key, Kind::Get, all, self.now);
            self.history.kept.insert(op, Kept::read(op));
            self.coordinate_at(at, op, key, Kind::Get);
        }
    }

    pub(super) fn foresee(&mut self, kind: FaultKind) {
        let every = match kind {
            FaultKind::Crash => self.mix.crash_every,
            FaultKind::Cut => self.mix.cut_every,
            FaultKind::Pause => self.mix.pause_every,
            FaultKind::Wipe => self.mix.wipe_every,
            FaultKind::Restore => self.mix.restore_every,
            FaultKind::Change => self.mix.change_every,
            FaultKind::Audit => self.mix.audit_every,
            FaultKind::Fill => self.mix.fill_every,
            FaultKind::Rot => self.mix.rot_every,
            FaultKind::Leap => self.mix.leap_every,
            FaultKind::Death => self.mix.death_every,
            FaultKind::Compact => self.mix.compact_every,
            FaultKind::Fail => self.mix.fail_every,
            FaultKind::Outage => self.mix.outage_every,
        };
        if every > 0 {
            let wait = self.random.below(2 * every);
            self.queue.push(self.now + wait, Event::Next(kind));
        }
    }

    pub(super) fn strike(&mut self, kind: FaultKind) {
        if self.healing {
            return;
        }
        let member = self.random.index(self.members.len());
        let lasts = match self.random.chance(0.5) {
            true => self.random.below(500 * MILLI),
            false => self.random.below(self.mix.brief_max),
        };
        let may_be_long = matches!(
            kind,
            FaultKind::Crash | FaultKind::Cut | FaultKind::Pause | FaultKind::Outage
        );
        let lasts = match may_be_long && self.mix.long > 0.0 && self.random.chance(self.mix.long) {
            true => LONG_MIN + self.random.below(LONG_MAX - LONG_MIN),
            false => lasts,
        };
        match kind {
            FaultKind::Crash => {
                let down_for = lasts;
                self.queue.push(self.now, Event::Crash { member, down_for });
            }
            FaultKind::Pause => {
                // End the pause within the fault phase. Events that it has postponed cannot be
                // brought forward.
                let end = self.began + self.mix.faults_for;
                let lasts = lasts.min(end.saturating_sub(self.now));
                self.tell(|| format!("n{member} stands still, for {lasts} µs"));
                self.queue.push(self.now, Event::Pause { member, lasts });
            }
            FaultKind::Cut => {
                let cut = self.draw_cut();
                self.tell(|| format!("nothing comes through {cut:?}, for {lasts} µs"));
                self.queue.push(self.now, Event::Cut { cut, lasts });
            }
            // Data lost on two of three replicas cannot be recovered, so wipe a disk only in a
            // fully healthy cluster.
            FaultKind::Wipe if self.can_lose(member) => {
                self.report.wiped += 1;
                self.lose_disk();
                self.begin_anew(member);
            }
            FaultKind::Wipe => {}
            FaultKind::Restore => self.restore(member),
            FaultKind::Change => self.change(),
            FaultKind::Audit => self.ask_for_audit(member),
            FaultKind::Fill => self.fill(member, lasts),
            FaultKind::Rot => self.rot(member, lasts),
            FaultKind::Leap => self.leap(member, lasts),
            FaultKind::Death => self.die(member, lasts),
            FaultKind::Compact => self.compact(member),
            FaultKind::Fail => self.fail(member, lasts),
            FaultKind::Outage => self.cut_off_replicas(lasts),
        }
        self.foresee(kind);
    }

    /// Copies a node's disk or, if a copy exists, restarts the node from that copy.
    pub(super) fn restore(&mut self, member: usize) {
        if !self.members[member].is_copied() {
            self.members[member].copy_disk(self.random.next_u64());
        } else if self.can_lose(member) {
            self.report.restored += 1;
            self.lose_disk();
            // A restored volume image is indistinguishable locally, so only running peers can
            // detect the rollback. Crash a peer only for a file-by-file copy.
            let by_files = self.random.chance(0.5).then(|| self.random.next_u64());
            self.tell(|| format!("n{member} has an older disk, copied by files: {by_files:?}"));
            let other = self.random.index(self.members.len());
            if by_files.is_some() && other != member {
                self.crash(other, self.random.below(15 * SECOND));
            }
            self.drop_work(member);
            self.members[member].put_disk_back(by_files);
            self.start(member);
        }
    }

    fn fill(&mut self, member: usize, lasts: Moment) {
        if self.members[member].is_up() {
            self.report.filled += 1;
            self.tell(|| format!("n{member} has a full disk, for {lasts} µs"));
            self.members[member].fill_disk(true);
            self.queue.push(self.now + lasts, Event::Room { member });
        }
    }

    fn fail(&mut self, member: usize, lasts: Moment) {
        if self.members[member].is_up() {
            self.tell(|| format!("n{member} has a disk that fails, for {lasts} µs"));
            self.members[member].fail_disk(&self.random);
            self.queue.push(self.now + lasts, Event::Reboot { member });
        }
    }

    pub(super) fn reboot(&mut self, member: usize) {
        if self.members[member].disk_fails {
            self.crash(member, self.random.below(SECOND));
        }
    }

    /// Forces a compaction. A run writes too little for the engine to start one itself.
    fn compact(&mut self, member: usize) {
        if let Some(node) = self.node(member) {
            self.tell(|| format!("n{member} compacts"));
            let data = node.engine().keyspace("data");
            self.members[member].unless_faulty(data.and_then(|data| data.compact()));
            self.check_held(member);
        }
    }

    /// Whether the cluster can tolerate the loss of this member's data.
    pub(super) fn can_lose(&self, member: usize) -> bool {
        let one = &self.members[member];
        one.is_up() && !one.votes_alone() && self.is_whole()
    }

    /// Corrupts a running node's SSTables, and schedules the replacement of its disk.
    fn rot(&mut self, member: usize, lasts: Moment) {
        if self.can_lose(member) {
            self.report.rotten += 1;
            self.lose_disk();
            self.tell(|| format!("n{member} has damaged tables, for {lasts} µs"));
            self.members[member].rot(&self.random);
            self.queue
                .push(self.now + lasts, Event::ReplaceDisk { member });
        }
    }

    pub(super) fn replace_disk(&mut self, member: usize) {
        if self.members[member].is_rotten {
            self.begin_anew(member);
        }
    }

    /// Makes one clock jump, or all clocks together, as a bad time source would. Jumps never
    /// overlap, because nodes rely on the majority of their peers' clocks.
    fn leap(&mut self, member: usize, lasts: Moment) {
        if self.members.iter().any(|one| one.leap_ms != 0) {
            return;
        }
        let far =
            |most| (LEAP_FAR_MS_MIN + self.random.below(most - LEAP_FAR_MS_MIN)).cast_signed();
        let (one, all) = (member..member + 1, 0..self.members.len());
        let (whose, by) = match self.random.below(6) {
            0 | 1 => (one, self.random.below(LEAP_AHEAD_MS_MAX).cast_signed()),
            2 | 3 => (one, -self.random.below(LEAP_FAR_MS_MAX).cast_signed()),
            4 => (one, far(LEAP_FAR_MS_MAX)),
            _ => (all, far(HOUR_MS)),
        };
        self.report.leaps += 1;
        self.lifetimes.first_leap.get_or_insert(self.now);
        self.tell(|| format!("the clocks of {whose:?} leap by {by} ms, for {lasts} µs"));
        for member in &mut self.members[whose] {
            (member.leap_ms, member.was_off_time) = (by, true);
        }
        self.queue.push(self.now + lasts, Event::SetClocks);
    }

    /// Corrects all clocks, and restarts the nodes that were far ahead so that their stores' time
    /// is reset.
    pub(super) fn set_clocks(&mut self) {
        for at in 0..self.members.len() {
            if std::mem::take(&mut self.members[at].leap_ms) >= LEAP_FAR_MS_MIN.cast_signed() {
                self.members[at].was_far_ahead = true;
                self.crash(at, self.random.below(SECOND));
            }
        }
    }

    /// Draws the one-way links to cut: a full partition, a one-way partition or a single link.
    pub(super) fn draw_cut(&self) -> Vec<(usize, usize)> {
        let all = self.members.len();
        let mut places: Vec<usize> = (0..all).collect();
        self.random.shuffle(&mut places);
        let (one, other) = places.split_at(1 + self.random.index(all - 1));
        let there = one.iter().flat_map(|&a| other.iter().map(move |&b| (a, b)));
        match self.random.below(3) {
            0 => there.collect(),
            1 => there.take(1).collect(),
            _ => there.flat_map(|(a, b)| [(a, b), (b, a)]).collect(),
        }
    }

    /// Draws whether the rare event `aim` happens. Always false unless the run targets it.
    pub(super) fn hits(&self, aim: Aim, chance: f64) -> bool {
        self.mix.aim == Some(aim) && !self.healing && self.random.chance(chance)
    }

    /// In a run that targets `aim`, randomly crashes the node and restarts it after a millisecond.
    pub(super) fn aim_crash(&mut self, aim: Aim, member: usize) {
        if self.hits(aim, 0.05) {
            let down_for = MILLI;
            self.queue.push(self.now, Event::Crash { member, down_for });
        }
    }

    pub(super) fn crash(&mut self, member: usize, down_for: Moment) {
        if self.healing || !self.members[member].is_up() {
            return;
        }
        self.report.crashes += 1;
        let mode = *self
            .random
            .pick(&[CrashMode::LoseAll, CrashMode::Prefix, CrashMode::Subset]);
        self.tell(|| format!("n{member} crashes ({mode:?}), for {down_for} µs"));
        self.members[member].crash(mode);
        self.drop_work(member);
        self.queue
            .push(self.now + down_for, Event::Start { member });
    }

    pub(super) fn start(&mut self, member: usize) {
        let one = &self.members[member];
        if !one.is_up() && !one.is_spare && one.newcomer.is_none() {
            self.lifetimes.first_restart.get_or_insert(self.now);
            self.come_up(member, None);
        }
    }
}
