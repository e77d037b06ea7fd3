//! Rate limits and storage quotas of namespaces.

use std::time::Duration;

use ringwood_env::{Random, SeededRandom};
use ringwood_lsm::{Durability, KeyspaceOptions};
use ringwood_node::large::{LargeIo, Upload, UploadOptions};
use ringwood_node::{
    BatchItem, DEFAULT_NAMESPACE as NS, Execution, Node, NodeError, Payload, Policy, PolicyChange,
    Put, Reply, Routing,
};

use crate::builders::{get_request, put_payload, put_request};
use crate::replicated::{Cluster, store};
use crate::table_loads::staged;
use crate::world::{World, bytes, flush_with_live_data, put, run};

fn rated(per_second: u64) -> Policy {
    Policy {
        requests_per_second: Some(per_second),
        ..Policy::default()
    }
}

/// Returns the number of puts admitted before the first rejection, and its retry delay.
fn burst(world: &World, namespace: &str) -> (usize, Duration) {
    for passed in 0..10_000 {
        match world.put(namespace, put("k", "v")) {
            Ok(_) => {}
            Err(error @ NodeError::RateLimited { retry_after, .. }) => {
                assert!(error.retryable());
                return (passed, retry_after);
            }
            Err(other) => panic!("{other}"),
        }
    }
    panic!("never refused")
}

#[test]
fn rate_limit_affects_only_its_namespace() {
    let world = World::new();
    world.create("limited", rated(5));
    assert_eq!(burst(&world, "limited"), (5, Duration::from_millis(200)));
    for n in 0..100 {
        world.set(NS, format!("{n}"), "others go on");
    }
    let read = world.ask(get_request(world.namespace("limited"), bytes("k")));
    assert!(
        matches!(read, Err(NodeError::RateLimited { .. })),
        "reads count too"
    );
    world.clock.advance(Duration::from_millis(400));
    assert_eq!(burst(&world, "limited").0, 2);
    let statistics = world.node().statistics();
    assert_eq!(statistics.requests_limited, 3);
    assert_eq!(statistics.keys_put, 107);
}

#[test]
fn rate_limit_refills_while_the_wall_clock_is_set_back() {
    let world = World::new();
    world.create("limited", rated(5));
    burst(&world, "limited");
    let hour_ago = world.node().now() - 3_600_000;
    world.clock.set_wall(hour_ago);
    world.clock.advance_monotonic(Duration::from_secs(1));
    assert_eq!(burst(&world, "limited").0, 5);
}

#[test]
fn each_batch_item_counts_against_the_rate_limit() {
    let world = World::new();
    world.create("limited", rated(10));
    let items = || {
        (0..30)
            .map(|n| BatchItem::Put(put(format!("{n}"), "v")))
            .collect()
    };
    world.batch("limited", items()).unwrap();
    let (passed, wait) = burst(&world, "limited");
    assert_eq!((passed, wait), (0, Duration::from_millis(2100)));
    let refused = world.batch("limited", items()).unwrap_err();
    assert!(matches!(refused, NodeError::RateLimited { .. }));
}

#[test]
fn rate_limiter_survives_policy_changes_and_resets_for_a_new_rate() {
    let mut world = World::new();
    world.create("limited", rated(5));
    burst(&world, "limited");
    let ttl = PolicyChange {
        default_ttl: Some(Some(60)),
        ..PolicyChange::default()
    };
    world
        .node()
        .namespace_admin()
        .update("limited", &ttl)
        .unwrap();
    assert_eq!(burst(&world, "limited").0, 0);
    let faster = PolicyChange {
        requests_per_second: Some(Some(7)),
        ..PolicyChange::default()
    };
    world
        .node()
        .namespace_admin()
        .update("limited", &faster)
        .unwrap();
    world.restart();
    assert_eq!(
        world.namespace("limited").policy().requests_per_second,
        Some(7)
    );
    assert_eq!(burst(&world, "limited").0, 7);
    let free = PolicyChange {
        requests_per_second: Some(None),
        ..PolicyChange::default()
    };
    world
        .node()
        .namespace_admin()
        .update("limited", &free)
        .unwrap();
    for _ in 0..100 {
        world.set("limited", "k", "v");
    }
}

