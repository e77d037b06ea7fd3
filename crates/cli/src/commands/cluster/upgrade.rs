//! The `cluster upgrade` commands, which keep and end the option of rolling back.

use std::io;

use anyhow::Result;
use clap::Subcommand;
use ringwood_cli_core::client::Client;
use ringwood_cli_core::ui::output::{self, Format};
use ringwood_client::blocking::Wait as _;

/// Hold or finish an upgrade of a cluster or a standalone node.
#[derive(Subcommand, Clone, Copy, Debug)]
pub(crate) enum Upgrade {
    /// Keep the present peer protocol and stored formats, so that an upgrade can be rolled back.
    ///
    /// The features of later releases stay off until `finish`.
    Hold,
    /// Lift the hold, and switch on the features of the running release. This cannot be undone.
    ///
    /// Earlier releases refuse the data directories afterwards. The command changes nothing while a
    /// member runs an earlier release or does not respond.
    Finish,
}

impl Upgrade {
    pub(super) fn run(self, client: &Client, format: Format) -> Result<()> {
        let call = match self {
            Self::Hold => client.admin().hold_upgrade(),
            Self::Finish => client.admin().finish_upgrade(),
        };
        let reply = call.with_json().wait()?;
        let (release, protocol) = (&reply.release, reply.peer_protocol);
        match (format, self) {
            (Format::Json, _) => output::json(&mut io::stdout(), &reply)?,
            (Format::Table, Self::Hold) => output::text(format_args!(
                "upgrades are held at release {release} (peer protocol {protocol}) until \
                 `ringwood cluster upgrade finish`\n\
                 the hold keeps the way back to release {release}, but not to an earlier one\n"
            ))?,
            (Format::Table, Self::Finish) => output::text(format_args!(
                "the upgrade is finished (peer protocol {protocol})\n"
            ))?,
        }
        Ok(())
    }
}
