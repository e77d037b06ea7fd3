//! The key-value commands: `put`, `get` and `ttl` in this file, and the commands for several keys
//! in `delete`, `scan`, `batch`, `txn` and `watch`.

mod batch;
mod delete;
mod display;
mod scan;
mod txn;
mod watch;

use std::fs::File;
use std::io::{self, IsTerminal, Read, Write};
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context, Result};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::Args;
use ringwood_api::error::{Code, Outcome as WriteOutcome};
use ringwood_api::json::EntryReply;
use ringwood_client::blocking::Wait;
use ringwood_client::{CausalContext, Entry, LeaseId, Method, request};
use serde_json::json;

use crate::client::{Client, ClientError, keep_stored_fields, missing_key, split_siblings};
use crate::commands::idempotency::IdempotencyArgs;
use crate::config::units::Seconds;
use crate::outcome::{Outcome, UsageError, unreadable};
use crate::ui::human;
use crate::ui::output::{self, Format};

pub(crate) use batch::Batch;
pub(crate) use delete::Delete;
use display::{ValueDisplay, namespace_label, quoted};
pub(crate) use scan::{Count, Keys, Scan};
pub(crate) use txn::Txn;
pub(crate) use watch::Watch;

/// Bytes of a value that are read before the server's size limit is fetched.
const UNCHECKED_LEN: usize = 256 << 10;

/// Store a value under a key.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  ringwood put greeting hello
  ringwood put photos/1 --file photo.jpg --content-type image/jpeg
  date | ringwood put now --ttl 1h30m
  ringwood put nothing \"\"                       store an empty value
  ringwood -n names put ada 1815 --if-absent    in a strong namespace: never overwrite")]
pub(crate) struct Put {
    /// Key to write.
    key: String,
    /// Value to store. Without a value or --file, it is read from a pipe on stdin.
    #[arg(conflicts_with = "file")]
    value: Option<String>,
    /// Read the value from a file. `-` reads stdin and accepts an empty value.
    #[arg(short, long)]
    file: Option<PathBuf>,
    /// Time to live: seconds, a duration such as 90s, 1h30m or 7d, or `never`.
    #[arg(long, value_name = "TIME|never", allow_hyphen_values = true)]
    ttl: Option<Ttl>,
    /// Media type of the value, such as image/jpeg.
    #[arg(long)]
    content_type: Option<String>,
    /// Acknowledge the write before it is synced to disk. A power failure can lose it.
    #[arg(long)]
    buffered: bool,
    /// Causal context from `get -o json`. The write replaces the siblings that this read returned.
    #[arg(long)]
    context: Option<String>,
    /// Write only if the key still has this revision from `get -o json`, and otherwise exit with 4.
    /// Needs a strong namespace.
    #[arg(long, value_name = "REVISION")]
    if_revision: Option<u64>,
    /// Write only if the key does not exist, and otherwise exit with 4. Needs a strong namespace.
    #[arg(long, conflicts_with = "if_revision")]
    if_absent: bool,
    /// Delete the key when this lease ends. Needs a strong namespace.
    #[arg(long, value_name = "ID")]
    lease: Option<u64>,
    #[command(flatten)]
    idempotency: IdempotencyArgs,
}

/// The value of `--ttl`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ttl {
    Never,
    For(Seconds),
}

/// Print the value of a key.
///
/// The value is written byte for byte. On a terminal, control characters are escaped unless --raw
/// is given.
#[derive(Args, Debug)]
pub(crate) struct Get {
    /// Key to read.
    key: String,
    /// Write the value to a file instead of stdout.
    #[arg(short, long)]
    file: Option<PathBuf>,
    /// Do not escape control characters on a terminal.
    #[arg(long)]
    raw: bool,
}

/// Print the seconds until a key expires, or `never`.
///
/// A key with siblings expires with the last of them.
#[derive(Args, Debug)]
pub(crate) struct TimeToLive {
    /// Key to look up.
    key: String,
}

impl FromStr for Ttl {
    type Err = String;

    fn from_str(text: &str) -> std::result::Result<Self, String> {
        match text {
            "never" => Ok(Self::Never),
            text => {
                let seconds = text.parse::<Seconds>();
                let seconds = seconds.map_err(|error| format!("{error}, or never"))?;
                match seconds.0 {
                    0 => Err("the time to live must be at least one second".to_owned()),
                    _ => Ok(Self::For(seconds)),
                }
            }
        }
    }
}