#[test]
fn full_namespace_rejects_puts_until_space_is_freed() {
    let mut world = World::new();
    let policy = Policy {
        bytes_max: Some(100_000),
        ..Policy::default()
    };
    world.create("full", policy);
    let random = SeededRandom::new(1);
    let put_one = |world: &World, n: usize| {
        // Incompressible values.
        let value: Vec<u8> = (0..125)
            .flat_map(|_| random.next_u64().to_le_bytes())
            .collect();
        world.put("full", put(format!("{n}"), value))
    };
    let taken = (0..1000)
        .take_while(|n| put_one(&world, *n).is_ok())
        .count();
    assert!(
        (90..=100).contains(&taken),
        "puts count as they come: {taken}"
    );
    let is_full = |result| matches!(result, Err(NodeError::QuotaExceeded { limit: 100_000, .. }));
    assert!(is_full(put_one(&world, 1000)));
    world.set(NS, "k", "others go on");
    assert!(world.get("full", "5").is_some(), "reads go on");
    assert_eq!(world.node().statistics().puts_over_quota, 2);
    let sized = |len: usize| put("5", vec![1; len]);
    assert!(is_full(world.put("full", sized(1000))), "no shorter");
    world.put("full", sized(999)).unwrap();
    let typed = Put {
        content_type: Some("text/plain".into()),
        ..sized(995)
    };
    assert!(is_full(world.put("full", typed)), "types count");
    let items = vec![
        BatchItem::Put(sized(998)),
        BatchItem::Put(put("6", vec![2; 1001])),
        BatchItem::Put(put("new", "")),
        BatchItem::Delete {
            key: bytes("7"),
            context: None,
        },
    ];
    let results = world.batch("full", items).unwrap();
    let taken_of: Vec<bool> = results.iter().map(Result::is_ok).collect();
    assert_eq!(taken_of, [true, false, false, true]);
    assert_eq!(world.get("full", "5").unwrap().len(), 998);

    world.node().engine().flush().unwrap();
    world.node().maintenance().sweep(world.node().now());
    assert!(is_full(put_one(&world, 1000)), "it lies in tables now");
    world.restart();
    world.node().maintenance().sweep(world.node().now());
    assert!(is_full(put_one(&world, 1000)), "also after a restart");
    let request = |len| put_request(world.namespace("full"), put("8", vec![1; len]));
    let step = world.step(request(10));
    assert!(
        matches!(step, Execution::Blocking(_)),
        "its length is on the disk: {step:?}"
    );
    step.wait().unwrap();
    assert_eq!(world.get("full", "8").unwrap(), [1; 10]);

    for n in 0..taken / 2 {
        world.delete("full", format!("{n}"));
    }
    let data = world.node().engine().keyspace("data").unwrap();
    data.compact().unwrap();
    world.node().maintenance().sweep(world.node().now());
    let again = (0..1000)
        .take_while(|n| put_one(&world, *n).is_ok())
        .count();
    assert!(
        (taken / 2 - 5..=taken / 2 + 5).contains(&again),
        "{again} of {taken}"
    );
}

/// Each keyspace has its own memtable, which is flushed separately.
const KEYSPACES: u64 = 2;

/// Fills a namespace with incompressible values and returns the amount that it accepted.
fn fill(world: &World, random: &SeededRandom) -> usize {
    let put_one = |n: &usize| {
        let value: Vec<u8> = (0..125)
            .flat_map(|_| random.next_u64().to_le_bytes())
            .collect();
        world.put("full", put(format!("{n}"), value)).is_ok()
    };
    (0..1000).take_while(put_one).count()
}

/// Runs the background work of a server that is idle for this many seconds.
fn rest(world: &World, seconds: u64) {
    for _ in 0..seconds {
        world.clock.advance(Duration::from_secs(1));
        world.node().maintenance().sweep(world.node().now());
        world.node().maintenance().reclaim_space();
        world.work();
    }
}

fn with_full_namespace(random: &SeededRandom) -> (World, usize) {
    let world = World::with(|config| config.engine.threads = 0);
    let policy = Policy {
        bytes_max: Some(100_000),
        ..Policy::default()
    };
    world.create("full", policy);
    let taken = fill(&world, random);
    assert!(taken >= 90, "{taken}");
    (world, taken)
}

#[test]
#[ignore = "slow"]
fn emptied_namespace_regains_its_quota_automatically() {
    let random = SeededRandom::new(1);
    let flushes = |world: &World| world.node().engine().statistics().flushes;
    for how in [(false, true), (false, false), (true, true), (true, false)] {
        let (is_in_tables, is_deleted) = how;
        let (world, taken) = with_full_namespace(&random);
        if is_in_tables {
            world.node().engine().flush().unwrap();
            rest(&world, 100);
        }
        for n in 0..taken {
            if is_deleted {
                world.delete("full", format!("{n}"));
            } else {
                world.set("full", format!("{n}"), "short");
            }
        }
        let before = flushes(&world);
        rest(&world, 200);
        let flushed = flushes(&world) - before;
        assert!(flushed <= KEYSPACES, "{flushed} for nothing: {how:?}");
        let again = fill(&world, &random);
        assert!(again >= taken - 10, "{again} of {taken}: {how:?}");
    }
}

