//! [`StreamWait`]: the wait of a blocked `XREAD` or `XREADGROUP`.
//!
//! The leader's wait queues hand out keys that exist, but a stream exists without new entries. A
//! reader therefore watches its keys, and repeats its command after each change. It notes the
//! revisions of the shards before an attempt and watches from there, so it misses no entry.
//!
//! A delivery or an acknowledgement also changes the key. Two rules keep consumers from waking each
//! other. A repeated attempt that finds nothing writes nothing. And the consumers on one node that
//! wait for the same group and keys form a line, in which only the first watches.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use bytes::Bytes;
use ringwood_api::error::Code;
use ringwood_api::json::CollectionType;
use ringwood_redis::collection::stream::{Record, StreamId};
use ringwood_redis::command::{Command, Id, StreamRead};
use ringwood_strong::model::Revision;
use ringwood_types::NamespaceId;
use tokio::sync::OwnedMutexGuard;

use super::database::Database;
use crate::context::RequestContext;
use crate::data::strong::{ElementRange, Strong};
use crate::error::{Result, ServiceError};

/// The duration of one request that watches the keys.
const LONG_POLL: Duration = Duration::from_secs(10);

/// A fair mutex, whose holder is the first in its line.
type Line = tokio::sync::Mutex<()>;

/// The lines of a node.
#[derive(Default)]
pub(super) struct Lines(Mutex<LineTable>);

#[derive(Default)]
struct LineTable {
    /// The lines by their namespace and by the hash of their group and keys.
    lines: BTreeMap<(NamespaceId, u64), Weak<Line>>,
    hasher: RandomState,
    /// The number of lines at which the abandoned ones are removed.
    sweep_at: usize,
}

/// The state of one reader between its attempts.
pub(super) struct StreamWait {
    /// The command for every attempt but the first.
    pub(super) retry: Command,
    /// The line of a consumer. `XREAD` has none, because each reader gets every entry.
    line: Option<Arc<Line>>,
    turn: Option<OwnedMutexGuard<()>>,
    /// Each key with the revision of its shard before the latest attempt. Empty if they are unknown.
    revisions: Vec<(Bytes, Revision)>,
}

impl StreamWait {
    /// Prepares the wait of `command`, before its first attempt. Returns `None` unless the command is
    /// a valid read of streams.
    pub(super) async fn prepare(
        database: &Database<'_>,
        context: &RequestContext<'_>,
        command: &Command,
    ) -> Result<Option<Self>> {
        let id @ (Id::XRead | Id::XReadGroup) = command.spec().id else {
            return Ok(None);
        };
        let Ok(read) = StreamRead::parse(id, command.args()) else {
            return Ok(None);
        };
        let (mut args, mut line) = (command.args().to_vec(), None);
        if let Some((group, _)) = read.group {
            args.insert(1, Bytes::from_static(b"notouch"));
            let lines = &database.redis.state.stream_lines;
            line = Some(lines.find(database.namespace.id(), group, read.keys));
        } else {
            // `$` and `+` refer to the end of the stream at this moment, and not at a later attempt.
            let ids_at = args.len() - read.ids.len();
            for (key, id) in read.keys.iter().zip(&mut args[ids_at..]) {
                if matches!(&id[..], b"$" | b"+") {
                    let last = last_id(database.strong()?, context, key).await?;
                    *id = last.to_string().into();
                }
            }
        }
        Ok(Some(Self {
            retry: Command::parse(args).map_err(|_| ServiceError::unexpected_reply())?,
            line,
            turn: None,
            revisions: Vec::new(),
        }))
    }

    /// Waits until an attempt may find an entry.
    pub(super) async fn turn(
        &mut self,
        strong: Strong<'_>,
        context: &RequestContext<'_>,
    ) -> Result<()> {
        if let (Some(line), None) = (&self.line, &self.turn) {
            self.turn = Some(Arc::clone(line).lock_owned().await);
        }
        // Without revisions this returns at once, because the keys may have changed already.
        strong.changed(context, &self.revisions, LONG_POLL).await?;
        let keys = Vec::from_iter(self.retry.keys().cloned());
        self.revisions = strong
            .shard_revisions(keys, &context.deadline.restarted())
            .await?;
        Ok(())
    }

    /// Passes the turn on after a failure. The next turn starts with an attempt.
    pub(super) fn reset(&mut self) {
        self.turn = None;
        self.revisions.clear();
    }
}

impl Lines {
    fn find(&self, namespace: NamespaceId, group: &Bytes, keys: &[Bytes]) -> Arc<Line> {
        let mut table = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if table.lines.len() >= table.sweep_at {
            table.lines.retain(|_, line| line.strong_count() > 0);
            table.sweep_at = 2 * table.lines.len() + 16;
        }
        let hash = table.hasher.hash_one((group, keys));
        let known = table.lines.entry((namespace, hash)).or_default();
        let line = known.upgrade().unwrap_or_default();
        *known = Arc::downgrade(&line);
        line
    }
}

/// Returns the last id of the stream `key`. It is zero for a missing key, and for a key of another
/// type, which the first attempt reports.
async fn last_id(
    strong: Strong<'_>,
    context: &RequestContext<'_>,
    key: &Bytes,
) -> Result<StreamId> {
    let first = ElementRange {
        offset: 0,
        limit: 1,
        len_max: 1,
    };
    match strong.elements(context, key.clone(), first, None).await {
        Ok(Some(page)) if page.part.kind == CollectionType::Stream => {
            match page.part.elements.first().and_then(Record::from_element) {
                Some(Record::State(state)) => Ok(state.last_id),
                _ => Err(ServiceError::unexpected_reply()),
            }
        }
        Err(error) if error.code() != Code::WrongType => Err(error),
        _ => Ok(StreamId::ZERO),
    }
}