impl Put {
    /// Stores the value and waits for the acknowledgement.
    ///
    /// # Errors
    /// [`ClientError`], or if the value cannot be read.
    pub(crate) fn run(self, client: &Client, format: Format) -> Result<Outcome> {
        let value = self.read_value(client)?;
        let len = value.len();
        let version = self.request(client, value)?.wait()?.version;
        if format == Format::Json {
            let reply =
                json!({ "key": self.key, "status": "stored", "len": len, "version": version });
            output::json(&mut io::stdout(), &reply)?;
        }
        output::note(
            format,
            format_args!(
                "stored {} under {} in {}",
                human::bytes(len as u64),
                quoted(self.key.as_bytes()),
                namespace_label(client)
            ),
        );
        Ok(Outcome::Done)
    }

    fn request(&self, client: &Client, value: Vec<u8>) -> Result<request::Put> {
        let mut put = client.data().put(&self.key, value);
        put = match self.ttl {
            None => put,
            Some(Ttl::Never) => put.no_ttl(),
            Some(Ttl::For(Seconds(seconds))) => put.ttl(Duration::from_secs(seconds)),
        };
        if let Some(content_type) = &self.content_type {
            put = put.content_type(content_type);
        }
        put = put.context(self.context.as_ref().map(CausalContext::new));
        if let Some(revision) = self.if_revision {
            put = put.if_revision(revision);
        }
        if let Some(lease) = self.lease {
            put = put.lease(LeaseId::new(lease));
        }
        if let Some(key) = self.idempotency.key(client)? {
            put = put.idempotency_key(key);
        }
        put = if self.if_absent { put.if_absent() } else { put };
        put = if self.buffered { put.buffered() } else { put };
        Ok(put)
    }

    /// Reads the value from the argument, the file or stdin. Without `--file -`, a terminal or an
    /// empty pipe is an error, so that a forgotten value does not overwrite the key.
    fn read_value(&self, client: &Client) -> Result<Vec<u8>> {
        let from_stdin = |missing: &'static str| -> Result<Vec<u8>> {
            let stdin = io::stdin().lock();
            if !missing.is_empty() && stdin.is_terminal() {
                return Err(no_value(&self.key, "was given").into());
            }
            let bytes = read_bounded(client, stdin, |error| {
                anyhow::Error::from(error).context("cannot read stdin")
            })?;
            if !missing.is_empty() && bytes.is_empty() {
                return Err(no_value(&self.key, missing).into());
            }
            Ok(bytes)
        };
        match (&self.value, &self.file) {
            (Some(text), _) => Ok(text.clone().into_bytes()),
            (None, Some(path)) if path == Path::new("-") => from_stdin(""),
            (None, Some(path)) => {
                let file = File::open(path).map_err(|error| unreadable(path, error))?;
                read_bounded(client, file, |error| unreadable(path, error))
            }
            (None, None) => from_stdin("was read from stdin"),
        }
    }
}

/// Reads a value and stops as soon as it exceeds the server's limit. `unreadable` converts read
/// errors.
fn read_bounded(
    client: &Client,
    mut from: impl Read,
    unreadable: impl Fn(io::Error) -> anyhow::Error,
) -> Result<Vec<u8>> {
    let mut value = Vec::new();
    let mut read = |len: usize| {
        let part = from.by_ref().take(len as u64);
        { part }.read_to_end(&mut value).map_err(&unreadable)
    };
    if read(UNCHECKED_LEN)? < UNCHECKED_LEN {
        return Ok(value);
    }
    let longest = client.limits()?.value_len;
    let left = longest.saturating_sub(UNCHECKED_LEN);
    if read(left + 1)? > left {
        let detail = format!("the value is too large: the limit is {longest} bytes");
        let error = ClientError::new(Code::ValueTooLarge, &detail);
        return Err(error.with_outcome(WriteOutcome::NotApplied).into());
    }
    Ok(value)
}

fn no_value(key: &str, missing: &str) -> UsageError {
    let key = quoted(key.as_bytes());
    UsageError::new(format!("no value for {key} {missing}; nothing was stored")).with_help(format!(
        "pass the value as an argument, with --file FILE, or through a pipe; `ringwood put {key} \
         \"\"` stores an empty value"
    ))
}

