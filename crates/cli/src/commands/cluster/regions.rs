//! The `cluster region` commands, which list, add and remove regions.

use std::collections::BTreeMap;
use std::{io, thread};

use anyhow::{Context, Result, ensure};
use clap::Subcommand;
use ringwood_api::json::{NodesReply, RegionRow, RegionsReply, SettingsBody};
use ringwood_cli_core::client::Client;
use ringwood_cli_core::outcome::{Outcome, UsageError};
use ringwood_cli_core::ui::obstacles::Obstacles;
use ringwood_cli_core::ui::output::{self, Format};
use ringwood_cli_core::ui::{confirm, human};
use ringwood_client::blocking::Wait as _;

use super::{POLL_INTERVAL, Wait, rows};

/// List, add and remove regions.
#[derive(Subcommand, Debug)]
pub(crate) enum Region {
    /// List the regions with their nodes, replicas and replication lag.
    #[command(visible_alias = "ls")]
    List,
    /// Start to replicate all data to a region whose nodes have joined.
    ///
    /// The cluster keeps serving. The region serves clients from its own replicas once it has
    /// received the existing data.
    Add {
        /// Name of the region, as given to `serve --region`.
        name: String,
        /// Number of replicas of each partition in the region.
        #[arg(long, value_name = "COUNT", default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..))]
        replicas: u8,
        #[command(flatten)]
        wait: Wait,
    },
    /// Remove a region and all its nodes from the cluster.
    ///
    /// Move its clients away first. The command exits with 4 while a running node of the region has
    /// writes that no other region has. Such writes are lost if their node is down. The nodes can
    /// return only with empty disks. Run the command against a node of another region. It asks for
    /// confirmation on a terminal and requires --yes otherwise.
    Remove {
        /// Name of the region.
        name: String,
        /// Skip the confirmation prompt.
        #[arg(short, long)]
        yes: bool,
    },
}

impl Region {
    /// Runs the subcommand.
    pub(super) fn run(self, client: &Client, format: Format) -> Result<Outcome> {
        match self {
            Self::List => list(client, format)?,
            Self::Add {
                name,
                replicas,
                wait,
            } => add(client, &name, replicas, wait, format)?,
            Self::Remove { name, yes } => return remove(client, &name, yes, format),
        }
        Ok(Outcome::Done)
    }
}

pub(super) fn list(client: &Client, format: Format) -> Result<()> {
    let regions = client.admin().regions().with_json().wait()?;
    output::show(format, &regions, |reply| table(&reply.0))?;
    if regions.0.is_empty() {
        output::info(
            format,
            "no node has a region; see `ringwood serve --region`",
        );
    }
    Ok(())
}

fn add(client: &Client, name: &str, replicas: u8, wait: Wait, format: Format) -> Result<()> {
    let RegionsReply(regions) = client.admin().regions().wait()?;
    let present = find(&regions, name)?.replicas;
    if present != 0 && present != replicas {
        let what = format!("the region {name} already has {present} replicas; nothing was changed");
        let help = "change the number with `ringwood cluster settings --region-replicas`";
        return Err(UsageError::new(what).with_help(help).into());
    }
    let body = SettingsBody {
        region_replicas: Some(BTreeMap::from([(name.to_owned(), replicas)])),
        ..SettingsBody::default()
    };
    client.admin().change_settings(&body).wait()?;
    let (mut last_reported, mut obstacles) = (String::new(), Obstacles::new(format));
    loop {
        let cluster = client.admin().cluster().wait()?;
        let region = cluster.regions.iter().find(|one| one.name == name);
        let region = region.with_context(|| format!("the region {name} has been removed"))?;
        let is_done = region.state == RegionRow::SERVING && region.partitions_incomplete == 0;
        let progress = match is_done {
            true => format!("the region {name} serves"),
            false => format!(
                "filling {name}: {} of {} are complete",
                cluster.partitions - region.partitions_incomplete.min(cluster.partitions),
                rows::partitions(cluster.partitions)
            ),
        };
        if progress != last_reported {
            output::note(format, &progress);
            last_reported = progress;
        }
        if is_done || !wait.wait {
            return match format {
                Format::Json => Ok(output::json(&mut io::stdout(), region)?),
                Format::Table => Ok(()),
            };
        }
        ensure!(
            count_data_nodes(client, name)? >= usize::from(replicas),
            "the change is committed, but {name} has too few data nodes for {replicas} replicas; \
             join more with --region {name}"
        );
        obstacles.update_moves(&cluster.blocked, None);
        thread::sleep(POLL_INTERVAL);
    }
}

