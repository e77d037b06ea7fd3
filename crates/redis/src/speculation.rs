//! [`Speculation`]: runs scripts whose keys are in several shards, on the node that received them.
//!
//! A script names its keys only as it runs, and a round trip for each key would be too slow. The node
//! therefore runs it on guesses: the data that earlier scripts have left, and otherwise missing keys.
//!
//! 1. [Run](Speculation::run) the commands, and record their reads and writes.
//! 2. [Fetch](Speculation::fetches) the unconfirmed reads from all shards at once, without locks. If a guess
//!    was wrong, return to step 1.
//! 3. [Commit](Speculation::commit) in one transaction. Each shard repeats its reads, and applies its
//!    writes if the answers are unchanged. After a conflict, the caller claims the keys and starts again.
//!
//! The shards compare contents and not revisions, so a node's own writes are good guesses for its next run.
//! The calls of many clients can share all three steps. This type does no I/O.
//!
//! # Invariants
//! - `speculation-1`: at the commit point, every read of the run has the answer that the run used. The
//!   commands therefore appear to run at that point, in their order.
//! - `speculation-2`: a run may see a state that never existed. Its replies, messages and errors are used
//!   only after step 3, even if it writes nothing.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use ringwood_env::UnixMillis;
use ringwood_strong::model::limits::LARGE_PROGRAM_LEN_MAX;
use ringwood_strong::model::{Error, Program, ShardId, Sharding};
use ringwood_strong::program::{Halt, STEP_WORK, Store};

use crate::command::Command;
use crate::interpreter::{Surroundings, exceeded_limit, execute_on_facts, size};
use crate::pubsub::Emission;
use crate::remote::{
    Answer, Digest, Facts, Footprint, Read, RemoteStore, Request, Setting, Write, is_valid,
};
use crate::resp::Reply;

/// The maximum size of the facts that stay as guesses, in bytes.
const GUESSES_LEN_MAX: usize = 2 << 20;
/// The maximum number of reads in one fetch.
const FETCH_READS_MAX: usize = 8192;

/// The commands of one client.
#[derive(Debug)]
pub struct Calls {
    /// The commands, whose scripts are bound.
    pub commands: Vec<Command>,
    /// The maximum size of their replies and messages, in bytes.
    pub room: usize,
}

/// The results for one [`Calls`]. A command without a reply has had no effect.
#[derive(Debug, Default)]
pub struct Output {
    /// The replies to the first commands.
    pub replies: Vec<Reply>,
    /// Their messages and keyspace events.
    pub emissions: Vec<Emission>,
}

/// Commands on their way to a commit.
#[derive(Debug, Default)]
pub struct Speculation {
    clients: Vec<Calls>,
    mode: Mode,
    facts: Facts,
    /// The reads that their shards have answered in this attempt.
    confirmed: BTreeSet<Read>,
    /// The number of declared keys to fetch ahead when a run next lacks one.
    prefetch_count: usize,
    /// The time by which the shards judge expiry, instead of by their clocks.
    time: Option<UnixMillis>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Mode {
    /// A command that is slow or meets a limit is left out, with the later ones of its client.
    #[default]
    Shared,
    /// All commands run, or none does.
    Atomic,
    /// Like `Atomic`, and scripts get their full time and memory.
    Long,
}

/// The result of step 1.
#[derive(Debug)]
pub struct Run {
    /// One output for each client.
    pub outputs: Vec<Output>,
    /// The position of the last client's command that has ended the run, and the reason.
    stop: Option<(usize, Halt)>,
    footprint: Footprint,
    sharding: Sharding,
}

/// A request of step 2.
#[derive(Debug)]
pub struct Fetch {
    /// The read-only program to run.
    pub program: Program,
    reads: Vec<Read>,
}

impl Speculation {
    /// Prepares the independent commands of several `clients`. The `guesses` may be wrong in any way.
    #[must_use]
    pub fn shared(clients: Vec<Calls>, guesses: Facts) -> Self {
        Self {
            clients,
            facts: guesses,
            ..Self::default()
        }
    }

    /// Prepares one transaction.
    #[must_use]
    pub fn atomic(commands: Vec<Command>) -> Self {
        let room = LARGE_PROGRAM_LEN_MAX;
        Self {
            clients: vec![Calls { commands, room }],
            mode: Mode::Atomic,
            ..Self::default()
        }
    }

    /// Returns whether a script of the next run may take more than a few milliseconds.
    #[must_use]
    pub fn is_long(&self) -> bool {
        self.mode == Mode::Long
    }

    /// Starts an attempt, in which all facts are guesses again.
    pub fn begin_attempt(&mut self) {
        self.confirmed.clear();
    }

    /// Keeps the keys that expire after `time` alive for these commands, as Redis does during a script.
    /// The caller claims all keys, so that the shards do not delete them either.
    pub const fn stop_clock(&mut self, time: UnixMillis) {
        self.time = Some(time);
    }

