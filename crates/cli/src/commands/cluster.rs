//! `cluster`: what would move, where a key is, nodes that go, and what is set for all of them.
//!
//! `settings` has a command of its own; what a person reads of the others is laid out in `rows`.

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

/// Between two looks at what moves.
const LOOK: Duration = Duration::from_millis(250);

/// Look at a cluster, and change it.
#[derive(Subcommand, Debug)]
pub(crate) enum Cluster {
    /// Show what would move for every node to hold its share, and why.
    Plan,
    /// Do what `plan` has shown last. Refused when the ring has changed since.
    Apply(Wait),
    /// Have every node hold its share: `plan` and `apply` in one.
    Rebalance(Wait),
    /// Call off what `apply` or `rebalance` began. What makes up for a missing replica, or a node that goes, goes on.
    Cancel(Wait),
    /// Have a node that lives hand over what it holds, and go.
    Leave(Goes),
    /// Keep a node that was to leave, with what it still holds.
    Stay {
        /// Its name.
        node: String,
    },
    /// Remove a node that is down for good; its replicas are made anew elsewhere.
    Remove(Goes),
    /// Have a node that has joined take the place of another, dead or alive.
    Replace {
        /// Who goes.
        old: String,
        /// Who takes its place.
        new: String,
        #[command(flatten)]
        wait: Wait,
    },
    /// Go on with what is left, where partitions lost too many replicas to be made whole from the others.
    ///
    /// What only the lost disks had is gone then, acknowledged writes too. Start nodes first whose disks are still
    /// there. Asks before it does, on a terminal; elsewhere it needs --yes.
    AcceptLoss {
        /// Do not ask.
        #[arg(short, long)]
        yes: bool,
        #[command(flatten)]
        wait: Wait,
    },
    /// Have all replicas get what they lack from each other now. They do so by themselves too, every ten minutes.
    Repair,
    /// Show which nodes have a key, and what each of them holds of it.
    Where {
        /// The key.
        key: String,
    },
    /// Show or change what is set for the whole cluster, while it runs.
    Settings(Settings),
}

/// Whether to wait.
#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct Wait {
    /// Return when all of it is done.
    #[arg(short, long)]
    wait: bool,
}

/// A node that goes.
#[derive(Args, Debug)]
pub(crate) struct Goes {
    /// Its name.
    node: String,
    /// Also where partitions have fewer replicas afterwards than they should.
    #[arg(long)]
    fewer: bool,
    #[command(flatten)]
    wait: Wait,
}

