//! A test harness that adds the drivers of strong namespaces to a cluster of control planes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ringwood_env::{Random, SeededRandom};
use ringwood_lsm::{Batch, Durability, Ticket};
use ringwood_node::{ClusterInput, Mode, Node, Policy, Strong};
use ringwood_protocol::Time;
use ringwood_protocol::raft::Role;
use ringwood_protocol::topology::AutoRebalance;
use ringwood_strong::client::{Outcome, Request, Response};
use ringwood_strong::driver::{ClientId, Effect, Input, Job, Settings};
use ringwood_strong::group::Status;
use ringwood_strong::message::Frame;
use ringwood_strong::model::{Operation, ReadMode, Transaction};

use crate::cluster_world::World;

pub(super) const NAMESPACE: &str = "locks";
const TIMEOUT: Duration = Duration::from_secs(5);

/// The driver of one machine.
pub(super) struct Host {
    pub(super) strong: Strong,
    ticket: Option<Ticket>,
    /// The earliest time at which the driver gets the result of `ticket`.
    synced_at: Time,
    /// The least time that a batch takes.
    pub(super) sync_time: Duration,
    inputs: Vec<Input>,
    /// Whether the engine's results are withheld from the driver.
    pub(super) is_stalled: bool,
    /// Whether the engine refuses the batch of the next turn.
    pub(super) is_congested: bool,
    /// The jobs that have not run. With `None`, every job runs at once.
    pub(super) held_jobs: Option<Vec<Job>>,
    pub(super) batches: usize,
    pub(super) frames: usize,
    pub(super) frame_bytes: usize,
}

pub(super) struct StrongWorld {
    pub(super) cluster: World,
    pub(super) hosts: Vec<Host>,
    /// The machines whose frames are lost, in both directions.
    pub(super) isolated: BTreeSet<usize>,
    /// The senders and receivers between which frames are lost.
    pub(super) cut: BTreeSet<(usize, usize)>,
    /// How many times each frame is delivered.
    pub(super) copies: usize,
    pub(super) outcomes: BTreeMap<ClientId, Outcome>,
    last_id: ClientId,
}

pub(super) fn policy(shards: u32) -> Policy {
    Policy {
        mode: Mode::Strong,
        shards: Some(shards),
        ..Policy::default()
    }
}

pub(super) fn put(key: &str, value: &'static str) -> Request {
    let put = Operation::put(key.to_owned().into(), value.into());
    Request::Transact(Transaction::of(put))
}

pub(super) fn get(key: &str) -> Request {
    Request::Get {
        key: key.to_owned().into(),
        mode: ReadMode::Leader,
    }
}

/// Returns the value in the response to a get.
pub(super) fn value(outcome: Outcome) -> Option<String> {
    let Ok(Response::Record { record, .. }) = outcome else {
        panic!("{outcome:?}");
    };
    record.map(|record| String::from_utf8(record.value.to_vec()).unwrap())
}

/// Returns a batch of about `len` bytes that concerns no namespace.
pub(super) fn unrelated_batch(node: &Node, len: usize) -> Batch {
    let (mut batch, system) = (Batch::new(), node.engine().keyspace("system").unwrap());
    batch.put(system.id(), b"unrelated", &vec![0; len]).unwrap();
    batch
}

/// Fills the engine's queue of writes.
fn congest(node: &Node) {
    let batch = unrelated_batch(node, 100 << 10);
    while node.engine().submit(&batch, Durability::Buffered).is_ok() {}
}

impl Host {
    fn new(node: &Node) -> Self {
        Self {
            strong: Strong::new(node, Settings::default()),
            ticket: None,
            synced_at: Time::ZERO,
            sync_time: Duration::ZERO,
            inputs: Vec::new(),
            is_stalled: false,
            is_congested: false,
            held_jobs: None,
            batches: 0,
            frames: 0,
            frame_bytes: 0,
        }
    }

    pub(super) fn statuses(&self) -> Vec<Status> {
        let groups = self.strong.driver().groups();
        groups.map(|group| group.status()).collect()
    }

    pub(super) fn leads(&self) -> usize {
        let is_leader = |status: &&Status| status.role == Some(Role::Leader);
        self.statuses().iter().filter(is_leader).count()
    }
}

impl StrongWorld {
    /// Creates a balanced cluster with a strong namespace whose shards all have a leader.
    pub(super) fn new(nodes: usize, shards: u32) -> Self {
        let mut cluster = World::with_partitions(1, 8);
        cluster.grow(nodes);
        cluster.steps(8000, |world| {
            let is_balanced = world.topology(0).unwrap().auto_rebalance() == AutoRebalance::Idle;
            nodes == 1 || world.is_complete() && is_balanced
        });
        let (_, first) = cluster.machines[0].up.as_ref().unwrap();
        let create = first.create_namespace(NAMESPACE, &policy(shards)).unwrap();
        cluster.propose(0, create).unwrap().unwrap();
        let machines = cluster.machines.iter();
        let mut world = Self {
            hosts: (machines.map(|one| Host::new(&one.up.as_ref().unwrap().0))).collect(),
            cluster,
            isolated: BTreeSet::new(),
            cut: BTreeSet::new(),
            copies: 1,
            outcomes: BTreeMap::new(),
            last_id: 0,
        };
        world.run_until(|world| {
            world.hosts.iter().map(Host::leads).sum::<usize>() == shards as usize
        });
        world
    }

