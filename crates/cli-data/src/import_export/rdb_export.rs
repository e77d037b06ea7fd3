//! The `export rdb` command. RDB puts the length of a value first, so each value is built in memory.

use std::fs::File;
use std::io::{self, BufWriter, IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::thread;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use clap::{Args, ValueEnum};
use ringwood_api::json::{self, CollectionType, Encoding, EntryReply, base64_decode};
use ringwood_cli_core::client::{Client, Range};
use ringwood_cli_core::outcome::Outcome;
use ringwood_cli_core::part_file::PartFile;
use ringwood_cli_core::retry::{Retry, RetryArgs};
use ringwood_cli_core::ui::output::{self, Format, printable};
use ringwood_redis::collection::{Element, Shape};
use ringwood_redis::rdb::{Dialect, Encoder, FileWriter, Item, Key};
use ringwood_redis::session::Database;
use ringwood_service::data::record_from_json;

use super::collections::Parts;
use super::export::BUFFER_LEN;
use super::large::{self, Download};
use super::pages::{Pages, SnapshotArgs};
use super::summary::Summary;
use super::values;

const PAGE: usize = 1000;
/// The number of collections that are read at once. Each needs at least one request.
const READERS: usize = 8;
/// The size of the largest string in Redis.
const STRING_LEN_MAX: u64 = 512 << 20;
const INVALID: &str = "the server sent an invalid item";

/// The value of a key, and its expiry time.
type Value = (Encoder, Option<u64>);

/// Export a snapshot for Redis 7.2 or later, or for Valkey.
///
/// The file has all numbered databases, unless --namespace or --as-database selects one namespace.
#[derive(Args, Debug)]
pub struct ExportRdb {
    /// Output file, or `-` for stdout.
    file: PathBuf,
    /// Write the selected namespace as this database. Needed for the namespace `default`.
    #[arg(long, value_name = "NUMBER")]
    as_database: Option<u16>,
    /// The server that will load the file. It matters only for TTLs on hash fields and for rare streams.
    #[arg(long = "for", value_name = "SERVER", default_value = "valkey")]
    server: Server,
    /// Use the newer version of RDB that TTLs on hash fields need. Only an export to a pipe needs this.
    #[arg(long)]
    field_ttls: bool,
    #[command(flatten)]
    snapshot: SnapshotArgs,
    #[command(flatten)]
    retry: RetryArgs,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Server {
    Valkey,
    Redis,
    #[value(name = "redis-7")]
    Redis7,
}

/// Ends an export whose header turns out to have too low a version.
#[derive(Debug, thiserror::Error)]
#[error("a hash has fields that expire; export to a file, or add --field-ttls")]
struct NeedsFieldTtls;

impl ExportRdb {
    /// Writes the file. An existing one is replaced only after a complete export.
    ///
    /// # Errors
    /// If the server stays unavailable or the file cannot be written.
    pub(crate) fn run(mut self, client: &Client, format: Format) -> Result<Outcome> {
        let is_pipe = self.file == Path::new("-") || (self.file.exists() && !self.file.is_file());
        match self.export(client, format) {
            Err(error) if error.is::<NeedsFieldTtls>() && !is_pipe => {
                self.field_ttls = true;
                self.export(client, format)
            }
            ended => ended,
        }
    }

    fn export(&self, client: &Client, format: Format) -> Result<Outcome> {
        let (retry, is_stdout) = (Retry::new(&self.retry), self.file == Path::new("-"));
        let databases = match (self.as_database, client.chosen_namespace()) {
            (None, None) => list_databases(client, &retry)?,
            (number, _) => vec![(
                u64::from(number.unwrap_or(0)),
                client.namespace().to_owned(),
            )],
        };
        let (about, mut replacement) = (|| format!("cannot write {}", self.file.display()), None);
        let out: Box<dyn Write> = if is_stdout {
            ensure!(
                !io::stdout().is_terminal(),
                "RDB is binary, and stdout is a terminal; name a file"
            );
            Box::new(io::stdout().lock())
        } else if self.file.exists() && !self.file.is_file() {
            Box::new(File::create(&self.file).with_context(about)?)
        } else {
            let (part, file) = PartFile::begin(&self.file).with_context(about)?;
            replacement = Some(part);
            Box::new(file)
        };
        let (dialect, readers) = match self.server {
            Server::Valkey => (Dialect::Valkey, "Valkey 9.1"),
            Server::Redis => (Dialect::Redis, "Redis 8.8"),
            Server::Redis7 => (Dialect::Redis7, "Redis 7.4"),
        };
        let out = BufWriter::with_capacity(BUFFER_LEN, out);
        let mut writer = match self.field_ttls {
            true => FileWriter::with_expiring_fields(out, dialect)?,
            false => FileWriter::new(out)?,
        };
        let mut is_portable = true;
        let mut summary = Summary::start(format, "items");
        let mut time = None;
        for (database, name) in databases {
            let client = retry.run(|| client.in_namespace(&name)?.reading_quorums())?;
            let range = Range {
                snapshot: self.snapshot.applies(&client, &retry, false)?,
                at: self.snapshot.time(&client, &retry, &mut time)?,
                page: PAGE,
                ..Range::default()
            };
            let mut pages = Pages::new(&client, &retry, range, None);
            while let Some(entries) = pages.next(&mut summary)? {
                read_page(&pages, &entries, dialect, |entry, value| {
                    let name: Bytes = entry.key_bytes().context(INVALID)?.into();
                    if let Some(why) = obstacle(entry) {
                        summary.skip(printable(&name), why);
                    } else if let Some((mut value, expires_at)) = value {
                        ensure!(writer.accepts(&value), NeedsFieldTtls);
                        is_portable &= value.is_portable();
                        let key = Key {
                            database,
                            name,
                            expires_at,
                        };
                        summary.add(writer.write(&key, value).with_context(about)? as u64);
                    }
                    Ok(())
                })?;
            }
        }
        writer.finish().with_context(about)?;
        replacement.map_or(Ok(()), PartFile::finish)?;
        if !is_portable {
            output::warn(
                format,
                &format!("some values are encoded for {readers}; see --for"),
            );
        }
        summary.finish(
            if is_stdout { Format::Table } else { format },
            retry.retries(),
        )
    }
}

/// Returns the numbered databases with their namespaces.
fn list_databases(client: &Client, retry: &Retry) -> Result<Vec<(u64, String)>> {
    let namespaces = retry.run(|| client.namespaces(usize::MAX))?;
    let numbered = namespaces.iter().filter_map(|one| {
        Some((
            Database::number_of(&one.name)?.try_into().ok()?,
            one.name.clone(),
        ))
    });
    let databases: Vec<_> = numbered.collect();
    ensure!(
        !databases.is_empty(),
        "there is no Redis database; choose a namespace with --namespace"
    );
    Ok(databases)
}

/// Returns the reason why RDB cannot hold a key, if there is one.
fn obstacle(entry: &EntryReply) -> Option<String> {
    match entry.values.as_deref() {
        Some([_, _, ..]) => Some("has several values; use `export ndjson` to keep them".to_owned()),
        _ => entry
            .size
            .filter(|&size| size > STRING_LEN_MAX)
            .map(large::unsupported),
    }
}

/// Passes each entry with its value to `write`, in order.
fn read_page(
    pages: &Pages<'_>,
    entries: &[EntryReply],
    dialect: Dialect,
    mut write: impl FnMut(&EntryReply, Option<Value>) -> Result<()>,
) -> Result<()> {
    thread::scope(|scope| {
        let start = |first: usize| {
            let (sender, receiver) = mpsc::sync_channel(0);
            let collections = entries.iter().filter(|entry| entry.collection.is_some());
            let mut own = collections.skip(first).step_by(READERS);
            scope.spawn(move || {
                own.all(|entry| sender.send(read_value(pages, entry, dialect)).is_ok())
            });
            receiver
        };
        let (readers, mut next) = (Vec::from_iter((0..READERS).map(start)), 0);
        for entry in entries {
            let value = match entry.collection {
                Some(_) => readers[next % READERS].recv()?,
                None => read_value(pages, entry, dialect),
            };
            next += usize::from(entry.collection.is_some());
            write(entry, value?)?;
        }
        Ok(())
    })
}

/// Returns `None` if the key has been deleted since the scan, or has an [obstacle].
fn read_value(pages: &Pages<'_>, entry: &EntryReply, dialect: Dialect) -> Result<Option<Value>> {
    if obstacle(entry).is_some() {
        return Ok(None);
    }
    let (mut value, mut expires_at) = (None::<Encoder>, entry.expires_at);
    let mut push = |item| {
        value
            .get_or_insert_with(|| Encoder::new(dialect))
            .push(item)
    };
    if entry.collection.is_some() {
        let key = entry.key_bytes().context(INVALID)?;
        let mut parts = Parts::new(pages, &key);
        while let Some(part) = parts.next()? {
            // A scan shows the time at which the last field of a hash expires.
            expires_at = part.expires_at();
            for element in part.body.elements {
                push(to_item(part.body.kind, part.body.encoding, element)?);
            }
        }
    } else if entry.size.is_none() {
        push(Item::String(values::decode(entry).context(INVALID)?.into()));
    } else if let Some(mut download) = Download::start(pages, entry, false)? {
        while let Some(piece) = download.next()? {
            push(Item::String(piece));
        }
    }
    Ok(value.map(|value| (value, expires_at)))
}

fn to_item(kind: CollectionType, encoding: Encoding, element: json::Element) -> Result<Item> {
    let bytes = |text: String| match encoding {
        Encoding::Utf8 => Ok(Bytes::from(text)),
        Encoding::Base64 => base64_decode(&text).map(Bytes::from).context(INVALID),
    };
    Ok(match kind {
        CollectionType::Stream => Item::Record(record_from_json(element, bytes)?),
        CollectionType::String => Item::String(bytes(element.value)?),
        CollectionType::List => Item::Element(Shape::List, Element::new(bytes(element.value)?)),
        CollectionType::Set => Item::Element(Shape::Set, Element::new(bytes(element.value)?)),
        CollectionType::Hash => {
            let field = bytes(element.field.context(INVALID)?)?;
            Item::Element(
                Shape::Hash,
                Element::field(field, bytes(element.value)?).expiring(element.expires_at),
            )
        }
        CollectionType::Zset => {
            let score = element.score.context(INVALID)?.parse()?;
            Item::Element(
                Shape::SortedSet,
                Element::scored(bytes(element.value)?, score),
            )
        }
    })
}