    /// Returns an empty output for each client of a shared speculation, so that its commands run on their own.
    /// Returns `None` for a transaction.
    #[must_use]
    pub fn dissolve(&self) -> Option<Vec<Output>> {
        let outputs = self.clients.iter().map(|_| Output::default());
        (self.mode == Mode::Shared).then(|| outputs.collect())
    }

    /// Runs the commands from the start. No further command starts once `is_cancelled` returns true.
    #[must_use]
    pub fn run(
        &self,
        setting: Setting,
        around: Surroundings<'_>,
        is_cancelled: &dyn Fn() -> bool,
    ) -> Run {
        let sharding = setting.sharding.clone();
        let (mut store, mut outputs) = (RemoteStore::speculative(&self.facts, setting), Vec::new());
        let stop = self.clients.iter().find_map(|calls| {
            let mut output = Output::default();
            let stop = self.run_client(&mut store, around, calls, &mut output, is_cancelled);
            outputs.push(output);
            stop
        });
        Run {
            outputs,
            stop,
            footprint: store.into_footprint(),
            sharding,
        }
    }

    /// Returns the next fetches for `run`, at most one for each shard. There are none once all its reads are
    /// confirmed.
    pub fn fetches(&mut self, run: &Run) -> Vec<Fetch> {
        let open = Vec::from_iter(run.footprint.reads.difference(&self.confirmed).cloned());
        let neighbours = self.neighbours(&open);
        let declared = self.declared_heads(&open);
        let mut shards = BTreeMap::<ShardId, Vec<Read>>::new();
        for read in open.into_iter().chain(neighbours).chain(declared) {
            shards
                .entry(read.shard(&run.sharding))
                .or_default()
                .push(read);
        }
        Vec::from_iter(shards.into_iter().map(|(shard, mut reads)| {
            reads.truncate(FETCH_READS_MAX);
            let guessed = reads.iter().map(|read| (read.clone(), self.digest(read)));
            let program = Request::Fetch {
                reads: guessed.collect(),
                time: self.time,
            }
            .program(shard);
            Fetch { program, reads }
        }))
    }

    /// Adds the `output` of a fetch. Returns whether the commands must run again.
    ///
    /// # Errors
    /// If the output is malformed, or the facts become too large.
    pub fn absorb(&mut self, fetch: Fetch, output: &[Bytes]) -> Result<bool, Error> {
        let answers: Vec<Option<Answer>> = Request::output(output)
            .ok_or_else(|| Error::invalid("the output of a shard is malformed"))?;
        let has_changed = answers.iter().any(Option::is_some);
        for (read, answer) in fetch.reads.into_iter().zip(answers) {
            if let Some(answer) = answer {
                self.facts.insert(read.clone(), answer);
            }
            self.confirmed.insert(read);
        }
        self.facts.check_len().and(Ok(has_changed))
    }

    /// Adapts to a confirmed `run` that a command has ended. Returns whether the commands must run again.
    pub fn adapt(&mut self, run: &Run) -> bool {
        match (&run.stop, self.mode) {
            (Some((at, _)), Mode::Shared) => {
                self.clients[run.outputs.len() - 1].commands.truncate(*at)
            }
            (Some((_, Halt::WouldBlock)), Mode::Atomic) => self.mode = Mode::Long,
            _ => return false,
        }
        true
    }

    /// Returns the programs that commit a confirmed `run`. They must form one transaction, which fails with
    /// [`Error::Conflict`] after a conflict.
    #[must_use]
    pub fn commit(&self, run: &Run) -> Vec<Program> {
        let mut shards = BTreeMap::<ShardId, (Vec<_>, Vec<_>)>::new();
        for read in &run.footprint.reads {
            let (reads, _) = shards.entry(read.shard(&run.sharding)).or_default();
            reads.push((read.clone(), self.digest(read).unwrap_or_default()));
        }
        // INVARIANT script-2
        for (&shard, writes) in run.footprint.writes.iter().filter(|_| run.stop.is_none()) {
            shards.entry(shard).or_default().1.clone_from(writes);
        }
        let program = |(shard, (reads, writes))| {
            Request::Commit {
                reads,
                writes,
                time: self.time,
            }
            .program(shard)
        };
        shards.into_iter().map(program).collect()
    }

    /// Ends a `run` whose commit has succeeded. Returns its outputs, and guesses for later commands.
    ///
    /// # Errors
    /// The limit that has stopped a transaction.
    pub fn finish(mut self, run: Run) -> Result<(Vec<Output>, Facts), Error> {
        match run.stop {
            Some((_, Halt::Failed(error))) => return Err(error),
            Some((_, Halt::WouldBlock)) => return Err(Error::TimedOut),
            None => {}
        }
        if self.mode == Mode::Shared {
            for (read, answer) in run.footprint.into_state() {
                self.facts.insert(read, answer);
            }
        }
        self.facts.retire(GUESSES_LEN_MAX);
        Ok((run.outputs, self.facts))
    }

