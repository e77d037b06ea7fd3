//! The shared state of a run: time, randomness, the event queue, the machines and the history.

mod network;
pub(super) mod nodes;
pub(super) mod story;

use std::cell::OnceCell;

use ringwood_env::SeededRandom;
use ringwood_lsm::Ticket;
use ringwood_node::Node;
use ringwood_protocol::Time;

use super::Event;
use crate::history::History;
use crate::lifetimes::Lifetimes;
use crate::member::Waiting;
use crate::mix::{Aim, Mix};
use crate::promises::Promises;
use crate::queue::{MILLI, Moment, Queue};
use crate::report::Report;
use crate::strong::Broken;
use network::Network;
use nodes::Nodes;
use story::Story;

/// The state that all parts of a run share. Checkers get it as `&Sim`, through which they can
/// report a violation, but cannot schedule an event, stop a node or edit the history.
pub(crate) struct Sim {
    pub(crate) mix: Mix,
    /// The main random stream. An additional draw changes the rest of the run.
    pub(crate) random: SeededRandom,
    pub(crate) now: Moment,
    pub(crate) queue: Queue<Event>,
    pub(crate) nodes: Nodes,
    pub(crate) network: Network,
    /// The number of replicas for which each machine has room. It is empty if the disks are unlimited.
    pub(crate) disk_slots: Vec<u64>,
    /// The stops that the event loop has not yet announced.
    pub(crate) stops: Vec<Stop>,
    /// When the cluster had formed, and clients and faults started.
    pub(crate) began: Moment,
    /// Whether faults are disabled, as they are before and after the fault phase.
    pub(crate) healing: bool,
    /// Whether the clients have stopped sending requests.
    pub(crate) finishing: bool,
    pub(crate) history: History,
    pub(crate) lifetimes: Lifetimes,
    pub(crate) promises: Promises,
    /// The first violation that a checker has reported.
    pub(crate) violation: OnceCell<Broken>,
    pub(crate) report: Report,
    pub(crate) story: Option<Story>,
}

/// The end of a node's process.
#[derive(Clone, Copy)]
pub(crate) struct Stop {
    pub(crate) member: usize,
    /// The position of the event queue at the time of the stop.
    pub(crate) position: u64,
}

impl Sim {
    pub(super) fn new(mix: Mix) -> Self {
        let random = SeededRandom::new(mix.seed);
        Self {
            nodes: Nodes::new(&mix, &random),
            disk_slots: mix.draw_disk_slots(),
            lifetimes: Lifetimes {
                has_windows: mix.expiring_counters,
                skew: mix.skew_ms_max * MILLI,
                ..Lifetimes::default()
            },
            promises: Promises {
                has_regions: mix.regions.is_some(),
                may_drop_hints: mix.hints_kept_for > 0
                    || mix.damage.is_some()
                    || (mix.regions).is_some_and(|regions| regions.queue_len_max.is_some()),
                ..Promises::default()
            },
            mix,
            random,
            now: 1,
            queue: Queue::new(),
            network: Network::default(),
            stops: Vec::new(),
            began: 0,
            healing: true,
            finishing: false,
            history: History::default(),
            violation: OnceCell::new(),
            report: Report::default(),
            story: None,
        }
    }

    pub(super) fn schedule(&mut self, delay: Moment, event: Event) {
        self.queue.push(self.now + delay, event);
    }

    /// Reports a violation. The run fails with the first one.
    pub(super) fn violate(&self, invariant: u8, what: String) {
        self.violation.get_or_init(|| (invariant, what));
    }

    pub(super) fn take_violation(&mut self) -> Result<(), Broken> {
        self.violation.take().map_or(Ok(()), Err)
    }

    /// Returns the current monotonic time, which is the same on all nodes.
    pub(super) fn time(&self) -> Time {
        Time::from_micros(self.now)
    }

    /// Advances the clock of a node, and returns the node if it is running.
    pub(super) fn node(&mut self, member: usize) -> Option<Node> {
        self.nodes[member].show(self.now);
        self.nodes.running_node(member)
    }

    /// Records that a node has stopped. The event loop drops the node's work before the next event.
    pub(super) fn note_stop(&mut self, member: usize) {
        let position = self.queue.position();
        self.stops.push(Stop { member, position });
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

    pub(super) fn persist(&mut self, member: usize, ticket: Ticket, waiting: Waiting) {
        self.nodes[member].persisting.push((ticket, waiting));
        self.begin_disk(member);
    }

    pub(super) fn begin_disk(&mut self, member: usize) {
        // A slow disk would take minutes for the tiny snapshot chunks with which a cluster forms.
        let is_forming_shards = self.began == 0 && self.mix.strong.is_some();
        let slow = self.nodes[member].disk_is_slow && !is_forming_shards;
        if self.nodes[member].disk_is_busy {
            return;
        }
        self.nodes[member].disk_is_busy = true;
        let takes = 1 + self.random.below(self.mix.disk_max);
        let takes = if slow { takes * 100 } else { takes };
        let takes = takes + self.nodes[member].slow_syncs.delay_at(self.now);
        let life = self.nodes[member].life;
        self.schedule(takes, Event::DiskDone { member, life });
    }

    /// Records that a disk is lost or a replica moves, so that only quorums are certain to intersect.
    pub(super) fn note_upset(&mut self) {
        self.promises.first_upset.get_or_insert(self.now);
    }
}
