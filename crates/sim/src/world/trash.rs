//! An operator who drops the namespace of the clients during the faults, and brings it back.
//!
//! The clients' own checks then show that the namespace has kept its writes and its order of revisions
//! (`trash-4`). A second namespace stays in the trash, and no wrong clock may end its period (`trash-1`).
//! After the faults, a third one must expire on every node.
//!
//! The operator also renews the generation of a strong namespace, as an undrop does. It does so even while the
//! namespace serves, because a node with an outdated view can still write to a dropped one (`shard-renewal-3`).

use ringwood_control::topology::{Command, Topology, TrashStep};
use ringwood_node::{Cluster, Node, Policy};
use ringwood_types::NamespaceId;

use super::control::CHANGES_WITHIN;
use super::eventual::kept;
use super::state::Sim;
use super::workload::{Context, Workload};
use super::{Event, World, strong};
use crate::member::Member;
use crate::queue::{MILLI, Moment};
use crate::strong::Broken;

/// Data expires only by the time of a majority.
const INVARIANT: u8 = 19;
const LIVENESS: u8 = 27;
/// All clocks together leap by less than this, and a single clock often by more.
const PERIOD_MS: u64 = 65 * 60_000;
const FINAL_PERIOD_MS: u64 = 2000;
const BYSTANDER: &str = "bystander";
const EXPIRING: &str = "expiring";
const TICK: Moment = 250 * MILLI;
/// The ticks between renewals.
const RENEWAL_TICKS: u64 = 8;

#[derive(Default)]
pub(crate) struct TrashOperator {
    /// Whether the clients' namespace was in the trash at the last tick.
    was_dropped: bool,
    ticks: u64,
}

impl Workload for TrashOperator {
    type Event = ();

    fn start(&mut self, sim: &mut Sim) {
        if sim.mix.trash {
            sim.schedule(TICK, Event::ChangeTrash);
        }
    }

    fn on_event(&mut self, Context { sim, control, .. }: Context<'_>, (): ()) {
        if sim.healing {
            return;
        }
        self.observe(sim);
        let name = clients_namespace(sim);
        let drops = sim.random.chance(0.15);
        let undrops = sim.random.chance(0.2);
        let command = on_random_node(sim, |node, cluster, topology| {
            if topology.trash().period_ms == 0 {
                return set_period(topology, PERIOD_MS);
            }
            create_and_drop(cluster, topology, BYSTANDER)
                .or_else(|| {
                    cluster
                        .commands()
                        .drop_to_trash(name)
                        .ok()
                        .filter(|_| drops)
                })
                .or_else(|| undrop(node, topology, name).filter(|_| undrops))
        });
        if let Some(command) = command {
            sim.log(|| format!("the operator proposes {command:?}"));
            control.propose(sim, command);
        }
        self.ticks += 1;
        // The checks of backups assume that only a loss starts a generation.
        if self.ticks.is_multiple_of(RENEWAL_TICKS)
            && !sim.mix.backups
            && let Some(command) = sim.nodes.topology().and_then(renewal)
        {
            sim.log(|| format!("the operator proposes {command:?}"));
            control.propose(sim, command);
        }
        sim.schedule(TICK, Event::ChangeTrash);
    }
}

impl TrashOperator {
    fn observe(&mut self, sim: &mut Sim) {
        let Some(topology) = sim.nodes.topology() else {
            return;
        };
        if let Some(removal) = topology.trash().removals.first() {
            sim.violate(
                INVARIANT,
                format!("an entry leaves the trash early: {removal:?}"),
            );
        }
        let is_dropped = entry(topology, clients_namespace(sim)).is_some();
        let renewed = topology.groups().iter().filter(|one| one.seal.is_some());
        sim.report.renewed_shards = renewed.count() as u64;
        sim.report.undrops += u64::from(self.was_dropped && !is_dropped);
        self.was_dropped = is_dropped;
    }
}

