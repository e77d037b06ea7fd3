//! A test harness that adds the drivers of strong namespaces to a cluster of control planes.

use std::collections::BTreeMap;
use std::time::Duration;

use ringwood_control::topology::AutoRebalance;
use ringwood_lsm::{Batch, Durability, Ticket};
use ringwood_node::{ClusterInput, Mode, Node, Policy, Strong};
use ringwood_protocol::Time;
use ringwood_protocol::raft::Role;
use ringwood_protocol::scripted::Network;
use ringwood_strong::client::{Outcome, Request, Response};
use ringwood_strong::driver::{ClientId, Driver, Effect, Input, Job, Settings, lane_of};
use ringwood_strong::group::{Group, Status};
use ringwood_strong::message::Frame;
use ringwood_strong::model::{Operation, ReadMode, Transaction};

use crate::cluster_world::{Stepped, World};

pub(super) const NAMESPACE: &str = "locks";
const TIMEOUT: Duration = Duration::from_secs(5);
/// The number of lanes with which each machine starts.
const LANES: [usize; 5] = [3, 2, 4, 1, 2];

/// One driver of a machine.
pub(super) struct Lane {
    pub(super) strong: Strong,
    ticket: Option<Ticket>,
    /// The earliest time at which the driver gets the result of `ticket`.
    synced_at: Time,
    inputs: Vec<Input>,
    /// Whether the lane gets no turns.
    pub(super) is_blocked: bool,
    pub(super) turns: usize,
}

/// The lanes of one machine.
pub(super) struct Host {
    pub(super) lanes: Vec<Lane>,
    /// The least time that a batch takes.
    pub(super) sync_time: Duration,
    /// Whether the engine's results are withheld from the driver.
    pub(super) is_stalled: bool,
    /// Whether the engine refuses the batch of the next request.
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
    /// Carries the frames of the drivers. Its faults do not affect the control planes.
    pub(super) network: Network<Frame>,
    /// How many times each frame is delivered.
    pub(super) copies: usize,
    pub(super) outcomes: BTreeMap<ClientId, Outcome>,
    /// The frames that third nodes pass on in the next step.
    in_transit: Vec<(usize, Frame)>,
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
    fn new(node: &Node, lanes: usize) -> Self {
        let lane = |strong| Lane {
            strong,
            ticket: None,
            synced_at: Time::ZERO,
            inputs: Vec::new(),
            is_blocked: false,
            turns: 0,
        };
        let lanes = Strong::new_lanes(node, Settings::default(), lanes.try_into().unwrap());
        Self {
            lanes: lanes.into_iter().map(lane).collect(),
            sync_time: Duration::ZERO,
            is_stalled: false,
            is_congested: false,
            held_jobs: None,
            batches: 0,
            frames: 0,
            frame_bytes: 0,
        }
    }

    pub(super) fn drivers(&self) -> impl Iterator<Item = &Driver> {
        self.lanes.iter().map(|lane| lane.strong.driver())
    }

    pub(super) fn groups(&self) -> impl Iterator<Item = &Group> {
        self.drivers().flat_map(Driver::groups)
    }

    pub(super) fn has_timer(&self) -> bool {
        (self.lanes.iter()).any(|lane| lane.strong.next_deadline().is_some())
    }

    pub(super) fn statuses(&self) -> Vec<Status> {
        self.groups().map(Group::status).collect()
    }

    pub(super) fn leads(&self) -> usize {
        let is_leader = |status: &&Status| status.role == Some(Role::Leader);
        self.statuses().iter().filter(is_leader).count()
    }
}

impl StrongWorld {
    /// Creates a balanced cluster with a strong namespace whose shards all have a leader.
    pub(super) fn new(nodes: usize, shards: u32) -> Self {
        Self::with_lanes(&LANES[..nodes], shards)
    }

