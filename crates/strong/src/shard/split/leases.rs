//! Divides the leases of a splitting shard (the *parent*) between the two new shards (its *children*). A
//! lease normally goes to the child that owns the *position* on the hash ring that its id contains.
//!
//! One entry ends a lease and deletes its keys, so they must stay on one shard. A lease from before the
//! conversion of its namespace, or before a change of routing, can have keys that are far from the position
//! in its id. If they all belong to the other child, the lease goes there too, and both children store
//! its new [home](LeaseHome).
//!
//! A lease may move again in a later split, which only the shards of that split record. Each home lies in
//! the shard that had the previous one, so a request that follows the homes arrives at the lease.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use ringwood_wire::Encoded;

use super::standing::Division;
use crate::format::{Effect, Effects, LeaseCheckpoint, LeaseHome, LeaseRow, Table, lease_key};
use crate::model::{KeyRange, LeaseId, Revision};
use crate::program::Halt;
use crate::shard::view::View;

/// The homes that the children get. They are fixed for one pass of the copy.
#[derive(Debug, Default)]
pub(super) struct Homes(BTreeMap<LeaseId, LeaseHome>);

impl Homes {
    /// Reads the parent's homes, and adds those of the leases that follow their keys.
    /// Returns a lease that prevents the split, if there is one.
    pub(super) fn plan(
        &mut self,
        view: &View<'_>,
        division: &Division,
    ) -> Result<Option<LeaseId>, Halt> {
        self.0
            .extend(view.lease_rows::<LeaseHome>(Table::LeaseHomes)?);
        for (lease, row) in view.lease_rows::<LeaseRow>(Table::Leases)? {
            if row.keys == 0 {
                continue;
            }
            let (side, keys) = (
                self.side_of(division, lease),
                key_positions(view, division, lease)?,
            );
            match (keys[side], keys[1 - side]) {
                (_, None) => {}
                (None, Some(position)) => {
                    self.0.insert(lease, LeaseHome(position));
                }
                _ => return Ok(Some(lease)),
            }
        }
        Ok(None)
    }

    /// Returns 0 for a lease of the lower child, and 1 for one of the upper child.
    pub(super) fn side_of(&self, division: &Division, lease: LeaseId) -> usize {
        division.side_of_position(self.0.get(&lease).map_or(lease.position(), |home| home.0))
    }

    /// Returns the changes that store the homes in a child.
    pub(super) fn rows(&self) -> Vec<Effect> {
        let mut effects = Effects::default();
        for (&lease, home) in &self.0 {
            effects.put_row(Table::LeaseHomes, lease_key(lease), home.to_vec().into());
        }
        effects.changes
    }
}

/// INVARIANT leases-2: gives the child's `revision` to the imported checkpoints that were valid at the
/// parent's revision `through`.
///
/// A child's revisions start far above its parent's. The child would otherwise take that jump for a loss of
/// entries, and ignore the checkpoints.
pub(in crate::shard) fn adopt_checkpoints(
    import: &mut Effects,
    through: Revision,
    revision: Revision,
) {
    for effect in &mut import.changes {
        if let Effect::Row {
            table: Table::LeaseCheckpoints,
            value: Some(row),
            ..
        } = effect
            && let Ok(checkpoint) = LeaseCheckpoint::decode(row)
            && checkpoint.is_valid_at(through)
        {
            *row = LeaseCheckpoint {
                revision,
                ..checkpoint
            }
            .to_vec()
            .into();
        }
    }
}

/// Returns, for each child, the position of one of the keys that `lease` has there.
fn key_positions(
    view: &View<'_>,
    division: &Division,
    lease: LeaseId,
) -> Result<[Option<u16>; 2], Halt> {
    let (mut positions, members) = ([None; 2], KeyRange::prefix(lease_key(lease)));
    view.visit(Table::LeaseKeys, &members, false, |row_key, found| {
        if !found.is_deleted() {
            let position = division.sharding.position(&row_key[members.start.len()..]);
            positions[division.side_of_position(position)] = Some(position);
        }
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(positions)
}
