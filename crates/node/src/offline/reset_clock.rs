//! Takes a node's time back: the engine's, and that of the versions it mints.

use std::collections::BTreeMap;
use std::sync::Arc;

use ringwood_lsm::{ClockReset, Db, Error, ExpiryFilter, Options};

use crate::error::OpenError;
use crate::node::{DATA, SYSTEM};
use crate::storage;

/// For whoever opens a node's store without the node: what has expired stays for its other replicas.
#[must_use]
pub fn expiry_filters() -> BTreeMap<String, Arc<dyn ExpiryFilter>> {
    let filter: Arc<dyn ExpiryFilter> = Arc::new(storage::Elsewhere::default());
    let counts = Arc::new(storage::Remembered::default());
    BTreeMap::from([(DATA.into(), filter), (SYSTEM.into(), counts)])
}

/// Takes the time of a node's directory back to what the machine's clock says, where a wrong clock was
/// believed that was ahead of it. No process may have it open. Durable on return. What it means for keys
/// that expire, see [`ringwood_lsm::reset_clock`].
///
/// Versions that were minted meanwhile stay as they are; later ones have the right time, so to whoever
/// compares times alone they are older.
///
/// # Errors
/// [`OpenError::Engine`]: one that ended half-way, say on a full disk, is done again and goes on from there;
/// nothing is lost. [`OpenError::DamagedSystemRecord`].
pub fn reset_clock(engine: &Options) -> Result<ClockReset, OpenError> {
    let options = Options {
        create: false,
        expiry_filters: expiry_filters(),
        ..engine.clone()
    };
    let mut reset = ringwood_lsm::reset_clock(&options)?;
    let db = Db::open(options)?;
    match db.keyspace(SYSTEM) {
        Ok(system) => {
            // A reset that ended in between leaves the mark.
            if let Some(mark) = storage::take_time_back(&db, &system, reset.now)? {
                reset.before = reset.before.max(mark);
                reset.taken_back = true;
            }
        }
        Err(Error::NoSuchKeyspace { .. }) => {}
        Err(error) => return Err(error.into()),
    }
    db.close()?;
    Ok(reset)
}
