//! [`Position`]: the progress of a mirror, which is stored with the data of its destination.
//!
//! Any machine can therefore resume the mirror, and a destination that starts from an older disk has the
//! position that belongs to its data.

use std::sync::LazyLock;
use std::time::SystemTime;

use anyhow::{Context, Result};
use ringwood_api::json::{Feeder, PositionBody, PositionReply};
use ringwood_client::blocking::Wait;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::side::Side;

/// The name under which the feeder of a standby stores its position.
pub(crate) const POSITION: &str = "standby";
/// A mirror counts as running if it has stored its position within this many milliseconds. That is
/// several times the interval at which it does so.
const LIVE_MS: u64 = 10_000;

/// Tells this process from other mirrors. The time makes it unique among containers with equal ids.
pub(super) static THIS_PROCESS: LazyLock<String> = LazyLock::new(|| {
    let time = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    format!("{}.{}", std::process::id(), time.as_nanos())
});

/// The stored state of a mirror.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Position {
    /// The name of the source.
    pub(super) source: String,
    /// The uid of the source. A server of an earlier release sends none.
    pub(super) source_uid: Option<String>,
    pub(super) destination_uid: String,
    /// The cursor of the source's change feed.
    pub(super) cursor: Option<String>,
    /// The last key of a single copy.
    pub(super) last_key: Option<Vec<u8>>,
    /// Whether the first copy is complete.
    pub(super) is_complete: bool,
    /// Whether the destination may differ in keys that the feed will not deliver.
    pub(super) needs_comparison: bool,
    /// Whether a walk may delete the keys that the source lacks (`mirror-2`).
    pub(super) may_delete: bool,
    pub(super) doubt: Option<Doubt>,
    /// The process that has stored the position.
    pub(super) holder: String,
    pub(super) feeder: Feeder,
    /// Whether that process is switching to the destination.
    pub(super) is_switch: bool,
    /// The uids of the namespaces that the source follows, directly or through others.
    pub(super) upstream: Vec<String>,
    /// The term in which a mirror left the destination as a primary, after its comparison. In any
    /// other term, a primary has been promoted.
    pub(super) released: Option<u64>,
}

/// The keys on which an earlier write may still land, or may have landed late.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Doubt {
    /// The keys that the feed delivers after this cursor.
    Since(String),
    Anywhere,
}

/// The result of reading a position.
#[derive(Debug, Default)]
pub(super) struct Stored {
    pub(super) position: Option<Position>,
    /// Identifies the write that has stored the position.
    pub(super) serial: u64,
    age_ms: Option<u64>,
    /// The lag that the destination reports, which includes the age.
    pub(super) lag_ms: Option<u64>,
}

impl Position {
    /// Returns the position of a mirror that has copied nothing yet.
    pub(super) fn new(source: &Side, destination_uid: &str) -> Self {
        Self {
            source: source.name().to_owned(),
            source_uid: source.uid.clone(),
            destination_uid: destination_uid.to_owned(),
            ..Self::default()
        }
    }

    pub(super) fn to_body(&self) -> PositionBody {
        PositionBody {
            state: serde_json::to_string(self).expect("a position is valid JSON"),
            ..PositionBody::default()
        }
    }

    /// Records that a late write may affect the keys in `doubt` too.
    pub(super) fn add_doubt(&mut self, doubt: Doubt) {
        // An earlier cursor covers a later one.
        if self.doubt.is_none() || doubt == Doubt::Anywhere {
            self.doubt = Some(doubt);
        }
    }

    /// Returns the keys that a mirror writes next from this position.
    pub(super) fn next_keys(&self) -> Doubt {
        (self.cursor.clone()).map_or(Doubt::Anywhere, Doubt::Since)
    }
}

impl Stored {
    /// Reads the position of the mirror with `prefix` from its destination.
    pub(super) fn read(side: &Side, prefix: &str) -> Result<Self> {
        let reply = fetch(side, &name_for(prefix))?;
        let state = reply.state.filter(|state| !state.is_empty());
        Ok(Self {
            // The feeder of an import stores another kind of state.
            position: state.and_then(|state| serde_json::from_str(&state).ok()),
            serial: reply.serial,
            age_ms: reply.age_ms,
            lag_ms: reply.lag_ms,
        })
    }

    /// Returns the position if its mirror is running.
    pub(super) fn live(self) -> Option<Position> {
        let is_recent = self.age_ms.is_some_and(|age| age < LIVE_MS);
        (self.position).filter(|position| is_recent && position.released.is_none())
    }
}

/// Returns the name of the position of a mirror with `prefix`.
pub(super) fn name_for(prefix: &str) -> String {
    if prefix.is_empty() {
        return POSITION.to_owned();
    }
    let hash = Sha256::digest(prefix);
    format!("prefix-{}", base16ct::lower::encode_string(&hash[..8]))
}

pub(super) fn fetch(side: &Side, name: &str) -> Result<PositionReply> {
    let read = || side.client.admin().position(side.name(), name).wait();
    (side.retry.run(read)).with_context(|| format!("cannot read the position in {}", side.name()))
}

/// Stores a position, and returns its serial number.
pub(super) fn store(side: &Side, name: &str, body: &PositionBody) -> Result<u64> {
    let admin = side.client.admin();
    let write = || admin.store_position(side.name(), name, body).wait();
    let reply = side.retry.run(write);
    Ok(reply
        .context("cannot store the position in the destination")?
        .serial)
}
