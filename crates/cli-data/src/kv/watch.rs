//! The `watch` command: prints the changes of a key or a prefix in a strong namespace.

use std::io::{self, Write};

use anyhow::{Context, Result};
use clap::builder::NonEmptyStringValueParser;
use clap::{ArgGroup, Args};
use ringwood_api::error::Code;
use ringwood_api::json::{DeleteCause, EventOp, WatchEvent, WatchLine};
use ringwood_cli_core::client::{Client, ClientError, ErrorExt, Reply};
use ringwood_cli_core::outcome::Outcome;
use ringwood_cli_core::retry::{Retry, RetryArgs};
use ringwood_cli_core::ui::output::{self, Format, fail_without_code_4};
use ringwood_client::blocking::Wait;
use ringwood_client::request::{Changes, Watcher};

use super::display::{ValueDisplay, namespace_label};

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
pub struct Watch {
    /// Key to watch.
    key: Option<String>,
    /// Watch all keys with this prefix.
    #[arg(long)]
    prefix: Option<String>,
    /// Start after this cursor from `watch -o json`, instead of at the present.
    #[arg(long, allow_hyphen_values = true, value_parser = NonEmptyStringValueParser::new())]
    cursor: Option<String>,
    /// Start with the changes of this revision. The keys must be in one shard.
    #[arg(long, value_name = "REVISION", conflicts_with = "cursor")]
    start_revision: Option<u64>,
    /// Also print the value before each change. The namespace must keep versions.
    #[arg(long)]
    previous: bool,
    /// Print a `progress` line once all changes up to the present have been printed.
    #[arg(long)]
    progress: bool,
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
    pub fn run(mut self, client: &Client, format: Format) -> Result<Outcome> {
        let mut watcher = match self.start(client, self.cursor.as_deref()) {
            Err(error) if error.is(Code::OtherKind) => {
                return fail_without_code_4(error.into(), format);
            }
            watcher => watcher?,
        };
        output::note(format, format_args!("watching {}", namespace_label(client)));
        let retry = Retry::new(&self.retry);
        let (mut count, mut is_first) = (0, true);
        loop {
            let changes = retry
                .run(|| self.next(client, &mut watcher))
                .map_err(|error| {
                    let resume = match error.is_worth_waiting() {
                        true => format!(" at --cursor {}", watcher.cursor()),
                        false => String::new(),
                    };
                    anyhow::Error::from(error).context(format!("the watch has ended{resume}"))
                })?;
            let line: Reply<WatchLine> =
                serde_json::from_slice(changes.json()).context("cannot decode a change")?;
            self.progress &= !changes.is_progress;
            let mut out = io::stdout().lock();
            match format {
                // The first line tells a script that the watch has started.
                Format::Json if line.events.is_empty() && !is_first && !changes.is_progress => {}
                Format::Json => output::json(&mut out, &line)?,
                Format::Table => {
                    for event in &line.events {
                        writeln!(out, "{}", self.row(event))?;
                    }
                    if changes.is_progress {
                        let revision = changes.revision.map(|revision| revision.to_string());
                        writeln!(out, "progress\t\t{}", revision.unwrap_or_default())?;
                    }
                }
            }
            out.flush()?;
            (count, is_first) = (count + line.events.len(), false);
            if self.limit.is_some_and(|limit| count >= limit) {
                return Ok(Outcome::Done);
            }
        }
    }

    fn start(&self, client: &Client, cursor: Option<&str>) -> Result<Watcher, ClientError> {
        let mut watch = match &self.key {
            Some(key) => client.data().watch_key(key),
            None => client
                .data()
                .watch_prefix(self.prefix.as_deref().unwrap_or_default()),
        };
        if let Some(cursor) = cursor {
            watch = watch.after(cursor);
        }
        if let Some(revision) = self.start_revision {
            watch = watch.start_revision(revision);
        }
        if self.previous {
            watch = watch.previous();
        }
        if self.progress {
            watch = watch.progress();
        }
        if !self.display.base64 {
            watch = watch.utf8();
        }
        watch.wait()
    }

    /// Waits for the next changes. A server's internal error ends the SDK's stream, but the command
    /// waits for a restart, so it continues with a new stream.
    fn next(&self, client: &Client, watcher: &mut Watcher) -> Result<Changes, ClientError> {
        loop {
            match watcher.next().wait() {
                Some(changes) => return changes,
                None => *watcher = self.start(client, Some(watcher.cursor()))?,
            }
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
        let previous = event
            .previous
            .as_ref()
            .and_then(|entry| self.display.content(entry));
        let previous = previous
            .map(|value| format!("\t{value}"))
            .unwrap_or_default();
        format!("{op}\t{key}\t{revision}\t{summary}{previous}")
    }
}
