//! The `counter` and `set` commands, for CRDT counters and sets whose concurrent updates merge
//! without conflicts.

use std::io;

use anyhow::Result;
use clap::Subcommand;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::client::Client;
use crate::outcome::Outcome;
use crate::ui::output::{self, Format};

/// Read and increment counters.
///
/// Without --namespace, counters are stored in the namespace `counters`, which is created on first
/// use.
#[derive(Subcommand, Debug)]
pub(crate) enum Counter {
    /// Print the value of a counter.
    Get {
        /// Key of the counter.
        key: String,
    },
    /// Increment a counter and print its new value.
    Add {
        /// Key of the counter.
        key: String,
        /// Amount to add. A negative amount decrements the counter.
        #[arg(default_value_t = 1, allow_negative_numbers = true)]
        by: i64,
    },
    /// Delete a counter.
    Delete {
        /// Key of the counter.
        key: String,
    },
}

/// Read and change sets.
///
/// Without --namespace, sets are stored in the namespace `sets`, which is created on first use.
#[derive(Subcommand, Debug)]
pub(crate) enum Set {
    /// Print the elements of a set, one per line.
    Get {
        /// Key of the set.
        key: String,
    },
    /// Add elements to a set.
    Add {
        /// Key of the set.
        key: String,
        /// Elements to add.
        #[arg(required = true)]
        elements: Vec<String>,
    },
    /// Remove elements from a set.
    Remove {
        /// Key of the set.
        key: String,
        /// Elements to remove.
        #[arg(required = true)]
        elements: Vec<String>,
        /// Causal context from `set get -o json`. Elements added again after that read are kept.
        #[arg(long)]
        context: Option<String>,
    },
}

/// One page of a set.
#[derive(Deserialize, Serialize)]
struct Elements {
    elements: Vec<String>,
    context: Option<String>,
    #[serde(skip_serializing)]
    cursor: Option<String>,
}

impl Counter {
    /// Runs the subcommand.
    ///
    /// # Errors
    /// [`ClientError`](crate::client::ClientError). After `Lost`, an increment may have been
    /// applied.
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
    /// Runs the subcommand.
    ///
    /// # Errors
    /// [`ClientError`](crate::client::ClientError). A failed change is safe to repeat.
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
            Format::Table => output::note(format, "updated the set"),
        }
        Ok(Outcome::Done)
    }
}

/// Prints a set page by page. Each page has its own causal context.
fn show(client: &Client, path: &str, format: Format) -> Result<Outcome> {
    let mut next = path.to_owned();
    loop {
        let part: Elements = client.get_json(&next)?;
        match format {
            Format::Json => output::json(&mut io::stdout(), &part)?,
            Format::Table => {
                let lines = part.elements.iter();
                let lines: String = lines.map(|one| output::sanitize(one) + "\n").collect();
                output::text(lines)?;
            }
        }
        match part.cursor {
            Some(cursor) => next = format!("{path}?cursor={cursor}"),
            None => return Ok(Outcome::Done),
        }
    }
}
