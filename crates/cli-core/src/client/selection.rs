//! The option `--all-nodes` of the commands that address each node itself.

use clap::Args;
use ringwood_api::json::NodesReply;
use ringwood_client::blocking::Wait;

use super::{Client, Result};

/// The option that selects the nodes.
#[derive(Args, Clone, Copy, Debug)]
pub struct NodeSelection {
    /// Address every member of the cluster at its client address. The default is the servers that
    /// --url names.
    #[arg(long)]
    all_nodes: bool,
}

impl NodeSelection {
    /// Returns the name of each selected node, and a client for it.
    ///
    /// # Errors
    /// If the members cannot be listed, or one has an invalid address.
    pub fn select(self, client: &Client) -> Result<Vec<(String, Client)>> {
        if !self.all_nodes {
            let named = client.each().map(|one| (one.base().to_owned(), one));
            return Ok(named.collect());
        }
        let NodesReply { nodes, .. } = client.admin().nodes().wait()?;
        let members = nodes.into_iter().filter(|node| node.state != "removed");
        let members = members.map(|node| match node.client_address.is_empty() {
            // A standalone node reports no address.
            true => Ok((node.name, client.clone())),
            false => Ok((node.name, client.at(&node.client_address)?)),
        });
        members.collect()
    }
}
