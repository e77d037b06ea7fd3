//! `counter` and `set`: what many change at once, and nobody has to resolve.

use std::io;

use anyhow::Result;
use clap::Subcommand;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::client::Client;
use crate::outcome::Outcome;
use crate::ui::output::{self, Format};

/// Read counters, and count.
///
/// Without a namespace they are in one that is made for them, called counters.
#[derive(Subcommand, Debug)]
pub(crate) enum Counter {
    /// Print what it says.
    Get {
        /// The counter.
        key: String,
    },
    /// Count more, and print what it says then.
    Add {
        /// The counter.
        key: String,
        /// How much; less than nothing counts down.
        #[arg(default_value_t = 1, allow_negative_numbers = true)]
        by: i64,
    },
    /// Remove it.
    Delete {
        /// The counter.
        key: String,
    },
}

/// Read sets, and change what is in them.
///
/// Without a namespace they are in one that is made for them, called sets.
#[derive(Subcommand, Debug)]
pub(crate) enum Set {
    /// Print its elements, one on a line.
    Get {
        /// The set.
        key: String,
    },
    /// Add elements.
    Add {
        /// The set.
        key: String,
        /// What it is to have.
        #[arg(required = true)]
        elements: Vec<String>,
    },
    /// Remove elements.
    Remove {
        /// The set.
        key: String,
        /// What it is not to have any more.
        #[arg(required = true)]
        elements: Vec<String>,
        /// As it was read: what somebody has added since stays. `set get -o json` tells it.
        #[arg(long)]
        context: Option<String>,
    },
}

/// What a set has.
#[derive(Deserialize, Serialize)]
struct Elements {
    elements: Vec<String>,
    context: Option<String>,
    #[serde(skip_serializing)]
    cursor: Option<String>,
}

impl Counter {
    /// Does it.
    ///
    /// # Errors
    /// [`ClientError`](crate::client::ClientError); after `Lost` it may have been counted.
    pub(crate) fn run(self, client: &Client, format: Format) -> Result<Outcome> {
        let path = |key: &String| client.path_of("counters", key.as_bytes());
        let reply = match &self {
            Self::Get { key } => client.get_json(&path(key))?,
            Self::Add { key, by } => client.post(&path(key), &json!({ "by": by }))?,
            Self::Delete { key } => {
                client.delete_path(&path(key))?;
                json!({ "key": key, "status": "deleted" })
            }
        };
        match (format, &reply["value"]) {
            (Format::Json, _) => output::json(&mut io::stdout(), &reply)?,
            (Format::Table, value) if value.is_number() => output::text(format_args!("{value}\n"))?,
            (Format::Table, _) => output::note(format, "deleted the counter"),
        }
        Ok(Outcome::Done)
    }
}

impl Set {
    /// Does it.
    ///
    /// # Errors
    /// [`ClientError`](crate::client::ClientError); what was not done may be sent again.
    pub(crate) fn run(self, client: &Client, format: Format) -> Result<Outcome> {
        let path = |key: &String| client.path_of("sets", key.as_bytes());
        let change = match &self {
            Self::Get { key } => return show(client, &path(key), format),
            Self::Add { elements, .. } => json!({ "add": elements }),
            Self::Remove {
                elements, context, ..
            } => json!({ "remove": elements, "context": context }),
        };
        let (Self::Get { key } | Self::Add { key, .. } | Self::Remove { key, .. }) = &self;
        let reply = client.post(&path(key), &change)?;
        match format {
            Format::Json => output::json(&mut io::stdout(), &reply)?,
            Format::Table => output::note(format, "changed the set"),
        }
        Ok(Outcome::Done)
    }
}

/// A long set comes in parts, each with a context of its own.
fn show(client: &Client, path: &str, format: Format) -> Result<Outcome> {
    let mut next = path.to_owned();
    loop {
        let part: Elements = client.get_json(&next)?;
        match format {
            Format::Json => output::json(&mut io::stdout(), &part)?,
            Format::Table => {
                let lines = part.elements.iter();
                let lines: String = lines.map(|one| output::plain(one) + "\n").collect();
                output::text(lines)?;
            }
        }
        match part.cursor {
            Some(cursor) => next = format!("{path}?cursor={cursor}"),
            None => return Ok(Outcome::Done),
        }
    }
}