/// Tombstones are small, and here they are rare among the writes of other namespaces.
#[test]
fn few_deletes_free_space_in_a_full_namespace() {
    let random = SeededRandom::new(1);
    let (world, _) = with_full_namespace(&random);
    rest(&world, 100);
    for n in 0..40 {
        world.delete("full", format!("{n}"));
        world.set("default", format!("{n}"), "one");
        world.set("default", format!("{n}+"), "another");
    }
    rest(&world, 15);
    assert!(fill(&world, &random) >= 30);
}

#[test]
fn dropped_namespace_frees_its_space_on_an_idle_node() {
    let (mut world, _) = with_full_namespace(&SeededRandom::new(1));
    rest(&world, 100);
    world.config.engine.threads = 1;
    world.restart();
    world.node().namespace_admin().remove("full").unwrap();
    world.config.engine.threads = 0;
    world.restart();
    rest(&world, 75);
    let keyspaces = world.node().engine().statistics().keyspaces;
    let levels = keyspaces.iter().flat_map(|keyspace| &keyspace.levels);
    let left: u64 = levels.map(|level| level.bytes).sum();
    assert!(left < 30_000, "{left}");
}

#[test]
fn a_full_namespace_that_is_written_to_does_not_flush_every_second() {
    let random = SeededRandom::new(1);
    let (world, _) = with_full_namespace(&random);
    world.node().engine().flush().unwrap();
    let before = world.node().engine().statistics().flushes;
    for len in (0..100).rev() {
        world.set("full", "0", vec![7; len]);
        rest(&world, 1);
    }
    let flushed = world.node().engine().statistics().flushes - before;
    assert!((1..=11 * KEYSPACES).contains(&flushed), "{flushed}");
}

/// Fills a memtable of another keyspace until the engine flushes it, as a Raft log or hints do.
fn flush_another_keyspace(world: &World) {
    let engine = world.node().engine();
    let other = engine.keyspace("other");
    let other = other.or_else(|_| engine.create_keyspace("other", KeyspaceOptions::default()));
    let other = other.unwrap();
    let before = other.flushes();
    while other.flushes() == before {
        other.put(b"k", &[0; 1000], Durability::Buffered).unwrap();
        world.work();
    }
}

#[test]
fn flush_of_another_keyspace_frees_no_quota() {
    let world = World::with(|config| config.engine.threads = 0);
    let policy = Policy {
        bytes_max: Some(100_000),
        ..Policy::default()
    };
    world.create("half", policy);
    rest(&world, 1);
    world.set("half", "k", vec![7; 50_000]);
    flush_another_keyspace(&world);
    rest(&world, 1);
    let counted = world
        .node()
        .cluster_quotas()
        .bytes(&world.namespace("half"));
    assert!(counted >= 50_000, "{counted}");
}

impl Cluster {
    fn limit(&self, change: &str) {
        let change: PolicyChange = serde_json::from_str(change).unwrap();
        for world in &self.nodes {
            world.node().namespace_admin().update(NS, &change).unwrap();
        }
    }

    /// Advances the time by one second and exchanges quota usage between all nodes.
    fn share_quotas(&self) {
        for world in &self.nodes {
            world.pass(1);
            world.node().maintenance().sweep(world.node().now());
        }
        for (at, world) in self.nodes.iter().enumerate() {
            let others = (0..self.nodes.len()).filter(|&other| other != at);
            let usage = others.map(|other| {
                (
                    self.id(other),
                    self.nodes[other].node().cluster_quotas().usage(),
                )
            });
            world.node().cluster_quotas().share(&usage.collect());
        }
    }

