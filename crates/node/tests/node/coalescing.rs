//! Concurrent reads of one key share quorum reads, and reads are spread over the replicas.

mod hot_cache;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::task::{Wake, Waker};
use std::time::Duration;

use ringwood_node::{
    Consistency, DEFAULT_NAMESPACE, Execution, KeyReply, NodeError, PeerReply, Policy, Reply, Tag,
    Turn, WaitingRead,
};
use ringwood_protocol::Time;
use ringwood_protocol::quorum::{Failure, Level};

use crate::builders::put_request;
use crate::hints::{delete, run, set};
use crate::replicated::{Call, Cluster};
use crate::world::expiring_put;

/// The node that coordinates the reads. It is not a replica.
const COORDINATOR: usize = 3;
const TIMEOUT: Duration = Duration::from_secs(8);

/// Returns three replicas that store `old` under `key`, and a coordinator.
fn cluster() -> Cluster {
    let cluster = Cluster::replicas(3, 1);
    set(&cluster, &[], "key", "old");
    cluster
}

/// A client's read.
#[derive(Clone, Copy)]
struct Get {
    node: usize,
    namespace: &'static str,
    key: &'static str,
    level: Level,
    now: Time,
    timeout: Duration,
}

const GET: Get = Get {
    node: COORDINATOR,
    namespace: DEFAULT_NAMESPACE,
    key: "key",
    level: Level::Quorum,
    now: Time::ZERO,
    timeout: TIMEOUT,
};

impl Get {
    fn arrive(self, cluster: &Cluster) -> Turn {
        let world = &cluster.nodes[self.node];
        let consistency = Consistency {
            read: self.level,
            ..Consistency::default()
        };
        let namespace = world.namespace(self.namespace);
        match world
            .node()
            .get(consistency, &namespace, self.key.as_bytes())
        {
            Execution::ReplicatedKey(op) => op.coalesce(self.now, self.now.after(self.timeout)),
            other => panic!("{other:?}"),
        }
    }

    #[track_caller]
    fn start(self, cluster: &Cluster) -> InFlight {
        InFlight::start(cluster, self.arrive(cluster), self.now)
    }

    #[track_caller]
    fn wait(self, cluster: &Cluster) -> Waiting {
        let Turn::Wait(mut read) = self.arrive(cluster) else {
            panic!("the read does not wait");
        };
        let woken = Arc::new(Woken::default());
        assert!(read.poll_ready(&Waker::from(woken.clone())).is_pending());
        Waiting { read, woken }
    }
}

/// A quorum read whose replicas have responded, but whose responses are still on their way.
struct InFlight {
    call: Call,
    responses: Vec<(usize, Tag, PeerReply)>,
}

impl InFlight {
    #[track_caller]
    fn start(cluster: &Cluster, turn: Turn, now: Time) -> Self {
        let Turn::Run(op) = turn else {
            panic!("the read does not start: {turn:?}");
        };
        let mut read = Self {
            call: Call::new(
                cluster.nodes[COORDINATOR].node(),
                op.begin(now, now.after(TIMEOUT)),
                now,
            ),
            responses: Vec::new(),
        };
        assert!(read.send(cluster).is_none());
        read
    }

    /// Sends the coordinator's requests, and returns its reply if it has one.
    fn send(&mut self, cluster: &Cluster) -> Option<Result<Reply, NodeError>> {
        self.call.poll_until_reply();
        for sent in self.call.network.arrivals(self.call.now) {
            let to = cluster.at(sent.to);
            let (tag, request) = sent.message;
            self.responses.push((to, tag, cluster.answer(to, request)));
        }
        self.call.outcome.take()
    }

    /// Delivers the responses, or `failure` in their place, until the coordinator replies.
    fn end(&mut self, cluster: &Cluster, failure: Option<Failure>) -> Result<Reply, NodeError> {
        loop {
            let (_, tag, response) = self.responses.remove(0);
            let response = failure.map_or(response, PeerReply::Failed);
            self.call.coordinator.on_reply(Time::ZERO, tag, response);
            if let Some(reply) = self.send(cluster) {
                return reply;
            }
        }
    }

