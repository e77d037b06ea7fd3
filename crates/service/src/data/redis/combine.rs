//! Combines the commands with which many connections add to one collection at the same time.
//!
//! Each log entry holds all changed nodes of a collection, which are far larger than one element. While a
//! write of the key is in flight, further commands therefore gather in a *batch*. The first of them is its
//! *sender*, which runs the batch as one pipeline and passes the replies on. Each connection has
//! authorized its own command, and audits its own reply.
//!
//! The calls of one loaded script on one shard by callers with the same rights also gather. A script that
//! meets a limit fails its whole program, so that halves the size of its batches for a while.
//!
//! # Invariants
//! - `combine-1`: a command runs again on its own only if the sender knows that it had no effect.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use std::{iter, mem};

use bytes::Bytes;
use ringwood_api::error::{Code, Outcome};
use ringwood_redis::command::{Command, Id};
use ringwood_redis::program::{Batch, pack_within};
use ringwood_redis::resp::Protocol;
use ringwood_redis::script;
use ringwood_strong::model::ShardId;
use ringwood_strong::model::limits::{OUTPUT_LEN_MAX, RECORDED_OUTPUT_LEN_MAX};
use ringwood_types::NamespaceId;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use super::{errors, notify};
use crate::context::RequestContext;
use crate::data::strong::Strong;
use crate::error::{Result, ServiceError};
use crate::waits::WaitKind;

/// The most commands that join a sender. Their usual replies fit into an idempotency record.
const MEMBERS_MAX: usize = 63;
/// The limits on a command in a batch.
const ARGUMENTS_MAX: usize = 32;
const COMMAND_LEN_MAX: usize = 4 << 10;
/// The longest wait for the write in flight. It bounds the added latency where commits are slow.
const GATHER_MAX: Duration = Duration::from_millis(2);
/// A batch has the deadline of its sender. The deadline of a member may differ by this much.
const DEADLINE_SLACK: Duration = Duration::from_millis(50);
/// The combiner forgets all scripts when it knows this many.
const SCRIPTS_MAX: usize = 1024;
/// The batches of a script may double in size after this many calls without a failure.
const CALLS_PER_DOUBLING: u32 = 2048;

type LineKey = (NamespaceId, Subject);

/// The properties that all commands of a batch share.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Subject {
    Collection {
        key: Bytes,
        is_resp3: bool,
    },
    /// The binding has the protocol and the caller's rights. A scope also affects published messages.
    Script {
        binding: Bytes,
        has_scope: bool,
        shard: ShardId,
    },
}

/// An encoded reply, or `None` if the command has had no effect and must run on its own.
type Answer = Result<Option<Bytes>>;

/// The collections and the scripts that the connections of a node are using.
#[derive(Default)]
pub(super) struct Combiner {
    lines: Mutex<BTreeMap<LineKey, Line>>,
    /// The scripts that have run.
    scripts: Mutex<BTreeMap<LineKey, Sharing>>,
}

/// Limits the number of calls of one script that share a program.
struct Sharing {
    calls_max: usize,
    /// The number of calls since the limit has changed.
    calls: u32,
}

#[derive(Default)]
struct Line {
    /// The senders that are gathering or in flight.
    senders: usize,
    /// The deadline of the sender that is gathering, and the way to pass `members` to it.
    gathering: Option<(Instant, oneshot::Sender<Vec<Member>>)>,
    members: Vec<Member>,
}

struct Member {
    command: Command,
    answer: oneshot::Sender<Answer>,
}

enum Role<'a> {
    /// A sender, with the receiver of its members unless it starts at once.
    Sender(Place<'a>, Option<oneshot::Receiver<Vec<Member>>>),
    Member(oneshot::Receiver<Answer>),
    /// The first call of a script, which runs alone.
    Trial,
}

/// Counts a sender in its line. Dropping it lets the next batch start.
struct Place<'a> {
    combiner: &'a Combiner,
    key: LineKey,
}

/// Returns whether `command` can be in a batch. A rate limit would refuse a batch as a whole.
#[inline]
pub(super) fn accepts(strong: Strong<'_>, command: &Command) -> bool {
    let args = command.args();
    let operands = match command.spec().id {
        Id::EvalSha | Id::FCall if script::is_bound(args) => &args[2..],
        _ if command.spec().adds_elements() => args,
        _ => return false,
    };
    operands.len() <= ARGUMENTS_MAX
        && operands.iter().map(Bytes::len).sum::<usize>() <= COMMAND_LEN_MAX
        && strong.namespace().policy().requests_per_second.is_none()
        && !notify::reports_events(strong)
}

