//! [`Replica`]: loads the snapshot of the source, and applies the commands that follow it.
//!
//! A command may have another effect here than on the source: Ringwood may lack it, or its key may have
//! expired while the command was on its way. Its keys then become [`Suspects`], which are compared.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::BufReader;
use std::mem;
use std::time::Instant;

use anyhow::{Context, Result, anyhow, ensure};
use bytes::Bytes;
use ringwood_cli_core::ui::output;
use ringwood_redis::command::{Command, Id};
use ringwood_redis::migration::{Change, Response};
use ringwood_redis::rdb::{self, Event};

use super::Job;
use super::bulk::Bulk;
use super::link::Link;
use super::target::{Position, Target};
use crate::import_export::rdb_import::decompressed;
use crate::import_export::redis_connection::{Broken, Connection, Endpoint, words};

/// A batch ends after this many bytes of the stream, once no transaction is open.
const BATCH_LEN: u64 = 64 << 10;
/// It ends after this many in any case. The keys of a larger command are copied instead.
const BATCH_LEN_MAX: u64 = 1 << 20;
/// With more suspects in a database, all keys are compared.
const SUSPECTS_MAX: usize = 1 << 20;

/// The commands for each database, with the offsets after them.
type Batch = BTreeMap<u64, Vec<(u64, Command)>>;

/// The keys that may differ between both sides.
#[derive(Default)]
pub(super) struct Suspects {
    pub(super) keys: BTreeMap<u64, BTreeSet<Bytes>>,
    /// Whether a comparison of all keys must start.
    pub(super) are_all: bool,
}

/// The connections of an import, from one `PSYNC` until a failure.
pub(super) struct Replica<'j, 'a> {
    pub(super) job: &'j mut Job<'a>,
    /// An ordinary connection to the source.
    source: Connection,
    pub(super) target: Target,
    pub(super) suspects: Suspects,
    /// Set by every change that is not possibly an expiry.
    pub(super) has_seen_write: bool,
    link: Link,
    /// The position after the latest batch.
    position: Position,
}

impl<'j, 'a> Replica<'j, 'a> {
    /// Connects to both sides, and loads a snapshot unless the stream can resume.
    pub(super) fn start(job: &'j mut Job<'a>) -> Result<Self> {
        let info = job.source.connect()?.call(&["info"])?;
        ensure!(
            info.field("cluster_enabled") != Some("1"),
            "the source is a node of a cluster; import the RDB file of each primary instead"
        );
        let mut target = Target::open(job)?;
        for database in databases_in(&info, job).into_iter().chain([target.home]) {
            target.check_free(database)?;
        }
        let stored = target
            .position(target.home)?
            .filter(|_| target.owned.contains(&target.home));
        let resumed = stored
            .as_ref()
            .and_then(|one| Some((one.history.as_deref()?, one.offset)));
        (job.has_connected, job.progress.equal) = (true, false);
        let (link, snapshot) = Link::open(&job.source, resumed)?;
        if resumed.is_some() && snapshot.is_some() {
            output::warn(
                job.format,
                "copying everything again, because the source has lost the missed commands",
            );
        }
        let position = Position {
            source: job.source.address(),
            history: None,
            offset: link.offset(),
            selected: stored.map_or(0, |one| one.selected),
        };
        let mut replica = Self {
            source: job.source.connect()?,
            job,
            target,
            suspects: Suspects {
                are_all: true,
                ..Suspects::default()
            },
            has_seen_write: false,
            link,
            position,
        };
        if let Some(file) = snapshot {
            replica.load(&file)?;
        }
        replica.position.history = Some(replica.link.history.clone());
        replica.apply(replica.target.home, &[])?;
        Ok(replica)
    }

    /// Returns the ordinary connection to the source, with `database` selected. A source with a `timeout`
    /// closes that connection while it is idle.
    pub(super) fn source(&mut self, database: u64) -> Result<&mut Connection> {
        let select = ["select", &database.to_string()];
        if self.source.call(&select).is_err() {
            self.source = self.job.source.connect()?;
            self.source.call(&select)?;
        }
        Ok(&mut self.source)
    }

