//! The `demo` command: a cluster of local processes for trying out crashes, pauses and network
//! partitions.
//!
//! The foreground command owns a [`Cluster`], which runs one `serve` process per node (`process`)
//! and puts a fault-injecting proxy in front of each peer port. Subcommands run in another terminal
//! and reach it through a Unix socket (`control`). `admin` runs commands against the nodes,
//! `directory` holds their files, `groups` parses partitions, and `table` lays out the display.
//!
//! Node `nK` serves clients on port `BASE + K` and peers on `BASE + 200 + K`. Its peers connect
//! through the proxy on `BASE + 100 + K`. With `--resp`, it serves Redis clients on `BASE + 300 + K`.

mod admin;
mod cluster;
mod control;
mod directory;
mod groups;
mod process;
mod table;

use std::io;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use clap::{Args, Subcommand};
use ringwood_cli_core::interrupt;
use ringwood_cli_core::outcome::{Outcome, UsageError};
use ringwood_cli_core::ui::output::{self, Format};
use ringwood_cli_core::ui::terminal::{self, Line, Screen};
use ringwood_cli_core::units::Span;
use serde::{Deserialize, Serialize};

use crate::config::DefaultMode;
use cluster::{Cluster, regions};
use control::{Connection, Control, Reply};

/// Maximum number of nodes. The port ranges are 100 apart.
const NODES_MAX: u16 = 99;
const NODES_DEFAULT: u16 = 5;
/// Refresh interval of the table.
const TICK: Duration = Duration::from_millis(500);

/// Run a local cluster and inject failures into it.
///
/// Without a subcommand, runs the cluster in the foreground and shows a table of its nodes until
/// Ctrl-C or `demo stop`. Run the subcommands in another terminal.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  ringwood demo --nodes 5
  ringwood demo kill n3
  ringwood demo partition \"n1,n2 | n3,n4,n5\"
  ringwood demo partition \"n1 > n2\"        drop only the traffic from n1 to n2
  ringwood demo heal
  ringwood demo stop

  ringwood demo --regions 2
  ringwood demo cut                        cut the link between the regions
  ringwood demo heal")]
pub(crate) struct Demo {
    /// Number of nodes. The default is 5, or 3 for each region.
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=i64::from(NODES_MAX)))]
    nodes: Option<u16>,
    /// Divide the nodes into this many regions, which are named eu and us.
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..=2))]
    regions: Option<u16>,
    /// Round-trip time between regions.
    #[arg(long, value_name = "TIME", default_value = "80ms")]
    round_trip: Span,
    /// Number of partitions, a power of two. The default is 256.
    #[arg(long, value_name = "N")]
    partitions: Option<u32>,
    /// Mode of the namespace `default`.
    #[arg(long, value_name = "MODE", value_enum, default_value = "eventual")]
    default_mode: DefaultMode,
    /// Keep the nodes' data in this directory. By default it is deleted on exit.
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Node nK serves clients on this port plus K, and uses the ports 100 and 200 above that for its
    /// peers. The port also identifies the demo cluster.
    #[arg(long, global = true, default_value_t = 7500, value_parser = clap::value_parser!(u16).range(1024..=65000))]
    base_port: u16,
    /// Also serve the Redis protocol. Node nK listens on the base port plus 300 plus K.
    #[arg(long)]
    resp: bool,
    #[command(subcommand)]
    request: Option<Request>,
}

/// A request to a running demo cluster.
#[derive(Subcommand, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Request {
    /// Show the nodes and their states.
    Status,
    /// Stop all nodes and end the demo. Its data is deleted unless it was started with --dir.
    Stop,
    #[command(flatten)]
    #[serde(untagged)]
    Action(Action),
}

/// An action on the nodes or the network of a demo cluster.
#[derive(Subcommand, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Action {
    /// Kill nodes immediately (SIGKILL).
    Kill {
        /// Nodes to kill.
        #[arg(required = true, value_name = "NODE")]
        nodes: Vec<String>,
    },
    /// Freeze nodes, so that they stop responding (SIGSTOP).
    Pause {
        /// Nodes to pause.
        #[arg(required = true, value_name = "NODE")]
        nodes: Vec<String>,
    },
    /// Resume paused nodes.
    Resume {
        /// Nodes to resume.
        #[arg(required = true, value_name = "NODE")]
        nodes: Vec<String>,
    },
    /// Restart nodes with their existing data.
    Restart {
        /// Nodes to restart.
        #[arg(required = true, value_name = "NODE")]
        nodes: Vec<String>,
    },
    /// Kill a node and restart it with an empty data directory.
    Wipe {
        /// Node to wipe.
        node: String,
    },
    /// Partition the network: `"n1,n2 | n3,n4,n5"`, or in one direction: `"n1 > n2,n3"`.
    Partition {
        /// The nodes on each side.
        #[arg(required = true)]
        groups: Vec<String>,
    },
    /// Cut the link between one region and the others.
    Cut {
        /// Region to cut off. The default is the newest.
        region: Option<String>,
    },
    /// End all network partitions.
    Heal,
    /// Start a new node and add it to the cluster.
    Add {
        /// Region of the node. The default is the newest.
        #[arg(value_name = "REGION")]
        in_region: Option<String>,
    },
    /// Start three nodes in a new region, and replicate all data to it.
    AddRegion {
        /// Name of the region.
        name: String,
    },
    /// Remove a node from the cluster and stop it.
    Remove {
        /// Node to remove.
        node: String,
    },
    /// Replace a node with a new one.
    Replace {
        /// Node to replace.
        node: String,
    },
}

