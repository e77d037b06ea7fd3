//! Chooses the regions to which a quorum write is sent, and finds those in which it has failed.

use super::super::injected_bugs::Plant;
use super::super::replicas::RegionId;
use super::super::tally::Level;
use super::{Request, Write};

impl Write {
    /// Returns the regions that keep a write at `each-quorum` or `all` from its quorum.
    pub fn short_regions(&self) -> impl Iterator<Item = RegionId> + '_ {
        // Replicas with an outstanding request are to blame only if the others would have sufficed.
        let hoped = match self.rounds {
            0 => self.request.targets.reachable,
            _ => self.copies.durable.union(self.copies.asked),
        };
        let is_hopeless = (self.needs.short_regions(self.replicas(), hoped)).count() > 0;
        let counted = match is_hopeless || self.rounds == 0 {
            true => hoped,
            false => self.copies.durable,
        };
        self.needs.short_regions(self.replicas(), counted)
    }

    /// Narrows a set that spans regions to the replicas that the write is sent to.
    pub(super) fn narrow_targets(&mut self) {
        if !self.replicas().spans_regions() {
            return;
        }
        let Request { targets, level, .. } = &mut self.request;
        let replicas = targets.replicas;
        // A fixed origin in another region takes the write out of the local region. The write then
        // needs at least the requested copies in every region.
        let minter = self.minter.and_then(|minter| replicas.index(minter));
        if minter.is_some_and(|index| !replicas.local_members().contains(index)) {
            let local = replicas.local().read_set_len();
            *level = match level.of(local) {
                Ok(copies) if copies <= local / 2 + 1 && *level != Level::All => Level::EachQuorum,
                Ok(_) => Level::All,
                Err(_) => *level,
            };
        }
        if self.planted.has(Plant::RemoteAckCountsLocally) && *level == Level::Quorum {
            let majority = replicas.local().read_set_len() / 2 + 1;
            *level = Level::Exactly(u8::try_from(majority).unwrap_or(u8::MAX));
            self.request.order = *level;
        } else {
            *targets = targets.for_write(*level);
        }
    }
}
