//! The course of a run with a strong namespace.
//!
//! The cluster, its faults and its reconfigurations are those of any other run. Each node also runs
//! the driver of its strong namespaces, and the clients are those of [`crate::strong`].
//!
//! - `driver` runs the turns of each node's driver, and performs its effects.
//! - `clients` carries requests from the clients to the nodes.
//! - `faults` strikes the leaders of shards, and forces new generations.
//! - `partial` makes disks slow, cuts single links and sets clocks wrong.
//! - `homes` moves the home of the namespace between regions.
//! - `replicas` inspects the copies of the shards, and `rows` their stored rows.

mod clients;
mod driver;
mod faults;
mod homes;
mod partial;
mod replicas;
mod rows;

use std::time::Duration;

use ringwood_node::{Mode, Policy};
use ringwood_strong::client::Outcome;
use ringwood_strong::driver::{ClientId, JobResult};

use super::cluster::CHANGES_WITHIN;
use super::{Event, World};
use crate::mix::StrongMix;
use crate::queue::{Moment, SECOND};
use crate::report::Report;
use crate::strong::invariant::LIVENESS;
use crate::strong::{Broken, LEASE_TTL, Phase};

use clients::Clients;
use replicas::Observations;

/// The name of the strong namespace.
pub(super) const NAMESPACE: &str = "strong";
/// Once the cluster has healed, nodes get `WELL_AFTER` to notice it. Every request must then
/// succeed, and the clients work for another `WELL_FOR`.
const WELL_AFTER: Moment = 3 * SECOND;
const WELL_FOR: Moment = 2 * SECOND;
/// The time in which a healthy cluster must reach each of the states that the run waits for.
const PATIENCE: Moment = 20 * SECOND;

/// The state of a run that has a strong namespace.
#[derive(Default)]
pub(super) struct StrongRun {
    clients: Clients,
    observations: Observations,
}

/// A scheduled event of the strong namespace.
pub(super) struct StrongEvent(Step);

enum Step {
    /// A node's driver runs a turn.
    Turn { member: usize, life: u64 },
    /// A job of a driver reads the disk.
    RunJob { member: usize, life: u64 },
    /// The result of a job reaches its driver.
    JobDone {
        member: usize,
        life: u64,
        result: JobResult,
    },
    /// A client continues, after a sleep or with the outcome of its request.
    Resume {
        client: usize,
        outcome: Option<Outcome>,
    },
    /// A client's request reaches a node.
    Arrive { id: ClientId },
    /// A client stops waiting for a response.
    GiveUp { id: ClientId },
    /// A fault strikes a leader.
    StrikeLeader,
    /// The operator asks for another home.
    SwitchHome,
    /// The founder's disk is rolled back to the time when it was the only voter.
    RollBackFounder,
    /// All copies are inspected, and the operator continues the groups that have lost their majority.
    Inspect,
}

impl World {
    /// Runs a simulation that has a strong namespace.
    pub(super) fn live_strong(&mut self, strong: StrongMix) -> Result<Report, Broken> {
        self.form()?;
        self.foresee_leader_fault();
        self.foresee_switchover();
        if strong.rolls_back_founder {
            self.schedule_strong(self.random.below(3 * SECOND), Step::RollBackFounder);
        }
        match strong.progress {
            Some(progress) => partial::run_episodes(self, progress.faults)?,
            None => self.pass(self.mix.faults_for)?,
        }

        self.heal();
        self.slow_down_clients();
        self.pass(CHANGES_WITHIN)?;
        self.until_healed()?;
        self.pass(WELL_AFTER)?;
        self.expect_success(true);
        self.pass(WELL_FOR)?;

        self.enter(Phase::Stopping);
        self.until(|world| world.working_client())?;
        self.pass(2 * LEASE_TTL)?;
        self.until(Self::unsettled_copy)?;
        if strong.forces_generation {
            self.expect_success(false);
            self.force_generation()?;
        }
        if self.mix.regions.is_some_and(|regions| regions.fails_over) {
            self.expect_success(false);
            self.fail_over()?;
        }
        self.lose_region_with_shards()?;
        self.enter(Phase::Verifying);
        self.until(|world| world.running_client())?;
        self.until(Self::unsettled_copy)?;
        self.until(Self::awake_copy)?;
        self.inspect();
        self.broken.take().map_or(Ok(()), Err)?;
        self.check_rows()?;

        Ok(Report {
            lived: self.now,
            strong: self.check_clients()?,
            ..self.report
        })
    }