impl Demo {
    /// Runs a cluster until a shutdown signal arrives, or sends a request to a running one.
    ///
    /// # Errors
    /// [`UsageError`] for an invalid action. If a node fails to start, the error includes the end
    /// of its log.
    pub(crate) fn run(self, format: Format) -> Result<Outcome> {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .enable_all()
            .build()?;
        let outcome = match &self.request {
            Some(request) => runtime.block_on(send(self.base_port, request, format)),
            None => runtime.block_on(self.show(format)),
        };
        runtime.shutdown_timeout(Duration::from_secs(1));
        outcome
    }

    /// Returns the region of each node to start.
    fn regions_of_nodes(&self) -> Result<Vec<Option<&'static str>>, UsageError> {
        let Some(count) = self.regions else {
            return Ok(vec![None; self.nodes.unwrap_or(NODES_DEFAULT).into()]);
        };
        let nodes = self.nodes.unwrap_or(count * regions::NODES_PER_REGION);
        if nodes < count {
            return Err(UsageError::new("each region needs at least one node"));
        }
        let region = |index: u16| Some(regions::NAMES[usize::from(index * count / nodes)]);
        Ok((0..nodes).map(region).collect())
    }

    async fn show(&self, format: Format) -> Result<Outcome> {
        let stop = interrupt::shutdown_signal()?;
        tokio::pin!(stop);
        let begun = Instant::now();
        let nodes = self.regions_of_nodes()?;
        let control = Control::bind(self.base_port)?;
        let mut cluster = Cluster::new(self)?;
        let started = tokio::select! {
            started = cluster.start(&nodes) => Some(started),
            () = &mut stop => None,
        };
        let watched = match started {
            None => Ok(None),
            Some(Err(error)) => Err(error),
            Some(Ok(count)) => {
                let took = begun.elapsed();
                output::info(format, format_args!("started {count} nodes in {took:.1?}"));
                watch(&mut cluster, &control, stop, format).await
            }
        };
        let ended = cluster.end().await;
        // Free the socket before the reply, so that another demo can start right after `demo stop`.
        drop(control);
        if let Some(connection) = watched? {
            let reply = match &ended {
                Ok(()) => Reply::Done("stopped the demo cluster".to_owned()),
                Err(error) => Reply::Failed(format!("{error:#}")),
            };
            connection.answer(&reply).await;
        }
        ended?;
        Ok(Outcome::Done)
    }
}

/// Refreshes the table and serves requests until `stop` completes or `demo stop` arrives. Returns
/// the connection of `demo stop`, which waits for the end of the shutdown.
async fn watch(
    cluster: &mut Cluster,
    control: &Control,
    mut stop: std::pin::Pin<&mut impl Future<Output = ()>>,
    format: Format,
) -> Result<Option<Connection>> {
    let screen = (format == Format::Table && terminal::is_capable())
        .then(Screen::open)
        .transpose()?;
    let mut tick = tokio::time::interval(TICK);
    tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut shown = Vec::new();
    loop {
        tokio::select! {
            () = &mut stop => return Ok(None),
            _ = tick.tick() => {}
            connection = control.next() => {
                let mut connection = connection?;
                let reply = match connection.request().await {
                    None => continue,
                    Some(Request::Stop) => return Ok(Some(connection)),
                    Some(Request::Status) => Reply::Status(cluster.report().await),
                    Some(Request::Action(action)) => Reply::of(cluster.execute(&action).await),
                };
                connection.answer(&reply).await;
            }
        }
        let report = cluster.report().await;
        let mut lines = table::lines(&report, terminal::width());
        lines.extend(table::instructions(&report, terminal::width()));
        draw(screen.as_ref(), &lines, &mut shown, format)?;
    }
}

/// Redraws the table on a terminal. Otherwise prints it whenever it changes.
fn draw(
    screen: Option<&Screen>,
    lines: &[Line],
    shown: &mut Vec<String>,
    format: Format,
) -> Result<()> {
    if let Some(screen) = screen {
        screen.draw(lines, terminal::has_colours(&io::stdout()))?;
        return Ok(());
    }
    let plain: Vec<String> = lines.iter().map(|line| line.render(false)).collect();
    if plain != *shown {
        output::info(format, plain.join("\n"));
        *shown = plain;
    }
    Ok(())
}

async fn send(base_port: u16, request: &Request, format: Format) -> Result<Outcome> {
    match control::ask(base_port, request).await? {
        Reply::Status(report) => {
            let mut out = io::stdout();
            match format {
                Format::Json => output::json(&mut out, &report)?,
                Format::Table => {
                    let lines = table::lines(&report, terminal::width());
                    let colours = terminal::has_colours(&out);
                    terminal::print(&mut out, &lines, colours)?;
                }
            }
            Ok(Outcome::Done)
        }
        Reply::Done(done) => {
            output::info(format, done);
            Ok(Outcome::Done)
        }
        Reply::Refused { what, help } => {
            let refused = UsageError::new(what);
            Err(match help {
                Some(help) => refused.with_help(help),
                None => refused,
            }
            .into())
        }
        Reply::Failed(why) => Err(anyhow::anyhow!(why)).context("the demo action failed"),
    }
}
