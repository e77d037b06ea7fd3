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
use super::guard::{self, Guard};
use super::lag::Lag;
use super::link::Link;
use super::settings::Settings;
use super::status::{PRIMARY_SILENCE_MAX, Status, cut_off};
use super::takeover;
use super::target::{Position, Target};
use crate::import_export::loss::Loss;
use crate::import_export::redis::rdb_import::decompressed;
use crate::import_export::redis::redis_connection::{Connection, Endpoint, words};
use crate::import_export::remote::Broken;

/// A batch ends after this many bytes of the stream, once no transaction is open.
const BATCH_LEN: u64 = 64 << 10;
/// It ends after this many in any case. The keys of a larger command are copied instead.
const BATCH_LEN_MAX: u64 = 1 << 20;
/// With more suspects in a database, all keys are compared.
const SUSPECTS_MAX: usize = 1 << 20;
/// The difference that is tolerated between the clocks, in milliseconds.
pub(super) const CLOCK_TOLERANCE_MS: u64 = 1000;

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
    source: Option<Connection>,
    pub(super) target: Target,
    pub(super) suspects: Suspects,
    /// Set by every change that is not possibly an expiry.
    pub(super) has_seen_write: bool,
    link: Link,
    lag: Lag,
    /// The position after the latest batch.
    position: Position,
    /// Whether every command that was read has been applied, so that another batch may follow.
    is_between_batches: bool,
    /// The source's offset when the link was opened.
    pub(super) first_offset: u64,
}

impl<'j, 'a> Replica<'j, 'a> {
    /// Connects to both sides, and loads a snapshot unless the stream can resume.
    pub(super) fn start(job: &'j mut Job<'a>) -> Result<Self> {
        // One connection serves the checks and the stream, so the source cannot restart in between.
        let mut connection = job.source.connect()?;
        let mut target = Target::open(job)?;
        let status = Status::read(&mut connection)?;
        let first_offset = status.offset()?;
        let stored = check_start(job, &mut connection, &status, &mut target)?;
        takeover::inherit(job, &mut target)?;
        let resumed = stored
            .as_ref()
            .and_then(|one| Some((one.history.as_deref()?, one.offset)));
        job.has_connected = true;
        let guard = Guard::start(
            &job.source,
            &status,
            connection.socket.try_clone()?,
            job.format,
        );
        let requested_at = Instant::now();
        let (link, snapshot) = Link::open(connection, guard, resumed)?;
        // INVARIANT follow-4: a replica can load other data without closing its connections.
        ensure!(
            stored.is_none() || status.is("master_replid", &link.history),
            new_history()
        );
        if resumed.is_some() && snapshot.is_some() {
            output::warn(
                job.format,
                "copying everything again, because the source has lost the missed commands",
            );
        }
        let position = Position {
            source: target.origin.clone(),
            history: None,
            loading: Some(link.history.clone()),
            offset: link.offset(),
            selected: stored.map_or(0, |one| one.selected),
        };
        let mut replica = Self {
            source: None,
            job,
            target,
            suspects: Suspects {
                are_all: true,
                ..Suspects::default()
            },
            has_seen_write: false,
            link,
            lag: Lag::new(snapshot.as_ref().map(|_| requested_at)),
            position,
            is_between_batches: true,
            first_offset,
        };
        if let Some(file) = snapshot {
            replica.load(&file)?;
        }
        replica.position.history = replica.position.loading.take();
        replica.apply(replica.target.home, &[])?;
        takeover::set_loading(replica.job, &mut replica.target, false)?;
        Ok(replica)
    }

    /// Reports the lag to Ringwood, if it is known. Otherwise the previous report keeps ageing.
    pub(super) fn report_lag(&mut self) -> Result<()> {
        match self.lag.measure(self.position.offset, self.link.sample()) {
            Some(lag) => self.job.standbys.report(Some(lag)),
            None => Ok(()),
        }
    }

    /// Returns the ordinary connection to the source, with `database` selected. A source with a `timeout`
    /// closes that connection while it is idle.
    pub(super) fn source(&mut self, database: u64) -> Result<&mut Connection> {
        let select = ["select", &database.to_string()];
        if let Some(mut source) = self.source.take()
            && source.call(&select).is_ok()
        {
            return Ok(self.source.insert(source));
        }
        let mut source = self.job.source.connect()?;
        // Otherwise the comparison would make all keys look recently used, which misleads eviction.
        source.optional(&["client", "no-touch", "on"])?;
        source.call(&select)?;
        Ok(self.source.insert(source))
    }

