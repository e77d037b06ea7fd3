//! The `import rdb` command, and the [`Importer`] that the other imports of Redis data share.
//!
//! Only the end of an RDB file has a checksum. A file is therefore read twice: once to check it, and
//! once to store its keys. The keys travel like those of NDJSON, in windows of puts and parts.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fs::File;
use std::io::{self, BufReader, IsTerminal, Seek};
use std::mem;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use base64_simd::STANDARD;
use bytes::Bytes;
use clap::Args;
use ringwood_api::error::Code;
use ringwood_api::json::TermId;
use ringwood_api::json::{CollectionBody, CollectionType, Element, Encoding, EntryReply};
use ringwood_cli_core::client::Client;
use ringwood_cli_core::outcome::{Outcome, UsageError};
use ringwood_cli_core::retry::{Retry, RetryArgs};
use ringwood_cli_core::text_input::gzip;
use ringwood_cli_core::ui::output::{self, Format, printable};
use ringwood_client::blocking::Wait;
use ringwood_redis::collection::Shape;
use ringwood_redis::collection::stream::record_to_json;
use ringwood_redis::rdb::{self, Event, Item, Key};
use ringwood_redis::remote::STRING_PIECE_LEN;
use ringwood_redis::resp::format_double;
use ringwood_redis::session::Database;
use serde_json::json;

use super::redis_connection::{Connection, Endpoint};
use crate::import_export::collections::Part;
use crate::import_export::import::{Put, Write, now_ms};
use crate::import_export::loss::{Loss, LossArgs};
use crate::import_export::summary::Summary;
use crate::import_export::window::{InFlight, Window};
use crate::transfer::Observed;

/// The [sizes](Item::size) of the items in one part, and in one window.
const PART_SIZE: usize = 512 << 10;
const WINDOW_SIZE: usize = 4 << 20;

/// Import a snapshot of Redis 6 to 8, or of Valkey 8 or 9.
///
/// Database 0 goes to the namespace `redis`, and database N to `redis-N`. Missing namespaces are
/// created, and existing keys are replaced.
#[derive(Args, Debug)]
pub struct ImportRdb {
    /// Input file, or `-` for stdin. It may be compressed with gzip.
    file: PathBuf,
    #[command(flatten)]
    options: DatabaseArgs,
}

/// The options of all imports of Redis data.
#[derive(Args, Debug)]
pub(super) struct DatabaseArgs {
    /// Import only this database, into the namespace of --namespace unless that is `default`.
    #[arg(long, value_name = "NUMBER")]
    pub(super) database: Option<u64>,
    /// Number of concurrent requests.
    #[arg(long, default_value_t = 32)]
    concurrency: usize,
    #[command(flatten)]
    loss: LossArgs,
    #[command(flatten)]
    pub(super) retry: RetryArgs,
}

/// Stores the keys in the events of an RDB file.
pub(super) struct Importer<'a> {
    args: &'a DatabaseArgs,
    retry: Arc<Retry>,
    format: Format,
    /// The sources of the libraries of functions that are not loaded yet.
    libraries: Vec<Bytes>,
    /// The client of the command line, which names no term.
    base: &'a Client,
    /// The terms of the databases that are standbys of this import.
    terms: BTreeMap<u64, TermId>,
    /// The client for the namespace of `database`.
    client: Client,
    /// The namespace that the user has chosen.
    chosen: Option<&'a str>,
    database: Option<u64>,
    value_len_max: usize,
    /// Keys that expire before this time are left out.
    now: u64,
    expired: u64,
    /// The elements of the current key that are not in the window yet, and their size.
    part: Option<(CollectionBody, usize)>,
    window: Window,
    window_size: usize,
    /// Whether [`Self::handle`] may return while a window is in flight.
    reads_ahead: bool,
    in_flight: InFlight,
    pub(super) summary: Summary,
}

