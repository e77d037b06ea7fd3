//! A test harness that runs the control planes of a cluster over in-memory disks and network.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ringwood_control::topology::{Command, Namespace, Outcome, Topology};
use ringwood_env::faulty::FaultyDisk;
use ringwood_env::{ManualClock, Random, SeededRandom};
use ringwood_lsm::Ticket;
use ringwood_node::cluster::runner::{
    Host, Request, Response, Resume, Step, ViewMailbox, WorkContext, run_effects,
};
use ringwood_node::{
    Cluster, ClusterEffect as Effect, ClusterInput as Input, ClusterMessage, ClusterParams,
    JoinRequest, JoinResponse, Node, NodeConfig, NodeInfo, Payload, PeerReply, PeerRequest,
    ProposeRequest, ProposeResponse, Protections, ReplicaExecution, ReplicaRecord, ReplicaRequest,
    ReplicaStatus, StableClocks, StopReason,
};
use ringwood_protocol::Time;
use ringwood_protocol::causality::Path;
use ringwood_protocol::quorum;
use ringwood_protocol::scripted::Network;
use ringwood_protocol::streaming::{Failure, Page, Source};
use ringwood_protocol::view::View;
use ringwood_types::{Hlc, NodeId, PartitionCount, PartitionId, Routing};

use crate::builders::mint_request;
use crate::replicated::about_in;
use crate::world::START;

pub(crate) use ringwood_protocol::scripted::Stepped;

/// A process and its disk. Its index among the machines is its address.
pub(crate) struct Machine {
    pub(crate) disk: FaultyDisk,
    pub(crate) clock: Arc<ManualClock>,
    pub(crate) up: Option<(Node, Cluster)>,
    writing: Vec<(u64, Ticket)>,
    pub(crate) stopped: Option<StopReason>,
}

pub(crate) enum Packet {
    /// Results of local work, which are delivered one step later.
    Came(Input),
    Tell(NodeId, ClusterMessage),
    Propose(NodeId, u64, ProposeRequest),
    /// A join request. The number 0 belongs to a node that is not a member yet.
    Join(u64, JoinRequest),
    /// The response to the call with this number, or `None` if the call failed.
    Response(u64, Option<Response>),
}

/// Replaces the result of a chunk request. `None` keeps the real chunk.
type Instead = dyn Fn(usize, Source, Path) -> Option<Result<Page, Failure>>;

pub(crate) struct World {
    pub(crate) random: SeededRandom,
    pub(crate) now: Time,
    pub(crate) machines: Vec<Machine>,
    pub(crate) network: Network<Packet>,
    /// The calls in flight, by number: the calling machine and its task. A joining node has no task.
    calls: BTreeMap<u64, (usize, Option<Resume>)>,
    last_call: u64,
    decided: BTreeMap<u64, Option<Outcome>>,
    /// The join responses, by the machine of the joining node.
    pub(crate) joined: BTreeMap<usize, JoinResponse>,
    /// The number of upcoming status responses to drop.
    pub(crate) words_lost: u32,
    /// Modifies replica statuses in flight.
    pub(crate) on_word: Box<dyn Fn(&mut ReplicaStatus)>,
    pub(crate) on_page: Box<Instead>,
    /// The purges that the machines have started, in order.
    pub(crate) purges: Vec<(usize, PartitionId, StableClocks)>,
    /// The number of chunks that were requested.
    pub(crate) pages: u32,
    /// Applies to nodes that start from here on.
    pub(crate) partitions: u32,
    /// The machines that send no version reports, like an earlier release.
    pub(crate) outdated: BTreeSet<usize>,
    /// The machines that are configured to hold upgrades.
    pub(crate) holding: BTreeSet<usize>,
    /// The protections with which machines start. The default is none.
    pub(crate) protections: BTreeMap<usize, Protections>,
    /// The machines that start as coordinators.
    pub(crate) coordinators: BTreeSet<usize>,
    /// The regions with which machines start.
    pub(crate) regions: BTreeMap<usize, &'static str>,
}

