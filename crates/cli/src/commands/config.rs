//! The `config show` command, which validates and prints the effective configuration.

use anyhow::Result;
use clap::Subcommand;

use crate::config::{Setting, Sources};
use crate::outcome::Outcome;
use crate::ui::output::{self, Format};

/// Look at the configuration.
#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// Print every key with its value.
    Show {
        #[command(flatten)]
        sources: Sources,

        /// Say where each value came from.
        #[arg(long)]
        origin: bool,
    },
}

impl Command {
    /// Prints the configuration.
    ///
    /// # Errors
    /// [`ConfigError`], or when stdout cannot be written.
    pub(crate) fn run(self, format: Format) -> Result<Outcome> {
        let Self::Show { sources, origin } = self;
        let loaded = sources.load()?;
        loaded.check()?;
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
