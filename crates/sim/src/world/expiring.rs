//! Requests with a TTL or a custom consistency level.
//!
//! These go through `Node::execute`, like real client requests, because the node computes expiry
//! times, hides expired values and interprets levels.

use bytes::Bytes;
use ringwood_node::{DEFAULT_NAMESPACE, KeyReply, Node, NodeError, Put, Reply, Request, Ttl};

use super::kept::told;
use super::{Drive, World, key_name};
use crate::history::{FIRST_KEPT, Kind, OpId, Terms, Told};

/// Short enough that all values have expired before the replicas are compared.
const TTL_SECONDS_MAX: u64 = 10;

impl World {
    /// Randomly gives a put a TTL during the fault phase.
    pub(super) fn draw_ttl(&mut self, id: OpId) {
        let op = self.history.op(id);
        let is_value = op.kind == Kind::Put && (op.key < FIRST_KEPT || !self.mix.kept.has_sets());
        if is_value && self.mix.has_ttls() && !self.healing && self.random.chance(self.mix.ttl) {
            let seconds = 1 + self.random.below(TTL_SECONDS_MAX);
            self.lifetimes.seconds.insert(id, seconds);
        }
    }

    /// Builds a put whose value is its own request id.
    pub(super) fn put(&self, id: OpId, key: Bytes) -> Put {
        let seconds = self.lifetimes.seconds.get(&id).copied();
        #[cfg(feature = "plant")]
        let seconds = seconds.map(|seconds| self.planted_ttl(seconds));
        Put {
            key,
            value: Bytes::copy_from_slice(&id.0.to_le_bytes()),
            ttl: seconds.map_or(Ttl::Never, |seconds| Ttl::Seconds(seconds.cast_signed())),
            ..Put::default()
        }
    }

    /// Whether a request sets a TTL or may read a value that has one.
    pub(super) fn meets_ttl(&self, id: OpId) -> bool {
        let reads = self.history.op(id).kind == Kind::Get;
        reads && self.mix.has_ttls() || self.lifetimes.seconds.contains_key(&id)
    }

    pub(super) fn coordinate_plain(&self, node: &Node, id: OpId) -> Result<Drive, Told> {
        let op = self.history.op(id);
        let namespace = node
            .namespace(DEFAULT_NAMESPACE)
            .map_err(|error| told(&error))?;
        let key = key_name(op.key);
        let request = match op.kind {
            Kind::Put => Request::Put {
                namespace,
                put: self.put(id, key),
                durability: None,
            },
            Kind::Delete => Request::Delete {
                namespace,
                key,
                context: None,
                durability: None,
            },
            _ => Request::Get { namespace, key },
        };
        self.step(node, id, request)
    }

    /// Converts a node's reply for a last-write-wins key into the recorded response.
    pub(super) fn answered_plain(&mut self, id: OpId, reply: Result<Reply, NodeError>) -> Told {
        let reply = match reply {
            Ok(Reply::Key(reply)) => reply,
            Ok(reply) => unreachable!("it was about one key: {reply:?}"),
            Err(error) => return told(&error),
        };
        let found = match reply {
            KeyReply::Stored {
                version, answered, ..
            }
            | KeyReply::Deleted {
                version, answered, ..
            } => {
                return self.applied(id, version, answered.hints());
            }
            KeyReply::Entry(entry) => {
                let source = self
                    .history
                    .versions(self.history.op(id).key)
                    .get(&entry.version());
                if source.is_some_and(|source| source.0.to_le_bytes() != entry.value()) {
                    let what = format!("{id:?} found {entry:?}, which {source:?} did not write");
                    self.broken.get_or_insert((7, what));
                }
                Some(entry.version())
            }
            KeyReply::Missing { .. } => None,
            KeyReply::Siblings(_) => unreachable!("the later write wins"),
        };
        // Nodes make a read monotonic if it uses at least a quorum.
        *self.history.terms_mut(id) = Terms::of(self.history.op(id).terms.level);
        self.history.terms_mut(id).monotonic = self.history.op(id).is_strict();
        Told::Read(found)
    }
}
