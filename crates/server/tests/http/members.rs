//! Full cluster members in one process: joining, stopping, and the responses to cluster changes.

mod faults;
mod features;
mod regions;
mod shards;
mod space;
mod standby;
mod tokens;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use ringwood_control::topology::{Command, Settings};
use ringwood_env::SystemRandom;
use ringwood_lsm::{Encryption, EncryptionKey};
use ringwood_node::{Node, NodeConfig, ReportRequest, StopReason};
use ringwood_server::peers::{PeerConfig, Peers, VersionFloor};
use ringwood_server::{
    BoundListener, JoinError, Joining, Member, MemberConfig, PeerSecret, ServerConfig,
};
use ringwood_types::PartitionCount;
use ringwood_wire::Versions;
use ringwood_wire::handshake::{Identity, Local};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::runtime::{Builder, Runtime};
use tokio::time::{Instant, sleep, timeout};

use crate::client::{Answer, Client};
use crate::{Running, settings};

/// An upper bound on every wait in these tests.
const PATIENCE: Duration = Duration::from_secs(30);
const ANY_PORT: &str = "127.0.0.1:0";

/// A member with its own runtime. Dropping it has the effect of killing its process.
pub(crate) struct Whole {
    pub(crate) address: SocketAddr,
    pub(crate) resp_address: Option<SocketAddr>,
    pub(crate) etcd_address: Option<SocketAddr>,
    pub(crate) peer_address: String,
    member: Member,
    node: Node,
    runtime: Option<Runtime>,
    _directory: TempDir,
}

impl Drop for Whole {
    fn drop(&mut self) {
        // Dropping a runtime waits for its threads, which an async task must not do.
        let runtime = self.runtime.take();
        std::thread::spawn(move || drop(runtime)).join().unwrap();
    }
}

pub(crate) fn config(name: &str, join: Option<&Whole>) -> MemberConfig {
    MemberConfig {
        listen: ANY_PORT.parse().unwrap(),
        allow_from: Default::default(),
        advertise: None,
        join: Vec::from_iter(join.map(|one| one.peer_address.clone())),
        bootstrap_expect: None,
        merge_after: None,
        name: Some(name.to_owned()),
        zone: String::new(),
        region: String::new(),
        weight: 100,
        secret: None,
        tls: None,
        insecure: false,
    }
}

async fn begin(config: MemberConfig, is_new: bool) -> Result<Joining, JoinError> {
    begin_at(ANY_PORT.parse().unwrap(), config, is_new).await
}

/// Like [`begin`], for a node that advertises `clients` as its client address.
async fn begin_at(
    clients: SocketAddr,
    config: MemberConfig,
    is_new: bool,
) -> Result<Joining, JoinError> {
    let directory = tempfile::tempdir().unwrap();
    let store = settings(&directory);
    // An empty node on a fixed port would otherwise wait for a second node.
    if is_new && config.join.is_empty() && config.listen.port() != 0 {
        Joining::permit_new_cluster(&store.engine.path).unwrap();
    }
    let joining = Joining::begin(config, clients, &store, is_new);
    timeout(PATIENCE, joining).await.expect("yes or no")
}

impl Whole {
    pub(crate) async fn start(name: &str, join: Option<&Self>) -> Self {
        Self::with(config(name, join), ServerConfig::default()).await
    }

    pub(crate) async fn with(config: MemberConfig, server: ServerConfig) -> Self {
        Self::with_key(config, server, None).await
    }

    /// Like [`Self::with`]. A `key` encrypts the store.
    pub(crate) async fn with_key(
        config: MemberConfig,
        server: ServerConfig,
        key: Option<EncryptionKey>,
    ) -> Self {
        let encrypt = |settings: &mut NodeConfig| {
            if let Some(key) = key {
                settings.engine = settings.engine.clone().encrypted(Encryption::new(key));
            }
        };
        Self::with_store(config, server, encrypt).await
    }

