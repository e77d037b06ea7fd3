//! Fault injection, and the end of the fault phase.
//!
//! The faults are crashes, pauses, network partitions, clock jumps, and disks that are lost, rolled
//! back, full, corrupt or failing.

pub(super) mod damage;
pub(super) mod membership;
mod upgrade;

use ringwood_env::Random;
use ringwood_env::faulty::CrashMode;
use ringwood_types::{NodeId, Routing};

use super::checks::contents::check_contents;
use super::control::ControlPlane;
use super::eventual::kept;
use super::health::is_healthy;
use super::losses::lose_disk;
use super::state::Sim;
use super::workload::{Context, Workload};
use super::{Event, World, key_name};
use crate::history::FIRST_KEPT;
use crate::member::Member;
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
pub(crate) const LONG_MIN: Moment = 15 * SECOND;
pub(crate) const LONG_MAX: Moment = 50 * SECOND;

#[derive(Clone, Copy)]
pub(crate) enum FaultKind {
    Crash,
    Cut,
    Pause,
    Wipe,
    Restore,
    Change,
    Scrub,
    Fill,
    Corrupt,
    ClockJump,
    Death,
    Compact,
    Fail,
    Outage,
}

impl FaultKind {
    const ALL: [Self; 14] = [
        Self::Crash,
        Self::Cut,
        Self::Pause,
        Self::Wipe,
        Self::Restore,
        Self::Change,
        Self::Scrub,
        Self::Fill,
        Self::Corrupt,
        Self::ClockJump,
        Self::Death,
        Self::Compact,
        Self::Fail,
        Self::Outage,
    ];
}

/// Injects each kind of fault at the rate that the mix sets.
#[derive(Default)]
pub(crate) struct Faults {
    /// The last node that was told to leave even if only two nodes would remain.
    leaves_fewer: Option<NodeId>,
}

impl Workload for Faults {
    type Event = FaultKind;

    fn start(&mut self, sim: &mut Sim) {
        for kind in FaultKind::ALL {
            schedule_fault(sim, kind);
        }
        if sim.mix.damage.is_some() {
            sim.schedule(0, Event::Heal);
        }
        if sim.mix.isolates_holder() {
            isolate_holder(sim);
        }
    }

    fn on_event(&mut self, Context { sim, control, .. }: Context<'_>, kind: FaultKind) {
        if sim.healing {
            return;
        }
        let member = sim.random.index(sim.nodes.len());
        let lasts = match sim.random.chance(0.5) {
            true => sim.random.below(500 * MILLI),
            false => sim.random.below(sim.mix.brief_max),
        };
        let may_be_long = matches!(
            kind,
            FaultKind::Crash | FaultKind::Cut | FaultKind::Pause | FaultKind::Outage
        );
        let lasts = match may_be_long && sim.mix.long > 0.0 && sim.random.chance(sim.mix.long) {
            true => LONG_MIN + sim.random.below(LONG_MAX - LONG_MIN),
            false => lasts,
        };
        match kind {
            FaultKind::Crash => {
                let down_for = lasts;
                sim.queue.push(sim.now, Event::Crash { member, down_for });
            }
            FaultKind::Pause => {
                // End the pause within the fault phase. Events that it has postponed cannot be
                // brought forward.
                let end = sim.began + sim.mix.faults_for;
                let lasts = lasts.min(end.saturating_sub(sim.now));
                sim.log(|| format!("n{member} is paused for {lasts} µs"));
                sim.queue.push(sim.now, Event::Pause { member, lasts });
            }
            FaultKind::Cut => {
                let cut = draw_cut(sim);
                sim.log(|| format!("the links {cut:?} are cut for {lasts} µs"));
                sim.queue.push(sim.now, Event::Cut { cut, lasts });
            }
            // Data lost on two of three replicas cannot be recovered, so wipe a disk only in a
            // fully healthy cluster.
            FaultKind::Wipe if can_lose(sim, member) => {
                sim.report.wiped += 1;
                lose_disk(sim, member);
                control.wipe_and_join(sim, member);
            }
            FaultKind::Wipe => {}
            FaultKind::Restore => copy_or_restore_disk(sim, control, member),
            FaultKind::Change => self.change_membership(sim, control),
            FaultKind::Scrub => control.request_scrub(sim, member),
            FaultKind::Fill => fill_disk(sim, member, lasts),
            FaultKind::Corrupt => corrupt_tables(sim, member, lasts),
            FaultKind::ClockJump => jump_clocks(sim, member, lasts),
            FaultKind::Death => self.kill(sim, control, member, lasts),
            FaultKind::Compact => compact(sim, member),
            FaultKind::Fail => fail_disk(sim, member, lasts),
            FaultKind::Outage => cut_off_replicas(sim, lasts),
        }
        schedule_fault(sim, kind);
    }
}