pub(crate) fn site(at: usize) -> NodeInfo {
    NodeInfo {
        name: format!("n{at}"),
        peer_address: format!("m{at}"),
        client_address: format!("c{at}"),
        zone: String::new(),
        region: String::new(),
        weight: 100,
    }
}

/// Returns the index of the machine at an address.
fn machine_at(address: &str) -> usize {
    address.strip_prefix('m').unwrap().parse().unwrap()
}

impl World {
    pub(crate) fn new(seed: u64) -> Self {
        Self::with_partitions(seed, 64)
    }

    pub(crate) fn with_partitions(seed: u64, partitions: u32) -> Self {
        let mut world = Self {
            random: SeededRandom::new(seed),
            now: Time::from_micros(1),
            machines: Vec::new(),
            network: Network::default(),
            calls: BTreeMap::new(),
            last_call: 0,
            decided: BTreeMap::new(),
            joined: BTreeMap::new(),
            words_lost: 0,
            on_word: Box::new(|_| {}),
            on_page: Box::new(|_, _, _| None),
            purges: Vec::new(),
            pages: 0,
            partitions,
            outdated: BTreeSet::new(),
            holding: BTreeSet::new(),
            protections: BTreeMap::new(),
            coordinators: BTreeSet::new(),
            regions: BTreeMap::new(),
        };
        world.add_machine();
        world.start(0, None);
        world
    }

    pub(crate) fn add_machine(&mut self) -> usize {
        self.machines.push(Machine {
            disk: FaultyDisk::new(self.random.next_u64()),
            clock: Arc::new(ManualClock::new(START)),
            up: None,
            writing: Vec::new(),
            stopped: None,
        });
        self.machines.len() - 1
    }

    pub(crate) fn config(&self, at: usize) -> NodeConfig {
        let mut config = NodeConfig::new("store");
        config.hold_upgrade = self.holding.contains(&at);
        config.protections = self.protections.get(&at).copied().unwrap_or_default();
        let machine = &self.machines[at];
        config.engine.disk = Arc::new(machine.disk.clone());
        config.engine.clock = Arc::<ManualClock>::clone(&machine.clock);
        config.engine.random = Arc::new(SeededRandom::new(self.random.next_u64()));
        config.engine.threads = 0;
        config.engine.memory_budget = 4 << 20;
        config.engine.log_segment_len = 1 << 20;
        config.partitions = PartitionCount::new(self.partitions);
        config
    }

    /// Describes the node on a machine, with its role and region.
    pub(crate) fn info(&self, at: usize) -> NodeInfo {
        let mut info = site(at);
        info.region = self.regions.get(&at).copied().unwrap_or_default().into();
        if self.coordinators.contains(&at) {
            info.weight = 0;
        }
        info
    }

    pub(crate) fn start(&mut self, at: usize, joins: Option<ClusterParams>) {
        let config = NodeConfig {
            joins,
            ..self.config(at)
        };
        let info = self.info(at);
        let machine = &mut self.machines[at];
        let node = Node::open(config).unwrap();
        let cluster = Cluster::open(&node, info, self.now);
        machine.up = Some((node, cluster.unwrap()));
        machine.writing.clear();
        self.carry(at);
    }

    pub(crate) fn restart(&mut self, at: usize) {
        self.machines[at].up = None;
        self.start(at, None);
    }

    /// Sends join requests from a node with an empty disk until it is accepted or refused.
    pub(crate) fn join(&mut self, at: usize, through: usize) -> Result<(), JoinResponse> {
        self.join_as(at, self.info(at), through)
    }

