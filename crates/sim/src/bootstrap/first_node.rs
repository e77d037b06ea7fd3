//! Deterministic simulation of a cluster whose founder has no seeds (`bootstrap-4`).
//!
//! Machine 0 is the first node, and the other machines only join. Every machine keeps its settings
//! through crashes and lost disks. A run has three stages, and each ends when the faults have stopped
//! and all machines are members:
//!
//! 1. The cluster forms, while machines crash and links are cut.
//! 2. The first node loses its disk several times under the same faults, so it often starts alone.
//! 3. All machines but the last lose their disks at once. The last one can call the others, but
//!    they cannot reach it for a while.
//!
//! One member always keeps its disk, so every second founding is a violation.

#[cfg(feature = "plant")]
use ringwood_control::bootstrap::injected_bugs::Plant;
use ringwood_control::bootstrap::{Answer, Election, Phase, Seed};
use ringwood_env::SeededRandom;
use ringwood_protocol::Time;

use super::HEALING_TIME;
use super::machine::{Machine, Process};
use crate::queue::{MILLI, Moment, SECOND};

/// The time between two rounds of a machine.
const STEP: Moment = 250 * MILLI;
/// The longest pause between two attempts of a member to connect to a missing peer.
const CALL_PAUSE_MAX: Moment = 2 * SECOND;
/// The longest duration of the faults of a stage. It exceeds the 15 s for which a call counts.
const FAULTS_MAX: Moment = 30 * SECOND;

/// One run of the simulation.
pub struct FirstNodeWorld {
    random: SeededRandom,
    now: Moment,
    machines: Vec<Machine>,
    /// The number of machines that the seeds of a joining machine name. They are the first ones.
    seeds: usize,
    /// The directions in which no connection can be opened, as pairs of source and destination.
    cuts: Vec<(usize, usize)>,
    /// The time at which each machine next tries to connect to the first node.
    next_calls: Vec<Moment>,
    is_founded: bool,
    #[cfg(feature = "plant")]
    bug: Option<Plant>,
}

impl FirstNodeWorld {
    /// Draws the machines and their settings from a seed.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        let random = SeededRandom::new(seed);
        let count = 2 + random.index(4);
        Self {
            now: 0,
            machines: (0..count).map(Machine::new).collect(),
            seeds: 1 + random.index(count),
            cuts: Vec::new(),
            next_calls: vec![0; count],
            is_founded: false,
            #[cfg(feature = "plant")]
            bug: None,
            random,
        }
    }

    /// Injects a bug.
    #[cfg(feature = "plant")]
    #[must_use]
    pub const fn with_bug(mut self, bug: Plant) -> Self {
        self.bug = Some(bug);
        self
    }

    /// Runs all stages.
    ///
    /// # Errors
    /// A description of the first violation, which begins with the invariant or with `liveness`.
    pub fn run(mut self) -> Result<(), String> {
        self.run_stage(Self::inject_fault)?;
        self.run_stage(|world| {
            if world.random.chance(0.05) {
                world.wipe(0);
            }
            world.inject_fault();
        })?;
        let last = self.machines.len() - 1;
        (0..last).for_each(|at| self.wipe(at));
        self.cuts = (0..last).map(|at| (at, last)).collect();
        self.run_stage(|world| (0..last).for_each(|at| world.start(at)))
    }

    /// Calls `disturb` before each step for a while, and then waits until all machines are members.
    fn run_stage(&mut self, disturb: impl Fn(&mut Self)) -> Result<(), String> {
        let faults_end = self.now + self.random.below(FAULTS_MAX);
        while self.now < faults_end {
            disturb(self);
            self.step()?;
        }
        self.cuts.clear();
        (0..self.machines.len()).for_each(|at| self.start(at));
        while !self.machines.iter().all(Machine::is_running_member) {
            if self.now > faults_end + HEALING_TIME {
                return Err("liveness: some machines have not joined the cluster".into());
            }
            self.step()?;
        }
        Ok(())
    }

    fn inject_fault(&mut self) {
        let count = self.machines.len();
        let at = self.random.index(count);
        match self.random.below(16) {
            0 => self.cuts.clear(),
            1 => self.cuts.extend((0..count).map(|other| (other, at))),
            2 => self.cuts.extend((0..count).map(|other| (at, other))),
            3 | 4 => self.machines[at].stop(),
            _ => self.start(at),
        }
    }

    fn wipe(&mut self, at: usize) {
        self.machines[at].stop();
        self.machines[at].wipe();
    }

    fn start(&mut self, at: usize) {
        let Some((node, record)) = self.machines[at].start(&self.random) else {
            return;
        };
        let election = match at {
            0 => Election::of_first_node(node, record),
            _ => Election::new(node, 0, record),
        };
        #[cfg(feature = "plant")]
        let election = self.bug.into_iter().fold(election, Election::planted);
        self.machines[at].process = Some(Process::new(election));
    }

    /// Lets the joining machines poll their seeds, and the first node poll the members that call it.
    fn step(&mut self) -> Result<(), String> {
        self.now += STEP;
        for at in 1..self.machines.len() {
            self.run_round(at, (0..self.seeds).collect())?;
        }
        let mut callers = Vec::new();
        for at in 1..self.machines.len() {
            if self.next_calls[at] <= self.now {
                self.next_calls[at] = self.now + self.random.below(CALL_PAUSE_MAX);
                let is_heard = self.machines[at].is_running_member() && self.is_open(at, 0);
                callers.extend(is_heard.then_some(at));
            }
        }
        if let Some(process) = &mut self.machines[0].process
            && !callers.is_empty()
        {
            process.election.on_call(Time::from_micros(self.now));
        }
        self.run_round(0, callers)
    }

    /// Polls `targets`, and stores the next record. A machine creates its store in a later step, so
    /// that it can crash in between.
    fn run_round(&mut self, at: usize, targets: Vec<usize>) -> Result<(), String> {
        let Some(mut process) = self.machines[at].process.take() else {
            return Ok(());
        };
        let (now, status) = (Time::from_micros(self.now), process.election.status());
        let poll = |to: usize| match self.is_open(at, to) {
            _ if to == at => Answer::Own,
            true => (self.machines[to].answer(now, status.clone())).unwrap_or(Answer::Silent),
            false => Answer::Silent,
        };
        let v4: Vec<Answer> = targets.into_iter().map(poll).collect();
        let has_cluster = match status.phase {
            Phase::Founding { .. } => true,
            Phase::Joining {} => v4.contains(&Answer::Member),
            Phase::Undecided {} | Phase::Voted { .. } => false,
        };
        if has_cluster {
            self.machines[at].become_member(0);
            return Ok(());
        }
        let seeds = [Seed { v4, v6: Vec::new() }];
        if let Some(record) = process.election.on_round(now, &seeds) {
            if matches!(record.phase, Phase::Founding { .. })
                && std::mem::replace(&mut self.is_founded, true)
            {
                return Err("bootstrap-4: the first node has founded a second cluster".into());
            }
            self.machines[at].persist(record.clone());
            process.election.on_stored(record);
        }
        self.machines[at].process = Some(process);
        Ok(())
    }

    fn is_open(&self, from: usize, to: usize) -> bool {
        !self.cuts.contains(&(from, to))
    }
}
