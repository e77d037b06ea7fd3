//! Partial faults, which leave a node running but sick: a slow or hung disk, one cut link, or a wrong
//! clock.
//!
//! In an ordinary run they overlap with all other faults, and only safety is checked meanwhile. In a
//! run that checks progress they are the only faults, and occur one at a time.

use ringwood_env::SeededRandom;
use ringwood_protocol::raft::Role;

use crate::member::{Member, SlowSyncs};
use crate::mix::PartialFault;
use crate::queue::{MILLI, Moment, Queue, SECOND};
use crate::strong::{ADAPTS_WITHIN, Broken};
use crate::world::state::Sim;
use crate::world::{Event, World};

/// The length of the steady period before each fault.
const HEALTHY_FOR: Moment = 3 * SECOND;
/// The length of the steady period during each fault.
const SICK_FOR: Moment = 5 * SECOND;
/// How long a restart may take. A node waits three seconds for the clock of a peer that is down.
const RESTART_MAX: Moment = 4 * SECOND;
/// A node uses its own clock while that is within 500 ms of the majority's time, both when a TTL
/// starts and when it ends.
const TOLERATED_SKEW: Moment = SECOND;
/// A running store follows a jump of this size.
const HALF_HOUR_MS: i64 = 30 * 60 * 1000;
const DAY_MS: i64 = 48 * HALF_HOUR_MS;

/// One occurrence of a partial fault.
#[derive(Clone, Copy, Debug)]
pub(super) struct Episode {
    fault: PartialFault,
    victim: usize,
    /// The other end of the cut link, or the node that is down. It or the victim leads a shard.
    other: usize,
    lasts: Moment,
}

/// Injects one of `faults` after another until the fault phase is over, and announces the steady
/// periods to the clients.
pub(super) fn run_episodes(world: &mut World, faults: &[PartialFault]) -> Result<(), Broken> {
    let pass_steadily = |world: &mut World, adapting: Moment, steady: Moment| {
        let start = world.sim.now + adapting;
        world
            .strong
            .scripts()
            .expect_progress(start..start + steady);
        world.run_for(adapting + steady)
    };
    world.until(|world| world.sim.nodes.unsettled_group())?;
    pass_steadily(world, ADAPTS_WITHIN, HEALTHY_FOR)?;
    let end = world.sim.now + world.sim.mix.faults_for;
    while world.sim.now < end && !faults.is_empty() {
        let fault = *world.sim.random.pick(faults);
        let mut adapting = ADAPTS_WITHIN;
        if fault.changes_clock() {
            world.sim.lifetimes.skew = world.sim.mix.skew_ms_max * MILLI + TOLERATED_SKEW;
        }
        if fault == PartialFault::RestartAhead {
            adapting += RESTART_MAX;
            // Two clocks that disagree form no majority, so a new TTL starts at the later time.
            world.strong.scripts().allow_late_expiry();
        }
        if let Some(episode) = Episode::draw(&world.sim, fault, adapting + SICK_FOR) {
            episode.start(&mut world.sim);
        }
        pass_steadily(world, adapting, SICK_FOR)?;
        pass_steadily(world, ADAPTS_WITHIN, HEALTHY_FOR)?;
    }
    Ok(())
}

impl Episode {
    /// Chooses a leader and another running node, if there are any, and makes one of them the victim.
    pub(super) fn draw(sim: &Sim, fault: PartialFault, lasts: Moment) -> Option<Self> {
        let pick = |all: Vec<usize>| (!all.is_empty()).then(|| *sim.random.pick(&all));
        let leaders = (sim.nodes.copies()).filter(|copy| copy.status.role == Some(Role::Leader));
        let leader = pick(leaders.map(|copy| copy.member).collect())?;
        let running = (0..sim.nodes.len()).filter(|&at| sim.nodes[at].is_up());
        let peer = pick(running.filter(|&at| at != leader).collect())?;
        let (victim, other) = *sim.random.pick(&[(leader, peer), (peer, leader)]);
        Some(Self {
            fault,
            victim,
            other,
            lasts,
        })
    }

    /// Begins the fault, which ends by itself.
    pub(super) fn start(self, sim: &mut Sim) {
        sim.log(|| format!("a partial fault begins: {self:?}"));
        sim.report.partial_faults += 1;
        let victim = &mut sim.nodes[self.victim];
        self.inject(victim, &mut sim.queue, &sim.random, sim.now);
    }

    fn inject(
        self,
        node: &mut Member,
        queue: &mut Queue<Event>,
        random: &SeededRandom,
        now: Moment,
    ) {
        let (victim, other, lasts) = (self.victim, self.other, self.lasts);
        let until = now + lasts;
        let cut = |cut| Event::Cut { cut, lasts };
        match self.fault {
            PartialFault::SlowDisk => {
                let delay = 600 * MILLI + random.below(600 * MILLI);
                node.slow_syncs = SlowSyncs { until, delay };
            }
            PartialFault::HungDisk => node.disk_stalled_until = node.disk_stalled_until.max(until),
            PartialFault::CutLink => queue.push(now, cut(vec![(victim, other), (other, victim)])),
            PartialFault::OneWayLink => queue.push(now, cut(vec![(victim, other)])),
            PartialFault::ClockAhead => node.leap_ms = *random.pick(&[HALF_HOUR_MS, DAY_MS]),
            PartialFault::ClockBehind => node.leap_ms = -*random.pick(&[HALF_HOUR_MS, DAY_MS]),
            PartialFault::RestartAhead => {
                node.leap_ms = DAY_MS;
                for (member, down_for) in [(other, lasts), (victim, random.below(300 * MILLI))] {
                    queue.push(now, Event::Crash { member, down_for });
                }
            }
        }
        if self.fault.changes_clock() {
            node.was_off_time = true;
            queue.push(until, Event::SetClocks);
        }
    }
}