impl ImportRdb {
    /// Checks the file, and then imports it.
    ///
    /// # Errors
    /// If the file is invalid, or the server stays unavailable or rejects the whole import.
    pub(crate) fn run(self, client: &Client, format: Format) -> Result<Outcome> {
        let mut importer = Importer::new(client, &self.options, format)?.reading_ahead();
        let about = || format!("nothing was imported from {}", self.file.display());
        let file = open(&self.file).with_context(about)?;
        let (meter, mut is_base) = (importer.summary.meter(), false);
        let observed = Observed(decompressed(&file)?, |piece: &[u8]| meter(piece.len()));
        let checked = rdb::read_file::<rdb::Error>(BufReader::new(observed), |event| {
            is_base |=
                matches!(event, Event::Property(name, value) if name == "aof-base" && value == "1");
            Ok(())
        });
        checked.with_context(about)?;
        if is_base {
            let warning = "this is the base of an append-only directory, and lacks all later \
                           changes; run `ringwood import aof DIRECTORY` to import them too";
            output::warn(format, warning);
        }
        let imported = rdb::read_file(BufReader::new(decompressed(&file)?), |event| {
            importer.handle(event)
        });
        importer.finish(imported)
    }
}

/// Reads `file` from its start, and decompresses it if it has the format of gzip.
pub(super) fn decompressed(mut file: &File) -> io::Result<Box<dyn io::Read + '_>> {
    file.rewind()?;
    gzip::decompressed(file)
}

/// Opens the input. A pipe is first copied to a temporary file.
fn open(path: &Path) -> Result<File> {
    ensure!(
        !path.is_dir(),
        "this is a directory; for append-only files, use `ringwood import aof`"
    );
    let spool = |input: &mut dyn io::Read| -> Result<File> {
        let mut copy = tempfile::tempfile().context("cannot create a temporary file")?;
        io::copy(input, &mut copy).context("cannot copy the input to a temporary file")?;
        Ok(copy)
    };
    Ok(if path == Path::new("-") {
        ensure!(
            !io::stdin().is_terminal(),
            "stdin is a terminal; name a file"
        );
        spool(&mut io::stdin())?
    } else if path.is_file() {
        File::open(path)?
    } else {
        spool(&mut File::open(path)?)?
    })
}

impl<'a> Importer<'a> {
    pub(super) fn new(client: &'a Client, args: &'a DatabaseArgs, format: Format) -> Result<Self> {
        let chosen = client.chosen_namespace();
        if chosen.is_some() && args.database.is_none() {
            let error =
                UsageError::new("Redis can have several databases, but a namespace holds one");
            return Err(error
                .with_help("add --database 0, or omit --namespace")
                .into());
        }
        Ok(Self {
            args,
            retry: Arc::new(Retry::new(&args.retry)),
            format,
            libraries: Vec::new(),
            base: client,
            terms: BTreeMap::new(),
            client: client.clone(),
            chosen,
            database: None,
            value_len_max: 0,
            now: now_ms(),
            expired: 0,
            part: None,
            window: Window::new(args.concurrency),
            window_size: 0,
            reads_ahead: false,
            in_flight: InFlight::default(),
            summary: Summary::start(format, "items").allowing(&args.loss),
        })
    }

    /// Sends each window while the next one fills. The caller must not write to the server in other ways.
    pub(super) fn reading_ahead(mut self) -> Self {
        self.reads_ahead = true;
        self
    }

    /// Stores the remaining data if all events were `handled`, and prints the totals.
    pub(super) fn finish(mut self, handled: Result<()>) -> Result<Outcome> {
        let earlier = self.in_flight.wait(&mut self.summary).map_err(Into::into);
        let imported = handled.and(earlier).and_then(|()| self.send());
        if imported.is_ok() {
            let client = self.client.clone();
            self.load_libraries(|| Endpoint::of_ringwood(&client, None)?.connect());
        }
        let outcome = self.summary.finish(self.format, self.retry.retries());
        if self.expired > 0 {
            output::diagnostic(format_args!("expired keys left out: {}", self.expired));
        }
        if let (Ok(()), Some(number), None) = (&imported, self.args.database, self.database) {
            output::diagnostic(format_args!(
                "the file has no live key in database {number}"
            ));
        }
        imported.context("the import is incomplete").and(outcome)
    }

