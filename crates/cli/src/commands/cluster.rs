//! The `cluster` commands: listing, rebalancing, decommissioning and replacing nodes, anti-entropy
//! repair, and key lookup.
//!
//! Each command calls the cluster API. With `--wait` it then polls until the partition moves have
//! finished. `settings`, `regions`, `upgrade`, `waive` and `hot_keys` implement the commands of these names,
//! `stopping` has `can-stop` and `maintenance`, `departure` follows a node that goes, and `rows` formats responses as text.

mod departure;
mod hot_keys;
mod per_node;
mod regions;
mod rows;
mod settings;
mod stopping;
mod upgrade;
mod waive;

use std::time::Duration;
use std::{io, thread};

use anyhow::{Result, anyhow, ensure};
use clap::{Args, Subcommand};
use ringwood_api::json::{ChangeReply, ClusterReply, NodeBody, ReplaceBody};
use ringwood_cli_core::client::{Call, Client};
use ringwood_cli_core::outcome::Outcome;
use ringwood_cli_core::ui::confirm;
use ringwood_cli_core::ui::obstacles::Obstacles;
use ringwood_cli_core::ui::output::{self, Format};
use ringwood_client::blocking::Wait as _;

use super::status::Status;

pub(crate) use per_node::{Compact, Version};

use departure::Departing;
use hot_keys::HotKeys;
use regions::Region;
use settings::Settings;
use stopping::{CanStop, Maintenance};
use upgrade::Upgrade;
use waive::Waive;

/// Polling interval of `--wait`.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(250);

const NOTHING_STUCK: &str = "no partition is stuck, so nothing was changed. If nodes are down, \
    `ringwood status` shows the next step";

/// Inspect and change a cluster.
#[derive(Subcommand, Debug)]
pub(crate) enum Cluster {
    /// Show the health of the cluster. This is the same as `ringwood status`.
    Status(Status),
    /// List the nodes with their state, zone, partitions and addresses.
    Nodes,
    /// List the regions with their nodes, replicas and replication lag.
    Regions,
    #[command(subcommand)]
    Region(Region),
    /// List the shards of strong namespaces with their leader, voters, lag and size.
    Shards,
    /// Show the partition moves that would balance the cluster.
    Plan,
    /// Start the moves of the last `plan`. Fails if the ring has changed since then.
    Apply(Wait),
    /// Balance the cluster: `plan` and `apply` in one step.
    Rebalance(Wait),
    /// Cancel the partition moves of a manual or automatic rebalance.
    ///
    /// A move continues if it restores a missing replica, drains a leaving node, or has already
    /// switched reads to the new replica.
    Cancel(Wait),
    CanStop(CanStop),
    Maintenance(Maintenance),
    /// Decommission a running node: move its data to other nodes, then remove it.
    ///
    /// A node that stops responding stays a member until it returns or you run `remove`.
    Leave(Departure),
    /// Cancel `leave`. The node stays in the cluster with the data that it still has.
    Stay {
        /// Name of the node.
        node: String,
    },
    /// Remove a node that is permanently down, and rebuild its replicas on other nodes.
    ///
    /// Acknowledged writes that only this node holds are lost. The command asks for confirmation on a
    /// terminal and requires --yes otherwise.
    Remove {
        #[command(flatten)]
        departure: Departure,
        /// Skip the confirmation prompt.
        #[arg(short, long)]
        yes: bool,
    },
    /// Replace a running or failed node with a node that has already joined.
    ///
    /// If the old node does not respond, acknowledged writes that only it holds are lost. The command
    /// then asks for confirmation on a terminal and requires --yes otherwise.
    Replace {
        /// Name of the node to replace.
        old: String,
        /// Name of the replacement node.
        new: String,
        /// Skip the confirmation prompt.
        #[arg(short, long)]
        yes: bool,
        #[command(flatten)]
        wait: Wait,
    },
    /// Resume the partitions, shards and damaged keys that lost too many replicas.
    ///
    /// Data that only the lost disks held is lost for good, including acknowledged writes. First
    /// start every node whose disk still exists. The command asks for confirmation on a terminal
    /// and requires --yes otherwise. It exits with 4 if nothing is stuck.
    ///
    /// A shard of a strong namespace continues from its best remaining copy, and transactions across
    /// shards may be left partial. Make sure that the lost nodes are stopped.
    AcceptLoss {
        /// Skip the confirmation prompt.
        #[arg(short, long)]
        yes: bool,
        #[command(flatten)]
        wait: Wait,
    },
    /// Start anti-entropy repair on all replicas. It also runs automatically every ten minutes.
    ///
    /// The command exits with 6 if the repair cannot cover all data, and lists the causes, such as an
    /// unreachable node, a damaged file or a blocked rebuild.
    Repair,
    /// Show the replicas of a key and the version that each one stores.
    Where {
        /// Key to look up.
        key: String,
    },
    HotKeys(HotKeys),
    Settings(Settings),
    Waive(Waive),
    #[command(subcommand)]
    Upgrade(Upgrade),
}

