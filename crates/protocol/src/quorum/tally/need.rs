//! Counts the responses of one group of replicas, in total or region by region.

use super::{Impossible, Level};
use crate::replicas::{Members, RegionId, ReplicaSet};

/// The responses that are required from one group of replicas, such as the read set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Need {
    /// The required number of responses in all regions together.
    pub(super) total: usize,
    /// If the group spans regions, the level that each of its regions must reach.
    pub(super) each: Option<Level>,
    pub(super) group: Members,
}

impl Need {
    pub(super) fn of(
        replicas: &ReplicaSet,
        group: Members,
        level: Level,
    ) -> Result<Self, Impossible> {
        let each = (replicas.spans_regions() && level.spans_regions()).then_some(level);
        let mut need = Self {
            total: 0,
            each,
            group,
        };
        need.total = match each {
            Some(_) => (replicas.regions())
                .map(|region| need.in_region(replicas, region))
                .sum(),
            None => level.of(group.len())?,
        };
        Ok(need)
    }

    /// Computes the need of a read, and checks that the replicas that are not rebuilding can meet
    /// it. The quorum size depends on the full read set.
    pub(super) fn of_readable(replicas: &ReplicaSet, level: Level) -> Result<Self, Impossible> {
        let group = replicas.read_set().without(replicas.unreadable_filling());
        let need = Self::of(replicas, group, level)?;
        let readable = group.and(replicas.readable());
        if need.is_met(replicas, readable) {
            return Ok(need);
        }
        let mut short = (replicas.regions()).filter(|&one| need.is_short(replicas, one, readable));
        let (needed, readable) = match short.next() {
            Some(region) => (
                need.in_region(replicas, region),
                readable.and(replicas.members_in(region)),
            ),
            None => (need.total, readable),
        };
        let readable = readable.len();
        Err(Impossible::MoreThanReadable { needed, readable })
    }

    /// Returns the responses required in `region`, or 0 if the group does not span regions.
    fn in_region(&self, replicas: &ReplicaSet, region: RegionId) -> usize {
        match (self.each, self.group.and(replicas.members_in(region)).len()) {
            (None, _) | (_, 0) => 0,
            (Some(level), count) => level.of(count).unwrap_or(count),
        }
    }

    /// Returns whether too few replicas of `region` are in `responded`.
    pub(super) fn is_short(
        &self,
        replicas: &ReplicaSet,
        region: RegionId,
        responded: Members,
    ) -> bool {
        let counted = responded.and(self.group).and(replicas.members_in(region));
        counted.len() < self.in_region(replicas, region)
    }

    #[inline]
    pub(super) fn is_met(&self, replicas: &ReplicaSet, responded: Members) -> bool {
        responded.and(self.group).len() >= self.total
            && (self.each.is_none() || !self.has_short_region(replicas, responded))
    }

    #[inline(never)] // Keeps `is_met` small for the local levels.
    fn has_short_region(&self, replicas: &ReplicaSet, responded: Members) -> bool {
        (replicas.regions()).any(|region| self.is_short(replicas, region, responded))
    }
}
