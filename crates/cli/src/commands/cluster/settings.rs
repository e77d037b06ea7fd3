//! The `cluster settings` command, which reads and changes cluster-wide settings at run time.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::Args;
use clap::builder::BoolishValueParser;
use ringwood_api::json::SettingsBody;
use ringwood_cli_core::client::Client;
use ringwood_cli_core::outcome::UsageError;
use ringwood_cli_core::ui::output::{self, Format};
use ringwood_cli_core::ui::{confirm, human};
use ringwood_cli_core::units::{ByteRate, Bytes, Span, with_unit};
use ringwood_client::blocking::Wait as _;
use ringwood_node::UNLIMITED_RATE;
use serde_json::{Value, json};

use super::regions::parse_replicas;

/// Show or change cluster-wide settings.
///
/// Without options, prints the current settings. Changes take effect without a restart.
#[derive(Args, Debug)]
pub(crate) struct Settings {
    /// Number of replicas of each partition. A smaller cluster keeps one replica per node.
    #[arg(long, value_name = "COUNT")]
    replicas: Option<u8>,
    /// Number of replicas in each region, such as eu=3,us=3. Omitted regions keep their numbers.
    #[arg(long, value_name = "REGION=COUNT", value_delimiter = ',', value_parser = parse_replicas, conflicts_with = "replicas")]
    region_replicas: Option<Vec<(String, u8)>>,
    /// Reject writes while another region lags by more than this many seconds. 0 removes the limit.
    #[arg(long, value_name = "SECONDS")]
    max_lag_seconds: Option<u32>,
    /// Interval between gossip rounds.
    #[arg(long, value_name = "TIME")]
    gossip_interval: Option<Span>,
    /// Time without a response after which a node is suspicious.
    #[arg(long, value_name = "TIME")]
    suspicion_threshold: Option<Span>,
    /// Time without a response after which a node is down.
    #[arg(long, value_name = "TIME")]
    down_threshold: Option<Span>,
    /// Time without a response after which a node is permanently failed and its replicas are
    /// rebuilt on other nodes.
    #[arg(long, value_name = "TIME", value_parser = with_unit::<Span>)]
    permanent_failure_threshold: Option<Span>,
    /// How long hinted handoff keeps writes for an unavailable node.
    #[arg(long, value_name = "TIME", value_parser = with_unit::<Span>)]
    hint_ttl: Option<Span>,
    /// Maximum size of the hints that one node stores.
    #[arg(long, value_name = "SIZE")]
    max_hints_per_node: Option<Bytes>,
    /// Highest rate at which a node sends and receives partition data. The minimum is 1MB/s, and 0
    /// removes the limit.
    #[arg(long, value_name = "RATE")]
    streaming_throughput: Option<ByteRate>,
    /// Maximum number of nodes that are declared permanently failed automatically before their
    /// replicas have been rebuilt.
    #[arg(long, value_name = "COUNT")]
    failures_at_once: Option<u32>,
    /// Give a joining node its share of the partitions without `cluster rebalance`. Switching this
    /// on also balances the present nodes.
    #[arg(long, value_name = "on|off", value_parser = BoolishValueParser::new(), hide_possible_values = true)]
    auto_rebalance: Option<bool>,
    /// How long a dropped or overwritten namespace stays in the trash. It also applies to the present
    /// entries, and 0s deletes them and turns the trash off.
    #[arg(long, value_name = "TIME", value_parser = with_unit::<Span>)]
    trash_period: Option<Span>,
    /// Skip the confirmation before the number of replicas or the trash period is lowered.
    #[arg(short, long)]
    yes: bool,
}

impl Settings {
    /// Applies the given changes, if any, and prints the settings.
    pub(super) fn run(&self, client: &Client, format: Format) -> Result<()> {
        check_distinct(self.region_replicas.as_deref().unwrap_or_default())?;
        ensure!(
            self.confirm(client)? && self.confirm_trash_period(client)?,
            "nothing was changed"
        );
        let changes = self.changes();
        let call = match json!(changes) == json!({}) {
            true => client.admin().settings(),
            false => client.admin().change_settings(&changes),
        };
        output::show(format, &call.with_json().wait()?.json, rows)?;
        Ok(())
    }

    /// Returns `false` if the change lowers a number of replicas, and an operator at a terminal declines.
    fn confirm(&self, client: &Client) -> Result<bool> {
        let sets_replicas = self.replicas.is_some() || self.region_replicas.is_some();
        if self.yes || !sets_replicas || !confirm::is_possible() {
            return Ok(true);
        }
        let current = client.admin().settings().wait()?;
        let mut regions = self.region_replicas.iter().flatten();
        let lowers = self.replicas.is_some_and(|count| count < current.replicas)
            || regions.any(|(name, count)| Some(count) < current.region_replicas.get(name));
        let effect =
            "this deletes replicas of every namespace, so the data survives fewer failures";
        Ok(!lowers || confirm::ask(&format!("{effect}. Continue?"), effect)?)
    }