/// The `--wait` flag.
#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct Wait {
    /// Wait until the change is complete.
    #[arg(short, long)]
    wait: bool,
}

/// Arguments of `leave` and `remove`.
#[derive(Args, Debug)]
pub(crate) struct Departure {
    /// Name of the node.
    node: String,
    /// Proceed even if partitions end up with fewer replicas than configured.
    #[arg(long, visible_alias = "allow-under-replication")]
    fewer: bool,
    #[command(flatten)]
    wait: Wait,
}

impl Cluster {
    /// Runs the subcommand.
    pub(crate) fn run(self, client: &Client, format: Format) -> Result<Outcome> {
        let change = |call, wait| Change {
            call,
            wait,
            departing: None,
        };
        let admin = client.admin();
        match self {
            Self::Status(status) => return status.run(client, format),
            Self::Nodes => {
                let nodes = client.admin().nodes().with_json().wait()?;
                output::show(format, &nodes, |reply| rows::nodes(&reply.nodes))?;
            }
            Self::Regions => regions::list(client, format)?,
            Self::Region(region) => return region.run(client, format),
            Self::Shards => {
                let shards = client.admin().shards().with_json().wait()?;
                output::show(format, &shards, |reply| rows::shards(&reply.shards))?;
            }
            Self::Plan => plan(client, format)?,
            Self::Apply(Wait { wait }) => change(admin.apply(), wait).run(client, format)?,
            Self::Rebalance(Wait { wait }) => {
                change(admin.rebalance(), wait).run(client, format)?
            }
            Self::Cancel(Wait { wait }) => {
                change(admin.cancel_moves(), wait).run(client, format)?
            }
            Self::CanStop(check) => return check.run(client, format),
            Self::Maintenance(maintenance) => maintenance.run(client, format)?,
            Self::Leave(Departure { node, fewer, wait }) => {
                let body = NodeBody { node, fewer };
                let change = change(admin.leave(&body), wait.wait);
                (change.departing(Departing::new(&body.node))).run(client, format)?;
            }
            Self::Stay { node } => change(admin.stay(&node), false).run(client, format)?,
            Self::Remove { departure, yes } => {
                let Departure { node, fewer, wait } = departure;
                if Departing::confirm(client, &node, yes, format)?.is_none() {
                    return Ok(Outcome::Error);
                }
                change(admin.remove(&NodeBody { node, fewer }), wait.wait).run(client, format)?;
            }
            Self::Replace {
                old,
                new,
                yes,
                wait,
            } => {
                let Some(departing) = Departing::confirm(client, &old, yes, format)? else {
                    return Ok(Outcome::Error);
                };
                let change = change(admin.replace(&ReplaceBody { old, new }), wait.wait);
                change.departing(departing).run(client, format)?;
            }
            Self::AcceptLoss { yes, wait } => {
                let cluster = client.admin().cluster().wait()?;
                if cluster.partitions_stuck + cluster.shards.stuck + cluster.doubtful_ranges.len()
                    == 0
                {
                    output::error(format, &anyhow!(NOTHING_STUCK));
                    return Ok(Outcome::Precondition);
                }
                for range in &cluster.doubtful_ranges {
                    output::warn(format, &format!("writes may be lost in {range}"));
                }
                if !yes && !confirm_loss(&cluster)? {
                    output::info(format, "nothing was changed");
                    return Ok(Outcome::Error);
                }
                if cluster.shards.stuck > 0 {
                    let listed = client.admin().shards().wait()?;
                    if let Some(warning) = rows::lost_shards(&listed.shards) {
                        output::warn(format, &warning);
                    }
                }
                if !yes
                    && client.admin().cluster().wait()?.doubtful_ranges != cluster.doubtful_ranges
                {
                    let changed = "the doubtful keys have changed meanwhile, so nothing was accepted; \
                                   run the command again";
                    output::error(format, &anyhow!(changed));
                    return Ok(Outcome::Precondition);
                }
                change(admin.accept_loss(), wait.wait).run(client, format)?;
                note_kept_backup(client, format);
            }
            Self::Repair => return repair(client, format),
            Self::Where { key } => locate(client, &key, format)?,
            Self::HotKeys(hot_keys) => hot_keys.run(client, format)?,
            Self::Settings(settings) => settings.run(client, format)?,
            Self::Waive(waive) => waive.run(client, format)?,
            Self::Upgrade(upgrade) => upgrade.run(client, format)?,
        }
        Ok(Outcome::Done)
    }
}

fn note_kept_backup(client: &Client, format: Format) {
    let status = client.admin().backup_status().wait();
    if status.is_ok_and(|status| status.last_backup.is_some()) {
        output::info(
            format,
            "a backup may have the lost keys; `ringwood backup list` shows the one that is kept for them",
        );
    }
}

