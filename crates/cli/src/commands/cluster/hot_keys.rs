//! The `cluster hot-keys` command, which lists the keys that receive the most requests.

use anyhow::Result;
use clap::Args;
use ringwood_api::json::{HotKeyRow, base64_decode};
use ringwood_cli_core::client::Client;
use ringwood_cli_core::ui::human;
use ringwood_cli_core::ui::output::{self, Format};
use ringwood_client::blocking::Wait as _;

/// Show the keys that receive the most requests, in all namespaces.
///
/// The rates are estimates from a sample of the last ten seconds or so. A key needs about 40
/// requests a second to be listed.
#[derive(Args, Debug)]
pub(crate) struct HotKeys {
    /// Maximum number of keys to show, from 1 to 100.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u8).range(1..=100))]
    limit: u8,
}

impl HotKeys {
    pub(super) fn run(self, client: &Client, format: Format) -> Result<()> {
        let call = client.admin().hot_keys(self.limit.into());
        let reply = call.with_json().wait()?;
        if format == Format::Table && reply.keys.is_empty() {
            output::info(format, "no key is hot");
        } else {
            output::show(format, &reply, |reply| table(&reply.keys))?;
        }
        if !reply.nodes_unreachable.is_empty() {
            let nodes = reply.nodes_unreachable.join(", ");
            let warning =
                format!("the rates omit requests sent to nodes that did not respond: {nodes}");
            output::warn(format, &warning);
        }
        Ok(())
    }
}

fn table(keys: &[HotKeyRow]) -> Vec<Vec<String>> {
    let head = [
        "READS/S",
        "WRITES/S",
        "PARTITION",
        "REPLICAS",
        "NAMESPACE",
        "KEY",
    ];
    let rows = keys.iter().map(|row| {
        vec![
            human::count(row.reads_per_second),
            human::count(row.writes_per_second),
            row.partition.to_string(),
            row.replicas.join(","),
            row.namespace.clone(),
            key_text(row),
        ]
    });
    [head.map(str::to_owned).to_vec()]
        .into_iter()
        .chain(rows)
        .collect()
}

fn key_text(row: &HotKeyRow) -> String {
    let binary = row.key64.as_deref().and_then(base64_decode);
    let key = row.key.as_deref().map(str::as_bytes).or(binary.as_deref());
    let key = output::printable(key.unwrap_or_default());
    match row.truncated {
        true => format!("{key}… ({} bytes)", human::count(row.key_len)),
        false => key,
    }
}