    /// Asks for confirmation if the change shortens the period of namespaces that are in the trash.
    fn confirm_trash_period(&self, client: &Client) -> Result<bool> {
        let Some(period) = self.trash_period.filter(|_| !self.yes) else {
            return Ok(true);
        };
        let trash = client.admin().trash().wait()?;
        if trash.namespaces.is_empty() || trash.period.0 <= Duration::from(period) {
            return Ok(true);
        }
        let effect = "this deletes the namespaces in the trash sooner, possibly at once";
        confirm::ask(&format!("{effect}. Continue?"), effect)
    }

    /// Builds the request body from the options that were given.
    fn changes(&self) -> SettingsBody {
        #[expect(
            clippy::cast_precision_loss,
            reason = "realistic durations fit in 53 bits"
        )]
        let seconds = |Span(ms)| ms as f64 / 1000.0;
        SettingsBody {
            replicas: self.replicas,
            region_replicas: self.region_replicas.clone().map(BTreeMap::from_iter),
            max_lag_seconds: self.max_lag_seconds,
            gossip_interval: self.gossip_interval.map(seconds),
            suspicion_threshold: self.suspicion_threshold.map(seconds),
            down_threshold: self.down_threshold.map(seconds),
            permanent_failure_threshold: self.permanent_failure_threshold.map(seconds),
            hint_ttl: self.hint_ttl.map(seconds),
            max_hints_per_node: self.max_hints_per_node.map(|Bytes(bytes)| bytes),
            streaming_throughput: self.streaming_throughput.map(ByteRate::or_unlimited),
            failures_at_once: self.failures_at_once,
            auto_rebalance: self.auto_rebalance,
            trash_period: self.trash_period.map(seconds),
        }
    }
}

/// Lists every setting that the server returned, including those that this version does not know.
fn rows(settings: &Value) -> Vec<Vec<String>> {
    let settings = settings.as_object().into_iter().flatten();
    let row = |(name, value): (&String, &Value)| {
        let shown = match (&**name, value.as_u64(), value.as_f64()) {
            ("max_hints_per_node", Some(bytes), _) => human::bytes(bytes),
            ("streaming_throughput", Some(UNLIMITED_RATE..), _) => "unlimited".to_owned(),
            ("streaming_throughput", Some(rate), _) => format!("{}/s", human::bytes(rate)),
            ("replicas" | "failures_at_once", Some(count), _) => count.to_string(),
            ("max_lag_seconds" | "trash_period", Some(0), _) => "off".to_owned(),
            ("region_replicas", ..) => region_replicas(value),
            (_, _, Some(seconds)) => Span(human::round(seconds * 1000.0)).to_string(),
            _ if *value == true => "on".to_owned(),
            _ if *value == false => "off".to_owned(),
            _ => value.to_string(),
        };
        vec![name.clone(), shown]
    };
    settings.map(row).collect()
}

/// Rejects a region that `--region-replicas` lists twice. The request would keep only the last count.
fn check_distinct(counts: &[(String, u8)]) -> Result<(), UsageError> {
    let mut seen = BTreeSet::new();
    match counts.iter().find(|(name, _)| !seen.insert(name)) {
        Some((name, _)) => Err(UsageError::new(format!(
            "--region-replicas lists the region {name:?} twice; nothing was changed"
        ))),
        None => Ok(()),
    }
}

/// Formats the setting in the form that its option takes.
fn region_replicas(value: &Value) -> String {
    let regions = value.as_object().into_iter().flatten();
    let items = regions.map(|(name, count)| format!("{name}={count}"));
    match Vec::from_iter(items).join(",") {
        text if text.is_empty() => "none".to_owned(),
        text => output::printable(text.as_bytes()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn region_that_is_listed_twice_is_rejected() {
        let check = |second: &str| check_distinct(&[("eu".into(), 3), (second.into(), 2)]);
        assert!(check("us").is_ok());
        let error = check("eu").unwrap_err().to_string();
        assert!(error.contains("the region \"eu\" twice"), "{error}");
    }

    #[test]
    fn settings_are_shown_with_their_units() {
        let settings = json!({
            "replicas": 3, "gossip_interval": 0.25, "hint_ttl": 10800, "max_hints_per_node": 10_000_000_000_u64,
            "streaming_throughput": 50_000_000, "auto_rebalance": true,
            "region_replicas": { "eu": 2, "us": 1 }, "max_lag_seconds": 0,
        });
        let mut shown: Vec<String> = rows(&settings).iter().map(|row| row.join(" ")).collect();
        shown.sort();
        assert_eq!(
            shown,
            [
                "auto_rebalance on",
                "gossip_interval 250ms",
                "hint_ttl 3h",
                "max_hints_per_node 9.3 GiB",
                "max_lag_seconds off",
                "region_replicas eu=2,us=1",
                "replicas 3",
                "streaming_throughput 47.7 MiB/s",
            ]
        );
    }
}
