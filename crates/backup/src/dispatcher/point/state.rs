//! [`PointState`]: the progress and the problems of the recovery points, which the leader reports to the other nodes.

use ringwood_env::UnixMillis;
use serde::{Deserialize, Serialize};

use crate::points::Confirmed;

/// The state of the points, which only the memory of the leader has. The other nodes ask for it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PointState {
    /// The URL of the target.
    pub url: String,
    /// The newest point, and the time up to which it is known to be current.
    pub confirmed: Option<Confirmed>,
    /// The cut of the latest successful attempt.
    pub cut: Option<UnixMillis>,
    /// Whether the chain was intact at its latest check, so that a backup can build on it.
    pub is_sound: bool,
    /// The number of points that the leader has written since it took over.
    pub written: u64,
    /// The cause of the latest attempt's failure.
    pub problem: Option<String>,
    /// The failures of the background work on the points.
    pub upkeep_problems: UpkeepProblems,
    /// The reason why the newest point scanned.
    pub scan_reason: Option<String>,
}

/// A kind of background work on the points of a target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UpkeepActivity {
    /// Merges the runs of several points.
    Merge,
    /// Removes the points that are no longer kept.
    Prune,
    /// Slowly verifies the stored objects.
    Verification,
}

/// The cause of the latest failure of each [`UpkeepActivity`]. Peers exchange it as a JSON array, in the order
/// of those variants.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpkeepProblems([Option<String>; 3]);

impl UpkeepProblems {
    /// Returns the problem of `activity`, which is `None` if its latest run has succeeded.
    pub fn of(&mut self, activity: UpkeepActivity) -> &mut Option<String> {
        &mut self.0[activity as usize]
    }

    /// Returns the problem that matters most. Damage outranks a failed prune, and that outranks a failed merge.
    #[must_use]
    pub fn into_worst(self) -> Option<String> {
        self.0.into_iter().flatten().next_back()
    }
}

impl PointState {
    /// Adopts the state of the leader. A new leader may not know the newest point yet.
    pub fn adopt(&mut self, mut latest: Self) {
        if latest.url == self.url && latest.cut.is_none() {
            latest.cut = self.cut;
            latest.confirmed = self.confirmed.take();
        }
        *self = latest;
    }
}
