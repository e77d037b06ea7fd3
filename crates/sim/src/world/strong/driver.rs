//! Runs each node's driver of strong namespaces, as the server's runtime does.
//!
//! Inputs wait for the node's next turn, which follows after a short random delay. One turn thus
//! often handles several inputs, and a paused node handles all that arrived during its pause.

use std::time::Duration;

use ringwood_strong::driver::{Effect, Input, JobResult};
use ringwood_strong::message::Frame;

use super::super::{Message, World};
use super::Step;
use crate::member::{StrongHost, Waiting};
use crate::queue::Moment;
use crate::strong::invariant::LIVENESS;

/// The longest time for which an input waits for its turn.
const TURN_DELAY_MAX: Moment = 300;
/// The number of consecutive turns after which a driver that is still due counts as spinning.
const SPINS_MAX: u32 = 1000;

impl World {
    /// Gives an input to a node's driver, if the node is running.
    pub(in crate::world) fn tell_driver(&mut self, member: usize, input: Input) {
        if let Some(host) = self.host(member) {
            host.inputs.push(input);
            self.request_turn(member);
        }
    }

    /// Makes a node's driver run a turn soon, if the node has a driver.
    pub(in crate::world) fn request_turn(&mut self, member: usize) {
        if self.host(member).is_some() {
            let delay = self.random.below(TURN_DELAY_MAX);
            self.schedule_turn(member, self.now + delay);
        }
    }

    pub(super) fn turn(&mut self, member: usize, life: u64) {
        let (now, time) = (self.now, self.time());
        let one = &self.members[member];
        let (is_same_process, paused_until) = (one.life == life, one.paused_until);
        let is_due = |host: &&mut StrongHost| is_same_process && host.next_turn == Some(now);
        let Some(host) = self.host(member).filter(is_due) else {
            return;
        };
        host.next_turn = None;
        if paused_until > now {
            return self.schedule_turn(member, paused_until);
        }
        self.members[member].show(now);
        let StrongHost { strong, inputs, .. } = self.host(member).expect("it is running");
        if strong.is_outdated(time) {
            strong.reconfigure(time);
        }
        let clocks = strong.now(time);
        inputs
            .drain(..)
            .for_each(|input| strong.handle(clocks, input));
        strong.turn(clocks);
        while let Some(effect) = self.host(member).and_then(|host| host.strong.poll_effect()) {
            self.perform_strong(member, effect);
        }
        self.after_turn(member);
        self.schedule_timer(member);
    }

    /// Runs one of a node's waiting jobs. Jobs overtake each other, as on a thread pool.
    pub(super) fn run_job(&mut self, member: usize, life: u64) {
        let jobs = self.host(member).map_or(0, |host| host.jobs.len());
        if self.members[member].life == life && jobs > 0 {
            let index = self.random.index(jobs);
            let job = self
                .host(member)
                .expect("it has jobs")
                .jobs
                .swap_remove(index);
            let (delay, result) = (self.random.below(self.mix.disk_max), job.run());
            self.schedule_strong(
                delay,
                Step::JobDone {
                    member,
                    life,
                    result,
                },
            );
        }
    }

    pub(super) fn finish_job(&mut self, member: usize, life: u64, result: JobResult) {
        if self.members[member].life == life {
            self.tell_driver(member, Input::JobDone(result));
        }
    }

    fn perform_strong(&mut self, member: usize, effect: Effect) {
        match effect {
            Effect::Reply { id, outcome } if self.mix.large => self.respond_to_large(id, outcome),
            Effect::Reply { id, outcome } => self.respond(id, outcome),
            Effect::Send(frame) => self.send_frame(member, frame),
            Effect::Write(ticket) => {
                let now = self.now;
                self.host(member).expect("it is running").writing_since = Some(now);
                self.persist(member, ticket, Waiting::Strong);
            }
            Effect::Run(job) => {
                self.host(member).expect("it is running").jobs.push(job);
                let (delay, life) = (
                    self.random.below(self.mix.disk_max),
                    self.members[member].life,
                );
                self.schedule_strong(delay, Step::RunJob { member, life });
            }
            Effect::Propose(command) => self.propose_at(member, command, Duration::from_secs(1)),
        }
    }

    pub(in crate::world) fn on_strong_written(
        &mut self,
        member: usize,
        result: ringwood_lsm::Result<()>,
    ) {
        if let Some(host) = self.host(member) {
            host.writing_since = None;
        }
        self.tell_driver(member, Input::Written(result));
    }

    fn send_frame(&mut self, member: usize, frame: Frame) {
        let sender = self.members[member].up.as_ref().map(|up| up.cluster.id());
        if let Some((sender, to)) = sender.zip(self.address(member, frame.to)) {
            self.send(member, to, Message::Strong { sender, frame });
        }
    }

    fn schedule_timer(&mut self, member: usize) {
        let now = self.now;
        let Some(host) = self.host(member) else {
            return;
        };
        let deadline = host.strong.next_deadline().map(|time| time.micros());
        host.spins = if deadline.is_some_and(|due| due <= now) {
            host.spins + 1
        } else {
            0
        };
        if host.spins > SPINS_MAX {
            let what = format!("the driver of n{member} is always due, at {deadline:?}");
            self.broken.get_or_insert((LIVENESS, what));
        } else if let Some(deadline) = deadline {
            self.schedule_turn(member, deadline.max(now + 1));
        }
    }

    fn schedule_turn(&mut self, member: usize, at: Moment) {
        let life = self.members[member].life;
        if let Some(host) = self.host(member)
            && host.next_turn.is_none_or(|next| at < next)
        {
            host.next_turn = Some(at);
            self.schedule_strong(at - self.now, Step::Turn { member, life });
        }
    }

    fn host(&mut self, member: usize) -> Option<&mut StrongHost> {
        self.members[member].up.as_mut()?.strong.as_mut()
    }
}