    /// Returns whether a node admits a put for replication.
    fn admits(&self, at: usize) -> bool {
        match self.nodes[at].put(NS, put("new", "v")) {
            Err(NodeError::HasReplicas) => true,
            Err(NodeError::RateLimited { .. } | NodeError::QuotaExceeded { .. }) => false,
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn rate_limit_applies_across_the_cluster() {
    let cluster = Cluster::replicas(3, 0);
    cluster.limit(r#"{"requests_per_second":90}"#);
    cluster.share_quotas();
    for (asked, passed) in [
        ([200, 200, 200], [30, 30, 30]),
        ([200, 10, 200], [40, 10, 40]),
        ([0, 200, 0], [0, 90, 0]),
    ] {
        let second = || {
            let passed = [0, 1, 2].map(|at| (0..asked[at]).filter(|_| cluster.admits(at)).count());
            cluster.share_quotas();
            passed
        };
        second();
        assert_eq!(second(), passed);
    }
}

#[test]
fn cluster_quota_counts_replicated_bytes_once_on_every_node() {
    let cluster = Cluster::replicas(2, 1);
    cluster.limit(r#"{"bytes_max":100000}"#);
    cluster.share_quotas();
    let random = SeededRandom::new(1);
    for (key, has_room) in [(b"a", true), (b"b", false)] {
        let value = (0..8000)
            .flat_map(|_| random.next_u64().to_le_bytes())
            .collect();
        let payload = put_payload(value, None);
        let version = cluster.mint(0, key, payload.clone());
        cluster.serve(1, key, store(&payload, version));
        cluster.share_quotas();
        assert_eq!([0, 1, 2].map(|at| cluster.admits(at)), [has_room; 3]);
    }
}

/// The keys are large, so the tombstones alone exceed the quota.
#[test]
fn dead_records_free_their_quota_without_tombstone_gc() {
    let cluster = Cluster::replicas(2, 0);
    cluster.limit(r#"{"bytes_max":10000}"#);
    let random = SeededRandom::new(1);
    let key = |_| Vec::from_iter((0..100).flat_map(|_| random.next_u64().to_le_bytes()));
    let keys = Vec::from_iter((0..20).map(key));
    let write = |payload: Payload| {
        for key in &keys {
            let version = cluster.mint(0, key, payload.clone());
            cluster.serve(1, key, store(&payload, version));
        }
    };
    let admits_later = || {
        for _ in 0..15 {
            cluster.share_quotas();
            cluster
                .nodes
                .iter()
                .for_each(|one| one.node().maintenance().reclaim_space());
        }
        cluster.admits(0)
    };
    write(put_payload(
        bytes("v"),
        Some(cluster.nodes[0].node().now() + 20_000),
    ));
    assert!(!admits_later());
    assert!(admits_later(), "the values have expired");
    write(put_payload(bytes("v"), None));
    assert!(!cluster.admits(0) && !admits_later());
    write(Payload::Delete);
    assert!(admits_later());
}

/// If a node overlooked its unflushed sessions, it would not scan for their live bytes either. A flush
/// of the data would then reveal all of them at once, and fill the quota.
#[test]
fn expired_sessions_stay_uncounted_when_they_are_flushed() {
    let mut cluster = Cluster::replicas(2, 0);
    for world in &mut cluster.nodes {
        world.config.engine.memtable_len = Some(256 << 10);
        world.restart();
    }
    cluster.tell_all();
    cluster.limit(r#"{"bytes_max":10000}"#);
    let random = SeededRandom::new(1);
    for _ in 0..4 {
        for _ in 0..5 {
            let key = Vec::from_iter((0..100).flat_map(|_| random.next_u64().to_le_bytes()));
            let payload = put_payload(bytes("v"), Some(cluster.nodes[0].node().now() + 500));
            let version = cluster.mint(0, &key, payload.clone());
            cluster.serve(1, &key, store(&payload, version));
        }
        cluster.nodes.iter().for_each(flush_another_keyspace);
        cluster.share_quotas();
        for world in &cluster.nodes {
            world.node().maintenance().reclaim_space();
        }
    }
    for world in &cluster.nodes {
        flush_with_live_data(world.node());
    }
    cluster.share_quotas();
    assert!(cluster.admits(0));
}

#[test]
fn rows_that_are_never_stored_stop_counting_without_a_flush() {
    let cluster = Cluster::replicas(2, 0);
    cluster.limit(r#"{"bytes_max":10000}"#);
    cluster.share_quotas();
    let counted = || {
        let world = &cluster.nodes[0];
        world.node().cluster_quotas().bytes(&world.namespace(NS))
    };
    staged(&cluster, [true; 2]);
    assert!(counted() > 0);
    cluster.share_quotas();
    assert_eq!(counted(), 0);
}

/// Each attempt fills the disk and pauses other compactions.
#[test]
fn failed_quota_compaction_backs_off() {
    let (world, _) = with_full_namespace(&SeededRandom::new(1));
    rest(&world, 100);
    world.delete("full", "0");
    world.node().engine().flush().unwrap();
    let used = world
        .disk
        .paths()
        .into_iter()
        .filter_map(|path| world.disk.read_file(path));
    let used: usize = used.map(|bytes| bytes.len()).sum();
    world.disk.set_capacity(Some(used as u64 + 10_000));
    for _ in 0..100 {
        world.pass(1);
        world.node().maintenance().sweep(world.node().now());
        world.node().maintenance().reclaim_space();
    }
    assert_eq!(world.node().engine().statistics().job_failures, 1);
}

#[test]
fn node_compacts_its_small_share_of_a_full_namespace() {
    let cluster = Cluster::replicas(2, 0);
    cluster.limit(r#"{"bytes_max":100000}"#);
    cluster.share_quotas();
    let random = SeededRandom::new(1);
    for (at, words) in [(0, 30_000), (1, 500), (1, 500)] {
        let value = (0..words).flat_map(|_| random.next_u64().to_le_bytes());
        let payload = put_payload(value.collect(), None);
        cluster.mint(at, b"key", payload);
        cluster.nodes[at].node().engine().flush().unwrap();
        (0..30).for_each(|_| cluster.share_quotas());
        cluster.nodes[at].node().maintenance().reclaim_space();
    }
    let data = cluster.nodes[1].node().engine().keyspace("data").unwrap();
    let len = data.approximate_len(&[0], &[1]).unwrap();
    assert!(len < 8000, "{len} bytes for one value of 4000");
}

/// The coordinator of an upload that is refused before it sends a request.
struct Refusing<'a>(&'a Node);

impl LargeIo for Refusing<'_> {
    type Error = NodeError;

    fn node(&self) -> &Node {
        self.0
    }

    async fn complete(&self, _: Execution) -> Result<Reply, NodeError> {
        unreachable!("the upload was admitted")
    }

    fn is_transient(_: &NodeError) -> bool {
        false
    }

    async fn sleep(&self, _: Duration) {}
}

#[test]
fn refused_upload_makes_the_other_nodes_compact() {
    let cluster = Cluster::replicas(2, 0);
    cluster.limit(r#"{"bytes_max":100000}"#);
    let random = SeededRandom::new(1);
    for words in [8000, 1] {
        let value = (0..words).flat_map(|_| random.next_u64().to_le_bytes());
        let payload = put_payload(value.collect(), None);
        cluster.mint(1, b"key", payload);
        match words {
            1 => flush_with_live_data(cluster.nodes[1].node()),
            _ => cluster.nodes[1].node().engine().flush().unwrap(),
        }
    }
    let coordinator = cluster.nodes[0].node();
    let namespace = coordinator.namespace(NS).unwrap();
    let bytes_after_a_while = || {
        for _ in 0..15 {
            cluster.share_quotas();
            cluster.nodes[1].node().maintenance().reclaim_space();
        }
        coordinator.cluster_quotas().bytes(&namespace)
    };
    assert!(bytes_after_a_while() > 20_000);
    let options = UploadOptions {
        len: Some(90_000),
        ..UploadOptions::default()
    };
    let io = Refusing(coordinator);
    let refused = run(Upload::begin(&io, &namespace, put("k", ""), options));
    assert!(matches!(refused, Err(NodeError::UploadOverQuota { .. })));
    assert!(bytes_after_a_while() < 10_000);
}

#[test]
#[ignore = "slow"]
fn size_sample_counts_live_keys_and_extrapolates_beyond_its_budget() {
    let world = World::new();
    let partitions = Vec::from_iter(world.node().identity().ring.partitions().iter());
    // The second namespace has all its keys in one partition.
    for (name, routing) in [
        ("even", Routing::WholeKey),
        ("skewed", Routing::Before(b'/')),
    ] {
        let namespace = world.create(
            name,
            Policy {
                routing,
                ..Policy::default()
            },
        );
        for n in 0..=2000 {
            world.set(name, format!("k/{n:04}"), [b'v'; 94]);
        }
        world.delete(name, "k/0000");
        world.set_for(name, "expired", "v", 1);
        world.pass(2);
        let sample = |budget| {
            world
                .node()
                .sample_size(&namespace, &partitions, budget)
                .unwrap()
        };
        let exact = sample(10_000);
        assert_eq!((exact.keys, exact.bytes), (2000, 200_000));
        world.node().engine().flush().unwrap();
        let estimate = sample(700);
        assert!(
            (1600..2400).contains(&estimate.keys),
            "{name}: {estimate:?}"
        );
        assert_eq!(estimate.parts, exact.parts);
    }
}