    /// Closes the ordinary connection to the source, which has unread replies.
    pub(super) fn close_source(&mut self) {
        self.source = None;
    }

    /// Prints the commands that give the databases the settings of the source.
    pub(super) fn report_settings(&mut self) -> Result<()> {
        let settings = Settings::read(self.source(0)?)?;
        for warning in self.retrying(|replica| settings.missing(&mut replica.target))? {
            output::warn(self.job.format, &warning);
        }
        Ok(())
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
        let status = Status::read(self.source(0)?)?;
        Ok(&databases_in(&status, self.job) | &self.target.owned)
    }

    /// Returns whether few commands are waiting.
    pub(super) fn is_close(&self) -> bool {
        self.link.lag() < BATCH_LEN_MAX
    }

    /// Waits briefly for a command.
    pub(super) fn wait(&self) {
        self.link.wait();
    }

    /// Applies all commands that the source has run so far, and returns its status at that point.
    pub(super) fn catch_up(&mut self) -> Result<Status> {
        let status = Status::read(self.source(0)?)?;
        self.advance_to(&status)?;
        Ok(status)
    }

    /// If the source is a replica, waits until its primary has sent something after `offset`. A replica
    /// needs up to a minute to notice that its link has stalled.
    pub(super) fn await_primary(&mut self, offset: u64) -> Result<()> {
        let began = Instant::now();
        let mut has_explained = false;
        while self.catch_up()?.is_replica() && self.link.offset() <= offset {
            ensure!(began.elapsed().as_secs() <= PRIMARY_SILENCE_MAX, cut_off());
            if !mem::replace(&mut has_explained, true) {
                let line =
                    "waiting for a ping from the source's primary; any PUBLISH there ends the wait";
                output::info(self.job.format, line);
            }
            self.link.wait();
            self.apply_batch(u64::MAX)?;
        }
        Ok(())
    }

    /// Applies the commands that have arrived before a failure. They may exist nowhere else. Then warns
    /// about the keys that only a comparison could settle.
    pub(super) fn drain(&mut self) {
        let end = self.link.offset() + self.link.lag();
        while self.is_between_batches && self.link.offset() < end {
            // The caller reports the first failure. A further one ends the loop.
            _ = self.apply_batch(u64::MAX);
        }
        let keys = self.suspects.keys.values().flatten();
        let names =
            Vec::from_iter(keys.clone().take(10).map(|key| output::printable(key))).join(", ");
        let warning = match keys.count() {
            _ if self.suspects.are_all || !self.job.progress.equal => {
                "the comparison has not ended, so any key may differ until the import resumes"
                    .to_owned()
            }
            0 => return,
            count => {
                format!("keys that may differ until the import resumes: {count}, such as {names}")
            }
        };
        output::warn(self.job.format, &warning);
    }

    /// Applies exactly the commands that preceded the source's latest `status`.
    pub(super) fn advance_to(&mut self, status: &Status) -> Result<()> {
        status.check_current()?;
        ensure!(
            status.is("master_replid", &self.link.history),
            new_history()
        );
        let offset = status.offset()?;
        while self.link.offset() < offset {
            self.link.wait();
            self.apply_batch(offset)?;
        }
        Ok(())
    }

    /// Applies some of the commands that have arrived, but none after the offset `end`.
    pub(super) fn apply_batch(&mut self, end: u64) -> Result<()> {
        debug_assert!(self.is_between_batches, "follow-1");
        self.is_between_batches = false;
        let mut batch = Batch::new();
        let mut reached = (self.position.offset, self.position.selected);
        let read = self.read_batch(end, &mut batch, &mut reached);
        let (offset, selected) = reached;
        if offset > self.position.offset {
            batch.keys().try_for_each(|&database| self.own(database))?;
            self.position.offset = offset;
            self.position.selected = selected;
            let last = batch.remove(&self.target.home).unwrap_or_default();
            for (database, mut commands) in batch.into_iter().chain([(self.target.home, last)]) {
                commands.retain(|(after, _)| *after <= offset);
                self.apply(database, &commands)?;
            }
        }
        self.job.progress.lag_bytes = self.link.lag();
        self.is_between_batches = read.is_ok();
        read
    }

