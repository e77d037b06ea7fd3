//! Stores the forecasts of the partitions whose purges are skipped, so that a start need not scan them.
//!
//! A record is rewritten once a thousandth of its partition has become garbage, and deleted once the
//! partition needs a scan. A missing or malformed record only causes a scan. A crash loses the counts of
//! its last seconds, and the daily scan finds that garbage.
//!
//! # Format
//! ```text
//! system key   "garbage/" | partition u16 (big-endian)
//! value        time of the scan | scanned | dead | list of (rounded expiry time | latest one | amount)
//! amount       records | bytes
//! ```

use std::mem;

use ringwood_env::UnixMillis;
use ringwood_lsm::{Batch, Keyspace};
use ringwood_types::{PartitionCount, PartitionId};
use ringwood_wire::{Encoded, encoded_fields};

use super::{Amount, Forecast, GarbageForecast};

/// A record is rewritten when it lacks one record or byte in this many.
const UNSTORED_ONE_IN: u64 = 1000;

struct Record {
    scanned_at: UnixMillis,
    scanned: Amount,
    dead: Amount,
    expiring: Vec<(UnixMillis, (UnixMillis, Amount))>,
}

encoded_fields!(Record {
    scanned_at,
    scanned,
    dead,
    expiring
});
encoded_fields!(Amount { records, len });

impl GarbageForecast {
    /// Reads the stored forecasts. Blocks on disk I/O.
    pub(in crate::storage) fn open(partitions: PartitionCount, system: &Keyspace) -> Self {
        let forecasts = Self::new(partitions);
        for partition in partitions.iter() {
            if let Ok(Some(stored)) = system.get(&key(partition))
                && let Ok(record) = Record::decode(&stored)
            {
                *forecasts.lock(partition) = Forecast {
                    scanned_at: Some(record.scanned_at),
                    stored_scan: Some(record.scanned_at),
                    scanned: record.scanned,
                    dead: record.dead,
                    expiring: record.expiring.into_iter().collect(),
                    ..Forecast::default()
                };
            }
        }
        forecasts
    }

    /// Makes the next batch rewrite all records, because the engine has refused the last one.
    pub(in crate::storage) fn on_changes_lost(&self) {
        for partition in self.partition_ids() {
            self.lock(partition).stored_scan = Some(0);
        }
    }

    /// Returns the batch that brings the stored forecasts up to date, if any is outdated.
    pub(in crate::storage) fn take_changes(
        &self,
        system: &Keyspace,
        now: UnixMillis,
    ) -> Option<Batch> {
        let mut changes = None;
        for partition in self.partition_ids() {
            let forecast = &mut *self.lock(partition);
            let scan = forecast.scanned_at.filter(|_| forecast.is_negligible(now));
            let has_grown = scan.is_some()
                && forecast
                    .unstored
                    .reaches_share(forecast.scanned, UNSTORED_ONE_IN);
            if mem::replace(&mut forecast.stored_scan, scan) == scan && !has_grown {
                continue;
            }
            forecast.unstored = Amount::default();
            let record = scan.map(|scanned_at| Record {
                scanned_at,
                scanned: forecast.scanned,
                dead: forecast.dead,
                expiring: forecast.expiring.clone().into_iter().collect(),
            });
            // The deletes that relieve a full disk must still cause a purge after a restart.
            let batch = changes.get_or_insert_with(|| Batch::new().allow_on_full_disk());
            let added = match record {
                Some(record) => batch.put(system.id(), &key(partition), &record.to_vec()),
                None => batch.delete(system.id(), &key(partition)),
            };
            added.expect("the key and the record are short");
        }
        changes
    }
}

fn key(partition: PartitionId) -> Vec<u8> {
    [&b"garbage/"[..], &partition.get().to_be_bytes()].concat()
}