    /// Repeats `work` on a new connection after each temporary error of Ringwood. A restart of the
    /// import would lose the waiting commands, which the source's backlog may no longer have.
    pub(super) fn retrying<T>(
        &mut self,
        mut work: impl FnMut(&mut Self) -> Result<T>,
    ) -> Result<T> {
        let (began, mut result) = (Instant::now(), work(self));
        while let Err(error) = result {
            self.job.pause_after(error, began)?;
            // Once both sides are equal, a signal asks for the switch.
            if !self.job.progress.equal {
                self.job.check_interrupts()?;
            }
            result = Target::open(self.job).and_then(|target| {
                self.target = target;
                work(self)
            });
        }
        result
    }

    /// Returns the databases that either side has.
    pub(super) fn databases(&mut self) -> Result<BTreeSet<u64>> {
        let info = self.source(0)?.call(&["info", "keyspace"])?;
        Ok(&databases_in(&info, self.job) | &self.target.owned)
    }

    /// Returns whether few commands are waiting.
    pub(super) fn is_close(&self) -> bool {
        self.link.lag() < BATCH_LEN_MAX
    }

    /// Waits briefly for a command.
    pub(super) fn wait(&self) {
        self.link.wait();
    }

    /// Applies all commands that the source has run so far.
    pub(super) fn catch_up(&mut self) -> Result<()> {
        let info = self.source(0)?.call(&["info", "replication"])?;
        self.advance_to(&info)
    }

    /// Applies exactly the commands that preceded the source's latest reply to `INFO replication`.
    pub(super) fn advance_to(&mut self, info: &Response) -> Result<()> {
        ensure!(
            info.field("master_replid") == Some(&self.link.history),
            Broken("the source has a new history".to_owned())
        );
        let offset = info
            .field("master_repl_offset")
            .context("the source reports no offset")?
            .parse()?;
        while self.link.offset() < offset {
            self.link.wait();
            self.apply_batch(offset)?;
        }
        Ok(())
    }

    /// Applies some of the commands that have arrived, but none after the offset `end`.
    pub(super) fn apply_batch(&mut self, end: u64) -> Result<()> {
        let (mut batch, start, mut is_open) = (Batch::new(), self.link.offset(), false);
        while self.link.offset() < end.min(start + if is_open { BATCH_LEN_MAX } else { BATCH_LEN })
            && (is_open || self.link.is_ready())
        {
            let before = self.link.offset();
            match Change::of(self.link.command()?) {
                Change::Transaction(starts) => is_open = starts,
                Change::Commands(commands) if self.link.offset() - before > BATCH_LEN_MAX => {
                    self.has_seen_write = true;
                    self.suspect(
                        self.position.selected,
                        commands.iter().flat_map(Command::keys),
                    );
                }
                change => self.collect(change, &mut batch)?,
            }
        }
        if self.link.offset() > start {
            batch.keys().try_for_each(|&database| self.own(database))?;
            self.position.offset = self.link.offset();
            let last = batch.remove(&self.target.home).unwrap_or_default();
            for (database, commands) in batch.into_iter().chain([(self.target.home, last)]) {
                self.apply(database, &commands)?;
            }
            self.link.acknowledge();
        }
        self.job.progress.lag_bytes = self.link.lag();
        Ok(())
    }

    /// Takes over `database` unless the import owns it already.
    pub(super) fn own(&mut self, database: u64) -> Result<()> {
        self.retrying(|replica| match replica.target.owned.contains(&database) {
            true => Ok(()),
            false => replica.target.reset(database, &replica.position),
        })
    }

    fn load(&mut self, snapshot: &File) -> Result<()> {
        let mut databases = &self.target.owned | &BTreeSet::from([self.target.home]);
        let checked = rdb::read_file::<rdb::Error>(decompressed(snapshot)?, |event| {
            match event {
                Event::End(key) if is_wanted(self.job, key.database) => {
                    _ = databases.insert(key.database)
                }
                // A source that is itself a replica does not repeat its latest `SELECT`.
                Event::Property(name, value) if name == "repl-stream-db" => {
                    self.position.selected = String::from_utf8_lossy(&value).parse().unwrap_or(0)
                }
                _ => {}
            }
            Ok(())
        });
        checked.context("nothing was imported from the source's snapshot")?;
        // ORDER: the home database has the lowest number, so it loses its old position first.
        databases
            .into_iter()
            .try_for_each(|database| self.target.reset(database, &self.position))?;
        let mut bulk = Bulk::default();
        rdb::read_file(BufReader::new(decompressed(snapshot)?), |event| {
            self.job.check_interrupts()?;
            if bulk.is_due(&event) {
                self.store(&mut bulk)?;
            }
            bulk.handle(event, &mut self.job.importer)
        })?;
        self.store(&mut bulk)?;
        let job = &mut *self.job;
        job.importer.send()?;
        job.importer.load_libraries(|| {
            Endpoint::of_ringwood(job.client, job.args.listener.as_deref())?.connect()
        });
        job.progress.snapshots += 1;
        job.patience.note_progress();
        Ok(())
    }