    fn finish(&mut self, cluster: &Cluster) -> Option<String> {
        value(self.end(cluster, None).unwrap())
    }
}

#[derive(Default)]
struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, SeqCst);
    }
}

struct Waiting {
    read: WaitingRead,
    woken: Arc<Woken>,
}

impl Waiting {
    fn is_woken(&self) -> bool {
        self.woken.0.load(SeqCst)
    }

    #[track_caller]
    fn resume(mut self) -> Turn {
        assert!(self.is_woken());
        assert!(self.read.poll_ready(Waker::noop()).is_ready());
        self.read.resume()
    }

    #[track_caller]
    fn start(self, cluster: &Cluster) -> InFlight {
        InFlight::start(cluster, self.resume(), Time::ZERO)
    }

    #[track_caller]
    fn shared(self) -> Option<String> {
        match self.resume() {
            Turn::Shared(reply) => value(reply),
            other => panic!("the read has no result: {other:?}"),
        }
    }
}

fn value(reply: Reply) -> Option<String> {
    match reply {
        Reply::Key(KeyReply::Entry(entry)) => Some(String::from_utf8_lossy(entry.value()).into()),
        Reply::Key(KeyReply::Missing { .. }) => None,
        other => panic!("{other:?}"),
    }
}

#[test]
fn rounds_1_a_read_shares_only_a_quorum_read_that_starts_after_it_arrived() {
    let cluster = cluster();
    let mut first = GET.start(&cluster);
    set(&cluster, &[], "key", "new");
    let [leader, second, third] = [(); 3].map(|()| GET.wait(&cluster));
    assert_eq!(first.finish(&cluster).unwrap(), "old");
    assert!(!second.is_woken());

    let mut leader = leader.start(&cluster);
    delete(&cluster, &[], "key");
    let [next_leader, fourth] = [(); 2].map(|()| GET.wait(&cluster));
    assert_eq!(leader.finish(&cluster).unwrap(), "new");
    assert_eq!(second.shared().unwrap(), "new");
    assert_eq!(third.shared().unwrap(), "new");
    assert_eq!(next_leader.start(&cluster).finish(&cluster), None);
    assert_eq!(fourth.shared(), None);

    let counts = cluster.nodes[COORDINATOR].node().statistics();
    let counts = (counts.keys_read, counts.keys_found, counts.reads_coalesced);
    assert_eq!(counts, (6, 4, 3));
    // No round is left in flight.
    GET.start(&cluster);
}

#[test]
fn rounds_2_reads_of_another_key_namespace_or_level_start_at_once() {
    let cluster = cluster();
    for world in &cluster.nodes {
        world.create("other", Policy::default());
    }
    let _round = (GET.start(&cluster), GET.wait(&cluster));
    // Enough keys that some share the slot of the waiting read.
    for number in 0..5000 {
        let key = number.to_string().leak();
        assert!(matches!(Get { key, ..GET }.arrive(&cluster), Turn::Run(_)));
    }
    let namespace = "other";
    assert_eq!(
        Get { namespace, ..GET }.start(&cluster).finish(&cluster),
        None
    );
    for (level, replicas) in [(Level::One, 1), (Level::All, 3)] {
        assert_eq!(
            Get { level, ..GET }.start(&cluster).responses.len(),
            replicas
        );
    }
}

