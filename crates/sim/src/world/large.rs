//! The course of a run with large values (invariant 36).
//!
//! The cluster and its faults are those of a run with a strong namespace. Clients upload, read and
//! delete values with tiny chunks in a last-write-wins, a siblings and a strong namespace, and every
//! node runs the real reclaimer. With regions, the home of the strong namespace also moves.
//!
//! - `tasks` polls the futures of `ringwood_node::large`, and `port` connects them to the cluster.
//! - `clients` contains the requests, and checks each value that a client reads.
//! - `checks` inspects the stored manifests and chunks.

mod checks;
mod clients;
mod port;
mod tasks;

use std::collections::BTreeMap;
use std::time::Duration;

use ringwood_node::large::{ReclaimOptions, Reclaimer};
use ringwood_protocol::topology::Region;

use super::World;
use super::cluster::CHANGES_WITHIN;
use crate::mix::SITES;
use crate::queue::{MILLI, Moment, SECOND};
use crate::report::Report;
use crate::strong::Broken;
use crate::strong::invariant::LIVENESS;

use clients::Uploads;
use tasks::{TaskId, Tasks};

pub(super) use tasks::Action;

/// The number of the invariant that these modules check.
const INVARIANT: u8 = 36;
/// The namespaces with large values. Each has [`KEYS`] keys.
const NAMESPACES: [&str; 3] = [
    ringwood_node::DEFAULT_NAMESPACE,
    super::kept::NAMESPACE,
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
pub(super) struct LargeRun {
    tasks: Tasks,
    uploads: Uploads,
    clients: [Option<TaskId>; CLIENTS],
    /// The reclaimer of each member.
    reclaimers: BTreeMap<usize, TaskId>,
    is_stopping: bool,
}

impl World {
    /// Runs a simulation with large values.
    pub(super) fn live_large(&mut self) -> Result<Report, Broken> {
        self.form()?;
        self.tick_large();
        self.foresee_leader_fault();
        self.foresee_switchover();
        self.pass(self.mix.faults_for)?;

        self.heal();
        self.large.is_stopping = true;
        self.pass(CHANGES_WITHIN)?;
        self.until_healed()?;
        self.until(Self::busy_large_client)?;
        self.until_reclaimed()?;
        for site in self.data_sites() {
            self.read_all_large_values(site);
            self.until(Self::busy_large_client)?;
        }
        self.broken.take().map_or(Ok(()), Err)?;
        Ok(Report {
            lived: self.now,
            ..self.report
        })
    }

    fn tick_large(&mut self) {
        let serving = (0..self.members.len()).filter(|&at| self.members[at].serving().is_some());
        let serving: Vec<usize> = serving.collect();
        for &member in &serving {
            if !self.is_task_running(self.large.reclaimers.get(&member).copied()) {
                let reclaimer = Reclaimer::new(RECLAIM_OPTIONS, self.time());
                let task = self.spawn_large(member, async move |port| reclaimer.run(&port).await);
                self.large.reclaimers.insert(member, task);
            }
        }
        for client in 0..CLIENTS {
            let is_idle = !self.is_task_running(self.large.clients[client]);
            if is_idle && !self.large.is_stopping && !serving.is_empty() && self.random.chance(0.4)
            {
                let member = *self.random.pick(&serving);
                self.large.clients[client] = Some(self.start_large_request(member));
            }
        }
        self.check_manifests();
        self.later(TICK, Self::tick_large);
    }

    /// Returns the sites whose region serves clients. Without regions, all nodes are at site 0.
    fn data_sites(&self) -> Vec<usize> {
        let Some(topology) = self.mix.regions.and_then(|_| self.topology()) else {
            return vec![0];
        };
        let site = |region: &Region| SITES.iter().position(|&name| name == region.name);
        topology.regions().serving().filter_map(site).collect()
    }

    fn busy_large_client(&self) -> Option<String> {
        let mut clients = self.large.clients.iter();
        let busy = clients.position(|&task| self.is_task_running(task))?;
        Some(format!("client {busy} does not finish"))
    }

    /// Waits until no replica stores garbage, with the repairs that nodes run every ten minutes.
    fn until_reclaimed(&mut self) -> Result<(), Broken> {
        let deadline = self.now + RECLAIMED_WITHIN;
        while let Some(garbage) = self.find_garbage() {
            if self.now >= deadline {
                return Err((LIVENESS, format!("without faults, {garbage}")));
            }
            (0..self.members.len()).for_each(|at| self.ask_for_audit(at));
            self.pass(5 * SECOND)?;
        }
        Ok(())
    }

    fn violate_large(&mut self, what: String) {
        self.tell(|| format!("violation: {what}"));
        self.broken.get_or_insert((INVARIANT, what));
    }
}
