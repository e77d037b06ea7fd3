//! How far a partition was taken from another replica: a run of pages, kept with the data, so that it goes on
//! behind its last page whoever was down meanwhile.
//!
//! # Invariants
//! - `run-1` (9): the clock that is merged at the end is that of the first page. Whatever it covers was there,
//!   or had been replaced, when any page was read.
//! - `run-2` (9): a run that breaks off merges nothing, and one that goes on is of the same two stints.
//!
//! # Format
//! Keyspace `system`, as ringwood_wire::Encoded writes the fields of [`Run`]:
//! ```text
//! "run/" partition u16 big-endian → run
//! ```

use bytes::Bytes;
use ringwood_env::UnixMillis;
use ringwood_lsm::{Batch, Durability};
use ringwood_protocol::causality::{Path, Session};
use ringwood_protocol::topology::Witness;
use ringwood_types::{Clock, Incarnation, NamespaceId, PartitionId};
use ringwood_wire::{Encoded, Reader, Writer, encoded_fields};

use super::lww::NotTaken;
use super::partition_store::PartitionStore;
use super::versioning::Stint;
use crate::error::NodeError;

const RUN: &[u8] = b"run/";

/// A place among the keys of a partition: that of this one.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyAt {
    /// Whose key.
    pub namespace: NamespaceId,
    /// The key.
    pub key: Bytes,
}

impl Encoded for KeyAt {
    fn write(&self, to: &mut Writer) {
        self.namespace.write(to);
        to.bytes(&self.key);
    }

    fn read(from: &mut Reader<'_>) -> Option<Self> {
        Some(Self {
            namespace: NamespaceId::read(from)?,
            key: Bytes::copy_from_slice(from.bytes()?),
        })
    }
}

/// A run of pages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Run {
    pub(crate) partition: PartitionId,
    /// Who sends them, and what it had applied when it sent the first.
    pub(crate) source: Witness,
    /// The stint that takes them.
    pub(crate) destination: Incarnation,
    pub(crate) path: Path,
    /// What the source had seen when it sent the first.
    pub(crate) seen: Clock,
    /// How far it has come.
    pub(crate) after: Option<KeyAt>,
}

encoded_fields!(Run {
    partition,
    source,
    destination,
    path,
    seen,
    after
});

impl Run {
    /// Whether it goes from `source` to `destination` by this path.
    pub(crate) fn is_of(&self, source: Incarnation, destination: Incarnation, path: Path) -> bool {
        (self.source.incarnation, self.destination, self.path) == (source, destination, path)
    }

    /// INVARIANT run-2: whoever has let go of the partition since has seen nothing of it.
    fn check_stint(&self, now: &Stint) -> Result<(), NotTaken> {
        match now.incarnation == Some(self.destination) {
            true => Ok(()),
            false => Err(NotTaken::Void),
        }
    }
}

impl PartitionStore {
    /// The last run of a partition, if it has not come to its end.
    pub(crate) fn run(&self, partition: PartitionId) -> Result<Option<Run>, NodeError> {
        let stored = self.system.get(&key_of(partition))?;
        // One that cannot be read is begun again.
        Ok(stored.and_then(|stored| Run::decode(&stored).ok()))
    }

    /// Takes note that a run begins, whose first page came with `first`: before any of it is applied.
    pub(crate) fn begin(&self, run: &Run, first: &Session) -> Result<(), NotTaken> {
        let mut minting = self.mint.lock(&[run.partition]);
        run.check_stint(&minting.stint(run.partition))?;
        let seen = minting.seen(run.partition);
        let known = seen.known().beginning(first);
        if known == *seen.known() {
            return Ok(());
        }
        let mut batch = Batch::new();
        known.write(&self.system, run.partition, &mut batch)?;
        seen.know(known);
        let ticket = minting.submit(&self.db, &mut batch, Durability::Buffered)?;
        drop(minting);
        self.db.finish(ticket)?;
        Ok(())
    }

