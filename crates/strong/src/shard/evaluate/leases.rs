//! Evaluates the operations on leases and locks on a shard's leader.
//!
//! A *lease* is a timer whose end deletes the keys that are attached to it. It *covers* the keys that may
//! be attached. A *lock* is a key that is attached to its holder's lease. The functions here change only
//! a `Draft`, which collects a request's writes before they are logged.
//!
//! The id of a lease contains a *position* on the hash ring. The lease is on the shard that owns this
//! position, unless a split has given it another one, its [home](LeaseHome). A request that names only
//! the lease follows the homes. A write of a key goes to the shard of the key, and must find the lease
//! there.

use bytes::Bytes;
use ringwood_wire::Encoded;
use xxhash_rust::xxh3::xxh3_64;

use crate::format::{Deletion, LeaseHome, LeaseKind, LeaseRow, Table, lease_key};
use crate::injected_bugs::{Plant, is_planted};
use crate::model::{DeleteCause, Error, Lease, LeaseId, Limit, NewLease, OpResult, Record, limits};
use crate::program::Halt;
use crate::shard::draft::Draft;

/// Reads a lease that must exist.
pub(in crate::shard) fn live_lease(draft: &mut Draft<'_>, lease: LeaseId) -> Result<Lease, Halt> {
    let Some(row) = draft.lease(lease)? else {
        check_not_moved(draft, lease)?;
        return Err(Error::LeaseNotFound { lease }.into());
    };
    Ok(Lease {
        id: lease,
        ttl_seconds: row.ttl_seconds,
        keys: row.keys,
    })
}

/// Reads those of the leases `ids` that still exist.
pub(in crate::shard) fn live_leases(
    draft: &mut Draft<'_>,
    ids: &[LeaseId],
) -> Result<Vec<Lease>, Halt> {
    // A lease may be missing from `ids` because of an entry that is not committed yet.
    draft.view.observe(draft.environment.last);
    let leases = ids.iter().map(|&id| live_lease(draft, id));
    leases
        .filter(|lease| !matches!(lease, Err(Halt::Failed(Error::LeaseNotFound { .. }))))
        .collect()
}

/// Ends a lease, and returns the number of keys that this deletes.
pub(in crate::shard) fn revoke(draft: &mut Draft<'_>, lease: LeaseId) -> Result<u64, Halt> {
    let count = live_lease(draft, lease)?.keys;
    let row = draft.lease(lease)?;
    let mut is_large = row.is_some_and(|row| !draft.fits_one_entry(row));
    if is_large && draft.must_fit {
        return Err(Limit::LeaseKeys.into());
    }
    let attached = match is_large {
        true => Vec::new(),
        false => draft.keys_of(lease)?,
    };
    let mut listed = Vec::new();
    let mut values_len = 0;
    for key in attached {
        if let Some(record) = draft.get_stored(&key)?
            && record.lease == Some(lease)
        {
            values_len += record.value.len();
            listed.push((key, (&record).into()));
        }
        if draft.may_defer() && listed.len() > 1 && values_len > draft.environment.entry_len_max {
            is_large = true;
            break;
        }
    }
    // etcd's watchers need the values, which a single entry would drop.
    let keys = if is_large || draft.may_defer() && !draft.has_room_for(&listed) {
        let from = Bytes::new();
        draft.defer(Deletion::Lease { lease, from });
        count
    } else {
        listed.sort_unstable_by(|a, b| a.0.cmp(&b.0));
        listed.dedup_by(|a, b| a.0 == b.0);
        for (key, footprint) in &listed {
            draft.delete(key, *footprint, DeleteCause::LeaseEnded)?;
        }
        listed.len() as u64
    };
    draft.set_lease(lease, None);
    Ok(keys)
}