    /// Like [`Self::with`]. `adjust` changes the settings of the store.
    pub(crate) async fn with_store(
        config: MemberConfig,
        mut server: ServerConfig,
        adjust: impl FnOnce(&mut NodeConfig),
    ) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let mut settings = settings(&directory);
        settings.partitions = PartitionCount::new(8);
        adjust(&mut settings);
        server.listen.set_port(0);
        let mut builder = Builder::new_multi_thread();
        let runtime = builder.worker_threads(2).enable_all().build().unwrap();
        let started = runtime.spawn(async move {
            let listener = BoundListener::open(server).unwrap();
            let joining = begin_at(listener.address(), config, true).await.unwrap();
            settings.joins = joining.cluster_params();
            let node = Node::open(settings).unwrap();
            let server = listener.into_server(node.clone()).unwrap();
            let member = joining.member(&node, server.replication()).await.unwrap();
            server.set_member(member.clone());
            let addresses = (
                server.address(),
                server.resp_address(),
                server.etcd_address(),
            );
            tokio::spawn(server.serve(std::future::pending()));
            timeout(PATIENCE, member.wait_for_topology()).await.unwrap();
            let me = node.identity().node;
            let known = member.inspect(move |cluster| cluster.topology()?.node(me).cloned());
            let peer_address = known.await.flatten().unwrap().peer_address;
            (addresses, peer_address, member, node)
        });
        let ((address, resp_address, etcd_address), peer_address, member, node) =
            started.await.unwrap();
        Self {
            address,
            resp_address,
            etcd_address,
            peer_address,
            member,
            node,
            runtime: Some(runtime),
            _directory: directory,
        }
    }

    /// Starts three nodes with the strong namespace `s`, and waits until each shard has three voters.
    pub(crate) async fn three_with_shards(
        first: ServerConfig,
        others: ServerConfig,
        shards: u32,
    ) -> Vec<Self> {
        let mut nodes = vec![Self::with(config("n1", None), first).await];
        for name in ["n2", "n3"] {
            nodes.push(Self::with(config(name, Some(&nodes[0])), others.clone()).await);
        }
        nodes[0].must("rebalance", json!({})).await;
        let is_settled = |now: &Value| now["partitions_under_replicated"] == 0 && now["moves"] == 0;
        nodes[0].until(is_settled).await;
        let body = json!({"name": "s", "policy": {"mode": "strong", "shards": shards}});
        let mut client = Client::connect(nodes[0].address).await;
        client.create_namespace(&body).await;
        nodes[0].until(is_settled).await;
        nodes
    }

    /// Returns the text in a register of the metadata group, as this node knows it.
    pub(crate) async fn register(&self, name: &'static str) -> String {
        let found = self
            .member
            .inspect(move |cluster| cluster.topology()?.find_register(name).cloned());
        let value = found.await.flatten().map(|register| register.value);
        String::from_utf8(value.unwrap_or_default().into()).unwrap()
    }

    /// Blocks both worker threads, like a stopped process, until the result is dropped.
    pub(crate) async fn freeze(&self) -> Vec<std::sync::mpsc::Sender<()>> {
        let mut thaws = Vec::new();
        for _ in 0..2 {
            let (thaw, thawed) = std::sync::mpsc::channel();
            let (report, frozen) = tokio::sync::oneshot::channel();
            self.runtime.as_ref().unwrap().spawn(async move {
                report.send(()).unwrap();
                thawed.recv().unwrap_err();
            });
            frozen.await.unwrap();
            thaws.push(thaw);
        }
        thaws
    }

    async fn get(&self, route: &str) -> Value {
        let mut client = Client::connect(self.address).await;
        client.get(&format!("/v1/cluster{route}")).await.json()
    }

    async fn change(&self, route: &str, body: Value) -> Answer {
        let method = if route == "settings" { "PUT" } else { "POST" };
        let mut client = Client::connect(self.address).await;
        let path = format!("/v1/cluster/{route}");
        client.json(method, &path, &body).await
    }

    pub(crate) async fn must(&self, route: &str, body: Value) -> Value {
        let answer = self.change(route, body).await;
        assert_eq!(answer.status, 200, "{}", answer.json());
        answer.json()
    }

    pub(crate) async fn until(&self, is_so: impl Fn(&Value) -> bool) {
        let until = Instant::now() + PATIENCE;
        loop {
            let summary = self.get("").await;
            if is_so(&summary) {
                return;
            }
            assert!(Instant::now() < until, "it stays at {summary}");
            sleep(Duration::from_millis(20)).await;
        }
    }

    async fn stopped(&self) -> StopReason {
        let stopped = timeout(PATIENCE, self.member.stopped());
        stopped.await.expect("it stops")
    }
}

