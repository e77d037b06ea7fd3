//! Members that run but are sick: bad disks, wrong clocks, expired certificates and cut links.

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering::Relaxed};

use ringwood_env::faulty::{Class, FaultPlan};
use ringwood_env::{Clock, FaultyDisk, SystemClock, UnixMillis};
use ringwood_server::peers::{BlockedRoutes, FaultProxy, Route};
use ringwood_service::tls::{Authority, Mode, NodeName, PeerTls, PemFiles, Reloadable, Validity};

use super::*;
use crate::disk::slow;

const NAMES: [&str; 3] = ["n1", "n2", "n3"];

/// Starts three voters. `start` starts one of them, given its index and its configuration.
async fn cluster(mut start: impl AsyncFnMut(usize, MemberConfig) -> Whole) -> Vec<Whole> {
    let mut nodes = Vec::new();
    for (index, name) in NAMES.into_iter().enumerate() {
        let config = config(name, nodes.first());
        nodes.push(start(index, config).await);
    }
    let all_vote = async {
        for node in &nodes {
            let votes = |rows: Value| (0..3).all(|index| rows["nodes"][index]["votes"] == true);
            while !votes(node.get("/nodes").await) {
                sleep(Duration::from_millis(50)).await;
            }
        }
    };
    timeout(PATIENCE, all_vote)
        .await
        .expect("all nodes become voters");
    nodes
}

async fn cluster_on(disks: &[FaultyDisk; 3]) -> Vec<Whole> {
    cluster(async |index, config| {
        let adjust = |store: &mut NodeConfig| {
            store.engine.path = "store".into();
            store.engine.disk = Arc::new(disks[index].clone());
        };
        Whole::with_store(config, ServerConfig::default(), adjust).await
    })
    .await
}

/// Returns the indexes of the metadata leader and of another node.
async fn leader_and_follower(nodes: &[Whole]) -> (usize, usize) {
    let leader = std::cell::Cell::new(None);
    let has_leader = |now: &Value| {
        leader.set(NAMES.iter().position(|name| now["leader"] == *name));
        leader.get().is_some()
    };
    nodes[0].until(has_leader).await;
    leader.get().map(|index| (index, (index + 1) % 3)).unwrap()
}

/// Waits until each node reports exactly one fault of this kind, whose message contains `text`.
async fn all_report(nodes: &[Whole], kind: &str, text: &str) {
    let is_reported = |now: &Value| {
        let faults = now["faults"].as_array().unwrap().iter();
        let found = Vec::from_iter(faults.filter(|fault| fault["kind"] == kind));
        matches!(found[..], [fault] if fault["message"].as_str().unwrap().contains(text))
    };
    for node in nodes {
        node.until(is_reported).await;
    }
}

async fn all_recover(nodes: &[Whole]) {
    for node in nodes {
        node.until(|now| now["faults"] == json!([])).await;
    }
}

/// Changes a setting through `node`, and waits until that node has applied the change.
async fn change_setting(node: &Whole, seconds: u64) {
    let change = async {
        while node.get("/settings").await["hint_ttl"] != seconds {
            node.change("settings", json!({"hint_ttl": seconds})).await;
        }
    };
    timeout(PATIENCE, change)
        .await
        .expect("the change is applied");
}

/// Blocks all writes to a disk until it is dropped.
struct Hang(Arc<AtomicBool>);

impl Hang {
    fn begin(disk: &FaultyDisk) -> Self {
        let hangs = Arc::new(AtomicBool::new(true));
        let hang = Self(Arc::clone(&hangs));
        slow(disk, Class::Writes, Duration::from_millis(10));
        disk.on_delay(move |pause| {
            while hangs.load(Relaxed) {
                std::thread::sleep(pause);
            }
        });
        hang
    }
}

