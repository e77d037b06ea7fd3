//! Incremental backups that read only the changes: what they read, when they scan, and the slow comparison.

mod scans;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use ringwood_backup::{
    BackupId, Fetched, Manifest, Replicas, RequestError, Result, ScanReason, Store, StoreError,
    catalog, upload_partition,
};
use ringwood_env::SeededRandom;
use ringwood_node::changes::ChangeHold;
use ringwood_node::{Execution, Mode, Namespace, Node, NodeError, Policy, Put, Reply, Ttl};
use ringwood_strong::client::{Request, Response};
use ringwood_strong::model::{KeyRange, Operation};

use crate::collections::{node_with_policy, redis, try_redis};
use crate::format::fixture;
use crate::strong::{records, transact};
use crate::support::{Memory, Single, restored, run};

const DAY: u64 = 24 * 60 * 60 * 1000;

/// One backup, with the work that it has caused.
struct Metered<'a> {
    node: &'a Single,
    store: &'a Memory,
    /// The bytes of keys and values that were read from the node.
    read: AtomicU64,
    /// The bytes of segments that were downloaded, apart from checks of their presence.
    downloaded: AtomicU64,
    cuts: AtomicU64,
}

impl Replicas for Metered<'_> {
    fn node(&self) -> &Node {
        &self.node.node
    }

    async fn complete(&self, step: Execution) -> Result<Reply, RequestError> {
        self.node.complete(step).await
    }

    async fn strong(
        &self,
        namespace: &Arc<Namespace>,
        request: Request,
    ) -> Result<Response, NodeError> {
        let is_cut = matches!(request, Request::Scan(_));
        self.cuts.fetch_add(is_cut.into(), Relaxed);
        self.node.strong(namespace, request).await
    }

    async fn pace(&self, bytes: u64) -> Result<()> {
        self.read.fetch_add(bytes, Relaxed);
        Ok(())
    }

    async fn sleep(&self, _: Duration) {}
}

impl Store for Metered<'_> {
    async fn put(&self, name: &str, content: Bytes) -> Result<(), StoreError> {
        self.store.put(name, content).await
    }

    async fn get(&self, name: &str, len: Option<u64>) -> Result<Fetched, StoreError> {
        let fetched = self.store.get(name, len).await?;
        if name.starts_with("data/") && len != Some(1) {
            (self.downloaded).fetch_add(fetched.content.len() as u64, Relaxed);
        }
        Ok(fetched)
    }

    async fn list(&self, folder: &str) -> Result<Vec<String>, StoreError> {
        self.store.list(folder).await
    }

    async fn delete(&self, name: &str) -> Result<(), StoreError> {
        self.store.delete(name).await
    }
}

struct Taken {
    manifest: Manifest,
    read: u64,
    downloaded: u64,
    cuts: u64,
}

impl Taken {
    fn scans(&self) -> Vec<ScanReason> {
        self.manifest.reading.scans.values().copied().collect()
    }

    /// Returns the keys of a namespace, and whether that number is an estimate.
    fn keys(&self, name: &str) -> (u64, bool) {
        let mut all = self.manifest.namespaces.iter();
        let entry = all.find(|one| one.name == name).unwrap();
        (entry.keys, entry.is_estimate)
    }
}

/// Takes and verifies a backup that starts `days` from now.
fn back_up_after(node: &Single, store: &Memory, days: u64) -> Taken {
    let metered = Metered {
        node,
        store,
        read: AtomicU64::new(0),
        downloaded: AtomicU64::new(0),
        cuts: AtomicU64::new(0),
    };
    let earlier = run(catalog::ids(store)).unwrap().len() as u64;
    let now = node.node.now() + days * DAY + earlier * 1000;
    let ring = node.node.identity().ring;
    let plan = run(catalog::begin(
        store,
        BackupId::new(now, 0),
        ring,
        now,
        false,
    ))
    .unwrap();
    for partition in ring.partitions().iter() {
        run(upload_partition(&metered, &metered, &plan, partition)).unwrap();
    }
    let all = node.node.namespace_admin().all();
    let manifest = run(catalog::commit(store, &plan.id, &all, None, now)).unwrap();
    node.verify(store, &plan.id).unwrap();
    Taken {
        manifest,
        read: metered.read.into_inner(),
        downloaded: metered.downloaded.into_inner(),
        cuts: metered.cuts.into_inner(),
    }
}

