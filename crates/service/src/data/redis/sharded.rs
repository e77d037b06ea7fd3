//! Runs a command or a `MULTI` block whose keys span the shards of a strong namespace, atomically.
//!
//! If no value flows between shards, each shard runs its own commands in one transaction. Otherwise
//! this node runs the commands on data that it fetches, and commits their writes on the condition
//! that this data is unchanged. After a conflict it claims the keys and starts again. The leaders
//! then hold back other writers, so that a busy key cannot starve the commands.
//!
//! Each fetch is a transaction that also checks all earlier fetches. The commands therefore always
//! see the state of one moment, and commands that write nothing need no commit.
//!
//! A long run moves to a blocking thread, because the worker threads also run the lanes.

use std::collections::BTreeSet;
use std::mem;
use std::num::NonZeroU32;
use std::sync::LazyLock;
use std::time::Duration;

use bytes::Bytes;
use ringwood_api::error::Code;
use ringwood_env::{Random, SystemRandom};
use ringwood_node::NodeError;
use ringwood_redis::command::Command;
use ringwood_redis::interpreter::{self, Surroundings};
use ringwood_redis::program::{Batch, pack_within};
use ringwood_redis::pubsub::Emission;
use ringwood_redis::remote::{Facts, RemoteStore, Request, Setting, Split, Wanted};
use ringwood_redis::resp::{Protocol, Reply};
use ringwood_redis::script;
use ringwood_strong::model::limits::OUTPUT_LEN_MAX;
use ringwood_strong::model::{Error, Limit, OpResult, Operation};
use ringwood_strong::program::{Halt, STEP_WORK};
use tokio::time::{Instant, sleep};

use super::notify;
use super::reply_memory::ReplyMemory;
use crate::admission::{Budget, Reservation};
use crate::context::RequestContext;
use crate::data::strong::Place;
use crate::data::{Requirement, Strong, StrongWrite, Watched};
use crate::error::{Result, ServiceError};
use crate::task::spawn_blocking;

/// The limit of the random pause after a conflict, if the keys cannot be claimed. It doubles up to
/// `PAUSE_MAX`.
const FIRST_PAUSE: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_millis(64);
/// An attempt that has fetched more bytes needs one of the `LARGE_ATTEMPTS` to fetch again.
const SMALL_LEN_MAX: usize = 1 << 20;
/// The room for the replies of one shard always suffices for a few small values.
const SHARD_ROOM_MIN: usize = 4 << 10;

/// Bounds the memory of the attempts in this process. The share of one namespace is 4.
static LARGE_ATTEMPTS: LazyLock<Budget> = LazyLock::new(|| Budget::new(5));

/// Returns one reply for each command, or `None` if a `watched` key has changed. A script that needs
/// several shards fails as it does on a leader.
pub(super) async fn execute(
    strong: Strong<'_>,
    context: &RequestContext<'_>,
    commands: &[Command],
    watched: &[Watched],
    protocol: Protocol,
    memory: &mut ReplyMemory<'_>,
) -> Result<Option<Vec<Reply>>> {
    let sharding = strong.sharding();
    if let Some(split) = Split::new(commands, &sharding) {
        // Each shard gets an equal part of the room, until the room has its maximum size.
        let parts = u32::try_from(split.shards().count())
            .ok()
            .and_then(NonZeroU32::new)
            .unwrap_or(NonZeroU32::MIN);
        let room = match memory.room(strong) {
            OUTPUT_LEN_MAX.. => OUTPUT_LEN_MAX,
            room => (room / parts.get() as usize).max(SHARD_ROOM_MIN),
        };
        let programs = split.shards();
        let programs = programs
            .map(|(shard, own)| pack_within(shard, own, protocol, Batch::Transaction, room));
        let mut programs = Vec::from_iter(programs);
        for program in &mut programs {
            notify::prepare(strong, program);
        }
        let mut outputs = strong.run_all(context, programs, watched).await;
        if let Err(error) = &mut outputs
            && let Some(needed) = error.needed_room
        {
            // The output of a shard travels in one frame.
            let limit = match needed.get() as usize {
                len @ ..=OUTPUT_LEN_MAX => interpreter::exceeded_limit(
                    len.saturating_mul(parts.get() as usize).min(OUTPUT_LEN_MAX),
                ),
                _ => Limit::OutputLen,
            };
            *error = Error::from(limit).into();
        }
        let Some(mut outputs) = outputs? else {
            return Ok(None);
        };
        for output in &mut outputs {
            notify::publish(strong, context, output);
        }
        let replies = split.merge(outputs, SystemRandom.next_u64());
        return Ok(Some(
            replies.ok_or_else(ServiceError::unexpected_write_reply)?,
        ));
    }
    if commands.iter().any(script::is_call) {
        return Err(NodeError::Strong(Error::other_shard()).into());
    }
    let (mut backoff, mut claim) = (Backoff::default(), None);
    loop {
        let attempt = Attempt {
            strong,
            context,
            commands,
            watched,
            claim: claim.take(),
            seed: SystemRandom.next_u64(),
            facts: Facts::default(),
            heads_max: usize::MAX,
            permit: None,
        };
        match attempt.run(memory).await {
            Ok(replies) => return Ok(Some(replies)),
            Err(Stop::Watched) => return Ok(None),
            Err(Stop::Failed(error)) => return Err(error),
            Err(Stop::Conflict) => backoff.check(context)?,
        }
        let mut keys = Vec::from_iter(commands.iter().flat_map(Command::keys));
        keys.retain(|key| !key.is_empty());
        claim = strong.claim(&context.deadline, &keys).await;
        if claim.is_none() {
            backoff.pause().await;
        }
    }
}

