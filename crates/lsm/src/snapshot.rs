//! Snapshots, and the list of open snapshots whose versions compactions must preserve.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::key::SeqNo;

/// The sequence numbers of the open snapshots, with a reference count for each.
#[derive(Debug, Default)]
pub(crate) struct SnapshotList {
    held: Mutex<BTreeMap<SeqNo, usize>>,
}

impl SnapshotList {
    /// Registers a snapshot at the sequence number that `now` returns.
    ///
    /// `now` is called under the lock. A compaction that lists the snapshots later sees this one. A
    /// compaction that listed them earlier drops only versions that were already superseded then.
    pub(crate) fn take(self: &Arc<Self>, now: impl FnOnce() -> SeqNo) -> Snapshot {
        let mut held = self.lock();
        let seq = now();
        *held.entry(seq).or_insert(0) += 1;
        Snapshot {
            held: Arc::new(Held {
                list: Arc::clone(self),
                seq,
            }),
        }
    }

    /// Whether `snapshot` belongs to this list.
    pub(crate) fn holds(self: &Arc<Self>, snapshot: &Snapshot) -> bool {
        Arc::ptr_eq(self, &snapshot.held.list)
    }

    /// The sequence numbers of the open snapshots, oldest first.
    pub(crate) fn seqs(&self) -> Vec<SeqNo> {
        self.lock().keys().copied().collect()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<SeqNo, usize>> {
        self.held.lock().unwrap_or_else(PoisonError::into_inner)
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
}

impl Snapshot {
    /// Returns the sequence number of the last change that the snapshot sees.
    #[must_use]
    pub fn seq(&self) -> SeqNo {
        self.held.seq
    }
}

impl fmt::Debug for Snapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Snapshot({})", self.held.seq.get())
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        let mut held = self.list.lock();
        if let Some(count) = held.get_mut(&self.seq) {
            *count -= 1;
            if *count == 0 {
                held.remove(&self.seq);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_moment_is_listed_until_its_last_holder_goes() {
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
