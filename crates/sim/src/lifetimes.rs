//! The TTL model (invariant 19): when a value may, and when it must, have expired in simulated
//! time, allowing for clock skew.
//!
//! Invariant numbers refer to `docs/internals/invariants.md`.

use std::collections::BTreeMap;

use ringwood_env::UnixMillis;

use crate::history::{Op, OpId};
use crate::queue::{MILLI, Moment, SECOND};

/// How far a store's time may jump ahead at a restart to keep expired values expired (`expiry-1`).
const AHEAD_AFTER_START: Moment = 5 * SECOND;

/// How far a node with a wrong clock may be off: the skew limit of 500 ms, and as much for the round trip
/// in which it has sampled its peers.
const WRONG_CLOCK_ERROR: Moment = SECOND;

/// The longest TTL of a counter. A run has many windows of this length.
pub(crate) const WINDOW_SECONDS_MAX: u64 = 3;

/// The TTLs of a run, and the bounds on how far the nodes' clocks may differ.
#[derive(Default)]
pub(crate) struct Lifetimes {
    /// The TTL that the client requested for each write.
    pub(crate) seconds: BTreeMap<OpId, u64>,
    /// The expiry time that the coordinator assigned to each last-write-wins write.
    pub(crate) deadlines: BTreeMap<OpId, UnixMillis>,
    /// Whether all writes to counters have a TTL.
    pub(crate) has_windows: bool,
    /// The expiry time that the response to each such write has reported.
    pub(crate) windows: BTreeMap<OpId, Moment>,
    /// The largest difference between clocks that have not jumped.
    pub(crate) skew: Moment,
    /// When a node first restarted.
    pub(crate) first_restart: Option<Moment>,
    /// When a clock first jumped. After that no expiry time is guaranteed, because most clocks may
    /// be wrong or too few peers may be reachable.
    pub(crate) first_leap: Option<Moment>,
    /// Whether one clock has jumped while all others stay right. Its node must use their time.
    pub(crate) has_wrong_clock: bool,
}

impl Lifetimes {
    /// Whether `read` may miss `write` because the write has expired.
    pub(crate) fn may_be_over(&self, write: &Op, read: &Op) -> bool {
        let ended = read.ended.expect("it was answered");
        let latest = ended.saturating_add(self.doubt(ended));
        write.began <= ended && self.end(write).is_some_and(|end| end <= latest)
    }

    /// Checks that `write`, which `read` returned, had not certainly expired.
    pub(crate) fn check_shown(&self, write: &Op, read: &Op) -> Result<(), (u8, String)> {
        let doubt = self.doubt(read.ended.expect("it was answered"));
        match self.end(write) {
            Some(end) if end.saturating_add(doubt) < read.began => {
                Err((19, format!("{read:?} found {write:?}, expired at {end}")))
            }
            _ => Ok(()),
        }
    }

    fn end(&self, write: &Op) -> Option<Moment> {
        Some(write.began + self.seconds.get(&write.id)? * SECOND)
    }

    /// The largest possible difference between two nodes' times up to `now`, including their
    /// rounding to milliseconds.
    pub(crate) fn doubt(&self, now: Moment) -> Moment {
        let skew = self.skew + MILLI + Moment::from(self.has_wrong_clock) * WRONG_CLOCK_ERROR;
        match (self.first_leap, self.first_restart) {
            (Some(leap), _) if leap <= now => Moment::MAX,
            (_, Some(restart)) if restart <= now => skew + AHEAD_AFTER_START,
            _ => skew,
        }
    }
}
