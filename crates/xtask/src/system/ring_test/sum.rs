//! What a counter may say that all clients count with.

use super::requests::Outcome;

/// All that is counted goes up.
#[derive(Debug, Default)]
pub(super) struct Sum {
    acknowledged: u64,
    /// With all that may have been counted.
    possible: u64,
}

impl Sum {
    /// What it says at least, to whoever asks from now on.
    pub(super) fn least(&self) -> u64 {
        self.acknowledged
    }

    /// Whether it may say so now, to whoever was told that much at least.
    pub(super) fn allows(&self, least: u64, said: u64) -> bool {
        (least..=self.possible).contains(&said)
    }

    /// Before the request is sent: it may come about from now on.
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
