//! The options with which `mirror` reaches the destination's cluster. `ringwood-cli-data` runs the mirror.

use anyhow::Result;
use clap::Args;
use ringwood_cli_core::outcome::Outcome;
use ringwood_cli_core::ui::output::Format;
use ringwood_cli_data::import_export;

use crate::config::target::{SecondCluster, Target};

/// Copy a namespace, or keep a standby of it, in this or another cluster.
///
/// The copy keeps content types and expiry times, and leaves out the keys of leases. The destination is a
/// standby meanwhile, which refuses the writes of other clients. After an interruption, the same command
/// resumes on any machine. At the end it compares both sides, makes the destination writable, and exits
/// with 6 if they differed.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  ringwood mirror sessions sessions-copy
  ringwood mirror orders orders --follow --to-url standby.example:7400
  ringwood mirror --all --follow --to-url standby.example:7400")]
pub(crate) struct Mirror {
    #[command(flatten)]
    mirror: import_export::Mirror,
    #[command(flatten)]
    to: SecondCluster,
}

impl Mirror {
    pub(crate) fn run(self, target: &Target, format: Format) -> Result<Outcome> {
        // With --all, each namespace has its own connections.
        crate::config::raise_file_limit();
        let to = self.to.client(target)?;
        self.mirror.run(&target.client()?, &to, format)
    }
}
