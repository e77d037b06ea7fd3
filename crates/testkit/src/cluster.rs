//! Forms clusters of real nodes.

use std::net::SocketAddr;
use std::path::Path;

use anyhow::{Result, ensure};
use serde_json::Value;

use crate::{Launch, Server, ports};

/// Gives nodes the addresses and flags that make them one cluster. The caller owns the nodes.
///
/// By default, the first member founds the cluster. Later members join through the first.
#[derive(Default)]
pub struct Cluster {
    /// The peer addresses of the members that bootstrap together, or of the only founder.
    founders: Vec<SocketAddr>,
    members: usize,
}

impl Cluster {
    /// Returns a cluster that its first `count` members found together. None of them becomes ready
    /// before all have started, so start them with [`Server::spawn`].
    pub fn bootstrap(count: usize) -> Result<Self> {
        let founders = (0..count).map(|_| ports::free_address());
        Ok(Self {
            founders: founders.collect::<Result<_>>()?,
            members: 0,
        })
    }

    /// Makes `launch` the next member.
    pub fn member(&mut self, name: &str, mut launch: Launch) -> Result<Launch> {
        if let Some(&peer) = self.founders.get(self.members) {
            launch.make_member(name, peer, &self.founders);
            launch.add_flags(&["--bootstrap-expect", &self.founders.len().to_string()]);
        } else if let Some(&seed) = self.founders.first() {
            launch.make_member(name, ports::free_address()?, &[seed]);
        } else {
            self.founders.push(ports::free_address()?);
            launch.make_member(name, self.founders[0], &[]);
        }
        self.members += 1;
        Ok(launch)
    }

    /// Starts the next member in the subdirectory `name`, and waits until it is ready.
    pub fn start(
        &mut self,
        binary: &Path,
        directory: &Path,
        name: &str,
        settings: &[String],
    ) -> Result<Server> {
        let mut launch = Launch::serve(binary, &directory.join(name))?;
        launch.add_settings(settings);
        Server::launch(self.member(name, launch)?)
    }
}

/// Starts the members `n1` to `n{count}`, one after another, with the same settings.
pub fn start_cluster(
    binary: &Path,
    directory: &Path,
    count: u16,
    settings: &[String],
) -> Result<Vec<Server>> {
    let mut cluster = Cluster::default();
    let start = |number| cluster.start(binary, directory, &format!("n{number}"), settings);
    (1..=count).map(start).collect()
}

/// Fails unless a response to `GET /v1/cluster` shows this number of healthy nodes, all replicas,
/// and no move or rebuild.
pub fn ensure_settled(summary: &Value, nodes: usize) -> Result<()> {
    let counts = ["partitions_under_replicated", "rebuilding", "moves"];
    let is_idle = counts.iter().all(|count| summary[count] == 0);
    ensure!(is_idle && summary["nodes"]["healthy"] == nodes, "{summary}");
    Ok(())
}
