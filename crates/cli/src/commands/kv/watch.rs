//! The `watch` command: prints the changes of a key or a prefix in a strong namespace.

use std::io::{self, Write};

use anyhow::Result;
use clap::builder::NonEmptyStringValueParser;
use clap::{ArgGroup, Args};
use ringwood_api::error::Code;
use ringwood_api::json::{DeleteCause, EventOp, WatchEvent};

use super::display::{ValueDisplay, namespace_label};
use crate::client::{self, Client, Watched};
use crate::commands::fail_without_code_4;
use crate::commands::retry::{Retry, RetryArgs};
use crate::outcome::Outcome;
use crate::ui::output::{self, Format};

/// Print the changes of keys in a strong namespace as they happen.
///
/// Each line has the kind of change, the key, the revision, and the new value or the cause of the
/// deletion. With `-o json`, each line has a list of events and the cursor after them. If the server
/// goes away, the command continues without a gap when it or another server responds.
#[derive(Args, Debug)]
#[command(
    group = ArgGroup::new("selection").required(true).args(["key", "prefix"]),
    after_help = "\
Examples:
  ringwood -n config watch leader
  ringwood -n config watch --prefix services/ -o json
  ringwood -n config watch --prefix ''           all keys"
)]
pub(crate) struct Watch {
    /// Key to watch.
    key: Option<String>,
    /// Watch all keys with this prefix.
    #[arg(long)]
    prefix: Option<String>,
    /// Start after this cursor from `watch -o json`, instead of at the present.
    #[arg(long, allow_hyphen_values = true, value_parser = NonEmptyStringValueParser::new())]
    cursor: Option<String>,
    /// Exit after this many changes. Changes that arrived together with the last one are printed
    /// too.
    #[arg(long)]
    limit: Option<usize>,
    #[command(flatten)]
    display: ValueDisplay,
    #[command(flatten)]
    retry: RetryArgs,
}

impl Watch {
    /// Prints changes until the limit is reached or the process is interrupted.
    ///
    /// # Errors
    /// If the watch cannot start, its history was compacted, or no server responds for too long.
    pub(crate) fn run(self, client: &Client, format: Format) -> Result<Outcome> {
        let watched = match &self.key {
            Some(key) => Watched::Key(key),
            None => Watched::Prefix(self.prefix.as_deref().unwrap_or_default()),
        };
        let text = !self.display.base64;
        let mut watch = client::Watch::new(client, watched, self.cursor.clone(), text);
        let mut line = match watch.next_line() {
            Err(error) if error.is(Code::OtherKind) => {
                return fail_without_code_4(error.into(), format);
            }
            line => line?,
        };
        output::note(format, format_args!("watching {}", namespace_label(client)));
        let retry = Retry::new(&self.retry);
        let (mut count, mut is_first) = (0, true);
        loop {
            let mut out = io::stdout().lock();
            match format {
                // The first line tells a script that the watch has started.
                Format::Json if line.events.is_empty() && !is_first => {}
                Format::Json => output::json(&mut out, &line)?,
                Format::Table => {
                    for event in &line.events {
                        writeln!(out, "{}", self.row(event))?;
                    }
                }
            }
            out.flush()?;
            (count, is_first) = (count + line.events.len(), false);
            if self.limit.is_some_and(|limit| count >= limit) {
                return Ok(Outcome::Done);
            }
            line = retry.run(|| watch.next_line()).map_err(|error| {
                let resume = match (error.is_transient(), watch.cursor()) {
                    (true, Some(cursor)) => format!(" at --cursor {cursor}"),
                    _ => String::new(),
                };
                anyhow::Error::from(error).context(format!("the watch has ended{resume}"))
            })?;
        }
    }

    fn row(&self, event: &WatchEvent) -> String {
        let entry = &event.entry;
        let (op, summary) = match (event.op, event.cause) {
            (EventOp::Put, _) => ("put", self.display.content(entry).unwrap_or_default()),
            (EventOp::Delete, Some(DeleteCause::Expired)) => ("delete", "expired".into()),
            (EventOp::Delete, Some(DeleteCause::LeaseEnded)) => ("delete", "lease_ended".into()),
            (EventOp::Delete, _) => ("delete", "requested".into()),
        };
        let key = output::printable(&entry.key_bytes().unwrap_or_default());
        let revision = output::single_line(entry.revision.as_deref().unwrap_or_default());
        format!("{op}\t{key}\t{revision}\t{summary}")
    }
}