    pub(crate) fn join_as(
        &mut self,
        at: usize,
        site: NodeInfo,
        mut through: usize,
    ) -> Result<(), JoinResponse> {
        let (id, start) = (NodeId::new(self.random.next_u64()), self.random.next_u64());
        for _ in 0..100 {
            let join = JoinRequest(site.to_new_node(id, start));
            self.network.send(at, through, Packet::Join(0, join));
            self.run_within(2000, |world| world.joined.contains_key(&at));
            match self.joined.remove(&at).unwrap() {
                JoinResponse::RetryLater => self.run_steps(50),
                JoinResponse::Redirect(_, address) => through = machine_at(&address),
                JoinResponse::Accepted(welcome) => {
                    self.start(at, Some(ClusterParams::of(*welcome, start)));
                    return Ok(());
                }
                refused => return Err(refused),
            }
        }
        panic!("nobody decides");
    }

    pub(crate) fn handle(&mut self, at: usize, input: Input) {
        let now = self.now;
        if let Some((_, cluster)) = &mut self.machines[at].up {
            cluster.handle(now, input);
            self.carry(at);
        }
    }

    pub(crate) fn carry(&mut self, at: usize) {
        run_effects(&mut MachineHost { world: self, at });
    }

    /// Runs a task until it waits for a packet, or until it ends with the returned input.
    fn advance(&mut self, at: usize, step: Step) -> Option<Input> {
        let (node, cluster) = self.machines[at].up.as_ref()?;
        let me = cluster.id();
        let next = match step {
            Step::Work(work) => (work.run)(WorkContext {
                node,
                chunk_len: 4096,
                on_error: &|error| panic!("{error:?}"),
            }),
            Step::Call(to, request, resume) => match (self.address(at, to), request) {
                (Some(to), Request::Propose(propose)) => {
                    let packet = Packet::Propose(me, self.begin_call(at, Some(resume)), propose);
                    self.network.send(at, to, packet);
                    return None;
                }
                (Some(to), Request::Join(join)) => {
                    let packet = Packet::Join(self.begin_call(at, Some(resume)), join);
                    self.network.send(at, to, packet);
                    return None;
                }
                (_, request) => resume(self.respond(at, to, request)),
            },
            Step::Done(input) => return Some(input),
        };
        self.advance(at, next)
    }

    fn begin_call(&mut self, at: usize, resume: Option<Resume>) -> u64 {
        self.last_call += 1;
        self.calls.insert(self.last_call, (at, resume));
        self.last_call
    }

    /// Serves a request of the machine `at` at once. Returns `None` if the call fails.
    fn respond(&mut self, at: usize, to: NodeId, request: Request) -> Option<Response> {
        let node = self.node_of(to).cloned();
        let ends = self.machines[at].up.as_ref().zip(node.as_ref());
        let is_isolated = ends.is_some_and(|((own, cluster), peer)| {
            !own.admits_peer(to) || !peer.admits_peer(cluster.id())
        });
        match request {
            // These requests travel in packets, unless the peer's address is unknown.
            Request::Propose(_) | Request::Join(_) => None,
            Request::Status(request) => {
                let mut response = node.and_then(|node| node.streaming().status(&request).ok());
                let statuses = response.iter_mut().flat_map(|one| &mut one.statuses);
                statuses.for_each(&self.on_word);
                let arrives = self.words_lost == 0;
                self.words_lost = self.words_lost.saturating_sub(1);
                response.filter(|_| arrives).map(Response::Status)
            }
            Request::Version(_) => {
                let peer = self.address(at, to)?;
                let (_, cluster) = self.machines[peer].up.as_ref()?;
                let is_current = !self.outdated.contains(&peer);
                is_current.then(|| Response::Version(cluster.version_report()))
            }
            Request::Space(_) => Some(Response::Space(node?.space_report())),
            _ if is_isolated => None,
            Request::Pull(pull) => Some(Response::Pull(node?.streaming().pull(&pull))),
            Request::Refill(request) => {
                Some(Response::Refill(node?.streaming().serve_refill(&request)))
            }
            Request::Scrub(request) => Some(Response::Scrub(node?.scrub().respond(&request))),
            Request::Hints(hints) => {
                let node = node?;
                let taken = node.hints().receive(node.now(), &hints);
                if let Some(input) = Input::after_hints(&hints, &taken) {
                    let peer = self.machine(to);
                    self.network.send(peer, peer, Packet::Came(input));
                }
                Some(Response::Hints(taken))
            }
        }
    }

