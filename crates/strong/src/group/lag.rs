//! Detects that a follower does not keep up with the committed log.
//!
//! A follower whose disk hangs still answers heartbeats, so it keeps its leader. Its watches would
//! look idle and miss every event. The follower therefore measures how long it takes to apply an
//! index that the leader has announced as committed. The cause of the delay does not matter.

use std::time::Duration;

use ringwood_protocol::Time;
use ringwood_protocol::raft::Index;

/// A follower lags if it has not applied a committed entry after this time.
const LAG_MAX: Duration = Duration::from_millis(300);
/// It then counts as lagging for this long, so that a slow disk does not delay each new event.
const RECOVERY: Duration = Duration::from_secs(3);

/// The distance between a follower and its leader, in time.
#[derive(Debug, Default)]
pub(super) struct Lag {
    /// The commit index in the leader's latest append.
    announced: Index,
    /// A committed index that is not applied yet, and the time by which it should be.
    awaited: Option<(Index, Time)>,
    lags_until: Time,
}

impl Lag {
    /// Records the commit index of an append, even of one that the follower drops.
    pub(super) fn on_append(&mut self, commit: Index, applied: Index) {
        // A follower that needs old entries or a snapshot gets heartbeats without a commit index.
        self.announced = match commit == Index::ZERO {
            true => applied.next(),
            false => commit,
        };
    }

    /// Compares the applied index with the announced one.
    pub(super) fn update(&mut self, now: Time, applied: Index) {
        if self.announced <= applied {
            self.awaited = None;
            return;
        }
        match self.awaited.filter(|&(index, _)| applied < index) {
            Some((_, due)) if now < due => return,
            Some(_) => self.lags_until = now.after(RECOVERY),
            None => {}
        }
        self.awaited = Some((self.announced, now.after(LAG_MAX)));
    }

    pub(super) fn is_excessive(&self, now: Time) -> bool {
        now < self.lags_until
    }

    pub(super) fn next_deadline(&self) -> Option<Time> {
        self.awaited.map(|(_, due)| due)
    }
}