impl Cluster {
    /// Does it.
    ///
    /// # Errors
    /// [`ClientError`](crate::client::ClientError).
    pub(crate) fn run(self, client: &Client, format: Format) -> Result<Outcome> {
        match self {
            Self::Plan => plan(client, format)?,
            Self::Apply(wait) => change(client, "apply", json!({}), wait, format)?,
            Self::Rebalance(wait) => change(client, "rebalance", json!({}), wait, format)?,
            Self::Cancel(wait) => change(client, "cancel", json!({}), wait, format)?,
            Self::Leave(goes) => go(client, "leave", &goes, format)?,
            Self::Stay { node } => {
                let wait = Wait { wait: false };
                change(client, "stay", json!({ "node": node }), wait, format)?;
            }
            Self::Remove(goes) => go(client, "remove", &goes, format)?,
            Self::Replace { old, new, wait } => {
                if wait.wait {
                    check_it_is_another(client, &old)?;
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
        output::say(format, line);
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
        away => format!("; not reached: {}", away.join(", ")),
    };
    output::note(
        format,
        format_args!("replicas get what they lack from each other now{away}"),
    );
    Ok(())
}

fn go(client: &Client, how: &str, goes: &Goes, format: Format) -> Result<()> {
    if goes.wait.wait && how == "leave" {
        check_it_is_another(client, &goes.node)?;
    }
    let body = json!({ "node": goes.node, "fewer": goes.fewer });
    change(client, how, body, goes.wait, format)
}

fn accept_loss(client: &Client, yes: bool, wait: Wait, format: Format) -> Result<Outcome> {
    let now: Value = client.get_json("/v1/cluster")?;
    let stuck = now["partitions_stuck"].as_u64().unwrap_or_default();
    if stuck > 0 && !yes {
        let lost = format!(
            "{} lost more replicas than the others can make good; acknowledged writes that only the lost disks had \
             are gone when the loss is accepted",
            rows::partitions(stuck)
        );
        let question = format!("{lost}. Go on with what is left?");
        if !confirm::is_meant(&question, &format!("{lost}; nothing was done"))? {
            output::say(format, "nothing was done");
            return Ok(Outcome::Error);
        }
    }
    change(client, "accept-loss", json!({}), wait, format)?;
    Ok(Outcome::Done)
}

/// Has the cluster change, and says what that means.
fn change(client: &Client, how: &str, body: Value, wait: Wait, format: Format) -> Result<()> {
    let mut done = client.post(&format!("/v1/cluster/{how}"), &body)?;
    let mut moves = done["moves"].as_u64().unwrap_or_default();
    while wait.wait && moves > 0 {
        output::note(format, format_args!("{} to move", rows::partitions(moves)));
        moves = wait_for_less(client, moves)?;
        done["moves"] = moves.into();
    }
    let goes = match how {
        "leave" => body["node"].as_str(),
        "replace" => body["old"].as_str(),
        _ => None,
    };
    if let Some(goes) = goes.filter(|_| wait.wait) {
        wait_until_gone(client, goes, format)?;
    }
    match (format, moves) {
        (Format::Json, _) => output::json(&mut io::stdout(), &done)?,
        (Format::Table, 0) => output::note(format, "done; nothing is left to move"),
        (Format::Table, moves) => output::note(
            format,
            format_args!(
                "decided; {} to move, which `ringwood status` shows",
                rows::partitions(moves)
            ),
        ),
    }
    Ok(())
}

/// A node that has left stops: nobody could ask it whether it has.
fn check_it_is_another(client: &Client, name: &str) -> Result<()> {
    let own: Value = client.get_json("/v1/cluster/nodes/self")?;
    let now: Value = client.get_json("/v1/cluster/nodes")?;
    let nodes = || now["nodes"].as_array().into_iter().flatten();
    let is_meant = |node: &&Value| node["name"] == name || node["id"] == name;
    let leaver = nodes().find(is_meant);
    if client.bases().len() > 1 || leaver.is_none_or(|leaver| leaver["id"] != own["node"]) {
        return Ok(());
    }
    let mut others = nodes().filter(|node| !is_meant(node) && node["state"] == "healthy");
    let other = others.find_map(|node| node["client_address"].as_str());
    let error = UsageError::new(format!(
        "{name} is the node that is asked, and stops once it has left: it cannot be waited for here; nothing was done"
    ));
    Err(match other {
        Some(other) => error.with_help(format!("ask another, with --url {other}")),
        None => error,
    }
    .into())
}

/// A node that leaves also hands over what it keeps for others, as long as it lives, and its vote.
fn wait_until_gone(client: &Client, name: &str, format: Format) -> Result<()> {
    let mut said = "";
    loop {
        let now: Value = client.get_json("/v1/cluster/nodes")?;
        let nodes = now["nodes"].as_array().into_iter().flatten();
        let lives = |node: &&Value| node["state"] == "healthy" || node["state"] == "suspicious";
        let Some(node) = nodes
            .filter(lives)
            .find(|node| node["name"] == name || node["id"] == name)
        else {
            return Ok(());
        };
        ensure!(
            node["leaving"] == true,
            "{name} has not left: somebody has had it stay, and it still holds data"
        );
        let awaited = rows::awaited(node);
        if awaited != said {
            output::note(format, format_args!("waiting for {name} {awaited}"));
            said = awaited;
        }
        thread::sleep(LOOK);
    }
}

fn wait_for_less(client: &Client, moves: u64) -> Result<u64> {
    loop {
        thread::sleep(LOOK);
        let now: Value = client.get_json("/v1/cluster")?;
        let left = now["moves"].as_u64().unwrap_or_default();
        if left != moves {
            return Ok(left);
        }
    }
}
