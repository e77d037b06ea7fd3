//! The course of a run with large values (invariant 36).
//!
//! The cluster and its faults are those of a run with a strong namespace. Clients upload, read and
//! delete values with tiny chunks in a last-write-wins, a siblings and a strong namespace, and every
//! node runs the real reclaimer. With regions, the home of the strong namespace also moves.
//!
//! - `tasks` polls the futures of `ringwood_node::large`, and `port` connects them to the cluster.
//! - `clients` contains the requests, and checks each value that a client reads.
//! - `checks` inspects the stored manifests and chunks.
//! - `sessions` adds clients that change TTLs, if the run has them.
//!
//! Invariant numbers refer to `docs/internals/invariants.md`.

mod checks;
mod clients;
mod port;
mod sessions;
pub(super) mod tasks;

use std::collections::BTreeMap;
use std::time::Duration;

use ringwood_control::topology::Region;
use ringwood_node::large::{ReclaimOptions, Reclaimer};

use super::World;
use super::control::CHANGES_WITHIN;
use super::eventual::kept;
use super::state::Sim;
use super::workload::Workload;
use crate::mix::SITES;
use crate::queue::{MILLI, Moment, SECOND};
use crate::report::Report;
use crate::strong::Broken;
use crate::strong::invariant::LIVENESS;
use checks::check_manifests;
use clients::Uploads;
pub(super) use port::Port;
use sessions::Sessions;
pub(super) use tasks::TaskId;
use tasks::{Tasks, later};

/// The number of the invariant that these modules check.
const INVARIANT: u8 = 36;
/// The namespaces with large values. Each has [`KEYS`] keys.
const NAMESPACES: [&str; 3] = [
    ringwood_node::DEFAULT_NAMESPACE,
    kept::NAMESPACE,
    super::strong::NAMESPACE,
];
const KEYS: u64 = 2;
const CLIENTS: usize = 4;
/// How often idle clients and new nodes get a task, and the stored data is checked.
const TICK: Moment = 250 * MILLI;
/// The time in which a healthy cluster must reclaim all garbage. An expired manifest needs a repair
/// and the delay of tombstone GC first.
const RECLAIMED_WITHIN: Moment = 150 * SECOND;
/// These times are shorter than most faults, so that running uploads are often taken for abandoned.
const RECLAIM_OPTIONS: ReclaimOptions = ReclaimOptions {
    delay: Duration::from_secs(1),
    pass_interval: Duration::from_millis(500),
    sweep_interval: Duration::from_secs(4),
};

/// The state of a run with large values.
#[derive(Default)]
pub(crate) struct LargeValues {
    tasks: Tasks,
    uploads: Uploads,
    sessions: Sessions,
    clients: [Option<TaskId>; CLIENTS],
    /// The reclaimer of each member.
    reclaimers: BTreeMap<usize, TaskId>,
    is_stopping: bool,
}

impl World {
    /// Runs a simulation with large values.
    pub(super) fn run_large(&mut self) -> Result<Report, Broken> {
        self.form()?;
        self.large.start(&mut self.sim);
        self.strong.start(&mut self.sim);
        self.run_for(self.sim.mix.faults_for)?;

        self.heal();
        self.finish_trash()?;
        self.large.is_stopping = true;
        self.run_for(CHANGES_WITHIN)?;
        self.until_healed()?;
        self.until(|world| world.large.busy_large_client())?;
        self.until_reclaimed()?;
        for site in data_sites(&self.sim) {
            self.large.read_all_large_values(&mut self.sim, site);
            self.until(|world| world.large.busy_large_client())?;
        }
        self.sim.take_violation()?;
        Ok(Report {
            lived: self.sim.now,
            ..self.sim.report
        })
    }

    /// Waits until no replica stores garbage, with the repairs that nodes run every ten minutes.
    fn until_reclaimed(&mut self) -> Result<(), Broken> {
        let deadline = self.sim.now + RECLAIMED_WITHIN;
        while let Some(garbage) = self.large.find_garbage(&self.sim) {
            if self.sim.now >= deadline {
                return Err((LIVENESS, format!("without faults, {garbage}")));
            }
            (0..self.sim.nodes.len()).for_each(|at| self.control.request_scrub(&mut self.sim, at));
            self.run_for(5 * SECOND)?;
        }
        Ok(())
    }
}

impl LargeValues {
    fn tick_large(&mut self, sim: &mut Sim) {
        let serving = (0..sim.nodes.len()).filter(|&at| sim.nodes[at].serving().is_some());
        let serving: Vec<usize> = serving.collect();
        for &member in &serving {
            if !self.is_task_running(self.reclaimers.get(&member).copied()) {
                let reclaimer = Reclaimer::new(RECLAIM_OPTIONS, sim.time());
                let task =
                    self.spawn_large(sim, member, async move |port| reclaimer.run(&port).await);
                self.reclaimers.insert(member, task);
            }
        }
        for client in 0..CLIENTS {
            let is_idle = !self.is_task_running(self.clients[client]);
            if is_idle && !self.is_stopping && !serving.is_empty() && sim.random.chance(0.4) {
                let member = *sim.random.pick(&serving);
                self.clients[client] = Some(self.start_large_request(sim, member));
            }
        }
        if sim.mix.extensions && !self.is_stopping && !serving.is_empty() {
            self.start_sessions(sim, &serving);
        }
        check_manifests(sim);
        later(sim, TICK, |cx| cx.large.tick_large(cx.sim));
    }

    fn busy_large_client(&self) -> Option<String> {
        let mut clients = self.clients.iter().chain(&self.sessions.clients);
        let busy = clients.position(|&task| self.is_task_running(task))?;
        Some(format!("client {busy} does not finish"))
    }
}

/// Returns the sites whose region serves clients. Without regions, all nodes are at site 0.
fn data_sites(sim: &Sim) -> Vec<usize> {
    let Some(topology) = sim.mix.regions.and_then(|_| sim.nodes.topology()) else {
        return vec![0];
    };
    let site = |region: &Region| SITES.iter().position(|&name| name == region.name);
    topology.regions().serving().filter_map(site).collect()
}

fn violate_large(sim: &Sim, what: String) {
    sim.log(|| format!("violation: {what}"));
    sim.violate(INVARIANT, what);
}
