//! [`Replay`]: rebuilds the data of a server from its append-only files, in memory.
//!
//! The commands cannot simply be sent to a cluster. A key whose first expiry time has passed since would
//! vanish before the command that prolongs it. The replay stops the clock instead, as a loading server
//! does. It also finds any damage before the first key is stored.
//!
//! ```text
//! manifest  lines of "file NAME seq NUMBER type b|h|i": the base, an obsolete file, or an increment
//! file      an optional RDB snapshot | commands, and comments that start with "#"
//! ```

use std::collections::BTreeMap;
use std::io::BufRead;
use std::mem;
use std::ops::ControlFlow;

use bytes::Bytes;
use ringwood_env::UnixMillis;
use ringwood_strong::model::{KeyRange, Kind};
use ringwood_strong::program::{Halt, Head, MemoryStore, Store};

use super::emulate::Emulated;
use super::{Change, Error, Reader};
use crate::collection::Shape;
use crate::command::{Command, Id, quoted};
use crate::interpreter;
use crate::rdb::{self, Event, Item, Key};
use crate::remote::{Part, PartRange};
use crate::resp::{Reply, inline};
use crate::script::{Libraries, Limits};

/// The limit of Redis on a string.
const STRING_LEN_MAX: usize = 512 << 20;
const LIBRARY_LIMITS: Limits = Limits {
    time_ms: 60_000,
    memory: 64 << 20,
};

/// Returns the names of the files in a manifest, in the order in which they apply.
///
/// # Errors
/// If a line is malformed, or no file is listed.
pub fn parse_manifest(text: &[u8]) -> Result<Vec<Bytes>, Error> {
    let (mut base, mut increments) = (None, Vec::new());
    for (number, line) in (1..).zip(text.split(|&byte| byte == b'\n').map(<[u8]>::trim_ascii)) {
        if line.is_empty() || line.starts_with(b"#") {
            continue;
        }
        let words = inline::split(line).unwrap_or_default();
        let value = |name: &str| {
            words
                .as_chunks()
                .0
                .iter()
                .find_map(|[key, value]| (key == name).then_some(value))
        };
        match (
            value("file").filter(|name| !name.contains(&b'/')),
            value("type").map(|kind| &kind[..]),
        ) {
            (Some(name), Some(b"b")) if base.is_none() => base = Some(name.clone()),
            (Some(name), Some(b"i")) if !increments.contains(name) => increments.push(name.clone()),
            (Some(_), Some(b"h")) => {}
            _ => {
                return Err(Error::Unusable(format!(
                    "line {number} of the manifest is invalid"
                )));
            }
        }
    }
    let files = Vec::from_iter(base.into_iter().chain(increments));
    match files.is_empty() {
        true => Err(Error::Unusable("the manifest lists no file".to_owned())),
        false => Ok(files),
    }
}

/// The data after some of the files.
#[derive(Debug)]
pub struct Replay {
    now: UnixMillis,
    databases: BTreeMap<u64, Database>,
    libraries: Libraries,
    modules: Vec<String>,
}

#[derive(Debug)]
struct Database {
    store: MemoryStore,
    /// The keys whose values are not known, each with a description.
    unsupported: BTreeMap<Bytes, String>,
}

impl Replay {
    /// Starts without data. A TTL that is not logged as a time counts from `now`.
    #[must_use]
    pub fn new(now: UnixMillis) -> Self {
        Self {
            now,
            databases: BTreeMap::new(),
            libraries: Libraries::default(),
            modules: Vec::new(),
        }
    }

    /// Applies the next file.
    ///
    /// # Errors
    /// If the file is damaged, or has a command whose keys are not known.
    pub fn apply(&mut self, input: impl BufRead) -> Result<(), Error> {
        let (mut from, mut selected, mut is_in_transaction) =
            (Reader { input, offset: 0 }, 0, false);
        if let [b'R' | b'V', ..] = from.input.fill_buf()? {
            from.offset = self.load(&mut from.input)?;
        }
        while let Some(&first) = from.input.fill_buf()?.first() {
            if first == b'#' {
                from.line()?;
                continue;
            }
            let args = from.command()?;
            if let Some(command) = Emulated::of(&args) {
                self.database(selected).emulate(&command)?;
                continue;
            }
            match Change::of(args) {
                Change::Select(number) => selected = number,
                Change::Transaction(starts) => is_in_transaction = starts,
                change => self.change(selected, change)?,
            }
        }
        match is_in_transaction {
            true => Err(Error::Truncated(from.offset)),
            false => Ok(()),
        }
    }

