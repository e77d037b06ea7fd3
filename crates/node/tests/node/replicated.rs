//! A test fixture: several nodes in one topology, whose messages the test delivers explicitly.

mod call;

use std::sync::Arc;

use bytes::Bytes;
use ringwood_control::topology::{
    Attestation, Command, CommandId, NewNode, Origin, Request, TargetPlacement, Topology,
};
use ringwood_env::SeededRandom;
use ringwood_env::faulty::{CrashMode, FaultyDisk};
use ringwood_lsm::{ReadOptions, Ticket};
use ringwood_node::{
    ClusterParams, ConflictPolicy, KeyRequest, Payload, PeerReply, PeerRequest, PullRequest,
    PullResponse, ReplicaExecution, ReplicaRequest, StableClocks, StatusRequest, StatusResponse,
};
use ringwood_protocol::Time;
use ringwood_protocol::causality::{Path, PeerClocks};
use ringwood_protocol::streaming::{Effect, Failure, Input, Page, Source, Task, Transfer};
use ringwood_protocol::view::View;
use ringwood_types::{
    ClusterId, Epoch, Hlc, NamespaceId, NodeId, PartitionCount, PartitionId, Record, Routing,
    Version,
};

use crate::builders::{mint_request, policy_with};
use crate::world::{START, World};

pub(crate) use call::Call;

pub(crate) const FIRST: NamespaceId = NamespaceId::new(1);
/// The size of a streamed chunk in bytes, enough for a few keys.
const PAGE_LEN: u32 = 200;

pub(crate) struct Cluster {
    pub(crate) nodes: Vec<World>,
    pub(crate) topology: Topology,
    number: u64,
}

impl Cluster {
    /// Creates `nodes` nodes. The first is the replica of every partition.
    pub(crate) fn new(nodes: usize) -> Self {
        let (nodes, origin) = Self::open_nodes(nodes);
        let mut cluster = Self {
            nodes,
            topology: Topology::bootstrap(origin),
            number: 0,
        };
        for at in 1..cluster.nodes.len() {
            let node = member(&cluster.nodes[at], at);
            cluster.must(Command::AddNode { node });
        }
        cluster.tell_all();
        cluster
    }

    /// Founds a cluster with one node for each entry of `regions`, and three replicas per region.
    pub(crate) fn in_regions(regions: &[&str]) -> Self {
        Self::in_regions_with_spares(regions, &[])
    }

    /// Like [`Self::in_regions`], and then adds a node without replicas for each entry of `spares`.
    pub(crate) fn in_regions_with_spares(founders: &[&str], spares: &[&str]) -> Self {
        let regions = [founders, spares].concat();
        let (nodes, mut origin) = Self::open_nodes(regions.len());
        let placed = |(at, region): (usize, &&str)| NewNode {
            region: (*region).to_owned(),
            ..member(&nodes[at], at)
        };
        let mut others: Vec<_> = regions.iter().enumerate().map(placed).collect();
        origin.node = others.remove(0);
        let spares = others.split_off(founders.len() - 1);
        let mut cluster = Self {
            topology: Topology::found(origin, &others).unwrap(),
            nodes,
            number: 0,
        };
        for node in spares {
            cluster.must(Command::AddNode { node });
        }
        cluster.tell_all();
        cluster
    }

    /// Opens the nodes, and returns them with the origin of a cluster that the first one starts.
    fn open_nodes(nodes: usize) -> (Vec<World>, Origin) {
        let world = |seed, joins| {
            World::with(|config| {
                config.engine.threads = 0;
                // Large enough for the test that repairs very large siblings.
                config.engine.log_segment_len = 64 << 20;
                config.engine.memory_budget = 512 << 20;
                config.value_len_max = 8 << 20;
                config.engine.random = Arc::new(SeededRandom::new(seed));
                config.partitions = PartitionCount::new(2);
                config.joins = joins;
            })
        };
        let first = world(1, None);
        let origin = origin(&first);
        let fixed = ClusterParams::new(origin.ring, origin.cursor_secret);
        let others = (2..=nodes as u64).map(|seed| world(seed, Some(fixed.clone())));
        (std::iter::once(first).chain(others).collect(), origin)
    }

    /// Creates `replicas` replicas of every partition, and `others` nodes without data.
    pub(crate) fn replicas(replicas: usize, others: usize) -> Self {
        Self::new(replicas + others).with_replicas(replicas)
    }

    /// Makes the first `replicas` nodes the replicas of every partition.
    pub(crate) fn with_replicas(self, replicas: usize) -> Self {
        let mut cluster = self;
        for partition in cluster.partitions() {
            for at in 1..replicas {
                cluster.begin_join(partition, &(0..=at).collect::<Vec<_>>());
                let word = cluster.word(partition);
                cluster.end_join(partition, word);
            }
        }
        cluster.tell_all();
        cluster
    }

