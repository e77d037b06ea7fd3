//! Lifeguard's local health multiplier, which lengthens the probe timeouts of a node that is itself
//! slow.

use core::time::Duration;

/// The worst possible score.
const SCORE_MAX: u32 = 8;

/// The local health score. Zero is healthy, and each point lengthens the probe timeouts.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Health {
    score: u32,
}

impl Health {
    /// Above this score, the node proposes no permanent failures.
    pub(super) const DOUBTFUL: u32 = 3;

    pub(super) const fn score(self) -> u32 {
        self.score
    }

    pub(super) fn degrade(&mut self, by: u32) {
        self.score = self.score.saturating_add(by).min(SCORE_MAX);
    }

    pub(super) fn improve(&mut self) {
        self.score = self.score.saturating_sub(1);
    }

    /// Multiplies `wait` by the score plus one.
    pub(super) fn scale(self, wait: Duration) -> Duration {
        wait * (self.score + 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn health_score_is_bounded_and_scales_timeouts() {
        let mut health = Health::default();
        health.improve();
        let second = Duration::from_secs(1);
        assert_eq!(health.scale(second), second);
        health.degrade(2);
        assert_eq!(health.scale(second), second * 3);
        health.degrade(u32::MAX);
        assert_eq!(health.score(), SCORE_MAX);
        health.improve();
        assert_eq!(health.score(), SCORE_MAX - 1);
    }
}
