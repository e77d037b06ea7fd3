//! Chooses the nodes from which a quorum scan reads each partition.
//!
//! This is a greedy set cover: it uses few nodes, and prefers this node and then healthy nodes.

use std::collections::BTreeMap;

use ringwood_protocol::quorum::read::ReadFailure;
use ringwood_protocol::quorum::{Failure, Level, Members, ReadQuorum, ReplicaTargets};
use ringwood_types::{Epoch, NodeId, PartitionId};

/// The partitions of a range and the replicas chosen to read each one.
#[derive(Debug)]
pub(super) struct Cover {
    me: NodeId,
    level: Level,
    /// In ascending order of partition.
    parts: Vec<Part>,
}

#[derive(Debug)]
struct Part {
    partition: PartitionId,
    targets: ReplicaTargets,
    /// The number of replicas that must be read.
    needed: usize,
    /// The replicas that are being read.
    reading: Members,
    /// The replicas that timed out once. They are retried only when no other replica is left.
    timed_out: Members,
    /// The replicas that failed and are not retried.
    failed: Members,
    /// The latest epoch with which a replica has fenced the scan.
    fenced: Option<Epoch>,
}

/// A partition that a scan cannot read at the requested consistency level.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CoverageGap {
    /// The partition.
    pub partition: PartitionId,
    /// The reason.
    pub why: ReadFailure,
    /// The number of replicas that answered.
    pub answered: usize,
    /// The number of replicas required.
    pub needed: usize,
}

/// The reason why the partitions are not all covered.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Shortfall {
    /// The scan needs this partition's replica set for at least this epoch.
    Epoch(PartitionId, Epoch),
    /// Too few replicas are available.
    Readers(CoverageGap),
}

impl Part {
    fn new(
        partition: PartitionId,
        targets: ReplicaTargets,
        level: Level,
    ) -> Result<Self, CoverageGap> {
        let up = targets.readers().len();
        let gap = |why, needed| CoverageGap {
            partition,
            why,
            answered: 0,
            needed,
        };
        let needed = match ReadQuorum::of(targets.replicas(), level) {
            Ok(quorum) => quorum.answers(),
            Err(impossible) => return Err(gap(ReadFailure::Impossible(impossible), 0)),
        };
        if up < needed {
            return Err(gap(ReadFailure::TooFewUp(up), needed));
        }
        Ok(Self {
            partition,
            targets,
            needed,
            reading: Members::default(),
            timed_out: Members::default(),
            failed: Members::default(),
            fenced: None,
        })
    }

    fn index(&self, node: NodeId) -> Option<usize> {
        let mut nodes = self.targets.replicas().nodes().iter();
        nodes.position(|&one| one == node)
    }

    fn is_uncovered(&self) -> bool {
        self.reading.len() < self.needed
    }

    /// Returns the readable replicas that have not been tried yet.
    fn untried(&self) -> Members {
        let readers = self.targets.readers().without(self.reading);
        readers.without(self.failed).without(self.timed_out)
    }

    /// Returns the replicas to try next.
    fn candidates(&self) -> Members {
        match self.untried() {
            untried if untried.is_empty() => {
                self.timed_out.without(self.reading).without(self.failed)
            }
            untried => untried,
        }
    }
}

impl Cover {
    /// Creates a cover without partitions.
    pub(super) const fn new(me: NodeId, level: Level) -> Self {
        let parts = Vec::new();
        Self { me, level, parts }
    }

    /// Appends a partition, which must be greater than those already added.
    ///
    /// # Errors
    /// [`CoverageGap`] if too few replicas are up to read it at the level.
    pub(super) fn add(
        &mut self,
        partition: PartitionId,
        targets: ReplicaTargets,
    ) -> Result<(), CoverageGap> {
        debug_assert!(
            self.parts
                .last()
                .is_none_or(|last| last.partition < partition)
        );
        self.parts.push(Part::new(partition, targets, self.level)?);
        Ok(())
    }

    /// Returns the number of partitions.
    pub(super) fn len(&self) -> usize {
        self.parts.len()
    }