    /// Loads the libraries of functions through a Redis listener, and reports those that fail as lost.
    pub(super) fn load_libraries(&mut self, connect: impl Fn() -> Result<Connection>) {
        for source in mem::take(&mut self.libraries) {
            let loaded = connect().and_then(|mut listener| {
                if let Some(name) = self.chosen.filter(|_| self.database.is_some()) {
                    listener.call(&["select", name])?;
                }
                listener.call(&[&b"function"[..], b"load", b"replace", &source])
            });
            if let Err(error) = loaded {
                let first_line = source
                    .split(|&byte| byte == b'\n')
                    .next()
                    .unwrap_or_default();
                self.summary.lose(
                    Loss::Functions,
                    printable(first_line),
                    format!("FUNCTION LOAD failed: {error:#}"),
                );
            }
        }
    }

    /// Returns whether `key` is in a selected database, and has not expired.
    pub(super) fn wants(&self, key: &Key) -> bool {
        self.args.database.is_none_or(|only| only == key.database)
            && key.expires_at.is_none_or(|time| time > self.now)
    }

    /// Handles the remaining `items` of `key`, and its end.
    pub(super) fn handle_key(&mut self, key: &Key, items: Vec<Item>) -> Result<()> {
        for item in items {
            self.handle(Event::Item(key, item))?;
        }
        self.handle(Event::End(key))
    }

    pub(super) fn handle(&mut self, event: Event<'_>) -> Result<()> {
        let (only, now) = (self.args.database, self.now);
        let has_expired = |key: &Key| key.expires_at.is_some_and(|time| time <= now);
        match event {
            Event::Item(key, _) | Event::End(key)
                if only.is_some_and(|only| only != key.database) => {}
            Event::Item(key, _) if has_expired(key) || key.name.is_empty() => {}
            Event::End(key) if key.name.is_empty() => {
                let name = format!("the empty key in database {}", key.database);
                self.summary
                    .skip(name, "a key needs at least one byte".to_owned());
            }
            Event::Item(_, Item::Element(Shape::Hash, field)) if field.has_expired(now) => {}
            Event::Item(key, item) => {
                self.select(key.database)?;
                self.add(key, item)?;
            }
            Event::End(key) => {
                self.expired += u64::from(has_expired(key));
                self.end_part(key, false)?;
                (self.part, self.now) = (None, now_ms());
            }
            Event::Functions(source) => self.libraries.push(source),
            Event::Property(..) => {}
            Event::ModuleData(name) => self.summary.skip(
                name,
                "is the data of a module, which Ringwood cannot store".to_owned(),
            ),
        }
        Ok(())
    }

    /// Names `term` in all further writes of `database`. The writes that a failure has left unsent are
    /// dropped, because they belong to an earlier term.
    pub(super) fn use_term(&mut self, database: u64, term: &TermId) {
        self.terms.insert(database, term.clone());
        self.database = None;
        self.part = None;
        self.window = Window::new(self.args.concurrency);
        self.window_size = 0;
    }

    /// Creates the namespace of `database` unless it exists, and returns a client for it.
    pub(super) fn create(&self, database: u64) -> Result<Client> {
        let numbered = Database::parse(database.to_string().as_bytes())?;
        let name = self.chosen.unwrap_or(numbered.namespace());
        let client = self.base.in_namespace(name)?;
        let policy = json!({ "mode": "strong", "created_by": "redis", "routing": "braces" });
        let body = json!({ "name": name, "policy": policy });
        let is_strong = self.retry.run(|| match client.is_strong() {
            Err(error) if error.is(Code::NamespaceNotFound) => {
                client.admin().create_namespace(&body).wait().map(|_| true)
            }
            found => found,
        })?;
        ensure!(
            is_strong,
            "namespace {name} is eventual, but Redis data needs a strong one"
        );
        Ok(client)
    }

    /// Directs the following keys to the namespace of `database`, which is created if necessary.
    pub(super) fn select(&mut self, database: u64) -> Result<()> {
        if self.database == Some(database) {
            return Ok(());
        }
        self.send()?;
        let client = self.create(database)?;
        self.value_len_max = self.retry.run(|| client.limits())?.value_len;
        self.client = match self.terms.get(&database) {
            Some(term) => client.with_term(term)?,
            None => client,
        };
        self.database = Some(database);
        Ok(())
    }

