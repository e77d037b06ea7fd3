//! [`Lines`]: the scripts of each namespace that wait to run across shards.
//!
//! The scripts of a job queue all use the same few keys, so concurrent attempts would only abort each other.
//! A node therefore runs one batch at a time for each namespace. The connection that has waited longest is
//! its *sender*, and takes along the calls that have arrived meanwhile. They share one two-phase commit.
//!
//! # Invariants
//! - `line-1`: a call runs again on its own only if the sender knows that it had no effect.

use std::collections::{BTreeMap, VecDeque};
use std::mem;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ringwood_redis::remote::Facts;
use ringwood_redis::speculation::{Calls, Output, Speculation};
use ringwood_types::NamespaceId;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::Driver;
use crate::data::redis::combine::sender_lost;
use crate::data::redis::errors;
use crate::error::Result;
use crate::waits::WaitKind;

/// A batch takes no further client once it has this many commands.
pub(super) const COMMANDS_MAX: usize = 128;
/// A batch has the deadline of its sender. The deadline of a member may be later by this much.
const DEADLINE_SLACK: Duration = Duration::from_millis(500);
/// The idle lines are dropped, with their guesses, once a node has more lines than this.
const LINES_KEPT: usize = 8;

#[derive(Default)]
pub(super) struct Lines(Mutex<BTreeMap<NamespaceId, Arc<Line>>>);

#[derive(Default)]
struct Line {
    waiting: Mutex<VecDeque<Member>>,
    /// The data that the latest batches have left. The sender holds this lock, which is fair.
    guesses: tokio::sync::Mutex<Facts>,
}

struct Member {
    calls: Calls,
    due: Instant,
    answer: oneshot::Sender<Result<Output>>,
}

impl Lines {
    /// Runs `calls` in one of the next batches.
    pub(super) async fn run(&self, driver: &Driver<'_>, calls: Calls) -> Result<Output> {
        let (line, deadline) = (
            self.line(driver.strong.namespace().id()),
            &driver.context.deadline,
        );
        let ((answer, mut answered), due) = (oneshot::channel(), deadline.expires_at());
        lock(&line.waiting).push_back(Member { calls, due, answer });
        loop {
            let timer = deadline.tag().time(WaitKind::Leader);
            let mut guesses = tokio::select! {
                biased;
                answer = &mut answered => return answer.unwrap_or_else(|_| Err(sender_lost())),
                guesses = line.guesses.lock() => guesses,
            };
            drop(timer);
            send(driver, line.next_batch(due), &mut guesses).await;
        }
    }

    fn line(&self, namespace: NamespaceId) -> Arc<Line> {
        let mut lines = lock(&self.0);
        let line = Arc::clone(lines.entry(namespace).or_default());
        if lines.len() > LINES_KEPT {
            lines.retain(|_, line| Arc::strong_count(line) > 1);
        }
        line
    }
}

impl Line {
    fn next_batch(&self, due: Instant) -> Vec<Member> {
        let (mut waiting, mut batch, mut commands) = (lock(&self.waiting), Vec::new(), 0);
        for member in mem::take(&mut *waiting) {
            if commands >= COMMANDS_MAX || member.due > due + DEADLINE_SLACK {
                waiting.push_back(member);
            } else if !member.answer.is_closed() {
                commands += member.calls.commands.len();
                batch.push(member);
            }
        }
        batch
    }
}

/// Runs one batch, and answers its members.
async fn send(driver: &Driver<'_>, batch: Vec<Member>, guesses: &mut Facts) {
    let (clients, answers): (_, Vec<_>) =
        batch.into_iter().map(|one| (one.calls, one.answer)).unzip();
    let speculation = Speculation::shared(clients, mem::take(guesses));
    let mut outputs = driver.run(speculation, None).await.map(|done| {
        let outputs;
        (outputs, *guesses) = done.unwrap_or_default();
        outputs.into_iter()
    });
    for answer in answers {
        let _ = answer.send(match &mut outputs {
            Ok(outputs) => outputs.next().ok_or_else(sender_lost),
            // INVARIANT line-1
            Err(error) if error.is_moved || errors::may_concern_one_command(error) => {
                Ok(Output::default())
            }
            Err(error) => Err(error.clone()),
        });
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
