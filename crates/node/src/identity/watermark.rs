//! How far the disks of nodes have come, as others were told.
//!
//! A disk that was put back from a copy lacks what its node has answered for since, and does not know it. But whatever
//! says that something is durable says along how far the disk has come; whoever hears that remembers it, and a node that
//! comes up asks the others before it answers for anything.
//!
//! It is remembered in memory, and over restarts in order. Who was killed says that it does not know, until it hears
//! from the disk again.
//!
//! # Invariants
//! - `disk-mark-1` (1): of whatever a node has answered for to another, that one knows a mark which is not below it, or
//!   that it does not know.
//!
//! # Format
//! Keyspace `system`, key `marks`: last change before varint | all are there bool | number u32, DiskMark …

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use arc_swap::ArcSwap;
use ringwood_lsm::{Batch, Db, Durability, Keyspace};
use ringwood_wire::{Encoded, encoded_fields};

/// Disks that are remembered; each is one that a node had.
const DISKS_MAX: usize = 10_000;

/// How far a disk has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskMark {
    /// Names the disk and all copies of it; 0: it is no member's.
    pub disk: u64,
    /// All changes up to this one are on it.
    pub change: u64,
}

encoded_fields!(DiskMark { disk, change });

const KEY: &[u8] = b"marks";

/// What was known when the node was closed.
#[derive(Debug)]
struct AtRest {
    /// Where the store has later changes than this record, others were heard.
    after: u64,
    are_all: bool,
    heard: Vec<DiskMark>,
}

encoded_fields!(AtRest {
    after,
    are_all,
    heard
});

/// What is known of disks.
#[derive(Debug, Default)]
pub(crate) struct DiskMarks {
    /// This node's.
    own: AtomicU64,
    /// Of others, by disk.
    heard: ArcSwap<BTreeMap<u64, Arc<AtomicU64>>>,
    /// Whether nothing was heard of any other disk.
    are_all: bool,
}

impl DiskMarks {
    /// Of a node that was never a member of a cluster.
    pub(crate) fn none() -> Self {
        Self {
            are_all: true,
            ..Self::default()
        }
    }

    /// What was known when the node was closed; `None` where it was not, or something else has written since.
    pub(crate) fn at_rest(db: &Db, system: &Keyspace) -> ringwood_lsm::Result<Option<Self>> {
        let stored = system.get(KEY)?;
        let known = stored.and_then(|stored| AtRest::decode(&stored).ok());
        let last = db.open_report().last_change.get();
        Ok(known
            .filter(|known| known.after + 1 == last)
            .map(|known| Self {
                are_all: known.are_all,
                heard: ArcSwap::from_pointee(
                    (known.heard.iter())
                        .map(|mark| (mark.disk, Arc::new(mark.change.into())))
                        .collect(),
                ),
                ..Self::default()
            }))
    }

    /// Keeps what is known while the node is closed: the last that is written. Durable on return.
    pub(crate) fn rest(&self, db: &Db, system: &Keyspace) -> ringwood_lsm::Result<()> {
        let heard = self.heard.load();
        let mark = |(&disk, change): (&u64, &Arc<AtomicU64>)| DiskMark {
            disk,
            change: change.load(Relaxed),
        };
        db.sync()?;
        let known = AtRest {
            after: db.synced().get(),
            are_all: self.are_all,
            heard: heard.iter().map(mark).collect(),
        };
        let mut batch = Batch::new().essential();
        batch.put(system.id(), KEY, &known.to_vec())?;
        db.write(&batch, Durability::Synced).map(drop)
    }

    /// How far this node's disk has come, of which everything up to `change` is synced.
    pub(crate) fn own(&self, change: u64) -> DiskMark {
        match self.own.load(Relaxed) {
            0 => DiskMark::default(),
            disk => DiskMark { disk, change },
        }
    }

    /// This node's disk has this name.
    pub(crate) fn set_own(&self, disk: u64) {
        self.own.store(disk, Relaxed);
    }

    pub(crate) fn hear(&self, mark: DiskMark) {
        if mark.disk == 0 {
            return;
        }
        loop {
            if let Some(change) = self.heard.load().get(&mark.disk) {
                change.fetch_max(mark.change, Relaxed);
                return;
            }
            self.heard.rcu(|known| {
                let mut known = BTreeMap::clone(known);
                if known.len() >= DISKS_MAX {
                    known.pop_first();
                }
                known.entry(mark.disk).or_default();
                known
            });
        }
    }

    /// The change up to which this disk has everything, as its node once told this one; 0: it told nothing. `None`: this
    /// one does not know what it was told.
    pub(crate) fn heard(&self, disk: u64) -> Option<u64> {
        let heard = self.heard.load();
        let heard = heard.get(&disk).map(|change| change.load(Relaxed));
        heard.or(self.are_all.then_some(0))
    }
}
