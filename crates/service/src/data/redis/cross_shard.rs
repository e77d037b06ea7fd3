//! Runs scripts whose keys are in several shards.
//!
//! This node drives a [`Speculation`]: it runs the scripts on a blocking thread, fetches their data and
//! commits their writes. After a conflict it claims the keys, so that a busy key cannot starve a script.
//! `line` lets concurrent calls share these steps.

mod line;

use std::collections::BTreeSet;
use std::future::pending;
use std::mem;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use futures_util::future::try_join_all;
use ringwood_api::error::Code;
use ringwood_env::{Random, SystemRandom};
use ringwood_node::Namespace;
use ringwood_redis::command::Command;
use ringwood_redis::interpreter::{self, Surroundings};
use ringwood_redis::remote::Facts;
use ringwood_redis::resp::Reply;
use ringwood_redis::script;
use ringwood_redis::speculation::{Calls, Output, Run, Speculation};
use ringwood_strong::model::Error;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::reply_memory::ReplyMemory;
use super::sharded::{self, Backoff};
use super::{Redis, notify};
use crate::admission::Reservation;
use crate::context::RequestContext;
use crate::data::strong::Place;
use crate::data::{Strong, Watched};
use crate::error::{Result, ServiceError};
use crate::task::spawn_blocking;
use crate::telemetry::Page;

/// Scripts with more keys than this claim the whole namespace, unless their token has a prefix.
const CLAIMED_KEYS_MAX: usize = 2000;
/// A script fails after this many claims of the whole namespace, because each one stalls all writers.
const NAMESPACE_CLAIMS_MAX: usize = 8;
/// A claim lapses after a second, so a longer attempt renews it.
const RENEWAL_INTERVAL: Duration = Duration::from_millis(250);

/// The state that the connections of a node share.
#[derive(Default)]
pub(super) struct State {
    lines: line::Lines,
    scripts: AtomicU64,
    conflicts: AtomicU64,
}

impl State {
    pub(super) fn render(&self, page: &mut Page) {
        page.single(
            "ringwood_resp_cross_shard_scripts_total",
            "counter",
            "Redis scripts that this node has run with keys of several shards.",
            self.scripts.load(Relaxed),
        );
        page.single(
            "ringwood_resp_cross_shard_conflicts_total",
            "counter",
            "Times that such scripts started again because another client had changed their keys.",
            self.conflicts.load(Relaxed),
        );
    }
}

/// Runs the first of the independent `commands`, and returns their replies. There are none if the first
/// command needs a [`transaction`] of its own.
pub(super) async fn pipeline(
    redis: Redis<'_>,
    strong: Strong<'_>,
    context: &RequestContext<'_>,
    commands: &[Command],
    room: usize,
) -> Result<Vec<Reply>> {
    let commands = &commands[..commands.len().min(line::COMMANDS_MAX)];
    let namespace = admit(strong, context, commands)?;
    let driver = Driver::new(redis, &namespace, context, &[])?;
    let calls = Calls {
        commands: commands.to_vec(),
        room,
    };
    let output = driver.state.lines.run(&driver, calls).await?;
    Ok(driver.deliver(commands, output))
}

/// Runs `commands` atomically. Returns `None` if a `watched` key has changed.
pub(super) async fn transaction(
    redis: Redis<'_>,
    strong: Strong<'_>,
    context: &RequestContext<'_>,
    commands: &[Command],
    watched: &[Watched],
    memory: &mut ReplyMemory<'_>,
) -> Result<Option<Vec<Reply>>> {
    let namespace = admit(strong, context, commands)?;
    let driver = Driver::new(redis, &namespace, context, watched)?;
    let done = driver
        .run(Speculation::atomic(commands.to_vec()), Some(memory))
        .await?;
    Ok(done.and_then(|(mut outputs, _)| Some(driver.deliver(commands, outputs.pop()?))))
}

