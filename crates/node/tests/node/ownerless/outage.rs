//! A test fixture: three replicas (nodes 0 to 2) and two other nodes (3 and 4), some of which are
//! down. Requests travel in their wire encoding.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use ringwood_node::{
    ConflictPolicy, Consistency, DEFAULT_NAMESPACE, KeyReply, Node, NodeError, PeerReply,
    PeerRequest, Reply, Request,
};
use ringwood_protocol::Time;
use ringwood_protocol::quorum::Level;
use ringwood_wire::Encoded;

use crate::builders::{delete_request, get_request, put_request};
use crate::replicated::{Call, Cluster};
use crate::world::{bytes, put};

pub(super) const REPLICAS: &[usize] = &[0, 1, 2];

/// Returns strict quorums with the read level `read`.
pub(super) fn strict(read: Level) -> Consistency {
    Consistency {
        read,
        write: Level::Quorum,
        sloppy: Some(false),
    }
}

pub(super) struct Outage {
    pub(super) cluster: Cluster,
    /// The nodes that refuse connections.
    pub(super) down: &'static [usize],
    /// The nodes that accept requests and never respond.
    pub(super) silent: &'static [usize],
    /// Every request that was sent, with its recipient.
    pub(super) sent: RefCell<Vec<(usize, PeerRequest)>>,
    now: Cell<Time>,
}

impl Outage {
    /// Returns a healthy cluster in which ownerless writes are enabled.
    pub(super) fn new() -> Self {
        let outage = Self::of(Cluster::replicas(3, 2));
        outage.settle();
        assert!((0..5).all(|at| outage.node(at).intents().is_enabled()));
        outage
    }

    /// Like [`Outage::new`], with a namespace `carts` that has this conflict policy.
    pub(super) fn with_carts(conflicts: ConflictPolicy) -> Self {
        let outage = Self::new();
        outage.cluster.create("carts", conflicts);
        outage
    }

    pub(super) fn of(cluster: Cluster) -> Self {
        Self {
            cluster,
            down: &[],
            silent: &[],
            sent: RefCell::default(),
            now: Cell::new(Time::ZERO),
        }
    }

    pub(super) fn node(&self, at: usize) -> &Node {
        self.cluster.nodes[at].node()
    }

    /// Returns the number of intents on each node.
    pub(super) fn intents(&self) -> Vec<u64> {
        let nodes = 0..self.cluster.nodes.len();
        nodes
            .map(|at| self.node(at).intents().backlog().count)
            .collect()
    }

    pub(super) fn pass(&self, time: Duration) {
        self.now.set(self.now.get().after(time));
        for world in &self.cluster.nodes {
            world.clock.advance(time);
        }
    }

    /// Runs the background tasks of the live nodes for ten seconds.
    pub(super) fn settle(&self) {
        for _ in 0..10 {
            self.pass(Duration::from_secs(1));
            for at in (0..self.cluster.nodes.len()).filter(|at| !self.down.contains(at)) {
                while let Some(task) = self.node(at).intents().next_task(self.now.get()) {
                    self.drive(Call::new(self.node(at), task, self.now.get()));
                }
            }
        }
    }

    /// Repairs and purges on all replicas, and returns the number of keys that they purged.
    pub(super) fn purge(&self) -> u64 {
        let mut purged = 0;
        for partition in self.cluster.partitions() {
            for &at in [REPLICAS, REPLICAS].concat().iter() {
                self.cluster.repair(at, partition);
            }
            for &at in REPLICAS {
                purged += self.cluster.purge(at, partition);
            }
        }
        purged
    }

    /// Runs a sloppy request with the write level `write`. Node `at` coordinates it.
    pub(super) fn run(
        &self,
        at: usize,
        write: Level,
        request: Request,
    ) -> Result<Reply, NodeError> {
        let consistency = Consistency {
            read: Level::Quorum,
            write,
            sloppy: Some(true),
        };
        self.run_as(at, consistency, request)
    }

    pub(super) fn run_as(
        &self,
        at: usize,
        consistency: Consistency,
        request: Request,
    ) -> Result<Reply, NodeError> {
        self.pass(Duration::from_millis(1));
        match Call::start(self.node(at), consistency, request, self.now.get(), 5) {
            Ok(call) => self.drive(call),
            Err(local) => local.wait(),
        }
    }

    pub(super) fn put_request(&self, at: usize, key: &str, value: &str) -> Request {
        put_request(
            self.node(at).namespace(DEFAULT_NAMESPACE).unwrap(),
            put(key, value),
        )
    }

    pub(super) fn put(&self, at: usize, key: &str, value: &str) -> Result<Reply, NodeError> {
        self.run(at, Level::Quorum, self.put_request(at, key, value))
    }

    pub(super) fn delete(&self, at: usize, key: &str) {
        let request = delete_request(
            self.node(at).namespace(DEFAULT_NAMESPACE).unwrap(),
            bytes(key),
            None,
        );
        self.run(at, Level::Quorum, request).unwrap();
    }

    /// Reads a key at a quorum.
    pub(super) fn get(&self, key: &str) -> Option<String> {
        let request = get_request(
            self.node(0).namespace(DEFAULT_NAMESPACE).unwrap(),
            bytes(key),
        );
        match self.run(0, Level::Quorum, request).unwrap() {
            Reply::Key(KeyReply::Entry(entry)) => String::from_utf8(entry.value().into()).ok(),
            Reply::Key(KeyReply::Missing { .. }) => None,
            other => panic!("{other:?}"),
        }
    }

    /// Runs a coordinator until it has no requests and no timers left.
    fn drive<T>(&self, mut call: Call<T>) -> T {
        call.cut_off(&self.cluster, self.down);
        loop {
            while let Some(sent) = call.poll_all().next_request() {
                let at = self.cluster.at(sent.to);
                let request = PeerRequest::decode(&sent.message.1.to_vec()).unwrap();
                self.sent.borrow_mut().push((at, request.clone()));
                if self.down.contains(&at) || !self.silent.contains(&at) {
                    call.deliver_with(sent, |_| {
                        PeerReply::decode(&self.cluster.answer(at, request).to_vec()).unwrap()
                    });
                }
            }
            let Some(deadline) = call.coordinator.next_deadline() else {
                return call.outcome.expect("a coordinator replies before it ends");
            };
            self.pass(deadline.since(call.now));
            call.now = self.now.get();
            call.coordinator.wake(call.now);
        }
    }
}