impl Get {
    /// Prints the value or writes it to a file.
    ///
    /// # Errors
    /// [`ClientError`], or if the output cannot be written.
    pub(crate) fn run(self, client: &Client, format: Format) -> Result<Outcome> {
        let entry = match client.data().get(&self.key).wait() {
            Err(error) if error.is(Code::Siblings) => {
                return self.show_siblings(client, format, error);
            }
            entry => entry?.ok_or_else(missing_key)?,
        };
        if let Some(path) = &self.file {
            std::fs::write(path, &entry.value)
                .with_context(|| format!("cannot write {}", path.display()))?;
            output::info(
                format,
                format!(
                    "wrote {} to {}",
                    human::bytes(entry.value.len() as u64),
                    path.display()
                ),
            );
            return Ok(Outcome::Done);
        }
        let mut out = io::stdout().lock();
        if format == Format::Json {
            output::json(&mut out, &self.to_json(&entry))?;
            return Ok(Outcome::Done);
        }
        if !output::stdout_is_terminal() {
            out.write_all(&entry.value)?;
            out.flush()?;
            return Ok(Outcome::Done);
        }
        match self.raw {
            true => out.write_all(&entry.value)?,
            false => out.write_all(output::sanitize_bytes(&entry.value).as_bytes())?,
        }
        // Keep the shell prompt on its own line.
        if !entry.value.ends_with(b"\n") {
            out.write_all(b"\n")?;
        }
        out.flush()?;
        Ok(Outcome::Done)
    }

    fn to_json(&self, entry: &Entry) -> serde_json::Value {
        let (text, encoding) = match std::str::from_utf8(&entry.value) {
            Ok(text) => (text.to_owned(), "utf8"),
            Err(_) => (STANDARD.encode(&entry.value), "base64"),
        };
        let expires_at = entry
            .expires_at
            .and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        let mut reply = json!({
            "key": self.key, "value": text, "encoding": encoding, "content_type": entry.content_type,
            "version": entry.version, "expires_at": expires_at.map(|time| time.as_millis()),
            "context": entry.context.as_ref().map(CausalContext::as_str),
        });
        if let Some(created) = entry.create_revision {
            reply["revision"] = entry.version.clone().into();
            reply["create_revision"] = created.to_string().into();
            reply["lease"] = entry.lease.map(|lease| lease.to_string()).into();
        }
        reply
    }

    /// Reports a key with siblings. JSON output lists them and succeeds. Text output lists them on
    /// stderr and fails, so that a script cannot mistake the list for a value.
    fn show_siblings(self, client: &Client, format: Format, error: ClientError) -> Result<Outcome> {
        let request = client.data().request(Method::Get, "kv").key(&self.key);
        let mut siblings: EntryReply = request.query("encoding", "utf8").wait()?.json()?;
        let context = siblings.context.take();
        keep_stored_fields(&mut siblings);
        siblings.context = context;
        if format == Format::Json {
            output::json(&mut io::stdout(), &siblings)?;
            return Ok(Outcome::Done);
        }
        let context = siblings.context.clone().unwrap_or_default();
        for value in split_siblings(siblings) {
            let value = value.value_bytes().unwrap_or_default();
            output::info(
                format,
                format_args!("  {}", ValueDisplay::default().value(&value)),
            );
        }

        output::info(
            format,
            format_args!("resolve these siblings with --context {context}"),
        );
        Err(error.into())
    }
}

impl TimeToLive {
    /// Prints the remaining time by the server's clock.
    ///
    /// # Errors
    /// [`ClientError`]. A missing key yields the code `KEY_NOT_FOUND`.
    pub(crate) fn run(self, client: &Client, format: Format) -> Result<Outcome> {
        let request = client.data().request(Method::Get, "kv").key(&self.key);
        let entry: EntryReply = request.wait()?.json()?;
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ttl_is_a_positive_number_of_seconds_or_never() {
        let parameter = str::parse::<Ttl>;
        assert_eq!(parameter("1h30m"), Ok(Ttl::For(Seconds(5400))));
        assert_eq!(parameter("60"), Ok(Ttl::For(Seconds(60))));
        assert_eq!(parameter("never"), Ok(Ttl::Never));
        for bad in ["0", "-1", "soon", "1500ms", "99999999999999999999"] {
            assert!(parameter(bad).is_err(), "{bad}");
        }
    }
}