/// Charges `commands` to the rate limit, and returns a handle with which their fetches cost nothing more.
fn admit(
    strong: Strong<'_>,
    context: &RequestContext<'_>,
    commands: &[Command],
) -> Result<Arc<Namespace>> {
    let (node, namespace) = (strong.node(), strong.namespace());
    node.admit_commands(namespace, commands.len() as u64)?;
    context.caller.spans_shards.store(true, Relaxed);
    Ok(match namespace.policy().requests_per_second {
        Some(_) => Arc::new(namespace.without_rate_limit()),
        None => Arc::clone(namespace),
    })
}

/// Performs the steps of a speculation on behalf of one request.
struct Driver<'a> {
    state: &'a State,
    strong: Strong<'a>,
    context: &'a RequestContext<'a>,
    watched: &'a [Watched],
}

/// The state that moves to the thread of each run.
#[derive(Default)]
struct Work {
    speculation: Speculation,
    /// The thread of a long run keeps this permit even if the client disconnects.
    permit: Option<Reservation>,
}

impl<'a> Driver<'a> {
    fn new(
        redis: Redis<'a>,
        namespace: &'a Arc<Namespace>,
        context: &'a RequestContext<'a>,
        watched: &'a [Watched],
    ) -> Result<Self> {
        Ok(Self {
            state: &redis.state.cross_shard,
            strong: Strong::new(redis.backend, redis.waiters, namespace)?,
            context,
            watched,
        })
    }

    /// Makes attempts until one commits. Returns `None` if a watched key has changed.
    async fn run(
        &self,
        speculation: Speculation,
        mut memory: Option<&mut ReplyMemory<'_>>,
    ) -> Result<Option<(Vec<Output>, Facts)>> {
        let mut work = Work {
            speculation,
            permit: None,
        };
        let (mut backoff, mut claim, mut keys) = (Backoff::default(), None, BTreeSet::new());
        let (mut namespace_claims, began) = (0, self.strong.node().majority_time().reached);
        loop {
            let run = tokio::select! {
                run = self.prepare(&mut work) => run?,
                never = self.renew(&mut claim) => never,
            };
            if let Some(memory) = &mut memory {
                let replies = run.outputs.iter().flat_map(|output| &output.replies);
                memory.cover(replies.map(interpreter::size).sum())?;
            }
            // INVARIANT speculation-2
            match self.commit(&work.speculation, &run, claim.take()).await {
                Ok(true) => return Ok(Some(work.speculation.finish(run)?)),
                Ok(false) => return Ok(None),
                Err(error) if error.code() == Code::Contended => backoff.check(self.context)?,
                Err(error) => return Err(error),
            }
            self.state.conflicts.fetch_add(1, Relaxed);
            let used = run.keys();
            let needs_namespace = run.has_listed() || used.len() > CLAIMED_KEYS_MAX;
            // The clients of a batch have different rights, so each must make such a claim on its own.
            if needs_namespace && let Some(outputs) = work.speculation.dissolve() {
                return Ok(Some((outputs, Facts::default())));
            }
            backoff.pause().await;
            claim = if needs_namespace && self.may_claim_namespace() {
                namespace_claims += 1;
                if namespace_claims > NAMESPACE_CLAIMS_MAX {
                    return Err(keys_keep_changing());
                }
                work.speculation.stop_clock(began);
                self.strong.claim_all(&self.context.deadline).await
            } else {
                keys.extend(used.into_iter().take(CLAIMED_KEYS_MAX).cloned());
                self.strong
                    .claim(&self.context.deadline, &Vec::from_iter(&keys))
                    .await
            };
        }
    }

    /// Runs the commands until the shards have confirmed all their reads.
    async fn prepare(&self, work: &mut Work) -> Result<Run> {
        // All runs of an attempt make the same random choices, so that they need the same data.
        let seed = SystemRandom.next_u64();
        work.speculation.begin_attempt();
        loop {
            let run = self.run_once(work, seed).await?;
            if self.confirm(&mut work.speculation, &run).await? && !work.speculation.adapt(&run) {
                return Ok(run);
            }
        }
    }

