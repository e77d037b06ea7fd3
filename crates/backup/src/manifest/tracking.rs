//! [`Tracking`]: the part of a part index from which the next backup learns what has changed.
//!
//! A release that does not know it scans everything, and so does this release if it is absent.

mod sample;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use bytes::Bytes;
use ringwood_env::UnixMillis;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::cuts::Pin;

pub(crate) use sample::Sample;

/// The state of one partition as the cluster knows it, and how the latest backup has read it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Tracking {
    /// The state of each namespace, by its id.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) known: BTreeMap<u32, Known>,
    /// The dropped namespaces whose keys may still be in the layers.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) dropped: BTreeSet<u32>,
    /// Whether a layer may have an entry that deletes all rows of its key.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) drops_rows: bool,
    #[serde(skip_serializing_if = "ReadReport::is_empty")]
    pub(crate) report: ReadReport,
    #[serde(skip)]
    pub(crate) is_worth_storing: bool,
}

impl Tracking {
    pub(crate) fn is_empty(&self) -> bool {
        self.known.is_empty() && !self.needs_format_7() && self.report.is_empty()
    }

    /// Returns whether the counts of a namespace in the part index are estimates.
    pub(crate) fn is_estimate(&self, namespace: u32) -> bool {
        (self.known.get(&namespace)).is_some_and(|known| known.is_estimate)
    }

    pub(crate) fn has_estimates(&self) -> bool {
        self.known.values().any(|known| known.is_estimate)
    }

    /// Returns whether an earlier release would misread the layers, or reject their counts.
    pub(crate) fn needs_format_7(&self) -> bool {
        self.drops_rows || !self.dropped.is_empty() || self.has_estimates()
    }

    /// Returns whether a part index without new entries should replace its base. Keeping the base is
    /// always correct, but may cause a scan later.
    pub(crate) const fn is_worth_storing(&self) -> bool {
        self.is_worth_storing
    }

    pub(crate) const fn report(&self) -> &ReadReport {
        &self.report
    }

    pub(crate) fn clear_report(&mut self) {
        self.report = ReadReport::default();
    }

    /// Makes the next backup scan, because it belongs to another history of the cluster.
    pub(crate) fn forget_positions(&mut self) {
        self.known.values_mut().for_each(Known::forget_position);
    }
}

/// The state of one namespace in one partition. A key hash is the XXH3-64 of a key.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Known {
    /// In an eventual namespace, the position whose earlier changes the layers contain.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) position: Option<Hex>,
    /// In a strong namespace, the state of each shard that the layers contain, and the stamp of its hold.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) shards: Vec<(Pin, u64)>,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) is_estimate: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) sample: Option<Sample>,
    /// Whether any value of an eventual namespace has had an expiry time.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) has_expiries: bool,
    /// The upload ids of the large values, by key hash.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) large: BTreeMap<u64, Vec<String>>,
    /// The hashes of the chunked strings that are stored as rows. A short one is stored as a value.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) chunked: BTreeSet<u64>,
    /// Whether the layers have all leases and leased keys of `shards`.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) covers_leases: bool,
    /// The hashes of the collections that were left out.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) omitted: BTreeSet<u64>,
    /// The time of the latest scan, or slice of the slow comparison.
    pub(crate) compared_at: UnixMillis,
    /// The key at which the next slice starts.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) compare_from: Hex,
}

impl Known {
    pub(crate) const fn has_position(&self) -> bool {
        self.position.is_some() || !self.shards.is_empty()
    }

    pub(crate) fn forget_position(&mut self) {
        self.position = None;
        self.shards.clear();
    }
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Bytes that are stored as hexadecimal text.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Hex(pub(crate) Bytes);

impl fmt::Display for Hex {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{:x}", self.0)
    }
}

impl Serialize for Hex {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Hex {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let text = String::deserialize(from)?;
        let byte = |at: usize| u8::from_str_radix(text.get(at..at + 2)?, 16).ok();
        let bytes: Option<Bytes> = (0..text.len()).step_by(2).map(byte).collect();
        bytes
            .map(Self)
            .ok_or_else(|| D::Error::custom("invalid hexadecimal text"))
    }
}

/// The exceptions from reading only the changes, in one backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReadReport {
    /// The namespaces that were scanned in at least one partition although the base has their keys, by id.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub scans: BTreeMap<u32, ScanReason>,
    /// The number of keys that the slow comparison found to be wrong in the base, although no change had
    /// been reported for them. This backup has corrected them.
    #[serde(skip_serializing_if = "is_default")]
    pub missed_keys: u64,
}

impl ReadReport {
    /// Returns whether there is nothing to report.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.scans.is_empty() && self.missed_keys == 0
    }

    /// Adds the report of another partition.
    pub fn merge(&mut self, other: &Self) {
        self.scans.extend(&other.scans);
        self.missed_keys = self.missed_keys.saturating_add(other.missed_keys);
    }
}

/// The reason why a backup has scanned a namespace instead of reading its changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ScanReason {
    /// Some nodes could not report their changes. Only stored backups have this reason.
    NotUpgraded,
    /// The base does not record the state of the namespace.
    NoPosition,
    /// The cluster has dropped the deletes or the log entries since the base.
    ChangesGone,
    /// The base has read another history of the namespace.
    OtherHistory,
    /// The only replica of a partition was replaced.
    ReplicasChanged,
    /// A shard has split or merged.
    ShardsChanged,
    /// A shard was flushed, or has received a load.
    Cleared,
    /// The changed keys exceed the memory of a task.
    TooManyChanges,
    /// An object of the base is missing or corrupt.
    DamagedBase,
    /// The base has omitted the leases, because some nodes ran an earlier release.
    LeasesOmitted,
    /// A reason that only a later release knows.
    #[serde(other)]
    Other,
}

impl fmt::Display for ScanReason {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::NotUpgraded => "the cluster had not finished its upgrade",
            Self::NoPosition => "the previous backup does not record how far it has read",
            Self::ChangesGone => "the cluster no longer has the changes since the previous backup",
            Self::OtherHistory => "the data was restored or recovered after the previous backup",
            Self::ReplicasChanged => "the only replica of a partition has changed",
            Self::ShardsChanged => "a shard has split or merged",
            Self::Cleared => "a shard was flushed or loaded",
            Self::TooManyChanges => "too many keys have changed",
            Self::DamagedBase => "the previous backup is damaged",
            Self::LeasesOmitted => "the previous backup does not contain leases",
            Self::Other => "the changes were not known",
        })
    }
}
