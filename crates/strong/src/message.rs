//! The frames that the drivers of two nodes exchange.
//!
//! A frame is a one-way peer message. It carries everything that one turn of the driver has for one
//! peer, so a frame without items is a heartbeat.
//!
//! # Format
//! ```text
//! Strong      Header | Item … to the end
//! StrongBulk  one Item, which is a group message
//! either      Envelope | the frame, if the envelope has one
//! ```
//! `docs/internals/peer-protocol.md` lists the fields.

use bytes::Bytes;
use ringwood_control::topology::GroupId;
use ringwood_protocol::raft::{Index, Term};
use ringwood_types::NodeId;
use ringwood_wire::{Encoded, Kind, Reader, Writer, encoded_fields, encoded_variants};

use crate::commit;
use crate::group::GroupMessage;
use crate::log::Entry;
use crate::model::Error;
use crate::shard::{RequestId, ShardRequest, ShardResponse};

/// An encoded frame and its destination.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frame {
    /// The receiver.
    pub to: NodeId,
    /// [`Kind::Strong`] or [`Kind::StrongBulk`].
    pub kind: Kind,
    /// The body of the peer message.
    pub payload: Vec<u8>,
}

/// The addresses of a message that bypasses or tests a cut link.
///
/// Its encoding starts with a zero byte. No boot token and no tag of an item is zero.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Envelope {
    /// The node that has created the message.
    pub from: NodeId,
    /// The final receiver. Any other node passes the whole message on to it, unchanged.
    pub to: NodeId,
    pub(crate) content: Content,
}

/// The purpose of an [`Envelope`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Content {
    /// A frame follows.
    Frame,
    /// The sender gets no direct messages from the receiver. With `sends_heartbeats`, the receiver
    /// should get one from the sender in every tick.
    Complaint { sends_heartbeats: bool },
    /// A test of the direct link.
    Probe,
}

encoded_variants!(Content {
    1 => Frame {},
    2 => Complaint { sends_heartbeats },
    3 => Probe {},
});

impl Envelope {
    /// Splits a message into its envelope and the rest, or returns `None` if it has no envelope.
    #[must_use]
    pub fn open(payload: &[u8]) -> Option<(Self, &[u8])> {
        let mut reader = Reader(payload);
        Some((Self::read(&mut reader)?, reader.0))
    }
}

impl Encoded for Envelope {
    fn write(&self, writer: &mut Writer) {
        writer.u8(0);
        ((self.from, self.to), self.content).write(writer);
    }

    fn read(reader: &mut Reader<'_>) -> Option<Self> {
        reader.u8().filter(|&marker| marker == 0)?;
        let ((from, to), content) = Encoded::read(reader)?;
        Some(Self { from, to, content })
    }
}

/// The state of the link from the sender to the receiver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Header {
    /// A random token that changes when the sender restarts.
    pub(crate) boot: u64,
    /// The session that the sender has given to the receiver.
    pub(crate) session: u64,
    /// The session that the receiver has given to the sender, or 0 if the sender does not hear it.
    pub(crate) echo: u64,
    /// Counts the frames from this boot to the receiver, from 1.
    pub(crate) sequence: u64,
    /// Whether the sender accepts the leadership of groups.
    pub(crate) can_lead: bool,
    /// Whether the receiver should send a frame in every tick.
    pub(crate) wants_heartbeats: bool,
}

encoded_fields!(Header {
    boot,
    session,
    echo,
    sequence,
    can_lead,
    wants_heartbeats
});

/// One message in a frame.
#[derive(Debug)]
pub(crate) enum Item {
    /// A message between two members of `group`.
    Group {
        group: GroupId,
        message: GroupMessage,
    },
    /// A request for the receiver's copy of a group.
    Request {
        head: RequestHead,
        request: ShardRequest,
    },
    /// The result of the receiver's request `id`.
    Response {
        id: RequestId,
        result: Result<ShardResponse, Error>,
    },
    /// The sender has no more use for the result of its request `id`.
    Cancel { id: RequestId },
    /// The leader of `group` as far as the sender knows, after it got an item meant for the leader.
    Leader {
        group: GroupId,
        leader: Option<NodeId>,
    },
    /// A message of the commit protocol for the leader of `group`. If `may_relay` is set, a follower
    /// passes the message on.
    Commit {
        group: GroupId,
        may_relay: bool,
        message: commit::Message,
    },
    /// A leader's message for a learner in the receiver's region. The receiver puts `entries` into the
    /// message and passes it on.
    Relay {
        group: GroupId,
        message: GroupMessage,
        entries: Vec<RelayEntry>,
    },
    /// A leader's message that the sender has passed on.
    Relayed {
        group: GroupId,
        message: GroupMessage,
    },
    /// The duration of the longest of the sender's recent batches. A fast node sends none.
    WriteLatency { millis: u64 },
    /// A piece of a request or a response that is too large for a frame.
    Piece { piece: TransferPiece },
    /// The bytes that the sender has `received` of the transfer `number`, or `None` if it wants no more.
    Receipt {
        group: GroupId,
        number: u64,
        received: Option<u64>,
    },
}