fn back_up(node: &Single, store: &Memory) -> Taken {
    back_up_after(node, store, 0)
}

fn hold_deletes(node: &Single) {
    let (since, until) = (node.node.now() - DAY, node.node.now() + DAY);
    node.node.hold_changes(Some(ChangeHold { since, until }));
}

fn eventual_node(keys: u32) -> Single {
    let node = Single::new(2);
    hold_deletes(&node);
    (0..keys).for_each(|key| node.put("default", key.to_string(), [1; 100]));
    node
}

fn strong_node(history_seconds: u64) -> Single {
    let node = Single::new(2);
    let policy = Policy {
        mode: Mode::Strong,
        shards: Some(2),
        history_seconds: Some(history_seconds),
        ..Policy::default()
    };
    node.node.namespace_admin().create("s", policy).unwrap();
    put_strong(&node, 0..1000, 1);
    node
}

fn put_strong(node: &Single, keys: std::ops::Range<u32>, byte: u8) {
    let put = |key: u32| Operation::put(format!("{key:04}").into(), vec![byte; 100].into());
    transact(node, keys.map(put));
}

fn restores_strong(node: &Single, store: &Memory, taken: &Taken) -> bool {
    let copy = Single::new(2);
    copy.restore(store, &taken.manifest.id).unwrap();
    let values = |node| Vec::from_iter(records(node).into_iter().map(|one| (one.0, one.1.value)));
    values(&copy) == values(node)
}

#[test]
fn eventual_backup_reads_only_the_changed_keys_and_nothing_of_its_base() {
    let (node, store) = (eventual_node(1000), Memory::default());
    node.fill();
    let full = back_up(&node, &store);
    assert!(full.read > 100_000 && full.scans().is_empty());
    assert_eq!(full.keys("default"), (1002, false));
    node.put("default", "7", [2; 100]);
    node.delete("default", "8");
    node.put("default", "new", "");
    node.put("carts", "ada", "jam");
    node.put("counters", "zero", "1");
    node.delete("sets", "tags\0red");
    let next = back_up(&node, &store);
    assert_eq!((next.scans(), next.downloaded), (vec![], 0));
    assert!(next.read < 300, "{}", next.read);
    assert_eq!(restored(&store, &next.manifest.id), node.contents());
    let (keys, is_estimate) = next.keys("default");
    assert!(is_estimate && keys.abs_diff(1002) < 50, "{keys}");
    assert_eq!(next.keys("sets"), (1, false));
    let idle = back_up(&node, &store);
    assert_eq!((idle.read, idle.downloaded), (0, 0));
}

#[test]
fn eventual_backup_has_the_changes_of_ttls() {
    let (node, store) = (eventual_node(1), Memory::default());
    node.fill();
    back_up(&node, &store);
    let before = node.contents();
    for (namespace, key) in [("default", "0"), ("carts", "ada")] {
        node.execute(ringwood_node::Request::Expire {
            namespace: node.node.namespace(namespace).unwrap(),
            key: key.into(),
            ttl: Ttl::Until(node.node.now() + DAY),
        });
    }
    assert_ne!(node.contents(), before);
    let next = back_up(&node, &store);
    assert_eq!(next.scans(), []);
    assert_eq!(restored(&store, &next.manifest.id), node.contents());
}

/// A node that overwrites a key whenever a backup has read a page.
struct Busy<'a>(&'a Single);

impl Replicas for Busy<'_> {
    fn node(&self) -> &Node {
        &self.0.node
    }

    async fn complete(&self, step: Execution) -> Result<Reply, RequestError> {
        self.0.complete(step).await
    }

    async fn pace(&self, bytes: u64) -> Result<()> {
        if bytes > 0 {
            self.0.put("default", "key", "during the scan");
        }
        Ok(())
    }

    async fn sleep(&self, _: Duration) {}
}

fn write_during_a_scan_is_in_the_next_backup() -> bool {
    let (node, store) = (Single::new(1), Memory::default());
    node.put("default", "key", "before");
    let plan = run(node.begin(&store)).unwrap();
    let partition = ringwood_types::PartitionId::new(0);
    run(upload_partition(&store, &Busy(&node), &plan, partition)).unwrap();
    let all = node.node.namespace_admin().all();
    run(catalog::commit(&store, &plan.id, &all, None, 0)).unwrap();
    restored(&store, &run(node.back_up(&store)).unwrap().id) == node.contents()
}