fn plan(client: &Client, format: Format) -> Result<()> {
    let plan = client.admin().plan().with_json().wait()?;
    output::show(format, &plan, |plan| rows::plan(plan))?;
    for line in rows::about_plan(&plan) {
        output::info(format, line);
    }
    Ok(())
}

fn repair(client: &Client, format: Format) -> Result<Outcome> {
    let reply = client.admin().repair().with_json().wait()?;
    if format == Format::Json {
        output::json(&mut io::stdout(), &reply)?;
    }
    output::note(format, "started anti-entropy repair");
    if !reply.away.is_empty() {
        let skipped = format!(
            "the repair skips unreachable or busy nodes: {}",
            reply.away.join(", ")
        );
        output::warn(format, &skipped);
    }
    for obstacle in &reply.obstacles {
        output::warn(format, &output::printable(obstacle.as_bytes()));
    }
    let is_complete = reply.away.is_empty() && reply.obstacles.is_empty();
    Ok(if is_complete {
        Outcome::Done
    } else {
        Outcome::Partial
    })
}

fn locate(client: &Client, key: &str, format: Format) -> Result<()> {
    let call = client.admin().locate(client.namespace(), key);
    let found = call.with_json().wait()?;
    Ok(output::show(format, &found, |found| rows::holders(found))?)
}

/// Asks whether `accept-loss` may proceed with the stuck partitions and shards of `cluster`.
fn confirm_loss(cluster: &ClusterReply) -> Result<bool> {
    let mut lost = format!(
        "{} lost too many replicas to be rebuilt safely; accepting the loss discards any \
         acknowledged writes that only the lost disks held",
        rows::stuck(cluster)
    );
    if cluster.partitions_stuck + cluster.shards.stuck == 0 {
        lost = "damage may have destroyed acknowledged writes".to_owned();
    }
    if cluster
        .doubtful_ranges
        .iter()
        .any(|one| one.shard.is_some())
    {
        lost += ". The shards above pause, and lose their unreadable keys and their history";
    }
    if cluster
        .doubtful_ranges
        .iter()
        .any(|one| one.shard.is_none())
    {
        lost += ". In the ranges of the partitions above, keys can be missing, and older values and deleted keys can return";
    }
    if cluster.shards.stuck > 0 {
        lost += ". Transactions across shards may be left partial, and the lost nodes must stay \
                 stopped, because they could still serve their shards";
    }
    let question = format!("{lost}. Continue with the remaining data?");
    confirm::ask(&question, &format!("{lost}; nothing was changed"))
}

/// A request to change the topology.
struct Change {
    call: Call<ChangeReply>,
    wait: bool,
    /// A node that must have left before the wait ends.
    departing: Option<Departing>,
}

impl Change {
    fn departing(mut self, node: Departing) -> Self {
        self.departing = self.wait.then_some(node);
        self
    }

    /// Sends the request, waits for the change if asked to, and prints the result.
    fn run(mut self, client: &Client, format: Format) -> Result<()> {
        if let Some(node) = &self.departing {
            node.ensure_not_connected(client)?;
        }
        let mut reply = self.call.with_json().wait()?;
        let (mut moves, mut obstacles) = (reply.moves, Obstacles::new(format));
        while self.wait && moves > 0 {
            output::note(format, format_args!("{} to move", rows::partitions(moves)));
            let departing = self.departing.as_mut();
            moves = wait_for_progress(client, moves, &mut obstacles, departing)?;
        }
        if let Some(node) = &mut self.departing {
            node.wait_until_gone(client, format)?;
        }
        reply.json["moves"] = moves.into();
        match (format, moves) {
            (Format::Json, _) => output::json(&mut io::stdout(), &reply)?,
            (Format::Table, _) if reply.status == "unchanged" && !self.wait => {
                output::note(format, "nothing needed to change");
            }
            (Format::Table, 0) => output::note(format, "done; no partitions are left to move"),
            (Format::Table, moves) => output::note(
                format,
                format_args!(
                    "change committed; {} to move. Follow the progress with `ringwood status`",
                    rows::partitions(moves)
                ),
            ),
        }
        Ok(())
    }
}

/// Waits until the number of pending moves differs from `moves`, and returns it. Fails if only
/// stuck partitions and shards remain, because their moves wait for an operator.
fn wait_for_progress(
    client: &Client,
    moves: usize,
    obstacles: &mut Obstacles,
    mut departing: Option<&mut Departing>,
) -> Result<usize> {
    loop {
        thread::sleep(POLL_INTERVAL);
        if let Some(node) = &mut departing {
            node.remove_if_given_up(client)?;
        }
        let cluster = client.admin().cluster().wait()?;
        obstacles.update_moves(&cluster.blocked, None);
        if cluster.moves != moves {
            return Ok(cluster.moves);
        }
        ensure!(
            cluster.partitions_stuck + cluster.shards.stuck < moves,
            "the change is committed, but it cannot finish: {} lost too many replicas to be \
             rebuilt safely. Run `ringwood status` for the next step",
            rows::stuck(&cluster)
        );
    }
}