    /// Like `new`, with the number of lanes of each node.
    pub(super) fn with_lanes(lanes: &[usize], shards: u32) -> Self {
        let nodes = lanes.len();
        let mut cluster = World::with_partitions(1, 8);
        cluster.grow(nodes);
        cluster.run_within(8000, |world| {
            let is_balanced = world.topology(0).unwrap().auto_rebalance() == AutoRebalance::Idle;
            nodes == 1 || world.is_complete() && is_balanced
        });
        let (_, first) = cluster.machines[0].up.as_ref().unwrap();
        let create = first
            .commands()
            .create_namespace(NAMESPACE, &policy(shards))
            .unwrap();
        cluster.propose(0, create).unwrap().unwrap();
        let machines = cluster.machines.iter().map(|one| one.up.as_ref().unwrap());
        let hosts = machines
            .zip(lanes)
            .map(|(up, &lanes)| Host::new(&up.0, lanes));
        let mut world = Self {
            hosts: hosts.collect(),
            cluster,
            network: Network::default(),
            copies: 1,
            outcomes: BTreeMap::new(),
            in_transit: Vec::new(),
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

    /// Restarts a machine with another number of lanes.
    pub(super) fn restart(&mut self, at: usize) {
        self.restart_with(at, self.hosts[at].lanes.len() % 4 + 1);
    }

    pub(super) fn restart_with(&mut self, at: usize, lanes: usize) {
        self.hosts.remove(at);
        self.cluster.restart(at);
        self.hosts.insert(at, Host::new(self.node(at), lanes));
    }

    /// Leaves less free space than the engine keeps for compactions, so that it reports a full disk.
    pub(super) fn fill_disk(&self, at: usize) {
        self.cluster.machines[at].disk.set_capacity(Some(8 << 20));
        let engine = self.node(at).engine();
        engine.check_space();
        assert!(engine.is_disk_full());
    }

    pub(super) fn free_disk(&self, at: usize) {
        self.cluster.machines[at].disk.set_capacity(None);
        let engine = self.node(at).engine();
        engine.check_space();
        assert!(!engine.is_disk_full());
    }

    pub(super) fn input(&mut self, at: usize, input: Input) {
        let lanes = &mut self.hosts[at].lanes;
        let count = lanes.len().try_into().unwrap();
        let lane = match &input {
            Input::Request(request) => lane_of(request.group(), count),
            Input::JobDone(result) => lane_of(result.group(), count),
            _ => 0,
        };
        lanes[lane].inputs.push(input);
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

    /// Runs one turn of a driver, if it has a reason for one.
    fn turn(&mut self, at: usize, lane: usize, frames: &mut Vec<(usize, Frame)>) {
        let (host, time) = (&mut self.hosts[at], self.cluster.now);
        let lane = &mut host.lanes[lane];
        if lane.is_blocked {
            return;
        }
        let is_synced = !host.is_stalled && lane.synced_at <= time;
        if let Some(ticket) = lane.ticket.take_if(|one| one.is_done() && is_synced) {
            lane.inputs.push(Input::Written(ticket.wait().map(drop)));
        }
        let is_due = lane.strong.next_deadline().is_some_and(|due| due <= time);
        if lane.strong.is_outdated(time) {
            lane.strong.reconfigure(time);
        } else if lane.inputs.is_empty() && !is_due {
            return;
        }
        lane.turns += 1;
        let has_request = (lane.inputs.iter()).any(|one| matches!(one, Input::Request(_)));
        let now = lane.strong.now(time);
        for input in lane.inputs.drain(..) {
            lane.strong.handle(now, input);
        }
        if has_request && std::mem::take(&mut host.is_congested) {
            congest(&self.cluster.machines[at].up.as_ref().unwrap().0);
        }
        lane.strong.turn(now);
        while let Some(effect) = lane.strong.poll_effect() {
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
                    lane.synced_at = time.after(host.sync_time);
                    assert!(lane.ticket.replace(ticket).is_none(), "writer-1");
                }
                Effect::Run(job) => match &mut host.held_jobs {
                    Some(held) => held.push(job),
                    None => lane.inputs.push(Input::JobDone(job.run())),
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

impl Stepped for StrongWorld {
    const STEP: Duration = World::STEP;
    const STEPS_MAX: usize = 6000;

    fn step(&mut self) {
        self.cluster.step();
        let mut frames = std::mem::take(&mut self.in_transit);
        for at in 0..self.hosts.len() {
            if self.cluster.machines[at].up.is_some() {
                for lane in 0..self.hosts[at].lanes.len() {
                    self.turn(at, lane, &mut frames);
                }
            }
        }
        for (from, frame) in frames {
            if self.cluster.node_of(frame.to).is_some() {
                let to = self.cluster.machine(frame.to);
                self.network.send(from, to, frame);
            }
        }
        for packet in self.network.arrivals(self.cluster.now) {
            let from = self.cluster.id(packet.from);
            let Frame { kind, payload, .. } = packet.message;
            for _ in 0..self.copies {
                let receiver = self.hosts[packet.to].lanes[0].strong.receiver();
                let passed = receiver.receive(from, kind, payload.clone());
                self.in_transit.extend(passed.map(|one| (packet.to, one)));
            }
        }
    }
}
