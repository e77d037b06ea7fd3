//! The commands `version` and `compact`, which address each selected node in turn.

use std::io;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::Args;
use ringwood_cli_core::client::{Client, NodeSelection};
use ringwood_cli_core::outcome::Outcome;
use ringwood_cli_core::ui::human;
use ringwood_cli_core::ui::output::{self, Format};
use ringwood_client::blocking::Wait;
use serde_json::json;

const VERSION_TIMEOUT: Duration = Duration::from_secs(5);

/// Print the releases of this program and of the servers.
///
/// A server that does not respond is listed with its error, and the command still succeeds.
#[derive(Args, Debug)]
pub(crate) struct Version {
    #[command(flatten)]
    nodes: NodeSelection,
}

impl Version {
    /// Prints one row for this program and one for each server.
    pub(crate) fn run(self, client: &Client, format: Format) -> Result<Outcome> {
        let own = env!("CARGO_PKG_VERSION");
        let (mut rows, mut servers) = (vec![vec!["client".into(), own.into()]], Vec::new());
        for (name, server) in self.nodes.select(client)? {
            let (field, text) = match server.with_timeout(VERSION_TIMEOUT).admin().node().wait() {
                Ok(node) => ("version", node.version),
                Err(error) => ("error", error.to_string()),
            };
            servers.push(json!({ "node": name, field: text }));
            rows.push(vec![name, text]);
        }
        output::show(
            format,
            &json!({ "client": own, "servers": servers }),
            |_| rows,
        )?;
        Ok(Outcome::Done)
    }
}

/// Compact the stores of running nodes to free disk space.
///
/// Each node in turn rewrites all namespaces and keeps serving. The command stops at the first node
/// that fails. Interrupting it does not stop the compaction that is running.
#[derive(Args, Debug)]
pub(crate) struct Compact {
    #[command(flatten)]
    nodes: NodeSelection,
}

impl Compact {
    /// Prints one line as each node finishes.
    pub(crate) fn run(self, client: &Client, format: Format) -> Result<Outcome> {
        for (name, server) in self.nodes.select(client)? {
            let name = output::single_line(&name);
            output::note(format, format_args!("compacting {name}"));
            let call = server.with_timeout(Duration::MAX).admin().compact();
            let done = call
                .with_json()
                .wait()
                .with_context(|| format!("cannot compact {name}"))?;
            let [before, after] = [done.bytes_before, done.bytes_after].map(human::bytes);
            match format {
                Format::Json => output::json(&mut io::stdout(), &done)?,
                Format::Table => {
                    output::text(format_args!("{name}: {before} before, {after} after\n"))?
                }
            }
        }
        Ok(Outcome::Done)
    }
}
