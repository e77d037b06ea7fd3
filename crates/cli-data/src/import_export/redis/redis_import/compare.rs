//! [`Comparison`]: compares both sides while the source is in use.
//!
//! One transaction on the source returns some keys together with the offset of its stream. The replica
//! applies the commands up to exactly that offset, and reads the same keys. They must then be equal. A
//! key that differs is replaced with the source's value, to which the later commands apply.
//!
//! A source that is out of memory refuses transactions. It gets a pipeline instead, which counts only if
//! the offset is the same before and after it.

use std::collections::VecDeque;
use std::mem;

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use ringwood_redis::migration::{Response, have_equal_contents, items_of};
use ringwood_redis::rdb::Key;

use super::bulk::restore;
use super::replica::{CLOCK_TOLERANCE_MS, Replica};
use super::standbys::POSITION_KEY;
use super::status::Status;
use crate::import_export::import::now_ms;
use crate::import_export::redis::redis_connection::{Connection, OutOfMemory, words};

/// One step compares up to this many keys, and aims at this many bytes.
const STEP_KEYS_MAX: usize = 1000;
const STEP_LEN: usize = 1 << 20;
/// A source that is in use keeps adding suspects, so their last comparison ends after this many rounds.
const LAST_ROUNDS: usize = 16;

#[derive(Default)]
pub(super) struct Comparison {
    tasks: VecDeque<Task>,
    /// The number of keys in the next step. It follows their size, because the source waits meanwhile.
    step_keys: usize,
    /// Whether the source lacks `PEXPIRETIME`, as Redis 6 does.
    has_only_ttls: bool,
    /// Whether the source has refused a transaction for lack of memory.
    is_source_full: bool,
}

enum Task {
    /// Continues a scan of a database at a cursor.
    Scan(Side, u64, Bytes),
    Compare(u64, Vec<Bytes>),
    /// Compares the keys that are suspects by then.
    Suspects,
    /// Ends a comparison of all keys.
    Conclude,
}

#[derive(Clone, Copy)]
enum Side {
    Source,
    Target,
}

/// A key on one side.
struct State {
    payload: Response,
    expires_at: Option<u64>,
}

impl Comparison {
    /// Does a bounded amount of work. Returns false if there was none.
    pub(super) fn step(&mut self, replica: &mut Replica<'_, '_>) -> Result<bool> {
        if mem::take(&mut replica.suspects.are_all) {
            self.begin(replica)?;
        }
        match self.tasks.pop_front().unwrap_or(Task::Suspects) {
            Task::Scan(side, database, cursor) => self.scan(replica, side, database, &cursor)?,
            Task::Compare(database, mut keys) => {
                let some = keys.split_off(keys.len().saturating_sub(self.step_keys.max(1)));
                self.queue(database, keys);
                self.compare(replica, database, &some)?;
            }
            Task::Suspects => {
                for (&database, keys) in &replica.suspects.keys {
                    self.queue(database, keys.iter().cloned().collect());
                }
            }
            Task::Conclude => replica.job.progress.equal = true,
        }
        let has_suspects = replica
            .suspects
            .keys
            .values()
            .flatten()
            .any(|key| key != POSITION_KEY);
        Ok(has_suspects || replica.suspects.are_all || !self.tasks.is_empty())
    }

    /// Compares the remaining suspects. Returns false if new ones keep arriving.
    pub(super) fn settle(&mut self, replica: &mut Replica<'_, '_>) -> Result<bool> {
        let mut rounds = 0;
        while rounds < LAST_ROUNDS && self.step(replica)? {
            replica.job.check_interrupts()?;
            rounds += usize::from(self.tasks.is_empty());
        }
        Ok(rounds < LAST_ROUNDS)
    }

    fn begin(&mut self, replica: &mut Replica<'_, '_>) -> Result<()> {
        replica.job.progress.equal = false;
        replica.suspects.keys.clear();
        let replies = replica
            .source(0)?
            .pipeline(&[words(&["pexpiretime", POSITION_KEY])])?;
        self.has_only_ttls = matches!(replies[..], [Response::Error(_)]);
        let scans = |database| {
            [Side::Source, Side::Target].map(|side| Task::Scan(side, database, "0".into()))
        };
        self.tasks = replica
            .databases()?
            .into_iter()
            .flat_map(scans)
            .chain([Task::Suspects, Task::Conclude])
            .collect();
        Ok(())
    }