    fn add(&mut self, key: &Key, item: Item) -> Result<()> {
        let (size, text) = (item.size(), |bytes: &[u8]| STANDARD.encode_to_string(bytes));
        let plain = |value: &[u8]| Element {
            value: text(value),
            ..Element::default()
        };
        match item {
            Item::Unsupported(value) => {
                let name = format!("{} in database {}", printable(&key.name), key.database);
                self.summary
                    .skip(name, format!("is {value}, which Ringwood cannot store"));
                Ok(())
            }
            Item::String(value) if value.len() > self.value_len_max => {
                (value.chunks(STRING_PIECE_LEN)).try_for_each(|piece| {
                    self.add_element(key, CollectionType::String, plain(piece), piece.len())
                })
            }
            Item::String(value) => {
                let entry = EntryReply {
                    value: Some(text(&value)),
                    expires_at: key.expires_at,
                    ..EntryReply::of_key(&key.name)
                };
                // A key without an expiry time stays, whatever the namespace's default TTL is.
                let put = Put::new(entry, Some("never".into())).map_err(anyhow::Error::msg)?;
                self.queue(Write::Put(put), key.name.len() + size)
            }
            Item::Element(shape, one) => {
                let (kind, element) = match shape {
                    Shape::Hash => (
                        CollectionType::Hash,
                        Element {
                            field: Some(text(&one.member)),
                            expires_at: one.expires_at(),
                            ..plain(&one.value)
                        },
                    ),
                    Shape::SortedSet => (
                        CollectionType::Zset,
                        Element {
                            score: Some(format_double(one.score)),
                            ..plain(&one.member)
                        },
                    ),
                    Shape::Set => (CollectionType::Set, plain(&one.member)),
                    _ => (CollectionType::List, plain(&one.member)),
                };
                self.add_element(key, kind, element, size)
            }
            Item::Record(record) => {
                let Ok(element) =
                    record_to_json(&record, |bytes: &Bytes| Ok::<_, Infallible>(text(bytes)));
                self.add_element(key, CollectionType::Stream, element, size)
            }
        }
    }

    fn add_element(
        &mut self,
        key: &Key,
        kind: CollectionType,
        element: Element,
        size: usize,
    ) -> Result<()> {
        if self
            .part
            .as_ref()
            .is_some_and(|&(_, size)| size >= PART_SIZE)
        {
            self.end_part(key, true)?;
        }
        let first = CollectionBody {
            kind,
            offset: 0,
            elements: Vec::new(),
            encoding: Encoding::Base64,
            expires_at: key.expires_at,
            more: false,
        };
        let (body, part_size) = self.part.get_or_insert((first, 0));
        body.elements.push(element);
        *part_size += size;
        Ok(())
    }

    /// Moves the collected elements to the window. `more` states whether the key has further ones.
    fn end_part(&mut self, key: &Key, more: bool) -> Result<()> {
        let Some((body, size)) = self.part.take_if(|(body, _)| !body.elements.is_empty()) else {
            return Ok(());
        };
        let next = CollectionBody {
            offset: body.offset + body.elements.len() as u64,
            elements: Vec::new(),
            ..body
        };
        self.part = Some((next, 0));
        self.queue(
            Write::Part(Part::new(
                key.name.to_vec(),
                CollectionBody { more, ..body },
            )),
            key.name.len() + size,
        )
    }

    fn queue(&mut self, write: Write, size: usize) -> Result<()> {
        write.add_to(&mut self.window);
        self.window_size += size;
        match self.window_size >= WINDOW_SIZE {
            true if self.reads_ahead => self.start_sending(),
            true => self.send(),
            false => Ok(()),
        }
    }

    /// Sends the window, and waits until all writes so far are acknowledged.
    pub(super) fn send(&mut self) -> Result<()> {
        self.start_sending()?;
        Ok(self.in_flight.wait(&mut self.summary)?)
    }

    fn start_sending(&mut self) -> Result<()> {
        // ORDER: the parts of a collection may span two windows.
        self.in_flight.wait(&mut self.summary)?;
        self.window_size = 0;
        let window = mem::replace(&mut self.window, Window::new(self.args.concurrency));
        self.in_flight = window.send(&self.client, &self.retry);
        Ok(())
    }
}
