//! Runs each node's lanes of strong namespaces, as the server's runtime does.
//!
//! Inputs wait for the node's next turn, which follows after a short random delay. One turn thus
//! often handles several inputs, and a paused node handles all that arrived during its pause.

use std::time::Duration;

use ringwood_strong::driver::{Effect, Input, JobResult};
use ringwood_strong::message::Frame;
use ringwood_types::NodeId;

use super::{Step, schedule_strong};
use crate::member::{StrongHost, Waiting};
use crate::queue::Moment;
use crate::strong::invariant::LIVENESS;
use crate::world::requester::STRONG_BACKUP_IDS;
use crate::world::state::Sim;
use crate::world::state::nodes::Nodes;
use crate::world::{Event, Message, World};

/// The longest time for which an input waits for its turn.
const TURN_DELAY_MAX: Moment = 300;
/// The longest time between the turns of two lanes that both have work.
const LANE_DELAY_MAX: Moment = 50;
/// The number of consecutive turns after which a driver that is still due counts as spinning.
const SPINS_MAX: u32 = 1000;

impl Sim {
    /// Gives an input to a node's driver, if the node is running.
    pub(crate) fn driver_input(&mut self, member: usize, input: Input) {
        if let Some(host) = self.nodes.host(member) {
            host.push(input);
            self.request_turn(member);
        }
    }

    /// Makes a node's driver run a turn soon, if the node has a driver.
    pub(crate) fn request_turn(&mut self, member: usize) {
        if self.nodes.host(member).is_some() {
            let delay = self.random.below(TURN_DELAY_MAX);
            self.schedule_turn(member, self.now + delay);
        }
    }

    fn schedule_turn(&mut self, member: usize, at: Moment) {
        let life = self.nodes[member].life;
        if let Some(host) = self.nodes.host(member)
            && host.next_turn.is_none_or(|next| at < next)
        {
            host.next_turn = Some(at);
            self.queue.push(at, Event::DriverTurn { member, life });
        }
    }
}

impl World {
    pub(crate) fn driver_turn(&mut self, member: usize, life: u64) {
        let (now, time) = (self.sim.now, self.sim.time());
        let one = &self.sim.nodes[member];
        let (is_same_process, paused_until) = (one.life == life, one.paused_until);
        let is_due = |host: &&mut StrongHost| is_same_process && host.next_turn == Some(now);
        let Some(host) = self.sim.nodes.host(member).filter(is_due) else {
            return;
        };
        host.next_turn = None;
        if paused_until > now {
            return self.sim.schedule_turn(member, paused_until);
        }
        self.sim.nodes[member].show(now);
        let host = self.sim.nodes.host(member).expect("it is running");
        if self.sim.mix.notices_pauses {
            host.notice_pause(paused_until);
        }
        let (lane, effects) = host.step(time);
        for effect in effects {
            if self.sim.nodes.host(member).is_some() {
                self.perform_strong(member, lane, effect);
            }
        }
        self.strong.after_turn(&self.sim, member);
        (self.strong.splits).after_turn(&mut self.sim, &mut self.control, member);
        schedule_timer(&mut self.sim, member);
    }

    fn perform_strong(&mut self, member: usize, lane: usize, effect: Effect) {
        let (sim, control) = (&mut self.sim, &mut self.control);
        match effect {
            Effect::Reply { id, outcome } if sim.mix.large || sim.mix.switches.is_some() => {
                self.large.respond_to_large(sim, id, outcome)
            }
            Effect::Reply { id, outcome } if STRONG_BACKUP_IDS.contains(&id) => {
                self.backups.respond_to_strong(sim, id, outcome);
            }
            Effect::Reply { id, outcome } => self.strong.respond(sim, id, outcome),
            Effect::Send(frame) => send_frame(sim, member, frame),
            Effect::Write(ticket) => sim.persist(member, ticket, Waiting::Strong(lane)),
            Effect::Run(job) => {
                sim.nodes
                    .host(member)
                    .expect("it is running")
                    .jobs
                    .push(job);
                let delay = sim.random.below(sim.mix.disk_max);
                let life = sim.nodes[member].life;
                schedule_strong(sim, delay, Step::RunJob { member, life });
            }
            Effect::Propose(command) => {
                control.propose_at(sim, member, command, Duration::from_secs(1))
            }
        }
    }
}

impl Nodes {
    fn host(&mut self, member: usize) -> Option<&mut StrongHost> {
        self[member].up.as_mut()?.strong.as_mut()
    }
}

/// Runs one of a node's waiting jobs. Jobs overtake each other, as on a thread pool.
pub(super) fn run_job(sim: &mut Sim, member: usize, life: u64) {
    let jobs = sim.nodes.host(member).map_or(0, |host| host.jobs.len());
    if sim.nodes[member].life == life && jobs > 0 {
        let index = sim.random.index(jobs);
        let mut job = sim
            .nodes
            .host(member)
            .expect("it has jobs")
            .jobs
            .swap_remove(index);
        if sim.mix.cold_data {
            crate::world::cold_data::complete_reads(sim, job.fetch());
        }
        let (delay, result) = (sim.random.below(sim.mix.disk_max), job.run());
        schedule_strong(sim, delay, Step::JobDone(member, life, result));
    }
}

pub(super) fn finish_job(sim: &mut Sim, member: usize, life: u64, result: JobResult) {
    if sim.nodes[member].life == life {
        sim.driver_input(member, Input::JobDone(result));
    }
}

pub(crate) fn on_strong_written(
    sim: &mut Sim,
    member: usize,
    lane: usize,
    result: ringwood_lsm::Result<()>,
) {
    if let Some(host) = sim.nodes.host(member) {
        host.written(lane, result);
    }
    sim.request_turn(member);
}

fn send_frame(sim: &mut Sim, member: usize, frame: Frame) {
    let sender = sim.nodes[member].up.as_ref().map(|up| up.cluster.id());
    if let Some((sender, to)) = sender.zip(sim.nodes.address(member, frame.to)) {
        sim.send(member, to, Message::Strong { sender, frame });
    }
}

fn schedule_timer(sim: &mut Sim, member: usize) {
    let now = sim.now;
    let Some(host) = sim.nodes.host(member) else {
        return;
    };
    let deadline = host.next_deadline().map(|time| time.micros());
    if host.spins() > SPINS_MAX {
        let what = format!("the driver of n{member} is always due, at {deadline:?}");
        sim.violate(LIVENESS, what);
    } else if let Some(deadline) = deadline {
        let earliest = now + 1 + sim.random.below(LANE_DELAY_MAX);
        sim.schedule_turn(member, deadline.max(earliest));
    }
}

pub(crate) fn receive_frame(sim: &mut Sim, to: usize, from: NodeId, frame: Frame) {
    // A connection's handshake refuses another node that has taken over the address.
    if (sim.nodes[to].up.as_ref()).is_some_and(|up| up.cluster.id() == frame.to) {
        let Frame { kind, payload, .. } = frame;
        let input = Input::Frame {
            from,
            kind,
            payload,
        };
        sim.driver_input(to, input);
    }
}