pub(super) fn grant(
    draft: &mut Draft<'_>,
    new: NewLease,
    ttl_seconds: u32,
) -> Result<OpResult, Halt> {
    draft.check_space(0)?;
    // A restore may put the leases of several shards into one.
    let is_limited = !matches!(new, NewLease::Restored { .. });
    if is_limited && draft.environment.leases >= limits::LEASES_MAX {
        return Err(Limit::Leases.into());
    }
    let id = match new {
        NewLease::Chosen { id } if is_unused(draft, id)? => {
            check_not_moved(draft, id).map(|()| id)?
        }
        NewLease::Chosen { id } => return Err(Error::LeaseExists { lease: id }.into()),
        NewLease::At { position } => unused_lease_id(draft, position)?,
        NewLease::Restored { id, remaining_ms } if is_unused(draft, id)? => {
            draft.set_remaining(id, remaining_ms);
            id
        }
        NewLease::Restored { id, .. } => {
            return live_lease(draft, id).map(|lease| OpResult::Granted { lease });
        }
    };
    let kind = if draft.environment.sharding.is_splittable() && home(draft, id)?.is_none() {
        LeaseKind::OneGroup
    } else {
        LeaseKind::WholeShard
    };
    let row = LeaseRow {
        kind,
        ttl_seconds,
        keys: 0,
        keys_len: 0,
    };
    draft.set_lease(id, Some(row));
    draft.environment.leases += 1;
    draft.changes.grows = true;
    live_lease(draft, id).map(|lease| OpResult::Granted { lease })
}

/// Hashes the namespace and the revision, which never repeat together. The holder of an ended lease is therefore
/// most unlikely to meet a lease with the same id, even after a restore or an undrop under another name.
fn unused_lease_id(draft: &mut Draft<'_>, position: u16) -> Result<LeaseId, Halt> {
    let mut salt =
        (u64::from(draft.environment.lease_salt) << 32) + draft.environment.leases as u64;
    loop {
        let bits = xxh3_64(&(draft.environment.last, salt).to_vec());
        let id = LeaseId::at(position, bits);
        if is_unused(draft, id)? {
            return Ok(id);
        }
        salt += 1;
    }
}

/// A lease that this transaction has revoked counts as used, because its timer still runs.
fn is_unused(draft: &mut Draft<'_>, id: LeaseId) -> Result<bool, Halt> {
    Ok(!draft.has_written_lease(id) && draft.lease(id)?.is_none())
}

pub(super) fn lock(
    draft: &mut Draft<'_>,
    key: &Bytes,
    lease: LeaseId,
    value: &Bytes,
) -> Result<OpResult, Halt> {
    if !is_planted(Plant::DeadLeaseAcquires) {
        check_covers(draft, lease, key)?;
    }
    let revision = draft.environment.revision;
    if let Some(holder) = draft.get(key)? {
        let token = holder.created.or(revision);
        return Ok(match holder.lease == Some(lease) {
            true => OpResult::Locked { token },
            false => OpResult::Busy { token },
        });
    }
    let record = Record {
        lease: Some(lease),
        value: value.clone(),
        ..Record::default()
    };
    draft.put(key, None, record)?;
    Ok(OpResult::Locked { token: revision })
}

/// Checks that `lease` exists and may cover `key`.
pub(super) fn check_covers(draft: &mut Draft<'_>, lease: LeaseId, key: &[u8]) -> Result<(), Halt> {
    let error = match draft.lease(lease)? {
        Some(row) if row.kind != LeaseKind::OneGroup => return Ok(()),
        Some(_) if draft.environment.sharding.position(key) == lease.position() => return Ok(()),
        None if is_local(draft, home(draft, lease)?.unwrap_or(lease.position())) => {
            Error::LeaseNotFound { lease }
        }
        _ => Error::LeaseOfOtherShard { lease },
    };
    Err(error.into())
}

/// Fails if another shard is responsible for the id `lease`.
fn check_not_moved(draft: &Draft<'_>, lease: LeaseId) -> Result<(), Halt> {
    match home(draft, lease)? {
        Some(position)
            if !is_local(draft, position) && !is_planted(Plant::MovedLeaseNotForwarded) =>
        {
            Err(Error::LeaseMoved { position }.into())
        }
        _ => Ok(()),
    }
}

/// Returns the position to which a split has moved `lease`. Homes need no locks, because they never
/// change while a shard serves.
fn home(draft: &Draft<'_>, lease: LeaseId) -> Result<Option<u16>, Halt> {
    if draft.environment.sharding.table().is_none() {
        return Ok(None);
    }
    let home = draft.view.row(Table::LeaseHomes, &lease_key(lease))?;
    Ok(home.map(|LeaseHome(position)| position))
}

fn is_local(draft: &Draft<'_>, position: u16) -> bool {
    let environment = &draft.environment;
    environment
        .sharding
        .owns_position(environment.shard, position)
}
