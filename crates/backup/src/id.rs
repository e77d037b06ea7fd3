//! The identifiers of a backup and of the cluster that it was taken from.

use std::fmt;
use std::str::FromStr;
use std::time::{Duration, UNIX_EPOCH};

use ringwood_env::UnixMillis;
use ringwood_types::Ring;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The form of an id. `9` stands for a decimal digit and `f` for a hexadecimal one.
const PATTERN: &[u8] = b"99999999T999999Z-ffffffff";
/// The end of the year 9999, the last time that an id can show.
const LAST_TIME: UnixMillis = 253_402_300_799_000;

/// The id of a backup: its start time in UTC and a random suffix, such as
/// `20260314T020000Z-5c1f09ab`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct BackupId(String);

/// The text is not a backup id.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{0:?} is not a backup id; an id looks like 20260314T020000Z-5c1f09ab")]
pub struct InvalidId(String);

impl BackupId {
    /// Returns the id of a backup that begins at `now`.
    #[must_use]
    pub fn new(now: UnixMillis, random: u32) -> Self {
        let time = UNIX_EPOCH + Duration::from_millis(now.min(LAST_TIME));
        let time = humantime::format_rfc3339_seconds(time).to_string();
        Self(format!("{}-{random:08x}", time.replace(['-', ':'], "")))
    }

    /// Returns the start time without the suffix. Such texts sort in the order of time.
    pub(crate) fn second(&self) -> &str {
        self.0.split_once('-').map_or("", |(time, _)| time)
    }
}

impl TryFrom<String> for BackupId {
    type Error = InvalidId;

    fn try_from(text: String) -> Result<Self, InvalidId> {
        let fits = |(byte, form): (u8, &u8)| match form {
            b'9' => byte.is_ascii_digit(),
            b'f' => matches!(byte, b'0'..=b'9' | b'a'..=b'f'),
            _ => byte == *form,
        };
        match text.len() == PATTERN.len() && text.bytes().zip(PATTERN).all(fits) {
            true => Ok(Self(text)),
            false => Err(InvalidId(text)),
        }
    }
}

impl FromStr for BackupId {
    type Err = InvalidId;

    fn from_str(text: &str) -> Result<Self, InvalidId> {
        text.to_owned().try_into()
    }
}

impl fmt::Display for BackupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Identifies the cluster that a backup was taken from.
///
/// It is a hash of the cluster's ring, whose seed is random. Unlike the cluster id, it stays the
/// same when a standalone node becomes a cluster, and after `ringwood recover`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ClusterTag(String);

impl ClusterTag {
    /// Returns the tag of the cluster that has this ring.
    #[must_use]
    pub fn of(ring: Ring) -> Self {
        let hash = xxh3_64_with_seed(&ring.partitions().get().to_le_bytes(), ring.seed());
        Self(format!("{hash:016x}"))
    }
}

impl fmt::Display for ClusterTag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn id_shows_the_start_time_and_only_its_own_form_parses() {
        let id = BackupId::new(1_773_453_600_999, 0xab);
        assert_eq!(id.to_string(), "20260314T020000Z-000000ab");
        for id in [id, BackupId::new(0, 0), BackupId::new(u64::MAX, u32::MAX)] {
            assert_eq!(id.to_string().parse::<BackupId>().unwrap(), id);
        }
        for bad in [
            "",
            "latest",
            "20260314T020000Z-000000AB",
            "20260314T020000Z-../../ab",
        ] {
            assert!(bad.parse::<BackupId>().is_err(), "{bad}");
        }
    }
}
