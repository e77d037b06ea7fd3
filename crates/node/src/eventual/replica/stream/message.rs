//! A batch of replica requests, its response, and their wire encoding.
//!
//! # Format
//! ```text
//! RequestBatch  count u32, (length u32, PeerRequest) …
//! ReplyBatch    durability watermark | count u32, (length u32, [PeerReply]) …
//! ```
//! A response of length 0 asks the coordinator to send that request alone.

use ringwood_wire::{Encoded, Reader, Writer};

use super::super::message::{PeerReply, PeerRequest, ReplicaRequest};
use crate::identity::watermark::DurableWatermark;

/// The maximum number of requests in a batch.
pub(super) const REQUESTS_MAX: usize = 256;
/// A batch is complete at this size in bytes. A larger request is sent alone.
pub(super) const BATCH_LEN: usize = 256 << 10;
/// An estimate of the encoded size of a request or response, without its keys and values.
const OVERHEAD: usize = 64;
/// The size of the length before each request or response.
const PREFIX_LEN: usize = 4;

/// Several requests to one replica.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RequestBatch(pub Vec<PeerRequest>);

/// The response to a [`RequestBatch`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplyBatch {
    /// The replica's durability watermark at the time of the response.
    pub mark: DurableWatermark,
    /// The responses in the order of the requests. `None` means that the request had no effect and
    /// must be sent alone.
    pub replies: Vec<Option<PeerReply>>,
}

/// The kinds of request that are batched separately, so that no read waits for a log sync.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Class {
    Reads,
    Writes,
}

/// Returns the class and the estimated size of a request, or `None` if it must be sent alone.
///
/// A range read would delay the others. The response to a multi-value mint can be large, and unlike
/// a read it cannot be asked for again.
pub(super) fn classify(request: &PeerRequest) -> Option<(Class, usize)> {
    let (class, len) = match request {
        PeerRequest::Key(request) => {
            let (class, len) = match &request.request {
                ReplicaRequest::Read | ReplicaRequest::ReadIfNewer(_) => (Class::Reads, 0),
                ReplicaRequest::Mint { payload, .. } => (Class::Writes, payload.value_len()),
                ReplicaRequest::Store { record, .. } => (Class::Writes, record.len()),
                ReplicaRequest::Confirm(_) => (Class::Writes, 0),
                ReplicaRequest::HoldSibling { draft, .. } => {
                    (Class::Writes, draft.sibling.value.len())
                }
                ReplicaRequest::MintSibling(_) | ReplicaRequest::Extend(_) => return None,
            };
            (class, request.key.len() + len)
        }
        PeerRequest::Group(request) => {
            let writes = request.writes.iter();
            let lens = writes.map(|(key, payload)| OVERHEAD + key.len() + payload.value_len());
            (Class::Writes, lens.sum())
        }
        _ => return None,
    };
    (len <= BATCH_LEN).then_some((class, OVERHEAD + len))
}

impl Encoded for RequestBatch {
    fn write(&self, to: &mut Writer) {
        to.reserve(self.0.iter().filter_map(classify).map(|(_, len)| len).sum());
        to.count(self.0.len());
        for request in &self.0 {
            to.nested(|to| request.write(to));
        }
    }

    fn read(from: &mut Reader<'_>) -> Option<Self> {
        let request = |bytes: &[u8]| {
            let request = PeerRequest::decode(bytes).ok()?;
            classify(&request).and(Some(request))
        };
        read_items(from, request).map(Self)
    }
}

impl Encoded for ReplyBatch {
    fn write(&self, to: &mut Writer) {
        let values: usize = self
            .replies
            .iter()
            .flatten()
            .map(PeerReply::found_len)
            .sum();
        to.reserve(OVERHEAD * (1 + self.replies.len()) + values);
        self.mark.write(to);
        to.count(self.replies.len());
        for reply in &self.replies {
            to.nested(|to| reply.iter().for_each(|reply| reply.write(to)));
        }
    }

    fn read(from: &mut Reader<'_>) -> Option<Self> {
        let reply = |bytes: &[u8]| match bytes {
            [] => Some(None),
            bytes => PeerReply::decode(bytes).ok().map(Some),
        };
        Some(Self {
            mark: Encoded::read(from)?,
            replies: read_items(from, reply)?,
        })
    }
}

/// Reads a count and that many length-prefixed items.
fn read_items<T>(from: &mut Reader<'_>, decode: impl Fn(&[u8]) -> Option<T>) -> Option<Vec<T>> {
    let count = from
        .count(PREFIX_LEN)
        .filter(|&count| count <= REQUESTS_MAX)?;
    let mut items = Vec::with_capacity(count);
    for _ in 0..count {
        items.push(decode(from.bytes()?)?);
    }
    Some(items)
}
