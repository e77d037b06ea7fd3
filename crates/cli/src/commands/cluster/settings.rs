//! `cluster settings`: what is set for the whole cluster.

use anyhow::Result;
use clap::Args;
use serde_json::{Map, Value, json};

use crate::client::Client;
use crate::config::units::{ByteRate, Bytes, Span};
use crate::ui::human;
use crate::ui::output::{self, Format};

/// Show or change what is set for the whole cluster; without an option, it is shown.
#[derive(Args, Debug)]
pub(crate) struct Settings {
    /// Replicas of each partition; as many as there are nodes until then.
    #[arg(long, value_name = "COUNT")]
    replicas: Option<u8>,
    /// Between two rounds of gossip.
    #[arg(long, value_name = "TIME")]
    gossip_interval: Option<Span>,
    /// After so long a silence a node is suspicious.
    #[arg(long, value_name = "TIME")]
    suspicion_threshold: Option<Span>,
    /// After so long a silence a node is down.
    #[arg(long, value_name = "TIME")]
    down_threshold: Option<Span>,
    /// After so long a silence a node is given up, and its replicas are made anew elsewhere.
    #[arg(long, value_name = "TIME")]
    permanent_failure_threshold: Option<Span>,
    /// How long writes are kept for nodes that are away.
    #[arg(long, value_name = "TIME")]
    hint_ttl: Option<Span>,
    /// How much of them a node keeps.
    #[arg(long, value_name = "SIZE")]
    max_hints_per_node: Option<Bytes>,
    /// What a node sends, and receives, for moves; 1 MB/s at least.
    #[arg(long, value_name = "RATE")]
    streaming_throughput: Option<ByteRate>,
    /// Nodes that may be given up, without a person's word, before their replicas are made anew.
    #[arg(long, value_name = "COUNT")]
    failures_at_once: Option<u32>,
}

impl Settings {
    /// Shows them, changed as was asked.
    ///
    /// # Errors
    /// [`ClientError`](crate::client::ClientError).
    pub(super) fn run(&self, client: &Client, format: Format) -> Result<()> {
        let changes = self.changes();
        let now = match changes.is_empty() {
            true => client.get_json("/v1/cluster/settings")?,
            false => client.send_json("PUT", "/v1/cluster/settings", &changes.into())?,
        };
        output::show(format, &now, rows)?;
        Ok(())
    }

    /// What was given, as the API takes it.
    fn changes(&self) -> Map<String, Value> {
        #[expect(clippy::cast_precision_loss, reason = "times are short")]
        let seconds = |Span(ms)| json!(ms as f64 / 1000.0);
        let given = [
            ("replicas", self.replicas.map(Value::from)),
            ("gossip_interval", self.gossip_interval.map(seconds)),
            ("suspicion_threshold", self.suspicion_threshold.map(seconds)),
            ("down_threshold", self.down_threshold.map(seconds)),
            (
                "permanent_failure_threshold",
                self.permanent_failure_threshold.map(seconds),
            ),
            ("hint_ttl", self.hint_ttl.map(seconds)),
            (
                "max_hints_per_node",
                self.max_hints_per_node.map(|Bytes(bytes)| bytes.into()),
            ),
            (
                "streaming_throughput",
                self.streaming_throughput.map(|ByteRate(rate)| rate.into()),
            ),
            ("failures_at_once", self.failures_at_once.map(Value::from)),
        ];
        let given = given.into_iter();
        given
            .filter_map(|(name, value)| Some((name.to_owned(), value?)))
            .collect()
    }
}

fn rows(settings: &Value) -> Vec<Vec<String>> {
    let settings = settings.as_object().into_iter().flatten();
    let row = |(name, value): (&String, &Value)| {
        let shown = match (&**name, value.as_u64(), value.as_f64()) {
            ("max_hints_per_node", Some(bytes), _) => human::bytes(bytes),
            ("streaming_throughput", Some(rate), _) => format!("{}/s", human::bytes(rate)),
            ("replicas" | "failures_at_once", Some(count), _) => count.to_string(),
            (_, _, Some(seconds)) => Span(human::whole(seconds * 1000.0)).to_string(),
            _ => value.to_string(),
        };
        vec![name.clone(), shown]
    };
    settings.map(row).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_are_shown_with_their_units() {
        let settings = json!({
            "replicas": 3, "gossip_interval": 0.25, "hint_ttl": 10800, "max_hints_per_node": 10_000_000_000_u64,
            "streaming_throughput": 50_000_000,
        });
        let mut shown: Vec<String> = rows(&settings).iter().map(|row| row.join(" ")).collect();
        shown.sort();
        assert_eq!(
            shown,
            [
                "gossip_interval 250ms",
                "hint_ttl 3h",
                "max_hints_per_node 9.3 GiB",
                "replicas 3",
                "streaming_throughput 47.7 MiB/s",
            ]
        );
    }
}
