//! Tracks how long the node has been in its current health state, for `/readyz` and the node
//! status.

use std::sync::{Mutex, PoisonError};

use ringwood_api::json::NodeState;
use ringwood_env::UnixMillis;

/// The last observed state and the time at which it was first observed.
///
/// State changes are not signalled. The server polls the state once a second.
#[derive(Debug)]
pub struct Health {
    started_at: UnixMillis,
    seen: Mutex<(NodeState, UnixMillis)>,
}

impl Health {
    /// Starts in the state `Ready`.
    pub fn new(started_at: UnixMillis) -> Self {
        Self {
            started_at,
            seen: Mutex::new((NodeState::Ready, started_at)),
        }
    }

    /// Returns the time at which the server started serving.
    pub fn started_at(&self) -> UnixMillis {
        self.started_at
    }

    /// Records that the node is in `state` at `now`, and returns the time at which it entered that
    /// state.
    pub fn since(&self, state: NodeState, now: UnixMillis) -> UnixMillis {
        // Poisoning is harmless, because the pair is replaced in one assignment.
        let mut seen = self.seen.lock().unwrap_or_else(PoisonError::into_inner);
        if seen.0 != state {
            *seen = (state, now);
        }
        seen.1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_state_lasts_until_another_is_seen() {
        let health = Health::new(10);
        assert_eq!(health.since(NodeState::Ready, 20), 10);
        assert_eq!(health.since(NodeState::DiskFull, 30), 30);
        assert_eq!(health.since(NodeState::DiskFull, 40), 30);
        assert_eq!(health.since(NodeState::Ready, 50), 50);
        assert_eq!(health.started_at(), 10);
    }
}