impl Combiner {
    /// Runs an [accepted](accepts) command, whose key is in `shard`.
    pub(super) async fn run(
        &self,
        strong: Strong<'_>,
        context: &RequestContext<'_>,
        shard: ShardId,
        command: &Command,
        protocol: Protocol,
    ) -> Answer {
        let key = (
            strong.namespace().id(),
            Subject::of(command, shard, context, protocol),
        );
        let script_key = script::is_call(command).then(|| key.clone());
        let members_max = match &script_key {
            Some(key) => self.scripts().get_mut(key).map(Sharing::count_call),
            None => Some(MEMBERS_MAX),
        };
        let role = match members_max {
            Some(0) => return Ok(None),
            Some(max) => self.join(key, command, context.deadline.expires_at(), max),
            None => Role::Trial,
        };
        let (place, members) = match role {
            Role::Trial => (None, Vec::new()),
            Role::Sender(place, None) => (Some(place), Vec::new()),
            Role::Sender(place, Some(members)) => {
                let members = Box::pin(place.gather(members)).await;
                (Some(place), members)
            }
            Role::Member(answer) => {
                let _timer = context.deadline.tag().time(WaitKind::Leader);
                return answer.await.unwrap_or_else(|_| Err(sender_lost()));
            }
        };
        let commands =
            Vec::from_iter(iter::once(command).chain(members.iter().map(|one| &one.command)));
        let room = if script_key.is_some() {
            RECORDED_OUTPUT_LEN_MAX
        } else {
            OUTPUT_LEN_MAX
        };
        let mut program = pack_within(
            shard,
            commands.iter().copied(),
            protocol,
            Batch::Pipeline,
            room,
        );
        script::omit_repeated_sources(&mut program, commands);
        let ran = strong.run(context, program, &[]).await;
        drop(place);
        if let (Ok(ran), []) = (&ran, &members[..]) {
            context.caller.set_program_revision(ran.revision);
        }
        let mut output =
            ran.and_then(|ran| ran.output.ok_or_else(ServiceError::unexpected_write_reply));
        if let Some(key) = script_key {
            self.note_script(key, 1 + members.len(), output.as_ref().err());
        }
        if let Ok(output) = &mut output {
            notify::publish(strong, context, output);
        }
        distribute(output, members)
    }

    /// Records the outcome of a program that consisted of `calls` calls of one script.
    fn note_script(&self, key: LineKey, calls: usize, error: Option<&ServiceError>) {
        let calls_max = match error {
            None => 1 + MEMBERS_MAX,
            Some(error)
                if error.needed_room.is_some() || errors::may_concern_one_command(error) =>
            {
                (calls / 2).max(1)
            }
            Some(_) => return,
        };
        let mut scripts = self.scripts();
        if scripts.len() == SCRIPTS_MAX {
            scripts.clear();
        }
        let new = || Sharing {
            calls_max,
            calls: 0,
        };
        let sharing = scripts.entry(key).or_insert_with(new);
        if calls_max < sharing.calls_max {
            *sharing = new();
        }
    }

    fn join(&self, key: LineKey, command: &Command, due: Instant, members_max: usize) -> Role<'_> {
        let mut lines = self.lines();
        let line = lines.entry(key.clone()).or_default();
        if let Some((shared, _)) = line.gathering
            && shared.max(due) - shared.min(due) <= DEADLINE_SLACK
        {
            let ((answer, receiver), command) = (oneshot::channel(), command.clone());
            line.members.push(Member { command, answer });
            if line.members.len() >= members_max {
                line.close();
            }
            return Role::Member(receiver);
        }
        line.senders += 1;
        let members = (line.senders > 1 && line.gathering.is_none()).then(|| {
            let (sender, receiver) = oneshot::channel();
            line.gathering = Some((due, sender));
            receiver
        });
        Role::Sender(
            Place {
                combiner: self,
                key,
            },
            members,
        )
    }

    fn lines(&self) -> MutexGuard<'_, BTreeMap<LineKey, Line>> {
        self.lines.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn scripts(&self) -> MutexGuard<'_, BTreeMap<LineKey, Sharing>> {
        self.scripts.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Sharing {
    /// Counts a call, and returns the most members that its batch may have.
    fn count_call(&mut self) -> usize {
        self.calls += 1;
        if self.calls == CALLS_PER_DOUBLING {
            (self.calls, self.calls_max) = (0, (2 * self.calls_max).min(1 + MEMBERS_MAX));
        }
        self.calls_max - 1
    }
}

