//! The `health` command, which probes a node for a container runtime or a script. An image then
//! needs neither a shell nor an HTTP client.

use anyhow::{Context, Result};
use clap::Args;
use ringwood_cli_core::client::{Client, Probe};
use ringwood_cli_core::outcome::Outcome;
use ringwood_cli_core::retry::Retry;
use ringwood_cli_core::ui::output::{self, Format};
use ringwood_cli_core::units::Span;
use ringwood_client::blocking::Wait;

/// Check that a node is ready to serve requests.
///
/// The command needs no token. It exits with 0 if every node given with --url is ready, and with 5
/// if one is unreachable or not ready. A node with a full disk is ready, because it serves reads
/// and deletes.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  ringwood health
  ringwood health --live
  ringwood health --wait 2m --url localhost:7401,localhost:7402,localhost:7403")]
pub(crate) struct Health {
    /// Only check that the process responds. This also succeeds while a node waits for its peers.
    #[arg(long)]
    live: bool,

    /// Keep trying for this long until a node passes the check.
    #[arg(long, value_name = "TIME", default_value = "0s")]
    wait: Span,

    /// Time to wait for each response.
    #[arg(long, value_name = "TIME", default_value = "3s")]
    timeout: Span,
}

impl Health {
    /// Probes the nodes in order, and stops at the first one that fails.
    pub(crate) fn run(self, client: &Client, format: Format) -> Result<Outcome> {
        let (probe, state) = match self.live {
            true => (Probe::Live, "live"),
            false => (Probe::Ready, "ready"),
        };
        // Failover would let a healthy node answer for an unhealthy one.
        for node in client.each() {
            let node = node.with_timeout(self.timeout.into());
            let url = node.base();
            let detail = Retry::for_at_most(self.wait.into())
                .run(|| node.admin().probe(probe).wait())
                .with_context(|| format!("{url} is not {state}"))?;
            let detail = detail.trim_end();
            let result = serde_json::json!({ "url": url, "status": state, "detail": detail });
            output::show(format, &result, |_| {
                vec![vec![url.to_owned(), detail.to_owned()]]
            })?;
        }
        Ok(Outcome::Done)
    }
}
