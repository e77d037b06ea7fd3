//! Damages disks, and runs each node's healer as the server does. An operator only accepts the loss of
//! doubtful keys.

mod keys;

use ringwood_control::topology::NodeState;
use ringwood_node::{Witnesses, rebuild_obstacle};

use super::{can_lose, compact, crash};
use crate::history::{Kind, Told};
use crate::member::Member;
use crate::mix::DamageMix;
use crate::queue::{MILLI, Moment, SECOND};
use crate::world::Event;
use crate::world::checks::contents::check_contents;
use crate::world::control::ControlPlane;
use crate::world::losses::lose_disk;
use crate::world::state::Sim;

const TICK: Moment = 200 * MILLI;

/// Runs one step of every healer, and perhaps injects damage.
pub(in crate::world) fn tick(sim: &mut Sim, control: &mut ControlPlane) {
    // Without a pause, one request could meet the old damage of one node and the new damage of another.
    let pauses = sim.mix.damage == Some(DamageMix::Alone)
        && sim.nodes.iter().any(|one| one.injected.remains);
    for at in 0..sim.nodes.len() {
        // Healing may drop a whole range, which includes writes that arrived after the damage.
        if sim.nodes[at].injected.remains && !sim.nodes[at].is_spare {
            lose_disk(sim, at);
        }
        if sim.nodes[at].paused_until <= sim.now && !sim.nodes[at].is_spare {
            run_healer(sim, at);
            check_identity(sim, at);
            rebuild_if_confirmed(sim, control, at);
        }
    }
    keys::follow_doubts(sim, control);
    let at = sim.random.index(sim.nodes.len());
    if !sim.healing
        && let Some(node) = sim.node(at)
    {
        // Frequent flushes leave older values of a key below the damaged ones.
        sim.nodes[at].unless_faulty(node.engine().flush());
        sim.nodes[at].work();
        if !pauses && sim.random.chance(0.4) {
            match sim.mix.damage {
                Some(DamageMix::SecondFault { .. }) => strike_twice(sim, control, at),
                Some(DamageMix::AllCopies) => strike_all(sim),
                _ => strike(sim, at),
            }
        }
    }
    if sim.mix.damage.is_some_and(DamageMix::spreads) && !sim.healing {
        observe(sim);
    }
    sim.schedule(TICK, Event::Heal);
}

/// Ends the damage of a run that the nodes need not heal, and checks the clients of one without other faults.
pub(super) fn end(sim: &mut Sim) {
    for id in std::mem::take(&mut sim.promises.hinted) {
        sim.history.terms_mut(id).sloppy = sim.promises.hint_holders_lost(sim.history.op(id)) > 0;
    }
    match sim.mix.damage {
        Some(DamageMix::SecondFault { is_alone: true }) => keys::check_served(sim),
        Some(DamageMix::Majority) => sim.nodes.iter_mut().for_each(Member::undo_damage),
        Some(DamageMix::Alone) => {
            // The first requests may precede their namespaces.
            let mut ops = sim
                .history
                .ops
                .iter()
                .filter(|op| op.began > sim.began + SECOND)
                // Only one replica can apply an increment with an id, so its client must retry.
                .filter(|op| !matches!((op.kind, op.told), (Kind::Count, Told::NotApplied)));
            if let Some(op) =
                ops.find(|op| matches!(op.told, Told::Unknown | Told::NotApplied | Told::Refused))
            {
                sim.violate(
                    46,
                    format!("a client notices the damage of one node: {op:?}"),
                );
            }
        }
        Some(
            DamageMix::Minority
            | DamageMix::ErasedLog
            | DamageMix::AllCopies
            | DamageMix::SecondFault { is_alone: false },
        )
        | None => {}
    }
}

/// Records the facts that can excuse a failed request or a lost hint.
fn observe(sim: &mut Sim) {
    for at in 0..sim.nodes.len() {
        let injected = &mut sim.nodes[at].injected;
        if injected.has_hit_hints {
            // The node gives up a range of hints when it heals, which may include later ones.
            injected.has_hit_hints = injected.remains;
            let held = sim.promises.drained..=sim.now;
            sim.promises.hint_losses.push((at, held));
        }
    }
    let members = sim.nodes.iter().filter(|one| !one.is_spare);
    let backlog = |one: &Member| {
        let node = one.serving()?;
        Some(node.hints().backlog().count + node.intents().backlog().count)
    };
    match members.map(backlog).sum::<Option<u64>>() {
        Some(0) => sim.promises.drained = sim.now,
        Some(_) => {}
        None => _ = sim.promises.absences.insert(sim.now),
    }
    if sim.mix.damage == Some(DamageMix::SecondFault { is_alone: true }) {
        keys::note_outages(sim);
    }
}

