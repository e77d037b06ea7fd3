//! Results of the paired run beside Valkey: ratios with their confidence intervals.
//!
//! `bench/figures.py` writes `paired.json` from the table that `bench/cluster`'s `paired` prints.

use std::fmt;

use serde::Deserialize;

/// Everything that one run measured.
#[derive(Deserialize)]
pub(crate) struct Run {
    /// See [`crate::commit`].
    pub(crate) commit: String,
    pub(crate) machine: String,
    /// The name and version of the other server.
    pub(crate) peer: String,
    pub(crate) rows: Vec<Row>,
}

/// One load. Both ratios divide Ringwood's figure by the peer's.
#[derive(Deserialize)]
pub(crate) struct Row {
    pub(crate) load: String,
    pub(crate) rate: Ratio,
    pub(crate) cpu: Ratio,
}

/// A ratio and its 95 % confidence interval.
#[derive(Deserialize)]
pub(crate) struct Ratio {
    pub(crate) estimate: f64,
    low: f64,
    high: f64,
}

impl fmt::Display for Ratio {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:.2} ({:.2} to {:.2})",
            self.estimate, self.low, self.high
        )
    }
}
