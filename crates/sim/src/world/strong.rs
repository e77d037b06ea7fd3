//! The course of a run with a strong namespace.
//!
//! The cluster, its faults and its reconfigurations are those of any other run. Each node also runs
//! the driver of its strong namespaces, and the clients are those of [`crate::strong`].
//!
//! - `driver` runs the turns of each node's driver, and performs its effects.
//! - `clients` carries requests from the clients to the nodes.
//! - `faults` strikes the leaders of shards, and forces new generations.
//! - `damage` checks that each key is served during second faults.
//! - `partial` makes disks slow, cuts single links and sets clocks wrong.
//! - `homes` moves the home of the namespace between regions.
//! - `splits` splits shards, and strikes them when they are sealed.
//! - `replicas` inspects the copies of the shards, and `rows` their stored rows.

mod clients;
mod damage;
pub(super) mod driver;
mod faults;
mod homes;
mod partial;
mod replicas;
mod rows;
mod splits;

use std::time::Duration;

use ringwood_node::{Mode, Policy};
use ringwood_strong::client::Outcome;
use ringwood_strong::driver::{ClientId, JobResult};

use super::control::CHANGES_WITHIN;
use super::health::{health_problem, pending_change};
use super::state::{Sim, Stop};
use super::workload::{Context, Workload};
use super::{Event, World};
use crate::mix::DamageMix;
use crate::mix::StrongMix;
use crate::queue::{Moment, SECOND};
use crate::report::Report;
use crate::strong::invariant::LIVENESS;
use crate::strong::{Broken, LEASE_TTL, Phase};
use clients::Clients;
use driver::{finish_job, run_job};
use faults::{accept_loss, roll_back_founder, schedule_leader_fault, strike_leader};
use homes::{schedule_switchover, switch_home};
use replicas::Observations;
use rows::check_rows;

/// The name of the strong namespace.
pub(crate) const NAMESPACE: &str = "strong";
/// Once the cluster has healed, nodes get `WELL_AFTER` to notice it. Every request must then
/// succeed, and the clients work for another `WELL_FOR`.
const WELL_AFTER: Moment = 3 * SECOND;
const WELL_FOR: Moment = 2 * SECOND;
/// The time in which a healthy cluster must reach each of the states that the run waits for.
const PATIENCE: Moment = 20 * SECOND;

/// The state of a run that has a strong namespace.
#[derive(Default)]
pub(crate) struct Strong {
    clients: Clients,
    observations: Observations,
    probes: damage::Probes,
    splits: splits::Splits,
}

/// A scheduled event of the strong namespace.
pub(crate) struct StrongEvent(Step);

enum Step {
    /// A job of a driver reads the disk.
    RunJob { member: usize, life: u64 },
    /// The result of a job reaches its driver.
    JobDone(usize, u64, JobResult),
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
    /// The operator splits or moves a shard.
    Split,
    /// The founder's disk is rolled back to the time when it was the only voter.
    RollBackFounder,
    /// All copies are inspected, and the operator continues the groups that have lost their majority.
    Inspect,
}

impl Workload for Strong {
    type Event = StrongEvent;

    /// Starts the leader faults, switchovers and splits. The clients start with their namespace.
    fn start(&mut self, sim: &mut Sim) {
        schedule_leader_fault(sim);
        schedule_switchover(sim);
        splits::schedule_action(sim);
    }

    fn on_event(
        &mut self,
        Context { sim, control, .. }: Context<'_>,
        StrongEvent(step): StrongEvent,
    ) {
        match step {
            Step::RunJob { member, life } => run_job(sim, member, life),
            Step::JobDone(member, life, result) => finish_job(sim, member, life, result),
            Step::Resume { client, outcome } => self.resume_client(sim, client, outcome),
            Step::Arrive { id } => self.accept_request(sim, id),
            Step::GiveUp { id } => self.abandon_request(sim, id),
            Step::StrikeLeader => strike_leader(sim),
            Step::SwitchHome => switch_home(sim, control),
            Step::Split => splits::on_action_due(sim, control),
            Step::RollBackFounder => roll_back_founder(sim, control),
            Step::Inspect => {
                self.inspect(sim);
                self.splits.count(sim);
                self.splits.plan(sim, control);
                self.probes.tick(sim);
                accept_loss(sim, control);
                schedule_strong(sim, SECOND / 2, Step::Inspect);
            }
        }
    }

    fn on_stop(&mut self, sim: &mut Sim, stop: Stop) {
        self.drop_strong_requests(sim, stop);
    }

    fn check(&self, sim: &Sim) -> Result<(), Broken> {
        check_rows(sim)
    }
}