fn count_data_nodes(client: &Client, region: &str) -> Result<usize> {
    let NodesReply { mut nodes } = client.admin().nodes().wait()?;
    nodes.retain(|one| one.region == region && one.role == "data" && one.state != "removed");
    Ok(nodes.len())
}

fn remove(client: &Client, name: &str, yes: bool, format: Format) -> Result<Outcome> {
    let RegionsReply(regions) = client.admin().regions().wait()?;
    let region = find(&regions, name)?;
    let loss = format!(
        "removing {name} removes its {} nodes for good, and loses the unshipped writes of those that \
         are down",
        region.nodes
    );
    let refused = format!("{loss}; nothing was changed");
    if !yes && !confirm::ask(&format!("{loss}. Remove the region?"), &refused)? {
        output::info(format, "nothing was changed");
        return Ok(Outcome::Error);
    }
    let reply = client.admin().remove_region(name).with_json().wait()?;
    if format == Format::Json {
        output::json(&mut io::stdout(), &reply)?;
    }
    let done =
        format_args!("removed the region {name}; its nodes can return only with empty disks");
    output::note(format, done);
    Ok(Outcome::Done)
}

fn find<'a>(regions: &'a [RegionRow], name: &str) -> Result<&'a RegionRow, UsageError> {
    regions.iter().find(|one| one.name == name).ok_or_else(|| {
        UsageError::new(format!("no node is in the region {name:?}; nothing was changed")).with_help(
            "`ringwood cluster regions` lists the regions, and a node joins one with `serve --region`",
        )
    })
}

fn table(regions: &[RegionRow]) -> Vec<Vec<String>> {
    if regions.is_empty() {
        return Vec::new();
    }
    let row = |region: &RegionRow| {
        vec![
            output::printable(region.name.as_bytes()),
            output::printable(region.state.replace('_', " ").as_bytes()),
            region.replicas.to_string(),
            format!("{} of {}", region.nodes_reachable, region.nodes),
            region.voters.to_string(),
            human::lag(region),
            human::bytes(region.queued_bytes),
        ]
    };
    let head = [
        "REGION",
        "STATE",
        "REPLICAS",
        "REACHABLE",
        "VOTERS",
        "LAG",
        "QUEUED",
    ];
    let head = head.map(str::to_owned).to_vec();
    [head].into_iter().chain(regions.iter().map(row)).collect()
}

/// Parses one item of `--region-replicas`, such as `eu=3`.
pub(super) fn parse_replicas(text: &str) -> Result<(String, u8), String> {
    let parts = text.split_once('=');
    let parsed = parts.and_then(|(name, count)| Some((name.trim(), count.trim().parse().ok()?)));
    let (name, count) = parsed.ok_or("use REGION=COUNT, such as eu=3,us=3")?;
    Ok((name.to_owned(), count))
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn table_distinguishes_an_unknown_lag_from_none() {
        let regions: Vec<RegionRow> = from_value(json!([
            { "name": "a", "replicas": 3, "lag_seconds": 0.0 },
            { "name": "b", "replicas": 3, "lag_seconds": null },
            { "name": "c", "replicas": 3, "lag_seconds": null, "reported_lag_seconds": 2.5 },
        ]))
        .unwrap();
        let lags = Vec::from_iter(table(&regions).into_iter().map(|row| row[5].clone()));
        assert_eq!(lags, ["LAG", "0.0 s", "unknown", "at least 2.5 s"]);
    }
}