/// Returns the first of two nodes with the given replication factor. The other node, `n2`, is down.
async fn bereaved(replicas: u8) -> Whole {
    let first = Whole::start("n1", None).await;
    first.must("settings", json!({"replicas": replicas})).await;
    let second = Whole::start("n2", Some(&first)).await;
    first.must("rebalance", json!({})).await;
    let is_whole = |now: &Value| now["partitions_under_replicated"] == 0 && now["moves"] == 0;
    first.until(is_whole).await;
    drop(second);
    let times = json!({"gossip_interval": 0.02, "suspicion_threshold": 0.1, "down_threshold": 0.2});
    first.must("settings", times).await;
    first.until(|now| now["nodes"]["down"] == 1).await;
    first
}

fn refusal(status: u16, code: &str, outcome: &str) -> (u16, String, String) {
    (status, code.to_owned(), outcome.to_owned())
}

#[tokio::test]
async fn join_requires_the_peer_secret() {
    let knowing = |secret: Option<&[u8]>, name, join| MemberConfig {
        secret: secret.map(|secret| PeerSecret::new(secret).unwrap()),
        ..config(name, join)
    };
    let secret = Some(&b"what all nodes know"[..]);
    let first = Whole::with(knowing(secret, "n1", None), ServerConfig::default()).await;
    for guess in [None, Some(&b"what a stranger guesses"[..])] {
        let refused = begin(knowing(guess, "n2", Some(&first)), true).await.err();
        assert!(matches!(refused, Some(JoinError::Handshake { .. })));
    }
    Whole::with(knowing(secret, "n2", Some(&first)), ServerConfig::default()).await;
}

#[tokio::test]
async fn peer_port_beyond_loopback_requires_a_secret() {
    let mut open = config("n1", None);
    open.listen = "192.0.2.1:0".parse().unwrap();
    let refused = begin(open, true).await.err();
    assert!(matches!(refused, Some(JoinError::OpenPort(_))));
}

#[tokio::test]
async fn standalone_store_cannot_join_a_cluster() {
    let (first, alone) = (Whole::start("n1", None).await, Running::start().await);
    let joining = begin(config("n2", Some(&first)), false).await.unwrap();
    let refused = joining.member(&alone.node, &alone.ring).await;
    assert!(matches!(refused, Err(JoinError::StandaloneData)));
}

#[tokio::test]
async fn follower_admits_a_node_and_reads_its_own_committed_changes() {
    let first = Whole::start("n1", None).await;
    let second = Whole::start("n2", Some(&first)).await;
    for seconds in 100..110 {
        second.must("settings", json!({"hint_ttl": seconds})).await;
        assert_eq!(second.get("/settings").await["hint_ttl"], seconds);
    }
    Whole::start("n3", Some(&second)).await;
}

/// All requests but one find that the namespace exists, possibly before it reaches the local
/// catalog.
#[tokio::test]
async fn concurrent_first_increments_in_a_cluster_all_succeed() {
    let one = Whole::start("n1", None).await;
    let counts = [(); 32].map(|()| {
        let address = one.address;
        tokio::spawn(async move {
            let mut client = Client::connect(address).await;
            let body = json!({ "by": 1 });
            client
                .json("POST", "/v1/counters/first", &body)
                .await
                .status
        })
    });
    for count in counts {
        assert_eq!(count.await.unwrap(), 200);
    }
}

