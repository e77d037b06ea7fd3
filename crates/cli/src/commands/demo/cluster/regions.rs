//! The regions of a demo cluster: adding one, cutting one off, and observing the lag between them.
//!
//! The demo writes one key in each region with every refresh of its table. The lag then grows during
//! a cut, even if the user sends no requests.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result};
use ringwood_api::json::{RegionRow, RegionsReply};
use ringwood_cli_core::client::Client;
use ringwood_cli_core::outcome::UsageError;
use ringwood_client::blocking::Wait;
use ringwood_service::peer::Route;
use serde::{Deserialize, Serialize};

use super::{Cluster, ProcessState, no_other_node, process_state};
use crate::commands::demo::admin;
use crate::config::check_region;

/// The regions that `--regions` creates.
pub(in crate::commands::demo) const NAMES: [&str; 2] = ["eu", "us"];
/// The nodes of a region, and its replicas.
pub(in crate::commands::demo) const NODES_PER_REGION: u16 = 3;
/// Longer than the time for which a node waits for the reports of unreachable nodes.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// The replication from one region to another, as a node of the sending region reports it.
#[derive(Debug, Serialize, Deserialize)]
pub(in crate::commands::demo) struct Shipping {
    pub(in crate::commands::demo) from: String,
    pub(in crate::commands::demo) to: RegionRow,
}

impl Cluster {
    /// Makes the nodes of a new cluster with several regions found it together. All regions then
    /// serve at once, whereas filling one takes several round trips for each partition.
    pub(super) fn found_regions_together(&mut self) {
        let nodes = || self.members.values().map(|member| &member.node);
        if self.region_names().len() > 1 && !nodes().any(|node| node.data().is_dir()) {
            let founders = Vec::from_iter(nodes().map(|node| node.proxy_address));
            for member in self.members.values_mut() {
                member.node.founders.clone_from(&founders);
            }
        }
    }

    /// Makes the cluster replicate to every region that has nodes, one region after the other.
    pub(super) async fn replicate_to_regions(&mut self) -> Result<()> {
        for region in self.region_names() {
            self.replicate_to(&region).await?;
        }
        Ok(())
    }

    /// Starts the nodes of a new region, and waits until the region serves.
    pub(super) async fn add_region(&mut self, region: &str) -> Result<String> {
        check_region(region).map_err(|why| UsageError::new(format!("the region {why}")))?;
        if self
            .region_names_or_refuse()?
            .iter()
            .any(|one| one == region)
        {
            return Err(UsageError::new(format!("the region {region} exists already")).into());
        }
        let mut numbers = BTreeSet::new();
        for _ in 0..NODES_PER_REGION {
            let added = self.add_next(Some(region.to_owned())).await;
            if added.is_err() {
                self.members.retain(|number, _| !numbers.contains(number));
            }
            numbers.insert(added?);
        }
        let started = self.launch(numbers).await?;
        self.replicate_to(region).await?;
        Ok(format!("{started}; the region {region} serves"))
    }

    /// Blocks all traffic between a region, by default the newest, and the other nodes.
    pub(super) fn cut(&mut self, region: Option<&str>) -> Result<String> {
        let region = self.region_or_newest(region)?;
        let nodes = self.members.values().map(|member| &member.node);
        let (inside, outside): (Vec<_>, Vec<_>) =
            nodes.partition(|node| node.region.as_ref() == Some(&region));
        if outside.is_empty() {
            let error = UsageError::new(format!("{region} is the only region"));
            return Err((error.with_help("add one with `ringwood demo add-region us`")).into());
        }
        let pairs =
            (inside.iter()).flat_map(|a| outside.iter().flat_map(move |b| [(a, b), (b, a)]));
        self.cuts.set(pairs.map(|(from, to)| Route {
            from: from.name.clone(),
            to: to.name.clone(),
        }));
        let message = format!("the region {region} is cut off");
        self.partition = Some(message.clone());
        Ok(message)
    }

    /// Returns the region for `demo add`. It is `None` in a cluster without regions.
    pub(super) fn region_of_new_node(&self, given: Option<&str>) -> Result<Option<String>> {
        match given.is_none() && self.region_names().is_empty() {
            true => Ok(None),
            false => Ok(Some(self.region_or_newest(given)?)),
        }
    }

    /// Writes a key in each region, and fetches that region's view of the others.
    pub(super) async fn shipping(&mut self) -> Vec<Shipping> {
        let names = self.region_names();
        let mut requests = Vec::new();
        for from in names.iter().filter(|_| names.len() > 1) {
            let Some(url) = self.url_in(from) else {
                continue;
            };
            let from = from.clone();
            requests.push(tokio::task::spawn_blocking(move || observe(url, &from)));
        }
        let mut all = Vec::new();
        for request in requests {
            all.extend(request.await.ok().flatten().into_iter().flatten());
        }
        all
    }

    async fn replicate_to(&mut self, region: &str) -> Result<()> {
        let first = self.any_running(None).ok_or_else(no_other_node)?;
        let url = self.members.get(&first).context("unknown node")?.node.url();
        let members = self.members.values();
        let nodes = members.filter(|one| one.node.region.as_deref() == Some(region));
        let replicas = nodes.count().min(NODES_PER_REGION.into()).to_string();
        // `region add` would refuse to change the number of replicas of the first region.
        let setting = format!("--region-replicas={region}={replicas}");
        admin::configure(&url, &["cluster", "settings", &setting]).await?;
        let command = [
            "cluster",
            "region",
            "add",
            region,
            "--wait",
            "--replicas",
            &replicas,
        ];
        admin::configure(&url, &command).await
    }

    /// Returns the regions in the order in which they were added.
    fn region_names(&self) -> Vec<String> {
        let mut names = Vec::new();
        for region in (self.members.values()).filter_map(|one| one.node.region.as_ref()) {
            if !names.contains(region) {
                names.push(region.clone());
            }
        }
        names
    }

    fn region_names_or_refuse(&self) -> Result<Vec<String>, UsageError> {
        let names = Some(self.region_names()).filter(|names| !names.is_empty());
        names.ok_or_else(|| {
            UsageError::new("this demo cluster has no regions")
                .with_help("start one with `ringwood demo --regions 2`")
        })
    }

    fn region_or_newest(&self, given: Option<&str>) -> Result<String, UsageError> {
        let names = self.region_names_or_refuse()?;
        let found = (names.iter()).rfind(|name| given.is_none_or(|given| given == *name));
        found.cloned().ok_or_else(|| {
            let (given, names) = (given.unwrap_or_default(), names.join(", "));
            UsageError::new(format!(
                "there is no region {given:?}; the regions are {names}"
            ))
        })
    }

    /// Returns the URL of a running node in `region`.
    fn url_in(&mut self, region: &str) -> Option<String> {
        self.members.values_mut().find_map(|member| {
            let runs = matches!(process_state(&mut member.process), ProcessState::Running(_));
            (runs && member.node.region.as_deref() == Some(region)).then(|| member.node.url())
        })
    }
}

fn observe(url: String, from: &str) -> Option<Vec<Shipping>> {
    let client = Client::for_server(url, REQUEST_TIMEOUT).ok()?;
    let RegionsReply(rows) = client.admin().regions().wait().ok()?;
    // The node table already shows the failures that can make this write fail.
    let _ = client
        .data()
        .put(format!("demo/{from}"), "heartbeat")
        .wait();
    let others = rows.into_iter().filter(|row| !row.local);
    let from = || from.to_owned();
    Some(others.map(|to| Shipping { from: from(), to }).collect())
}