    pub(crate) fn partitions(&self) -> Vec<PartitionId> {
        self.topology.ring().partitions().iter().collect()
    }

    pub(crate) fn partition_of(&self, key: &[u8]) -> PartitionId {
        self.topology.ring().partition(key, Routing::WholeKey)
    }

    pub(crate) fn must(&mut self, command: Command) {
        self.number += 1;
        let id = CommandId {
            proposer: self.nodes[0].node().identity().node,
            number: self.number,
        };
        self.topology.apply(&Request { id, command }).unwrap();
    }

    /// Installs the committed topology on every node.
    pub(crate) fn tell_all(&self) {
        let view = Arc::new(View::new(&self.topology));
        for world in &self.nodes {
            world
                .node()
                .placement()
                .set_view(Arc::clone(&view))
                .unwrap();
        }
    }

    /// Sets the partition's target replicas and starts the join of the first missing one.
    pub(crate) fn begin_join(&mut self, partition: PartitionId, wanted: &[usize]) {
        let node = |&at: &usize| self.nodes[at].node().identity().node;
        let nodes = wanted.iter().map(node).collect();
        self.must(Command::ApplyPlan {
            based_on: self.topology.layout(),
            wanted: vec![TargetPlacement { partition, nodes }],
        });
        self.must(Command::Begin { partition });
    }

    /// Completes a join that streamed from `sources`, and installs the topology on every node.
    pub(crate) fn end_join(&mut self, partition: PartitionId, sources: Vec<Attestation>) {
        let began = self.use_new(partition, sources);
        self.tell_all();
        let moves = self
            .topology
            .partition(partition)
            .unwrap()
            .transition
            .as_ref();
        if let Some(left) = moves.and_then(|moves| moves.left) {
            let node = self.nodes[self.at(left.node)].node();
            assert!(node.streaming().clean_up(partition).unwrap());
            let leaver = Attestation {
                incarnation: left.incarnation,
                applied: self.topology.epoch(),
            };
            self.must(Command::CleanedUp {
                partition,
                began,
                leaver,
            });
        }
    }

    /// Switches to the new replica without installing the topology, so the old replica keeps its
    /// data. Returns the epoch in which the move began.
    pub(crate) fn use_new(&mut self, partition: PartitionId, sources: Vec<Attestation>) -> Epoch {
        let moves = self
            .topology
            .partition(partition)
            .unwrap()
            .transition
            .as_ref();
        let began = moves.unwrap().began;
        self.must(Command::Streamed {
            partition,
            began,
            sources,
        });
        let fence = self.word(partition);
        self.must(Command::ReadNew {
            partition,
            began,
            fence,
        });
        let applied = self.word(partition);
        self.must(Command::UseNew {
            partition,
            began,
            applied,
        });
        began
    }

    pub(crate) fn word(&self, partition: PartitionId) -> Vec<Attestation> {
        let members = self.topology.partition(partition).unwrap().members();
        let applied = self.topology.epoch();
        members
            .map(|replica| Attestation {
                incarnation: replica.incarnation,
                applied,
            })
            .collect()
    }

    /// Returns a node as a streaming source.
    pub(crate) fn source(&self, partition: PartitionId, at: usize) -> Source {
        let view = self.nodes[at].node().view().unwrap();
        let node = self.id(at);
        let incarnation = view.incarnation(partition, node).unwrap();
        Source { node, incarnation }
    }

    /// Creates a namespace on every node.
    pub(crate) fn create(&self, name: &str, conflicts: ConflictPolicy) {
        for world in &self.nodes {
            world.create(name, policy_with(conflicts));
        }
    }

    /// Crashes and reopens a node. Its clock restarts from its stored expiry mark, which is ahead
    /// of the other clocks, so six seconds pass on all nodes.
    pub(crate) fn crash(&mut self, at: usize, mode: CrashMode) {
        self.nodes[at].crash(mode);
        self.nodes.iter().for_each(|node| node.pass(6));
        self.tell_all();
    }

    /// Rolls a node's disk back to an older image and readmits it with new incarnations.
    pub(crate) fn restore(&mut self, at: usize, image: FaultyDisk) {
        self.nodes[at].restore(image);
        let start = 1000 + self.number;
        self.must(Command::NewIncarnation {
            node: self.id(at),
            start,
            partitions: None,
        });
        self.tell_all();
    }

    /// Builds a coordinator's request for a key.
    fn about(&self, at: usize, key: &[u8], request: ReplicaRequest) -> PeerRequest {
        let view = self.nodes[at].node().view().unwrap();
        let (_, replicas) = view.route(key, Routing::WholeKey);
        about_in(replicas.epoch(), key, request)
    }