    /// Stores the keys that `bulk` has collected.
    fn store(&mut self, bulk: &mut Bulk) -> Result<()> {
        let Some(database) = bulk.database() else {
            return Ok(());
        };
        let commands = bulk.commands();
        let replies = self.retrying(
            |Self {
                 target, position, ..
             }| {
                // INVARIANT follow-1: a delayed attempt must not overwrite the commands that follow.
                target.begin(database)?;
                target.commit(commands.iter().cloned(), position)
            },
        )?;
        bulk.settle(
            &commands,
            &replies.unwrap_or_default(),
            &mut self.job.importer,
        )
    }

    fn collect(&mut self, change: Change, batch: &mut Batch) -> Result<()> {
        let (selected, offset) = (self.position.selected, self.link.offset());
        match change {
            Change::None | Change::Transaction(_) => {}
            Change::Select(database) => self.position.selected = database,
            Change::Commands(_) | Change::Unknown(_) if !is_wanted(self.job, selected) => {}
            Change::Commands(commands) => batch
                .entry(selected)
                .or_default()
                .extend(commands.into_iter().map(|one| (offset, one))),
            Change::FlushAll => {
                let flush = Command::parse(words(&["flushdb"]))?;
                for database in &self.target.owned | &batch.keys().copied().collect() {
                    batch
                        .entry(database)
                        .or_default()
                        .push((offset, flush.clone()));
                }
            }
            Change::Swap(..) => self.suspects.are_all = true,
            Change::Transfer {
                key,
                database,
                new_key,
                ..
            } => {
                self.suspect(selected, [&key]);
                self.suspect(database, [&new_key]);
            }
            Change::Functions(command) => self.change_functions(&command)?,
            Change::Unknown(args) => {
                let keys = self
                    .source(0)?
                    .pipeline(&[[words(&["command", "getkeys"]), args].concat()])?[0]
                    .strings();
                self.has_seen_write = true;
                self.suspects.are_all |= keys.is_empty();
                self.suspect(selected, &keys);
            }
        }
        Ok(())
    }

    /// Libraries are outside of any transaction. A repeated change fails, or has no further effect.
    fn change_functions(&mut self, command: &Command) -> Result<()> {
        let replies = self.retrying(|Self { target, .. }| {
            target
                .in_database(target.home)?
                .pipeline(&[command.args().to_vec()])
        })?;
        if let [Response::Error(text)] = &replies[..] {
            output::warn(
                self.job.format,
                &format!("a change of the functions failed: {text}"),
            );
        }
        Ok(())
    }

    /// Applies those of `commands` that `database` lacks, and stores the position.
    fn apply(&mut self, database: u64, commands: &[(u64, Command)]) -> Result<()> {
        let mut is_repeated = false;
        self.retrying(|replica| {
            // The failed attempt may have been applied, and its replies are lost.
            if mem::replace(&mut is_repeated, true) {
                replica.find_suspects(database, commands, Vec::new());
            }
            replica.try_apply(database, commands)
        })
    }

    fn try_apply(&mut self, database: u64, commands: &[(u64, Command)]) -> Result<()> {
        // INVARIANT follow-1
        let reached = self.target.begin(database)?;
        if reached > self.position.offset {
            return self
                .target
                .in_database(database)?
                .call(&["unwatch"])
                .map(drop);
        }
        let commands = &commands[commands.partition_point(|(offset, _)| *offset <= reached)..];
        let requests = commands.iter().flat_map(|(_, one)| {
            probe(one)
                .map(|(args, _)| args)
                .into_iter()
                .chain([one.args().to_vec()])
        });
        let replies = match self.target.commit(requests, &self.position)? {
            Ok(replies) => replies,
            Err(error) if commands.is_empty() => {
                return Err(anyhow!("cannot store the position: {error}"));
            }
            // The batch has exceeded a limit. Its keys are copied instead.
            Err(_) => {
                self.try_apply(database, &[])?;
                Vec::new()
            }
        };
        self.find_suspects(database, commands, replies);
        self.job.progress.commands += commands.len() as u64;
        Ok(())
    }