    /// Returns the epoch in which a partition is read.
    pub(super) fn epoch(&self, partition: PartitionId) -> Epoch {
        let part = &self.parts[self
            .index(partition)
            .expect("the partition is in the range")];
        part.targets.replicas().epoch()
    }

    /// Chooses the next source and its partitions. The order of preference is this node, then
    /// healthy nodes, then the node that covers the most partitions.
    pub(super) fn choose(&mut self) -> Option<(NodeId, Vec<PartitionId>)> {
        let mut gains: BTreeMap<NodeId, (bool, usize)> = BTreeMap::new();
        for part in self.parts.iter().filter(|part| part.is_uncovered()) {
            for index in part.candidates().iter() {
                let node = part.targets.replicas().nodes()[index];
                let (is_healthy, count) = gains.entry(node).or_default();
                *is_healthy = part.targets.healthy().contains(index);
                *count += 1;
            }
        }
        // Break ties differently on each coordinator, to spread the load.
        let rank = |&(&node, &(is_healthy, count)): &(&NodeId, &(bool, usize))| {
            let order = node.get() ^ self.me.get();
            (node == self.me, is_healthy, count, order)
        };
        let (&node, _) = gains.iter().max_by_key(rank)?;
        let mut partitions = Vec::new();
        for part in self.parts.iter_mut().filter(|part| part.is_uncovered()) {
            let index = part.index(node);
            if let Some(index) = index.filter(|&index| part.candidates().contains(index)) {
                part.reading.insert(index);
                partitions.push(part.partition);
            }
        }
        Some((node, partitions))
    }

    /// Returns the reason why a partition is still uncovered after `choose` has returned `None`.
    pub(super) fn shortfall(&self) -> Option<Shortfall> {
        let part = self.parts.iter().find(|part| part.is_uncovered())?;
        Some(match part.fenced {
            Some(epoch) => Shortfall::Epoch(part.partition, epoch),
            None => Shortfall::Readers(self.gap(part.partition, ReadFailure::TooFewAnswered)),
        })
    }

    /// Describes a partition that cannot be read.
    pub(super) fn gap(&self, partition: PartitionId, why: ReadFailure) -> CoverageGap {
        let part = &self.parts[self
            .index(partition)
            .expect("the partition is in the range")];
        CoverageGap {
            partition,
            why,
            answered: part.reading.len(),
            needed: part.needed,
        }
    }

    /// Returns whether each of these partitions has an untried replica.
    pub(super) fn can_replace(&self, partitions: &[PartitionId]) -> bool {
        let parts = partitions.iter().filter_map(|&one| self.index(one));
        parts
            .into_iter()
            .all(|at| !self.parts[at].untried().is_empty())
    }

    /// Records that a node failed to serve a partition.
    pub(super) fn record_failure(&mut self, node: NodeId, partition: PartitionId, why: Failure) {
        let Some(at) = self.index(partition) else {
            return;
        };
        let part = &mut self.parts[at];
        if let Some(index) = part.index(node) {
            part.reading.remove(index);
            match why == Failure::NoResponse && !part.timed_out.contains(index) {
                true => part.timed_out.insert(index),
                false => part.failed.insert(index),
            }
        }
        if let Failure::Fenced(epoch) = why {
            part.fenced = part.fenced.max(Some(epoch));
        }
    }

    /// Replaces a partition's replica set with that of a later epoch and resets its sources.
    ///
    /// # Errors
    /// The same as [`add`](Self::add).
    pub(super) fn renew(
        &mut self,
        partition: PartitionId,
        targets: ReplicaTargets,
    ) -> Result<(), CoverageGap> {
        if let Some(at) = self.index(partition) {
            self.parts[at] = Part::new(partition, targets, self.level)?;
        }
        Ok(())
    }

    fn index(&self, partition: PartitionId) -> Option<usize> {
        let found = self
            .parts
            .binary_search_by_key(&partition, |part| part.partition);
        found.ok()
    }
}
