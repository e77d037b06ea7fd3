//! The `export rdb` command. RDB puts the length of a value first, so each value is built in memory.

mod functions;

use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::thread;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use clap::{Args, ValueEnum};
use ringwood_api::json::{self, CollectionType, Encoding, EntryReply};
use ringwood_cli_core::client::{Client, Range};
use ringwood_cli_core::outcome::Outcome;
use ringwood_cli_core::retry::{Retry, RetryArgs};
use ringwood_cli_core::ui::output::{self, Format};
use ringwood_client::blocking::Wait;
use ringwood_redis::collection::stream::record_from_json;
use ringwood_redis::collection::{Element, Shape};
use ringwood_redis::rdb::{Dialect, Encoder, FileWriter, Item, Key};
use ringwood_redis::session::Database;

use crate::import_export::collections::Parts;
use crate::import_export::export::{PAGE, drop_content_type, name_of, newest, policy};
use crate::import_export::large::{self, Download};
use crate::import_export::loss::{Loss, LossArgs};
use crate::import_export::output::Output;
use crate::import_export::pages::{Pages, SnapshotArgs};
use crate::import_export::summary::Summary;
use crate::import_export::{leases, values};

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
/// It also has the libraries of functions that the token can call.
#[derive(Args, Debug)]
pub struct ExportRdb {
    /// Output file, or `-` for stdout. It is compressed if its name ends in `.gz`.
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
    loss: LossArgs,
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

/// An RDB file that is being written.
struct Dump<'a> {
    path: &'a Path,
    writer: FileWriter<&'a mut Output>,
    dialect: Dialect,
    /// The number of the database that receives the keys.
    database: u64,
    /// Whether all servers can read the values so far.
    is_portable: bool,
    summary: Summary,
}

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
        let mut out = if is_stdout {
            ensure!(
                !io::stdout().is_terminal(),
                "RDB is binary, and stdout is a terminal; name a file"
            );
            Output::stdout()
        } else {
            Output::open(&self.file, None)?
        };
        let (dialect, readers) = match self.server {
            Server::Valkey => (Dialect::Valkey, "Valkey 9.1"),
            Server::Redis => (Dialect::Redis, "Redis 8.8"),
            Server::Redis7 => (Dialect::Redis7, "Redis 7.4"),
        };
        let mut dump = Dump {
            path: &self.file,
            writer: match self.field_ttls {
                true => FileWriter::with_expiring_fields(&mut out, dialect)?,
                false => FileWriter::new(&mut out)?,
            },
            dialect,
            database: 0,
            is_portable: true,
            summary: Summary::start(format, "items").allowing(&self.loss),
        };
        self.fill(&mut dump, client, &retry, &databases)?;
        if !dump.is_portable {
            let warning = format!("some values are encoded for {readers}; see --for");
            output::warn(format, &warning);
        }
        let summary = dump.summary;
        out.finish()?;
        summary.finish(
            if is_stdout { Format::Table } else { format },
            retry.retries(),
        )
    }

    /// Writes the functions, the `databases` and the checksum.
    fn fill(
        &self,
        dump: &mut Dump<'_>,
        client: &Client,
        retry: &Retry,
        databases: &[(u64, String)],
    ) -> Result<()> {
        let about = || format!("cannot write {}", self.file.display());
        let names = Vec::from_iter(databases.iter().map(|(_, name)| name.as_str()));
        for source in functions::read(client, retry, &names, &mut dump.summary)? {
            dump.writer.write_functions(&source).with_context(about)?;
        }
        let mut time = None;
        for (database, name) in databases {
            let client = retry.run(|| client.in_namespace(name)?.reading_quorums())?;
            let namespace = retry.run(|| client.admin().namespace(name).wait())?;
            policy::drop_limits(name, &namespace.policy, &mut dump.summary);
            let range = Range {
                snapshot: self.snapshot.applies(&client, retry, false)?,
                at: self.snapshot.time(&client, retry, &mut time)?,
                page: PAGE,
                ..Range::default()
            };
            let pages = Pages::new(&client, retry, range, None);
            dump.database = *database;
            match &*namespace.policy.conflicts {
                "or-set" | "g-set" => dump.write_sets(pages)?,
                _ => dump.write_keys(pages)?,
            }
        }
        dump.writer.finish().with_context(about)
    }
}