    fn queue(&mut self, database: u64, mut keys: Vec<Bytes>) {
        keys.retain(|key| key != POSITION_KEY);
        if !keys.is_empty() {
            self.tasks.push_front(Task::Compare(database, keys));
        }
    }

    /// Queues one page of keys. Of the target's keys, it queues only those that the source lacks.
    fn scan(
        &mut self,
        replica: &mut Replica<'_, '_>,
        side: Side,
        database: u64,
        cursor: &[u8],
    ) -> Result<()> {
        let count = STEP_KEYS_MAX.to_string();
        let scan = [b"scan", cursor, b"count", count.as_bytes()];
        let page = match side {
            Side::Source => replica.source(database)?.call(&scan)?,
            Side::Target => {
                replica.own(database)?;
                replica.retrying(|replica| replica.target.in_database(database)?.call(&scan))?
            }
        };
        let [Response::Text(next), keys] = page.items() else {
            bail!("the reply to SCAN in database {database} is invalid")
        };
        let mut keys = keys.strings();
        if let Side::Target = side {
            let tests = Vec::from_iter(keys.iter().map(|key| vec!["exists".into(), key.clone()]));
            let mut found = replica.source(database)?.pipeline(&tests)?.into_iter();
            keys.retain(|_| found.next() != Some(Response::Integer(1)));
        } else if keys.iter().any(|key| key == POSITION_KEY) {
            let name = format!("{POSITION_KEY} in database {database}");
            let why = "the import keeps its position in this key".to_owned();
            replica.job.importer.summary.skip(name, why);
        }
        if next != "0" {
            self.tasks
                .push_front(Task::Scan(side, database, next.clone()));
        }
        self.queue(database, keys);
        Ok(())
    }

    fn compare(
        &mut self,
        replica: &mut Replica<'_, '_>,
        database: u64,
        keys: &[Bytes],
    ) -> Result<()> {
        let read = match self.read_source(replica.source(database)?, keys) {
            Err(error) if error.is::<OutOfMemory>() && !self.is_source_full => {
                self.is_source_full = true;
                replica.close_source();
                None
            }
            read => read?,
        };
        let Some((status, expected)) = read else {
            // A server runs a short pipeline without serving other clients in between.
            self.step_keys = keys.len() / 4;
            self.queue(database, keys.to_vec());
            return Ok(());
        };
        replica.advance_to(&status)?;
        replica.own(database)?;
        let found =
            replica.retrying(|replica| read_target(replica.target.in_database(database)?, keys))?;
        let (now, mut differing) = (now_ms() + CLOCK_TOLERANCE_MS, Vec::new());
        let tolerance = if self.has_only_ttls {
            CLOCK_TOLERANCE_MS
        } else {
            0
        };
        for ((key, expected), found) in keys.iter().zip(&expected).zip(&found) {
            replica
                .suspects
                .keys
                .entry(database)
                .or_default()
                .remove(key);
            if !expected.equals(found, 0, tolerance) {
                // Data that is expiring differs without a fault. It is copied, because it may be prolonged.
                replica.job.progress.recopied += u64::from(!expected.equals(found, now, tolerance));
                differing.push((key, expected));
            }
        }
        replica.job.progress.compared += keys.len() as u64;
        let len: usize = expected
            .iter()
            .filter_map(|one| one.payload.bytes())
            .map(Bytes::len)
            .sum();
        self.step_keys = (keys.len() * STEP_LEN / len.max(1))
            .min(4 * self.step_keys + 4)
            .min(STEP_KEYS_MAX);
        recopy(replica, database, &differing)
    }

