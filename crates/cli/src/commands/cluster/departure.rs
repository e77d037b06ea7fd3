//! The node that `cluster leave`, `remove` or `replace` takes out of the cluster.
//!
//! A node that does not respond may only be cut off. It then acknowledges sloppy writes of which no
//! other node has a copy. The cluster never removes such a node by itself, and these commands do so
//! only after a confirmation.

use std::thread;

use anyhow::{Result, ensure};
use ringwood_api::json::{NodeBody, NodeRow, NodesReply};
use ringwood_cli_core::client::{Client, url_like};
use ringwood_cli_core::outcome::UsageError;
use ringwood_cli_core::ui::confirm;
use ringwood_cli_core::ui::obstacles::Obstacles;
use ringwood_cli_core::ui::output::{self, Format};
use ringwood_client::blocking::Wait as _;

use super::{POLL_INTERVAL, rows};

/// A node on its way out of the cluster.
pub(super) struct Departing {
    /// The name or id that the operator gave.
    name: String,
    /// Whether the operator has accepted the loss of the node before it was down. The cluster
    /// removes a node only once it is down.
    awaits_removal: bool,
}

impl Departing {
    /// Describes a node that must hand over all its data.
    pub(super) fn new(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            awaits_removal: false,
        }
    }

    /// Asks the operator to accept the loss of a data node that does not respond. Returns `None` if
    /// the operator declines.
    pub(super) fn confirm(
        client: &Client,
        name: &str,
        yes: bool,
        format: Format,
    ) -> Result<Option<Self>> {
        let mut departing = Self::new(name);
        let is_at_risk = |node: &NodeRow| node.state != "healthy" && !node.is_coordinator();
        let Some(node) = departing.row(client)?.filter(is_at_risk) else {
            return Ok(Some(departing));
        };
        let loss = format!(
            "{name} does not respond, but it may only be cut off and still accept writes. Its removal \
             loses the acknowledged sloppy writes and the writes at level `one` that only it holds"
        );
        let question = format!("{loss}. Is {name} lost for good?");
        if !yes && !confirm::ask(&question, &format!("{loss}; nothing was changed"))? {
            output::info(format, "nothing was changed");
            return Ok(None);
        }
        departing.awaits_removal = node.state == "suspicious";
        Ok(Some(departing))
    }

    /// Fails if the only configured server is the departing node. That node stops once it has left, so
    /// it could never report completion.
    pub(super) fn ensure_not_connected(&self, client: &Client) -> Result<()> {
        let name = &self.name;
        let connected = client.admin().node().wait()?;
        let NodesReply { nodes } = client.admin().nodes().wait()?;
        let departing = nodes.iter().find(|node| self.is(node));
        if client.bases().len() > 1 || departing.is_none_or(|node| node.id != connected.node) {
            return Ok(());
        }
        let other = (nodes.iter()).find(|node| !self.is(node) && node.state == "healthy");
        let error = UsageError::new(format!(
            "{name} is the server that this command is connected to, and it stops once it has left, \
             so --wait cannot work; nothing was changed"
        ));
        let other = other.map(|node| url_like(client.base(), &node.client_address));
        Err(match other {
            Some(other) => error.with_help(format!("connect to another node with --url {other}")),
            None => error,
        }
        .into())
    }

    /// Removes the node once it is down, if the operator has accepted its loss.
    pub(super) fn remove_if_given_up(&mut self, client: &Client) -> Result<()> {
        let is_down = |node: NodeRow| node.state == "down" && node.leaving;
        if self.awaits_removal && self.row(client)?.is_some_and(is_down) {
            let (node, fewer) = (self.name.clone(), false);
            client.admin().remove(&NodeBody { node, fewer }).wait()?;
            self.awaits_removal = false;
        }
        Ok(())
    }

    /// Waits until the node is removed. After its partitions, it must also hand off its hints, its
    /// intents and its vote in the metadata group.
    pub(super) fn wait_until_gone(&mut self, client: &Client, format: Format) -> Result<()> {
        let (mut last_reported, mut obstacles) = ("", Obstacles::new(format));
        let is_being_removed = |node: &NodeRow| node.state == "permanently_failed" && node.leaving;
        while let Some(node) = self.row(client)?.filter(|node| !is_being_removed(node)) {
            let name = &self.name;
            ensure!(
                node.state != "permanently_failed",
                "{name} has not left: it is permanently failed, and may hold acknowledged writes that \
                 no other node has. Restart it and repeat the command, or run `ringwood cluster remove \
                 {name}` if it is lost"
            );
            ensure!(
                node.leaving,
                "{name} has not left: the decommission was cancelled, and the node still stores data"
            );
            let awaited = rows::awaited(&node);
            if awaited != last_reported {
                output::note(format, format_args!("waiting for {name} {awaited}"));
                last_reported = awaited;
            }
            obstacles.update_moves(&client.admin().cluster().wait()?.blocked, None);
            self.remove_if_given_up(client)?;
            thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    /// Returns the node's row, unless the node is unknown or removed.
    fn row(&self, client: &Client) -> Result<Option<NodeRow>> {
        let NodesReply { nodes } = client.admin().nodes().wait()?;
        Ok(nodes.into_iter().find(|node| self.is(node)))
    }

    fn is(&self, node: &NodeRow) -> bool {
        node.state != "removed" && (node.name == self.name || node.id == self.name)
    }
}
