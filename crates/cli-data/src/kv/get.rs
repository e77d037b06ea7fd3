//! The `get` command: prints a value, or writes it to a file.

use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context, Result};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::Args;
use indicatif::ProgressBar;
use ringwood_api::error::Code;
use ringwood_cli_core::client::{
    Client, ClientError, keep_stored_fields, missing_key, split_siblings,
};
use ringwood_cli_core::outcome::Outcome;
use ringwood_cli_core::part_file::PartFile;
use ringwood_cli_core::retry::Retry;
use ringwood_cli_core::ui::output::{self, Format};
use ringwood_cli_core::ui::{human, transfer};
use ringwood_cli_core::units::Span;
use ringwood_client::blocking::Wait;
use ringwood_client::request::{GetStream, ValueStream};
use ringwood_client::{CausalContext, Entry};
use serde_json::json;

use super::display::{ValueDisplay, large_value};
use crate::transfer::next_piece;

/// A value of at most this many bytes is printed without fetching the server's limit.
const ALWAYS_PRINTED_LEN: u64 = 1 << 20;
/// How long a download that has started waits for a server.
const RESUME_WITHIN: Duration = Duration::from_secs(30);

/// Print the value of a key.
///
/// The value is written byte for byte, and may be larger than memory. On a terminal, control
/// characters are escaped and a large value is shown by its size, unless --raw is given. JSON output
/// also has only the size of a large value.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  ringwood get greeting
  ringwood get videos/1 --file video.mp4
  ringwood get logs/today --range -4096          the last 4,096 bytes")]
pub struct Get {
    /// Key to read.
    key: String,
    /// Write the value to a file instead of stdout. The file appears when it is complete.
    #[arg(short, long)]
    file: Option<PathBuf>,
    /// Print the value unchanged on a terminal too.
    #[arg(long)]
    raw: bool,
    /// Read only these bytes, counted from 0: FIRST-LAST (inclusive), FIRST- for the rest, or -COUNT
    /// for the last bytes.
    #[arg(long, allow_hyphen_values = true)]
    range: Option<ByteRange>,
    /// Read the sibling with this version from `get -o json`.
    #[arg(long, value_name = "VERSION", allow_hyphen_values = true)]
    sibling: Option<String>,
    /// Accept a value that misses the writes of this much time, such as 500ms.
    #[arg(long, value_name = "DURATION")]
    max_stale: Option<Span>,
    /// Read the key as it was at this time: a duration ago such as 10m, or a date and time such as
    /// 2027-01-31T09:30:00Z. The namespace must keep versions.
    #[arg(long, value_name = "TIME", conflicts_with_all = ["sibling", "max_stale"])]
    at: Option<String>,
    /// Read the key as it was at this revision from `ringwood versions`.
    #[arg(long, conflicts_with_all = ["at", "sibling", "max_stale"])]
    revision: Option<u64>,
}

/// The value of `--range`, in the notation of HTTP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ByteRange {
    /// The first and the last position.
    Between(u64, u64),
    Last(u64),
}

impl FromStr for ByteRange {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const EXPECTED: &str = "expected byte positions such as 0-1023, 1024- or -512";
        let number = |digits: &str| digits.parse::<u64>().map_err(|_| EXPECTED);
        let text = text.strip_prefix("bytes=").unwrap_or(text);
        let range = match text.split_once('-').ok_or(EXPECTED)? {
            ("", count) => Self::Last(number(count)?),
            (first, "") => Self::Between(number(first)?, u64::MAX),
            (first, last) => Self::Between(number(first)?, number(last)?),
        };
        match range {
            Self::Last(0) => Err("the range is empty"),
            Self::Between(first, last) if first > last => Err("the range ends before it starts"),
            range => Ok(range),
        }
    }
}

impl Get {
    /// Prints the value or writes it to a file.
    ///
    /// # Errors
    /// [`ClientError`], or if the output cannot be written.
    pub fn run(self, client: &Client, format: Format) -> Result<Outcome> {
        let mut stream = match self.request(client).wait() {
            Err(error) if error.is(Code::Siblings) => {
                return self.show_siblings(client, format, error);
            }
            stream => stream?.ok_or_else(|| self.not_found())?,
        };
        let len = stream.range().end - stream.range().start;
        let is_terminal = output::stdout_is_terminal();
        if let Some(path) = &self.file {
            save(&mut stream, path, &transfer::bar(format, Some(len)))?;
            let (len, path) = (human::bytes(len), path.display());
            output::info(format, format_args!("wrote {len} to {path}"));
        } else if format == Format::Table && !is_terminal {
            let bar = transfer::bar(format, Some(len));
            copy(&mut stream, &mut io::stdout().lock(), &bar)?;
        } else if format == Format::Table && self.raw {
            let last = copy(
                &mut stream,
                &mut io::stdout().lock(),
                &ProgressBar::hidden(),
            )?;
            end_line(last)?;
        } else if len > ALWAYS_PRINTED_LEN && len > client.limits()?.value_len as u64 {
            self.show_size(stream.entry(), format)?;
        } else {
            let mut value = Vec::new();
            let last = copy(&mut stream, &mut value, &ProgressBar::hidden())?;
            if format == Format::Json {
                output::json(
                    &mut io::stdout(),
                    &self.to_json(stream.entry(), Some(&value)),
                )?;
            } else {
                output::text(output::sanitize_bytes(&value))?;
                end_line(last)?;
            }
        }
        Ok(Outcome::Done)
    }

