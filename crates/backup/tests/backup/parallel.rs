//! Backups whose tasks share the cut of a strong namespace.
//!
//! A seeded schedule interleaves the tasks with transactions, lost snapshots, lost reports and new job
//! leaders. Each transaction gives all keys one value, so a mix of two cuts shows in the restore.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ringwood_backup::{
    Dispatcher, Error, Manifest, Origin, Plan, Progress, Replicas, Report, RequestError, Result,
    Share, catalog, namespaces_to_share, take_shared_cut, upload_partition,
};
use ringwood_node::{Execution, Mode, Namespace, Node, NodeError, Policy, Reply};
use ringwood_protocol::Time;
use ringwood_strong::client::{Request, Response};
use ringwood_strong::model::Operation;
use ringwood_types::{NodeId, PartitionId};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::strong::{records, transact};
use crate::support::{Memory, Single, run};

const KEYS: usize = 100;
const SHARDS: u16 = 4;
const SEEDS: u64 = 12;

/// The node as one task sees it.
struct Worker<'a>(&'a Single, Share);

impl Replicas for Worker<'_> {
    fn node(&self) -> &Node {
        &self.0.node
    }

    fn share(&self) -> &Share {
        &self.1
    }

    async fn complete(&self, step: Execution) -> Result<Reply, RequestError> {
        self.0.complete(step).await
    }

    async fn strong(
        &self,
        namespace: &Arc<Namespace>,
        request: Request,
    ) -> Result<Response, NodeError> {
        self.0.strong(namespace, request).await
    }

    async fn pace(&self, _: u64) -> Result<()> {
        Ok(())
    }

    async fn sleep(&self, _: Duration) {}
}

fn source() -> Single {
    let node = Single::new(SHARDS.into());
    let policy = Policy {
        mode: Mode::Strong,
        shards: Some(SHARDS.into()),
        ..Policy::default()
    };
    node.node.namespace_admin().create("s", policy).unwrap();
    write_all(&node, 0);
    node
}

fn write_all(node: &Single, value: u64) {
    let put = |key: usize| Operation::put(key.to_string().into(), value.to_string().into());
    transact(node, (0..KEYS).map(put));
}

fn upload(store: &Memory, worker: &Worker<'_>, plan: &Plan, partition: PartitionId) -> Report {
    match run(upload_partition(store, worker, plan, partition)) {
        Err(Error::CutLost { namespace, name }) => Report::CutLost {
            namespace,
            cause: name,
        },
        result => Report::Done {
            tally: result.unwrap(),
        },
    }
}

/// Takes a backup whose first `faulty_steps` steps may be faults.
fn back_up(node: &Single, store: &Memory, seed: u64, faulty_steps: u64) -> Result<Manifest> {
    let plan = run(node.begin(store))?;
    let lead = |stored: &Progress, now| {
        let mut dispatcher = Dispatcher::new(stored.clone(), now);
        dispatcher.share_cuts(namespaces_to_share(&node.node));
        dispatcher
    };
    let mut stored = Progress::new(plan.partitions);
    let (mut dispatcher, mut reports) = (lead(&stored, Time::ZERO), Vec::new());
    for step in 1_u64.. {
        let now = Time::ZERO.after(Duration::from_secs(step));
        if let Some(outcome) = dispatcher.outcome(now) {
            outcome.unwrap();
            stored = dispatcher.progress(now);
            break;
        }
        if let Some(namespace) = dispatcher.wanted_cut() {
            dispatcher.on_cut(now, namespace, run(take_shared_cut(node, namespace)));
            stored = dispatcher.progress(now);
        }
        let choices = if step <= faulty_steps { 12 } else { 7 };
        match xxh3_64_with_seed(&step.to_le_bytes(), seed) % choices {
            0..4 => {
                let worker = NodeId::new(1 + step % 3);
                reports.extend(dispatcher.assign(now, worker, |_| true).map(|partition| {
                    let worker = Worker(node, stored.share(partition));
                    (partition, upload(store, &worker, &plan, partition))
                }));
            }
            choice @ 4..8 => match reports.pop() {
                Some((partition, _)) if choice == 7 => {
                    dispatcher.on_silence(now, partition, "silent".into())
                }
                Some((partition, report)) => assert!(!dispatcher.on_report(now, partition, report)),
                None => stored = dispatcher.progress(now),
            },
            8 => (dispatcher, reports) = (lead(&stored, now), Vec::new()),
            9 => write_all(node, step),
            _ => {
                node.shards.lock().unwrap().restart();
                write_all(node, step);
            }
        }
    }
    let (origin, all) = (Origin::default(), node.node.namespace_admin().all());
    run(catalog::commit_with_origin(
        store,
        &plan.id,
        origin,
        &stored.cuts,
        &all,
        None,
        0,
    ))
}

fn restores_one_cut(store: &Memory, manifest: &Manifest) -> bool {
    let copy = Single::new(SHARDS.into());
    copy.verify(store, &manifest.id).unwrap();
    copy.restore(store, &manifest.id).unwrap();
    let records = records(&copy);
    let values = BTreeSet::from_iter(records.values().map(|one| &one.value));
    let stored_keys: u64 = manifest.namespaces.iter().map(|one| one.keys).sum();
    (records.len(), stored_keys, values.len()) == (KEYS, KEYS as u64, 1)
}

fn survives_faults(seed: u64) -> bool {
    let store = Memory::default();
    back_up(&source(), &store, seed, 30).is_ok_and(|manifest| restores_one_cut(&store, &manifest))
}

#[test]
#[ignore = "slow"]
fn backup_4_tasks_store_one_cut_despite_faults() {
    for seed in 0..SEEDS {
        assert!(survives_faults(seed), "seed {seed}");
    }
}

#[test]
fn shards_spread_over_partitions_and_stay_incremental_after_a_backup_by_one_task() {
    let (node, store) = (source(), Memory::default());
    let segments = |manifest: Manifest| {
        assert!(restores_one_cut(&store, &manifest));
        let folder = format!("data/{}/", manifest.id);
        store
            .objects()
            .keys()
            .filter(|name| name.starts_with(&folder))
            .count()
    };
    assert_eq!(segments(run(node.back_up(&store)).unwrap()), 1);
    write_all(&node, 1);
    assert_eq!(
        segments(back_up(&node, &store, 0, 0).unwrap()),
        usize::from(SHARDS)
    );
    // The partition that held all keys is now mostly obsolete, so it is compacted once.
    for expected in [1, 0] {
        assert_eq!(segments(back_up(&node, &store, 0, 0).unwrap()), expected);
    }
}

#[cfg(feature = "plant")]
#[test]
#[ignore = "slow"]
fn injected_bugs_of_shared_cuts_are_found() {
    use ringwood_backup::plant::{InjectedBug, inject};

    for bug in [InjectedBug::CutsMixed, InjectedBug::OutdatedTaskCounts] {
        inject(Some(bug));
        let is_found = !(0..10 * SEEDS).all(survives_faults);
        inject(None);
        assert!(is_found, "{bug:?}");
    }
}