    pub(super) fn node(&self, at: usize) -> &Node {
        &self.cluster.machines[at].up.as_ref().unwrap().0
    }

    /// Returns the first machine that leads a group.
    pub(super) fn leader(&self) -> usize {
        self.hosts.iter().position(|one| one.leads() > 0).unwrap()
    }

    pub(super) fn restart(&mut self, at: usize) {
        self.hosts.remove(at);
        self.cluster.restart(at);
        self.hosts.insert(at, Host::new(self.node(at)));
    }

    /// Writes to a small disk until the engine reports that it is full.
    pub(super) fn fill_disk(&mut self, at: usize) {
        self.cluster.machines[at].disk.set_capacity(Some(8 << 20));
        let system = self.node(at).engine().keyspace("system").unwrap();
        let random = SeededRandom::new(1);
        self.run_until(|world| {
            let value: Vec<_> = (0..4096)
                .flat_map(|_| random.next_u64().to_le_bytes())
                .collect();
            let key = [&b"filler"[..], &value[..8]].concat();
            drop(system.put(&key, &value, Durability::Synced));
            world.node(at).engine().is_disk_full()
        });
    }

    pub(super) fn input(&mut self, at: usize, input: Input) {
        self.hosts[at].inputs.push(input);
    }

    pub(super) fn start(&mut self, at: usize, request: Request) -> ClientId {
        self.last_id += 1;
        let (node, deadline) = (self.node(at), self.cluster.now.after(TIMEOUT));
        let namespace = node.namespace(NAMESPACE).unwrap();
        let request = node.prepare_strong(self.last_id, &namespace, request, None, deadline);
        self.input(at, Input::Request(request.unwrap()));
        self.last_id
    }

    pub(super) fn finish(&mut self, id: ClientId) -> Outcome {
        self.run_until(|world| world.outcomes.contains_key(&id));
        self.outcomes.remove(&id).unwrap()
    }

    pub(super) fn call(&mut self, at: usize, request: Request) -> Outcome {
        let id = self.start(at, request);
        self.finish(id)
    }

    /// Runs until `is_done`, and returns the simulated time that this took.
    pub(super) fn run_until(&mut self, is_done: impl Fn(&Self) -> bool) -> Duration {
        let start = self.cluster.now;
        while !is_done(self) {
            assert!(self.cluster.now.since(start).as_secs() < 30, "timed out");
            self.step();
        }
        self.cluster.now.since(start)
    }

    pub(super) fn run_for(&mut self, millis: u64) {
        let end = self.cluster.now.after(Duration::from_millis(millis));
        self.run_until(|world| world.cluster.now >= end);
    }

    fn step(&mut self) {
        self.cluster.step();
        let mut frames = Vec::new();
        for at in 0..self.hosts.len() {
            if self.cluster.machines[at].up.is_some() {
                self.turn(at, &mut frames);
            }
        }
        frames.retain(|(_, frame)| self.cluster.node_of(frame.to).is_some());
        for (sender, Frame { to, kind, payload }) in frames {
            let (from, to) = (self.cluster.id(sender), self.cluster.machine(to));
            let is_lost = self.isolated.contains(&sender)
                || self.isolated.contains(&to)
                || self.cut.contains(&(sender, to));
            for _ in 0..if is_lost { 0 } else { self.copies } {
                let payload = payload.clone();
                let frame = Input::Frame {
                    from,
                    kind,
                    payload,
                };
                self.input(to, frame);
            }
        }
    }

    /// Runs one turn of a driver, if it has a reason for one.
    fn turn(&mut self, at: usize, frames: &mut Vec<(usize, Frame)>) {
        let (host, time) = (&mut self.hosts[at], self.cluster.now);
        let is_synced = !host.is_stalled && host.synced_at <= time;
        if let Some(ticket) = host.ticket.take_if(|one| one.is_done() && is_synced) {
            host.inputs.push(Input::Written(ticket.wait().map(drop)));
        }
        let is_due = host.strong.next_deadline().is_some_and(|due| due <= time);
        if host.strong.is_outdated(time) {
            host.strong.reconfigure(time);
        } else if host.inputs.is_empty() && !is_due {
            return;
        }
        let now = host.strong.now(time);
        for input in host.inputs.drain(..) {
            host.strong.handle(now, input);
        }
        if std::mem::take(&mut host.is_congested) {
            congest(&self.cluster.machines[at].up.as_ref().unwrap().0);
        }
        host.strong.turn(now);
        while let Some(effect) = host.strong.poll_effect() {
            match effect {
                Effect::Reply { id, outcome } => {
                    assert!(self.outcomes.insert(id, outcome).is_none())
                }
                Effect::Send(frame) => {
                    host.frames += 1;
                    host.frame_bytes += frame.payload.len();
                    frames.push((at, frame));
                }
                Effect::Write(ticket) => {
                    host.batches += 1;
                    host.synced_at = time.after(host.sync_time);
                    assert!(host.ticket.replace(ticket).is_none(), "writer-1");
                }
                Effect::Run(job) => match &mut host.held_jobs {
                    Some(held) => held.push(job),
                    None => host.inputs.push(Input::JobDone(job.run())),
                },
                Effect::Propose(command) => {
                    let (tag, until) = (0, time.after(TIMEOUT));
                    let propose = ClusterInput::Propose {
                        tag,
                        command,
                        until,
                    };
                    self.cluster.handle(at, propose);
                }
            }
        }
    }
}
