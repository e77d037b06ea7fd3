//! The commands of a *renewal*, which gives a shard a later generation without losing a write or copying data.
//!
//! An undrop needs one if another namespace has had the name. `BeginRenewal` records the wanted generation. The
//! leader of the group then commits a [`Seal`], after which no leader changes the shard, and proposes
//! `FinishRenewal`. The voters found the next generation from their own copies.
//!
//! # Invariants
//! - `shard-renewal-1`: the founders of a renewed generation are the voters at the seal, so a majority of them
//!   has the seal.
//! - `shard-renewal-2`: a shard that awaits a renewal takes part in no split or merge.

use alloc::vec::Vec;

use ringwood_types::{Epoch, NamespaceId};

use crate::topology::command::Refused;
use crate::topology::feature::Feature;
use crate::topology::group::{Generation, Group, GroupId, GroupMember, Seal};
use crate::topology::shard_table::{AbortReason, SplitRefusal};
use crate::topology::state::{Change, Changed, Groups, Topology, distinct};

impl Topology {
    /// Returns the topology of a standalone node in which the shards of `namespace` have at least `generation`.
    /// They need no seal, because each has only one copy.
    #[must_use]
    pub fn with_generation(mut self, namespace: NamespaceId, generation: Generation) -> Self {
        for mut group in Vec::from_iter(self.groups.of(namespace).cloned()) {
            group.generation = group.generation.max(generation);
            self.store_group(group);
        }
        self
    }

    pub(crate) fn begin_renewal(&mut self, id: NamespaceId, generation: Generation) -> Change {
        let feature = Feature::GenerationFloors;
        if !self.supports(feature) {
            return Err(Refused::NotUpgraded { feature });
        }
        if self.groups.home_of(id).is_none() {
            return Err(Refused::UnknownNamespace { id });
        }
        if generation > Generation::LAST {
            return Err(Refused::GenerationsExhausted);
        }
        let is_behind = |one: &&Group| one.renewal.unwrap_or(one.generation) < generation;
        let behind = Vec::from_iter(self.groups.serving(id).filter(is_behind).cloned());
        if behind.is_empty() {
            return Ok(Changed::Nothing);
        }
        for mut group in behind {
            // INVARIANT shard-renewal-2
            self.abort_split_of(group.id, AbortReason::Renewal);
            group.renewal = Some(generation);
            self.store_group(group);
        }
        Ok(Changed::Something)
    }

    /// INVARIANT shard-renewal-1
    pub(crate) fn finish_renewal(
        &mut self,
        id: GroupId,
        seal: Seal,
        voters: &[GroupMember],
    ) -> Change {
        let sealed = Generation::of_index(seal.index);
        let mut group = self.groups.find_in_generation(id, sealed)?.clone();
        let Some(generation) = group.renewal.take() else {
            return Ok(Changed::Nothing);
        };
        let is_host = |voter: &GroupMember| group.hosts.contains(&voter.node);
        if voters.is_empty() || !distinct(voters) || !voters.iter().all(is_host) {
            return Err(Refused::InvalidVoters { group: id });
        }
        group.generation = generation;
        group.seal = Some(seal);
        group.voters = voters.to_vec();
        group.voters.sort_unstable();
        group.founders.clone_from(&group.voters);
        group.former_founders.clear();
        // All hosts stay until the new generation has reported.
        group.target_since = self.next_epoch();
        group.reported_index = 0;
        group.reported_epoch = Epoch::default();
        self.store_group(group);
        Ok(Changed::Something)
    }
}

impl Groups {
    /// INVARIANT shard-renewal-2
    pub(super) fn check_no_renewal(&self, namespace: NamespaceId) -> Result<(), Refused> {
        if self.of(namespace).any(|one| one.renewal.is_some()) {
            return Err(SplitRefusal::AnotherStage.into());
        }
        Ok(())
    }
}
