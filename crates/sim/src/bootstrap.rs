//! Deterministic simulation of the bootstrap election.
//!
//! One to seven machines run the shipped [`Election`] with identical settings. They start in any
//! order, crash, lose their disks and are partitioned, and messages are lost, duplicated and late.
//! A run has three stages:
//!
//! 1. Faults occur for a few seconds.
//! 2. The faults stop, and all machines must become members of one cluster.
//! 3. All machines but one lose their disks at once, and must join that cluster again.
//!
//! A founded cluster is only a number here. `foundings` checks each founding. `first_node` simulates
//! a cluster whose founder has no seeds.

mod first_node;
mod foundings;
mod machine;

use std::time::Duration;

#[cfg(feature = "plant")]
use ringwood_control::bootstrap::injected_bugs::Plant;
use ringwood_control::bootstrap::{Answer, Election, Phase, Record, Seed, Status};
use ringwood_env::SeededRandom;
use ringwood_protocol::Time;

use crate::queue::{MILLI, Moment, Queue, SECOND};
use foundings::Foundings;
use machine::{Machine, Process};

pub use first_node::FirstNodeWorld;

/// The time after which a round ends without its missing answers.
const ROUND_TIMEOUT: Moment = 200 * MILLI;
/// The time within which the machines must form a cluster once the faults have stopped.
const HEALING_TIME: Moment = 60 * SECOND;

/// An injected bug.
#[cfg(feature = "plant")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// A bug in the state machine.
    Election(Plant),
    /// The caller reports a record as stored before it is durable.
    SentBeforeStored,
}

/// One run of the simulation.
pub struct BootstrapWorld {
    random: SeededRandom,
    now: Moment,
    queue: Queue<Event>,
    machines: Vec<Machine>,
    expect: usize,
    /// The number of machines that the seed addresses name. They are the first ones.
    seeds: usize,
    /// Whether one host name stands for all seeds.
    has_one_name: bool,
    loses_disks: bool,
    /// The probability that a message is lost, or else duplicated, or else late.
    fault_rate: f64,
    /// The side of the network partition on which each machine is.
    sides: Vec<bool>,
    faults_end: Moment,
    foundings: Foundings,
    /// Whether a candidate has lost its disk. Its voters then wait for an operator.
    has_lost_candidate: bool,
    /// The source of the numbers that identify steps.
    steps: u64,
    #[cfg(feature = "plant")]
    bug: Option<Bug>,
}

/// A machine, and the step of its process that an event belongs to.
type Step = (usize, u64);

#[derive(Clone)]
enum Event {
    Fault,
    Start(usize),
    BeginRound(Step),
    Poll(Step, usize, Status),
    Reply(Step, usize, Answer),
    EndRound(Step),
    Stored(Step),
    CreatedStore(Step, usize),
}

