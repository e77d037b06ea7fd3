//! Backups of strong namespaces: their snapshot, their incremental layers and their generations.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use ringwood_backup::{
    CollectionPins, CutCursor, CutPage, Result, Source, catalog, upload_partition,
};
use ringwood_node::large::Manifest;
use ringwood_node::{Mode, Namespace, Page, Policy};
use ringwood_strong::client::{Request, Response};
use ringwood_strong::model::{Expiry, Item, Operation, Put, Record, RowPage, Transaction};
use ringwood_types::PartitionId;

use crate::support::{Memory, Single, run};

/// More keys than one page of a backup has.
const KEYS: usize = 1100;

fn node_with_namespace() -> Single {
    node_with_shards(2)
}

fn node_with_shards(shards: u32) -> Single {
    let node = Single::new(2);
    let policy = Policy {
        mode: Mode::Strong,
        shards: Some(shards),
        ..Policy::default()
    };
    node.node.namespace_admin().create("s", policy).unwrap();
    node
}

pub(crate) fn transact(node: &Single, operations: impl IntoIterator<Item = Operation>) {
    let request = Request::Transact(Transaction {
        then: Vec::from_iter(operations),
        ..Transaction::default()
    });
    let namespace = node.node.namespace("s").unwrap();
    let response = node.shards.lock().unwrap().call(&namespace, request);
    assert!(matches!(response, Ok(Response::Verdict(_))), "{response:?}");
}

fn put(key: impl ToString, value: &'static str) -> Operation {
    Operation::put(key.to_string().into(), value.into())
}

pub(crate) fn records(node: &Single) -> BTreeMap<Bytes, Record> {
    let namespace = node.node.namespace("s").unwrap();
    let (mut records, mut cursor) = (BTreeMap::new(), None);
    loop {
        let page = run(node.read_cut(&namespace, cursor)).unwrap();
        records.extend(page.items.into_iter().map(|item| (item.key, item.record)));
        cursor = page.cursor;
        if cursor.is_none() {
            return records;
        }
    }
}

#[test]
fn incremental_backup_keeps_deletes_content_types_and_expiry_times() {
    let (source, store) = (node_with_namespace(), Memory::default());
    transact(
        &source,
        ["same", "changed", "deleted"].map(|key| put(key, "old")),
    );
    run(source.back_up(&store)).unwrap();
    let time = 4_000_000_000_000;
    let page = Put {
        key: "changed".into(),
        value: "<p>".into(),
        content_type: Some("text/html".to_owned()),
        expiry: Expiry::At { time },
        lease: None,
    };
    let key = "deleted".into();
    transact(
        &source,
        [Operation::Put { put: page }, Operation::Delete { key }],
    );
    let manifest = run(source.back_up(&store)).unwrap();
    source.verify(&store, &manifest.id).unwrap();

    let copy = Single::new(8);
    copy.restore(&store, &manifest.id).unwrap();
    let stored = |one: Record| (one.value, one.content_type, one.expires_at);
    let restored = Vec::from_iter(records(&copy).into_values().map(stored));
    let changed = ("<p>".into(), Some("text/html".to_owned()), Some(time));
    assert_eq!(restored, [changed, ("old".into(), None, None)]);
}

#[test]
#[ignore = "slow"]
fn large_shard_is_ingested_if_the_restore_has_it_alone_and_empty() {
    let (source, store) = (node_with_shards(1), Memory::default());
    for (has_expiry, keys) in [(false, 0..50), (true, 20..22)] {
        for key in keys {
            let put = Put {
                key: key.to_string().into(),
                value: vec![key; 100_000].into(),
                content_type: (key % 2 == 0).then(|| "image/png".to_owned()),
                expiry: if has_expiry {
                    Expiry::At {
                        time: 4_000_000_000_000,
                    }
                } else {
                    Expiry::Never
                },
                lease: None,
            };
            transact(&source, [Operation::Put { put }]);
        }
        let manifest = run(source.back_up(&store)).unwrap();
        for (shards, has_key) in [(1, false), (1, true), (2, false)] {
            let copy = node_with_shards(shards);
            if has_key {
                transact(&copy, [put(7, "client")]);
            }
            copy.restore(&store, &manifest.id).unwrap();
            let stored =
                |(key, one): (Bytes, Record)| (key, one.value, one.content_type, one.expires_at);
            let restored = records(&copy);
            assert!(has_key || restored.values().all(|one| one.version == 1));
            assert!(
                restored
                    .into_iter()
                    .map(stored)
                    .eq(records(&source).into_iter().map(stored))
            );
            // With two shards, the hash seed decides whether a load begins.
            let ingested = copy.node.engine().statistics().ingested_bytes;
            assert!(shards == 2 || (ingested == 0) == has_key);
        }
    }
}