    fn request(&self, client: &Client) -> GetStream {
        let get = client.data().get_stream(&self.key);
        let get = match self.range {
            None => get,
            Some(ByteRange::Between(first, last)) => get.range(first..=last),
            Some(ByteRange::Last(count)) => get.last(count),
        };
        let get = (self.max_stale.map(Duration::from).into_iter()).fold(get, GetStream::max_stale);
        let get = self.at.as_deref().into_iter().fold(get, GetStream::at);
        let get = self.revision.into_iter().fold(get, GetStream::at_revision);
        self.sibling.iter().fold(get, GetStream::version)
    }

    fn not_found(&self) -> ClientError {
        match self.sibling {
            None if self.at.is_some() || self.revision.is_some() => {
                ClientError::new(Code::KeyNotFound, "the key had no value at that moment")
            }
            None => missing_key(),
            Some(_) => ClientError::new(
                Code::KeyNotFound,
                "the key has no value with this version; it may have been replaced or deleted",
            ),
        }
    }

    fn show_size(&self, entry: &Entry, format: Format) -> io::Result<()> {
        if format == Format::Json {
            return output::json(&mut io::stdout(), &self.to_json(entry, None));
        }
        output::text(format_args!("{}\n", large_value(entry.size())))?;
        output::info(
            format,
            "save it with --file FILE, or print its start with --range 0-1023",
        );
        Ok(())
    }

    fn to_json(&self, entry: &Entry, value: Option<&[u8]>) -> serde_json::Value {
        let expires_at = entry
            .expires_at
            .and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        let mut reply = json!({
            "key": self.key, "value": null, "encoding": "none", "content_type": entry.content_type,
            "version": entry.version, "expires_at": expires_at.map(|time| time.as_millis()),
            "context": entry.context.as_ref().map(CausalContext::as_str),
        });
        match value.map(|value| (value, str::from_utf8(value))) {
            Some((_, Ok(text))) => {
                (reply["value"], reply["encoding"]) = (text.into(), "utf8".into())
            }
            Some((value, Err(_))) => {
                (reply["value"], reply["encoding"]) =
                    (STANDARD.encode(value).into(), "base64".into());
            }
            None => drop(reply.as_object_mut().and_then(|all| all.remove("value"))),
        }
        if value.is_none() || self.range.is_some() {
            reply["size"] = entry.size().into();
        }
        if let Some(created) = entry.create_revision {
            reply["revision"] = entry.version.clone().into();
            reply["create_revision"] = created.to_string().into();
            reply["version_count"] = entry.version_count.into();
            reply["lease"] = entry.lease.map(|lease| lease.to_string()).into();
        }
        reply
    }

    /// Reports a key with siblings. JSON output lists them and succeeds. Text output lists them on
    /// stderr and fails, so that a script cannot mistake the list for a value.
    fn show_siblings(self, client: &Client, format: Format, error: ClientError) -> Result<Outcome> {
        let mut siblings = client.calls().entry_as_text(&self.key).wait()?;
        let context = siblings.context.take();
        keep_stored_fields(&mut siblings);
        siblings.context = context;
        if format == Format::Json {
            output::json(&mut io::stdout(), &siblings)?;
            return Ok(Outcome::Done);
        }
        let context = siblings.context.clone().unwrap_or_default();
        for value in split_siblings(siblings) {
            let content = ValueDisplay::for_stderr()
                .content(&value)
                .unwrap_or_default();
            let selector = value.version.filter(|_| value.size.is_some());
            let selector = selector.map(|version| format!(": --sibling {version}"));
            output::info(
                format,
                format_args!("  {content}{}", selector.unwrap_or_default()),
            );
        }

        output::info(
            format,
            format_args!("resolve these siblings with --context {context}"),
        );
        Err(error.into())
    }
}

/// Downloads into a file, which gets its name only when it is complete.
fn save(stream: &mut ValueStream, path: &Path, bar: &ProgressBar) -> Result<()> {
    let about = || format!("cannot write {}", path.display());
    let is_small = stream.range().end - stream.range().start <= ALWAYS_PRINTED_LEN;
    // A small value has arrived completely, so it needs a temporary file only to replace another.
    let begun = match is_small || (path.exists() && !path.is_file()) {
        true => PartFile::replacing(path, PartFile::begin),
        false => PartFile::begin(path).map(Some),
    };
    let (part, file) = begun.with_context(about)?.unzip();
    let mut file = file
        .map_or_else(|| File::create(path), Ok)
        .with_context(about)?;
    copy(stream, &mut file, bar).with_context(about)?;
    part.map_or(Ok(()), PartFile::finish)
}

/// Writes all pieces to `out`, and returns the last byte.
fn copy(stream: &mut ValueStream, out: &mut impl Write, bar: &ProgressBar) -> Result<Option<u8>> {
    let (retry, mut last) = (Retry::for_at_most(RESUME_WITHIN), None);
    while let Some(piece) = next_piece(stream, &retry).context("the download is incomplete")? {
        out.write_all(&piece)?;
        bar.inc(piece.len() as u64);
        last = piece.last().copied();
    }
    bar.finish_and_clear();
    out.flush()?;
    Ok(last)
}

/// Keeps the shell prompt on its own line.
fn end_line(last: Option<u8>) -> io::Result<()> {
    output::text(if last == Some(b'\n') { "" } else { "\n" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn range_has_the_notation_of_http() {
        let range = str::parse::<ByteRange>;
        assert_eq!(range("0-1023"), Ok(ByteRange::Between(0, 1023)));
        assert_eq!(range("bytes=7-"), Ok(ByteRange::Between(7, u64::MAX)));
        assert_eq!(range("-512"), Ok(ByteRange::Last(512)));
        for bad in ["", "-", "7", "9-8", "-0", "1-2-3", "0-1,4-5", "1k-2k"] {
            assert!(range(bad).is_err(), "{bad}");
        }
    }
}
