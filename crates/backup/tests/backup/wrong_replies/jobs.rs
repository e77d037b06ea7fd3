//! A target with backups and points, and the jobs that run on it as the leader and its workers do.
//!
//! Each job returns a description of its result, which a run with a wrong reply must equal if it succeeds.

use std::collections::BTreeMap;

use ringwood_backup::catalog::{self, Begin};
use ringwood_backup::marks::{self, Hold};
use ringwood_backup::points::{self, Chain, NewPoint, Pack};
use ringwood_backup::{
    BackupId, Cuts, Manifest, Origin, Result, Retention, Tally, prune, restore_partition,
    stored_entries, upload_partition, verify_partition, verify_survivors,
};
use ringwood_node::ConflictPolicy;
use ringwood_types::PartitionId;

use super::store::{Faulty, Verb};
use crate::large::{loaded, put_large};
use crate::points::schedule::{EVERY, Schedule, time};
use crate::support::{Memory, Single, run};

const PARTITIONS: [PartitionId; 2] = [PartitionId::new(0), PartitionId::new(1)];

pub(super) type Job = fn(&Site, &Faulty) -> Result<String>;

pub(super) struct Site {
    schedule: Schedule,
    /// The node that receives the restores.
    copy: Single,
    /// A point that is not the newest one.
    point: BackupId,
    /// The latest ordinary backup.
    pub(super) backup: BackupId,
    /// The listings that a cache could serve.
    pub(super) stale_listings: Vec<Vec<String>>,
}

impl Site {
    /// Takes two chains of points and two ordinary backups. A third backup has been removed.
    pub(super) fn new() -> Self {
        let node = Single::new(2);
        (0..20).for_each(|key| node.put("default", key.to_string(), "x"));
        put_large(&node, "default", "video", &[1; 99]);
        let mut schedule = Schedule::start(node, Memory::default());
        let removed = schedule.back_up(false).unwrap();
        schedule.change("a", "1");
        schedule.back_up(false).unwrap();
        let early = schedule.store.names("");
        let retention = Retention {
            remove: vec![removed],
            ..Retention::default()
        };
        let own = schedule.node.tag();
        run(prune(&schedule.store, &retention, &own, schedule.now)).unwrap();
        let base = schedule.rebase().unwrap();
        schedule.change("a", "2");
        let backup = schedule.back_up(false).unwrap();
        let point = schedule.change("b", "3");
        let without_newest = schedule.store.names("");
        schedule.change("a", "4");
        schedule.node.put("default", "a", "not stored yet");
        let mut with_old_marks = schedule.store.names("");
        with_old_marks.extend([&base, &backup].map(|id| format!("catalog/{id}.damaged")));
        Self {
            schedule,
            copy: Single::new(1),
            point,
            backup,
            stale_listings: vec![Vec::new(), early, without_newest, with_old_marks],
        }
    }

    pub(super) fn memory(&self) -> &Memory {
        &self.schedule.store.memory
    }

    pub(super) fn back_up(&self, store: &Faulty) -> Result<String> {
        let (node, now) = (&self.schedule.node, self.schedule.now + EVERY);
        let newest = self.schedule.newest();
        let how = Begin {
            point: Some(&newest),
            ..Begin::default()
        };
        let (id, ring) = (BackupId::new(now, 0), node.node.identity().ring);
        let plan = run(catalog::begin_with(store, id, ring, now, how))?;
        for partition in PARTITIONS {
            run(upload_partition(store, node, &plan, partition))?;
        }
        let namespaces = node.node.namespace_admin().all();
        run(catalog::commit(store, &plan.id, &namespaces, None, now))?;
        Ok(self.describe(store, &plan.id))
    }

    pub(super) fn take_point(&self, store: &Faulty) -> Result<String> {
        let (node, now) = (&self.schedule.node, self.schedule.now + EVERY);
        let newest = self.schedule.newest();
        let mut chain = run(Chain::open(store, &newest, self.schedule.timing))?;
        let health = run(chain.check(store))?;
        let head = chain.head();
        let pack = Pack::new(&head, now);
        for partition in PARTITIONS {
            run(pack.add(store, node, partition))?;
        }
        let point = NewPoint {
            cut: now,
            time: now,
            cuts: &Cuts::default(),
            namespaces: &node.node.namespace_admin().all(),
            settings: None,
            origin: Origin::default(),
        };
        run(chain.commit(store, vec![run(pack.finish(store))?], point))?;
        run(points::merge(store, node, &chain.head()))?;
        let stored = self.describe(store, chain.newest());
        Ok(format!("{health:?} {stored}"))
    }