    /// Returns the machine of a node, according to the addresses that the machine `at` knows.
    fn address(&self, at: usize, node: NodeId) -> Option<usize> {
        let addresses = self.machines[at].up.as_ref()?.1.addresses();
        let (_, address) = addresses.iter().find(|(one, _)| *one == node)?;
        Some(machine_at(address))
    }

    pub(crate) fn node_of(&self, id: NodeId) -> Option<&Node> {
        let mut up = self
            .machines
            .iter()
            .filter_map(|machine| machine.up.as_ref());
        up.find(|(_, cluster)| cluster.id() == id)
            .map(|(node, _)| node)
    }

    pub(crate) fn deliver(&mut self, from: usize, to: usize, packet: Packet) {
        let is_up = self.machines[to].up.is_some();
        match packet {
            Packet::Came(input) => self.handle(to, input),
            Packet::Tell(from, message) => self.handle(to, Input::Received { from, message }),
            Packet::Join(0, join) => {
                let number = self.begin_call(from, None);
                self.deliver(from, to, Packet::Join(number, join));
            }
            Packet::Propose(_, number, _) | Packet::Join(number, _) if !is_up => {
                self.reply(to, number, None);
            }
            Packet::Propose(from, call_id, propose) => {
                let input = Input::ProposeRequested {
                    call_id,
                    from,
                    propose,
                };
                self.handle(to, input);
            }
            Packet::Join(call_id, join) => self.handle(to, Input::JoinRequested { call_id, join }),
            Packet::Response(number, response) => {
                if let (_, Some(resume)) = self.calls.remove(&number).unwrap() {
                    if let Some(input) = self.advance(to, resume(response)) {
                        self.handle(to, input);
                    }
                } else if let Some(Response::Join(answer)) = response {
                    self.joined.insert(to, answer);
                }
            }
        }
    }

    fn reply(&mut self, at: usize, number: u64, response: Option<Response>) {
        let (caller, _) = self.calls[&number];
        let packet = Packet::Response(number, response);
        self.network.send(at, caller, packet);
    }

    /// Lets a number of simulated seconds pass.
    pub(crate) fn run_seconds(&mut self, seconds: u64) {
        self.run_for(Duration::from_secs(seconds));
    }

    pub(crate) fn topology(&self, at: usize) -> Option<&Topology> {
        self.machines[at].up.as_ref()?.1.topology()
    }

    pub(crate) fn id(&self, at: usize) -> NodeId {
        self.machines[at].up.as_ref().unwrap().1.id()
    }

    pub(crate) fn propose(&mut self, at: usize, command: Command) -> Option<Outcome> {
        let tag = self.random.next_u64();
        let until = self.now.after(Duration::from_secs(5));
        let propose = Input::Propose {
            tag,
            command,
            until,
        };
        self.handle(at, propose);
        self.run_within(2000, |world| world.decided.contains_key(&tag));
        self.decided[&tag]
    }

    /// Creates a cluster of `count` nodes that know each other and have chosen their voters.
    pub(crate) fn of(seed: u64, count: usize) -> Self {
        let mut world = Self::new(seed);
        world.run_within(1000, |world| world.node_count(0) == 1);
        world.grow(count);
        world
    }

    /// Like [`Self::of`], and runs until [`Self::is_complete`] holds.
    #[track_caller]
    pub(crate) fn complete(seed: u64, count: usize) -> Self {
        let mut world = Self::of(seed, count);
        world.run_until(Self::is_complete);
        world
    }

    pub(crate) fn node(&self, at: usize) -> &Node {
        &self.machines[at].up.as_ref().unwrap().0
    }

    /// Like [`Self::of`], and runs until [`Self::at_rest`] holds.
    #[track_caller]
    pub(crate) fn resting(seed: u64, count: usize) -> Self {
        let mut world = Self::of(seed, count);
        world.run_within(8000, Self::at_rest);
        world
    }

