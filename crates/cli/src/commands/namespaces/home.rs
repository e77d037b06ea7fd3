//! The command `namespace home`, which moves the voters of a strong namespace to another region.

use std::{io, thread};

use anyhow::{Result, ensure};
use clap::Args;
use ringwood_api::json::HomeBody;
use ringwood_cli_core::client::Client;
use ringwood_cli_core::outcome::Outcome;
use ringwood_cli_core::ui::confirm;
use ringwood_cli_core::ui::obstacles::Obstacles;
use ringwood_cli_core::ui::output::{self, Format};
use ringwood_client::blocking::Wait as _;

use crate::commands::cluster::POLL_INTERVAL;

/// Arguments of `namespace home`.
#[derive(Args, Debug)]
pub(crate) struct NewHome {
    /// Name of the namespace.
    name: String,
    /// The new home: a region, or `all`.
    region: String,
    /// Continue each shard that cannot reach its voters from its most advanced surviving copy. This
    /// may lose acknowledged writes. Asks for confirmation on a terminal and requires --yes otherwise.
    #[arg(long)]
    accept_loss: bool,
    /// Skip the confirmation prompt.
    #[arg(short, long, requires = "accept_loss")]
    yes: bool,
    /// Wait until every shard has its new voters.
    #[arg(short, long)]
    wait: bool,
}

impl NewHome {
    pub(super) fn run(self, client: &Client, format: Format) -> Result<Outcome> {
        let Self {
            name,
            region,
            accept_loss,
            yes,
            wait,
        } = self;
        let risk = format!(
            "a failover of namespace {name} may lose acknowledged writes and leave transactions across shards partial, and the nodes of its old home must be stopped"
        );
        let (question, refused) = (
            format!("{risk}; fail over to {region}?"),
            format!("{risk}; nothing was changed"),
        );
        if accept_loss && !yes && !confirm::ask(&question, &refused)? {
            output::info(format, "nothing was changed");
            return Ok(Outcome::Error);
        }
        let body = HomeBody {
            region,
            accept_loss,
        };
        let reply = client.admin().set_home(&name, &body).with_json().wait()?;
        let loss = match &reply.forced_shards[..] {
            // An earlier failover may have lost writes, even one whose response never arrived.
            [] => ", and this command has lost no write",
            shards => {
                let warning = format!("the shards {shards:?} may lack acknowledged writes");
                output::warn(format, &warning);
                ""
            }
        };
        match format {
            Format::Json => output::json(&mut io::stdout(), &reply)?,
            Format::Table => output::note(
                format,
                format_args!(
                    "the home of namespace {name} is now {}{loss}; `ringwood cluster shards` shows the progress",
                    body.region
                ),
            ),
        }
        if wait {
            wait_for_shards(client, &name, format)?;
        }
        Ok(Outcome::Done)
    }
}

/// Waits until all shards of the namespace `name` have a leader and their final voters.
fn wait_for_shards(client: &Client, name: &str, format: Format) -> Result<()> {
    let mut obstacles = Obstacles::new(format);
    loop {
        let mut shards = client.admin().shards().wait()?.shards;
        shards.retain(|one| one.namespace == name && one.state != "ready");
        if shards.is_empty() {
            return Ok(());
        }
        ensure!(
            shards.iter().any(|one| one.state != "stuck"),
            "the new home is committed, but a shard has lost a majority of its voters. Run `ringwood status` \
             for the next step"
        );
        obstacles.update_moves(&client.admin().cluster().wait()?.blocked, Some(name));
        thread::sleep(POLL_INTERVAL);
    }
}
