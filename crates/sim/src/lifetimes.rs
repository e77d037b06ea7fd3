//! Times to live, and what is promised of them in the world's own time (invariant 19).

use std::collections::BTreeMap;

use ringwood_env::UnixMillis;

use crate::history::{Op, OpId};
use crate::queue::{MILLI, Moment, SECOND};

/// How far a store's time may be ahead after a start, so that what has expired stays so (`expiry-1`).
const AHEAD_AFTER_START: Moment = 5 * SECOND;

/// The times to live of a world, and how far its nodes' times may be apart.
#[derive(Default)]
pub(crate) struct Lifetimes {
    /// What clients have asked for.
    pub(crate) seconds: BTreeMap<OpId, u64>,
    /// What coordinators have made of that, where the last write wins.
    pub(crate) deadlines: BTreeMap<OpId, UnixMillis>,
    /// Most that clocks differ which have not leapt.
    pub(crate) skew: Moment,
    /// When a node first came up again.
    pub(crate) first_restart: Option<Moment>,
    /// When a clock first leapt. From then on no moment is promised: most clocks may be wrong, or too few be heard.
    pub(crate) first_leap: Option<Moment>,
}

impl Lifetimes {
    /// Whether `read` may miss `write` for its time to live.
    pub(crate) fn may_be_over(&self, write: &Op, read: &Op) -> bool {
        let ended = read.ended.expect("it was answered");
        let latest = ended.saturating_add(self.doubt(ended));
        write.began <= ended && self.end(write).is_some_and(|end| end <= latest)
    }

    /// What was shown to `read` had not expired.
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

    /// Most that two nodes' times have differed until `now`. They count whole milliseconds.
    fn doubt(&self, now: Moment) -> Moment {
        match (self.first_leap, self.first_restart) {
            (Some(leap), _) if leap <= now => Moment::MAX,
            (_, Some(restart)) if restart <= now => self.skew + MILLI + AHEAD_AFTER_START,
            _ => self.skew + MILLI,
        }
    }
}
