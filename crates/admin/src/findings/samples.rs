//! [`Samples`]: the parsed samples of a page of metrics.

use std::collections::BTreeMap;

use ringwood_api::human;
use serde::Serialize;

/// The keyspaces that grow with the users' data: those with keys, and the logs of shards.
pub const DATA_SPACES: [&str; 3] = ["data", "strong", "strong-log"];

/// The values of metrics, keyed by name and labels. The serialized form omits histogram buckets.
#[derive(Clone, Debug, Default, Serialize)]
#[serde(transparent)]
pub struct Samples {
    /// All samples except histogram buckets.
    pub values: BTreeMap<String, f64>,
    #[serde(skip)]
    buckets: BTreeMap<String, f64>,
}

impl Samples {
    /// Adds or replaces the samples of a page in the Prometheus text format.
    pub fn read(&mut self, text: &str) {
        for line in text.lines().filter(|line| !line.starts_with('#')) {
            if let Some((name, value)) = line.rsplit_once(' ')
                && let Ok(value) = value.parse()
            {
                let place = if is_bucket(name) {
                    &mut self.buckets
                } else {
                    &mut self.values
                };
                place.insert(name.to_owned(), value);
            }
        }
    }

    /// Returns one sample, by its name with any labels.
    pub fn get(&self, name: &str) -> Option<f64> {
        self.values.get(name).copied()
    }

    /// Returns the label string and the value of each sample of a metric.
    pub fn of<'a>(&'a self, name: &str) -> impl Iterator<Item = (&'a str, f64)> + use<'a> {
        let place = if is_bucket(name) {
            &self.buckets
        } else {
            &self.values
        };
        let begin = format!("{name}{{");
        place
            .range(begin.clone()..)
            .map_while(move |(line, value)| {
                Some((line.strip_prefix(&begin)?.trim_end_matches('}'), *value))
            })
    }

    /// Returns the samples of a metric that have the given label value.
    pub fn labelled(
        &self,
        name: &str,
        label: &str,
        value: &str,
    ) -> impl Iterator<Item = (&str, f64)> {
        let wanted = format!("{label}=\"{value}\"");
        self.of(name)
            .filter(move |(labels, _)| labels.split(',').any(|one| one == wanted))
    }

    /// Returns the samples of a gauge for the given keyspaces, as integers.
    pub fn of_keyspaces(
        &self,
        name: &str,
        keyspaces: &[&str],
    ) -> impl Iterator<Item = (&str, u64)> {
        let found = (keyspaces.iter()).flat_map(move |one| self.labelled(name, "keyspace", one));
        found.map(|(labels, value)| (labels, human::round(value)))
    }

    /// Sums a gauge over [`DATA_SPACES`].
    pub fn of_data(&self, name: &str) -> u64 {
        self.of_keyspaces(name, &DATA_SPACES)
            .map(|(_, value)| value)
            .sum()
    }

    /// Returns the store's disk usage, in bytes.
    pub fn disk_used(&self) -> u64 {
        self.of_data("ringwood_table_bytes")
            + self.of_data("ringwood_value_log_garbage_bytes")
            + self.get("ringwood_log_disk_bytes").map_or(0, human::round)
    }

    /// Returns the number of error responses with `code`.
    pub fn errors(&self, code: &str) -> f64 {
        let name = format!("ringwood_http_errors_total{{code=\"{code}\"}}");
        self.get(&name).unwrap_or(0.0)
    }
}

/// Returns the name of a sample without its labels.
pub(super) fn family(sample: &str) -> &str {
    sample.split_once('{').map_or(sample, |(name, _)| name)
}

fn is_bucket(sample: &str) -> bool {
    family(sample).ends_with("_bucket")
}
