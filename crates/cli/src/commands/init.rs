//! The `init` command, which permits a node to found a cluster alone.
//!
//! A flag for this purpose would stay in a service file, and the node would found a second cluster
//! after the loss of its disk. The permission is therefore a file in the data directory.

use std::path::PathBuf;

use anyhow::{Context, Result};
use clap::Args;
use ringwood_cli_core::outcome::{Outcome, UsageError};
use ringwood_cli_core::ui::output::{self, Format};
use ringwood_service::runtime::Joining;
use serde_json::json;

use super::serve::has_store;
use crate::config::paths;
use crate::owner_guard::OwnerGuard;

/// Let a node found a new cluster alone.
///
/// An empty node with --peer-listen and without --join does not serve until another node contacts
/// it, because it may be a member that has lost its disk. After this command it founds a cluster at
/// once. The node may already be waiting.
///
/// Run the command once, and not at every start. Standalone nodes and nodes with --join do not need it.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  ringwood init n1
  ringwood serve --name n1 --data-dir n1 --peer-listen 127.0.0.1:7410")]
pub(crate) struct Init {
    /// Empty data directory of the node. It is created if it does not exist.
    data_dir: PathBuf,
}

impl Init {
    /// Marks the directory. The mark is durable on return.
    ///
    /// # Errors
    /// If the directory is not empty, or cannot be written.
    pub(crate) fn run(self, format: Format) -> Result<Outcome> {
        let data_dir = paths::expand(&self.data_dir);
        let shown = data_dir.display();
        if has_store(&data_dir)? {
            let message = format!("{shown} already holds a store; nothing was changed");
            let help = "start the node with `ringwood serve`";
            return Err(UsageError::new(message).with_help(help).into());
        }
        let _owner = OwnerGuard::new(&data_dir);
        Joining::permit_new_cluster(&data_dir)
            .with_context(|| format!("cannot write to {shown}"))?;
        let done = json!({ "status": "initialized", "data_dir": shown.to_string() });
        output::show(format, &done, |_| {
            vec![vec![format!("the node in {shown} may found a new cluster")]]
        })?;
        Ok(Outcome::Done)
    }
}
