//! The `cluster` commands: rebalancing, decommissioning and replacing nodes, anti-entropy repair,
//! and key lookup.
//!
//! Each command calls the cluster API. With `--wait` it then polls until the partition moves have
//! finished. `settings` implements `cluster settings`, and `rows` formats responses as text.

mod rows;
mod settings;

use std::io;
use std::thread;
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::{Args, Subcommand};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};

use crate::client::Client;
use crate::outcome::{Outcome, UsageError};
use crate::ui::confirm;
use crate::ui::output::{self, Format};

use settings::Settings;

/// Polling interval of `--wait`.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Inspect and change a cluster.
#[derive(Subcommand, Debug)]
pub(crate) enum Cluster {
    /// Show the partition moves that would balance the cluster.
    Plan,
    /// Start the moves of the last `plan`. Fails if the ring has changed since then.
    Apply(Wait),
    /// Balance the cluster: `plan` and `apply` in one step.
    Rebalance(Wait),
    /// Cancel the partition moves started by `apply` or `rebalance`.
    ///
    /// A move continues if it restores a missing replica, drains a leaving node, or has already
    /// switched reads to the new replica.
    Cancel(Wait),
    /// Decommission a running node: move its data to other nodes, then remove it.
    Leave(Departure),
    /// Cancel `leave`. The node stays in the cluster with the data that it still has.
    Stay {
        /// Name of the node.
        node: String,
    },
    /// Remove a node that is permanently down, and rebuild its replicas on other nodes.
    Remove(Departure),
    /// Replace a running or failed node with a node that has already joined.
    Replace {
        /// Name of the node to replace.
        old: String,
        /// Name of the replacement node.
        new: String,
        #[command(flatten)]
        wait: Wait,
    },
    /// Resume partitions that lost too many replicas to be rebuilt safely.
    ///
    /// Data that only the lost disks held is lost for good, including acknowledged writes. First
    /// start every node whose disk still exists. The command asks for confirmation on a terminal
    /// and requires --yes otherwise.
    AcceptLoss {
        /// Skip the confirmation prompt.
        #[arg(short, long)]
        yes: bool,
        #[command(flatten)]
        wait: Wait,
    },
    /// Start anti-entropy repair on all replicas. It also runs automatically every ten minutes.
    Repair,
    /// Show the replicas of a key and the version that each one stores.
    Where {
        /// Key to look up.
        key: String,
    },
    Settings(Settings),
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
        match self {
            Self::Plan => plan(client, format)?,
            Self::Apply(wait) => change(client, "apply", json!({}), wait, format)?,
            Self::Rebalance(wait) => change(client, "rebalance", json!({}), wait, format)?,
            Self::Cancel(wait) => change(client, "cancel", json!({}), wait, format)?,
            Self::Leave(departing) => depart(client, "leave", &departing, format)?,
            Self::Stay { node } => {
                let wait = Wait { wait: false };
                change(client, "stay", json!({ "node": node }), wait, format)?;
            }
            Self::Remove(departing) => depart(client, "remove", &departing, format)?,
            Self::Replace { old, new, wait } => {
                if wait.wait {
                    ensure_not_connected_node(client, &old)?;
                }
                let body = json!({ "old": old, "new": new });
                change(client, "replace", body, wait, format)?;
            }
            Self::AcceptLoss { yes, wait } => return accept_loss(client, yes, wait, format),
            Self::Repair => repair(client, format)?,
            Self::Where { key } => {
                let key = utf8_percent_encode(&key, NON_ALPHANUMERIC);
                let namespace = utf8_percent_encode(client.namespace(), NON_ALPHANUMERIC);
                let path =
                    format!("/v1/cluster/where?key={key}&namespace={namespace}&versions=true");
                let found: Value = client.get_json(&path)?;
                output::show(format, &found, rows::holders)?;
            }
            Self::Settings(settings) => settings.run(client, format)?,
        }
        Ok(Outcome::Done)
    }
}

fn plan(client: &Client, format: Format) -> Result<()> {
    let plan = client.post("/v1/cluster/plan", &json!({}))?;
    output::show(format, &plan, rows::plan)?;
    for line in rows::about_plan(&plan) {
        output::info(format, line);
    }
    Ok(())
}

fn repair(client: &Client, format: Format) -> Result<()> {
    let done = client.post("/v1/cluster/repair", &json!({}))?;
    if format == Format::Json {
        output::json(&mut io::stdout(), &done)?;
        return Ok(());
    }
    let away = done["away"].as_array().into_iter().flatten();
    let away: Vec<&str> = away.filter_map(Value::as_str).collect();
    let away = match &away[..] {
        [] => String::new(),
        away => format!("; unreachable nodes: {}", away.join(", ")),
    };
    output::note(format, format_args!("started anti-entropy repair{away}"));
    Ok(())
}