impl BootstrapWorld {
    /// Draws the machines, their settings and the fault rates from a seed.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        let random = SeededRandom::new(seed);
        let count = *random.pick(&[1, 2, 3, 3, 3, 4, 5, 5, 5, 6, 7]);
        let or_fewer = |chance| match random.chance(chance) {
            true => 1 + random.index(count),
            false => count,
        };
        Self {
            now: 0,
            queue: Queue::new(),
            machines: (0..count).map(Machine::new).collect(),
            expect: or_fewer(0.7),
            seeds: or_fewer(0.2),
            has_one_name: random.chance(0.5),
            loses_disks: random.chance(0.3),
            fault_rate: *random.pick(&[0.0, 0.1, 0.3]),
            sides: vec![false; count],
            faults_end: SECOND + random.below(5 * SECOND),
            foundings: Foundings::default(),
            has_lost_candidate: false,
            steps: 0,
            #[cfg(feature = "plant")]
            bug: None,
            random,
        }
    }

    /// Injects a bug.
    #[cfg(feature = "plant")]
    #[must_use]
    pub const fn with_bug(mut self, bug: Bug) -> Self {
        self.bug = Some(bug);
        self
    }

    /// Runs all stages.
    ///
    /// # Errors
    /// A description of the first violation, which begins with the invariant or with `liveness`.
    pub fn run(mut self) -> Result<(), String> {
        for at in 0..self.machines.len() {
            self.schedule(300 * MILLI, Event::Start(at));
        }
        self.schedule(0, Event::Fault);
        self.run_until(self.faults_end, |_| false)?;
        let is_formed = |world: &Self| world.machines.iter().all(|one| one.cluster.is_some());
        // Lost disks may stall the election or, beyond the assumptions, cause a second founding.
        if self.has_lost_candidate {
            return self.run_until(self.now + 2 * SECOND, is_formed).map(drop);
        }
        if !self.run_until(self.now + HEALING_TIME, is_formed)? {
            return Err("liveness: some machines have not joined a cluster".into());
        }
        let founded = self.foundings.count();
        self.start(0);
        for at in 1..self.machines.len() {
            self.crash(at, true);
        }
        match self.run_until(self.now + HEALING_TIME, is_formed)? {
            _ if self.foundings.count() > founded => {
                Err("bootstrap-2: a cluster was founded while a member responded".into())
            }
            true => Ok(()),
            false => Err("liveness: some machines have not joined again".into()),
        }
    }

    /// Handles events until `is_done` holds or the time `end` has come. Returns `is_done`.
    fn run_until(&mut self, end: Moment, is_done: impl Fn(&Self) -> bool) -> Result<bool, String> {
        while !is_done(self)
            && self.now < end
            && let Some((now, event)) = self.queue.pop()
        {
            self.now = now;
            self.handle(event)?;
        }
        Ok(is_done(self))
    }

    fn handle(&mut self, event: Event) -> Result<(), String> {
        match event {
            Event::Fault => self.inject_fault(),
            Event::Start(at) => self.start(at),
            Event::BeginRound(step) => self.begin_round(step),
            Event::Poll(step, to, status) => {
                if let Some(answer) = self.machines[to].answer(Time::from_micros(self.now), status)
                {
                    self.send(to, step.0, Event::Reply(step, to, answer));
                }
            }
            Event::Reply(step, from, answer) => {
                if let Some(process) = self.process(step) {
                    process.answers[from] = answer;
                    if !process.answers.contains(&Answer::Silent) {
                        self.end_round(step);
                    }
                }
            }
            Event::EndRound(step) => self.end_round(step),
            Event::Stored(step) => {
                if let Some(record) = self.process(step).and_then(|one| one.writing.take()) {
                    self.persist(step.0, record.clone())?;
                    let process = self.process(step).expect("the process is running");
                    process.election.on_stored(record);
                    self.proceed(step.0);
                }
            }
            Event::CreatedStore(step, cluster) => {
                if self.process(step).is_some() {
                    self.machines[step.0].become_member(cluster);
                }
            }
        }
        Ok(())
    }

    fn inject_fault(&mut self) {
        if self.now >= self.faults_end {
            return;
        }
        let at = self.random.index(self.machines.len());
        match self.random.below(8) {
            0 => self.sides.fill(false),
            1 | 2 => self.sides.fill_with(|| self.random.chance(0.5)),
            3 => self.crash(at, self.loses_disks),
            _ => self.crash(at, false),
        }
        self.schedule(200 * MILLI, Event::Fault);
    }

    /// Kills a machine's process, which loses a write in progress, and schedules its restart.
    fn crash(&mut self, at: usize, loses_disk: bool) {
        self.machines[at].stop();
        if loses_disk {
            self.has_lost_candidate |= self.machines[at].wipe();
        }
        self.schedule(300 * MILLI, Event::Start(at));
    }

    fn start(&mut self, at: usize) {
        let expect = u32::try_from(self.expect).expect("there are few machines");
        let Some((node, record)) = self.machines[at].start(&self.random) else {
            return;
        };
        // Safety must not depend on listening here, and few processes would live long enough.
        let election = Election::new(node, expect, record).with_listening_time(Duration::ZERO);
        let election = self.plant(election);
        self.machines[at].process = Some(Process::new(election));
        self.proceed(at);
    }

    /// Schedules the next step of a process whose record is durable.
    fn proceed(&mut self, at: usize) {
        let (step, process) = self.next_step(at);
        let reached = (process.answers.iter()).position(|answer| *answer == Answer::Member);
        let cluster = match process.election.record().clone() {
            Record {
                id,
                phase: Phase::Founding { .. },
                ..
            } => self.foundings.cluster_of(id),
            // A join request may fail.
            Record {
                phase: Phase::Joining {},
                ..
            } if self.random.chance(0.5) => reached.and_then(|seed| self.machines[seed].cluster),
            _ => None,
        };
        match cluster {
            Some(cluster) => self.schedule(SECOND, Event::CreatedStore(step, cluster)),
            None => self.schedule(50 * MILLI, Event::BeginRound(step)),
        }
    }

    fn begin_round(&mut self, step: Step) {
        let (at, seeds) = (step.0, self.seeds);
        let Some(process) = self.process(step) else {
            return;
        };
        process.answers = vec![Answer::Silent; seeds];
        let status = process.election.status();
        for to in 0..seeds {
            match to == at {
                true => self.schedule(0, Event::Reply(step, to, Answer::Own)),
                false => self.send(at, to, Event::Poll(step, to, status.clone())),
            }
        }
        (self.queue).push(self.now + ROUND_TIMEOUT, Event::EndRound(step));
    }

    fn end_round(&mut self, step: Step) {
        let (now, has_one_name) = (Time::from_micros(self.now), self.has_one_name);
        let is_hasty = self.sends_before_storing();
        let Some(process) = self.process(step) else {
            return;
        };
        let addresses_per_name = if has_one_name { usize::MAX } else { 1 };
        let seed = |answers: &[Answer]| Seed {
            v4: answers.to_vec(),
            v6: Vec::new(),
        };
        let seeds: Vec<Seed> = process
            .answers
            .chunks(addresses_per_name)
            .map(seed)
            .collect();
        let Some(record) = process.election.on_round(now, &seeds) else {
            return self.proceed(step.0);
        };
        if is_hasty {
            process.election.on_stored(record.clone());
        }
        process.writing = Some(record);
        let (step, _) = self.next_step(step.0);
        self.schedule(200 * MILLI, Event::Stored(step));
    }

    fn persist(&mut self, at: usize, record: Record) -> Result<(), String> {
        if let Phase::Founding { voters } = &record.phase {
            let voters = voters.iter().map(|one| (machine::index_of(one), one.id));
            self.foundings.add((at, record.id), voters, self.expect)?;
        }
        self.machines[at].persist(record);
        Ok(())
    }

    fn send(&mut self, from: usize, to: usize, event: Event) {
        if self.now >= self.faults_end {
            return self.schedule(5 * MILLI, event);
        }
        if self.sides[from] != self.sides[to] || self.random.chance(self.fault_rate) {
            return;
        }
        if self.random.chance(self.fault_rate) {
            self.schedule(2 * SECOND, event.clone());
        }
        let is_late = self.random.chance(self.fault_rate);
        self.schedule(if is_late { SECOND } else { 20 * MILLI }, event);
    }

    /// Schedules an event after a random delay of at most `delay_max`.
    fn schedule(&mut self, delay_max: Moment, event: Event) {
        let at = self.now + self.random.below(delay_max + 1);
        self.queue.push(at, event);
    }

    /// Moves a running process to a new step, which cancels the events of its earlier steps.
    fn next_step(&mut self, at: usize) -> (Step, &mut Process) {
        self.steps += 1;
        let process = self.machines[at].process.as_mut();
        let process = process.expect("the process is running");
        process.step = self.steps;
        ((at, self.steps), process)
    }

    fn process(&mut self, (at, step): Step) -> Option<&mut Process> {
        let process = self.machines[at].process.as_mut();
        process.filter(|process| process.step == step)
    }

    fn plant(&self, election: Election) -> Election {
        #[cfg(feature = "plant")]
        if let Some(Bug::Election(bug)) = self.bug {
            return election.planted(bug);
        }
        election
    }

    fn sends_before_storing(&self) -> bool {
        cfg_select! {
            feature = "plant" => self.bug == Some(Bug::SentBeforeStored),
            _ => false,
        }
    }
}