    /// Creates the namespace through the first node, and starts its clients.
    pub(super) fn create_strong_namespace(&mut self) -> Result<(), Broken> {
        let strong = self.strong_mix();
        let policy = Policy {
            mode: Mode::Strong,
            shards: Some(strong.shards),
            history_seconds: Some(strong.history_seconds),
            ..Policy::default()
        };
        let founder = |world: &Self| world.members[0].serving().cloned();
        let layout = |world: &Self| {
            let node = founder(world)?;
            Some(node.strong_layout(&*node.namespace(NAMESPACE).ok()?))
        };
        let deadline = self.now + PATIENCE;
        let layout = loop {
            if let Some(layout) = layout(self) {
                break layout;
            }
            if self.now > deadline {
                return Err((LIVENESS, "the strong namespace is not created".to_owned()));
            }
            let up = self.members[0].up.iter();
            let mut commands = up.flat_map(|up| up.cluster.create_namespace(NAMESPACE, &policy));
            if let Some(command) = commands.next() {
                self.propose_at(0, command, Duration::from_secs(1));
            }
            self.pass(SECOND / 10)?;
        };
        if !self.mix.large {
            self.start_clients(layout);
        }
        self.schedule_strong(0, Step::Inspect);
        Ok(())
    }

    pub(super) fn on_strong_event(&mut self, StrongEvent(step): StrongEvent) {
        match step {
            Step::Turn { member, life } => self.turn(member, life),
            Step::RunJob { member, life } => self.run_job(member, life),
            Step::JobDone {
                member,
                life,
                result,
            } => self.finish_job(member, life, result),
            Step::Resume { client, outcome } => self.resume_client(client, outcome),
            Step::Arrive { id } => self.accept_request(id),
            Step::GiveUp { id } => self.abandon_request(id),
            Step::StrikeLeader => self.strike_leader(),
            Step::SwitchHome => self.switch_home(),
            Step::RollBackFounder => self.roll_back_founder(),
            Step::Inspect => {
                self.inspect();
                self.accept_loss();
                self.schedule_strong(SECOND / 2, Step::Inspect);
            }
        }
    }

    fn strong_mix(&self) -> StrongMix {
        self.mix.strong.expect("the run has a strong namespace")
    }

    fn schedule_strong(&mut self, delay: Moment, step: Step) {
        self.queue
            .push(self.now + delay, Event::Strong(StrongEvent(step)));
    }

    /// Lets time pass, and stops early at a violation.
    pub(super) fn pass(&mut self, duration: Moment) -> Result<(), Broken> {
        let end = self.now + duration;
        while self.now < end && self.broken.is_none() {
            self.live_until(end.min(self.now + SECOND / 10));
        }
        self.broken.take().map_or(Ok(()), Err)
    }

    /// Lets time pass until `problem` finds nothing, for at most [`PATIENCE`].
    pub(super) fn until(&mut self, problem: fn(&Self) -> Option<String>) -> Result<(), Broken> {
        self.until_within(PATIENCE, problem)
    }

    pub(super) fn until_healed(&mut self) -> Result<(), Broken> {
        let problem = |world: &Self| world.lacks().or_else(|| world.pending_change());
        self.until_within(self.mix.healing_for, problem)
    }

    fn until_within(
        &mut self,
        patience: Moment,
        problem: fn(&Self) -> Option<String>,
    ) -> Result<(), Broken> {
        let deadline = self.now + patience;
        while let Some(problem) = problem(self) {
            if self.now >= deadline {
                return Err((LIVENESS, format!("without faults, {problem}")));
            }
            self.pass(SECOND / 4)?;
        }
        Ok(())
    }
}