impl World {
    /// Runs a simulation that has a strong namespace.
    pub(super) fn run_strong(&mut self, strong: StrongMix) -> Result<Report, Broken> {
        self.form()?;
        self.strong.start(&mut self.sim);
        self.backups.start(&mut self.sim);
        if self.sim.mix.damage == Some(DamageMix::Alone) {
            self.strong.expect_success(true);
        }
        if strong.rolls_back_founder {
            let delay = self.sim.random.below(3 * SECOND);
            schedule_strong(&mut self.sim, delay, Step::RollBackFounder);
        }
        match strong.progress {
            Some(progress) => partial::run_episodes(self, progress.faults)?,
            None => self.run_for(self.sim.mix.faults_for)?,
        }

        self.heal();
        self.finish_trash()?;
        self.strong.slow_down_clients();
        self.run_for(CHANGES_WITHIN)?;
        self.until_healed()?;
        self.until(|world| splits::unfinished_split(&world.sim))?;
        self.run_for(WELL_AFTER)?;
        self.strong.expect_success(true);
        self.finish_points()?;
        self.split_without_faults()?;
        self.require_merge()?;
        self.run_for(WELL_FOR)?;

        self.strong.enter(&self.sim, Phase::Stopping);
        self.until(|world| world.strong.working_client())?;
        self.run_for(2 * LEASE_TTL)?;
        self.until(|world| world.sim.nodes.unsettled_copy())?;
        if strong.forces_generation {
            self.strong.expect_success(false);
            self.force_generation()?;
        }
        if self
            .sim
            .mix
            .regions
            .is_some_and(|regions| regions.fails_over)
        {
            self.strong.expect_success(false);
            self.fail_over()?;
        }
        self.lose_region_with_shards()?;
        if self.sim.mix.recovers {
            self.strong.expect_success(false);
            self.recover_survivors()?;
            self.until(|world| world.sim.nodes.unsettled_copy())?;
        }
        self.strong.enter(&self.sim, Phase::Verifying);
        self.until(|world| world.strong.running_client())?;
        self.until(|world| world.sim.nodes.unsettled_copy())?;
        self.until(|world| world.sim.nodes.awake_copy())?;
        self.strong.inspect(&self.sim);
        self.sim.take_violation()?;
        self.strong.check(&self.sim)?;

        Ok(Report {
            lived: self.sim.now,
            strong: self.strong.check_clients()?,
            ..self.sim.report
        })
    }

    /// Creates the namespace through the first node, and starts its clients.
    pub(super) fn create_strong_namespace(&mut self) -> Result<(), Broken> {
        let strong = strong_mix(&self.sim);
        let mut policy = Policy {
            mode: Mode::Strong,
            shards: Some(strong.shards),
            history_seconds: Some(strong.history_seconds),
            keep_versions_seconds: strong.past.map(|past| past.keep_seconds),
            ..Policy::default()
        };
        if let Some(splits) = strong.splits.filter(|_| strong.leaseholders == 0) {
            splits::allow(&mut policy, splits);
        }
        let founder = |world: &Self| world.sim.nodes[0].serving().cloned();
        let layout = |world: &Self| {
            let node = founder(world)?;
            Some(node.strong_layout(&*node.namespace(NAMESPACE).ok()?))
        };
        let deadline = self.sim.now + PATIENCE;
        let layout = loop {
            if let Some(layout) = layout(self) {
                break layout;
            }
            if self.sim.now > deadline {
                return Err((LIVENESS, "the strong namespace is not created".to_owned()));
            }
            let up = self.sim.nodes[0].up.iter();
            let mut commands =
                up.flat_map(|up| up.cluster.commands().create_namespace(NAMESPACE, &policy));
            if let Some(command) = commands.next() {
                self.control
                    .propose_at(&mut self.sim, 0, command, Duration::from_secs(1));
            }
            self.run_for(SECOND / 10)?;
        };
        if !self.sim.mix.large {
            self.strong.start_clients(&mut self.sim, layout);
        }
        schedule_strong(&mut self.sim, 0, Step::Inspect);
        if strong.splits.is_some() && !policy.auto_split {
            self.convert_namespace()?;
        }
        Ok(())
    }

    /// Lets time pass, and stops early at a violation.
    pub(super) fn run_for(&mut self, duration: Moment) -> Result<(), Broken> {
        let end = self.sim.now + duration;
        while self.sim.now < end && self.sim.violation.get().is_none() {
            self.run_until(end.min(self.sim.now + SECOND / 10));
        }
        self.sim.take_violation()
    }

    /// Lets time pass until `problem` finds nothing, for at most [`PATIENCE`].
    pub(super) fn until(&mut self, problem: fn(&Self) -> Option<String>) -> Result<(), Broken> {
        self.until_within(PATIENCE, problem)
    }

    pub(super) fn until_healed(&mut self) -> Result<(), Broken> {
        let problem =
            |world: &Self| health_problem(&world.sim).or_else(|| pending_change(&world.sim));
        self.until_within(self.sim.mix.healing_for, problem)
    }

    fn until_within(
        &mut self,
        patience: Moment,
        problem: fn(&Self) -> Option<String>,
    ) -> Result<(), Broken> {
        let deadline = self.sim.now + patience;
        while let Some(problem) = problem(self) {
            if self.sim.now >= deadline {
                return Err((LIVENESS, format!("without faults, {problem}")));
            }
            self.run_for(SECOND / 4)?;
        }
        Ok(())
    }
}

fn strong_mix(sim: &Sim) -> StrongMix {
    sim.mix.strong.expect("the run has a strong namespace")
}

fn schedule_strong(sim: &mut Sim, delay: Moment, step: Step) {
    sim.schedule(delay, Event::Strong(StrongEvent(step)));
}
