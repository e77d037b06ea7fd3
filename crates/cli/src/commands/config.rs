//! The `config show` command, which validates and prints the effective configuration.

use anyhow::Result;
use clap::Subcommand;
use ringwood_cli_core::outcome::Outcome;
use ringwood_cli_core::ui::output::{self, Format};

use crate::config::{Setting, Sources};

/// Inspect the server configuration.
#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// Validate the configuration and print every key with its effective value.
    Show {
        #[command(flatten)]
        sources: Sources,

        /// Also print the source of each value.
        #[arg(long)]
        origin: bool,
    },
}

impl Command {
    /// Prints the configuration.
    ///
    /// # Errors
    /// [`ConfigError`](crate::config::ConfigError), or if stdout cannot be written.
    pub(crate) fn run(self, format: Format) -> Result<Outcome> {
        let Self::Show { sources, origin } = self;
        let loaded = sources.load()?;
        for warning in loaded.check()?.warnings {
            output::warn(format, &warning);
        }
        let settings = loaded.settings(origin);
        output::show(format, &settings, |settings| {
            let row = |setting: &Setting| {
                let mut row = vec![setting.key.clone(), setting.value.clone()];
                row.extend(setting.origin.clone());
                row
            };
            settings.iter().map(row).collect()
        })?;
        Ok(Outcome::Done)
    }
}
