//! Sets the time of a stopped node back to the system clock.
//!
//! A node's stored time never decreases. After the system clock has been far ahead, correcting that
//! clock is therefore not enough. The reset lowers the engine's time, the stored bound for the
//! timestamps of new versions, and the stored times of ownerless writes (the intent fence and
//! floor).
//!
//! If the system clock is ahead of the stored time instead, the reset confirms that clock.
//!
//! It also drops the key indexes, because they may lack a key that the reset makes visible again.

use ringwood_lsm::{ClockReset, Db, Error, Options};

use crate::error::OpenError;
use crate::node::{HINTS, SYSTEM, expiry_filters};
use crate::storage::{self, key_index};

/// Durably sets the time of a node's data directory back to the system clock. No process may have
/// the directory open. See [`ringwood_lsm::reset_clock`] for the effect on keys with a TTL.
///
/// Existing versions keep their timestamps. Later versions get the correct time, so they look older
/// in a comparison by timestamp alone.
///
/// # Errors
/// [`OpenError::Engine`] or [`OpenError::DamagedSystemRecord`]. An interrupted reset, for example
/// on a full disk, loses nothing and continues when it is run again.
pub fn reset_clock(engine: &Options) -> Result<ClockReset, OpenError> {
    let options = Options {
        create: false,
        expiry_filters: expiry_filters(),
        ..engine.clone()
    };
    drop_key_indexes(&options)?;
    let mut reset = ringwood_lsm::reset_clock(&options)?;
    let db = Db::open(options)?;
    db.confirm_clock(reset.now);
    match db.keyspace(SYSTEM) {
        Ok(system) => {
            storage::end_probation(&db, &system)?;
            // An interrupted reset may have left the timestamp mark ahead of the engine's time.
            if let Some(mark) = storage::reset_time_mark(&db, &system, reset.now)? {
                reset.before = reset.before.max(mark);
                reset.taken_back = true;
            }
        }
        Err(Error::NoSuchKeyspace { .. }) => {}
        Err(error) => return Err(error.into()),
    }
    if let (Ok(system), Ok(hints)) = (db.keyspace(SYSTEM), db.keyspace(HINTS)) {
        storage::hint_store::reset_intent_marks(&db, &system, &hints, reset.now)?;
    }
    db.close()?;
    Ok(reset)
}

/// INVARIANT key-index-3: a key that the reset makes visible again may have lost its row.
fn drop_key_indexes(options: &Options) -> Result<(), Error> {
    let open = |read_only| {
        Db::open(Options {
            read_only,
            threads: 0,
            ..options.clone()
        })
    };
    if open(true)?.keyspace(key_index::KEYSPACE).is_err() {
        return Ok(());
    }
    let db = open(options.read_only)?;
    db.drop_keyspace(key_index::KEYSPACE)?;
    db.close()
}