    /// Fills `batch`, and sets `reached` to the offset and the selected database at its end. After an
    /// error, that is the end of the last whole transaction.
    fn read_batch(&mut self, end: u64, batch: &mut Batch, reached: &mut (u64, u64)) -> Result<()> {
        let start = self.link.offset();
        let mut is_open = false;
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
                change => self.collect(change, batch)?,
            }
            if !is_open {
                *reached = (self.link.offset(), self.position.selected);
            }
        }
        *reached = (self.link.offset(), self.position.selected);
        Ok(())
    }

    /// Takes over `database` unless the import owns it already.
    pub(super) fn own(&mut self, database: u64) -> Result<()> {
        self.retrying(|replica| match replica.target.owned.contains(&database) {
            true => Ok(()),
            false => takeover::reset(
                replica.job,
                &mut replica.target,
                database,
                &replica.position,
            ),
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
        // ORDER: no database changes before all are known to be free.
        for &database in &databases {
            takeover::create(self.job, database)?;
            takeover::check_free(self.job, &mut self.target, database)?;
        }
        takeover::set_loading(self.job, &mut self.target, true)?;
        // ORDER: the home database has the lowest number, so it loses its old position first.
        for database in databases {
            takeover::reset(self.job, &mut self.target, database, &self.position)?;
        }
        self.job.may_start_over = false;
        let mut bulk = Bulk::default();
        rdb::read_file(BufReader::new(decompressed(snapshot)?), |event| {
            self.job.check_interrupts()?;
            self.job.standbys.report(None)?;
            if bulk.is_due(&event) {
                self.store(&mut bulk)?;
            }
            bulk.handle(event, &mut self.job.importer)
        })?;
        self.store(&mut bulk)?;
        let job = &mut *self.job;
        job.importer.send()?;
        let home = self.target.home;
        let term = job
            .standbys
            .term(home)
            .expect("the home database was reset");
        job.importer.load_libraries(|| {
            let endpoint = Endpoint::of_ringwood(job.client, job.args.listener.as_deref())?;
            let mut listener = endpoint.connect()?;
            listener.select(&self.target.name(home), term)?;
            Ok(listener)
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
            Change::Swap(one, other) => {
                let matters = is_wanted(self.job, one) || is_wanted(self.job, other);
                self.has_seen_write |= matters;
                self.suspects.are_all |= matters;
            }
            Change::Transfer {
                key,
                database,
                new_key,
                ..
            } => {
                self.has_seen_write |=
                    is_wanted(self.job, selected) || is_wanted(self.job, database);
                self.suspect(selected, [&key]);
                self.suspect(database, [&new_key]);
            }
            Change::Functions(command) => self.change_functions(&command)?,
            Change::Unknown(args) => {
                let keys = self.keys_of(args);
                self.has_seen_write = true;
                self.suspects.are_all |= keys.is_empty();
                self.suspect(selected, &keys);
            }
        }
        Ok(())
    }

    /// Asks the source for the keys of a command. Without an answer, the stream must still be applied.
    fn keys_of(&mut self, args: Vec<Bytes>) -> Vec<Bytes> {
        if self.suspects.are_all {
            return Vec::new();
        }
        let request = [words(&["command", "getkeys"]), args].concat();
        let replies = self
            .source(0)
            .and_then(|source| source.pipeline(&[request]));
        replies.map_or(Vec::new(), |replies| replies[0].strings())
    }

    /// Libraries are outside of any transaction, so a change may be repeated. One that fails is a loss,
    /// because the comparison does not cover libraries.
    fn change_functions(&mut self, command: &Command) -> Result<()> {
        let request = [repeatable(command)];
        let replies = self
            .retrying(|Self { target, .. }| target.in_database(target.home)?.pipeline(&request))?;
        self.has_seen_write = true;
        if let [Response::Error(text)] = &replies[..]
            && !text.contains("Library not found")
        {
            let name = "a change of the functions".to_owned();
            output::warn(self.job.format, &format!("{name} has failed: {text}"));
            self.job
                .importer
                .summary
                .lose(Loss::Functions, name, text.clone());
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
        let has_default_ttl = replies.last() == Some(&Response::Integer(1));
        let mut replies = replies.into_iter();
        for (_, command) in commands {
            let least = probe(command).map(|(_, least)| least);
            let probed = least.and_then(|_| replies.next());
            let may_have_expired =
                least.is_some_and(|least| probed.as_ref().is_none_or(|one| is_below(one, least)));
            let has_failed = replies
                .next()
                .is_none_or(|reply| is_failure(command, &reply));
            self.suspects.are_all |= has_failed && command.spec().id == Id::FlushDb;
            if may_have_expired
                || has_failed
                || has_default_ttl
                || self.may_spread_difference(database, command)
            {
                self.suspect(database, command.keys());
            }
            self.has_seen_write |= !matches!(command.spec().id, Id::Del | Id::Unlink | Id::HDel)
                || probed.as_ref().is_some_and(is_far_from_expiry);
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

/// Checks that a link may be opened, and returns the position of the copy that it continues.
fn check_start(
    job: &mut Job<'_>,
    source: &mut Connection,
    status: &Status,
    target: &mut Target,
) -> Result<Option<Position>> {
    ensure!(
        !status.is("cluster_enabled", "1"),
        "the source is a node of a cluster; import the RDB file of each primary instead"
    );
    // A server learns its history from the file that it loads.
    ensure!(
        !status.is("loading", "1"),
        Broken("the source is loading its data".to_owned())
    );
    guard::check_link(source, status, 1)?;
    let continues = target.owned.contains(&target.home) && !job.may_start_over;
    let stored = match continues {
        true => target.position(target.home)?,
        false => None,
    };
    if let Some(stored) = &stored {
        target.check_continues(stored, status)?;
    }
    let can_resume = stored.as_ref().is_some_and(|one| {
        one.history.is_some()
            && status.number("repl_backlog_first_byte_offset") <= Some(one.offset + 1)
    });
    for database in databases_in(status, job).into_iter().chain([target.home]) {
        takeover::check_free(job, target, database)?;
    }
    if !can_resume && !job.knows_of_source_file && guard::leaves_file(source, status)? {
        job.announce_source_file()?;
    }
    Ok(stored)
}

/// Returns a change of the functions in a form that replaces existing libraries. The change has succeeded
/// on the source, so it has the same effect in that form.
fn repeatable(command: &Command) -> Vec<Bytes> {
    let is = |arg: &Bytes, word: &str| arg.eq_ignore_ascii_case(word.as_bytes());
    match command.args() {
        [_, action, .., source] if is(action, "load") => {
            words(&[b"function".as_slice(), b"load", b"replace", source])
        }
        [_, action, payload, policy @ ..]
            if is(action, "restore") && policy.iter().all(|word| is(word, "append")) =>
        {
            words(&[b"function".as_slice(), b"restore", payload, b"replace"])
        }
        args => args.to_vec(),
    }
}

fn new_history() -> Broken {
    Broken("the source has a new history".to_owned())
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
        // The remaining TTL shows whether a delete is an expiry. Any number is acceptable.
        Id::Del | Id::Unlink => Some((vec!["pttl".into(), args[1].clone()], i64::MIN)),
        Id::HDel => {
            let read: [&[u8]; 5] = [b"hpttl", &args[1], b"fields", b"1", &args[2]];
            Some((words(&read), i64::MIN))
        }
        // The result of these commands does not depend on the old value.
        Id::MSet | Id::Restore => None,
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

/// Returns whether `reply` shows that `command` may have had another effect on the source.
fn is_failure(command: &Command, reply: &Response) -> bool {
    match (command.spec().id, reply) {
        // `XACKDEL` arrives as `XACK` and `XDEL`, but has deleted only the entries that were pending.
        (Id::XAck, Response::Integer(count)) => {
            count.unsigned_abs() + 3 < command.args().len() as u64
        }
        _ => matches!(reply, Response::Error(_)),
    }
}

/// Returns whether a reply to `PTTL` or `HPTTL` shows data that cannot have expired on the source.
fn is_far_from_expiry(reply: &Response) -> bool {
    matches!(reply, Response::Integer(ttl) if *ttl == -1 || ttl.unsigned_abs() > CLOCK_TOLERANCE_MS)
        || reply.items().iter().any(is_far_from_expiry)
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

/// Returns the wanted databases that have keys on the source.
fn databases_in(status: &Status, job: &Job<'_>) -> BTreeSet<u64> {
    status
        .databases()
        .filter(|&database| is_wanted(job, database))
        .collect()
}