impl World {
    pub(super) fn heal(&mut self) {
        self.sim.log(|| "faults are over".to_owned());
        set_clocks(&mut self.sim);
        (0..self.sim.nodes.len()).for_each(|member| reboot(&mut self.sim, member));
        self.sim.healing = true;
        damage::end(&mut self.sim);
        self.sim.network.restore_all();
        for member in 0..self.sim.nodes.len() {
            self.sim.nodes[member].paused_until = 0;
            self.sim.nodes[member].disk_is_slow = false;
            self.sim.nodes[member].fill_disk(false);
            replace_disk(&mut self.sim, &mut self.control, member);
            self.announce_stops();
            self.control.restart(&mut self.sim, member);
        }
    }
}

fn schedule_fault(sim: &mut Sim, kind: FaultKind) {
    let every = match kind {
        FaultKind::Crash => sim.mix.crash_every,
        FaultKind::Cut => sim.mix.cut_every,
        FaultKind::Pause => sim.mix.pause_every,
        FaultKind::Wipe => sim.mix.wipe_every,
        FaultKind::Restore => sim.mix.restore_every,
        FaultKind::Change => sim.mix.change_every,
        FaultKind::Scrub => sim.mix.audit_every,
        FaultKind::Fill => sim.mix.fill_every,
        FaultKind::Corrupt => sim.mix.rot_every,
        FaultKind::ClockJump => sim.mix.leap_every,
        FaultKind::Death => sim.mix.death_every,
        FaultKind::Compact => sim.mix.compact_every,
        FaultKind::Fail => sim.mix.fail_every,
        FaultKind::Outage => sim.mix.outage_every,
    };
    if every > 0 {
        let wait = sim.random.below(2 * every);
        sim.schedule(wait, Event::Next(kind));
    }
}

/// Copies a node's disk or, if a copy exists, restarts the node from that copy.
pub(super) fn copy_or_restore_disk(sim: &mut Sim, control: &mut ControlPlane, member: usize) {
    if !sim.nodes[member].is_copied() {
        sim.nodes[member].copy_disk(sim.random.next_u64());
    } else if can_lose(sim, member) {
        sim.report.restored += 1;
        lose_disk(sim, member);
        // A restored volume image is indistinguishable locally, so only running peers can
        // detect the rollback. Crash a peer only for a file-by-file copy.
        let by_files = sim.random.chance(0.5).then(|| sim.random.next_u64());
        sim.log(|| format!("n{member} has an older disk, copied by files: {by_files:?}"));
        let other = sim.random.index(sim.nodes.len());
        if by_files.is_some() && other != member {
            crash(sim, other, sim.random.below(15 * SECOND));
        }
        sim.note_stop(member);
        sim.nodes[member].put_disk_back(by_files);
        control.restart(sim, member);
    }
}

pub(super) fn fill_disk(sim: &mut Sim, member: usize, lasts: Moment) {
    if sim.nodes[member].is_up() {
        sim.report.filled += 1;
        sim.log(|| format!("n{member} has a full disk, for {lasts} µs"));
        sim.nodes[member].fill_disk(true);
        sim.schedule(lasts, Event::FreeSpace { member });
    }
}

fn fail_disk(sim: &mut Sim, member: usize, lasts: Moment) {
    if sim.nodes[member].is_up() {
        sim.log(|| format!("n{member} has a disk that fails, for {lasts} µs"));
        sim.nodes[member].fail_disk(&sim.random);
        sim.schedule(lasts, Event::Reboot { member });
    }
}

pub(super) fn reboot(sim: &mut Sim, member: usize) {
    if sim.nodes[member].disk_fails {
        crash(sim, member, sim.random.below(SECOND));
    }
}

/// Forces a compaction. A run writes too little for the engine to start one itself.
fn compact(sim: &mut Sim, member: usize) {
    if let Some(node) = sim.node(member) {
        sim.log(|| format!("n{member} compacts"));
        let data = node.engine().keyspace("data");
        sim.nodes[member].unless_faulty(data.and_then(|data| data.compact()));
        check_contents(sim, member);
    }
}

/// Whether the cluster can tolerate the loss of this member's data.
pub(super) fn can_lose(sim: &Sim, member: usize) -> bool {
    let one = &sim.nodes[member];
    one.is_up() && !one.votes_alone() && is_healthy(sim)
}

/// Corrupts a running node's SSTables, and schedules the replacement of its disk.
fn corrupt_tables(sim: &mut Sim, member: usize, lasts: Moment) {
    if can_lose(sim, member) {
        sim.report.rotten += 1;
        lose_disk(sim, member);
        sim.log(|| format!("n{member} has damaged tables, for {lasts} µs"));
        sim.nodes[member].rot(&sim.random);
        sim.schedule(lasts, Event::ReplaceDisk { member });
    }
}

pub(super) fn replace_disk(sim: &mut Sim, control: &mut ControlPlane, member: usize) {
    if sim.nodes[member].is_rotten {
        lose_disk(sim, member);
        control.wipe_and_join(sim, member);
    }
}

