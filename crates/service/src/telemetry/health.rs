//! How the server is, and since when: what `/readyz` and the page of the node tell.

use std::sync::{Mutex, PoisonError};

use ringwood_api::json::NodeState;
use ringwood_env::UnixMillis;

/// Remembers since when the state is what it is. It changes unseen, and is found out by whoever looks;
/// the server looks once a second.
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

    /// When the server began to serve.
    pub fn started_at(&self) -> UnixMillis {
        self.started_at
    }

    /// Since when it is like this.
    pub fn since(&self, state: NodeState, now: UnixMillis) -> UnixMillis {
        // Two numbers are as good after a panic as before.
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