    /// Passes the data to `sink` as the events of an RDB file.
    ///
    /// # Errors
    /// If `sink` fails.
    pub fn finish<E: From<Error>>(
        self,
        mut sink: impl FnMut(Event<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        self.libraries
            .sources()
            .cloned()
            .map(Event::Functions)
            .try_for_each(&mut sink)?;
        self.modules
            .into_iter()
            .map(Event::ModuleData)
            .try_for_each(&mut sink)?;
        for (database, mut data) in self.databases {
            for name in data.names()? {
                let (items, expires_at) = data.get(&name)?;
                let key = Key {
                    database,
                    name,
                    expires_at,
                };
                items
                    .into_iter()
                    .try_for_each(|item| sink(Event::Item(&key, item)))?;
                sink(Event::End(&key))?;
            }
        }
        Ok(())
    }

    fn load(&mut self, input: &mut impl BufRead) -> Result<u64, Error> {
        let mut items = Vec::new();
        rdb::read_preamble(input, |event| {
            match event {
                Event::Item(_, item) => items.push(item),
                Event::End(key) => self.database(key.database).put(
                    &key.name,
                    mem::take(&mut items),
                    key.expires_at,
                )?,
                Event::Functions(source) => self.change(
                    0,
                    Change::of(vec!["function".into(), "load".into(), source]),
                )?,
                Event::ModuleData(name) => self.modules.push(name),
                Event::Property(..) => {}
            }
            Ok(())
        })
    }

    fn change(&mut self, selected: u64, change: Change) -> Result<(), Error> {
        match change {
            Change::None | Change::Select(_) | Change::Transaction(_) => {}
            Change::Commands(commands) => commands
                .iter()
                .try_for_each(|one| self.database(selected).run(one))?,
            Change::FlushAll => self.databases.clear(),
            Change::Swap(one, other) => {
                let swapped = [(one, other), (other, one)]
                    .map(|(from, to)| Some((to, self.databases.remove(&from)?)));
                self.databases.extend(swapped.into_iter().flatten());
            }
            Change::Transfer {
                key,
                database,
                new_key,
                moves,
            } => {
                let (items, expires_at) = self.database(selected).get(&key)?;
                if moves {
                    self.database(selected).put(&key, Vec::new(), None)?;
                }
                self.database(database).put(&new_key, items, expires_at)?;
            }
            Change::Functions(command) if command.spec().id == Id::FunctionFlush => {
                self.libraries = Libraries::default();
            }
            Change::Functions(command) => {
                let applied = mem::take(&mut self.libraries).apply(&command, LIBRARY_LIMITS);
                self.libraries = applied
                    .map_err(|error| {
                        Error::Unusable(format!("a library of functions is invalid: {error}"))
                    })?
                    .1;
            }
            Change::Unknown(args) => {
                let name = quoted(&args[0], 64).to_uppercase();
                // The commands of modules, arrays and streams name their key first.
                let is_keyed = name.contains('.')
                    || ["AR", "V", "X"].iter().any(|start| name.starts_with(start));
                let why = format!(
                    "cannot replay {name:?}; load the files into their server, and import its RDB file"
                );
                if !is_keyed || args.len() < 2 {
                    return Err(Error::Unusable(why));
                }
                let has_triples = matches!(&*name, "JSON.MSET" | "TS.MADD");
                for key in args[1..]
                    .iter()
                    .step_by(if has_triples { 3 } else { args.len() })
                {
                    self.database(selected).give_up(key, &name)?;
                }
            }
        }
        Ok(())
    }

    fn database(&mut self, number: u64) -> &mut Database {
        self.databases.entry(number).or_insert_with(|| {
            let mut store = MemoryStore::new(0);
            (store.uncertainty_ms, store.value_len_max, store.can_undo) =
                (self.now, STRING_LEN_MAX, false);
            Database {
                store,
                unsupported: BTreeMap::new(),
            }
        })
    }
}

impl Database {
    fn run(&mut self, command: &Command) -> Result<(), Error> {
        match command.spec().id {
            Id::FlushDb => self.unsupported.clear(),
            Id::Del | Id::Unlink | Id::Set | Id::MSet => command
                .keys()
                .for_each(|key| _ = self.unsupported.remove(key)),
            _ => {}
        }
        let is_known = !command.keys().any(|key| self.unsupported.contains_key(key));
        if is_known
            && interpreter::execute(&mut self.store, command)
                .is_ok_and(|reply| !matches!(reply, Reply::Error(_)))
        {
            return Ok(());
        }
        written_keys(command)
            .try_for_each(|key| self.give_up(key, &command.spec().name.to_uppercase()))
    }