/// Makes one clock jump, or all clocks together, as a bad time source would. Jumps never
/// overlap, because nodes rely on the majority of their peers' clocks.
fn jump_clocks(sim: &mut Sim, member: usize, lasts: Moment) {
    if sim.nodes.iter().any(|one| one.leap_ms != 0) {
        return;
    }
    let far = |most| (LEAP_FAR_MS_MIN + sim.random.below(most - LEAP_FAR_MS_MIN)).cast_signed();
    let (one, all) = (member..member + 1, 0..sim.nodes.len());
    let (whose, by) = match sim.random.below(6) {
        kind if sim.mix.aim == Some(Aim::OneWrongClock) => {
            let by = far(LEAP_FAR_MS_MAX);
            (0..1, if kind == 0 { by } else { -by })
        }
        0 | 1 => (one, sim.random.below(LEAP_AHEAD_MS_MAX).cast_signed()),
        2 | 3 => (one, -sim.random.below(LEAP_FAR_MS_MAX).cast_signed()),
        4 => (one, far(LEAP_FAR_MS_MAX)),
        _ => (all, far(HOUR_MS)),
    };
    sim.report.leaps += 1;
    if sim.mix.aim == Some(Aim::OneWrongClock) {
        sim.lifetimes.has_wrong_clock = true;
    } else {
        sim.lifetimes.first_leap.get_or_insert(sim.now);
    }
    sim.log(|| format!("the clocks of {whose:?} leap by {by} ms, for {lasts} µs"));
    for member in &mut sim.nodes[whose] {
        (member.leap_ms, member.was_off_time) = (by, true);
    }
    sim.schedule(lasts, Event::SetClocks);
}

/// Corrects all clocks, and restarts the nodes that were far ahead so that their stores' time
/// is reset.
pub(super) fn set_clocks(sim: &mut Sim) {
    for at in 0..sim.nodes.len() {
        if std::mem::take(&mut sim.nodes[at].leap_ms) >= LEAP_FAR_MS_MIN.cast_signed() {
            sim.nodes[at].was_far_ahead = true;
            crash(sim, at, sim.random.below(SECOND));
        }
    }
}

/// Draws the one-way links to cut: a full partition, a one-way partition or a single link.
fn draw_cut(sim: &Sim) -> Vec<(usize, usize)> {
    let all = sim.nodes.len();
    let mut places: Vec<usize> = (0..all).collect();
    sim.random.shuffle(&mut places);
    let (one, other) = places.split_at(1 + sim.random.index(all - 1));
    let there = one.iter().flat_map(|&a| other.iter().map(move |&b| (a, b)));
    match sim.random.below(3) {
        0 => there.collect(),
        1 => there.take(1).collect(),
        _ => there.flat_map(|(a, b)| [(a, b), (b, a)]).collect(),
    }
}

pub(super) fn crash(sim: &mut Sim, member: usize, down_for: Moment) {
    if sim.healing || !sim.nodes[member].is_up() {
        return;
    }
    sim.report.crashes += 1;
    let mode = *sim
        .random
        .pick(&[CrashMode::LoseAll, CrashMode::Prefix, CrashMode::Subset]);
    sim.log(|| format!("n{member} crashes ({mode:?}), for {down_for} µs"));
    sim.nodes[member].crash(mode);
    sim.note_stop(member);
    sim.schedule(down_for, Event::Start { member });
}

/// Crashes all replicas of a random key, or cuts them off from the other nodes.
fn cut_off_replicas(sim: &mut Sim, lasts: Moment) {
    let mut nodes = sim.nodes.iter().filter_map(Member::serving);
    let Some(view) = nodes.find_map(|node| node.view()) else {
        return;
    };
    let key = sim.random.below(sim.mix.keys);
    let (_, replicas) = match (sim.mix.ownerless_siblings, sim.mix.kept.has_sets()) {
        (false, _) => view.route(&key_name(key), Routing::WholeKey),
        (true, false) => view.route(&kept::name(FIRST_KEPT + key), Routing::WholeKey),
        (true, true) => view.route(&kept::name(FIRST_KEPT + key), Routing::Before(0)),
    };
    let is_replica = |&at: &usize| {
        let up = sim.nodes[at].up.as_ref();
        up.is_some_and(|up| replicas.contains(up.cluster.id()))
    };
    let (owners, others): (Vec<_>, Vec<_>) = (0..sim.nodes.len()).partition(is_replica);
    sim.log(|| format!("the replicas {owners:?} are unavailable for {lasts} µs"));
    if sim.random.chance(0.3) {
        return owners.into_iter().for_each(|at| crash(sim, at, lasts));
    }
    let links = |&a: &usize| others.iter().flat_map(move |&b| [(a, b), (b, a)]);
    let cut = owners.iter().flat_map(links).collect();
    sim.queue.push(sim.now, Event::Cut { cut, lasts });
}

/// Schedules the faults of a run that isolates a holder of intents.
fn isolate_holder(sim: &mut Sim) {
    let member = sim.mix.members - 1;
    let cut = (0..member)
        .flat_map(|at| [(at, member), (member, at)])
        .collect();
    let mut lasts = sim.mix.faults_for;
    if sim.mix.aim == Some(Aim::HolderRolledBack) {
        // At the rollback, the keys of the intents are purged and not yet written again.
        lasts /= 5;
        for after in [lasts - SECOND, 4 * lasts] {
            sim.schedule(after, Event::CopyOrRestore { member });
        }
    }
    sim.queue.push(sim.now, Event::Cut { cut, lasts });
}