#[test]
fn incremental_1_position_precedes_the_scan() {
    assert!(write_during_a_scan_is_in_the_next_backup());
    #[cfg(feature = "plant")]
    {
        use ringwood_backup::plant::{InjectedBug, inject};

        inject(Some(InjectedBug::PositionAfterScan));
        assert!(!write_during_a_scan_is_in_the_next_backup());
    }
}

#[test]
fn purged_deletes_cause_a_scan_and_held_ones_do_not() {
    for (is_held, scans) in [(true, vec![]), (false, vec![ScanReason::ChangesGone])] {
        let (node, store) = (eventual_node(20), Memory::default());
        if !is_held {
            node.node.hold_changes(None);
        }
        back_up(&node, &store);
        node.delete("default", "8");
        let engine = node.node.engine();
        for name in engine.keyspaces() {
            engine.keyspace(&name).unwrap().compact().unwrap();
        }
        let next = back_up(&node, &store);
        assert_eq!(next.scans(), scans);
        assert_eq!(restored(&store, &next.manifest.id), node.contents());
    }
}

#[test]
fn backup_of_an_earlier_format_is_scanned_once() {
    let node = eventual_node(20);
    let store = Memory::default();
    back_up(&node, &store);
    // Another cluster has written the fixture, so only its part indexes can be used.
    let old = fixture(1, &store);
    let (_, base) = run(catalog::find(&old, None)).unwrap();
    let mut plan = run(node.begin(&old)).unwrap();
    (plan.base, plan.base_parts) = (Some(base.id), base.parts);
    let first = run(node.finish(&old, &plan)).unwrap();
    assert!((first.reading.scans.values()).eq([&ScanReason::NoPosition]));
    node.put("default", "7", "changed");
    let next = back_up(&node, &old);
    assert_eq!(next.scans(), []);
    assert_eq!(restored(&old, &next.manifest.id), node.contents());
}

#[test]
fn keys_that_have_mostly_expired_leave_the_backup_and_are_not_reported_as_missed() {
    let (node, store) = (eventual_node(2), Memory::default());
    let expires_at = node.node.now() + 300;
    for key in 100..140 {
        let put = Put {
            key: key.to_string().into(),
            ttl: Ttl::Until(expires_at),
            ..Put::default()
        };
        node.put_with("default", put);
    }
    back_up(&node, &store);
    while node.node.now() <= expires_at {
        std::thread::sleep(Duration::from_millis(20));
    }
    let next = back_up_after(&node, &store, 1);
    assert!(next.manifest.reading.is_empty());
    assert_eq!(next.keys("default"), (2, false));
}

#[test]
fn strong_backup_reads_only_the_changed_keys_also_without_history_and_after_a_restart() {
    for history_seconds in [0, 300] {
        let (node, store) = (strong_node(history_seconds), Memory::default());
        assert_eq!(back_up(&node, &store).keys("s"), (1000, false));
        put_strong(&node, 995..1005, 2);
        node.shards.lock().unwrap().wait(Duration::from_secs(400));
        node.shards.lock().unwrap().restart();
        let range = KeyRange::prefix("001".into());
        transact(&node, [Operation::DeleteRange { range }]);
        let next = back_up(&node, &store);
        assert_eq!((next.scans(), next.downloaded), (vec![], 0));
        assert!(next.read < 1500, "{}", next.read);
        assert_eq!(next.keys("s"), (995, true));
        let idle = back_up(&node, &store);
        assert_eq!((idle.cuts, idle.read, idle.downloaded), (0, 0, 0));
        assert!(restores_strong(&node, &store, &idle));
    }
}

#[test]
fn shard_that_has_issued_the_revision_of_the_base_in_another_history_is_scanned() {
    let (node, store) = (strong_node(300), Memory::default());
    let twin = strong_node(300);
    put_strong(&node, 0..1000, 2);
    put_strong(&twin, 0..1000, 3);
    // The twin stands for an older copy of the disk, which has then received other writes.
    let base = back_up(&twin, &store).manifest;
    back_up_after(&node, &Memory::default(), 1);
    let mut plan = run(node.begin(&store)).unwrap();
    (plan.base, plan.base_parts) = (Some(base.id), base.parts);
    let manifest = run(node.finish(&store, &plan)).unwrap();
    assert!((manifest.reading.scans.values()).eq([&ScanReason::OtherHistory]));
    let copy = Single::new(2);
    copy.restore(&store, &manifest.id).unwrap();
    assert!(records(&copy).values().all(|one| one.value[0] == 2));
}