    /// Checks the `replies` to `commands` and their probes. A missing reply counts as a failure.
    fn find_suspects(
        &mut self,
        database: u64,
        commands: &[(u64, Command)],
        replies: Vec<Response>,
    ) {
        let mut replies = replies.into_iter();
        for (_, command) in commands {
            let may_have_expired = probe(command).is_some_and(|(_, least)| {
                replies.next().is_none_or(|reply| is_below(&reply, least))
            });
            let has_failed = matches!(replies.next(), None | Some(Response::Error(_)));
            self.suspects.are_all |= has_failed && command.spec().id == Id::FlushDb;
            if may_have_expired || has_failed || self.may_spread_difference(database, command) {
                self.suspect(database, command.keys());
            }
            self.has_seen_write |= !matches!(command.spec().id, Id::Del | Id::Unlink | Id::HDel);
        }
    }

    /// Returns whether `command` may move data from a key that differs to one that was found equal.
    fn may_spread_difference(&self, database: u64, command: &Command) -> bool {
        let is_suspect = |key| {
            self.suspects
                .keys
                .get(&database)
                .is_some_and(|keys| keys.contains::<Bytes>(key))
        };
        let relates_keys = command.keys().nth(1).is_some()
            && !matches!(command.spec().id, Id::Del | Id::Unlink | Id::MSet);
        relates_keys && (!self.job.progress.equal || command.keys().any(is_suspect))
    }

    fn suspect<'k>(&mut self, database: u64, keys: impl IntoIterator<Item = &'k Bytes>) {
        if is_wanted(self.job, database) {
            let known = self.suspects.keys.entry(database).or_default();
            known.extend(keys.into_iter().cloned());
            if known.len() > SUSPECTS_MAX {
                self.suspects = Suspects {
                    are_all: true,
                    ..Suspects::default()
                };
            }
        }
    }
}

/// Returns a read that runs before `command`, and the least number that it should return. After a lower
/// one, a key or a field may have expired here while it was still alive on the source.
fn probe(command: &Command) -> Option<(Vec<Bytes>, i64)> {
    let args = command.args();
    match command.spec().id {
        Id::Expire | Id::ExpireAt | Id::PExpire | Id::PExpireAt | Id::Persist => {
            Some((vec!["pttl".into(), args[1].clone()], 0))
        }
        Id::HPExpireAt | Id::HPersist => {
            let fields = args[2..]
                .iter()
                .skip_while(|arg| !arg.eq_ignore_ascii_case(b"fields"));
            let start = ["hpttl".into(), args[1].clone()];
            Some((start.into_iter().chain(fields.cloned()).collect(), 0))
        }
        // The result of these commands does not depend on the old value.
        Id::Del | Id::Unlink | Id::MSet | Id::Restore => None,
        Id::Set
            if !args[3..]
                .iter()
                .any(|arg| arg.eq_ignore_ascii_case(b"keepttl")) =>
        {
            None
        }
        _ => {
            let keys = Vec::from_iter(command.keys().cloned());
            let count = i64::try_from(keys.len()).ok().filter(|&count| count > 0)?;
            Some(([words(&["exists"]), keys].concat(), count))
        }
    }
}

fn is_below(reply: &Response, least: i64) -> bool {
    matches!(reply, Response::Integer(number) if *number < least)
        || reply.items().iter().any(|item| is_below(item, least))
}

fn is_wanted(job: &Job<'_>, database: u64) -> bool {
    job.args
        .options
        .database
        .is_none_or(|only| only == database)
}

/// Returns the wanted databases in a reply to `INFO`.
fn databases_in(info: &Response, job: &Job<'_>) -> BTreeSet<u64> {
    let numbers = info
        .fields()
        .filter_map(|(name, _)| name.strip_prefix("db")?.parse().ok());
    numbers
        .filter(|&database| is_wanted(job, database))
        .collect()
}
