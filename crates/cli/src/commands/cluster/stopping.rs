//! The commands around a planned stop: `cluster can-stop` and `cluster maintenance`.

use std::time::{Duration, Instant};
use std::{io, thread};

use anyhow::Result;
use clap::{ArgGroup, Args};
use ringwood_api::json::MaintenanceBody;
use ringwood_cli_core::client::{Client, ErrorExt as _};
use ringwood_cli_core::outcome::Outcome;
use ringwood_cli_core::ui::human;
use ringwood_cli_core::ui::obstacles::Obstacles;
use ringwood_cli_core::ui::output::{self, Format};
use ringwood_cli_core::units::Span;
use ringwood_client::blocking::Wait as _;

use super::POLL_INTERVAL;

/// Each check asks all nodes, so `--wait` polls less often than for a move.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long `maintenance` waits for the node to hand over its leadership.
const HANDOVER_PATIENCE: Duration = Duration::from_secs(15);

/// Check that nodes can stop without the loss of a quorum.
///
/// The check covers the partitions, the shards, the metadata group, and the namespaces whose default level
/// is `all` or `each-quorum`. A replica does not count while it is rebuilding, damaged or catching up, or
/// while its node is in maintenance. The command exits with 0 if the nodes can stop together. Otherwise it
/// lists what would fail, and exits with 4.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  ringwood cluster can-stop n2
  ringwood cluster can-stop n2 n5 --wait")]
pub(crate) struct CanStop {
    /// Names of the nodes.
    #[arg(required = true, value_name = "NODE")]
    nodes: Vec<String>,
    /// Wait until the nodes can stop, without a time limit.
    #[arg(short, long)]
    wait: bool,
}

impl CanStop {
    pub(super) fn run(self, client: &Client, format: Format) -> Result<Outcome> {
        let names = self.nodes.join(",");
        let mut obstacles = Obstacles::new(format);
        let reply = loop {
            match client.admin().can_stop(&names).with_json().wait() {
                Ok(reply) if reply.can_stop || !self.wait => break reply,
                Ok(reply) => {
                    obstacles.update(reply.risks.iter().map(|one| one.message.clone()).collect());
                }
                // The node that is asked may itself be restarting.
                Err(error) if self.wait && error.is_worth_waiting() => {
                    obstacles.update(vec![error.to_string()]);
                }
                Err(error) => return Err(error.into()),
            }
            thread::sleep(CHECK_INTERVAL);
        };
        if format == Format::Json {
            output::json(&mut io::stdout(), &reply)?;
        } else {
            let verdict = if reply.can_stop { "can" } else { "cannot" };
            let mut lines = vec![format!("{} {verdict} stop", reply.nodes.join(", "))];
            lines.extend(reply.risks.iter().map(|one| format!("  {}", one.message)));
            for line in lines {
                output::text(format_args!("{}\n", output::printable(line.as_bytes())))?;
            }
        }
        Ok(match reply.can_stop {
            true => Outcome::Done,
            false => Outcome::Precondition,
        })
    }
}

/// Prepare a node for a planned stop, or end its maintenance.
///
/// The node hands over its leadership and its clients, and fails /readyz. For the given time, the cluster
/// does not re-replicate its data and does not report its absence. The command fails if `can-stop` does.
/// Run it again to change the remaining time.
#[derive(Args, Debug)]
#[command(
    group(ArgGroup::new("window").required(true).args(["length", "end"])),
    after_help = "\
Examples:
  ringwood cluster maintenance n2 --for 30m
  ringwood cluster maintenance n2 --end"
)]
pub(crate) struct Maintenance {
    /// Name of the node.
    node: String,
    /// Length of the maintenance from now, up to 7d.
    #[arg(long = "for", value_name = "TIME")]
    length: Option<Span>,
    /// End the maintenance now.
    #[arg(long)]
    end: bool,
    /// Start the maintenance even if the node cannot stop without the loss of a quorum.
    #[arg(long, conflicts_with = "end")]
    force: bool,
}

impl Maintenance {
    pub(super) fn run(self, client: &Client, format: Format) -> Result<()> {
        let length = self.length.filter(|_| !self.end).unwrap_or_default();
        let body = MaintenanceBody {
            node: self.node,
            seconds: length.0.div_ceil(1000),
            force: self.force,
        };
        let reply = client.admin().set_maintenance(&body).with_json().wait()?;
        let name = output::printable(reply.node.as_bytes());
        if reply.until.is_some() && !hands_over(client, &reply.node) {
            let warning = format!(
                "{name} may still lead shards or the metadata group, so its stop can cause elections"
            );
            output::warn(format, &warning);
        }
        match (format, reply.until) {
            (Format::Json, _) => output::json(&mut io::stdout(), &reply)?,
            (Format::Table, Some(until)) => output::text(format_args!(
                "{name} is in maintenance until {}\n",
                human::timestamp(until)
            ))?,
            (Format::Table, None) => output::text(format_args!("{name} is not in maintenance\n"))?,
        }
        Ok(())
    }
}

/// Waits until the node `name` leads nothing. Returns `false` if that takes too long.
fn hands_over(client: &Client, name: &str) -> bool {
    let began = Instant::now();
    while began.elapsed() < HANDOVER_PATIENCE {
        if let Ok(cluster) = client.admin().cluster().wait()
            && cluster
                .leader
                .as_deref()
                .is_some_and(|leader| leader != name)
            && !cluster.shards.leaders.contains_key(name)
        {
            return true;
        }
        thread::sleep(POLL_INTERVAL);
    }
    false
}