/// The growing pause between attempts that conflict with other clients.
pub(super) struct Backoff(Duration);

impl Default for Backoff {
    fn default() -> Self {
        Self(FIRST_PAUSE)
    }
}

impl Backoff {
    /// Fails if the request has no time for another attempt.
    pub(super) fn check(&self, context: &RequestContext<'_>) -> Result<()> {
        if Instant::now() + self.0 < context.deadline.expires_at() {
            return Ok(());
        }
        let detail = "other clients kept changing the keys while the command read them from their \
                      shards; retry, or keep these keys in one shard";
        Err(ServiceError::new(Code::Contended, detail))
    }

    pub(super) async fn pause(&mut self) {
        sleep(self.0 * (SystemRandom.next_u64() % 256) as u32 / 256).await;
        self.0 = (self.0 * 2).min(PAUSE_MAX);
    }
}

/// Waits for one of the permits of the attempts that need much time or memory.
pub(super) async fn large_permit(
    strong: Strong<'_>,
    context: &RequestContext<'_>,
) -> Result<Reservation> {
    let permits = LARGE_ATTEMPTS.of(strong.namespace().id().into());
    permits
        .take(1, context.deadline.expires_at())
        .await
        .ok_or_else(|| {
            let detail = "too many commands are copying large values between shards; retry later";
            ServiceError::new(Code::Overloaded, detail)
        })
}

/// Returns the setting for a run that starts now.
pub(super) fn setting(strong: Strong<'_>, seed: u64) -> Setting {
    let (node, namespace) = (strong.node(), strong.namespace());
    let time = node.majority_time();
    Setting {
        sharding: strong.sharding(),
        now: time.reached,
        ttl_start: time.latest,
        seed,
        value_len_max: node.value_len_max(namespace),
        string_len_max: node.string_len_max(namespace) as usize,
        default_ttl_ms: (namespace.policy().default_ttl).map(|ttl| ttl.saturating_mul(1000)),
    }
}

/// The reason why an attempt has no replies.
enum Stop {
    /// A watched key has changed.
    Watched,
    /// A fetched key has changed. Nothing was written.
    Conflict,
    Failed(ServiceError),
}

impl From<ServiceError> for Stop {
    fn from(error: ServiceError) -> Self {
        Self::Failed(error)
    }
}

impl From<Error> for Stop {
    fn from(error: Error) -> Self {
        Self::Failed(error.into())
    }
}

/// One attempt to run the commands on this node.
struct Attempt<'a> {
    strong: Strong<'a>,
    context: &'a RequestContext<'a>,
    commands: &'a [Command],
    watched: &'a [Watched],
    /// The claim on the keys of the commands. It ends with the attempt.
    claim: Option<Place<'a>>,
    /// All runs of an attempt make the same random choices, so that they need the same rows.
    seed: u64,
    facts: Facts,
    /// The number of heads that fit into one fetch.
    heads_max: usize,
    /// Set once the attempt is large. Its runs then use a blocking thread.
    permit: Option<Reservation>,
}

/// The replies, the writes and the keyspace events of a complete run, or the data to fetch first.
type Ran = Result<(Vec<Reply>, Vec<Operation>, Vec<Emission>), Wanted>;

/// Runs `commands` from the start. Returns `None` if they need more work than `budget`.
fn interpret(
    facts: &Facts,
    setting: Setting,
    commands: &[Command],
    budget: usize,
    reports_events: bool,
) -> Result<Option<Ran>, Error> {
    let mut store = RemoteStore::new(facts, setting);
    store.set_budget(budget);
    let mut events = Vec::new();
    let around = Surroundings {
        reports_events,
        audience: None,
    };
    let replies = (commands.iter()).map(|command| {
        interpreter::execute_on_facts(&mut store, facts, around, command, &mut events)
    });
    let replies = match replies.collect() {
        Ok(replies) => replies,
        Err(Halt::WouldBlock) => Vec::new(),
        Err(Halt::Failed(error)) => return Err(error),
    };
    Ok((!store.is_over_budget()).then(|| store.finish().map(|writes| (replies, writes, events))))
}

