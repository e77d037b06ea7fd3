//! Snapshots, and the list of read points whose versions compactions must preserve.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::iter::once;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::injected_bugs::IngestionPlant;
use crate::key::SeqNo;

/// The open snapshots and ingestions.
#[derive(Debug, Default)]
pub(crate) struct SnapshotList {
    open: Mutex<Open>,
}

#[derive(Debug, Default)]
struct Open {
    /// The read points, with a reference count for each.
    points: BTreeMap<SeqNo, usize>,
    /// The sequence numbers of the ingestions that are not committed.
    ingestions: BTreeSet<SeqNo>,
}

impl SnapshotList {
    /// Registers a snapshot at the sequence number that `now` returns.
    ///
    /// `now` is called under the lock. A compaction that lists the snapshots later sees this one. A
    /// compaction that listed them earlier drops only versions that were already superseded then.
    pub(crate) fn take(self: &Arc<Self>, now: impl FnOnce() -> SeqNo) -> Snapshot {
        let mut open = self.lock();
        let held = Held {
            list: Arc::clone(self),
            seq: now(),
            unseen: open.ingestions.iter().copied().collect(),
        };
        debug_assert!(
            (held.points().skip(1)).all(|point| open.points.contains_key(&point)),
            "ingest-5: a snapshot shares the read point of each open ingestion"
        );
        for point in held.points() {
            *open.points.entry(point).or_insert(0) += 1;
        }
        Snapshot {
            held: Arc::new(held),
        }
    }

    /// Registers an ingestion whose rows directly follow the last `published` change.
    pub(crate) fn begin_ingestion(self: &Arc<Self>, published: SeqNo) -> PendingIngestion {
        let pending = PendingIngestion {
            before: self.take(|| published),
            seq: published.plus(1),
        };
        self.lock().ingestions.insert(pending.seq());
        pending
    }

    /// Lets later snapshots see the ingestion `seq`. No snapshot is taken while `publish` shows it to
    /// the other readers.
    pub(crate) fn end_ingestion(&self, seq: SeqNo, publish: impl FnOnce()) {
        let mut open = self.lock();
        debug_assert!(
            !open.ingestions.contains(&seq) || open.points.contains_key(&SeqNo::new(seq.get() - 1)),
            "ingest-4: an ingestion holds its read point until it ends"
        );
        publish();
        open.ingestions.remove(&seq);
    }

    /// Returns the number before the oldest open ingestion, or the result of `published` if that is lower.
    pub(crate) fn before_ingestions(&self, published: impl FnOnce() -> SeqNo) -> SeqNo {
        let open = self.lock();
        let before = open.ingestions.first().map(|seq| SeqNo::new(seq.get() - 1));
        published().min(before.unwrap_or(SeqNo::MAX))
    }

    /// Whether `snapshot` belongs to this list.
    pub(crate) fn holds(self: &Arc<Self>, snapshot: &Snapshot) -> bool {
        Arc::ptr_eq(self, &snapshot.held.list)
    }

    /// The read points of the open snapshots and ingestions, oldest first.
    pub(crate) fn seqs(&self) -> Vec<SeqNo> {
        self.lock().points.keys().copied().collect()
    }

    fn lock(&self) -> MutexGuard<'_, Open> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A consistent, read-only view of all keyspaces at one sequence number.
///
/// Create one with [`Db::snapshot`](crate::Db::snapshot). It is released when its last clone is
/// dropped. Until then, compactions keep the old versions that it can see, which takes disk space.
///
/// A snapshot does not stop time: a value that expires later is hidden from the snapshot too.
#[derive(Clone)]
pub struct Snapshot {
    held: Arc<Held>,
}

struct Held {
    list: Arc<SnapshotList>,
    seq: SeqNo,
    unseen: Vec<SeqNo>,
}

impl Held {
    fn points(&self) -> impl Iterator<Item = SeqNo> {
        once(self.seq).chain(self.unseen.iter().map(|seq| SeqNo::new(seq.get() - 1)))
    }
}

impl Snapshot {
    /// Returns the sequence number of the last change that the snapshot sees.
    #[must_use]
    pub fn seq(&self) -> SeqNo {
        self.held.seq
    }

    /// INVARIANT ingest-5: the sequence numbers of the ingestions that this snapshot must skip.
    pub(crate) fn unseen(&self) -> &[SeqNo] {
        match IngestionPlant::VisibleToEarlierSnapshot.is_planted() {
            true => &[],
            false => &self.held.unseen,
        }
    }
}

impl fmt::Debug for Snapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Snapshot({})", self.held.seq.get())
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        let mut open = self.list.lock();
        for point in self.points() {
            if let Some(count) = open.points.get_mut(&point) {
                *count -= 1;
                if *count == 0 {
                    open.points.remove(&point);
                }
            }
        }
    }
}

/// INVARIANT ingest-4: an ingestion that has begun, with the read point before it.
pub(crate) struct PendingIngestion {
    before: Snapshot,
    seq: SeqNo,
}

impl PendingIngestion {
    pub(crate) const fn backfill(before: Snapshot) -> Self {
        Self {
            before,
            seq: SeqNo::ZERO,
        }
    }

    /// Returns the sequence number of the rows.
    pub(crate) const fn seq(&self) -> SeqNo {
        self.seq
    }

    /// Returns the number above which a change may hide a row. For a backfill, that includes the rows of the
    /// ingestions that were open at its start.
    pub(crate) fn horizon(&self) -> SeqNo {
        match self.seq == SeqNo::ZERO {
            true => self.before.held.points().min().unwrap_or(SeqNo::ZERO),
            false => self.seq,
        }
    }
}

impl Drop for PendingIngestion {
    fn drop(&mut self) {
        self.before.held.list.end_ingestion(self.seq(), || ());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshot_is_listed_until_its_last_handle_is_dropped() {
        let list = Arc::new(SnapshotList::default());
        let five = list.take(|| SeqNo::new(5));
        let three = list.take(|| SeqNo::new(3));
        let again = list.take(|| SeqNo::new(5));
        let clone = three.clone();
        assert_eq!(list.seqs(), [SeqNo::new(3), SeqNo::new(5)]);
        drop((five, three));
        assert_eq!(list.seqs(), [SeqNo::new(3), SeqNo::new(5)]);
        drop((again, clone));
        assert!(list.seqs().is_empty());
    }
}
