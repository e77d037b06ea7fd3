//! What a replica says of itself to the others of its partition, and what they may forget when all have.
//!
//! # Format
//! ```text
//! AskWords  partitions: u16 … behind their number u32 | disk varint
//! Words     Word … behind their number u32 | clear epoch varint | time u64 | DiskMark | flag, [change varint]
//!           | epoch varint, node u64 … behind their number u32
//! DiskMark  disk varint | change varint
//! Word      partition u16 | incarnation u64 | applied epoch varint | epoch varint | seen clock | taken clock
//!           | purged clock | hybrid time u64
//! ```

use ringwood_env::UnixMillis;
use ringwood_protocol::topology::Witness;
use ringwood_types::{Clock, Epoch, Hlc, NodeId, PartitionId};
use ringwood_wire::{Kind, Question, encoded_fields};

use crate::error::NodeError;
use crate::identity::watermark::DiskMark;
use crate::node::{Node, Shared};
use crate::storage::{KeyAt, Purged, Stable};

/// A question for the word of a replica on some partitions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AskWords {
    /// Which.
    pub partitions: Vec<PartitionId>,
    /// How far has this disk come, as it was told? 0: nobody wants to know.
    pub disk: u64,
}

/// The answer: those of the partitions that it is a replica of.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Words {
    /// In the order in which they were asked for.
    pub words: Vec<Word>,
    /// No hint is held here of an incarnation that was gone in this epoch (CAUSALITY rule 14).
    pub clear: Epoch,
    /// What time it is here, whatever others say.
    pub time: Hlc,
    /// How far the disk here has come.
    pub mark: DiskMark,
    /// The change up to which the disk that was asked for has everything, as it was told here; 0: nobody told. `None`: that
    /// is not known here.
    pub told: Option<u64>,
    /// Who takes part in the cluster, and since which epoch nothing else is known here.
    pub living: (Epoch, Vec<NodeId>),
}

/// What a replica has applied, seen and purged of a partition: all of it durable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Word {
    /// Which.
    pub partition: PartitionId,
    /// Who speaks, and what it has applied of the topology.
    pub witness: Witness,
    /// Of the partition, as it has applied it.
    pub epoch: Epoch,
    /// What it has seen; of its own, all that was minted.
    pub seen: Clock,
    /// What it may hold beside that, of whole partitions that it has begun to take.
    pub taken: Clock,
    /// What it has purged.
    pub purged: Clock,
    /// Whatever it mints from now on is later than this time.
    pub hybrid: Hlc,
}

encoded_fields!(AskWords { partitions, disk });
encoded_fields!(Words {
    words,
    clear,
    time,
    mark,
    told,
    living
});
encoded_fields!(Word {
    partition,
    witness,
    epoch,
    seen,
    taken,
    purged,
    hybrid
});

impl Question for AskWords {
    type Answer = Words;
    const KIND: Kind = Kind::Word;
    const ANSWER: Kind = Kind::WordSaid;
}

impl Node {
    /// This node's word on some partitions. Waits for the disk, once.
    ///
    /// # Errors
    /// As a synced write.
    pub fn words(&self, asked: &AskWords) -> Result<Words, NodeError> {
        let Shared {
            store,
            catalog,
            view,
            ..
        } = &*self.shared;
        let mut words = Vec::new();
        let view = view.load_full();
        // Before it knows its cluster it answers for nothing, but to one that asks what others know of its own disk.
        if view.is_none() && asked.disk == 0 {
            return Ok(self.say_words(asked, words, Epoch::default()));
        }
        let applied = view.as_ref().map_or(Epoch::default(), |view| view.epoch());
        let namespaces = catalog.by_id();
        let mut last = None;
        for &partition in &asked.partitions {
            if partition.index() >= store.ring().partitions().get() as usize {
                continue;
            }
            store.take_stock(partition, &namespaces)?;
            let (told, ticket) = store.say(partition)?;
            last = Some(ticket);
            let Some(incarnation) = told.stint.incarnation else {
                continue;
            };
            let clocks = told.known.clocks();
            words.push(Word {
                partition,
                witness: Witness {
                    incarnation,
                    applied,
                },
                epoch: told.stint.epoch,
                seen: clocks.seen().clone(),
                taken: told.known.taken().clone(),
                purged: clocks.purged().clone(),
                hybrid: told.hybrid,
            });
        }
        // What is written later is durable later.
        if let Some(ticket) = last {
            store.db().finish(ticket)?;
        }
        // ORDER: the view is older than the look at the hints. Of what was gone in it none comes any more.
        let clear = match self.shared.hints.waiting().count {
            0 => applied,
            _ => Epoch::default(),
        };
        Ok(self.say_words(asked, words, clear))
    }

    fn say_words(&self, asked: &AskWords, words: Vec<Word>, clear: Epoch) -> Words {
        let living = self.view().map_or_else(Default::default, |view| {
            let living = view.nodes().iter().filter(|node| node.state.lives());
            (view.epoch(), living.map(|node| node.id).collect())
        });
        Words {
            words,
            clear,
            time: Hlc::at(self.engine().now()),
            mark: self.disk_mark(),
            told: self.shared.disk_marks.heard(asked.disk),
            living,
        }
    }

    /// Forgets tombstones of a partition, and what has expired, as far as `stable` allows it, in a span
    /// behind `after`. Waits for the disk.
    ///
    /// # Errors
    /// As reads and writes. What was forgotten by then may be.
    pub fn purge(
        &self,
        now: UnixMillis,
        partition: PartitionId,
        stable: &Stable,
        after: Option<&KeyAt>,
    ) -> Result<Purged, NodeError> {
        let Shared { store, catalog, .. } = &*self.shared;
        store.purge(partition, &catalog.by_id(), stable, after, now)
    }

    /// Lets go of all that this node holds of a partition, durably, if it is no replica of it. Gives whether that
    /// is so. Waits for the disk.
    ///
    /// # Errors
    /// As a synced write; then all of it is still there.
    pub fn let_go(&self, partition: PartitionId) -> Result<bool, NodeError> {
        let Shared { store, catalog, .. } = &*self.shared;
        // ORDER: whoever misses what goes finds a view that says why.
        if self.shared.check_still_held(partition).is_ok() {
            return Ok(false);
        }
        store.let_go(partition, &catalog.by_id())
    }
}