#[test]
fn rounds_3_followers_read_alone_if_their_leader_fails_or_disconnects() {
    type Ending = fn(&Cluster, Waiting) -> Option<InFlight>;
    let cluster = cluster();
    let endings: [Ending; 4] = [
        |_, _waiting| None,
        |cluster, leader| {
            leader.start(cluster);
            None
        },
        |cluster, leader| {
            let mut leader = leader.start(cluster);
            leader.call.coordinator.on_abandoned(Time::ZERO);
            Some(leader)
        },
        |cluster, leader| {
            let mut leader = leader.start(cluster);
            leader.end(cluster, Some(Failure::Unreachable)).unwrap_err();
            Some(leader)
        },
    ];
    for end in endings {
        let mut first = GET.start(&cluster);
        let [leader, follower] = [(); 2].map(|()| GET.wait(&cluster));
        first.finish(&cluster);
        let _in_the_background = end(&cluster, leader);
        assert_eq!(follower.start(&cluster).finish(&cluster).unwrap(), "old");
    }
}

#[test]
fn a_slow_round_delays_the_next_by_at_most_ten_milliseconds() {
    let cluster = cluster();
    let mut slow = GET.start(&cluster);
    let [leader, follower] = [(); 2].map(|()| GET.wait(&cluster));
    let now = leader.read.next_deadline();
    assert_eq!(now.since(Time::ZERO), Duration::from_millis(10));
    let mut leader = InFlight::start(&cluster, leader.read.resume(), now);

    // The next round waits for the latest one, and not for the slow one.
    let next = GET.wait(&cluster);
    slow.finish(&cluster);
    assert!(!next.is_woken() && !follower.is_woken());
    leader.finish(&cluster);
    assert_eq!(follower.shared().unwrap(), "old");
    next.start(&cluster);
}

#[test]
fn a_follower_keeps_three_quarters_of_its_time_for_its_own_read() {
    let cluster = cluster();
    let _round = (GET.start(&cluster), GET.wait(&cluster));
    let timeout = Duration::from_millis(8);
    let hurried = Get { timeout, ..GET }.wait(&cluster).read;
    let now = hurried.next_deadline();
    assert_eq!(now.since(Time::ZERO), timeout / 4);
    let mut alone = InFlight::start(&cluster, hurried.resume(), now);
    assert_eq!(alone.finish(&cluster).unwrap(), "old");
}

#[test]
fn a_follower_does_not_receive_a_value_that_expired_before_it_arrived() {
    let cluster = cluster();
    let request = put_request(
        cluster.nodes[0].namespace(DEFAULT_NAMESPACE),
        expiring_put("key", "brief", 5),
    );
    run(&cluster, &[], request).unwrap();
    let mut first = GET.start(&cluster);
    let leader = GET.wait(&cluster);
    assert_eq!(first.finish(&cluster).unwrap(), "brief");
    cluster.nodes[COORDINATOR].pass(6);
    let follower = GET.wait(&cluster);
    leader.start(&cluster).finish(&cluster);
    assert_eq!(follower.shared(), None);
}

#[test]
fn a_replica_reads_at_level_one_locally_and_without_waiting() {
    let (cluster, level) = (cluster(), Level::One);
    for node in 0..3 {
        for read in [(); 2].map(|()| Get { node, level, ..GET }.start(&cluster)) {
            assert!(matches!(read.responses[..], [(replica, ..)] if replica == node));
        }
    }
}

#[test]
fn reads_of_one_key_use_every_replica_unless_it_is_slow() {
    let cluster = cluster();
    let replicas_used = |level| {
        let reads = (0..20).map(Time::from_micros);
        let responses = reads.flat_map(|now| Get { level, now, ..GET }.start(&cluster).responses);
        Vec::from_iter(
            responses
                .map(|response| response.0)
                .collect::<BTreeSet<_>>(),
        )
    };
    assert_eq!(replicas_used(Level::One), [0, 1, 2]);
    assert_eq!(replicas_used(Level::Quorum), [0, 1, 2]);
    let placement = cluster.nodes[COORDINATOR].node().placement();
    placement.set_slow(cluster.id(1), ringwood_node::OpClass::Read, true);
    assert_eq!(replicas_used(Level::One), [0, 2]);
}