    /// Takes note that `run` has come as far as it says, unless another one is there than `before`.
    pub(crate) fn go_on(&self, run: &Run, before: Option<&Run>) -> Result<(), NotTaken> {
        let mut minting = self.mint.lock(&[run.partition]);
        run.check_stint(&minting.stint(run.partition))?;
        if self.run(run.partition)?.as_ref() != before {
            return Err(NotTaken::Void);
        }
        let mut batch = Batch::new();
        batch.put(self.system.id(), &key_of(run.partition), &run.to_vec())?;
        let ticket = minting.submit(&self.db, &mut batch, Durability::Buffered)?;
        drop(minting);
        self.db.finish(ticket)?;
        Ok(())
    }

    /// Ends `run`, of which every page was applied, the last with the clocks of `last`, unless another one is
    /// there than `before`. Durable on return, with all that it has brought.
    pub(crate) fn end(
        &self,
        run: &Run,
        before: Option<&Run>,
        last: &Session,
        now: UnixMillis,
    ) -> Result<(), NotTaken> {
        let mut minting = self.mint.lock(&[run.partition]);
        run.check_stint(&minting.stint(run.partition))?;
        if self.run(run.partition)?.as_ref() != before {
            return Err(NotTaken::Void);
        }
        minting.observe(last.hybrid, now).map_err(NotTaken::Skew)?;
        let seen = minting.seen(run.partition);
        // INVARIANT run-1. What the source has purged by the last page is more than by the first.
        let known = seen.known().after(&run.seen, last).ok_or(NotTaken::Void)?;
        if run.path == Path::Fast && before.is_none() && known == *seen.known() {
            return Ok(()); // the two know the same: nothing is written
        }
        let mut batch = Batch::new();
        batch.delete(self.system.id(), &key_of(run.partition))?;
        known.write(&self.system, run.partition, &mut batch)?;
        // Before it is durable, as all that it speaks of is visible: so no record behind this one says less.
        seen.know(known);
        let ticket = minting.submit(&self.db, &mut batch, Durability::Synced)?;
        drop(minting);
        self.db.finish(ticket)?;
        Ok(())
    }
}

fn key_of(partition: PartitionId) -> [u8; RUN.len() + 2] {
    let mut key = [0; RUN.len() + 2];
    key[..RUN.len()].copy_from_slice(RUN);
    key[RUN.len()..].copy_from_slice(&partition.get().to_be_bytes());
    key
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Node, NodeConfig};
    use ringwood_types::{Dot, Epoch, Hlc};

    #[test]
    fn run_2_whoever_has_let_go_of_a_partition_has_seen_nothing_of_it() {
        let directory = tempfile::tempdir().unwrap();
        let node = Node::open(NodeConfig::new(directory.path())).unwrap();
        let (store, partition) = (&node.shared.store, PartitionId::new(0));
        let (me, source) = (node.identity().incarnation, Incarnation::new(9));
        let enter = |epoch, incarnation| {
            let stint = Stint {
                epoch: Epoch::new(epoch),
                incarnation,
                is_whole: true,
                is_alone: false,
            };
            store.enter(partition, stint).unwrap();
        };
        enter(1, Some(me));
        let seen = Clock::from_iter([Dot {
            incarnation: source,
            counter: 1,
        }]);
        let session = Session {
            path: Path::Fast,
            destination: me,
            seen: seen.clone(),
            purged: Clock::new(),
            hybrid: Hlc::ZERO,
        };
        let run = Run {
            partition,
            source: Witness {
                incarnation: source,
                applied: Epoch::new(1),
            },
            destination: me,
            path: Path::Fast,
            seen,
            after: None,
        };
        store.begin(&run, &session).unwrap();
        enter(2, None);
        assert!(store.let_go(partition, &[]).unwrap());
        let late = store.end(&run, None, &session, node.now());
        assert!(matches!(late, Err(NotTaken::Void)), "{late:?}");
        assert_eq!(store.told(partition).known.clocks().seen().last(source), 0);
    }
}
