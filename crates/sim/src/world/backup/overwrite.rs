//! A restore that replaces the namespaces of a cluster with hidden ones, and its checks.
//!
//! The ledger is in the metadata group, as in the server. The next step is proposed on a random node until
//! it is committed, so duplicates and outdated steps race with later ones and with a cancellation.

use std::sync::Arc;

use ringwood_backup::Manifest;
use ringwood_backup::ledger::{Job, Ledger, Outcome, Phase, Restore, StagedRestore, Work};
use ringwood_control::topology::{Command, Generation, Topology, is_hidden, staged_name};
use ringwood_node::{StagedNamespace, StagingRequest};

use super::INVARIANT;
use super::jobs::{self, Destinations};
use crate::world::World;
use crate::world::state::Sim;

/// The probability that the operator tries to cancel the restore.
const CANCELLED: f64 = 0.3;
/// The probability that a node crashes soon after a step is proposed.
const CRASH_IN_STEP: f64 = 0.1;

pub(super) struct Overwrite {
    manifest: Arc<Manifest>,
    old: Destinations,
    /// Empty until the hidden namespaces exist.
    new: Destinations,
    /// The phase from which the operator tries to cancel the job.
    cancels_in: Option<Phase>,
    has_begun_load: bool,
    is_loaded: bool,
}

impl Overwrite {
    pub(super) fn new(sim: &Sim, manifest: Arc<Manifest>) -> Self {
        let phase = *sim
            .random
            .pick(&[Phase::Prepare, Phase::Load, Phase::Finish]);
        Self {
            old: destinations(sim, &manifest, str::to_owned),
            new: Destinations::new(),
            manifest,
            cancels_in: sim.random.chance(CANCELLED).then_some(phase),
            has_begun_load: false,
            is_loaded: false,
        }
    }

    /// Checks the nodes, and proposes the next step. Returns the outcome once the job has ended.
    pub(super) fn tick(&mut self, world: &mut World) -> Option<Outcome> {
        let topology = world.sim.nodes.topology()?.clone();
        if self.new.is_empty() {
            self.new = destinations(&world.sim, &self.manifest, staged_name);
        }
        self.check_names(&world.sim);
        let Some(job) = read_ledger(&topology).1.jobs().next().cloned() else {
            propose(world, &topology, |ledger| {
                ledger.start(self.job()).ok().and(None)
            });
            return None;
        };
        if let Some(ending) = job.ending {
            if topology.namespaces().iter().any(|one| is_hidden(&one.name)) {
                world.sim.violate(
                    INVARIANT,
                    "a hidden namespace outlives its restore".to_owned(),
                );
            }
            return Some(ending.outcome);
        }
        let cancels =
            self.cancels_in.is_some_and(|phase| phase <= job.phase) && job.can_be_cancelled();
        if job.phase == Phase::Load {
            if !std::mem::replace(&mut self.has_begun_load, true) {
                let load = jobs::Phase::Load(Arc::clone(&self.manifest), self.new.clone());
                world.backups.start_job(&mut world.sim, load);
                return None;
            }
            self.is_loaded = world.backups.job.is_none() && !cancels;
        }
        if job.phase != Phase::Load || self.is_loaded {
            propose(world, &topology, |ledger| self.step(ledger, &job));
        }
        if cancels {
            // The tasks continue until their leases lapse.
            world.backups.job = None;
            propose(world, &topology, |ledger| {
                ledger.end(0, Outcome::Cancelled).and(None)
            });
        }
        None
    }

    fn step(&self, ledger: &mut Ledger, job: &Job) -> Option<StagingRequest> {
        let namespaces =
            Vec::from_iter(
                self.manifest
                    .namespaces
                    .iter()
                    .map(|entry| StagedNamespace {
                        name: entry.name.clone(),
                        policy: serde_json::from_value(entry.policy.clone()).expect("a policy"),
                        generation: Generation::FIRST,
                        home: None,
                        keeps_tokens: false,
                    }),
            );
        if self.new.is_empty() {
            return Some(StagingRequest::Create(namespaces));
        }
        let restore = ledger.restore_in_mut(job.number, job.phase)?;
        if restore.is_staged() && restore.switch_phase() == Some(job.phase) {
            return restore.switch(&namespaces);
        }
        ledger.advance(0);
        None
    }

    fn job(&self) -> Job {
        let restore = Restore {
            id: self.manifest.id.clone(),
            partitions: 0,
            token: 0,
            targets: Vec::new(),
            with_settings: false,
            settings: Box::default(),
            staging: Some(StagedRestore::default()),
            resumes: None,
        };
        Job::new(String::new(), 1, Work::Restore(restore), 0)
    }

    /// INVARIANT staging-1: each node serves all old namespaces, or all new ones with all their keys.
    fn check_names(&self, sim: &Sim) {
        for node in sim.nodes.iter().filter_map(|member| member.serving()) {
            let entries = self.manifest.namespaces.iter();
            let served = Destinations::from_iter(
                entries.filter_map(|one| Some((one.id, node.namespace(&one.name).ok()?.id()))),
            );
            if served != self.old && !(served == self.new && self.is_loaded) {
                sim.violate(
                    INVARIANT,
                    format!("a node serves the partly restored namespaces {served:?}"),
                );
            }
        }
    }
}

/// Looks up the committed namespace for each namespace of a backup, whose name `rename` converts.
pub(super) fn destinations(
    sim: &Sim,
    manifest: &Manifest,
    rename: fn(&str) -> String,
) -> Destinations {
    let find = |name: &str| Some(sim.nodes.topology()?.namespaces().named(&rename(name))?.id);
    manifest
        .namespaces
        .iter()
        .filter_map(|one| Some((one.id, find(&one.name)?)))
        .collect()
}

/// Returns whether any running node still stores a hidden namespace.
pub(super) fn has_hidden_namespaces(sim: &Sim) -> bool {
    let nodes = sim.nodes.iter().filter_map(|member| member.serving());
    nodes
        .flat_map(|node| node.namespace_admin().all_with_hidden())
        .any(|one| is_hidden(one.name()))
}

fn read_ledger(topology: &Topology) -> (u64, Ledger) {
    let register = topology.find_register(Ledger::REGISTER);
    register
        .map(|one| (one.revision, Ledger::decode(&one.value).expect("a ledger")))
        .unwrap_or_default()
}

/// Proposes a change of the ledger in `topology`, together with the request that `change` returns.
fn propose(
    world: &mut World,
    topology: &Topology,
    change: impl FnOnce(&mut Ledger) -> Option<StagingRequest>,
) {
    let sim = &mut world.sim;
    let member = sim.random.index(sim.nodes.len());
    let Some(node) = sim.node(member) else {
        return;
    };
    let (revision, earlier) = read_ledger(topology);
    let mut ledger = earlier.clone();
    let request = change(&mut ledger).or_else(|| ledger.cleanup_since(&earlier));
    let name = Ledger::REGISTER.to_owned();
    let value = serde_json::to_vec(&ledger)
        .expect("a ledger is JSON")
        .into();
    let command = match request.map(|request| {
        node.staging_step(topology, &request)
            .expect("a valid request")
    }) {
        Some(step) => Command::Stage {
            register: name,
            revision,
            value,
            step,
        },
        None => Command::SetRegister {
            name,
            revision,
            value,
        },
    };
    world.control.propose(sim, command);
    jobs::maybe_crash_soon(sim, member, CRASH_IN_STEP);
}
