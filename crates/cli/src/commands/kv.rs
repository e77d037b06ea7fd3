//! The key-value commands: `ttl` in this file, and each other command in its module.

mod batch;
mod delete;
mod display;
mod get;
mod put;
mod scan;
mod txn;
mod watch;

use std::io;

use anyhow::Result;
use clap::Args;
use ringwood_client::blocking::Wait;
use serde_json::json;

use crate::client::{Client, split_siblings};
use crate::outcome::Outcome;
use crate::ui::output::{self, Format};

pub(crate) use batch::Batch;
pub(crate) use delete::Delete;
pub(crate) use get::Get;
pub(crate) use put::Put;
pub(crate) use scan::{Count, Keys, Scan};
pub(crate) use txn::Txn;
pub(crate) use watch::Watch;

/// Print the seconds until a key expires, or `never`.
///
/// A key with siblings expires with the last of them.
#[derive(Args, Debug)]
pub(crate) struct TimeToLive {
    /// Key to look up.
    key: String,
}

impl TimeToLive {
    /// Prints the remaining time by the server's clock.
    ///
    /// # Errors
    /// [`ClientError`](crate::client::ClientError). A missing key yields the code `KEY_NOT_FOUND`.
    pub(crate) fn run(self, client: &Client, format: Format) -> Result<Outcome> {
        let entry = client.calls().entry(&self.key).wait()?;
        let values = split_siblings(entry).into_iter();
        let last = values.max_by_key(|value| value.expires_at.unwrap_or(u64::MAX));
        let (ttl, expires_at) = last.map_or((None, None), |last| (last.ttl, last.expires_at));
        match (format, ttl) {
            (Format::Json, _) => {
                let reply = json!({ "key": self.key, "ttl": ttl, "expires_at": expires_at });
                output::json(&mut io::stdout(), &reply)?;
            }
            (Format::Table, Some(seconds)) => output::text(format_args!("{seconds}\n"))?,
            (Format::Table, None) => output::text("never\n")?,
        }
        Ok(Outcome::Done)
    }
}