fn database() -> Single {
    node_with_policy(Policy {
        shards: Some(1),
        ..Policy::default()
    })
}

fn fields(first: usize, count: usize) -> String {
    let field = |number| format!("f{number} {}", "v".repeat(50));
    Vec::from_iter((first..first + count).map(field)).join(" ")
}

fn assert_same(node: &Single, store: &Memory, taken: &Taken, reads: &[&str]) {
    let copy = Single::new(2);
    copy.restore(store, &taken.manifest.id).unwrap();
    for read in reads {
        assert!(try_redis(&copy, read) == try_redis(node, read), "{read}");
    }
}

#[test]
fn only_the_changed_rows_of_a_collection_are_read() {
    let (node, store) = (database(), Memory::default());
    redis(&node, &format!("HSET hash {}", fields(0, 2000)));
    redis(&node, "SETRANGE long 2000000 end");
    (1..10).for_each(|chunk| drop(redis(&node, &format!("SETRANGE long {chunk}4000 x"))));
    let full = back_up(&node, &store);
    for command in ["HSET hash f7 new", "HDEL hash f8", "SETRANGE long 5 y"] {
        redis(&node, command);
    }
    let next = back_up(&node, &store);
    assert_eq!((next.scans(), next.downloaded), (vec![], 0));
    assert!(next.read * 10 < full.read, "{} {}", next.read, full.read);
    assert_same(
        &node,
        &store,
        &next,
        &["HGETALL hash", "GETRANGE long 0 -1"],
    );
}

#[test]
fn collection_that_takes_the_place_of_another_brings_all_its_rows() {
    let (node, store) = (database(), Memory::default());
    let keys = ["a", "b", "c"];
    for (number, key) in keys.iter().enumerate() {
        redis(
            &node,
            &format!("HSET {key} {}", fields(number * 50, 200 - number * 60)),
        );
    }
    redis(&node, "SETBIT growing 800000 1");
    back_up(&node, &store);
    for command in ["RENAME b a", "RENAME c d", "SETRANGE growing 2000000 end"] {
        redis(&node, command);
    }
    let next = back_up(&node, &store);
    assert_eq!((next.scans(), next.downloaded), (vec![], 0));
    let reads = ["HGETALL a", "EXISTS b", "HGETALL d", "BITCOUNT growing"];
    assert_same(&node, &store, &next, &reads);
    // A scan finds no row that the layers should have dropped.
    assert!(back_up_after(&node, &store, 40).manifest.reading.is_empty());
}

#[test]
#[ignore = "slow"]
fn random_commands_restore_from_every_backup_and_leave_the_comparison_nothing() {
    let (node, store, random) = (database(), Memory::default(), SeededRandom::new(7));
    let keys = ["a", "b", "c"];
    let reads = keys.map(|key| {
        ["HGETALL", "LRANGE", "GET", "PEXPIRETIME"].map(|read| match read {
            "LRANGE" => format!("LRANGE {key} 0 -1"),
            read => format!("{read} {key}"),
        })
    });
    let reads = Vec::from_iter(reads.iter().flatten().map(String::as_str));
    for round in 0..30 {
        for _ in 0..random.index(6) {
            let (key, other) = (random.pick(&keys), random.pick(&keys));
            let some = fields(random.index(200), 1 + random.index(80));
            let command = match random.index(11) {
                0..3 => format!("HSET {key} {some}"),
                3 => format!("HDEL {key} {some}"),
                4 => format!("RPUSH {key} {some}"),
                5 => format!("LPOP {key} 40"),
                6 => format!("RENAME {key} {other}"),
                7 => format!("COPY {key} {other} REPLACE"),
                8 => format!("SETRANGE {key} {} x", random.index(90_000)),
                9 => format!("PEXPIREAT {key} {}", 4_000_000_000_000_u64 + round),
                _ => format!("DEL {key}"),
            };
            try_redis(&node, &command);
        }
        let taken = back_up_after(&node, &store, round / 5 * 40);
        assert!(taken.manifest.reading.is_empty(), "{round}");
        assert_same(&node, &store, &taken, &reads);
    }
}

