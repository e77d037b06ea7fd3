//! Clients that give times to live. They ask a node as any client does, for it is the node that makes a deadline, and hides
//! what is past it.

use bytes::Bytes;
use ringwood_node::{
    DEFAULT_NAMESPACE, KeyReply, KeyRequest, Node, NodeError, Payload, PeerRequest, Put,
    ReplicaRequest, Reply, Request, Ttl,
};

use super::kept::told;
use super::{Drive, World, key_name};
use crate::history::{FIRST_KEPT, Kind, OpId, Told};

/// So all has expired by the time that replicas are compared.
const TTL_SECONDS_MAX: u64 = 10;

impl World {
    /// Some puts get one, while faults go on.
    pub(super) fn draw_ttl(&mut self, id: OpId) {
        let op = self.history.op(id);
        let is_value = op.kind == Kind::Put && (op.key < FIRST_KEPT || !self.mix.kept.has_sets());
        if is_value && self.mix.has_ttls() && !self.healing && self.random.chance(self.mix.ttl) {
            let seconds = 1 + self.random.below(TTL_SECONDS_MAX);
            self.lifetimes.seconds.insert(id, seconds);
        }
    }

    /// What a put writes: its own number.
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

    /// Whether a request gives a time to live, or may read what has one.
    pub(super) fn meets_ttl(&self, id: OpId) -> bool {
        let reads = self.history.op(id).kind == Kind::Get;
        reads && self.mix.has_ttls() || self.lifetimes.seconds.contains_key(&id)
    }

    pub(super) fn coordinate_expiring(&self, node: &Node, id: OpId) -> Result<Drive, Told> {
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
            _ => Request::Get { namespace, key },
        };
        self.step(node, request)
    }

    /// The deadline with which a write is first to be minted is its deadline for ever.
    pub(super) fn note_deadline(&mut self, id: OpId, asked: &PeerRequest) {
        if let PeerRequest::Key(KeyRequest { request, .. }) = asked
            && let ReplicaRequest::Mint { payload, .. } = request
            && let Payload::Put {
                deadline: Some(deadline),
                ..
            } = *payload
        {
            self.lifetimes.deadlines.entry(id).or_insert(deadline);
        }
    }
}

/// What such a client is told.
pub(super) fn answered(reply: Result<Reply, NodeError>) -> Told {
    match reply {
        Ok(Reply::Key(KeyReply::Stored { version, .. })) => Told::Applied(version),
        Ok(Reply::Key(KeyReply::Entry(entry))) => Told::Read(Some(entry.version())),
        Ok(Reply::Key(KeyReply::Missing { .. })) => Told::Read(None),
        Ok(reply) => unreachable!("no answer to a put or a get: {reply:?}"),
        Err(error) => told(&error),
    }
}