impl World {
    /// Brings the clients' namespace back after the faults, and checks that a period ends.
    pub(super) fn finish_trash(&mut self) -> Result<(), Broken> {
        if !self.sim.mix.trash {
            return Ok(());
        }
        // Drops that were proposed earlier may still be committed.
        self.run_until(self.sim.now + CHANGES_WITHIN);
        let name = clients_namespace(&self.sim);
        let mut expiring = None;
        let deadline = self.sim.now + self.sim.mix.healing_for;
        while expiring.is_none_or(|id| is_stored(&self.sim, id)) {
            if self.sim.now > deadline {
                let trash = self.sim.nodes.topology().map(Topology::trash);
                return Err((LIVENESS, format!("the trash makes no progress: {trash:?}")));
            }
            if expiring.is_none() {
                self.trash.observe(&mut self.sim);
                self.sim.take_violation()?;
                let topology = self
                    .sim
                    .nodes
                    .topology()
                    .filter(|one| entry(one, name).is_none());
                expiring = topology.and_then(|topology| entry(topology, EXPIRING));
            }
            let command = on_random_node(&mut self.sim, |node, cluster, topology| match expiring {
                Some(_) => set_period(topology, FINAL_PERIOD_MS),
                None => set_period(topology, PERIOD_MS)
                    .or_else(|| undrop(node, topology, name))
                    .or_else(|| create_and_drop(cluster, topology, EXPIRING)),
            });
            if let Some(command) = command {
                self.control.propose(&mut self.sim, command);
            }
            self.run_until(self.sim.now + TICK);
        }
        Ok(())
    }
}

fn clients_namespace(sim: &Sim) -> &'static str {
    if sim.mix.strong.is_some() {
        strong::NAMESPACE
    } else {
        kept::NAMESPACE
    }
}

/// Builds a command with the topology and the clock of a random node. Both may be wrong.
fn on_random_node(
    sim: &mut Sim,
    build: impl FnOnce(&Node, &Cluster, &Topology) -> Option<Command>,
) -> Option<Command> {
    let at = sim.random.index(sim.nodes.len());
    let node = sim.node(at)?;
    let cluster = &sim.nodes[at].in_cluster()?.cluster;
    let topology = cluster.topology()?;
    build(&node, cluster, topology)
}

fn set_period(topology: &Topology, period_ms: u64) -> Option<Command> {
    let step = TrashStep::SetPeriod { period_ms };
    (topology.trash().period_ms != period_ms).then_some(Command::Trash { step })
}

/// Returns the next command that gives the trash an entry `name`, unless it has one.
fn create_and_drop(cluster: &Cluster, topology: &Topology, name: &str) -> Option<Command> {
    let create = |_| {
        cluster
            .commands()
            .create_namespace(name, &Policy::default())
    };
    let command = cluster.commands().drop_to_trash(name).or_else(create).ok();
    command.filter(|_| entry(topology, name).is_none())
}

/// Returns the command that renews the shards of the strong namespace, if there is one.
fn renewal(topology: &Topology) -> Option<Command> {
    let visible = topology.namespaces().named(strong::NAMESPACE);
    let id = visible.map(|one| one.id);
    let namespace = id.or_else(|| entry(topology, strong::NAMESPACE))?;
    let generation = topology.groups().highest_generation().after(0)?;
    let command = Command::BeginRenewal {
        namespace,
        generation,
    };
    topology.check_supported(&command).ok().map(|()| command)
}

fn undrop(node: &Node, topology: &Topology, name: &str) -> Option<Command> {
    let step = node
        .undrop_step(topology, entry(topology, name)?, name, false)
        .ok()?;
    Some(Command::Trash { step })
}

fn entry(topology: &Topology, name: &str) -> Option<NamespaceId> {
    let mut entries = topology.trash().entries.into_iter();
    entries.find(|one| one.name == name).map(|one| one.id)
}

/// Returns whether the topology or any of its active members still has a namespace.
fn is_stored(sim: &Sim, id: NamespaceId) -> bool {
    sim.nodes.topology().is_none_or(|topology| {
        let is_active = |node: &&Node| {
            topology
                .node(node.identity().node)
                .is_some_and(|one| one.state.is_active())
        };
        let mut nodes = sim
            .nodes
            .iter()
            .filter_map(Member::serving)
            .filter(is_active);
        topology.namespaces().get(id).is_some()
            || nodes.any(|node| node.namespace_admin().by_id(id).is_some())
    })
}
