//! Replica requests that carry their remaining time, and the message that cancels reads.
//!
//! A replica under load queues requests for its disk threads. The remaining time lets it drop a
//! queued request for which the coordinator has stopped waiting. It is a duration, so the clocks of
//! two nodes are never compared. Time in transit is not subtracted, so the replica's deadline is
//! never earlier than the coordinator's.
//!
//! # Format
//! ```text
//! Terms         remaining milliseconds varint | coordinator varint
//! TimedRequest  Terms | PeerRequest
//! TimedBatch    RequestBatch | Terms of each request
//! CancelReads   coordinator varint
//! ```

use std::borrow::Cow;
use std::time::Duration;

use ringwood_wire::{Encoded, Kind, Reader, RpcRequest, Writer, encoded_fields};

use super::message::{PeerRequest, ReplyEnvelope};
use super::stream::{ReplyBatch, RequestBatch};

/// The conditions under which a coordinator still needs the response to a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestTerms {
    remaining_ms: u32,
    /// The number by which [`CancelReads`] names the coordinator. It is unique within its process.
    pub coordinator: u64,
}

impl RequestTerms {
    /// Rounds `remaining` up to milliseconds, and limits it to 49 days.
    #[must_use]
    pub fn new(remaining: Duration, coordinator: u64) -> Self {
        let fraction = remaining.subsec_nanos().div_ceil(1_000_000);
        let ms = (remaining.as_secs().saturating_mul(1000)).saturating_add(fraction.into());
        Self {
            remaining_ms: u32::try_from(ms).unwrap_or(u32::MAX),
            coordinator,
        }
    }

    /// Returns how long the coordinator was going to wait when it sent the request.
    #[must_use]
    pub fn remaining(self) -> Duration {
        Duration::from_millis(self.remaining_ms.into())
    }
}

/// A replica request with its terms.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TimedRequest<'a> {
    /// The terms.
    pub terms: RequestTerms,
    /// The request. The sender lends it, and a decoded message owns it.
    pub request: Cow<'a, PeerRequest>,
}

/// A batch of replica requests with their terms.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TimedBatch<'a> {
    /// The terms of each request, in the same order.
    pub terms: Vec<RequestTerms>,
    /// The requests. The sender lends them, and a decoded message owns them.
    pub batch: Cow<'a, RequestBatch>,
}

/// Tells a replica that a coordinator has lost its client and needs none of its reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CancelReads {
    /// See [`RequestTerms::coordinator`].
    pub coordinator: u64,
}

encoded_fields!(CancelReads { coordinator });

impl Encoded for RequestTerms {
    fn write(&self, to: &mut Writer) {
        to.varint(self.remaining_ms.into());
        to.varint(self.coordinator);
    }

    fn read(from: &mut Reader<'_>) -> Option<Self> {
        Some(Self {
            remaining_ms: from.varint()?.try_into().ok()?,
            coordinator: from.varint()?,
        })
    }
}

impl RpcRequest for TimedRequest<'_> {
    type Answer = ReplyEnvelope;
    const KIND: Kind = Kind::TimedReplica;
    const ANSWER: Kind = Kind::ReplicaReply;
}

impl Encoded for TimedRequest<'_> {
    fn write(&self, to: &mut Writer) {
        self.terms.write(to);
        self.request.write(to);
    }

    fn read(from: &mut Reader<'_>) -> Option<Self> {
        Some(Self {
            terms: Encoded::read(from)?,
            request: Cow::Owned(Encoded::read(from)?),
        })
    }
}

impl RpcRequest for TimedBatch<'_> {
    type Answer = ReplyBatch;
    const KIND: Kind = Kind::TimedReplicaBatch;
    const ANSWER: Kind = Kind::ReplicaBatchReply;
}

impl Encoded for TimedBatch<'_> {
    fn write(&self, to: &mut Writer) {
        debug_assert_eq!(self.terms.len(), self.batch.0.len());
        self.batch.write(to);
        self.terms.iter().for_each(|terms| terms.write(to));
    }

    fn read(from: &mut Reader<'_>) -> Option<Self> {
        let batch = RequestBatch::read(from)?;
        let mut terms = Vec::with_capacity(batch.0.len());
        for _ in &batch.0 {
            terms.push(Encoded::read(from)?);
        }
        let batch = Cow::Owned(batch);
        Some(Self { terms, batch })
    }
}

#[cfg(test)]
mod tests {
    use ringwood_types::{Epoch, NamespaceId};

    use super::super::message::{KeyRequest, ReplicaRequest};
    use super::*;

    #[test]
    fn remaining_time_is_never_rounded_down() {
        let sent = |time| RequestTerms::new(time, 0).remaining().as_millis();
        let times = [0, 1, 1_000_000, 1_000_001, 1_999_999_999].map(Duration::from_nanos);
        assert_eq!(times.map(sent), [0, 1, 1, 2, 2000]);
        assert_eq!(sent(Duration::MAX), u128::from(u32::MAX));
    }

    #[test]
    fn timed_messages_have_a_stable_encoding() {
        let request = PeerRequest::Key(KeyRequest {
            epoch: Epoch::new(3),
            namespace: NamespaceId::new(1),
            key: "k".into(),
            request: ReplicaRequest::Read,
            term: 0,
        });
        let terms = RequestTerms::new(Duration::from_millis(300), 9);
        let single = TimedRequest {
            terms,
            request: Cow::Borrowed(&request),
        };
        let bytes = [&b"\xac\x02\x09"[..], &request.to_vec()].concat();
        assert_eq!(single.to_vec(), bytes);
        assert_eq!(TimedRequest::decode(&bytes), Ok(single));

        let batch = RequestBatch(vec![request.clone(), request]);
        let timed = TimedBatch {
            terms: vec![terms, RequestTerms::new(Duration::ZERO, 7)],
            batch: Cow::Borrowed(&batch),
        };
        let bytes = [&batch.to_vec()[..], b"\xac\x02\x09\x00\x07"].concat();
        assert_eq!(timed.to_vec(), bytes);
        assert_eq!(TimedBatch::decode(&bytes), Ok(timed));
        assert!(TimedBatch::decode(&bytes[..bytes.len() - 2]).is_err());
        assert_eq!(CancelReads { coordinator: 9 }.to_vec(), [9]);
    }
}
