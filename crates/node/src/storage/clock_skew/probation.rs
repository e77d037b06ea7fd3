//! Confirms the time of a node without peers, after a start far ahead of its last write.
//!
//! Such a node cannot tell a long downtime from a wrong clock. Its engine hides the data that has
//! expired in the *lead*, the span between the last write and the clock, but deletes none of it. A
//! member's peers confirm the lead within seconds. A single node confirms it once the clock has kept
//! it for [`PERIOD`] of running time, so that no operator is needed.
//!
//! The engine's confirmed time advances only while the node runs. It therefore measures the period
//! across restarts. Only the smallest lead of the period is confirmed, so a later leap gets a period
//! of its own.
//!
//! # Format
//! Keyspace `system`, key `clock-probation`, present only during a period. Both numbers are
//! milliseconds, and little-endian.
//! ```text
//! confirmed time at the start of the period u64 | smallest lead u64
//! ```

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ringwood_env::UnixMillis;
use ringwood_lsm::{Batch, Db, Durability, Error, Keyspace};
use ringwood_types::bytes::{Reader, Writer};

/// The time that an operator has to notice a wrong clock. Data of an earlier run occupies its space
/// for this much longer.
const PERIOD: Duration = Duration::from_hours(24);
/// The lead varies as the clocks drift. A fall by up to this many milliseconds is not recorded.
const DRIFT_MS_MAX: u64 = 60_000;
const KEY: &[u8] = b"clock-probation";

/// The reviewer of the record.
#[derive(Debug, Default)]
pub(crate) struct Probation {
    /// Whether the record is known to be absent.
    is_absent: AtomicBool,
}

impl Probation {
    /// Starts, continues or ends the period. Call this about once per second while the node has no
    /// peers. It may wait for the disk.
    pub(crate) fn review(&self, db: &Db, system: &Keyspace) -> Result<(), Error> {
        let clock = db.clock();
        let lead = u64::try_from(clock.unconfirmed().as_millis()).unwrap_or(u64::MAX);
        if lead == 0 {
            if !self.is_absent.load(Ordering::Relaxed) {
                end_probation(db, system)?;
                self.is_absent.store(true, Ordering::Relaxed);
            }
            return Ok(());
        }
        self.is_absent.store(false, Ordering::Relaxed);
        let confirmed = clock.confirmed(db.now());
        match load(system)? {
            None => store(db, system, confirmed, lead),
            Some((start, smallest))
                if Duration::from_millis(confirmed.saturating_sub(start)) >= PERIOD =>
            {
                // ORDER: a record that outlived the confirmation would confirm the next lead at once.
                end_probation(db, system)?;
                db.confirm_clock(confirmed.saturating_add(lead.min(smallest)));
                Ok(())
            }
            Some((start, smallest)) if lead.saturating_add(DRIFT_MS_MAX) < smallest => {
                store(db, system, start, lead)
            }
            Some(_) => Ok(()),
        }
    }
}

/// Durably removes the record, if there is one.
pub(crate) fn end_probation(db: &Db, system: &Keyspace) -> Result<(), Error> {
    if system.get(KEY)?.is_some() {
        let mut batch = Batch::new().allow_on_full_disk();
        batch.delete(system.id(), KEY)?;
        db.write(&batch, Durability::Synced)?;
    }
    Ok(())
}

fn load(system: &Keyspace) -> Result<Option<(UnixMillis, u64)>, Error> {
    Ok(system.get(KEY)?.and_then(|stored| {
        let mut reader = Reader(&stored);
        Some((reader.u64()?, reader.u64()?))
    }))
}

fn store(db: &Db, system: &Keyspace, start: UnixMillis, lead: u64) -> Result<(), Error> {
    let mut value = Writer::new();
    value.u64(start);
    value.u64(lead);
    // A full disk may wait for the expired data to go.
    let mut batch = Batch::new().allow_on_full_disk();
    batch.put(system.id(), KEY, &value.into_vec())?;
    db.write(&batch, Durability::Synced).map(drop)
}
