//! [`Call`]: the coordinator of one request, on a scripted network.
//!
//! A coordinator emits its effects one at a time. A test that takes requests with
//! [`Call::next_request`] answers each before the next is sent. A test that first calls
//! [`Call::poll_all`] has all of them in flight at once.

use std::time::Duration;

use ringwood_node::{
    Consistency, Coordinator, Effect, Execution, Node, NodeError, PeerReply, PeerRequest, Reply,
    Request, Tag,
};
use ringwood_protocol::Time;
use ringwood_protocol::quorum::Failure;
use ringwood_protocol::scripted::{Network, Packet};
use ringwood_types::NodeId;

use super::Cluster;

type Sent = Packet<(Tag, PeerRequest), NodeId>;

pub(crate) struct Call<T = Result<Reply, NodeError>> {
    pub(crate) coordinator: Box<dyn Coordinator<Outcome = T>>,
    pub(crate) network: Network<(Tag, PeerRequest), NodeId>,
    pub(crate) now: Time,
    /// The coordinator's reply to the client, once it has emitted one.
    pub(crate) outcome: Option<T>,
    /// Whether the coordinator may ask for the replicas of a later epoch.
    pub(crate) may_renew: bool,
    node: Node,
}

impl Cluster {
    /// Starts a request at node `at`, with a timeout of nine seconds. The nodes in `down` refuse
    /// connections.
    pub(crate) fn call(
        &self,
        at: usize,
        down: &[usize],
        levels: Consistency,
        request: Request,
    ) -> Call {
        let node = self.nodes[at].node();
        let mut call = Call::start(node, levels, request, Time::ZERO, 9).unwrap();
        call.cut_off(self, down);
        call
    }
}

impl Call {
    /// Starts a request that times out after `seconds`. Fails if it needs no coordinator.
    pub(crate) fn start(
        node: &Node,
        consistency: Consistency,
        request: Request,
        now: Time,
        seconds: u64,
    ) -> Result<Self, Box<Execution>> {
        let deadline = now.after(Duration::from_secs(seconds));
        match node.execute(node.now(), consistency, request) {
            Execution::ReplicatedKey(op) => Ok(Self::new(node, op.begin(now, deadline), now)),
            Execution::ReplicatedBatch(op) => Ok(Self::new(node, op.begin(now, deadline), now)),
            Execution::ReplicatedScan(op) => Ok(Self::new(node, op.begin(now, deadline), now)),
            local => Err(Box::new(local)),
        }
    }
}

impl<T> Call<T> {
    pub(crate) fn new(node: &Node, op: impl Coordinator<Outcome = T> + 'static, now: Time) -> Self {
        Self {
            coordinator: Box::new(op),
            network: Network::default(),
            now,
            outcome: None,
            may_renew: false,
            node: node.clone(),
        }
    }

    /// Cuts the links to the nodes in `down`, which may include the coordinator's own node.
    pub(crate) fn cut_off(&mut self, cluster: &Cluster, down: &[usize]) {
        let from = self.node.identity().node;
        let links = down.iter().map(|&to| (from, cluster.id(to)));
        self.network.cut.extend(links);
    }

    /// Delivers requests one at a time until the coordinator replies, without running its timers.
    pub(crate) fn finish(mut self, cluster: &Cluster) -> T {
        while let Some(sent) = self.next_request_before_reply() {
            self.deliver(cluster, sent);
        }
        self.outcome.expect("the coordinator needs no timer")
    }

    /// Performs all effects that the coordinator has now.
    pub(crate) fn poll_all(&mut self) -> &mut Self {
        while self.poll() {}
        self
    }

    /// Like [`Call::poll_all`], but performs no effect after the reply.
    pub(crate) fn poll_until_reply(&mut self) {
        while self.outcome.is_none() && self.poll() {}
    }

    /// Takes the oldest request in flight. If there is none, performs effects until one is sent.
    pub(crate) fn next_request(&mut self) -> Option<Sent> {
        while self.network.packets.is_empty() && self.poll() {}
        (!self.network.packets.is_empty()).then(|| self.network.packets.remove(0))
    }

    /// Like [`Call::next_request`], but performs no effect after the reply.
    pub(crate) fn next_request_before_reply(&mut self) -> Option<Sent> {
        while self.network.packets.is_empty() && self.outcome.is_none() && self.poll() {}
        (!self.network.packets.is_empty()).then(|| self.network.packets.remove(0))
    }

    /// Executes a request on its replica, and passes the response to the coordinator.
    pub(crate) fn deliver(&mut self, cluster: &Cluster, sent: Sent) {
        let to = cluster.at(sent.to);
        self.deliver_with(sent, |request| cluster.answer(to, request));
    }

    /// Passes the response of `serve` to the coordinator. A request on a cut link fails at once.
    pub(crate) fn deliver_with(
        &mut self,
        sent: Sent,
        serve: impl FnOnce(PeerRequest) -> PeerReply,
    ) {
        let is_lost = self.network.loses(&sent);
        let (tag, request) = sent.message;
        if is_lost {
            self.coordinator
                .on_failure(self.now, tag, Failure::Unreachable);
        } else {
            self.coordinator.on_reply(self.now, tag, serve(request));
        }
    }

    /// Delivers the requests that mint a version, and returns their receivers. All other requests
    /// stay in flight.
    pub(crate) fn deliver_mints(&mut self, cluster: &Cluster) -> Vec<usize> {
        let mut minters = Vec::new();
        while self.poll() {
            for sent in self.network.take_if(|sent| sent.message.1.is_mint()) {
                minters.push(cluster.at(sent.to));
                self.deliver(cluster, sent);
            }
        }
        minters
    }

    /// Performs one effect. Returns `false` if the coordinator has none.
    fn poll(&mut self) -> bool {
        match self.coordinator.poll_effect() {
            Some(Effect::Send { to, tag, request }) => {
                let from = self.node.identity().node;
                self.network.send(from, to, (tag, request));
            }
            Some(Effect::Reply(outcome)) => self.outcome = Some(outcome),
            Some(Effect::Renew { partition, .. }) => {
                assert!(self.may_renew, "all nodes have the same epoch");
                let targets = self.node.placement().targets(partition).unwrap();
                self.coordinator.on_renewed(self.now, partition, targets);
            }
            None => return false,
        }
        true
    }
}
