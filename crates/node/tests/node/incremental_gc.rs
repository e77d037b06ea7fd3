//! Tests that tombstone GC reads only the records that have changed or expired since its last pass.

use ringwood_env::SeededRandom;
use ringwood_env::faulty::CrashMode;
use ringwood_node::{ConflictPolicy, StableClocks};
use ringwood_types::{Object, PartitionId, RecordHead};

use crate::builders::{delete_request, put_request};
use crate::hints::run;
use crate::replicated::Cluster;
use crate::world::{expiring_put, put};

/// The longest time for which the passes over a large partition are skipped.
const DAY: u64 = 24 * 3600;
const FILLED_LEN: u64 = 150 * 8000;

/// A cluster with the namespace `test`, and keys of one partition.
struct Partition {
    cluster: Cluster,
    id: PartitionId,
    keys: Vec<String>,
}

impl Partition {
    fn new(conflicts: ConflictPolicy) -> Self {
        let cluster = Cluster::replicas(3, 0);
        cluster.create("test", conflicts);
        let id = cluster.partition_of(b"key");
        let keys = (0..).map(|number| format!("key{number}"));
        let keys = keys.filter(|key| cluster.partition_of(key.as_bytes()) == id);
        let keys = keys.take(160).collect();
        Self { cluster, id, keys }
    }

    /// Returns a partition above 1 MiB, after its first pass. Its first ten keys are unused.
    fn filled(conflicts: ConflictPolicy) -> Self {
        let partition = Self::new(conflicts);
        for key in 10..160 {
            partition.put(key, &"v".repeat(8000), None);
        }
        partition.flush();
        assert!(partition.pass().1 > FILLED_LEN);
        partition
    }

    fn put(&self, key: usize, value: &str, ttl: Option<i64>) {
        let key = &self.keys[key];
        let put = ttl.map_or_else(|| put(key, value), |ttl| expiring_put(key, value, ttl));
        let namespace = self.cluster.nodes[0].namespace("test");
        run(&self.cluster, &[], put_request(namespace, put)).unwrap();
    }

    fn delete(&self, key: usize) {
        let namespace = self.cluster.nodes[0].namespace("test");
        let request = delete_request(namespace, self.keys[key].clone().into(), None);
        run(&self.cluster, &[], request).unwrap();
    }

    fn flush(&self) {
        self.cluster.nodes[0].node().engine().flush().unwrap();
    }

    fn wait(&self, seconds: u64) {
        self.cluster
            .nodes
            .iter()
            .for_each(|node| node.pass(seconds));
    }

    /// A start skips dots, which the other replicas must learn before the first node can purge.
    fn repair(&self) {
        self.cluster.tell_all();
        for at in 0..3 {
            self.cluster.repair(at, self.id);
        }
    }

    /// Runs a pass on the first node. Returns the number of purged keys and the bytes read.
    fn pass(&self) -> (u64, u64) {
        self.pass_with(&self.cluster.stable(self.id))
    }

    fn pass_with(&self, stable: &StableClocks) -> (u64, u64) {
        let node = self.cluster.nodes[0].node();
        let (mut keys, mut len, mut after) = (0, 0, None);
        loop {
            let span = (node.streaming()).purge(node.now(), self.id, stable, after.as_ref());
            let span = span.unwrap();
            (keys, len, after) = (keys + span.keys, len + span.len, span.up_to);
            if after.is_none() {
                return (keys, len);
            }
        }
    }

    #[track_caller]
    fn assert_short_pass(&self, purged: u64) {
        let (keys, len) = self.pass();
        assert!(keys == purged && len < 1000, "{keys} keys, {len} bytes");
    }

    /// Counts the records on the first node that have a dead version.
    fn dead_records(&self) -> usize {
        let node = self.cluster.nodes[0].node();
        let data = node.engine().keyspace("data").unwrap();
        let is_dead = |(key, record): &(Vec<u8>, Vec<u8>)| {
            if !Object::is_stored(record) {
                let has_expired = data.get(key).unwrap().is_none();
                return has_expired || RecordHead::decode(record).unwrap().is_tombstone();
            }
            let object = Object::decode(&record.clone().into(), None).unwrap();
            object.siblings().iter().any(|one| one.is_dead(node.now()))
        };
        self.cluster.content(0).into_iter().filter(is_dead).count()
    }
}

