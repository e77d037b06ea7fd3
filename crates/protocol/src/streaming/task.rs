//! From whom a replica has to get what it lacks, by the rules that the topology checks.

use alloc::vec;
use alloc::vec::Vec;

use ringwood_types::{Epoch, Incarnation, NodeId, PartitionId};

use crate::causality::Path;
use crate::topology::{Partition, Replica, Stage, Topology, Witness};

/// A replica that others get things from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Source {
    /// Where it is.
    pub node: NodeId,
    /// Its stint.
    pub incarnation: Incarnation,
}

/// What a replica has to get.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Task {
    /// In the order in which they are asked, with what each counts for.
    pub(super) sources: Vec<(Source, usize)>,
    /// When they count for so much, it is enough.
    pub(super) needed: usize,
    pub(super) path: Path,
    /// What a source must have applied before it begins.
    pub(super) since: Epoch,
    /// Sources that do not answer are left out in the end.
    pub(super) is_repair: bool,
    /// Sources that need not be asked.
    pub(super) spared: Vec<Witness>,
}

impl Task {
    /// What `node` has to get before its partition's move, or its rebuilding, can go on; `None` where there is
    /// nothing, or where too few are left to get it from.
    ///
    /// A joiner: everything from the leaver, or from N − W + 1 of the others (rule 13). Where nobody joins, each
    /// that stays: what the leaver holds and it lacks. A rebuilding replica: everything from N − W + 1 whole ones
    /// (rule 11). Where a person has accepted the loss: from those that are left, though there be none.
    #[must_use]
    pub fn of(topology: &Topology, partition: PartitionId, node: NodeId) -> Option<Self> {
        let at = topology.partition(partition)?;
        let readers = at.read_set();
        if let Some(replica) = readers
            .iter()
            .find(|one| one.node == node && one.rebuilding)
        {
            return Self::rebuild(topology, at, &readers, replica);
        }
        let moves = at
            .transition
            .as_ref()
            .filter(|moves| moves.stage == Stage::Join)?;
        let leaver = moves.leaves.and_then(|leaves| at.replica(leaves));
        let leaver = leaver.filter(|one| !one.rebuilding && topology.lives(one.node));
        if moves.joins.is_none() {
            let stays = at.replica(node).is_some() && moves.leaves != Some(node);
            let sources = vec![(source(leaver.filter(|_| stays)?), 1)];
            return Self::new(sources, 1, Path::Fast, moves.began);
        }
        at.joiner().filter(|joiner| joiner.node == node)?;
        let others = at
            .replicas
            .iter()
            .filter(|one| Some(one.node) != moves.leaves);
        let others: Vec<_> = others.filter(|one| !one.rebuilding).collect();
        let needed = topology.meets_quorum(at, at.replicas.len(), others.iter().copied());
        let leaver = leaver.map(|leaver| (source(leaver), needed));
        let sources = leaver.into_iter().chain(each(topology, &others));
        Self::new(sources.collect(), needed, Path::Full, moves.began)
    }

    fn rebuild(
        topology: &Topology,
        at: &Partition,
        readers: &[&Replica],
        replica: &Replica,
    ) -> Option<Self> {
        let others: Vec<_> = readers
            .iter()
            .copied()
            .filter(|one| !one.rebuilding)
            .collect();
        let needed = topology.meets_quorum(at, readers.len(), others.iter().copied());
        Self::new(each(topology, &others), needed, Path::Full, replica.since)
    }

    /// The epoch that it is for: of the move, or of the stint that is rebuilt.
    #[must_use]
    pub const fn since(&self) -> Epoch {
        self.since
    }

    /// What `node` lacks of what any other replica of a partition holds (rule 8), but for those that are `spared`: it has
    /// seen all that they had. `None` where it is no replica, or the only one.
    #[must_use]
    pub fn repair(
        topology: &Topology,
        partition: PartitionId,
        node: NodeId,
        spared: &[Witness],
    ) -> Option<Self> {
        let at = topology.partition(partition)?;
        let members: Vec<_> = at.members().collect();
        members.iter().find(|one| one.node == node)?;
        let others: Vec<_> = members.into_iter().filter(|one| one.node != node).collect();
        let sources = each(topology, &others);
        let needed = sources.len();
        if needed == 0 {
            return None;
        }
        let task = Self::new(sources, needed, Path::Fast, Epoch::default())?;
        Some(Self {
            is_repair: true,
            spared: spared.to_vec(),
            ..task
        })
    }

    fn new(sources: Vec<(Source, usize)>, needed: usize, path: Path, since: Epoch) -> Option<Self> {
        let all: usize = sources.iter().map(|(_, counts)| counts).sum();
        (all >= needed).then_some(Self {
            sources,
            needed,
            path,
            since,
            is_repair: false,
            spared: Vec::new(),
        })
    }
}

/// Those that live, each for one.
fn each(topology: &Topology, replicas: &[&Replica]) -> Vec<(Source, usize)> {
    let living = replicas.iter().filter(|one| topology.lives(one.node));
    living.map(|one| (source(one), 1)).collect()
}

fn source(replica: &Replica) -> Source {
    let Replica {
        node, incarnation, ..
    } = *replica;
    Source { node, incarnation }
}