#[test]
fn comparison_is_due_only_after_half_of_its_cycle() {
    let (node, store) = (eventual_node(200), Memory::default());
    let full = back_up(&node, &store);
    assert_eq!(back_up_after(&node, &store, 14).read, 0);
    let compared = back_up_after(&node, &store, 30);
    assert!(compared.read == full.read && compared.manifest.reading.is_empty());
    assert_eq!(back_up_after(&node, &store, 31).read, 0);
}

#[cfg(feature = "plant")]
fn back_up_with_missed_changes(node: &Single, store: &Memory) -> Taken {
    use ringwood_backup::plant::{InjectedBug, inject};

    inject(Some(InjectedBug::ChangeMissed));
    let taken = back_up(node, store);
    inject(None);
    taken
}

#[cfg(feature = "plant")]
#[test]
fn comparison_reports_and_heals_missed_changes_of_an_eventual_namespace() {
    let (node, store) = (eventual_node(100), Memory::default());
    back_up(&node, &store);
    (0..20).for_each(|key| node.delete("default", key.to_string()));
    (90..110).for_each(|key| node.put("default", key.to_string(), "new"));
    let wrong = restored(
        &store,
        &back_up_with_missed_changes(&node, &store).manifest.id,
    );
    let live = node.contents();
    let keys = std::collections::BTreeSet::from_iter(wrong.keys().chain(live.keys()));
    let missed = keys.iter().filter(|key| wrong.get(key) != live.get(key));
    let missed = missed.count() as u64;
    assert!(missed > 5);
    // These keys differ from the base too, but their changes are known.
    (40..60).for_each(|key| node.put("default", key.to_string(), "later"));
    let healed = back_up_after(&node, &store, 40);
    assert_eq!(healed.manifest.reading.missed_keys, missed);
    assert_eq!(restored(&store, &healed.manifest.id), node.contents());
    assert!(back_up_after(&node, &store, 80).manifest.reading.is_empty());
}

#[cfg(feature = "plant")]
#[test]
fn comparison_reports_and_heals_missed_changes_of_a_shard() {
    let (node, store) = (strong_node(300), Memory::default());
    back_up(&node, &store);
    put_strong(&node, 990..1010, 2);
    let range = KeyRange::prefix("001".into());
    transact(&node, [Operation::DeleteRange { range }]);
    let wrong = back_up_with_missed_changes(&node, &store);
    assert!(!restores_strong(&node, &store, &wrong));
    put_strong(&node, 100..200, 3);
    let healed = back_up_after(&node, &store, 40);
    assert!((5..30).contains(&healed.manifest.reading.missed_keys));
    assert!(restores_strong(&node, &store, &healed));
    assert!(back_up_after(&node, &store, 80).manifest.reading.is_empty());
}

#[cfg(feature = "plant")]
#[test]
fn comparison_heals_missed_rows_of_a_collection_that_has_changed_again() {
    let (node, store) = (database(), Memory::default());
    let keys = ["a", "b", "c", "d", "e", "f"];
    let for_all = |fields: &str| keys.map(|key| redis(&node, &format!("HSET {key} {fields}")));
    for_all(&fields(0, 300));
    back_up(&node, &store);
    for_all("f1 x f50 x f100 x f150 x");
    back_up_with_missed_changes(&node, &store);
    for_all("f2 y");
    let healed = back_up_after(&node, &store, 40);
    assert!(healed.manifest.reading.missed_keys > 0);
    let reads = keys.map(|key| format!("HGETALL {key}"));
    assert_same(
        &node,
        &store,
        &healed,
        &reads.each_ref().map(String::as_str),
    );
}

#[test]
fn backup_from_a_clock_that_was_far_ahead_is_no_base() {
    let (node, store) = (Single::new(1), Memory::default());
    let ring = node.node.identity().ring;
    back_up_after(&node, &store, 365);
    for (days, has_base) in [(366, true), (0, false)] {
        let now = node.node.now() + days * DAY;
        let begin = catalog::begin(&store, BackupId::new(now, 0), ring, now, false);
        assert_eq!(run(begin).unwrap().base.is_some(), has_base);
    }
}