    /// Returns the position of the command that ends the run, if one does, with the reason.
    fn run_client(
        &self,
        store: &mut RemoteStore<'_>,
        around: Surroundings<'_>,
        calls: &Calls,
        output: &mut Output,
        is_cancelled: &dyn Fn() -> bool,
    ) -> Option<(usize, Halt)> {
        let mut used = 0;
        for (at, command) in calls.commands.iter().enumerate() {
            // A reply that does not fit costs a further run.
            if self.mode == Mode::Shared && used > calls.room - calls.room / 4 {
                break;
            }
            if is_cancelled() {
                return Some((at, Error::TimedOut.into()));
            }
            let emitted = output.emissions.len();
            store.begin_command(if self.is_long() {
                usize::MAX
            } else {
                STEP_WORK
            });
            match execute_on_facts(store, &self.facts, around, command, &mut output.emissions) {
                Ok(reply) => {
                    let emissions = output.emissions[emitted..].iter();
                    used += size(&reply) + emissions.map(Emission::size).sum::<usize>();
                    output.replies.push(reply);
                }
                // The run will be repeated. The later commands show which data it needs then.
                Err(Halt::WouldBlock) if !store.is_over_budget() => {}
                Err(halt) => return Some((at, halt)),
            }
            if used > calls.room {
                return Some((at, exceeded_limit(used).into()));
            }
            let held = self.facts.size() + store.written_len() + used;
            if let Err(error) = self.facts.memory.cover(held) {
                return Some((at, error.into()));
            }
        }
        None
    }

    /// Returns the heads of further declared keys, if the ascending `reads` include an unknown one.
    ///
    /// A script that computes with each value fails at the first unknown key, and would need one run for each.
    /// The number of heads grows from zero, because other scripts declare large values and never read them.
    fn declared_heads(&mut self, reads: &[Read]) -> Vec<Read> {
        if reads.is_empty() {
            return Vec::new();
        }
        let commands = self.clients.iter().flat_map(|calls| &calls.commands);
        let (needed, mut others): (Vec<_>, Vec<_>) = commands
            .flat_map(Command::keys)
            .filter(|key| is_valid(key))
            .map(|key| Read::Head { key: key.clone() })
            .filter(|read| self.facts.get(read).is_none() && !self.confirmed.contains(read))
            .partition(|read| reads.binary_search(read).is_ok());
        if needed.is_empty() {
            return Vec::new();
        }
        others.truncate(self.prefetch_count);
        self.prefetch_count = (4 * self.prefetch_count + 1).min(FETCH_READS_MAX);
        others
    }

    /// Returns the rows around one unknown row of each collection in `reads`.
    fn neighbours(&mut self, reads: &[Read]) -> Vec<Read> {
        let unknown = BTreeMap::from_iter(reads.iter().filter_map(|read| match read {
            Read::Row { key, row } if self.facts.get(read).is_none() => Some((key, row)),
            _ => None,
        }));
        let mut neighbours = Vec::new();
        for (key, row) in unknown {
            let rows = self.facts.window(key, row).into_iter().skip(1);
            neighbours.extend(rows.map(|row| Read::Row {
                key: key.clone(),
                row,
            }));
            self.facts.count_fetch(key);
        }
        neighbours
    }

    /// Returns the digest of the answer that a run gets for `read`, unless the read halts it.
    fn digest(&self, read: &Read) -> Option<Digest> {
        let known = self.facts.get(read).map(Answer::digest);
        known.or_else(|| matches!(read, Read::Head { .. }).then(|| Answer::ABSENT.digest()))
    }
}

impl Run {
    /// Returns whether the run has listed or counted keys.
    #[must_use]
    pub fn has_listed(&self) -> bool {
        self.footprint.reads.iter().any(|read| read.key().is_none())
    }

    /// Returns the keys that the run has read or written.
    #[must_use]
    pub fn keys(&self) -> BTreeSet<&Bytes> {
        let written = self
            .footprint
            .writes
            .values()
            .flat_map(|writes| valid_keys(writes));
        (self.footprint.reads.iter().filter_map(Read::key))
            .chain(written)
            .collect()
    }

    /// Returns one written key of each shard.
    pub fn first_written_keys(&self) -> impl Iterator<Item = &Bytes> {
        self.footprint
            .writes
            .values()
            .filter_map(|writes| valid_keys(writes).next())
    }
}

fn valid_keys(writes: &[Write]) -> impl Iterator<Item = &Bytes> {
    writes
        .iter()
        .filter_map(Write::key)
        .filter(|key| is_valid(key))
}
