//! Stores the forecasts and marks of the large partitions, so that a start need not read all of them.
//!
//! A record is rewritten once a thousandth of its partition has become garbage. Its time is 0 while the
//! partition needs a pass. A missing or malformed record only causes a full pass. A crash loses the counts
//! of its last seconds, and the daily pass finds that garbage. A mark is written after the purges of its
//! pass, so it cannot outlive them.
//!
//! # Format
//! ```text
//! system key   "garbage/" | partition u16 (big-endian)
//! value        time of the scan | scanned | dead | list of (rounded expiry time | latest one | amount)
//! amount       records | bytes
//!
//! system key   "garbage-mark/" | partition u16 (big-endian)
//! value        peak size on disk | position | earliest deadline | optional (number | time) | namespaces
//! ```

use std::mem;

use ringwood_env::UnixMillis;
use ringwood_lsm::{Batch, Keyspace};
use ringwood_types::{PartitionCount, PartitionId};
use ringwood_wire::{Encoded, encoded_fields};

use super::mark::PurgeMark;
use super::{Amount, Forecast, GarbageForecast, SKIPPED_LEN_MIN};

/// A record is rewritten when it lacks one record or byte in this many.
const UNSTORED_ONE_IN: u64 = 1000;
const COUNTS_PREFIX: &[u8] = b"garbage/";
const MARK_PREFIX: &[u8] = b"garbage-mark/";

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
            if let Ok(Some(stored)) = system.get(&key(COUNTS_PREFIX, partition))
                && let Ok(record) = Record::decode(&stored)
            {
                let stored = system.get(&key(MARK_PREFIX, partition)).ok().flatten();
                let mark = stored.and_then(|stored| <(u64, PurgeMark)>::decode(&stored).ok());
                let (disk_len_max, mark) = mark.unzip();
                *forecasts.lock(partition) = Forecast {
                    mark,
                    disk_len_max: disk_len_max.unwrap_or(0),
                    scanned_at: Some(record.scanned_at).filter(|time| *time > 0),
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
            let mut forecast = self.lock(partition);
            forecast.stored_scan = Some(UnixMillis::MAX);
            forecast.is_mark_unstored = true;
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
            let is_marked = forecast.mark.is_some() && forecast.scanned.len >= SKIPPED_LEN_MIN;
            let scan = scan.or(is_marked.then_some(0));
            let has_new_mark = is_marked && forecast.is_mark_unstored;
            let has_grown = scan.is_some()
                && forecast
                    .unstored
                    .reaches_share(forecast.scanned, UNSTORED_ONE_IN);
            if mem::replace(&mut forecast.stored_scan, scan) == scan && !has_grown && !has_new_mark
            {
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
            let mut store = |prefix, value: Option<Vec<u8>>| {
                let added = match value {
                    Some(value) => batch.put(system.id(), &key(prefix, partition), &value),
                    None => batch.delete(system.id(), &key(prefix, partition)),
                };
                added.expect("the key and the record are short");
            };
            store(COUNTS_PREFIX, record.map(|record| record.to_vec()));
            if has_new_mark || !is_marked {
                let mark = forecast.mark.clone().filter(|_| is_marked);
                store(
                    MARK_PREFIX,
                    mark.map(|mark| (forecast.disk_len_max, mark).to_vec()),
                );
                forecast.is_mark_unstored = !is_marked;
            }
        }
        changes
    }
}

fn key(prefix: &[u8], partition: PartitionId) -> Vec<u8> {
    [prefix, &partition.get().to_be_bytes()].concat()
}