impl Dump<'_> {
    fn write_keys(&mut self, mut pages: Pages<'_>) -> Result<()> {
        while let Some(entries) = leases::next_page(&mut pages, &mut self.summary)? {
            let entries = Vec::from_iter(entries.into_iter().filter_map(|one| self.fit(one)));
            read_page(&pages, &entries, self.dialect, |entry, value| {
                let name = entry.key_bytes().context(INVALID)?;
                value.map_or(Ok(()), |value| self.write(name.into(), value))
            })?;
        }
        Ok(())
    }

    /// Returns the value of `entry` that RDB can hold, and records the loss of the rest.
    fn fit(&mut self, entry: EntryReply) -> Option<EntryReply> {
        let entry = newest(entry, &mut self.summary);
        if let Some(size) = entry.size.filter(|&size| size > STRING_LEN_MAX) {
            let why = large::unsupported(size);
            self.summary.lose(Loss::LargeValues, name_of(&entry), why);
            return None;
        }
        drop_content_type(&entry, None, &mut self.summary);
        Some(entry)
    }

    /// Writes an eventual namespace of sets. Its scan has one key for each element, which consists of the
    /// set's key, a zero byte and the element.
    fn write_sets(&mut self, mut pages: Pages<'_>) -> Result<()> {
        let mut open: Option<(Bytes, Encoder)> = None;
        while let Some(entries) = pages.next(&mut self.summary)? {
            for entry in entries {
                let key = Bytes::from(entry.key_bytes().context(INVALID)?);
                let zero = key.iter().position(|&byte| byte == 0).context(INVALID)?;
                if let Some((name, set)) = open.take_if(|(name, _)| *name != key[..zero]) {
                    self.write(name, (set, None))?;
                }
                if entry.expires_at.is_some() {
                    let why = "an element of a Redis set does not expire";
                    self.summary.lose(Loss::Ttls, name_of(&entry), why.into());
                }
                let begin = || (key.slice(..zero), Encoder::new(self.dialect));
                let (_, set) = open.get_or_insert_with(begin);
                set.push(Item::Element(
                    Shape::Set,
                    Element::new(key.slice(zero + 1..)),
                ));
            }
        }
        open.map_or(Ok(()), |(name, set)| self.write(name, (set, None)))
    }

    fn write(&mut self, name: Bytes, (mut value, expires_at): Value) -> Result<()> {
        ensure!(self.writer.accepts(&value), NeedsFieldTtls);
        self.is_portable &= value.is_portable();
        let key = Key {
            database: self.database,
            name,
            expires_at,
        };
        let written = self.writer.write(&key, value);
        let len = written.with_context(|| format!("cannot write {}", self.path.display()))?;
        self.summary.add(len as u64);
        Ok(())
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

/// Returns `None` if the key has been deleted since the scan.
fn read_value(pages: &Pages<'_>, entry: &EntryReply, dialect: Dialect) -> Result<Option<Value>> {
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
            expires_at = leases::expiry(entry, part.expires_at());
            for element in part.body.elements {
                push(to_item(part.body.kind, part.body.encoding, element)?);
            }
        }
    } else if entry.size.is_none() {
        push(Item::String(values::decode(entry).context(INVALID)?.into()));
    } else if let Some(mut download) = Download::start(pages, entry, false)? {
        expires_at = download.describe(entry.clone()).expires_at;
        while let Some(piece) = download.next()? {
            push(Item::String(piece));
        }
    }
    Ok(value.map(|value| (value, expires_at)))
}

fn to_item(kind: CollectionType, encoding: Encoding, element: json::Element) -> Result<Item> {
    let bytes = |text| values::decode_text(text, encoding).context(INVALID);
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
