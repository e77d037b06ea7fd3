//! The shipping RPC and its encoding.
//!
//! # Format
//! ```text
//! ShippingRequest   1 Ship     epoch varint | age varint | length varint | zstd of a list of Slice, as bytes
//!                   2 Forward  epoch varint | age varint | minter's node u64 | list of (epoch varint, Slice)
//!                   3 CatchUp  list of (partition u16, clock)
//!                   4 Clocks   list of partition u16
//! ShippingResponse  1 Stored   list of Outcome, one for each slice | watermark
//!                   2 CaughtUp list of partition u16
//!                   3 Clocks   list of (partition u16, clock)
//! Slice             partition u16 | minter u64 | list of PeerRequest as bytes
//! Outcome           1 stored | 2 rejected | 3 not now
//! ```
//! `epoch` is the topology epoch of the minter's node, and `age` is the age of the oldest write in
//! milliseconds. A forwarded slice comes with the epoch of its partition on the relay.

use bytes::Bytes;
use ringwood_types::{DotSet, Epoch, Incarnation, NodeId, PartitionId};
use ringwood_wire::{Encoded, Kind, RpcRequest, encoded_fields, encoded_variants};

use crate::identity::watermark::DurableWatermark;

/// The size in bytes at which a shipment is full. Its last write may exceed it.
pub(super) const SHIPMENT_LEN: u64 = 2 << 20;
/// The maximum size of a shipment after decompression: a full one and the largest write.
const UNPACKED_LEN_MAX: u64 = SHIPMENT_LEN + ringwood_lsm::MAX_VALUE_LEN as u64;
/// The fastest ordinary level of zstd. Unlike LZ4, it also shortens the fields of small writes.
const COMPRESSION_LEVEL: i32 = 1;

/// A request of a shipper or a relay.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShippingRequest {
    pub(super) query: Query,
}

/// The response to a [`ShippingRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShippingResponse {
    pub(super) reply: Reply,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Query {
    /// Store these slices on the replicas of the recipient's region.
    Ship { origin: Origin, packed: Packed },
    /// Store these slices on the recipient. Each has the epoch by which it is fenced.
    Forward {
        origin: Origin,
        sender: NodeId,
        slices: Vec<(Epoch, Slice)>,
    },
    /// Report the partitions whose seen-clock contains the given one, and repair the others.
    CatchUp { wanted: Vec<(PartitionId, DotSet)> },
    /// Report the seen-clocks of these partitions.
    Clocks { partitions: Vec<PartitionId> },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Reply {
    Stored {
        outcomes: Vec<Outcome>,
        mark: DurableWatermark,
    },
    CaughtUp {
        partitions: Vec<PartitionId>,
    },
    Clocks {
        clocks: Vec<(PartitionId, DotSet)>,
    },
}

/// The state of the minter's node when it sent a shipment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Origin {
    /// The topology epoch that the node had applied.
    pub(super) epoch: Epoch,
    /// The age of the shipment's oldest write.
    pub(super) age_ms: u64,
}

/// Consecutive writes of one partition by one minter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Slice {
    pub(super) partition: PartitionId,
    pub(super) minter: Incarnation,
    /// The encoded store requests, oldest first.
    pub(super) requests: Vec<Bytes>,
}

/// A compressed list of slices.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Packed {
    /// The size before compression, in bytes.
    pub(super) len: u64,
    pub(super) bytes: Bytes,
}

/// The result of storing a slice on one replica, or on the majority of a region.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// All writes are durable.
    Stored {},
    /// Some writes are accepted only through anti-entropy, and the others are durable.
    Rejected {},
    /// Some writes may be missing. The slice must be sent again.
    NotNow {},
}

encoded_fields!(ShippingRequest { query });
encoded_fields!(ShippingResponse { reply });
encoded_fields!(Origin { epoch, age_ms });
encoded_fields!(Slice {
    partition,
    minter,
    requests
});
encoded_fields!(Packed { len, bytes });
encoded_variants!(Query {
    1 => Ship { origin, packed },
    2 => Forward { origin, sender, slices },
    3 => CatchUp { wanted },
    4 => Clocks { partitions },
});
encoded_variants!(Reply {
    1 => Stored { outcomes, mark },
    2 => CaughtUp { partitions },
    3 => Clocks { clocks },
});
encoded_variants!(Outcome {
    1 => Stored {},
    2 => Rejected {},
    3 => NotNow {},
});