impl Attempt<'_> {
    async fn run(mut self, memory: &mut ReplyMemory<'_>) -> Result<Vec<Reply>, Stop> {
        let mut is_checked = false;
        loop {
            let ran = match self.permit {
                None => interpret(
                    &self.facts,
                    setting(self.strong, self.seed),
                    self.commands,
                    STEP_WORK,
                    notify::reports_events(self.strong),
                )?,
                Some(_) => self.interpret_off_thread().await?,
            };
            let is_large = |ran: &Ran| ran.is_err() && self.facts.size() > SMALL_LEN_MAX;
            let Some(ran) = ran.filter(|ran| self.permit.is_some() || !is_large(ran)) else {
                self.permit = Some(large_permit(self.strong, self.context).await?);
                continue;
            };
            match ran {
                Ok((replies, writes, events)) => {
                    memory.cover(replies.iter().map(interpreter::size).sum())?;
                    if !writes.is_empty() || !is_checked && !self.watched.is_empty() {
                        self.transact(writes).await?;
                    }
                    notify::emit(self.strong, self.context.principal(), events);
                    return Ok(replies);
                }
                Err(Wanted::Heads(keys)) => self.fetch_heads(&keys).await?,
                Err(Wanted::Rows(key, rows)) => self.fetch_rows(key, rows).await?,
            }
            is_checked = true;
        }
    }

    async fn interpret_off_thread(&mut self) -> Result<Option<Ran>, Stop> {
        // The thread keeps the permit even if the client disconnects.
        let (facts, permit) = (mem::take(&mut self.facts), self.permit.take());
        let (setting, commands) = (setting(self.strong, self.seed), self.commands.to_vec());
        let reports_events = notify::reports_events(self.strong);
        let run = move || {
            (
                interpret(&facts, setting, &commands, usize::MAX, reports_events),
                facts,
                permit,
            )
        };
        let ran;
        (ran, self.facts, self.permit) = spawn_blocking(run)
            .await
            .map_err(|_| ServiceError::unexpected_reply())?;
        Ok(ran?)
    }

    /// Fetches as many heads as fit: those of `wanted`, which is sorted, and then those of the commands.
    async fn fetch_heads(&mut self, wanted: &[Bytes]) -> Result<(), Stop> {
        let named = BTreeSet::from_iter(self.commands.iter().flat_map(Command::keys));
        let is_missing = |key: &&Bytes| {
            !key.is_empty() && wanted.binary_search(key).is_err() && !self.facts.has(key)
        };
        let mut keys = Vec::from_iter(wanted);
        keys.extend(named.into_iter().filter(is_missing));
        let results = loop {
            keys.truncate(self.heads_max);
            let gets = keys.iter().map(|&key| Operation::Get { key: key.clone() });
            match self.transact(gets.collect()).await {
                Err(Stop::Failed(error))
                    if error.code() == Code::TransactionTooLarge && keys.len() > 1 =>
                {
                    self.heads_max = keys.len() / 2;
                }
                results => break results?,
            }
        };
        for (key, result) in keys.into_iter().zip(results) {
            let OpResult::Got { record } = result else {
                return Err(ServiceError::unexpected_reply().into());
            };
            self.facts.add_head(key.clone(), record)?;
        }
        Ok(())
    }

    async fn fetch_rows(&mut self, key: Bytes, rows: Vec<Bytes>) -> Result<(), Stop> {
        let request = Request::ReadRows {
            key: key.clone(),
            rows: rows.clone(),
        };
        let read = request.on(self.strong.sharding().of_key(&key));
        let values: Option<Vec<Option<Bytes>>> = match &self.transact(vec![read]).await?[..] {
            [OpResult::Ran { output }] => Request::output(output),
            _ => None,
        };
        let values = values.ok_or_else(ServiceError::unexpected_reply)?;
        Ok(self.facts.add_rows(&key, rows.into_iter().zip(values))?)
    }

    /// Runs `operations`, provided that the watched and the fetched keys are unchanged.
    async fn transact(&self, operations: Vec<Operation>) -> Result<Vec<OpResult>, Stop> {
        let watched = (self.watched.iter()).map(|one| (one.key.clone(), one.check.clone()));
        let claim = self.claim.as_ref().map_or_else(Vec::new, Place::conditions);
        let claim = claim.into_iter().map(|one| (one.key, one.check));
        let checks = watched.chain(self.facts.checks()).chain(claim);
        let checks = checks.map(|(key, check)| Requirement::Key(key, check));
        let (checks, branches) = (checks.collect(), (operations, Vec::new()));
        let write = StrongWrite::default();
        let verdict = (self.strong.transact(self.context, checks, branches, write)).await?;
        match verdict.failed {
            None => Ok(verdict.results),
            Some(index) if (index as usize) < self.watched.len() => Err(Stop::Watched),
            Some(_) => Err(Stop::Conflict),
        }
    }
}
