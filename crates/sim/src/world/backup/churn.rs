//! An operator who rewrites a namespace of its own while recovery points are taken.
//!
//! The operator writes and deletes keys, deletes ranges, flushes shards, drops the namespace and creates it again,
//! and overwrites it with an earlier point. The clients' checks allow none of this in their namespace. `series`
//! compares each point with scans of this one, and each restore must produce the entries of its point.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use ringwood_backup::{Cuts, Manifest, Replicas, StoredEntry, restore_partition};
use ringwood_control::topology::{Command, Generation, Topology, replaced_name, staged_name};
use ringwood_node::{
    Cluster, Consistency, Mode, Namespace, Node, Policy, Put, Request, StagedNamespace,
    StagingRequest,
};
use ringwood_strong::client;
use ringwood_strong::model::{KeyRange, Operation, Transaction};
use ringwood_types::NamespaceId;

use super::entries::{difference, scan};
use super::port::{Port, TaskId};
use super::tasks::Output;
use super::{Backups, INVARIANT};
use crate::interpreter::flush;
use crate::queue::{Moment, SECOND};
use crate::world::state::Sim;
use crate::world::workload::Context;

/// The name of the operator's namespace. It has the mode of the clients' namespace.
pub(super) const NAMESPACE: &str = "churned";
/// The register that stands for the ledger in the steps of a restore.
const REGISTER: &str = "churn";
/// The time after which a task counts as lost.
const TASK_WITHIN: Moment = 4 * SECOND;
/// The probability that the operator acts in a tick.
const ACTS: f64 = 0.5;
/// The probabilities of the actions. All others are writes.
const DROP: f64 = 0.03;
const RESTORE: f64 = 0.08;
const FLUSH: f64 = 0.1;
/// The probability that the operator cancels a restore instead of taking its next step.
const CANCEL: f64 = 0.02;
/// The number of key prefixes.
const PREFIXES: u64 = 4;

/// The state of the operator.
#[derive(Default)]
pub(super) struct Churn {
    /// The running task, and its start.
    task: Option<(TaskId, Moment)>,
    /// The points that have the namespace, oldest first.
    pub(super) points: Vec<Arc<Snapshot>>,
    /// The latest restore.
    restore: Option<Restore>,
    /// The namespace that had the name at the last tick.
    current: Option<NamespaceId>,
    /// The keys that were deleted from each eventual namespace. They are never written again.
    deleted: BTreeSet<(u32, Bytes)>,
}

/// The operator's namespace in one point.
pub(super) struct Snapshot {
    pub(super) manifest: Manifest,
    pub(super) id: u32,
    pub(super) entries: Vec<StoredEntry>,
}

struct Restore {
    into: NamespaceId,
    from: Arc<Snapshot>,
    is_loaded: bool,
}

impl Backups {
    /// Takes the operator's next step. After the faults, the operator only ends a running restore.
    pub(super) fn tick_churn(&mut self, cx: &mut Context<'_>, churn: &mut Churn) -> Option<()> {
        let topology = cx.sim.nodes.topology()?.clone();
        churn.observe(cx.sim, &topology);
        if let Some((task, began)) = churn.task {
            match self.tasks.take_result(task) {
                Some(Ok(Output::Entries(found))) => churn.check_load(cx.sim, &topology, &found),
                None if cx.sim.now < began + TASK_WITHIN => return None,
                _ => {}
            }
            churn.task = None;
        }
        let sim = &mut *cx.sim;
        let mut members = Vec::from_iter(0..sim.nodes.len());
        members.retain(|&at| {
            sim.nodes[at].paused_until <= sim.now && sim.nodes[at].serving().is_some()
        });
        if members.is_empty() || !sim.random.chance(ACTS) {
            return None;
        }
        let member = *sim.random.pick(&members);
        let node = sim.node(member)?;
        let cluster = &sim.nodes[member].in_cluster()?.cluster;
        if let Some(command) = churn.next_command(sim, &node, cluster, &topology) {
            sim.log(|| format!("the operator proposes {command:?}"));
            cx.control.propose(sim, command);
            return None;
        }
        if sim.healing {
            return None;
        }
        let task = if let Some(into) = id_of(&topology, &staged_name(NAMESPACE)) {
            let from = churn.source_of(sim, into)?;
            let into = node.namespace_admin().by_id(into)?;
            sim.log(|| format!("n{member} restores {}", from.manifest.id));
            self.spawn_task(sim, cx.data, member, async move |port: Port| {
                Ok(Output::Entries(Box::pin(load(&port, &from, into)).await?))
            })
        } else {
            let namespace = node.namespace(NAMESPACE).ok()?;
            let writes = churn.draw_writes(sim, &node, &namespace);
            sim.log(|| format!("the operator sends {writes:?} to n{member}"));
            self.spawn_task(sim, cx.data, member, async move |port: Port| {
                write(&port, &namespace, writes).await;
                Ok(Output::Nothing)
            })
        };
        self.tasks.set_lease(task, sim.now + TASK_WITHIN);
        churn.task = Some((task, sim.now));
        Some(())
    }
}

