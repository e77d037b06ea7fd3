//! Replica requests of the bulk class: long ranges, chunks and large writes.
//!
//! They have a message kind of their own, with the format of a [`TimedRequest`]. The kind puts the
//! request and its response on the bulk link, and takes the request through the replica's scheduler.

use ringwood_protocol::scheduling::{Class, Work};
use ringwood_wire::{Encoded, Kind, Reader, RpcRequest, Writer};

use super::message::{PeerRequest, ReplicaRequest, ReplyEnvelope};
use super::timed::TimedRequest;
use crate::namespace::owner_id;
use crate::storage::large::CHUNK_LEN;

/// A replica request of the bulk class.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BulkRequest<'a>(pub TimedRequest<'a>);

impl PeerRequest {
    /// Describes the request to the scheduler, if it is of the bulk class.
    #[must_use]
    pub fn bulk_work(&self) -> Option<Work> {
        let (namespace, keys, len) = match self {
            Self::Key(one) => {
                let len = match &one.request {
                    ReplicaRequest::Mint { payload, .. } => payload.value_len(),
                    ReplicaRequest::Store { record, .. } => record.len(),
                    _ if self.reads_chunk() => CHUNK_LEN,
                    _ => 0,
                };
                (one.namespace, 1, len)
            }
            Self::Group(one) => {
                let lens = one.writes.iter().map(|(_, payload)| payload.value_len());
                (one.namespace, one.writes.len(), lens.sum())
            }
            // A seek in a partition costs about as much as four keys.
            Self::Range(one) => (
                one.namespace,
                (one.limit as usize).max(4 * one.partitions.len()),
                0,
            ),
            // Even a short list of changes can need a sync and a long scan, so it is always bulk work.
            Self::Changes(one) => (
                one.namespace,
                (one.limit as usize).max(Class::SHORT_KEYS_MAX + 1),
                0,
            ),
            Self::StoreHint(_) | Self::Promise(_) => return None,
        };
        let work = Work::request(owner_id(namespace), keys, len);
        (work.class() == Class::Bulk).then_some(work)
    }

    /// Returns whether the request reads a key of a chunk namespace, so that its response may be large.
    #[inline]
    pub(super) fn reads_chunk(&self) -> bool {
        matches!(self, Self::Key(one) if owner_id(one.namespace) != one.namespace) && self.is_read()
    }
}

impl RpcRequest for BulkRequest<'_> {
    type Answer = ReplyEnvelope;
    const KIND: Kind = Kind::BulkReplica;
    const ANSWER: Kind = Kind::BulkReplicaReply;
}

impl Encoded for BulkRequest<'_> {
    fn write(&self, to: &mut Writer) {
        self.0.write(to);
    }

    fn read(from: &mut Reader<'_>) -> Option<Self> {
        TimedRequest::read(from).map(Self)
    }
}

#[cfg(test)]
mod tests {
    use ringwood_types::{Epoch, NamespaceId};

    use super::super::message::KeyRequest;
    use super::*;

    #[test]
    fn chunk_reads_and_large_writes_are_bulk_work_of_their_owner() {
        let owner = |namespace, request| {
            let request = PeerRequest::Key(KeyRequest {
                epoch: Epoch::new(1),
                namespace: NamespaceId::new(namespace),
                key: "k".into(),
                request,
                term: 0,
            });
            request.bulk_work().map(|work| work.namespace().get())
        };
        let store = |len| ReplicaRequest::Store {
            record: vec![0; len].into(),
            deadline: None,
        };
        assert_eq!(owner(5, ReplicaRequest::Read), None);
        assert_eq!(owner((1 << 31) + 5, ReplicaRequest::Read), Some(5));
        assert_eq!(owner(5, store(Class::SHORT_LEN_MAX)), None);
        assert_eq!(owner(5, store(Class::SHORT_LEN_MAX + 1)), Some(5));
    }
}