#[test]
fn delete_and_restart_cause_no_full_pass() {
    let mut partition = Partition::filled(ConflictPolicy::default());
    partition.delete(10);
    partition.wait(DAY);
    partition.assert_short_pass(1);

    // Two keys exceed a hundredth, so the pass is due at once.
    partition.delete(11);
    partition.delete(12);
    partition.cluster.nodes[0].restart();
    partition.repair();
    partition.assert_short_pass(2);

    partition.delete(13);
    partition.cluster.crash(0, CrashMode::LoseAll);
    partition.repair();
    partition.wait(DAY);
    partition.assert_short_pass(1);
}

#[test]
fn purge_2_tombstone_that_must_stay_is_read_again_without_the_older_records() {
    let partition = Partition::filled(ConflictPolicy::default());
    let before = partition.cluster.stable(partition.id);
    partition.delete(10);
    partition.flush();
    partition.wait(DAY);
    assert_eq!(partition.pass_with(&before).0, 0);
    partition.wait(DAY);
    partition.assert_short_pass(1);
}

#[test]
fn purge_2_unchanged_key_or_sibling_is_purged_once_it_has_expired() {
    for conflicts in [ConflictPolicy::default(), ConflictPolicy::Siblings] {
        let mut partition = Partition::filled(conflicts);
        let ttl = Some(i64::try_from(DAY).unwrap() + 100);
        for key in 0..3 {
            partition.put(key, "expiring", ttl);
        }
        partition.put(0, "replaces it, or is its sibling", None);
        partition.flush();
        partition.wait(DAY);
        partition.assert_short_pass(0);
        partition.cluster.nodes[0].restart();
        partition.repair();
        partition.wait(200);
        partition.assert_short_pass(2 + u64::from(conflicts == ConflictPolicy::Siblings));
    }
}

#[test]
fn offline_repair_causes_a_full_pass() {
    let mut partition = Partition::filled(ConflictPolicy::default());
    partition.delete(10);
    let stable = partition.cluster.stable(partition.id);
    let node = &mut partition.cluster.nodes[0];
    node.stop();
    assert!(node.disk.remove(node.config.engine.path.join("CURRENT")));
    ringwood_lsm::repair(&node.config.engine).unwrap();
    node.start();
    partition.cluster.tell_all();
    partition.wait(DAY);
    let (_, len) = partition.pass_with(&stable);
    assert!(len > FILLED_LEN - 8000, "{len} bytes");
}

#[test]
#[ignore = "slow"]
fn purge_2_no_dead_version_outlasts_a_pass() {
    for seed in 0..40 {
        let random = SeededRandom::new(seed);
        let has_siblings = seed % 2 == 1;
        let partition = Partition::new(match has_siblings {
            true => ConflictPolicy::Siblings,
            false => ConflictPolicy::default(),
        });
        let data = partition.cluster.nodes[0].node().engine().keyspace("data");
        let data = data.unwrap();
        let mut older = partition.cluster.stable(partition.id);
        for step in 0..80 {
            let key = random.index(20);
            match random.below(10) {
                0 => partition.put(key, "lasting", None),
                1 | 2 => partition.put(key, "expiring", Some(*random.pick(&[15, 45, 95]))),
                3 if !has_siblings => partition.delete(key),
                4 => partition.flush(),
                5 => data.compact().unwrap(),
                6 => partition.wait(10),
                7 => drop(partition.pass_with(&older)),
                8 => {
                    older = partition.cluster.stable(partition.id);
                    partition.pass();
                    assert_eq!(partition.dead_records(), 0, "seed {seed}, step {step}");
                }
                _ => partition.wait(20),
            }
        }
    }
}