impl Churn {
    /// Counts the drops and the restores that have been committed.
    fn observe(&mut self, sim: &mut Sim, topology: &Topology) {
        let named = id_of(topology, NAMESPACE);
        // The newest topology can go back when its node crashes, but ids only grow.
        if named > self.current {
            let is_restored = self.restore.as_ref().map(|one| one.into) == named;
            sim.report.source_restores += u64::from(is_restored);
            sim.report.recreations += u64::from(!is_restored && self.current.is_some());
            self.current = named;
        }
    }

    /// Returns the next change of the topology, or `None` if the operator should start a task.
    fn next_command(
        &self,
        sim: &Sim,
        node: &Node,
        cluster: &Cluster,
        topology: &Topology,
    ) -> Option<Command> {
        let staged = id_of(topology, &staged_name(NAMESPACE));
        let is_loaded =
            (self.restore.as_ref()).is_some_and(|one| Some(one.into) == staged && one.is_loaded);
        let policy = draw_policy(sim);
        let namespaces = vec![StagedNamespace {
            name: NAMESPACE.to_owned(),
            policy: policy.clone(),
            // Any generation but the first is raised above all that the cluster has used.
            generation: Generation::new(1),
            home: None,
            keeps_tokens: false,
        }];
        let request = if id_of(topology, &replaced_name(NAMESPACE)).is_some()
            || staged.is_some() && (sim.healing && !is_loaded || sim.random.chance(CANCEL))
        {
            StagingRequest::Discard
        } else if is_loaded {
            StagingRequest::Switch(namespaces)
        } else if sim.healing || staged.is_some() {
            return None;
        } else if !self.points.is_empty() && sim.random.chance(RESTORE) {
            StagingRequest::Create(namespaces)
        } else if id_of(topology, NAMESPACE).is_none() {
            return cluster.commands().create_namespace(NAMESPACE, &policy).ok();
        } else {
            let command = cluster.commands().drop_namespace(NAMESPACE).ok();
            return command.filter(|_| sim.random.chance(DROP));
        };
        Some(Command::Stage {
            register: REGISTER.to_owned(),
            revision: (topology.find_register(REGISTER)).map_or(0, |one| one.revision),
            value: sim.now.to_le_bytes().to_vec().into(),
            step: node.staging_step(topology, &request).ok()?,
        })
    }

    /// Returns the point that is restored into a hidden namespace, or `None` if its keys are complete.
    fn source_of(&mut self, sim: &Sim, into: NamespaceId) -> Option<Arc<Snapshot>> {
        if self.restore.as_ref().is_none_or(|one| one.into < into) {
            self.restore = Some(Restore {
                into,
                from: Arc::clone(sim.random.pick(&self.points)),
                is_loaded: false,
            });
        }
        let restore = self.restore.as_ref()?;
        (restore.into == into && !restore.is_loaded).then(|| Arc::clone(&restore.from))
    }

    fn check_load(&mut self, sim: &Sim, topology: &Topology, found: &[StoredEntry]) {
        // A late cancellation may have discarded the namespace.
        let exists = |one: &&mut Restore| topology.namespaces().get(one.into).is_some();
        if let Some(restore) = self.restore.as_mut().filter(exists) {
            restore.is_loaded = true;
            if let Some(difference) = difference(found, &restore.from.entries) {
                let id = &restore.from.manifest.id;
                sim.violate(INVARIANT, format!("the restore of {id} {difference}"));
            }
        }
    }

