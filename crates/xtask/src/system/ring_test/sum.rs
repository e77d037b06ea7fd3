//! The model of a counter that all clients increment: the range of values that a read may return.

use super::requests::Outcome;

/// The bounds of a counter. All increments are positive.
#[derive(Debug, Default)]
pub(super) struct Sum {
    acknowledged: u64,
    /// The sum of all increments that were or may have been applied.
    possible: u64,
}

impl Sum {
    /// Returns the lower bound for any read that starts from now on.
    pub(super) fn least(&self) -> u64 {
        self.acknowledged
    }

    /// Whether a read that started with the lower bound `least` may return `said`.
    pub(super) fn allows(&self, least: u64, said: u64) -> bool {
        (least..=self.possible).contains(&said)
    }

    /// Records an increment before its request is sent. It may take effect from this point.
    pub(super) fn begins(&mut self, by: u64) {
        self.possible += by;
    }

    pub(super) fn ended(&mut self, by: u64, outcome: Outcome) {
        match outcome {
            Outcome::Applied => self.acknowledged += by,
            Outcome::NotApplied => self.possible -= by,
            Outcome::Unknown | Outcome::GivenUp => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_says_what_was_acknowledged_and_at_most_what_was_sent() {
        let mut sum = Sum::default();
        let outcomes = [
            (1, Outcome::Applied),
            (10, Outcome::NotApplied),
            (100, Outcome::Unknown),
        ];
        for (by, outcome) in outcomes {
            sum.begins(by);
            sum.ended(by, outcome);
        }
        sum.begins(1000);
        let allowed = |said| sum.allows(sum.least(), said);
        assert!(allowed(1) && allowed(101) && allowed(1101));
        assert!(!allowed(0) && !allowed(1102));
    }
}