impl Drop for Hang {
    fn drop(&mut self) {
        self.0.store(false, Relaxed);
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn node_with_a_hung_disk_is_not_ready_and_still_reports() {
    let disks = [1, 2, 3].map(FaultyDisk::new);
    let nodes = cluster_on(&disks).await;
    let (leader, sick) = leader_and_follower(&nodes).await;
    let hang = Hang::begin(&disks[sick]);
    change_setting(&nodes[leader], 100).await;
    all_report(
        &nodes,
        "disk_hung",
        &format!("disk of {} hangs", NAMES[sick]),
    )
    .await;
    let mut client = Client::connect(nodes[sick].address).await;
    assert_eq!(client.get("/readyz").await.status, 503);
    for path in ["/livez", "/metrics", "/v1/namespaces", "/v1/backups/status"] {
        let answer = timeout(PATIENCE, client.get(path)).await;
        assert_eq!(answer.expect(path).status, 200, "{path}");
    }
    drop(hang);
    all_recover(&nodes).await;
    let mut client = Client::connect(nodes[sick].address).await;
    assert_eq!(client.get("/readyz").await.status, 200);
}

#[tokio::test]
#[ignore = "slow"]
async fn metadata_leader_with_a_hung_disk_is_replaced() {
    let disks = [1, 2, 3].map(FaultyDisk::new);
    let nodes = cluster_on(&disks).await;
    let (leader, follower) = leader_and_follower(&nodes).await;
    let _hang = Hang::begin(&disks[leader]);
    change_setting(&nodes[follower], 100).await;
    let is_replaced = |now: &Value| {
        now["leader"]
            .as_str()
            .is_some_and(|one| one != NAMES[leader])
    };
    nodes[follower].until(is_replaced).await;
    nodes[follower]
        .must("settings", json!({"hint_ttl": 200}))
        .await;
}

#[tokio::test]
#[ignore = "slow"]
async fn slow_disk_is_named_until_it_is_fast_again() {
    let disks = [1, 2, 3].map(FaultyDisk::new);
    let nodes = cluster_on(&disks).await;
    let (leader, sick) = leader_and_follower(&nodes).await;
    let write = async {
        for seconds in 100..1000 {
            change_setting(&nodes[leader], seconds).await;
            sleep(Duration::from_millis(200)).await;
        }
    };
    let check = async {
        slow(&disks[sick], Class::Writes, Duration::from_millis(600));
        all_report(
            &nodes,
            "disk_slow",
            &format!("disk of {} is slow", NAMES[sick]),
        )
        .await;
        let mut client = Client::connect(nodes[sick].address).await;
        assert_eq!(client.get("/readyz").await.status, 200);
        disks[sick].set_plan(FaultPlan::default());
        all_recover(&nodes).await;
    };
    tokio::select! {
        () = write => panic!("the writes ended first"),
        () = check => {}
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn cut_link_to_the_metadata_leader_is_bypassed_and_named() {
    let cuts = BlockedRoutes::default();
    let nodes = cluster(async |index, mut config| {
        let free = std::net::TcpListener::bind(ANY_PORT).unwrap();
        config.listen = free.local_addr().unwrap();
        let proxy = FaultProxy::bind(
            ANY_PORT.parse().unwrap(),
            NAMES[index],
            config.listen,
            cuts.clone(),
        );
        let proxy = proxy.await.unwrap();
        config.advertise = Some(proxy.address().unwrap().to_string());
        tokio::spawn(proxy.serve());
        drop(free);
        Whole::with(config, ServerConfig::default()).await
    })
    .await;
    let (leader, follower) = leader_and_follower(&nodes).await;
    let (a, b) = (NAMES[leader.min(follower)], NAMES[leader.max(follower)]);
    cuts.set([(a, b), (b, a)].map(|(from, to)| Route {
        from: from.into(),
        to: to.into(),
    }));
    change_setting(&nodes[follower], 100).await;
    all_report(&nodes, "link_cut", &format!("between {a} and {b}")).await;
    cuts.set([]);
    all_recover(&nodes).await;
}

/// The system clock with an offset in milliseconds.
#[derive(Debug, Default)]
struct Shifted(AtomicI64);

impl Clock for Shifted {
    fn wall(&self) -> UnixMillis {
        SystemClock
            .wall()
            .saturating_add_signed(self.0.load(Relaxed))
    }

    fn monotonic(&self) -> Duration {
        SystemClock.monotonic()
    }
}

#[tokio::test]
async fn fast_clock_with_one_peer_reports_the_true_ttl() {
    let first = Whole::start("n1", None).await;
    let mut client = Client::connect(first.address).await;
    assert!(client.put("/kv/k?ttl=600", b"v").await.status < 300);
    let adjust = |store: &mut NodeConfig| store.engine.clock = Arc::new(Shifted(1_800_000.into()));
    let fast = Whole::with_store(config("n2", Some(&first)), ServerConfig::default(), adjust).await;
    let mut client = Client::connect(fast.address).await;
    let has_ttl = async {
        while client.get("/v1/kv/k").await.json()["ttl"].as_u64() < Some(500) {
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(PATIENCE, has_ttl).await.expect("the TTL remains");
}

#[tokio::test]
async fn wrong_clock_is_named_by_every_node() {
    let clocks: [Arc<Shifted>; 3] = Default::default();
    let nodes = cluster(async |index, config| {
        let adjust = |store: &mut NodeConfig| store.engine.clock = clocks[index].clone();
        Whole::with_store(config, ServerConfig::default(), adjust).await
    })
    .await;
    for (offset, direction) in [(-3_600_000, "behind"), (86_400_000, "ahead")] {
        clocks[2].0.store(offset, Relaxed);
        all_report(&nodes, "clock_wrong", direction).await;
        all_report(&nodes, "clock_wrong", "clock of n3").await;
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn expired_peer_certificate_is_named_until_it_is_renewed() {
    let validity = |seconds| Validity::from_now(Duration::from_secs(seconds));
    let ca = Authority::create(validity(3600)).unwrap();
    let files = |seconds| {
        let issued = ca.issue("node", &[NodeName::DEFAULT.into()], validity(seconds));
        PemFiles::from(issued.unwrap()).with_ca(ca.own().cert.clone())
    };
    let tls =
        NAMES.map(|_| PeerTls::new(&files(3600), NodeName::default(), Mode::Required).unwrap());
    let nodes = cluster(async |index, mut config| {
        config.tls = Some(tls[index].clone());
        Whole::with(config, ServerConfig::default()).await
    })
    .await;
    tls[2].replace(&files(3)).unwrap();
    let expired = "certificate of n3 expired";
    all_report(&nodes, "certificate_expired", expired).await;
    tls[2].replace(&files(3600)).unwrap();
    all_recover(&nodes).await;
}