    /// Adds nodes until there are `count`.
    pub(crate) fn grow(&mut self, count: usize) {
        for _ in self.machines.len()..count {
            let at = self.add_machine();
            self.join(at, at - 1).unwrap();
        }
        // Wait for the number of voters that the cluster chooses: one, in a cluster of two.
        let wanted = if count < 3 { 1 } else { 3 };
        self.run_until(|world| {
            (0..count).all(|at| {
                let (_, cluster) = world.machines[at].up.as_ref().unwrap();
                let voters = cluster.status().members.voters().len();
                world.node_count(at) == count && voters == wanted && world.serves(at)
            })
        });
    }

    /// Returns whether every partition has three replicas and none is moving.
    pub(crate) fn is_complete(&self) -> bool {
        let partitions = self.topology(0).unwrap().partitions().iter();
        partitions.fold(true, |all, one| {
            all && one.replicas.len() == 3 && one.transition.is_none()
        })
    }

    /// Serves a replica request, and returns the reply once it is durable.
    pub(crate) fn serve(&self, at: usize, key: &'static str, request: ReplicaRequest) -> PeerReply {
        self.asked_by(at, at, key, request)
    }

    /// Serves a replica request for a coordinator on another machine.
    pub(crate) fn asked_by(
        &self,
        by: usize,
        at: usize,
        key: &'static str,
        request: ReplicaRequest,
    ) -> PeerReply {
        let view = self.machines[by].up.as_ref().unwrap().0.view().unwrap();
        let (_, replicas) = view.route(key.as_bytes(), Routing::WholeKey);
        let request = about_in(replicas.epoch(), key.as_bytes(), request);
        self.exchange(by, at, request)
    }

    /// Sends a request from the machine `by` to the machine `at`, and returns the durable reply.
    pub(crate) fn exchange(&self, by: usize, at: usize, request: PeerRequest) -> PeerReply {
        let (node, _) = self.machines[at].up.as_ref().unwrap();
        let serving = match node.replica().serve(node.now(), request) {
            ReplicaExecution::Blocking(deferred) => deferred.run(node.now()),
            other => other,
        };
        let reply = match serving {
            ReplicaExecution::Reply(reply) => reply,
            ReplicaExecution::Pending(ticket, reply) => {
                while let Some(job) = node.engine().next_job() {
                    node.engine().run(job).unwrap();
                }
                reply.after_write(ticket.wait().map(drop))
            }
            // The harness does not wait for the node to receive a later topology.
            ReplicaExecution::Early(_) => PeerReply::Failed(quorum::Failure::Refused),
            other => panic!("{other:?}"),
        };
        let (asker, _) = self.machines[by].up.as_ref().unwrap();
        asker
            .replica()
            .unwrap_reply(node.replica().wrap_reply(reply))
    }

    pub(crate) fn write(&self, at: usize, key: &'static str, payload: Payload) {
        let request = mint_request(payload, Hlc::at(START + 400));
        let minted = self.serve(at, key, request);
        assert!(matches!(minted, PeerReply::Minted(_)), "{minted:?}");
    }

    pub(crate) fn found(&self, at: usize, key: &'static str) -> Option<ReplicaRecord> {
        match self.serve(at, key, ReplicaRequest::Read) {
            PeerReply::Found(found) => found,
            other => panic!("{other:?}"),
        }
    }

    /// Returns whether a machine serves data.
    pub(crate) fn serves(&self, at: usize) -> bool {
        self.machines[at].up.as_ref().unwrap().0.view().is_some()
    }

    pub(crate) fn node_count(&self, at: usize) -> usize {
        self.topology(at).map_or(0, |known| known.nodes().count())
    }

    pub(crate) fn machine(&self, node: NodeId) -> usize {
        let ids = 0..self.machines.len();
        let mut up = ids.filter(|&at| self.machines[at].up.is_some());
        up.find(|&at| self.id(at) == node).unwrap()
    }