/// Damages a node of a healthy cluster, and may empty another disk before that damage is found. While
/// only one node has a fault, this damages a second one.
fn strike_twice(sim: &mut Sim, control: &mut ControlPlane, at: usize) {
    // A strong run is so short that its cluster is seldom healthy twice. Its first fault waits for data.
    let is_first_strong = sim.mix.strong.is_some() && sim.report.files_damaged == 0;
    if is_first_strong && sim.now < sim.began + 3 * SECOND {
        return;
    }
    let other = sim.random.index(sim.nodes.len());
    let wipes = other != at && can_lose(sim, other) && (is_first_strong || sim.random.chance(0.4));
    let is_rebuilding = sim.nodes.topology().is_none_or(|topology| {
        let mut replicas = topology.partitions().iter().flat_map(|one| &one.replicas);
        replicas.any(|one| one.rebuilding) || sim.nodes.unsettled_group().is_some()
    });
    let is_faulty = |one: &&Member| one.injected.remains || one.newcomer.is_some();
    if sim.nodes.iter().filter(is_faulty).count() + usize::from(is_rebuilding) < 2 {
        strike(sim, at);
    }
    if wipes {
        sim.report.wiped += 1;
        lose_disk(sim, other);
        control.wipe_and_join(sim, other);
        sim.nodes[other].injected.was_wiped = true;
    }
}

fn strike_all(sim: &mut Sim) {
    if sim.report.files_damaged > 0 || sim.now < sim.began + 5 * SECOND {
        return;
    }
    for at in 0..sim.nodes.len() {
        compact(sim, at);
        sim.nodes[at].damage_first_keys();
        lose_disk(sim, at);
        sim.report.files_damaged += 1;
    }
}

fn strike(sim: &mut Sim, at: usize) {
    let is_minority = sim.mix.damage == Some(DamageMix::Minority);
    let spreads = sim.mix.damage == Some(DamageMix::Majority)
        && sim.nodes.iter().any(|one| one.injected.remains);
    let is_second = matches!(sim.mix.damage, Some(DamageMix::SecondFault { .. }));
    if !spreads && !is_second && !can_lose(sim, at) {
        return;
    }
    let identity = sim
        .node(at)
        .and_then(|node| node.groups())
        .map(|groups| groups.me);
    let erases = sim.mix.damage == Some(DamageMix::ErasedLog);
    let is_stopped = erases || (is_minority && sim.random.chance(0.4));
    if is_stopped {
        crash(sim, at, sim.random.below(2 * SECOND));
    }
    for _ in 0..=sim.random.below(3) {
        let member = &mut sim.nodes[at];
        let done = if erases || (is_stopped && sim.random.chance(0.2)) {
            member.injected.erased_under = identity;
            member.damage_log_tail(erases || sim.random.chance(0.5))
        } else {
            member.damage_file(&sim.random, is_minority && sim.random.chance(0.3))
        };
        if let Some(done) = done {
            sim.report.files_damaged += 1;
            lose_disk(sim, at);
            sim.log(|| format!("n{at} {done}"));
        }
    }
}

fn run_healer(sim: &mut Sim, at: usize) {
    let Some(node) = sim.node(at) else {
        return;
    };
    let healer = sim.nodes[at].up.as_mut().and_then(|up| up.healer.as_mut());
    let Some(healer) = healer.filter(|healer| healer.has_work()) else {
        return;
    };
    for notice in healer.step() {
        sim.log(|| format!("n{at} {}", notice.message));
        sim.report.files_healed += u64::from(!notice.is_warning);
        if notice.message.contains("differs") {
            sim.violate(30, format!("n{at} {}", notice.message));
        }
    }
    let member = &mut sim.nodes[at];
    if member.injected.remains {
        member.work();
        let is_quiet = node.damage().files.is_empty() && member.serving().is_some();
        member.injected.remains = !(is_quiet && member.is_intact());
        check_contents(sim, at);
    }
    sim.request_turn(at);
}

/// Invariant 46: a node that knows of a lost log frame never votes under its old identity.
fn check_identity(sim: &Sim, at: usize) {
    let member = &sim.nodes[at];
    if let Some((node, old)) = member.serving().zip(member.injected.erased_under)
        && node.engine().open_report().is_set_back
        && node.groups().is_some_and(|groups| groups.me == old)
    {
        sim.violate(
            46,
            format!("n{at} votes although it has lost the end of its log"),
        );
    }
}

fn rebuild_if_confirmed(sim: &mut Sim, control: &mut ControlPlane, at: usize) {
    let member = &sim.nodes[at];
    let running = member.up.as_ref();
    if !running.map_or(member.injected.cannot_open, |up| {
        up.node.damage().needs_rebuild()
    }) {
        return;
    }
    let Some((topology, leader)) = sim.nodes.topology().zip(sim.nodes.leader()) else {
        return;
    };
    let witness = |one: &Member| {
        let node = one
            .serving()
            .filter(|node| node.damage().files.is_empty())?;
        let strong = one.up.as_ref()?.strong.as_ref();
        Some((
            node.identity().node,
            strong.map_or(Some(Default::default()), |host| host.report())?,
        ))
    };
    let witnesses: Witnesses = sim.nodes.iter().filter_map(witness).collect();
    let named = topology
        .nodes()
        .filter(|node| node.name == member.site.name);
    let mut present = named.filter(|node| node.state != NodeState::Removed);
    // A node that was removed meanwhile joins as a new one.
    if present.all(|node| {
        rebuild_obstacle(topology, leader.members.voters(), node.id, &witnesses).is_none()
    }) {
        drop(present);
        sim.report.rebuilt += 1;
        lose_disk(sim, at);
        control.wipe_and_join(sim, at);
    }
}