#[tokio::test]
async fn peers_5_member_stops_when_a_peer_has_seen_its_later_generation() {
    let first = Whole::start("n1", None).await;
    let second = Whole::start("n2", Some(&first)).await;
    let identity = second.member.inspect(|cluster| Identity {
        cluster: cluster.cluster_id(),
        node: Some(cluster.id()),
        name: "n2".to_owned(),
        address: String::new(),
        generation: cluster.generation() + 1,
    });
    let identity = identity.await.unwrap();
    let generation = identity.generation;
    let local = Local {
        identity,
        versions: Versions::OURS,
        secret: None,
    };
    let random = Arc::new(SystemRandom);
    let later = Peers::new(PeerConfig {
        local,
        random,
        secret: None,
        floor: VersionFloor::default(),
        tls: None,
    });
    let to = first.member.inspect(|cluster| cluster.id()).await.unwrap();
    later.set_address(to, &first.peer_address);
    let until = Instant::now() + PATIENCE;
    later.call(to, &ReportRequest, until).await.unwrap();
    assert_eq!(
        second.stopped().await,
        StopReason::Superseded { generation }
    );
}

#[tokio::test]
async fn member_stops_when_its_cluster_task_panics() {
    let first = Whole::start("n1", None).await;
    let looked: Option<()> = first.member.inspect(|_| panic!("a defect")).await;
    assert_eq!((looked, first.stopped().await), (None, StopReason::Broken));
}

#[tokio::test]
async fn apply_requires_a_plan_for_the_current_ring() {
    let first = Whole::start("n1", None).await;
    let refused = first.change("apply", json!({})).await;
    assert_eq!(refused.code(), "PLAN_MISSING");
    let based_on = first.must("plan", json!({})).await["based_on"].take();
    let applied = first.must("apply", json!({})).await;
    assert_eq!(applied["status"], "unchanged");
    let _second = Whole::start("n2", Some(&first)).await;
    for body in [json!({}), json!({"based_on": based_on})] {
        let refused = first.change("apply", body).await.refusal();
        assert_eq!(refused, refusal(409, "RING_CHANGED", "not_applied"));
    }
}

#[tokio::test]
async fn down_node_is_reported_and_departs_only_by_a_valid_remove() {
    let first = bereaved(2).await;
    assert_eq!(first.get("").await["partitions_under_replicated"], 8);
    assert_eq!(first.must("repair", json!({})).await["away"], json!(["n2"]));
    for (route, body, code) in [
        ("leave", json!({"node": "n2", "fewer": true}), "NODE_FAILED"),
        ("remove", json!({"node": "n1", "fewer": true}), "NODE_LIVES"),
        ("remove", json!({"node": "n2"}), "TOO_FEW_NODES"),
    ] {
        let refused = first.change(route, body).await.refusal();
        assert_eq!(refused, refusal(409, code, "not_applied"));
        assert_eq!(first.get("").await["nodes"]["down"], 1, "after {code}");
    }
    let gone = json!({"node": "n2", "fewer": true});
    first.must("remove", gone.clone()).await;
    first.until(|now| now["nodes"]["removed"] == 1).await;
    // The name of a removed node is free for reuse.
    assert_eq!(first.change("remove", gone).await.code(), "NODE_NOT_FOUND");
}

/// Returns the second of two nodes. The first node, which was the only voter, is gone.
async fn leaderless() -> Whole {
    let first = Whole::start("n1", None).await;
    let mut hasty = ServerConfig::default();
    hasty.limits.request_timeout = Duration::from_millis(500);
    Whole::with(config("n2", Some(&first)), hasty).await
}

#[tokio::test]
async fn change_without_a_metadata_leader_has_an_unknown_outcome() {
    let second = leaderless().await;
    let refused = second.change("settings", json!({"hint_ttl": 100})).await;
    let undecided = refusal(503, "CLUSTER_UNDECIDED", "unknown");
    assert_eq!(refused.refusal(), undecided);
}