    pub(crate) fn at_rest(&self) -> bool {
        let mut partitions = self.topology(0).unwrap().partitions().iter();
        self.is_complete() && partitions.all(|one| one.gone.is_empty())
    }
}

impl Stepped for World {
    const STEP: Duration = Duration::from_millis(5);
    const STEPS_MAX: usize = 4000;

    fn step(&mut self) {
        self.now = self.now.after(Self::STEP);
        for packet in self.network.arrivals(self.now) {
            self.deliver(packet.from, packet.to, packet.message);
        }
        for at in 0..self.machines.len() {
            let now = self.now;
            let Some((node, cluster)) = &self.machines[at].up else {
                continue;
            };
            while let Some(job) = node.engine().next_job() {
                node.engine().run(job).unwrap();
            }
            let due = cluster.next_deadline().is_some_and(|due| due <= now);
            for (number, ticket) in std::mem::take(&mut self.machines[at].writing) {
                let result = ticket.wait().map(drop);
                self.handle(at, Input::Written { number, result });
            }
            if due {
                self.handle(at, Input::Wake);
            }
        }
    }
}

/// The environment of the control plane on the machine `at`.
struct MachineHost<'a> {
    world: &'a mut World,
    at: usize,
}

impl MachineHost<'_> {
    fn report(&mut self, input: Input) {
        let packet = Packet::Came(input);
        self.world.network.send(self.at, self.at, packet);
    }
}

impl Host for MachineHost<'_> {
    fn cluster(&mut self) -> Option<&mut Cluster> {
        Some(&mut self.world.machines[self.at].up.as_mut()?.1)
    }

    fn intercept(&mut self, effect: Effect) -> Option<Effect> {
        match &effect {
            &Effect::PullChunk {
                partition,
                number,
                source,
                path,
            } => {
                self.world.pages += 1;
                if let Some(result) = (self.world.on_page)(self.at, source, path) {
                    self.report(Input::ChunkPulled {
                        partition,
                        number,
                        result,
                    });
                    return None;
                }
            }
            Effect::Purge {
                partition, stable, ..
            } => {
                let purge = (self.at, *partition, stable.clone());
                self.world.purges.push(purge);
            }
            _ => {}
        }
        Some(effect)
    }

    fn send(&mut self, to: NodeId, message: ClusterMessage) {
        if let Some(to) = self.world.address(self.at, to) {
            let packet = Packet::Tell(self.world.id(self.at), message);
            self.world.network.send(self.at, to, packet);
        }
    }

    fn spawn(&mut self, task: Step) {
        if let Some(input) = self.world.advance(self.at, task) {
            self.report(input);
        }
    }

    fn reply_to_propose(&mut self, call_id: u64, answer: ProposeResponse) {
        let response = Response::Propose(answer);
        self.world.reply(self.at, call_id, Some(response));
    }

    fn reply_to_join(&mut self, call_id: u64, answer: JoinResponse) {
        let response = Response::Join(answer);
        self.world.reply(self.at, call_id, Some(response));
    }

    fn end_proposal(&mut self, tag: u64, outcome: Option<Outcome>) {
        self.world.decided.insert(tag, outcome);
    }

    fn await_write(&mut self, number: u64, ticket: Ticket) {
        self.world.machines[self.at].writing.push((number, ticket));
    }

    fn submit_view(&mut self, view: Arc<View>, namespaces: Option<Vec<Namespace>>) {
        let mailbox = ViewMailbox::default();
        mailbox.submit(view, namespaces);
        mailbox.install(self.world.node(self.at)).unwrap();
    }

    fn stop(&mut self, reason: StopReason) {
        self.world.machines[self.at].stopped = Some(reason);
    }
}

/// Erases the record that this release has created the store, so that a configured hold applies to it.
pub(crate) fn mark_as_old_store(node: &Node) {
    let register = ringwood_control::topology::UpgradeState::REGISTER;
    node.set_local_register(register, &[]).unwrap();
}