encoded_variants!(Item {
    1 => Group { group, message },
    2 => Request { head, request },
    3 => Response { id, result },
    4 => Cancel { id },
    5 => Leader { group, leader },
    6 => Commit { group, may_relay, message },
    7 => Relay { group, message, entries },
    8 => Relayed { group, message },
    50 => WriteLatency { millis },
    70 => Piece { piece },
    71 => Receipt { group, number, received },
});

/// The `bytes` at `offset` of a transfer that has `total` bytes.
#[derive(Clone, Debug)]
pub(crate) struct TransferPiece {
    pub(crate) group: GroupId,
    /// The number that the sender gave the transfer. A repeated request or response gets a new one.
    pub(crate) number: u64,
    pub(crate) subject: Subject,
    pub(crate) total: u64,
    pub(crate) offset: u64,
    pub(crate) bytes: Bytes,
}

encoded_fields!(TransferPiece {
    group,
    number,
    subject,
    total,
    offset,
    bytes
});

/// The content of a transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Subject {
    /// The sender's request `id`.
    Request { id: RequestId },
    /// The result of the receiver's request `id`.
    Response { id: RequestId },
}

encoded_variants!(Subject {
    1 => Request { id },
    2 => Response { id },
});

/// One entry of a relayed append.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum RelayEntry {
    /// The entry itself.
    Full { entry: Entry },
    /// An entry that the relay has just received for another learner.
    Known { index: Index, term: Term },
}

encoded_variants!(RelayEntry {
    1 => Full { entry },
    2 => Known { index, term },
});

impl Item {
    /// Encodes an [`Item::Request`] from a request that the sender keeps for a retry.
    pub(crate) fn write_request(to: &mut Writer, head: &RequestHead, request: &ShardRequest) {
        to.u8(2);
        head.write(to);
        request.write(to);
    }
}

/// The destination and the options of a forwarded request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RequestHead {
    /// The number that the sender gave the request.
    pub(crate) id: RequestId,
    pub(crate) group: GroupId,
    pub(crate) timeout_ms: u64,
    pub(crate) is_buffered: bool,
}

encoded_fields!(RequestHead {
    id,
    group,
    timeout_ms,
    is_buffered
});

/// Decodes a whole frame. A bulk frame has no header. Returns `None` if any part is malformed.
pub(crate) fn decode(kind: Kind, payload: &[u8]) -> Option<(Option<Header>, Vec<Item>)> {
    if kind == Kind::StrongBulk {
        let item = Item::decode(payload).ok()?;
        return matches!(item, Item::Group { .. }).then(|| (None, vec![item]));
    }
    let mut reader = Reader(payload);
    let header = Header::read(&mut reader)?;
    let mut items = Vec::new();
    while !reader.is_empty() {
        items.push(Item::read(&mut reader)?);
    }
    Some((Some(header), items))
}

/// Returns whether `payload` is a well-formed frame of this kind. The fuzz target calls this.
#[must_use]
pub fn is_well_formed(kind: Kind, payload: &[u8]) -> bool {
    match Envelope::open(payload) {
        Some((envelope, rest)) => {
            envelope.content != Content::Frame || decode(kind, rest).is_some()
        }
        None => decode(kind, payload).is_some(),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use ringwood_types::NamespaceId;

    use super::*;
    use crate::model::ReadMode;

    #[test]
    fn frame_has_the_documented_bytes_and_no_prefix_of_an_item_decodes() {
        let header = Header {
            boot: 1,
            session: 2,
            echo: 3,
            sequence: 4,
            can_lead: true,
            wants_heartbeats: false,
        };
        let group = GroupId {
            namespace: NamespaceId::new(7),
            shard: 8,
        };
        let request = ShardRequest::Get {
            key: "k".into(),
            mode: ReadMode::Leader,
        };
        let head = RequestHead {
            id: 5,
            group,
            timeout_ms: 9,
            is_buffered: false,
        };
        let mut frame = Writer::new();
        header.write(&mut frame);
        Item::write_request(&mut frame, &head, &request);
        let frame = frame.into_vec();
        let item = [2, 5, 7, 0, 0, 0, 8, 0, 9, 0, 2, 1, 0, 0, 0, b'k', 1];
        assert_eq!(frame, [&[1, 2, 3, 4, 1, 0][..], &item].concat());

        let (found, items) = decode(Kind::Strong, &frame).unwrap();
        assert_eq!((found, items.len()), (Some(header), 1));
        assert_eq!(items[0].to_vec(), item);
        assert!((7..frame.len()).all(|cut| !is_well_formed(Kind::Strong, &frame[..cut])));
        assert!(!is_well_formed(Kind::StrongBulk, &item));
    }

    proptest! {
        #[test]
        fn any_bytes_are_a_frame_or_refused(items: Vec<u8>) {
            let frame = [&[1, 2, 3, 4, 1, 0][..], &items].concat();
            if let Some((_, decoded)) = decode(Kind::Strong, &frame) {
                let encoded: Vec<u8> = decoded.iter().flat_map(Encoded::to_vec).collect();
                prop_assert_eq!(encoded, items);
            }
        }
    }
}
