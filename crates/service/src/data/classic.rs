//! The numeric versions, times and replica lists of the classic API style.
//!
//! A classic version must fit in 53 bits, so it is a shortened timestamp or revision:
//! ```text
//! eventual  milliseconds since 2020 (41 bits) | logical time (12 bits)
//! strong    generation (15 bits) | log index within the generation (38 bits)
//! ```
//! Each part saturates, so a later version never has a lower number.

use ringwood_env::UnixMillis;
use ringwood_node::Namespace;
use ringwood_strong::model::Revision;
use ringwood_types::Hlc;

use crate::backend::Backend;

const NUMBER_MAX: u64 = (1 << 53) - 1;
const YEAR_2020: UnixMillis = 1_577_836_800_000;
const LOGICAL_BITS: u32 = 12;
const INDEX_BITS: u32 = 38;

/// Completes the classic response to a write that has passed the gate.
#[derive(Clone, Copy)]
pub struct Classic<'a> {
    pub(crate) backend: &'a Backend,
}

impl Classic<'_> {
    /// Returns the names of the nodes that replicate a key. In a strong namespace, these are the
    /// voters of its shard.
    #[must_use]
    pub fn replica_names(self, namespace: &Namespace, key: &[u8]) -> Vec<String> {
        let node = &self.backend.node;
        let names = match namespace.policy().is_strong() {
            true => self.voter_names(namespace, key),
            false => node.placement().replica_names(namespace, key),
        };
        names.unwrap_or_else(|| vec![format!("node-{}", node.identity().node)])
    }

    fn voter_names(self, namespace: &Namespace, key: &[u8]) -> Option<Vec<String>> {
        let node = &self.backend.node;
        let (view, groups) = (node.view()?, node.groups()?.groups);
        let group = groups.get(node.strong_group(namespace, key));
        let voters = group.into_iter().flat_map(|group| &group.voters);
        Some(
            voters
                .filter_map(|one| Some(view.node(one.node)?.name.clone()))
                .collect(),
        )
    }

    /// Ensures that this node's next write gets a higher number than the write at `time`.
    pub fn advance_past(self, time: Hlc) {
        if number_of_time(time.later(1)) == number_of_time(time) {
            self.backend
                .node
                .advance_hybrid_time(Hlc::at(time.millis() + 1));
        }
    }
}

/// Returns the classic version of a write in an eventual namespace.
#[must_use]
pub fn number_of_time(time: Hlc) -> u64 {
    let logical = time.to_bits() - Hlc::at(time.millis()).to_bits();
    (time.millis().checked_sub(YEAR_2020)).map_or(0, |millis| pack(millis, logical, LOGICAL_BITS))
}

/// Returns the classic version of a write in a strong namespace.
#[must_use]
pub fn number_of_revision(revision: Revision) -> u64 {
    let generation = revision.generation();
    let index = revision.get() - Revision::start_of(generation).get();
    pack(generation.into(), index, INDEX_BITS)
}

/// Formats a time as in RFC 3339, rounded down to a second.
#[must_use]
pub fn date(time: UnixMillis) -> String {
    crate::tls::date(time / 1000).to_string()
}

fn pack(high: u64, low: u64, low_bits: u32) -> u64 {
    ((high << low_bits) | low.min((1 << low_bits) - 1)).min(NUMBER_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_keep_the_order_of_versions_and_fit_in_53_bits() {
        let (now, next) = (Hlc::at(1_801_389_600_000), Hlc::at(1_801_389_600_001));
        let times = [
            Hlc::ZERO,
            now,
            now.later(1),
            now.later(60_000),
            next,
            Hlc::at(u64::MAX),
        ];
        let revisions = [1, 2, 1 << 47, 1 << 48, 40 << 48, u64::MAX].map(Revision::new);
        for numbers in [times.map(number_of_time), revisions.map(number_of_revision)] {
            assert!(numbers.is_sorted_by(|a, b| a < b), "{numbers:?}");
            assert_eq!(numbers[5], NUMBER_MAX);
        }
        assert_eq!(date(next.millis()), "2027-01-31T10:00:00Z");
    }
}
