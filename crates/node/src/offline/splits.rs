//! Corrects the topology of a recovery with the splits that the survivors' copies prove.
//!
//! # Invariants
//! - `recover-4` (1): a recovery never discards the best surviving copy of a key. It finishes each
//!   split that a copy proves, and the new cluster aborts the others. If no set of serving shards keeps all
//!   of the best copies, it refuses. `backup rescue` can then combine a parent with one of its children.

use std::collections::BTreeSet;

use ringwood_lsm::Db;
use ringwood_protocol::topology::{GroupId, Topology};
use ringwood_strong::salvage::{Evidence, Sources};

use super::lost_records::open_shards;
use crate::error::OpenError;
use crate::storage::catalog;

/// Returns the evidence of the copies in `db` whose namespaces exist. A copy that cannot be read
/// counts as lost, so that it does not prevent the recovery of other data.
pub(super) fn evidence(db: &Db, topology: &Topology) -> Vec<Evidence> {
    let Ok(Some((store, mut copies))) = open_shards(db) else {
        return Vec::new();
    };
    copies.retain(|copy| topology.groups().home_of(copy.group.namespace).is_some());
    copies
        .iter()
        .filter_map(|copy| Evidence::of(&store, copy).ok())
        .collect()
}

/// INVARIANT recover-4
pub(super) fn reconcile(old: &Topology, copies: &[Evidence]) -> Result<Topology, OpenError> {
    let mut new = old.clone();
    for namespace in BTreeSet::from_iter(old.groups().iter().map(|group| group.id.namespace)) {
        let table = old.groups().table(namespace).map(|table| &**table);
        let sources = Sources::choose(namespace, table, copies);
        if let Some(shard) = sources.misfit() {
            let group = GroupId { namespace, shard };
            return Err(OpenError::InterruptedSplit { group });
        }
        for shard in sources.finished() {
            new = new.with_finished_split(GroupId { namespace, shard });
        }
    }
    Ok(new)
}

/// Adds to `margin` the generations that splits may have used without the survivors' knowledge.
pub(super) fn generation_margin(topology: &Topology, margin: u16) -> u16 {
    let policies = (topology.namespaces()).filter_map(|one| catalog::decode(&one.policy));
    margin.saturating_add(
        policies
            .map(|one| one.split_generations())
            .max()
            .unwrap_or(0),
    )
}