    /// Draws the writes of one task.
    ///
    /// A key of an eventual namespace is changed only after a point has stored it, and never after its delete.
    /// Two equal scans thus show that the key had no other state between them.
    fn draw_writes(&mut self, sim: &Sim, node: &Node, namespace: &Namespace) -> Vec<Operation> {
        let (id, random) = (namespace.id().get(), &sim.random);
        let is_strong = namespace.policy().is_strong();
        let flushes = random.chance(FLUSH);
        if flushes && is_strong {
            let shards = Vec::from_iter(node.strong_layout(namespace).sharding.shards());
            return vec![flush(*random.pick(&shards))];
        }
        let prefix = || format!("{}/", random.below(PREFIXES));
        let put = |key| Operation::put(key, sim.now.to_string().into());
        let range = match flushes {
            true => Some(KeyRange::ALL),
            false => (random.chance(0.15)).then(|| KeyRange::prefix(prefix().into())),
        };
        if let Some(range) = range.clone().filter(|_| is_strong) {
            return vec![Operation::DeleteRange { range }];
        }
        let new_key = |number| format!("{}{}-{number}", prefix(), sim.now).into();
        let mut writes = Vec::from_iter((0..random.below(3)).map(new_key).map(put));
        let latest = self.points.last().filter(|one| one.id == id);
        for StoredEntry { key, .. } in latest.iter().flat_map(|one| &one.entries) {
            let is_in_range = range.as_ref().is_some_and(|range| range.contains(key));
            if self.deleted.contains(&(id, key.clone())) {
                continue;
            }
            if is_in_range || random.chance(0.03) {
                self.deleted.insert((id, key.clone()));
                writes.push(Operation::Delete { key: key.clone() });
            } else if random.chance(0.05) {
                writes.push(put(key.clone()));
            }
        }
        writes
    }
}

fn id_of(topology: &Topology, name: &str) -> Option<NamespaceId> {
    topology.namespaces().named(name).map(|one| one.id)
}

fn draw_policy(sim: &Sim) -> Policy {
    match sim.mix.strong {
        None => Policy::default(),
        Some(_) => Policy {
            mode: Mode::Strong,
            shards: Some(2),
            history_seconds: Some(*sim.random.pick(&[0, 300])),
            ..Policy::default()
        },
    }
}

/// Sends the writes once. Their outcome does not matter, because the points are compared with scans.
async fn write(port: &Port, namespace: &Arc<Namespace>, writes: Vec<Operation>) {
    if namespace.policy().is_strong() {
        let transaction = Transaction {
            then: writes,
            ..Transaction::default()
        };
        let _ = (port.strong(namespace, client::Request::Transact(transaction))).await;
        return;
    }
    for operation in writes {
        let (namespace, durability) = (Arc::clone(namespace), None);
        let request = match operation {
            Operation::Put { put } => Request::Put {
                namespace,
                put: Put {
                    key: put.key,
                    value: put.value,
                    ..Put::default()
                },
                durability,
            },
            Operation::Delete { key } => Request::Delete {
                namespace,
                key,
                context: None,
                durability,
            },
            _ => unreachable!("an eventual namespace gets only puts and deletes"),
        };
        let step = (port.node).execute(port.node.now(), Consistency::default(), request);
        let _ = port.complete(step).await;
    }
}

/// Restores a point into a hidden namespace, and returns the entries of that namespace.
async fn load(
    port: &Port,
    from: &Snapshot,
    namespace: Arc<Namespace>,
) -> ringwood_backup::Result<Vec<StoredEntry>> {
    let token = namespace.id().get().into();
    let into = BTreeMap::from([(from.id, Arc::clone(&namespace))]);
    let partitions = port.node.identity().ring.partitions().iter();
    let loads =
        partitions.map(|at| restore_partition(port, port, &from.manifest, at, &into, token));
    futures_util::future::try_join_all(loads).await?;
    scan(port, &namespace, &Cuts::default()).await
}