    fn emulate(&mut self, command: &Emulated<'_>) -> Result<(), Error> {
        let mut keys = command.inputs.iter().chain([command.key]);
        if !keys.any(|key| self.unsupported.contains_key(key)) && command.run(&mut self.store) {
            return Ok(());
        }
        self.give_up(command.key, &quoted(command.name, 64).to_uppercase())
    }

    /// Records that the value of `key` is not known after `command`.
    fn give_up(&mut self, key: &Bytes, command: &str) -> Result<(), Error> {
        self.unsupported
            .entry(key.clone())
            .or_insert_with(|| format!("a result of {}", command.escape_debug()));
        Ok(self.store.delete(key).map(drop)?)
    }

    fn names(&mut self) -> Result<Vec<Bytes>, Error> {
        let mut names = Vec::from_iter(self.unsupported.keys().cloned());
        self.store.keys(&KeyRange::ALL, &mut |key, _| {
            names.push(Bytes::copy_from_slice(key));
            ControlFlow::Continue(())
        })?;
        Ok(names)
    }

    /// Returns the items and the expiry time of `key`. A missing key has no items.
    fn get(&mut self, key: &Bytes) -> Result<(Vec<Item>, Option<UnixMillis>), Error> {
        let all = PartRange {
            offset: 0,
            limit: u64::MAX,
            len_max: u64::MAX,
        };
        Ok(
            match (Part::read(&mut self.store, key, all)?, self.store.get(key)?) {
                (Some((_, part)), _) => (
                    part.elements
                        .into_iter()
                        .filter_map(|one| Item::of_part(part.kind, one))
                        .collect(),
                    part.expires_at,
                ),
                (None, Some(head)) => (vec![Item::String(head.value)], head.expires_at),
                (None, None) => (
                    Vec::from_iter(self.unsupported.get(key).cloned().map(Item::Unsupported)),
                    None,
                ),
            },
        )
    }

    /// Reverses [`get`](Self::get).
    fn put(
        &mut self,
        key: &Bytes,
        items: Vec<Item>,
        expires_at: Option<UnixMillis>,
    ) -> Result<(), Error> {
        self.unsupported.remove(key);
        self.store.delete(key)?;
        let (mut kind, mut elements, mut stored) = (Kind::PLAIN, Vec::new(), Ok(()));
        for item in items {
            match item {
                Item::String(value) => {
                    stored = self.store.put(
                        key,
                        Head {
                            kind,
                            value,
                            expires_at,
                        },
                    )
                }
                Item::Element(shape, one) => {
                    kind = shape.kind();
                    elements.push(one);
                }
                Item::Record(record) => {
                    kind = Shape::Stream.kind();
                    elements.push(record.to_element());
                }
                Item::Unsupported(value) => _ = self.unsupported.insert(key.clone(), value),
            }
        }
        if !elements.is_empty() {
            stored = Part {
                kind,
                offset: 0,
                elements,
                expires_at,
            }
            .write(&mut self.store, key)
            .map(drop);
        }
        if let Err(halt) = stored {
            self.store.delete(key)?;
            self.unsupported.insert(
                key.clone(),
                format!("beyond a limit ({})", Error::from(halt)),
            );
        }
        Ok(())
    }
}

/// Returns the keys of `command` without those that it only reads.
fn written_keys(command: &Command) -> impl Iterator<Item = &Bytes> {
    let (skipped, count) = match command.spec().id {
        Id::BitOp
        | Id::GeoSearchStore
        | Id::PfMerge
        | Id::SDiffStore
        | Id::SInterStore
        | Id::SUnionStore
        | Id::ZDiffStore
        | Id::ZInterStore
        | Id::ZRangeStore
        | Id::ZUnionStore => (0, 1),
        Id::Copy | Id::GeoRadius | Id::GeoRadiusByMember | Id::Sort => (1, 1),
        _ => (0, usize::MAX),
    };
    command.keys().skip(skipped).take(count)
}

impl From<Halt> for Error {
    fn from(halt: Halt) -> Self {
        Self::Unusable(match halt {
            Halt::Failed(error) => error.to_string(),
            Halt::WouldBlock => "the replay was interrupted".to_owned(),
        })
    }
}
