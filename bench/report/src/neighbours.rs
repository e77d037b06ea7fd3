//! Results of the `neighbours` benchmark: a light client beside heavy work, and overload.

use std::fmt::Write as _;

use serde::{Deserialize, Serialize};

use crate::{Results, median, number};

/// Everything that one run measured. Each list of figures has one element per round.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Run {
    /// See [`crate::commit`].
    pub commit: String,
    pub machine: String,
    /// The version of the build under test, and then that of the baseline.
    pub versions: Vec<String>,
    /// The durations and sizes, as a phrase.
    pub conditions: String,
    pub rest: Vec<Light>,
    pub neighbours: Vec<Row>,
    pub overload: Vec<Overload>,
}

/// The light client's latencies in the eventual and in the strong namespace.
pub type Light = [Latency; 2];

/// The latencies of the successful requests in one round.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Latency {
    pub p50_ms: f64,
    pub p99_ms: f64,
    pub succeeded: usize,
    pub failed: u64,
}

/// The successful work of a neighbour in one round, and its number of failed requests.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Rate {
    pub per_second: f64,
    pub failed: u64,
}

/// All rounds of one neighbour.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Row {
    pub name: String,
    /// The unit of the rates.
    pub unit: String,
    pub light: Vec<Light>,
    pub beside: Vec<Rate>,
    pub alone: Vec<Rate>,
    pub baseline: Vec<Rate>,
}

/// One round of overload, in puts per second.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Overload {
    pub peak: f64,
    /// Less than three times the peak if all connections were waiting for responses.
    pub sent: f64,
    pub succeeded: f64,
}

impl Results for Run {
    const NAME: &'static str = "neighbours";

    fn page(&self) -> String {
        let title = "# Latency beside heavy work";
        if self.rest.is_empty() {
            return format!("{title}\n\nNo run is recorded.");
        }
        format!(
            "{title}\n\nMedians of {} rounds {}; {}; {}; {}. Bold figures miss a \
             [target](../benchmarks.md#latency-beside-heavy-work).\n\n{}\n{}\n{}",
            self.rest.len(),
            self.conditions,
            self.versions.join(" against "),
            self.machine,
            self.commit,
            self.latency_table(),
            self.rate_table(),
            self.overload_table(),
        )
    }
}

impl Run {
    fn latency_table(&self) -> String {
        let mut text = "| Light client beside | Eventual p50 ms | p99 ms | Strong p50 ms | p99 ms | Failed |\n\
                        |---|--:|--:|--:|--:|--:|\n"
            .to_owned();
        let rows = self.neighbours.iter().map(|row| (&*row.name, &row.light));
        for (name, rounds) in [("nothing", &self.rest)].into_iter().chain(rows) {
            let [eventual, strong] = [0, 1].map(|mode| {
                let p50 = median_of(rounds, |light| light[mode].p50_ms);
                let [p99, at_rest] =
                    [rounds, &self.rest].map(|all| median_of(all, |light| light[mode].p99_ms));
                let is_met = (p99 < 10.0 || p99 <= 3.0 * at_rest)
                    && rounds.iter().all(|light| light[mode].failed == 0);
                format!("{} | {}", number(p50), judged(p99, is_met))
            });
            let failed: u64 = rounds.iter().flatten().map(|one| one.failed).sum();
            let _ = writeln!(text, "| {name} | {eventual} | {strong} | {failed} |");
        }
        text
    }

    fn rate_table(&self) -> String {
        if self.neighbours.is_empty() {
            return String::new();
        }
        let has_baseline = self.neighbours.iter().any(|row| !row.baseline.is_empty());
        let mut text = String::from(if has_baseline {
            "| Neighbour | Beside the client | Alone | Ratio | Baseline alone | Ratio | Failed |\n\
             |---|--:|--:|--:|--:|--:|--:|\n"
        } else {
            "| Neighbour | Beside the client | Alone | Ratio | Failed |\n|---|--:|--:|--:|--:|\n"
        });
        for row in &self.neighbours {
            let [beside, alone, baseline] = [&row.beside, &row.alone, &row.baseline]
                .map(|rounds| median_of(rounds, |rate| rate.per_second));
            let baseline = if has_baseline {
                format!(" {} | {} |", number(baseline), ratio(alone / baseline, 0.9))
            } else {
                String::new()
            };
            let failed: u64 = (row.beside.iter().chain(&row.alone))
                .map(|one| one.failed)
                .sum();
            let _ = writeln!(
                text,
                "| {}, {} | {} | {} | {} |{baseline} {failed} |",
                row.name,
                row.unit,
                number(beside),
                number(alone),
                ratio(beside / alone, 0.5),
            );
        }
        text
    }

    fn overload_table(&self) -> String {
        let rounds = &self.overload;
        if rounds.is_empty() {
            return String::new();
        }
        let peak = median_of(rounds, |one| one.peak);
        let succeeded = median_of(rounds, |one| one.succeeded);
        format!(
            "| Peak puts/s | Sent in overload | Successful | Ratio |\n|--:|--:|--:|--:|\n\
             | {} | {} | {} | {} |\n",
            number(peak),
            number(median_of(rounds, |one| one.sent)),
            number(succeeded),
            ratio(succeeded / peak, 0.9),
        )
    }
}

fn median_of<T>(rounds: &[T], figure: impl Fn(&T) -> f64) -> f64 {
    median(rounds.iter().map(figure).collect())
}

fn ratio(value: f64, min: f64) -> String {
    judged(value, value >= min)
}

fn judged(value: f64, is_met: bool) -> String {
    let mark = if is_met { "" } else { "**" };
    format!("{mark}{}{mark}", number(value))
}
