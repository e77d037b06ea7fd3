//! Commands that wait for an element, such as `BLPOP`.
//!
//! A program never waits. The node that has the client's connection attempts the command, waits
//! until one of its keys changes, and attempts it again. The shard holds no claim on an element, so
//! a client that disconnects while it waits takes nothing.
//!
//! The waiters for a key on one node form a queue, and only the first one watches the key. A push
//! therefore causes one attempt per node, and a node serves its clients in the order of arrival.
//! When the first waiter leaves, the next one makes an attempt of its own.

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use ringwood_redis::command::{Command, Id};
use ringwood_redis::resp::{Protocol, Reply};
use ringwood_types::NamespaceId;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until};

use super::database::{Database, Position};
use super::errors;
use crate::admission::{Deadline, GaugeGuard, WaiterPermit};
use crate::context::{Caller, RequestContext};
use crate::error::{Result, ServiceError};
use crate::gate::Pass;

/// The maximum number of keys that one command can wait for.
const KEYS_MAX: usize = 1024;
/// The estimated memory of one key's place in a queue and of its watch, in bytes.
const KEY_OVERHEAD: usize = 2 << 10;

/// The pause after a temporary failure of the shard.
const FAILURE_PAUSE: Duration = Duration::from_millis(250);

/// The result of the first attempt of a command.
pub(super) enum Attempt<'a> {
    Done(Reply),
    Blocked(Box<Blocked<'a>>),
}

/// A command that waits for an element. Dropping it ends the wait.
pub struct Blocked<'a> {
    database: Database<'a>,
    command: Command,
    protocol: Protocol,
    caller: Caller,
    /// The line of the audit log, until the command ends.
    pub(super) pass: Option<Pass>,
    deadline: Deadline,
    /// The end of the wait. `None` waits for ever.
    until: Option<Instant>,
    place: Place<'a>,
    /// The keys that this waiter watches, and their state before the last attempt.
    watched: Position,
    /// The error of the last watch or attempt.
    failure: Option<ServiceError>,
    _permit: WaiterPermit,
    _counted: Option<GaugeGuard<'a>>,
}

impl<'a> Blocked<'a> {
    /// Attempts a blocking command, and joins the queues of its keys if it finds no element.
    pub(super) async fn attempt(
        database: Database<'a>,
        context: &RequestContext<'_>,
        command: &Command,
        protocol: Protocol,
    ) -> Result<Attempt<'a>> {
        if command.keys().count() > KEYS_MAX {
            let text = format!("ERR a blocking command can wait for at most {KEYS_MAX} keys");
            return Ok(Attempt::Done(Reply::error(text)));
        }
        let started = Instant::now();
        let reply = database.run(context, command, protocol).await?;
        let Some(Ok(timeout)) = command.blocking().filter(|_| is_null(&reply)) else {
            return Ok(Attempt::Done(reply));
        };
        let redis = database.redis;
        // The second key of a move is its destination.
        let is_move = matches!(command.spec().id, Id::BLMove | Id::BRPopLPush);
        let sources = command.keys().take(if is_move { 1 } else { usize::MAX });
        Ok(Attempt::Blocked(Box::new(Self {
            _permit: redis.waiters.admit()?,
            _counted: GaugeGuard::below(&redis.state.clients.blocked, usize::MAX),
            place: redis.state.queues.join(database.namespace.id(), sources),
            until: started.checked_add(timeout).filter(|_| !timeout.is_zero()),
            database,
            command: command.clone(),
            protocol,
            caller: context.caller.clone(),
            pass: None,
            deadline: context.deadline,
            watched: Position::new(),
            failure: None,
        })))
    }

    /// Returns an estimate of the memory that the wait uses, in bytes.
    #[must_use]
    pub fn retained_len(&self) -> usize {
        let keys = self.place.keys.iter();
        keys.map(|(_, key)| KEY_OVERHEAD + 2 * key.len()).sum()
    }

    /// Waits until another attempt may succeed, or the command must end. It takes no element, so
    /// the caller can check that the client is still connected right before the attempt.
    pub async fn changed(&mut self) {
        let context = RequestContext {
            caller: &self.caller,
            deadline: self.deadline.restarted(),
            request_id: "redis",
        };
        let timeout = async {
            match self.until {
                Some(until) => sleep_until(until).await,
                None => pending().await,
            }
        };
        let change = async {
            tokio::select! {
                () = sleep(FAILURE_PAUSE), if self.failure.is_some() => {}
                () = self.place.promoted.notified() => {}
                changed = self.database.changed(&context, &self.watched) => changed?,
            }
            // ORDER: the position precedes the attempt, so that a push after the attempt is a change.
            let context = RequestContext {
                deadline: context.deadline.restarted(),
                ..context
            };
            self.database.position(&context, self.place.led()).await
        };
        let change = (self.database.redis.gate).while_valid(context.principal(), change);
        tokio::select! {
            () = timeout => {}
            position = change => match position.flatten() {
                Ok(position) => (self.watched, self.failure) = (position, None),
                Err(error) => self.fail(error),
            },
        }
    }

    /// Makes another attempt. Returns `None` if the command keeps waiting, as it also does while its
    /// shard is unavailable.
    pub(super) async fn retry(&mut self, context: &RequestContext<'_>) -> Result<Option<Reply>> {
        let has_expired = self.until.is_some_and(|until| until <= Instant::now());
        if !has_expired && self.failure.is_none() {
            match (self.database.run(context, &self.command, self.protocol)).await {
                Ok(reply) => return Ok((!is_null(&reply)).then_some(reply)),
                Err(error) => self.fail(error),
            }
        }
        match &self.failure {
            // A null would claim that there is no element.
            Some(error) if has_expired || !errors::is_temporary(error) => Err(error.clone()),
            _ => Ok(has_expired.then_some(Reply::NullArray)),
        }
    }

    fn fail(&mut self, error: ServiceError) {
        (self.watched, self.failure) = (Position::new(), Some(error));
    }
}

