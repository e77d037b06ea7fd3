//! Who speaks for which partitions: as few nodes as will do, this one first.

use std::collections::BTreeMap;

use ringwood_protocol::coordinator::read::Why;
use ringwood_protocol::coordinator::{Failure, Level, Members, ReadQuorum, Standing};
use ringwood_types::{Epoch, NodeId, PartitionId};

/// The partitions of a range, and the nodes that speak for each.
#[derive(Debug)]
pub(super) struct Cover {
    me: NodeId,
    level: Level,
    /// In their order.
    parts: Vec<Part>,
}

#[derive(Debug)]
struct Part {
    partition: PartitionId,
    standing: Standing,
    /// How many have to speak for it.
    needed: usize,
    /// Those that do, or are asked to.
    speaking: Members,
    /// Those that were silent once: asked again when nobody else is left.
    late: Members,
    /// Those that would not.
    out: Members,
    /// One of them has applied this later epoch.
    fenced: Option<Epoch>,
}

/// Why a range cannot be read as it should.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gap {
    /// A partition for which too few speak.
    pub partition: PartitionId,
    /// Why.
    pub why: Why,
    /// How many do.
    pub answered: usize,
    /// How many should.
    pub needed: usize,
}

/// What is in the way of reading all partitions.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Lack {
    /// The replicas of this partition in at least this epoch are not known here.
    Epoch(PartitionId, Epoch),
    /// There are too few.
    Readers(Gap),
}

impl Part {
    fn new(partition: PartitionId, standing: Standing, level: Level) -> Result<Self, Gap> {
        let up = standing.readers().len();
        let gap = |why, needed| Gap {
            partition,
            why,
            answered: 0,
            needed,
        };
        let needed = match ReadQuorum::of(standing.replicas(), level) {
            Ok(quorum) => quorum.answers(),
            Err(impossible) => return Err(gap(Why::Impossible(impossible), 0)),
        };
        if up < needed {
            return Err(gap(Why::TooFewUp(up), needed));
        }
        Ok(Self {
            partition,
            standing,
            needed,
            speaking: Members::default(),
            late: Members::default(),
            out: Members::default(),
            fenced: None,
        })
    }

    fn place(&self, node: NodeId) -> Option<usize> {
        let mut nodes = self.standing.replicas().nodes().iter();
        nodes.position(|&one| one == node)
    }

    fn lacks(&self) -> bool {
        self.speaking.len() < self.needed
    }

    /// Those that could speak for it as well, and were not asked yet.
    fn fresh(&self) -> Members {
        let readers = self.standing.readers().without(self.speaking);
        readers.without(self.out).without(self.late)
    }

    /// Those to be asked next.
    fn left(&self) -> Members {
        match self.fresh() {
            fresh if fresh.is_empty() => self.late.without(self.speaking).without(self.out),
            fresh => fresh,
        }
    }
}

impl Cover {
    /// Of no partitions yet.
    pub(super) const fn new(me: NodeId, level: Level) -> Self {
        let parts = Vec::new();
        Self { me, level, parts }
    }

    /// Adds a partition behind the others.
    ///
    /// # Errors
    /// [`Gap`]: it certainly cannot be read at the level.
    pub(super) fn add(&mut self, partition: PartitionId, standing: Standing) -> Result<(), Gap> {
        debug_assert!(
            self.parts
                .last()
                .is_none_or(|last| last.partition < partition)
        );
        self.parts.push(Part::new(partition, standing, self.level)?);
        Ok(())
    }

    /// How many partitions there are.
    pub(super) fn len(&self) -> usize {
        self.parts.len()
    }

    /// The epoch in which a partition is read.
    pub(super) fn epoch(&self, partition: PartitionId) -> Epoch {
        let part = &self.parts[self.place(partition).expect("it is one of the range's")];
        part.standing.replicas().epoch()
    }

    /// The node that is to speak next, and for what: whoever adds most; this one before all, and those that have
    /// not been heard for a while behind all.
    pub(super) fn choose(&mut self) -> Option<(NodeId, Vec<PartitionId>)> {
        let mut gains: BTreeMap<NodeId, (bool, usize)> = BTreeMap::new();
        for part in self.parts.iter().filter(|part| part.lacks()) {
            for place in part.left().iter() {
                let node = part.standing.replicas().nodes()[place];
                let (is_healthy, count) = gains.entry(node).or_default();
                *is_healthy = part.standing.healthy().contains(place);
                *count += 1;
            }
        }
        // Whoever asks prefers others than the next one does.
        let rank = |&(&node, &(is_healthy, count)): &(&NodeId, &(bool, usize))| {
            let order = node.get() ^ self.me.get();
            (node == self.me, is_healthy, count, order)
        };
        let (&node, _) = gains.iter().max_by_key(rank)?;
        let mut partitions = Vec::new();
        for part in self.parts.iter_mut().filter(|part| part.lacks()) {
            let place = part.place(node);
            if let Some(place) = place.filter(|&place| part.left().contains(place)) {
                part.speaking.insert(place);
                partitions.push(part.partition);
            }
        }
        Some((node, partitions))
    }

    /// What is in the way, once nobody is left to be chosen.
    pub(super) fn lack(&self) -> Option<Lack> {
        let part = self.parts.iter().find(|part| part.lacks())?;
        Some(match part.fenced {
            Some(epoch) => Lack::Epoch(part.partition, epoch),
            None => Lack::Readers(self.gap(part.partition, Why::TooFewAnswered)),
        })
    }

    /// Why a partition cannot be read.
    pub(super) fn gap(&self, partition: PartitionId, why: Why) -> Gap {
        let part = &self.parts[self.place(partition).expect("it is one of the range's")];
        Gap {
            partition,
            why,
            answered: part.speaking.len(),
            needed: part.needed,
        }
    }

    /// Whether others could speak for all of these in a node's place.
    pub(super) fn can_spare(&self, partitions: &[PartitionId]) -> bool {
        let parts = partitions.iter().filter_map(|&one| self.place(one));
        parts
            .into_iter()
            .all(|at| !self.parts[at].fresh().is_empty())
    }

    /// A node will not speak for a partition.
    pub(super) fn refused(&mut self, node: NodeId, partition: PartitionId, why: Failure) {
        let Some(at) = self.place(partition) else {
            return;
        };
        let part = &mut self.parts[at];
        if let Some(place) = part.place(node) {
            part.speaking.remove(place);
            match why == Failure::Silent && !part.late.contains(place) {
                true => part.late.insert(place),
                false => part.out.insert(place),
            }
        }
        if let Failure::Fenced(epoch) = why {
            part.fenced = part.fenced.max(Some(epoch));
        }
    }

    /// The replicas of a partition in a later epoch: all begin anew to speak for it.
    ///
    /// # Errors
    /// As [`add`](Self::add).
    pub(super) fn renew(&mut self, partition: PartitionId, standing: Standing) -> Result<(), Gap> {
        if let Some(at) = self.place(partition) {
            self.parts[at] = Part::new(partition, standing, self.level)?;
        }
        Ok(())
    }

    fn place(&self, partition: PartitionId) -> Option<usize> {
        let found = self
            .parts
            .binary_search_by_key(&partition, |part| part.partition);
        found.ok()
    }
}
