//! Planned switches and changes of mode, while clients write (invariant 51).
//!
//! Commands run the state machine that ships, with the real roles, fences and swaps. A command runs on one member and
//! dies with it. It also dies or stalls between any two steps, and a second command may run beside it. The tasks
//! use the executor of [`super::large`].
//!
//! - `command` performs the actions of a switch, and ends the stops that have lasted too long.
//! - `feeder` copies the keys from the change feed.
//! - `store` has the requests of both modes.
//! - `writers` has the clients, and checks that they lose no write and that only one namespace accepts writes.
//!
//! Invariant numbers refer to `docs/internals/invariants.md`.

mod command;
mod feeder;
mod store;
mod writers;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use ringwood_control::topology::Command;
use ringwood_env::{Random, SeededRandom};
use ringwood_node::{Mode, Namespace, Node, Policy, StoredRole};
use ringwood_types::NamespaceId;

use super::World;
use super::control::CHANGES_WITHIN;
use super::large::TaskId;
use super::state::Sim;
use super::workload::Workload;
use crate::member::Member;
use crate::mix::SwitchMix;
use crate::queue::{MILLI, Moment};
use crate::report::Report;
use crate::strong::Broken;
use crate::strong::invariant::LIVENESS;
use feeder::Position;
use writers::{KeyHistory, WRITERS};

const INVARIANT: u8 = 51;
/// The first primary. A change of mode keeps this name.
const FIRST: &str = "first";
/// The first standby, or each copy of a change of mode.
const SECOND: &str = "second";
/// How often idle writers and commands get a task.
const TICK: Moment = 50 * MILLI;

/// The state that the tasks of a run share.
#[derive(Clone, Default)]
struct Shared(Arc<Mutex<Model>>);

#[derive(Default)]
struct Model {
    keys: BTreeMap<usize, KeyHistory>,
    last_value: u64,
    /// The position that each standby has stored.
    positions: BTreeMap<NamespaceId, Option<Position>>,
    /// The number of writes that follow each other without a pause, because a source is about to stop.
    hurried_writes: u64,
}

/// The tasks of a run.
struct Operator {
    mix: SwitchMix,
    random: SeededRandom,
    shared: Shared,
    writers: [Option<TaskId>; WRITERS],
    commands: [Option<TaskId>; 2],
    timers: BTreeMap<usize, TaskId>,
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Model> {
        self.0.lock().expect("no task has panicked")
    }
}

impl World {
    /// Runs a simulation with switches.
    pub(super) fn run_switches(&mut self, mix: SwitchMix) -> Result<Report, Broken> {
        self.form()?;
        let mut operator = Operator {
            mix,
            random: self.sim.mix.random_stream("switch operator"),
            shared: Shared::default(),
            writers: [None; WRITERS],
            commands: [None; 2],
            timers: BTreeMap::new(),
        };
        self.strong.start(&mut self.sim);
        let end = self.sim.now + self.sim.mix.faults_for;
        while self.sim.now < end {
            operator.tick(self, true)?;
        }
        self.heal();
        self.run_for(CHANGES_WITHIN)?;
        self.until_healed()?;

        // Without faults, a switch must succeed, and then a write to every key.
        let deadline = self.sim.now + self.sim.mix.healing_for;
        let switches = self.sim.report.takeovers;
        while self.sim.report.takeovers == switches && self.sim.now < deadline {
            operator.tick(self, true)?;
        }
        if self.sim.report.takeovers == switches {
            return Err((LIVENESS, "without faults, no switch completes".to_owned()));
        }
        let deadline = self.sim.now + self.sim.mix.healing_for;
        let since = operator.shared.lock().last_value;
        while !writers::has_written_all(&operator.shared, since) {
            if self.sim.now >= deadline {
                let what = "without faults, a key cannot be written";
                return Err((LIVENESS, what.to_owned()));
            }
            operator.tick(self, false)?;
        }
        Ok(Report {
            lived: self.sim.now,
            ..self.sim.report
        })
    }
}