    async fn run_once(&self, work: &mut Work, seed: u64) -> Result<Run> {
        if work.speculation.is_long() && work.permit.is_none() {
            work.permit = Some(sharded::large_permit(self.strong, self.context).await?);
        }
        let (moved, setting) = (mem::take(work), sharded::setting(self.strong, seed));
        let (reports_events, audience) = (
            notify::reports_events(self.strong),
            self.strong.hub().audience(),
        );
        // The channel closes when the request is dropped.
        let (request, _waiting) = oneshot::channel::<()>();
        let due = self.context.deadline.expires_at();
        let is_cancelled = move || request.is_closed() || Instant::now() >= due;
        let thread = spawn_blocking(move || {
            let around = Surroundings {
                reports_events,
                audience: Some(&audience),
            };
            (moved.speculation.run(setting, around, &is_cancelled), moved)
        });
        let run;
        (run, *work) = thread.await.map_err(|_| ServiceError::unexpected_reply())?;
        Ok(run)
    }

    /// Fetches the data that `run` has guessed or lacked. Returns whether the run is valid.
    async fn confirm(&self, speculation: &mut Speculation, run: &Run) -> Result<bool> {
        let mut is_valid = true;
        loop {
            // A direct read would succeed even after the deadline.
            if Instant::now() >= self.context.deadline.expires_at() {
                return Err(Error::TimedOut.into());
            }
            let fetches = speculation.fetches(run);
            if fetches.is_empty() {
                return Ok(is_valid);
            }
            let calls = fetches
                .iter()
                .map(|fetch| self.strong.run(self.context, fetch.program.clone(), &[]));
            let results = try_join_all(Vec::from_iter(calls)).await?;
            for (fetch, ran) in fetches.into_iter().zip(results) {
                is_valid &= !speculation.absorb(fetch, &ran.output.unwrap_or_default())?;
            }
        }
    }

    /// Returns whether the watched keys were unchanged. The claim ends with the commit.
    async fn commit(
        &self,
        speculation: &Speculation,
        run: &Run,
        claim: Option<Place<'_>>,
    ) -> Result<bool> {
        let (programs, mut conditions) = (speculation.commit(run), self.watched.to_vec());
        if programs.is_empty() && conditions.is_empty() {
            return Ok(true);
        }
        if let Some(claim) = &claim {
            conditions.extend(run.first_written_keys().map(|key| claim.condition(key)));
        }
        Ok(self
            .strong
            .run_all(self.context, programs, &conditions)
            .await?
            .is_some())
    }

    /// A token with a prefix must not hold back the writers of other keys.
    fn may_claim_namespace(&self) -> bool {
        self.context.principal().prefix_scope().is_none()
    }

    async fn renew(&self, claim: &mut Option<Place<'_>>) -> ! {
        let Some(claim) = claim else {
            pending::<!>().await;
        };
        loop {
            sleep(RENEWAL_INTERVAL).await;
            // The commit checks the reads even if the claim has lapsed.
            let _ = claim.join(&self.context.deadline).await;
        }
    }

    /// Publishes the messages of the committed `commands`, and returns their replies.
    fn deliver(&self, commands: &[Command], output: Output) -> Vec<Reply> {
        let scripts = commands[..output.replies.len()]
            .iter()
            .filter(|one| script::is_bound(one.args()));
        self.state
            .scripts
            .fetch_add(scripts.count() as u64, Relaxed);
        notify::emit(self.strong, self.context.principal(), output.emissions);
        output.replies
    }
}

fn keys_keep_changing() -> ServiceError {
    let detail = "keys kept changing while the script read them from their shards; \
                  run SCAN in the client, and pass fewer keys to each script";
    ServiceError::new(Code::Contended, detail)
}
