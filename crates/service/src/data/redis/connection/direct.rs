//! A fast path that answers a batch of `GET`s straight from the storage engine, if this node is the
//! only voter of their shards.
//!
//! Other commands are sent to the shard's leader as a *program*. So are the `GET`s that this path
//! cannot answer.

use bytes::Buf;
use ringwood_lsm::Fetch;
use ringwood_redis::command::Id;
use ringwood_redis::resp::{Output, Reply};

use super::{Connection, DIRECT_OUTPUT_LEN};
use crate::admission::RequestKind;
use crate::context::{Caller, RequestContext};

/// The number of `GET`s whose blocks are read together.
const FETCH_KEYS: usize = 128;

impl Connection<'_> {
    /// Answers the first commands of a batch of `GET`s from the engine's memory, and returns how many
    /// have a reply. Errors and the audit log are left to [`Connection::pipeline`].
    pub(super) fn get_directly(&mut self, caller: &Caller, output: &mut Output) -> usize {
        let backend = self.redis.backend;
        let are_gets = self
            .batch
            .iter()
            .all(|command| command.spec().id == Id::Get);
        if !are_gets || self.alone > 0 || caller.term.is_some() || self.redis.gate.has_audit_log() {
            return 0;
        }
        let Ok(_permit) = self.admit(RequestKind::Data) else {
            return 0;
        };
        let (mut left, protocol) = (self.batch.len(), self.protocol());
        let mut misses = 0;
        let answer = |value: Option<&[u8]>| {
            match value {
                // A program waits for the memory instead.
                Some(value) if !self.memory.try_cover(output.remaining() + value.len()) => {
                    return false;
                }
                Some(value) => output.push_bulk(value, left),
                None => output.push(Reply::Null, protocol),
            }
            left -= 1;
            misses += u64::from(value.is_none());
            output.remaining() < DIRECT_OUTPUT_LEN
        };
        let keys = self.batch.iter().map(|command| &command.args()[1][..]);
        let (strong, name) = (
            &backend.replication.strong,
            self.session.database().namespace(),
        );
        let done = (backend.node).in_namespace(name, |one| {
            caller.set_namespace(one.id());
            if !one.policy().is_loading() {
                strong.read_values(one, keys, answer);
            }
        });
        let hits = (self.batch.len() - left) as u64 - misses;
        self.redis
            .state
            .clients
            .statistics
            .count_lookups(hits, misses);
        done.map_or(0, |_| self.batch.len() - left)
    }

    /// Reads the blocks of a batch whose first `GET` has missed memory, and then answers like
    /// [`Self::get_directly`].
    pub(super) async fn get_from_disk(
        &mut self,
        context: &RequestContext<'_>,
        mut fetch: Fetch,
        output: &mut Output,
    ) -> usize {
        let backend = self.redis.backend;
        // While namespaces compete, a program waits for the scheduler instead.
        while fetch.has_reads() && backend.is_read_exempt(context) {
            let Ok(permit) = self.admit(RequestKind::Data) else {
                break;
            };
            if self.batch.len() > 1 {
                fetch.attempt(|| self.look_ahead());
            }
            if backend.fetch(&mut fetch, &context.deadline).await.is_err() {
                break;
            }
            drop(permit);
            if let done @ 1.. = fetch.attempt(|| self.get_directly(context.caller, output)) {
                return done;
            }
        }
        0
    }

    /// Looks up the keys after the first, so that they name their blocks too.
    fn look_ahead(&self) {
        let backend = self.redis.backend;
        let commands = self.batch.iter().take(FETCH_KEYS).skip(1);
        let keys = commands.map(|command| &command.args()[1][..]);
        let name = self.session.database().namespace();
        let _ = backend.node.in_namespace(name, |namespace| {
            backend.replication.strong.look_up(namespace, keys);
        });
    }
}