/// A source that overwrites all keys after the first page, and may then lose its snapshot.
struct Disturbed {
    node: Single,
    loses_snapshot: bool,
    is_done: AtomicBool,
}

impl Source for Disturbed {
    type CutCursor = CutCursor;
    type Cut = CollectionPins;

    fn namespaces(&self) -> Vec<Arc<Namespace>> {
        self.node.namespaces()
    }

    async fn read(
        &self,
        namespace: &Arc<Namespace>,
        partition: PartitionId,
        cursor: Option<String>,
    ) -> Result<Page> {
        self.node.read(namespace, partition, cursor).await
    }

    async fn read_cut(
        &self,
        namespace: &Arc<Namespace>,
        cursor: Option<CutCursor>,
    ) -> Result<CutPage> {
        if cursor.is_some() && !self.is_done.swap(true, Relaxed) {
            transact(&self.node, (0..KEYS).map(|key| put(key, "new")));
            if self.loses_snapshot {
                self.node.shards.lock().unwrap().restart();
            }
        }
        self.node.read_cut(namespace, cursor).await
    }

    async fn read_rows(
        &self,
        namespace: &Arc<Namespace>,
        cut: &CollectionPins,
        item: &Item,
        after: Option<Bytes>,
    ) -> Result<RowPage> {
        self.node.read_rows(namespace, cut, item, after).await
    }

    async fn read_chunk(
        &self,
        namespace: &Namespace,
        key: &[u8],
        manifest: &Manifest,
        index: u32,
    ) -> Result<Option<Bytes>> {
        self.node.read_chunk(namespace, key, manifest, index).await
    }
}

#[test]
fn backup_4_all_pages_show_one_snapshot_even_if_the_first_one_is_lost() {
    for (loses_snapshot, expected) in [(false, "old"), (true, "new")] {
        let source = Disturbed {
            node: node_with_namespace(),
            loses_snapshot,
            is_done: AtomicBool::new(false),
        };
        transact(&source.node, (0..KEYS).map(|key| put(key, "old")));
        let store = Memory::default();
        let plan = run(source.node.begin(&store)).unwrap();
        for partition in [0, 1].map(PartitionId::new) {
            run(upload_partition(&store, &source, &plan, partition)).unwrap();
        }
        let namespaces = source.namespaces();
        run(catalog::commit(&store, &plan.id, &namespaces, None, 0)).unwrap();

        let copy = Single::new(2);
        copy.restore(&store, &plan.id).unwrap();
        let values = Vec::from_iter(records(&copy).into_values().map(|one| one.value));
        assert_eq!(values, [expected; KEYS]);
    }
}

/// Returns whether a key has a higher revision after a restore than it had when its node was lost.
fn restore_continues_revisions() -> bool {
    let (source, store) = (node_with_namespace(), Memory::default());
    transact(&source, [put("lock", "before")]);
    let manifest = run(source.back_up(&store)).unwrap();
    transact(&source, [put("lock", "after")]);
    let copy = Single::new(2);
    copy.restore(&store, &manifest.id).unwrap();
    let revision = |node| records(node)[&b"lock"[..]].revision;
    revision(&copy) > revision(&source)
}

#[test]
fn backup_4_restore_never_repeats_a_revision() {
    assert!(restore_continues_revisions());
}

#[cfg(feature = "plant")]
#[test]
fn injected_reuse_of_a_generation_repeats_a_revision() {
    use ringwood_strong::injected_bugs::{Plant, plant};

    plant(Some(Plant::RestoreReusesGeneration));
    let continues = restore_continues_revisions();
    plant(None);
    assert!(!continues);
}
