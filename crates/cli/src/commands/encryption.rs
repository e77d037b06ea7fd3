//! The `encryption` commands.
//!
//! `key_files` creates and lists keys on this machine. `nodes` shows and rotates the keys of running
//! servers, and `describe` formats their state, also for `status`.

mod key_files;
mod nodes;

use std::path::PathBuf;

use anyhow::Result;
use clap::Subcommand;
pub(super) use ringwood_admin::describe::encryption as describe;
use ringwood_cli_core::client::NodeSelection;
use ringwood_cli_core::outcome::Outcome;
use ringwood_cli_core::ui::output::Format;

use crate::config::key_file::KeyPath;
use crate::config::target::Target;
use nodes::Request;

/// Create key files, and show and rotate the keys of encrypted nodes.
///
/// A node encrypts its data directory if it is started with --encryption-key-file, and its backups
/// if it is started with --backup-key-file. A key file has one key on each line, and the first one
/// is current.
#[derive(Subcommand, Debug)]
#[command(after_help = "\
Examples:
  ringwood encryption create-key master.key
  ringwood serve --encryption-key-file master.key
  ringwood encryption add-key master.key      rotate the master key
  ringwood encryption status --all-nodes")]
pub(crate) enum Encryption {
    /// Create a key file with one random key.
    ///
    /// Only its owner can read the file. An existing file is never overwritten. Keep a copy in a
    /// safe place: without the key, the data cannot be recovered.
    CreateKey {
        /// Path of the new file. Each of several files gets its own key.
        #[arg(required = true)]
        file: Vec<PathBuf>,
    },
    /// Add a random key to the top of a key file, which makes it the current key.
    ///
    /// A node that uses the file as its --encryption-key-file switches to the new master key within
    /// seconds. As a --backup-key-file, the key encrypts the next backup. The earlier keys stay.
    AddKey {
        /// Path of the key file.
        file: PathBuf,
    },
    /// List the ids of the keys in a key file. The keys themselves are not shown.
    ListKeys {
        /// Path of the key file.
        file: PathBuf,
    },
    /// Show the keys that the nodes use, and the progress of their background rewrites.
    Status {
        #[command(flatten)]
        nodes: NodeSelection,
        /// Wait until all files are encrypted with the current data key. Fails for a plain node.
        #[arg(short, long)]
        wait: bool,
    },
    /// Make the nodes switch to the first key of their key files immediately.
    ///
    /// A node does this on its own if its key file still contains the key in use. This command also
    /// switches if it does not. Only the data keys are encrypted again, so it takes no time.
    RotateMasterKey {
        #[command(flatten)]
        nodes: NodeSelection,
    },
    /// Create a new data key on the nodes, and rewrite all their files with it.
    ///
    /// The nodes keep serving. The rewrite runs in the background, and continues after a restart.
    RotateDataKey {
        #[command(flatten)]
        nodes: NodeSelection,
        /// Return as soon as the rewrite has started. `encryption status --wait` follows it later.
        #[arg(short, long)]
        detach: bool,
    },
}

impl Encryption {
    /// Runs the subcommand.
    ///
    /// # Errors
    /// If a key file cannot be read or written, or the only selected node fails.
    pub(crate) fn run(self, target: &Target, format: Format) -> Result<Outcome> {
        let (nodes, request, wait) = match self {
            Self::CreateKey { file } => {
                for path in file {
                    key_files::create(&KeyPath::new(path), format)?;
                }
                return Ok(Outcome::Done);
            }
            Self::AddKey { file } => return key_files::add(&KeyPath::new(file), format),
            Self::ListKeys { file } => return key_files::list(&KeyPath::new(file), format),
            Self::Status { nodes, wait } => (nodes, Request::Status, wait),
            Self::RotateMasterKey { nodes } => (nodes, Request::RotateMasterKey, false),
            Self::RotateDataKey { nodes, detach } => (nodes, Request::RotateDataKey, !detach),
        };
        request.run(&target.client()?, nodes, wait, format)
    }
}
