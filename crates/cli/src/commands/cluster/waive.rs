//! The `cluster waive` command, which precedes switching a protection off.

use std::io;

use anyhow::Result;
use clap::Args;
use clap::builder::PossibleValuesParser;
use ringwood_api::json::WaiveBody;
use ringwood_cli_core::client::Client;
use ringwood_cli_core::ui::output::{self, Format};
use ringwood_client::blocking::Wait as _;
use ringwood_node::Protection;

/// Let nodes run without a protection, such as tokens or TLS.
///
/// Once every member has a protection, the cluster refuses a node that starts or joins without it. A
/// standalone node likewise keeps the protections of its previous start. To switch one off, waive it, and
/// then restart the nodes without it. The waiver ends when no node has the protection any more.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  ringwood cluster waive tls peer-tls peer-authentication
  ringwood cluster waive --cancel audit-log")]
pub(crate) struct Waive {
    /// Names of the protections.
    #[arg(
        required = true,
        value_name = "PROTECTION",
        value_parser = PossibleValuesParser::new(Protection::ALL.map(Protection::name))
    )]
    protections: Vec<String>,
    /// Cancel the waivers, so that the protections are demanded once every member has them.
    #[arg(long)]
    cancel: bool,
}

impl Waive {
    pub(super) fn run(self, client: &Client, format: Format) -> Result<()> {
        let body = WaiveBody {
            protections: self.protections,
            cancel: self.cancel,
        };
        let reply = client.admin().waive(&body).with_json().wait()?;
        let list = |names: &[String]| match names {
            [] => "none".to_owned(),
            names => output::printable(names.join(", ").as_bytes()),
        };
        match format {
            Format::Json => output::json(&mut io::stdout(), &reply)?,
            Format::Table => output::text(format_args!(
                "demanded: {}\nwaived: {}\n",
                list(&reply.demanded),
                list(&reply.waived)
            ))?,
        }
        Ok(())
    }
}