impl RpcRequest for ShippingRequest {
    type Answer = ShippingResponse;
    const KIND: Kind = Kind::ShippingRequest;
    const ANSWER: Kind = Kind::ShippingResponse;
}

impl ShippingRequest {
    /// Returns the number of bytes that serving this request decompresses.
    #[must_use]
    pub fn unpacked_len(&self) -> u32 {
        match &self.query {
            Query::Ship { packed, .. } if packed.len <= UNPACKED_LEN_MAX => {
                u32::try_from(packed.len).unwrap_or(u32::MAX)
            }
            _ => 0,
        }
    }
}

impl Packed {
    /// Compresses `slices`. Fails only if the compressor cannot allocate its memory.
    pub(super) fn of(slices: &Vec<Slice>) -> std::io::Result<Self> {
        let plain = Encoded::to_vec(slices);
        Ok(Self {
            len: plain.len() as u64,
            bytes: zstd::bulk::compress(&plain, COMPRESSION_LEVEL)?.into(),
        })
    }

    /// Decompresses at most the declared length. Returns `None` if that length is too large or
    /// wrong, or if the slices are malformed.
    pub(super) fn unpack(&self) -> Option<Vec<Slice>> {
        let len = (self.len <= UNPACKED_LEN_MAX).then_some(self.len)?;
        let len = usize::try_from(len).ok()?;
        let plain = zstd::bulk::decompress(&self.bytes, len).ok()?;
        (plain.len() == len).then(|| Vec::decode(&plain).ok())?
    }
}

/// Parses arbitrary bytes as a request, a response and a list of slices.
#[cfg(fuzzing)]
pub(crate) fn fuzz(bytes: &[u8]) {
    let _ = (ShippingResponse::decode(bytes), Vec::<Slice>::decode(bytes));
    let _ = super::ShippingReport::decode(bytes);
    if let Ok(Query::Ship { packed, .. }) = Query::decode(bytes) {
        let _ = packed.unpack();
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn slice(requests: impl IntoIterator<Item = Vec<u8>>) -> Slice {
        Slice {
            partition: PartitionId::new(3),
            minter: Incarnation::new(9),
            requests: requests.into_iter().map(Bytes::from).collect(),
        }
    }

    #[test]
    fn messages_have_a_stable_encoding() {
        let query = Query::Forward {
            origin: Origin {
                epoch: Epoch::new(5),
                age_ms: 6,
            },
            sender: NodeId::new(7),
            slices: vec![(Epoch::new(4), slice([b"x".to_vec()]))],
        };
        let bytes = b"\x02\x05\x06\x07\0\0\0\0\0\0\0\x01\0\0\0\x04\x03\0\x09\0\0\0\0\0\0\0\
                      \x01\0\0\0\x01\0\0\0x";
        assert_eq!(query.to_vec(), bytes);
        assert_eq!(Query::decode(bytes), Ok(query));
        let reply = Reply::Stored {
            outcomes: vec![Outcome::Stored {}, Outcome::Rejected {}, Outcome::NotNow {}],
            mark: DurableWatermark { disk: 1, change: 2 },
        };
        assert_eq!(reply.to_vec(), b"\x01\x03\0\0\0\x01\x02\x03\x01\x02");
    }

    #[test]
    fn shipment_is_compressed_and_restored() {
        let slices = vec![slice(vec![vec![7; 1000]; 100])];
        let packed = Packed::of(&slices).unwrap();
        assert!(packed.bytes.len() < 1000, "{}", packed.bytes.len());
        assert_eq!(packed.unpack(), Some(slices));
    }

    #[test]
    fn shipment_with_a_wrong_or_excessive_length_is_rejected() {
        let packed = Packed::of(&vec![slice([vec![0; 1000]])]).unwrap();
        for len in [0, packed.len - 1, packed.len + 1, u64::MAX] {
            let bytes = packed.bytes.clone();
            assert_eq!(Packed { len, bytes }.unpack(), None, "{len}");
        }
        let too_large = vec![0; usize::try_from(UNPACKED_LEN_MAX).unwrap()];
        assert_eq!(
            Packed::of(&vec![slice([too_large])]).unwrap().unpack(),
            None
        );
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(bytes: Vec<u8>, len in 0..4096_u64) {
            let _ = (ShippingRequest::decode(&bytes), ShippingResponse::decode(&bytes));
            let _ = Packed { len, bytes: bytes.into() }.unpack();
        }
    }
}