    /// Starts a request at a replica without running the log writer.
    pub(crate) fn begin(&self, at: usize, key: &[u8], request: ReplicaRequest) -> ReplicaExecution {
        let node = self.nodes[at].node();
        node.replica()
            .serve(node.now(), self.about(at, key, request))
    }

    /// Like [`Cluster::begin`], but runs the request to completion.
    pub(crate) fn serve(&self, at: usize, key: &[u8], request: ReplicaRequest) -> PeerReply {
        self.answer(at, self.about(at, key, request))
    }

    /// Like [`Cluster::serve`], for a coordinator that knows this epoch.
    pub(crate) fn serve_in(
        &self,
        epoch: Epoch,
        at: usize,
        key: &[u8],
        request: ReplicaRequest,
    ) -> PeerReply {
        self.answer(at, about_in(epoch, key, request))
    }

    /// Runs any coordinator request to completion.
    pub(crate) fn answer(&self, at: usize, request: PeerRequest) -> PeerReply {
        let node = self.nodes[at].node();
        let mut serving = node.replica().serve(node.now(), request);
        let finish = |ticket: Ticket| node.engine().wait_for(ticket).map(drop);
        loop {
            serving = match serving {
                ReplicaExecution::Reply(reply) => return reply,
                ReplicaExecution::Pending(ticket, reply) => {
                    return reply.after_write(finish(ticket));
                }
                ReplicaExecution::Behind(ticket, deferred) => {
                    finish(ticket).unwrap();
                    deferred.run(node.now())
                }
                ReplicaExecution::Blocking(deferred) | ReplicaExecution::Early(deferred) => {
                    deferred.run(node.now())
                }
            };
        }
    }

    /// Mints a write at a node.
    pub(crate) fn mint(&self, at: usize, key: &[u8], payload: Payload) -> Version {
        match self.serve(at, key, mint(payload)) {
            PeerReply::Minted(version) => version,
            other => panic!("{other:?}"),
        }
    }

    /// Requests one chunk and returns the request with its response.
    pub(crate) fn ask(
        &self,
        to: usize,
        partition: PartitionId,
        (source, path): (Source, Path),
    ) -> (PullRequest, PullResponse) {
        let node = self.nodes[to].node();
        let incarnation = source.incarnation;
        let pull = node
            .streaming()
            .next_pull(partition, incarnation, path, PAGE_LEN);
        let pull = pull.unwrap();
        let pulled = self.nodes[self.at(source.node)]
            .node()
            .streaming()
            .pull(&pull);
        (pull, pulled)
    }

    pub(crate) fn at(&self, id: NodeId) -> usize {
        let mut nodes = self.nodes.iter();
        nodes
            .position(|world| world.node().identity().node == id)
            .unwrap()
    }

    pub(crate) fn take(
        &self,
        to: usize,
        answer: &(PullRequest, PullResponse),
    ) -> Result<Page, Failure> {
        let node = self.nodes[to].node();
        node.streaming().apply(node.now(), &answer.0, &answer.1)
    }

    /// Runs a streaming task to completion and calls `meanwhile` while each chunk is in flight.
    /// Returns the sources and the number of keys received.
    pub(crate) fn transfer(
        &self,
        to: usize,
        partition: PartitionId,
        task: Task,
        mut meanwhile: impl FnMut(&Self, &PullResponse),
    ) -> (Vec<Attestation>, u64) {
        let mut now = Time::ZERO;
        let mut transfer = Transfer::new(now, task, 0);
        loop {
            match transfer.poll_effect() {
                Some(Effect::Ask {
                    number,
                    source,
                    path,
                }) => {
                    let answer = self.ask(to, partition, (source, path));
                    meanwhile(self, &answer.1);
                    let result = self.take(to, &answer);
                    transfer.handle(now, Input::Asked { number, result });
                }
                Some(Effect::Done(done)) => return (done, transfer.progress().keys),
                None => {
                    now = now.max(transfer.ready_at().unwrap());
                    assert!(now < Time::from_micros(600_000_000), "{transfer:?}");
                    transfer.handle(now, Input::Turn);
                }
            }
        }
    }

    pub(crate) fn id(&self, at: usize) -> NodeId {
        self.nodes[at].node().identity().node
    }

    /// Streams a partition to a joining or rebuilding replica. Returns what [`Self::transfer`] does.
    pub(crate) fn stream(&self, to: usize, partition: PartitionId) -> (Vec<Attestation>, u64) {
        let task = Task::of(&self.topology, partition, self.id(to)).unwrap();
        self.transfer(to, partition, task, |_, _| {})
    }