    /// Returns the source's status and the states of `keys` at one moment, or `None` if a write intervened.
    fn read_source(
        &self,
        source: &mut Connection,
        keys: &[Bytes],
    ) -> Result<Option<(Status, Vec<State>)>> {
        let info = || [words(&["info", "replication"])];
        let (time, base) = if self.has_only_ttls {
            ("pttl", now_ms())
        } else {
            ("pexpiretime", 0)
        };
        let commands = info().into_iter().chain(reads(keys, time));
        let reply = if self.is_source_full {
            let mut replies = source.pipeline(&Vec::from_iter(commands.chain(info())))?;
            let after = Status(replies.remove(replies.len() - 1));
            if Status(replies[0].clone()).offset()? != after.offset()? {
                return Ok(None);
            }
            Response::Array(replies)
        } else {
            source.transaction(commands)?
        };
        match reply.items() {
            [info, rest @ ..]
                if rest.len() == 2 * keys.len()
                    && !rest.iter().any(|one| matches!(one, Response::Error(_))) =>
            {
                Ok(Some((Status(info.clone()), states(rest, base))))
            }
            _ => bail!(
                "the comparison needs MULTI, INFO and DUMP, but the source refuses one of them"
            ),
        }
    }
}

impl State {
    /// Returns whether both keys will be equal at the time `at`.
    fn equals(&self, other: &Self, at: u64, tolerance: u64) -> bool {
        let live = [self, other]
            .map(|one| Some(one).filter(|one| one.expires_at.is_none_or(|time| time > at)));
        let have_equal_times = match live.map(|one| one?.expires_at) {
            [Some(one), Some(other)] => one.abs_diff(other) <= tolerance,
            [one, other] => one == other,
        };
        !matches!(other.payload, Response::Error(_))
            && have_equal_times
            && have_equal_contents(live.map(|one| one?.payload.bytes()), at)
    }
}

fn reads(keys: &[Bytes], time: &'static str) -> impl Iterator<Item = Vec<Bytes>> {
    keys.iter()
        .flat_map(move |key| [time, "dump"].map(|name| vec![name.into(), key.clone()]))
}

/// Decodes the replies to [`reads`]. Their times count from `base`.
fn states(replies: &[Response], base: u64) -> Vec<State> {
    let state = |[time, payload]: &[Response; 2]| State {
        payload: payload.clone(),
        expires_at: time
            .integer()
            .and_then(|time| Some(base + u64::try_from(time).ok()?)),
    };
    replies.as_chunks().0.iter().map(state).collect()
}

fn read_target(target: &mut Connection, keys: &[Bytes]) -> Result<Vec<State>> {
    Ok(states(
        &run_all(target, &Vec::from_iter(reads(keys, "pexpiretime")))?,
        0,
    ))
}

/// Runs independent commands. A transaction reaches all shards at once, but may exceed a limit.
fn run_all(target: &mut Connection, commands: &[Vec<Bytes>]) -> Result<Vec<Response>> {
    match target.transaction(commands.iter().cloned())? {
        Response::Array(replies) => Ok(replies),
        _ => target.pipeline(commands),
    }
}

/// Gives each key its state on the source. A value that `RESTORE` refuses is imported in parts.
fn recopy(replica: &mut Replica<'_, '_>, database: u64, keys: &[(&Bytes, &State)]) -> Result<()> {
    if keys.is_empty() {
        return Ok(());
    }
    let command = |&(key, state): &(&Bytes, &State)| match state.payload.bytes() {
        Some(payload) if payload.len() <= STEP_LEN => restore(key, state.expires_at, payload),
        _ => vec!["del".into(), key.clone()],
    };
    let (target, importer) = (
        replica.target.in_database(database)?,
        &mut replica.job.importer,
    );
    let replies = run_all(target, &Vec::from_iter(keys.iter().map(command)))?;
    for (&(name, state), reply) in keys.iter().zip(replies) {
        if let Response::Error(_) = reply {
            target.call(&[&b"del"[..], name])?;
        }
        if let (Some(payload), None) = (state.payload.bytes(), reply.bytes()) {
            let key = Key {
                database,
                name: name.clone(),
                expires_at: state.expires_at,
            };
            let items = items_of(payload)
                .with_context(|| format!("cannot read the key {}", name.escape_ascii()))?;
            importer.handle_key(&key, items)?;
            importer.send()?;
        }
    }
    // The namespace may have a default TTL.
    let permanent = keys.iter().filter(|(_, state)| state.expires_at.is_none());
    let commands = Vec::from_iter(permanent.map(|&(key, _)| vec!["persist".into(), key.clone()]));
    run_all(target, &commands).map(drop)
}