impl Operator {
    fn tick(&mut self, world: &mut World, starts_commands: bool) -> Result<(), Broken> {
        let nodes = 0..world.sim.nodes.len();
        let serving = Vec::from_iter(nodes.filter(|&at| world.sim.nodes[at].serving().is_some()));
        if !serving.is_empty() {
            let member = *self.random.pick(&serving);
            match self.missing_namespace(world, member) {
                Some(command) => world.control.propose(&mut world.sim, command),
                None if starts_commands => self.start_command(world, member),
                None => {}
            }
            self.start_clients(world, &serving);
        }
        check_roles(world);
        world.run_for(TICK)
    }

    /// Returns the command that creates a namespace of a planned switch, or the source of a change of mode.
    fn missing_namespace(&self, world: &World, member: usize) -> Option<Command> {
        let cluster = &world.sim.nodes[member].in_cluster()?.cluster;
        let namespaces = cluster.topology()?.namespaces();
        let policy = |is_strong: bool| Policy {
            mode: if is_strong {
                Mode::Strong
            } else {
                Mode::Eventual
            },
            shards: is_strong.then_some(self.mix.shards),
            keep_changes_seconds: Some(3600),
            ..Policy::default()
        };
        let Some(first) = namespaces.named(FIRST) else {
            return cluster
                .commands()
                .create_namespace(FIRST, &policy(self.mix.is_strong[0]))
                .ok();
        };
        let standby = policy(self.mix.is_strong[1]).with_role(follower_of(first.id, 0));
        let command = cluster.commands().create_namespace(SECOND, &standby).ok();
        command.filter(|_| !self.mix.changes_mode)
    }

    fn start_command(&mut self, world: &mut World, member: usize) {
        let is_running = self.commands.map(|task| world.large.is_task_running(task));
        let (slot, chance) = match is_running {
            [false, false] => (0, 0.1),
            [true, true] => return,
            _ if world.sim.healing => return,
            [is_first_running, _] => (usize::from(is_first_running), 0.02),
        };
        if self.random.chance(chance) {
            let (shared, mix, seed) = (self.shared.clone(), self.mix, self.random.next_u64());
            let run = async move |port| command::run(&port, &shared, mix, seed).await;
            self.commands[slot] = Some(world.large.spawn_large(&mut world.sim, member, run));
        }
    }

    fn start_clients(&mut self, world: &mut World, serving: &[usize]) {
        for &member in serving {
            if !world
                .large
                .is_task_running(self.timers.get(&member).copied())
            {
                let run = async |port| command::end_long_stops(&port).await;
                let task = world.large.spawn_large(&mut world.sim, member, run);
                self.timers.insert(member, task);
            }
        }
        for (writer, task) in self.writers.iter_mut().enumerate() {
            if !world.large.is_task_running(*task) {
                let (shared, seed) = (self.shared.clone(), self.random.next_u64());
                let run = async move |port| writers::run(&port, &shared, writer, seed).await;
                let member = *self.random.pick(serving);
                *task = Some(world.large.spawn_large(&mut world.sim, member, run));
            }
        }
    }
}

/// Checks that no node sees two namespaces that accept writes, or that will do so by themselves.
fn check_roles(world: &World) {
    for node in world.sim.nodes.iter().filter_map(Member::serving) {
        let is_writable = |name| {
            node.namespace(name)
                .is_ok_and(|one| source_of(&one).is_none())
        };
        if is_writable(FIRST) && is_writable(SECOND) {
            let what = "neither namespace is a standby".to_owned();
            world.sim.violate(INVARIANT, what);
        }
    }
}

/// Returns the role of a standby. `command` lets a command recognize the term that it has started.
fn follower_of(source: NamespaceId, command: u64) -> StoredRole {
    StoredRole::Standby {
        source: format!("{}/{command}", source.get()),
        is_loading: false,
    }
}

/// Returns the id of the source, if the namespace is a standby.
fn source_of(namespace: &Namespace) -> Option<NamespaceId> {
    let StoredRole::Standby { source, .. } = &namespace.policy().role else {
        return None;
    };
    Some(NamespaceId::new(source.split('/').next()?.parse().ok()?))
}

/// Returns a running node that has applied the latest change of any namespace.
fn best_informed(sim: &Sim) -> Option<&Node> {
    let nodes = sim.nodes.iter().filter_map(Member::serving);
    nodes.max_by_key(|node| node.view().map(|view| view.epoch()))
}