fn is_null(reply: &Reply) -> bool {
    match reply {
        Reply::Encoded(bytes) => matches!(&bytes[..], b"*-1\r\n" | b"$-1\r\n" | b"_\r\n"),
        reply => matches!(reply, Reply::Null | Reply::NullArray),
    }
}

/// The waiters for one key, by ticket.
type Queue = BTreeMap<u64, Arc<Notify>>;

/// The queues of all keys that have waiters on this node.
#[derive(Default)]
pub(super) struct Queues {
    by_key: Mutex<BTreeMap<(NamespaceId, Bytes), Queue>>,
    last_ticket: AtomicU64,
}

/// One waiter's place in the queues of its keys.
struct Place<'a> {
    queues: &'a Queues,
    ticket: u64,
    keys: BTreeSet<(NamespaceId, Bytes)>,
    /// Signals that the waiter has become the first of a queue.
    promoted: Arc<Notify>,
}

impl Queues {
    fn join<'a, 'k>(
        &'a self,
        namespace: NamespaceId,
        keys: impl Iterator<Item = &'k Bytes>,
    ) -> Place<'a> {
        // A queue outlives the input buffer that the keys are slices of.
        let keys = keys.map(|key| (namespace, Bytes::copy_from_slice(key)));
        let (keys, promoted) = (BTreeSet::from_iter(keys), Arc::new(Notify::new()));
        let mut by_key = self.lock();
        let ticket = self.last_ticket.fetch_add(1, Relaxed);
        for key in &keys {
            let queue = by_key.entry(key.clone()).or_default();
            if queue.is_empty() {
                promoted.notify_one();
            }
            queue.insert(ticket, Arc::clone(&promoted));
        }
        Place {
            queues: self,
            ticket,
            keys,
            promoted,
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<(NamespaceId, Bytes), Queue>> {
        self.by_key.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Place<'_> {
    /// Returns the keys for which this waiter is the first.
    fn led(&self) -> Vec<Bytes> {
        let by_key = self.queues.lock();
        let is_first = |key: &&_| by_key[*key].keys().next() == Some(&self.ticket);
        let led = self.keys.iter().filter(is_first);
        led.map(|(_, key)| key.clone()).collect()
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        let mut by_key = self.queues.lock();
        for key in &self.keys {
            let Some(queue) = by_key.get_mut(key) else {
                continue;
            };
            queue.remove(&self.ticket);
            match queue.first_key_value() {
                Some((ticket, next)) if *ticket > self.ticket => next.notify_one(),
                Some(_) => {}
                None => drop(by_key.remove(key)),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn next_waiter_is_promoted_when_the_first_leaves() {
        let (queues, keys) = (Queues::default(), ["a", "b"].map(Bytes::from));
        let join = |keys: &[Bytes]| queues.join(NamespaceId::new(1), keys.iter());
        let is_promoted = |place: &Place<'_>| place.promoted.notified().now_or_never().is_some();
        let (first, second, third) = (join(&keys[..1]), join(&keys), join(&keys));
        assert_eq!(
            [&first, &second, &third].map(is_promoted),
            [true, true, false]
        );
        assert_eq!(second.led(), ["b"]);
        drop(first);
        assert_eq!([&second, &third].map(is_promoted), [true, false]);
        assert_eq!(second.led(), keys);
        drop(third);
        assert!(!is_promoted(&second));
        drop(second);
        assert!(queues.lock().is_empty());
    }
}
