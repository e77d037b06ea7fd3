//! Runs *programs* in a strong namespace: operations, such as batches of Redis commands, that a
//! shard's leader interprets. A program can be made conditional on unchanged keys, as for `WATCH`,
//! and a caller can wait for a key to change.
//!
//! The service keeps nothing between calls. A [`Watched`] key is a condition that its caller stores,
//! and a wait starts from a revision that a program has returned.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use ringwood_node::NodeError;
use ringwood_strong::client::{Request, Response, WatchCursor, WatchPage, WatchRequest};
use ringwood_strong::model::{
    Check, Condition, Error, Event, KeyRange, OpResult, Operation, Program, ReadMode, Record,
    Revision, Sharding, Transaction, Verdict,
};

use super::Strong;
use crate::admission::{Admission, Deadline};
use crate::context::RequestContext;
use crate::error::{Result, ServiceError};

/// A writing program of this many bytes travels and commits in pieces. Its deadline allows for that at
/// the following rate.
const LARGE_LEN: usize = 15 << 20;
const BYTES_PER_SECOND: usize = 2 << 20;

/// The state of a key at one moment. Programs that are guarded by it run only if the key has not been
/// written, deleted or created since.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Watched {
    /// The key.
    pub key: Bytes,
    /// The check that the key is unchanged.
    pub check: Check,
}

/// The result of one program.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ran {
    /// The output, or `None` if a watched key has changed and the program did not run.
    pub output: Option<Vec<Bytes>>,
    /// The revision of the shard after the program. It may be [`Revision::NONE`] if the program is
    /// read-only or has changed nothing, or if a watched key is in another shard.
    pub revision: Revision,
}