/// An isolated node cannot know whether other nodes have created the namespace and written to it.
#[tokio::test]
async fn isolated_node_does_not_report_sets_and_counters_as_missing() {
    let second = leaderless().await;
    let mut client = Client::connect(second.address).await;
    for path in ["/v1/sets/key", "/v1/counters/key"] {
        assert_eq!(client.get(path).await.code(), "CLUSTER_UNDECIDED");
    }
}

#[tokio::test]
async fn invalid_cancel_request_is_reported_as_not_applied() {
    let first = Whole::start("n1", None).await;
    let refused = first.change("cancel", json!({"what": 1})).await;
    assert_eq!(refused.refusal().2, "not_applied");
}

#[tokio::test]
async fn partly_applied_removal_is_not_reported_as_not_applied() {
    let first = bereaved(2).await;
    first.must("settings", json!({"replicas": 1})).await;
    let before = first
        .member
        .inspect(|cluster| *cluster.topology().unwrap().settings());
    let before = before.await.unwrap();
    let after = Settings {
        replicas: 2,
        ..before
    };
    // Block the cluster task, so that the dry run of the removal precedes the change of the
    // replication factor.
    let (go_on, held) = std::sync::mpsc::channel::<()>();
    let hold = first.member.inspect(move |_| held.recv().ok());
    let remove = first.change("remove", json!({"node": "n2"}));
    let meanwhile = async {
        sleep(Duration::from_millis(200)).await;
        let set = first
            .member
            .propose(Command::SetSettings { before, after }, PATIENCE);
        tokio::join!(biased; set, async { drop(go_on) })
    };
    let (_, answer, _) = tokio::join!(biased; hold, remove, meanwhile);
    if answer.json()["outcome"] == "not_applied" {
        assert_eq!(first.get("").await["nodes"]["down"], 1, "it was given up");
    }
}

/// An isolated node cannot know whether the cluster has since committed a departure or partition
/// moves.
#[tokio::test]
async fn stay_and_cancel_on_an_isolated_node_have_an_unknown_outcome() {
    let second = leaderless().await;
    for (route, body) in [("stay", json!({"node": "n1"})), ("cancel", json!({}))] {
        let refused = second.change(route, body).await;
        assert_eq!(refused.status, 503, "{route}: {}", refused.json());
        let undecided = refusal(503, "CLUSTER_UNDECIDED", "unknown");
        assert_eq!(refused.refusal(), undecided, "{route}");
    }
}

#[tokio::test]
async fn topology_21_node_with_the_last_copy_is_neither_removed_nor_replaced() {
    let first = bereaved(1).await;
    for (route, body) in [
        ("remove", json!({"node": "n2"})),
        ("replace", json!({"old": "n2", "new": "n1"})),
    ] {
        let refused = first.change(route, body).await.refusal();
        assert_eq!(refused, refusal(409, "LAST_COPY", "not_applied"), "{route}");
    }
}

#[tokio::test]
async fn sizes_include_the_partitions_of_other_nodes() {
    let first = Whole::start("n1", None).await;
    first.must("settings", json!({"replicas": 1})).await;
    let second = Whole::start("n2", Some(&first)).await;
    first.must("rebalance", json!({})).await;
    for node in [&first, &second] {
        node.until(|now| now["moves"] == 0).await;
    }
    let mut client = Client::connect(first.address).await;
    assert_eq!(client.put("/kv/key", b"value").await.status, 204);
    let expected = json!([{"namespace": "default", "keys": 1, "bytes": 8}]);
    let until = Instant::now() + PATIENCE;
    for node in [&first, &second] {
        while node.get("/sizes").await["sizes"] != expected {
            assert!(Instant::now() < until, "{}", node.get("/sizes").await);
            sleep(Duration::from_millis(20)).await;
        }
    }
}
