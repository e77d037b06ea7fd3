//! Estimates the ratio of two paired series, with a confidence interval of 95 %.
//!
//! The estimate is the ratio of the sums. A median would ignore rare but real costs, such as a
//! compaction. Neighbouring turns are not independent, so each element of a series is a block of turns.

use std::fmt;

pub(crate) const BLOCKS: usize = 10;
/// The 97.5th percentile of Student's t distribution with `BLOCKS - 1` degrees of freedom.
const STUDENT_T: f64 = 2.262;

pub(crate) type Series = [f64; BLOCKS];

pub(crate) struct Ratio {
    estimate: f64,
    /// The interval reaches from the estimate divided by this factor to the estimate times it.
    factor: f64,
}

impl Ratio {
    /// Uses the delta method on the logarithm of the ratio.
    pub(crate) fn of(numerator: Series, denominator: Series) -> Self {
        let (above, below) = (mean(numerator), mean(denominator));
        let pairs = numerator.iter().zip(denominator);
        let squares: f64 = pairs.map(|(a, b)| (a / above - b / below).powi(2)).sum();
        let standard_error = (squares / (BLOCKS * (BLOCKS - 1)) as f64).sqrt();
        Self {
            estimate: above / below,
            factor: (STUDENT_T * standard_error).exp(),
        }
    }
}

impl fmt::Display for Ratio {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (low, high) = (self.estimate / self.factor, self.estimate * self.factor);
        write!(f, "{:.2} ({low:.2} to {high:.2})", self.estimate)
    }
}

pub(crate) fn mean(series: Series) -> f64 {
    series.iter().sum::<f64>() / BLOCKS as f64
}

#[cfg(test)]
mod tests {
    use std::array::from_fn;

    use super::*;

    #[test]
    fn shared_drift_does_not_widen_the_interval() {
        let drift: Series = from_fn(|block| 1.0 + block as f64);
        let ratio = Ratio::of(drift.map(|cost| 0.8 * cost), drift);
        assert_eq!(ratio.to_string(), "0.80 (0.80 to 0.80)");
    }

    /// The standard error of this series is a tenth of its mean.
    #[test]
    fn noise_in_one_series_widens_the_interval() {
        let ratio = Ratio::of(from_fn(|block| [0.7, 1.3][block % 2]), [1.0; BLOCKS]);
        assert_eq!(ratio.to_string(), "1.00 (0.80 to 1.25)");
    }
}