    pub(super) fn verify(&self, store: &Faulty) -> Result<String> {
        let node = &self.schedule.node;
        let (plan, manifest) = run(catalog::find(store, None))?;
        for_each_partition(store, &manifest, |partition| {
            run(verify_partition(store, node, &manifest, partition))
        })?;
        run(points::verify(store, node, None))?;
        let mut read = store.requests();
        read.retain(|(verb, name)| *verb == Verb::Get && !name.starts_with("catalog/"));
        read.sort_by(|one, other| one.1.cmp(&other.1));
        read.dedup();
        Ok(format!("{} {read:?}", plan.id))
    }

    pub(super) fn prune_backups(&self, store: &Faulty) -> Result<String> {
        let (node, now) = (&self.schedule.node, self.schedule.now);
        let retention = Retention {
            keep: Some(1),
            ..Retention::default()
        };
        let retention = run(verify_survivors(store, node, retention, &node.tag(), now))?;
        let pruned = run(prune(store, &retention, &node.tag(), now))?;
        Ok(describe_prune(store, pruned.backups))
    }

    pub(super) fn prune_points(&self, store: &Faulty) -> Result<String> {
        let (own, now) = (self.schedule.node.tag(), self.schedule.now);
        let pruned = run(points::prune(store, &own, 0, Vec::new(), now))?;
        Ok(describe_prune(store, pruned.backups))
    }

    pub(super) fn restore_latest(&self, store: &Faulty) -> Result<String> {
        self.restore(store, None)
    }

    pub(super) fn restore_to_time(&self, store: &Faulty) -> Result<String> {
        let own = self.schedule.node.tag();
        let id = run(points::find_at(store, time(&self.point), &own, None))?;
        self.restore(store, Some(&id))
    }

    fn restore(&self, store: &Faulty, id: Option<&BackupId>) -> Result<String> {
        let (plan, manifest) = run(catalog::find(store, id))?;
        let hold = Hold {
            url: String::new(),
            id: plan.id,
            token: 1,
        };
        run(hold.place(store))?;
        let namespace = self.copy.create("copy", ConflictPolicy::default());
        let into = BTreeMap::from([(manifest.namespaces[0].id, namespace)]);
        let restored = for_each_partition(store, &manifest, |one| {
            run(restore_partition(
                store, &self.copy, &manifest, one, &into, 1,
            ))
        });
        let restored = restored.map(|()| format!("{} {:?}", hold.id, loaded(&self.copy)));
        self.copy.node.namespace_admin().remove("copy").unwrap();
        run(hold.release(store));
        restored
    }

    /// Verifies a new backup or point without faults, and returns its keys and values.
    fn describe(&self, store: &Faulty, id: &BackupId) -> String {
        let memory = &store.memory;
        self.schedule.node.verify(memory, id).unwrap();
        let (_, manifest) = run(catalog::find(memory, Some(id))).unwrap();
        let entries = run(stored_entries(memory, &manifest, manifest.namespaces[0].id));
        format!("{:?}", entries.unwrap())
    }
}

/// Runs the tasks of a phase, and marks the damage that one of them reports.
fn for_each_partition(
    store: &Faulty,
    manifest: &Manifest,
    task: impl Fn(PartitionId) -> Result<Tally>,
) -> Result<()> {
    for partition in PARTITIONS {
        task(partition)
            .inspect_err(|error| run(marks::record_damage(store, manifest, partition, error)))?;
    }
    Ok(())
}

/// Leaves out the part indexes and segments, because the next prune finds those that a listing has omitted.
fn describe_prune(store: &Faulty, removed: u64) -> String {
    let mut names = store.names();
    names.retain(|name| name.starts_with("catalog/") || name.starts_with("points/"));
    format!("removed {removed}: {names:?}")
}