    /// Repairs a node from all other replicas and returns the number of keys received.
    pub(crate) fn repair(&self, to: usize, partition: PartitionId) -> u64 {
        let task = Task::repair(&self.topology, partition, self.id(to), &[]).unwrap();
        self.transfer(to, partition, task, |_, _| {}).1
    }

    /// Purges, on one node, the tombstones that every replica has seen.
    pub(crate) fn purge(&self, at: usize, partition: PartitionId) -> u64 {
        self.purge_by(at, partition, &self.stable(partition))
    }

    /// Returns a node's response to a status request for these partitions.
    pub(crate) fn status(&self, at: usize, partitions: &[PartitionId]) -> StatusResponse {
        let partitions = partitions.to_vec();
        let request = StatusRequest {
            partitions,
            disk: 0,
        };
        self.nodes[at].node().streaming().status(&request).unwrap()
    }

    /// Returns the versions that every replica has seen.
    pub(crate) fn stable(&self, partition: PartitionId) -> StableClocks {
        let members = self.topology.partition(partition).unwrap().members();
        let mut views = PeerClocks::default();
        let (mut present, mut epoch) = (Vec::new(), Epoch::default());
        for member in members {
            let word = self
                .status(self.at(member.node), &[partition])
                .statuses
                .remove(0);
            let incarnation = word.attestation.incarnation;
            views.record(
                incarnation,
                &word.seen,
                word.seen.last(incarnation),
                word.hybrid,
            );
            present.push(incarnation);
            epoch = word.epoch;
        }
        let seen = views.stable(&present);
        let horizon = views.horizon(&seen, &present);
        let settled = views.settled(&seen, &present);
        StableClocks {
            epoch,
            seen,
            horizon,
            settled,
            expired_by: u64::MAX,
        }
    }

    /// Purges the tombstones covered by `stable` and returns the number of keys removed.
    pub(crate) fn purge_by(&self, at: usize, partition: PartitionId, stable: &StableClocks) -> u64 {
        let node = self.nodes[at].node();
        let span = |after: Option<&_>| {
            node.streaming()
                .purge(node.now(), partition, stable, after)
                .unwrap()
        };
        let spans = std::iter::successors(Some(span(None)), |last| {
            Some(span(Some(last.up_to.as_ref()?)))
        });
        spans.map(|span| span.keys).sum()
    }

    /// Returns the raw contents of a node's data keyspace.
    pub(crate) fn content(&self, at: usize) -> Vec<(Vec<u8>, Vec<u8>)> {
        content(&self.nodes[at])
    }
}

pub(crate) fn about_in(epoch: Epoch, key: &[u8], request: ReplicaRequest) -> PeerRequest {
    PeerRequest::Key(KeyRequest {
        epoch,
        namespace: FIRST,
        key: Bytes::copy_from_slice(key),
        request,
        term: 0,
    })
}

pub(crate) fn content(world: &World) -> Vec<(Vec<u8>, Vec<u8>)> {
    let options = ReadOptions {
        show_expired: true,
        ..ReadOptions::default()
    };
    let all = (std::ops::Bound::Unbounded, std::ops::Bound::Unbounded);
    let data = world.node().engine().keyspace("data").unwrap();
    let entries = data.range(all, &options).unwrap().entries();
    let entries = entries.map(|entry| entry.unwrap());
    entries.map(|(key, value)| (key, value.to_vec())).collect()
}

/// Returns a request that mints a write.
pub(crate) fn mint(payload: Payload) -> ReplicaRequest {
    mint_request(payload, Hlc::at(START * 2))
}

/// Returns a request that stores a write with this version.
pub(crate) fn store(payload: &Payload, version: Version) -> ReplicaRequest {
    let (record, deadline) = match payload {
        Payload::Delete => (Record::tombstone(version).to_vec(), None),
        Payload::Put {
            value, deadline, ..
        } => {
            let record = Record {
                version,
                content_type: "",
                value,
            };
            (record.to_vec(), *deadline)
        }
    };
    ReplicaRequest::Store {
        record: record.into(),
        deadline,
    }
}

/// Returns the origin of a cluster that this node founds.
pub(crate) fn origin(world: &World) -> Origin {
    let identity = world.node().identity();
    Origin {
        cluster: ClusterId::new(1),
        node: member(world, 0),
        incarnation: identity.incarnation,
        ring: identity.ring,
        cursor_secret: *identity.cursor_secret(),
        namespaces: Vec::new(),
        next_namespace: NamespaceId::new(2),
    }
}

fn member(world: &World, at: usize) -> NewNode {
    NewNode {
        id: world.node().identity().node,
        name: format!("n{at}"),
        peer_address: format!("n{at}:7410"),
        client_address: format!("n{at}:7400"),
        zone: String::new(),
        region: String::new(),
        weight: 100,
        start: 1,
    }
}
