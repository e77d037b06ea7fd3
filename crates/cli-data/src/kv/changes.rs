//! The `changes` command: prints the change feed of a namespace, and keeps its cursor in a file.

use std::io::{self, BufWriter, ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use clap::Args;
use ringwood_api::error::Code;
use ringwood_api::json::{ChangeEvent, ChangesReply, EventOp, FeedPart};
use ringwood_cli_core::client::{Client, ClientError, keep_stored_fields, split_siblings};
use ringwood_cli_core::outcome::{Outcome, UsageError, unreadable};
use ringwood_cli_core::part_file::PartFile;
use ringwood_cli_core::retry::{Retry, RetryArgs};
use ringwood_cli_core::text_input;
use ringwood_cli_core::ui::output::{self, Format};
use ringwood_client::blocking::Wait;
use ringwood_client::request::ReadChanges;

use super::display::{ValueDisplay, namespace_label};
use super::pipe;

/// The wait of a follower's request. Its empty pages keep the stored cursor within the window.
const FOLLOW_WAIT: Duration = Duration::from_secs(5);

/// Print the current state of each key that has changed.
///
/// Each line has `put` or `delete`, the key, and the value or the element of a set. Several quick writes
/// may give one line, and a line may repeat. An eventual namespace needs the policy --keep-changes.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  ringwood -n users changes --follow
  ringwood -n users changes --all --cursor-file users.cursor -o json     each run continues the last one
  ringwood -n users changes --all --follow --part 2/4                    one of four consumers")]
pub struct Changes {
    /// Include only keys with this prefix.
    #[arg(long, default_value = "", hide_default_value = true)]
    prefix: String,
    /// Without a cursor, start with all keys that exist instead of at the present.
    #[arg(long)]
    all: bool,
    /// Wait for further changes instead of exiting.
    #[arg(long, short)]
    follow: bool,
    /// Continue from the cursor in this file if it exists, and store the cursor there after each page of
    /// output. If the output is a pipe, the command first waits until its reader has taken the page.
    #[arg(long, value_name = "FILE")]
    cursor_file: Option<PathBuf>,
    /// Include only one of several disjoint parts of the keys, such as 2/4 for the second of four.
    #[arg(long, value_name = "N/COUNT")]
    part: Option<FeedPart>,
    /// Omit the values.
    #[arg(long)]
    keys_only: bool,
    #[command(flatten)]
    display: ValueDisplay,
    #[command(flatten)]
    retry: RetryArgs,
}

impl Changes {
    /// Prints the changes up to the present or, with `--follow`, until the process is interrupted.
    ///
    /// # Errors
    /// If the feed is off, the cursor cannot be continued or stored, or no server responds for too long.
    pub fn run(self, client: &Client, format: Format) -> Result<Outcome> {
        let file = self.cursor_file.as_deref();
        let cursor = file.map(|file| read_cursor(file, self.all));
        let cursor = cursor.transpose()?.flatten();
        let mut is_at_start = cursor.is_none() && !self.all;
        let mut request = self.request(client, cursor);
        let retry = Retry::new(&self.retry);
        let mut out = BufWriter::new(io::stdout().lock());
        loop {
            let page = retry.run(|| Wait::wait(request.clone()));
            let page = page.map_err(|error| self.explain(error))?;
            let reply: ChangesReply =
                serde_json::from_slice(page.json()).context("cannot decode a change")?;
            for event in reply.events {
                self.print(&mut out, format, event)?;
            }
            // ORDER: the reader has the events before the cursor passes them. An interruption can
            // therefore repeat events, but cannot skip any.
            out.flush()?;
            if let Some(file) = file {
                pipe::wait_until_read(out.get_ref())?;
                write_cursor(file, &page.cursor)?;
            }
            if std::mem::take(&mut is_at_start) {
                self.note_start(client, format);
            }
            if page.is_caught_up && !self.follow {
                return Ok(Outcome::Done);
            }
            request = request.after(page.cursor);
        }
    }

    fn request(&self, client: &Client, cursor: Option<String>) -> ReadChanges {
        let mut request = client.data().changes().prefix(&self.prefix);
        if let Some(cursor) = cursor {
            request = request.after(cursor);
        }
        if let Some(part) = self.part {
            request = request.part(part.number(), part.count());
        }
        if self.all {
            request = request.from_all();
        }
        if self.follow {
            request = request.wait(FOLLOW_WAIT);
        }
        if self.keys_only {
            request = request.keys_only();
        }
        if !self.display.base64 {
            request = request.utf8();
        }
        request
    }

    /// Explains why a feed that starts at the present has printed nothing.
    fn note_start(&self, client: &Client, format: Format) {
        let namespace = namespace_label(client);
        let note = match (self.follow, &self.cursor_file) {
            (true, _) => format!("following the changes of {namespace}"),
            (false, Some(_)) => {
                format!("the next run prints the changes of {namespace} from now on")
            }
            (false, None) => "the feed starts now; add --follow, --all or --cursor-file".to_owned(),
        };
        output::note(format, note);
    }

    /// Names the cursor file in an error about its cursor.
    fn explain(&self, error: ClientError) -> anyhow::Error {
        let codes = [
            Code::CursorInvalid,
            Code::ChangesExpired,
            Code::ChangesReset,
        ];
        match &self.cursor_file {
            Some(file) if codes.into_iter().any(|code| error.is(code)) => {
                let context = format!("cannot continue from the cursor in {}", file.display());
                anyhow::Error::from(error).context(context)
            }
            _ => error.into(),
        }
    }

    fn print(&self, out: &mut impl Write, format: Format, mut event: ChangeEvent) -> Result<()> {
        keep_stored_fields(&mut event.entry);
        if format == Format::Json {
            return Ok(output::json(out, &event)?);
        }
        let op = match event.op {
            EventOp::Put => "put",
            EventOp::Delete => "delete",
        };
        let key = output::printable(&event.entry.key_bytes().unwrap_or_default());
        let element = event.element.map(|one| output::printable(one.as_bytes()));
        // A key with siblings gets one line for each.
        for entry in split_siblings(event.entry) {
            match element.clone().or_else(|| self.display.content(&entry)) {
                Some(content) => writeln!(out, "{op}\t{key}\t{content}")?,
                None => writeln!(out, "{op}\t{key}")?,
            }
        }
        Ok(())
    }
}

/// Returns the cursor in `file`, or `None` to start a new feed. It also checks that the file
/// can be replaced, so that the command prints no events whose cursor it cannot store.
fn read_cursor(file: &Path, from_all: bool) -> Result<Option<String>> {
    let refuse = |why: String| {
        UsageError::new(format!(
            "cannot use {} as a cursor file: {why}",
            file.display()
        ))
        .into()
    };
    if file.exists() && !file.is_file() {
        return Err(refuse("it is not a regular file".to_owned()));
    }
    PartFile::begin(file).map_err(|error| refuse(error.to_string()))?;
    match text_input::read_to_string(file) {
        Ok(text) if !text.trim().is_empty() => Ok(Some(text.trim().to_owned())),
        Ok(_) if from_all => Ok(None),
        // The file may have lost its cursor, and a start at the present would skip changes.
        Ok(_) => Err(refuse("it is empty; remove it, or pass --all".to_owned())),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) if error.kind() == ErrorKind::InvalidData => Err(refuse(error.to_string())),
        Err(error) => Err(unreadable(file, error)),
    }
}

/// Replaces `file` atomically. If a signal leaves the temporary file behind, the next run reuses it.
fn write_cursor(file: &Path, cursor: &str) -> Result<()> {
    let write = || -> io::Result<PartFile> {
        let (part, mut contents) = PartFile::resumable(file)?;
        contents.set_len(0)?;
        writeln!(contents, "{cursor}")?;
        Ok(part)
    };
    let part = write().with_context(|| format!("cannot write {}", file.display()))?;
    part.finish()
}