fn depart(client: &Client, action: &str, departing: &Departure, format: Format) -> Result<()> {
    if departing.wait.wait && action == "leave" {
        ensure_not_connected_node(client, &departing.node)?;
    }
    let body = json!({ "node": departing.node, "fewer": departing.fewer });
    change(client, action, body, departing.wait, format)
}

fn accept_loss(client: &Client, yes: bool, wait: Wait, format: Format) -> Result<Outcome> {
    let now: Value = client.get_json("/v1/cluster")?;
    let stuck = now["partitions_stuck"].as_u64().unwrap_or_default();
    if stuck > 0 && !yes {
        let lost = format!(
            "{} lost too many replicas to be rebuilt safely; accepting the loss discards any \
             acknowledged writes that only the lost disks held",
            rows::partitions(stuck)
        );
        let question = format!("{lost}. Continue with the remaining data?");
        if !confirm::ask(&question, &format!("{lost}; nothing was changed"))? {
            output::info(format, "nothing was changed");
            return Ok(Outcome::Error);
        }
    }
    change(client, "accept-loss", json!({}), wait, format)?;
    Ok(Outcome::Done)
}

/// Requests a topology change, waits for it if asked to, and prints the result.
fn change(client: &Client, action: &str, body: Value, wait: Wait, format: Format) -> Result<()> {
    let mut done = client.post(&format!("/v1/cluster/{action}"), &body)?;
    let mut moves = done["moves"].as_u64().unwrap_or_default();
    while wait.wait && moves > 0 {
        output::note(format, format_args!("{} to move", rows::partitions(moves)));
        moves = wait_for_progress(client, moves)?;
        done["moves"] = moves.into();
    }
    let departing = match action {
        "leave" => body["node"].as_str(),
        "replace" => body["old"].as_str(),
        _ => None,
    };
    if let Some(departing) = departing.filter(|_| wait.wait) {
        wait_until_gone(client, departing, format)?;
    }
    match (format, moves) {
        (Format::Json, _) => output::json(&mut io::stdout(), &done)?,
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

/// Fails if the only configured server is the departing node. That node stops once it has left, so
/// it could never report completion.
fn ensure_not_connected_node(client: &Client, name: &str) -> Result<()> {
    let own: Value = client.get_json("/v1/cluster/nodes/self")?;
    let now: Value = client.get_json("/v1/cluster/nodes")?;
    let nodes = || now["nodes"].as_array().into_iter().flatten();
    let is_named = |node: &&Value| node["name"] == name || node["id"] == name;
    let leaver = nodes().find(is_named);
    if client.bases().len() > 1 || leaver.is_none_or(|leaver| leaver["id"] != own["node"]) {
        return Ok(());
    }
    let mut others = nodes().filter(|node| !is_named(node) && node["state"] == "healthy");
    let other = others.find_map(|node| node["client_address"].as_str());
    let error = UsageError::new(format!(
        "{name} is the server that this command is connected to, and it stops once it has left, \
         so --wait cannot work; nothing was changed"
    ));
    Err(match other {
        Some(other) => error.with_help(format!("connect to another node with --url {other}")),
        None => error,
    }
    .into())
}

/// Waits until a leaving node is removed or down. After its partitions, the node must also hand off
/// its hints and its vote in the metadata group.
fn wait_until_gone(client: &Client, name: &str, format: Format) -> Result<()> {
    let mut last_reported = "";
    loop {
        let now: Value = client.get_json("/v1/cluster/nodes")?;
        let nodes = now["nodes"].as_array().into_iter().flatten();
        let is_up = |node: &&Value| node["state"] == "healthy" || node["state"] == "suspicious";
        let Some(node) = nodes
            .filter(is_up)
            .find(|node| node["name"] == name || node["id"] == name)
        else {
            return Ok(());
        };
        ensure!(
            node["leaving"] == true,
            "{name} has not left: the decommission was cancelled, and the node still stores data"
        );
        let awaited = rows::awaited(node);
        if awaited != last_reported {
            output::note(format, format_args!("waiting for {name} {awaited}"));
            last_reported = awaited;
        }
        thread::sleep(POLL_INTERVAL);
    }
}

fn wait_for_progress(client: &Client, moves: u64) -> Result<u64> {
    loop {
        thread::sleep(POLL_INTERVAL);
        let now: Value = client.get_json("/v1/cluster")?;
        let left = now["moves"].as_u64().unwrap_or_default();
        if left != moves {
            return Ok(left);
        }
    }
}