impl Subject {
    fn of(
        command: &Command,
        shard: ShardId,
        context: &RequestContext<'_>,
        protocol: Protocol,
    ) -> Self {
        match script::is_call(command) {
            true => Self::Script {
                binding: command.args()[0].clone(),
                has_scope: context.principal().scope().is_some(),
                shard,
            },
            false => Self::Collection {
                key: command.args()[1].clone(),
                is_resp3: protocol == Protocol::Resp3,
            },
        }
    }
}

impl Line {
    /// Passes the members to the sender that is gathering.
    fn close(&mut self) {
        if let Some((_, sender)) = self.gathering.take()
            && let Err(unsent) = sender.send(mem::take(&mut self.members))
        {
            for member in unsent {
                let _ = member.answer.send(Ok(None));
            }
        }
    }
}

impl Place<'_> {
    async fn gather(&self, mut members: oneshot::Receiver<Vec<Member>>) -> Vec<Member> {
        if let Ok(members) = timeout(GATHER_MAX, &mut members).await {
            return members.unwrap_or_default();
        }
        if let Some(line) = self.combiner.lines().get_mut(&self.key) {
            line.close();
        }
        members.try_recv().unwrap_or_default()
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        let mut lines = self.combiner.lines();
        if let Some(line) = lines.get_mut(&self.key) {
            line.close();
            line.senders -= 1;
            if line.senders == 0 {
                lines.remove(&self.key);
            }
        }
    }
}

/// Answers the members from the `output` of their batch, and returns the sender's own answer.
fn distribute(output: Result<Vec<Bytes>>, members: Vec<Member>) -> Answer {
    let mut replies = output.map(Vec::into_iter);
    let is_shared = !members.is_empty();
    // INVARIANT combine-1: a pipeline that stops early has not run its other commands.
    let mut next_answer = || match &mut replies {
        Ok(replies) => Ok(replies.next()),
        Err(error) if error.needed_room.is_some() => Ok(None),
        Err(error) if is_shared && errors::may_concern_one_command(error) => Ok(None),
        Err(error) => Err(error.clone()),
    };
    let own = next_answer();
    for member in members {
        let _ = member.answer.send(next_answer());
    }
    own
}

pub(super) fn sender_lost() -> ServiceError {
    let detail = "the command shared a write with a connection that has been killed";
    ServiceError::new(Code::Unavailable, detail).with_outcome(Outcome::Unknown)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_of_a_script_shrink_after_a_failure_and_grow_again() {
        let (combiner, binding, has_scope) = (Combiner::default(), Bytes::new(), false);
        let key = (
            NamespaceId::new(1),
            Subject::Script {
                binding,
                has_scope,
                shard: ShardId::new(0),
            },
        );
        let members_max = || combiner.scripts().get_mut(&key).unwrap().count_call();
        let refused = ServiceError::new(Code::QuotaExceeded, "full");
        for (calls, error, expected) in [
            (1, None, 63),
            (20, Some(&refused), 9),
            (5, None, 9),
            (1, Some(&refused), 0),
        ] {
            combiner.note_script(key.clone(), calls, error);
            assert_eq!(members_max(), expected);
        }
        let mut limits = Vec::from_iter((0..8 * CALLS_PER_DOUBLING).map(|_| members_max()));
        limits.dedup();
        assert_eq!(limits, [0, 1, 3, 7, 15, 31, 63]);
    }

    #[tokio::test(start_paused = true)]
    async fn combine_1_member_runs_again_only_if_it_had_no_effect() {
        let (combiner, due) = (Combiner::default(), Instant::now());
        let command = Command::parse(["lpush", "k", "v"].map(Bytes::from).into()).unwrap();
        let subject = Subject::Collection {
            key: "k".into(),
            is_resp3: false,
        };
        let join = || {
            combiner.join(
                (NamespaceId::new(1), subject.clone()),
                &command,
                due,
                MEMBERS_MAX,
            )
        };
        let refused = ServiceError::new(Code::QuotaExceeded, "full");
        for (output, expected) in [
            (Ok(vec!["1".into(), "2".into()]), Ok(Some(Bytes::from("2")))),
            (Ok(vec!["1".into()]), Ok(None)),
            (Err(refused), Ok(None)),
            (Err(sender_lost()), Err(Outcome::Unknown)),
        ] {
            let (
                Role::Sender(_first, None),
                Role::Sender(place, Some(members)),
                Role::Member(answer),
            ) = (join(), join(), join())
            else {
                panic!("the commands have not formed a batch");
            };
            let own = distribute(output, place.gather(members).await);
            assert_eq!(own.is_ok(), expected.is_ok());
            assert_eq!(
                answer.await.unwrap().map_err(|error| error.outcome()),
                expected
            );
        }
        assert!(combiner.lines().is_empty());
    }
}