impl Strong<'_> {
    /// Returns the mapping from the namespace's keys to its shards.
    #[must_use]
    pub fn sharding(self) -> Sharding {
        self.layout().sharding
    }

    /// Counts a key of a program towards the node's counters and hot keys.
    pub fn count_key(self, key: &[u8], is_write: bool) {
        (self.backend.node).count_strong_key(self.namespace, key, is_write);
    }

    /// Runs a program atomically, unless one of the `watched` keys has changed.
    ///
    /// # Errors
    /// The error of the program, or the error of an unavailable shard.
    pub async fn run(
        self,
        context: &RequestContext<'_>,
        program: Program,
        watched: &[Watched],
    ) -> Result<Ran> {
        let then = vec![Operation::Run { program }];
        let mut verdict = self.run_guarded(context, then, watched).await?;
        Ok(Ran {
            output: verdict.results.pop().map(output_of).transpose()?,
            revision: verdict.revision,
        })
    }

    /// Runs programs on any shards in one transaction, and returns their outputs. Returns `None` if
    /// one of the `watched` keys has changed.
    ///
    /// # Errors
    /// As for [`run`](Self::run). If one program fails, none has an effect.
    pub async fn run_all(
        self,
        context: &RequestContext<'_>,
        programs: Vec<Program>,
        watched: &[Watched],
    ) -> Result<Option<Vec<Vec<Bytes>>>> {
        let then = programs.into_iter();
        let then = then.map(|program| Operation::Run { program }).collect();
        let verdict = self.run_guarded(context, then, watched).await?;
        let outputs = |verdict: Verdict| verdict.results.into_iter().map(output_of).collect();
        verdict.succeeded().then(|| outputs(verdict)).transpose()
    }

    /// Reads the present state of `key`, to guard later programs with it.
    ///
    /// # Errors
    /// Fails if the key is invalid, or its shard is unavailable.
    pub async fn watch_key(self, context: &RequestContext<'_>, key: Bytes) -> Result<Watched> {
        let (record, revision) = self.read_head(&key, &context.deadline).await?;
        let check = Check::unchanged(record.as_ref(), revision);
        Ok(Watched { key, check })
    }

    /// Returns each key with the present revision of its shard, for [`changed`](Self::changed).
    /// Returns no keys if a shard splits meanwhile.
    pub(crate) async fn shard_revisions(
        self,
        keys: Vec<Bytes>,
        deadline: &Deadline,
    ) -> Result<Vec<(Bytes, Revision)>> {
        let (sharding, mut shards) = (self.sharding(), BTreeMap::new());
        let mut revisions = Vec::with_capacity(keys.len());
        for key in keys {
            let revision: Revision = match shards.entry(sharding.of_key(&key)) {
                Entry::Vacant(shard) => *shard.insert(self.read_head(&key, deadline).await?.1),
                Entry::Occupied(shard) => *shard.get(),
            };
            revisions.push((key, revision));
        }
        // After a split, a key may have got the revision of the other child.
        if self.sharding().version() != sharding.version() {
            revisions.clear();
        }
        Ok(revisions)
    }

    /// Waits up to `wait` until one of `keys` has changed after the given revision of its shard. It
    /// may also return early without a change, so the caller must check the keys again.
    ///
    /// # Errors
    /// `UNAVAILABLE` if the server stops, or the error of an unavailable shard.
    pub async fn changed(
        self,
        context: &RequestContext<'_>,
        keys: &[(Bytes, Revision)],
        wait: Duration,
    ) -> Result<()> {
        let deadline = context.deadline.extended(wait);
        let watches = keys.iter();
        let watches = watches.map(|(key, after)| self.key_changed(key, *after, wait, &deadline));
        let mut watches: Vec<_> = watches.map(Box::pin).collect();
        let first = poll_fn(|context| {
            let mut polls = watches.iter_mut().map(|watch| watch.as_mut().poll(context));
            match polls.find(Poll::is_ready) {
                None if keys.is_empty() => Poll::Ready(Ok(())),
                ready => ready.unwrap_or(Poll::Pending),
            }
        });
        self.waiters.unless_stopping(first).await?
    }

    /// Like [`events`](Self::events) for all keys, but without the values. It therefore works in a
    /// namespace without history, whose shards keep their entries briefly while they are watched.
    pub(crate) async fn changed_keys(
        self,
        cursor: Option<WatchCursor>,
        wait: Duration,
        deadline: &Deadline,
    ) -> Result<WatchPage> {
        let request = Request::Watch(WatchRequest {
            range: KeyRange::ALL,
            cursor,
            len_max: Event::KEYS_ONLY,
            wait,
        });
        match self.call(request, deadline).await? {
            Response::Events(page) => Ok(page),
            _ => Err(ServiceError::unexpected_reply()),
        }
    }

    async fn run_guarded(
        self,
        context: &RequestContext<'_>,
        then: Vec<Operation>,
        watched: &[Watched],
    ) -> Result<Verdict> {
        let mut deadline = context.deadline;
        if !then.iter().all(Operation::is_read_only) {
            Admission::throttle_write(&self.backend.node, &mut deadline).await;
            if let [Operation::Run { program }] = &then[..]
                && let len @ LARGE_LEN.. = program.code.iter().map(Bytes::len).sum::<usize>()
            {
                let extra = Duration::from_secs((len / BYTES_PER_SECOND) as u64);
                deadline = deadline.extended(extra).tagged(deadline.tag());
            }
        }
        let response = {
            let conditions = watched.iter().cloned();
            let conditions = conditions.map(|Watched { key, check }| Condition::Key { key, check });
            let transaction = Transaction {
                conditions: conditions.collect(),
                then,
                ..Transaction::default()
            };
            let request = Request::Transact(transaction);
            (self.backend).strong(self.namespace, request, None, &deadline)
        };
        match response.await {
            Ok(Response::Verdict(verdict)) => Ok(verdict),
            Err(error) => Err(error.into()),
            _ => Err(ServiceError::unexpected_write_reply()),
        }
    }

    /// Returns the record of `key`, and the revision of its shard.
    async fn read_head(
        self,
        key: &Bytes,
        deadline: &Deadline,
    ) -> Result<(Option<Record>, Revision)> {
        let (key, mode) = (key.clone(), ReadMode::Leader);
        match self.call(Request::Get { key, mode }, deadline).await? {
            Response::Record { record, revision } => Ok((record, revision)),
            _ => Err(ServiceError::unexpected_reply()),
        }
    }

    async fn key_changed(
        self,
        key: &Bytes,
        after: Revision,
        wait: Duration,
        deadline: &Deadline,
    ) -> Result<()> {
        let layout = self.layout();
        let position = (layout.sharding.of_key(key), after);
        // The key may have changed in the shard's parent.
        if Some(after) < layout.sharding.filled_at(position.0) {
            return Ok(());
        }
        let request = Request::Watch(WatchRequest {
            range: KeyRange::key(key.clone()),
            cursor: Some(WatchCursor::new(&layout, [position])),
            len_max: 1,
            wait,
        });
        let events = self.backend.strong(self.namespace, request, None, deadline);
        match events.await {
            // The key may have changed. A shard without history keeps some once it has been
            // watched, so the caller's next wait works.
            Ok(_) | Err(NodeError::Strong(Error::HistoryCompacted { .. })) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}

fn output_of(result: OpResult) -> Result<Vec<Bytes>> {
    match result {
        OpResult::Ran { output } => Ok(output),
        _ => Err(ServiceError::unexpected_reply()),
    }
}
