//! How questions to replicas, and their answers, stand in bytes.
//!
//! # Format
//! ```text
//! PeerRequest   what u8; with 1 to 4 and 10: epoch varint | namespace u32 | key bytes
//!               1 Mint a put     above u64 | limit u64 | Deadline | content type: length u8, text | value to the end
//!               2 Mint a delete  above u64 | limit u64
//!               3 Store          Deadline | record to the end
//!               4 Read           nothing
//!               6 Range          namespace u32 | partitions and their epochs: count u32, (u16, varint) …
//!                                | lower bytes | flag, [upper bytes] | reverse | keys only | limit u32 | length u32
//!               7 Mint a group   epoch varint | namespace u32 | partition u16 | writes | above u64 | limit u64
//!               8 Store a group  the same, but behind the writes: version of the last
//!               9 Keep          node u64 | partition u16 | incarnation u64 | PeerRequest to the end
//!               10 Mint a sibling  takes what is held | flag, [id u128] | flag, [actor u64]
//!                                | an object of the one version to the end
//!               writes: count u32, (key bytes, flag, [Deadline | content type: length u8, text | value bytes]) …
//! Marked        DiskMark | PeerReply
//! PeerReply     1 Minted: version | 2 Stored, held | 3 Stored, something later is there: time u64
//!               4 Found nothing | 5 Found: Deadline | record to the end
//!               6 Failed: Failure
//!               7 Range: keys: count u32, (key bytes, Deadline, record bytes) … | has more
//!                 | left out: count u32, (partition u16, Failure) …
//!               8 Kept
//!               9 Minted a sibling: version | the key's record to the end
//! Failure       why u8, with 3 Fenced: epoch varint, with 6 AboveLimit and 11 KeyAhead: time u64
//! Deadline      flag, [milliseconds varint]
//! ```
//! Values and records come last, and say nowhere how long they are: the frame around them does.
//!
//! # Invariants
//! - `replica-encode-1`: any bytes are exactly one message or refused, a key and a content type within their
//!   limits. What depends on a node's configuration is held against that by whoever serves.

use bytes::Bytes;
use ringwood_env::UnixMillis;
use ringwood_protocol::coordinator::Failure;
use ringwood_protocol::coordinator::write::Answer;
use ringwood_types::{Epoch, Hlc, NamespaceId, Object, Sibling, Version};
use ringwood_wire::{Encoded, Kind, Question, Reader, Writer, encoded_fields};

use super::message::{
    Found, GroupRequest, Keep, KeyRequest, Marked, Payload, PeerReply, PeerRequest, RangePart,
    RangeRequest, ReplicaRequest, WriteGroup,
};
use crate::request::limits::check_key;
use crate::storage::Draft;
use crate::validate::check_content_type;

/// Fewest bytes that a write of a group takes: the length of its key, its first byte, and that it is a delete.
const WRITE_LEN_LEAST: usize = 6;
/// Fewest bytes that a key of a range takes: its length, its first byte, no deadline, and the length of its record.
const KEY_LEN_LEAST: usize = 10;

impl Question for PeerRequest {
    type Answer = Marked;
    const KIND: Kind = Kind::Replica;
    const ANSWER: Kind = Kind::ReplicaReply;
}

impl Encoded for PeerRequest {
    fn write(&self, to: &mut Writer) {
        match self {
            Self::Key(asked) => asked.write(to),
            Self::Range(asked) => {
                to.u8(6);
                asked.write(to);
            }
            Self::Group(asked) => {
                to.u8(match asked.request {
                    WriteGroup::Mint { .. } => 7,
                    WriteGroup::Store { .. } => 8,
                });
                asked.write(to);
            }
            Self::Keep(keep) => {
                to.u8(9);
                keep.target.write(to);
                keep.partition.write(to);
                keep.minter.write(to);
                to.put(&keep.request);
            }
        }
    }

    fn read(from: &mut Reader<'_>) -> Option<Self> {
        match from.u8()? {
            what @ (1..=4 | 10) => KeyRequest::read(what, from).map(Self::Key),
            6 => RangeRequest::read(from).map(Self::Range),
            what @ 7..=8 => GroupRequest::read(what, from).map(Self::Group),
            9 => Some(Self::Keep(Keep {
                target: Encoded::read(from)?,
                partition: Encoded::read(from)?,
                minter: Encoded::read(from)?,
                request: rest(from),
            })),
            _ => None,
        }
    }
}

impl KeyRequest {
    fn write(&self, to: &mut Writer) {
        to.u8(match &self.request {
            ReplicaRequest::Mint { payload, .. } => match payload {
                Payload::Put { .. } => 1,
                Payload::Delete => 2,
            },
            ReplicaRequest::Store { .. } => 3,
            ReplicaRequest::Read => 4,
            ReplicaRequest::MintSibling(_) => 10,
        });
        self.epoch.write(to);
        self.namespace.write(to);
        to.bytes(&self.key);
        match &self.request {
            ReplicaRequest::Mint {
                payload,
                above,
                limit,
            } => {
                above.write(to);
                limit.write(to);
                if let Payload::Put { value, .. } = payload {
                    payload.write_head(to);
                    to.put(value);
                }
            }
            ReplicaRequest::Store { record, deadline } => {
                deadline.write(to);
                to.put(record);
            }
            ReplicaRequest::MintSibling(draft) => {
                to.bool(draft.takes_held);
                to.bool(draft.id.is_some());
                if let Some(id) = draft.id {
                    to.u128(id);
                }
                draft.actor.write(to);
                to.put(&Object::from(draft.sibling.clone()).to_vec());
            }
            ReplicaRequest::Read => {}
        }
    }

    fn read(what: u8, from: &mut Reader<'_>) -> Option<Self> {
        Some(Self {
            epoch: Epoch::read(from)?,
            namespace: NamespaceId::read(from)?,
            key: read_key(from)?,
            request: match what {
                1 | 2 => ReplicaRequest::Mint {
                    above: Hlc::read(from)?,
                    limit: Hlc::read(from)?,
                    payload: match what {
                        1 => read_put(from, |from| Some(rest(from)))?,
                        _ => Payload::Delete,
                    },
                },
                3 => ReplicaRequest::Store {
                    deadline: Encoded::read(from)?,
                    record: rest(from),
                },
                10 => ReplicaRequest::MintSibling(Box::new(Draft {
                    takes_held: from.bool()?,
                    id: match from.bool()? {
                        true => Some(from.u128()?),
                        false => None,
                    },
                    actor: Encoded::read(from)?,
                    sibling: read_sibling(&rest(from))?,
                })),
                _ => ReplicaRequest::Read,
            },
        })
    }
}

impl GroupRequest {
    fn write(&self, to: &mut Writer) {
        self.epoch.write(to);
        self.namespace.write(to);
        self.partition.write(to);
        to.count(self.writes.len());
        for (key, payload) in self.writes.iter() {
            to.bytes(key);
            to.bool(matches!(payload, Payload::Put { .. }));
            if let Payload::Put { value, .. } = payload {
                payload.write_head(to);
                to.bytes(value);
            }
        }
        match &self.request {
            WriteGroup::Mint { above, limit } => {
                above.write(to);
                limit.write(to);
            }
            WriteGroup::Store { last } => last.write(to),
        }
    }

    fn read(what: u8, from: &mut Reader<'_>) -> Option<Self> {
        let write = |from: &mut Reader<'_>| {
            let key = read_key(from)?;
            let payload = match from.bool()? {
                true => read_put(from, read_bytes)?,
                false => Payload::Delete,
            };
            Some((key, payload))
        };
        Some(Self {
            epoch: Epoch::read(from)?,
            namespace: NamespaceId::read(from)?,
            partition: Encoded::read(from)?,
            writes: {
                let count = from.count(WRITE_LEN_LEAST)?;
                (0..count).map(|_| write(from)).collect::<Option<_>>()?
            },
            request: match what {
                7 => WriteGroup::Mint {
                    above: Hlc::read(from)?,
                    limit: Hlc::read(from)?,
                },
                _ => WriteGroup::Store {
                    last: Version::read(from)?,
                },
            },
        })
    }
}

fn read_key(from: &mut Reader<'_>) -> Option<Bytes> {
    let key = from.bytes().filter(|key| check_key(key).is_ok())?;
    Some(Bytes::copy_from_slice(key))
}

impl Encoded for RangeRequest {
    fn write(&self, to: &mut Writer) {
        self.namespace.write(to);
        self.partitions.write(to);
        to.bytes(&self.lower);
        to.bool(self.upper.is_some());
        if let Some(upper) = &self.upper {
            to.bytes(upper);
        }
        self.reverse.write(to);
        self.keys_only.write(to);
        self.limit.write(to);
        self.len_max.write(to);
    }

    fn read(from: &mut Reader<'_>) -> Option<Self> {
        Some(Self {
            namespace: NamespaceId::read(from)?,
            partitions: Encoded::read(from)?,
            lower: read_bytes(from)?,
            upper: match from.bool()? {
                true => Some(read_bytes(from)?),
                false => None,
            },
            reverse: Encoded::read(from)?,
            keys_only: Encoded::read(from)?,
            limit: Encoded::read(from)?,
            len_max: Encoded::read(from)?,
        })
    }
}

impl Encoded for RangePart {
    fn write(&self, to: &mut Writer) {
        to.count(self.keys.len());
        for (key, Found { record, deadline }) in &self.keys {
            to.bytes(key);
            deadline.write(to);
            to.bytes(record);
        }
        self.has_more.write(to);
        to.count(self.left_out.len());
        for (partition, failure) in &self.left_out {
            partition.write(to);
            write_failure(*failure, to);
        }
    }

    fn read(from: &mut Reader<'_>) -> Option<Self> {
        let stored = |from: &mut Reader<'_>| {
            let key = read_key(from)?;
            let deadline = Encoded::read(from)?;
            let record = read_bytes(from)?;
            Some((key, Found { record, deadline }))
        };
        let left_out = |from: &mut Reader<'_>| Some((Encoded::read(from)?, read_failure(from)?));
        let keys = from.count(KEY_LEN_LEAST)?;
        Some(Self {
            keys: (0..keys).map(|_| stored(from)).collect::<Option<_>>()?,
            has_more: Encoded::read(from)?,
            left_out: {
                let count = from.count(3)?;
                (0..count).map(|_| left_out(from)).collect::<Option<_>>()?
            },
        })
    }
}

impl Payload {
    /// Of a put, all but the value.
    fn write_head(&self, to: &mut Writer) {
        if let Self::Put {
            content_type,
            deadline,
            ..
        } = self
        {
            deadline.write(to);
            to.u8(u8::try_from(content_type.len()).expect("content types were checked"));
            to.put(content_type.as_bytes());
        }
    }
}

fn read_put(
    from: &mut Reader<'_>,
    value: impl FnOnce(&mut Reader<'_>) -> Option<Bytes>,
) -> Option<Payload> {
    let deadline: Option<UnixMillis> = Encoded::read(from)?;
    let len = usize::from(from.u8()?);
    let content_type = std::str::from_utf8(from.take(len)?).ok()?;
    check_content_type(content_type).ok()?;
    Some(Payload::Put {
        value: value(from)?,
        content_type: content_type.to_owned(),
        deadline,
    })
}

fn read_sibling(object: &Bytes) -> Option<Sibling> {
    let object = Object::is_stored(object).then(|| Object::decode(object, None));
    match object?.ok()?.siblings() {
        [one] => check_content_type(&one.content_type)
            .ok()
            .map(|()| one.clone()),
        _ => None,
    }
}

fn read_bytes(from: &mut Reader<'_>) -> Option<Bytes> {
    from.bytes().map(Bytes::copy_from_slice)
}

/// All that is left.
fn rest(from: &mut Reader<'_>) -> Bytes {
    Bytes::copy_from_slice(std::mem::take(&mut from.0))
}

encoded_fields!(Marked { mark, reply });

impl Encoded for PeerReply {
    fn write(&self, to: &mut Writer) {
        match self {
            Self::Minted(version) => {
                to.u8(1);
                version.write(to);
            }
            Self::MintedSibling { version, object } => {
                to.u8(9);
                version.write(to);
                to.put(object);
            }
            Self::Stored(Answer::Held) => to.u8(2),
            Self::Stored(Answer::Older(time)) => {
                to.u8(3);
                time.write(to);
            }
            Self::Found(None) => to.u8(4),
            Self::Found(Some(Found { record, deadline })) => {
                to.u8(5);
                deadline.write(to);
                to.put(record);
            }
            Self::Failed(failure) => {
                to.u8(6);
                write_failure(*failure, to);
            }
            Self::Range(part) => {
                to.u8(7);
                part.write(to);
            }
            Self::Kept => to.u8(8),
        }
    }

    fn read(from: &mut Reader<'_>) -> Option<Self> {
        Some(match from.u8()? {
            1 => Self::Minted(Version::read(from)?),
            2 => Self::Stored(Answer::Held),
            3 => Self::Stored(Answer::Older(Hlc::read(from)?)),
            4 => Self::Found(None),
            5 => Self::Found(Some(Found {
                deadline: Encoded::read(from)?,
                record: rest(from),
            })),
            6 => Self::Failed(read_failure(from)?),
            7 => Self::Range(RangePart::read(from)?),
            8 => Self::Kept,
            9 => Self::MintedSibling {
                version: Version::read(from)?,
                object: rest(from),
            },
            _ => return None,
        })
    }
}

fn write_failure(failure: Failure, to: &mut Writer) {
    to.u8(match failure {
        Failure::Unreachable => 1,
        Failure::Silent => 2,
        Failure::Fenced(_) => 3,
        Failure::DiskFull => 4,
        Failure::Overloaded => 5,
        Failure::AboveLimit(_) => 6,
        Failure::Refused => 7,
        Failure::DiskFailed => 8,
        Failure::TooManyVersions => 9,
        Failure::Overflow => 10,
        Failure::KeyAhead(_) => 11,
    });
    match failure {
        Failure::Fenced(epoch) => epoch.write(to),
        Failure::AboveLimit(time) | Failure::KeyAhead(time) => time.write(to),
        _ => {}
    }
}

fn read_failure(from: &mut Reader<'_>) -> Option<Failure> {
    Some(match from.u8()? {
        1 => Failure::Unreachable,
        2 => Failure::Silent,
        3 => Failure::Fenced(Epoch::read(from)?),
        4 => Failure::DiskFull,
        5 => Failure::Overloaded,
        6 => Failure::AboveLimit(Hlc::read(from)?),
        7 => Failure::Refused,
        8 => Failure::DiskFailed,
        9 => Failure::TooManyVersions,
        10 => Failure::Overflow,
        11 => Failure::KeyAhead(Hlc::read(from)?),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::limits::KEY_LEN_MAX;
    use proptest::prelude::*;
    use ringwood_types::{Dot, Incarnation, Kind, NodeId, PartitionId, Past};

    fn bytes() -> impl Strategy<Value = Bytes> {
        proptest::collection::vec(any::<u8>(), 0..40).prop_map(Bytes::from)
    }

    fn hlc() -> impl Strategy<Value = Hlc> {
        any::<u64>().prop_map(Hlc::from_bits)
    }

    fn payload() -> impl Strategy<Value = Payload> {
        let content_type = proptest::collection::vec(b' '..=b'~', 0..=255)
            .prop_map(|text| String::from_utf8(text).expect("ASCII"));
        let put = (bytes(), content_type, any::<Option<u64>>());
        prop_oneof![
            Just(Payload::Delete),
            put.prop_map(|(value, content_type, deadline)| Payload::Put {
                value,
                content_type,
                deadline,
            }),
        ]
    }

    fn request() -> impl Strategy<Value = PeerRequest> {
        prop_oneof![
            3 => key_request().prop_map(PeerRequest::Key),
            1 => group_request().prop_map(PeerRequest::Group),
            1 => range_request().prop_map(PeerRequest::Range),
            1 => keep().prop_map(PeerRequest::Keep),
        ]
    }

    fn keep() -> impl Strategy<Value = Keep> {
        let numbers = any::<(u64, u16, u64)>();
        (numbers, bytes()).prop_map(|((target, partition, minter), request)| Keep {
            target: NodeId::new(target),
            partition: PartitionId::new(partition),
            minter: Incarnation::new(minter),
            request,
        })
    }

    fn range_request() -> impl Strategy<Value = RangeRequest> {
        let partition = (any::<u16>(), any::<u64>())
            .prop_map(|(partition, epoch)| (PartitionId::new(partition), Epoch::new(epoch)));
        let partitions = proptest::collection::vec(partition, 0..4);
        let range = (bytes(), proptest::option::of(bytes()), any::<bool>());
        let size = (any::<bool>(), any::<u32>(), any::<u32>());
        (any::<u32>(), partitions, range, size).prop_map(
            |(namespace, partitions, (lower, upper, reverse), (keys_only, limit, len_max))| {
                RangeRequest {
                    namespace: NamespaceId::new(namespace),
                    partitions,
                    lower,
                    upper,
                    reverse,
                    keys_only,
                    limit,
                    len_max,
                }
            },
        )
    }

    fn group_request() -> impl Strategy<Value = GroupRequest> {
        let key = proptest::collection::vec(any::<u8>(), 1..40).prop_map(Bytes::from);
        let writes = proptest::collection::vec((key, payload()), 0..4);
        let request = prop_oneof![
            (hlc(), hlc()).prop_map(|(above, limit)| WriteGroup::Mint { above, limit }),
            version().prop_map(|last| WriteGroup::Store { last }),
        ];
        let place = (any::<u64>(), any::<u32>(), any::<u16>());
        (place, writes, request).prop_map(|((epoch, namespace, partition), writes, request)| {
            GroupRequest {
                epoch: Epoch::new(epoch),
                namespace: NamespaceId::new(namespace),
                partition: PartitionId::new(partition),
                writes: writes.into(),
                request,
            }
        })
    }

    fn key_request() -> impl Strategy<Value = KeyRequest> {
        let mint = (payload(), hlc(), hlc());
        let store = (bytes(), any::<Option<u64>>());
        let request = prop_oneof![
            Just(ReplicaRequest::Read),
            (
                version(),
                bytes(),
                any::<(bool, Option<u128>, Option<u64>)>()
            )
                .prop_map(|(version, value, (takes_held, id, actor))| {
                    let mut sibling = Sibling::tombstone(version, Past::new());
                    (sibling.kind, sibling.value) = (Kind::Live, value);
                    ReplicaRequest::MintSibling(Box::new(Draft {
                        sibling,
                        takes_held,
                        id,
                        actor: actor.map(Incarnation::new),
                    }))
                }),
            mint.prop_map(|(payload, above, limit)| ReplicaRequest::Mint {
                payload,
                above,
                limit
            }),
            store.prop_map(|(record, deadline)| ReplicaRequest::Store { record, deadline }),
        ];
        let key = proptest::collection::vec(any::<u8>(), 1..40);
        (any::<u64>(), any::<u32>(), key, request).prop_map(|(epoch, namespace, key, request)| {
            KeyRequest {
                epoch: Epoch::new(epoch),
                namespace: NamespaceId::new(namespace),
                key: key.into(),
                request,
            }
        })
    }

    fn failure() -> impl Strategy<Value = Failure> {
        prop_oneof![
            Just(Failure::Unreachable),
            Just(Failure::Silent),
            Just(Failure::DiskFull),
            Just(Failure::Overloaded),
            Just(Failure::Refused),
            Just(Failure::DiskFailed),
            Just(Failure::TooManyVersions),
            Just(Failure::Overflow),
            any::<u64>().prop_map(|epoch| Failure::Fenced(Epoch::new(epoch))),
            hlc().prop_map(Failure::AboveLimit),
            hlc().prop_map(Failure::KeyAhead),
        ]
    }

    fn part() -> impl Strategy<Value = RangePart> {
        let key = proptest::collection::vec(any::<u8>(), 1..40).prop_map(Bytes::from);
        let found = (bytes(), any::<Option<u64>>())
            .prop_map(|(record, deadline)| Found { record, deadline });
        let left_out = (any::<u16>().prop_map(PartitionId::new), failure());
        let keys = proptest::collection::vec((key, found), 0..4);
        let left_out = proptest::collection::vec(left_out, 0..3);
        (keys, any::<bool>(), left_out).prop_map(|(keys, has_more, left_out)| RangePart {
            keys,
            has_more,
            left_out,
        })
    }

    fn version() -> impl Strategy<Value = Version> {
        (hlc(), any::<u64>(), any::<u64>()).prop_map(|(time, incarnation, counter)| {
            let incarnation = Incarnation::new(incarnation);
            let dot = Dot {
                incarnation,
                counter,
            };
            Version { time, dot }
        })
    }

    fn reply() -> impl Strategy<Value = PeerReply> {
        let found = (bytes(), any::<Option<u64>>());
        prop_oneof![
            version().prop_map(PeerReply::Minted),
            (version(), bytes())
                .prop_map(|(version, object)| PeerReply::MintedSibling { version, object }),
            Just(PeerReply::Stored(Answer::Held)),
            hlc().prop_map(|time| PeerReply::Stored(Answer::Older(time))),
            Just(PeerReply::Found(None)),
            found.prop_map(|(record, deadline)| PeerReply::Found(Some(Found { record, deadline }))),
            failure().prop_map(PeerReply::Failed),
            part().prop_map(PeerReply::Range),
            Just(PeerReply::Kept),
        ]
    }

    /// What is cut off `bytes` is refused, or, inside of what comes last, a shorter message.
    fn there_and_back<T: Encoded + PartialEq + std::fmt::Debug>(value: &T, last: usize) {
        let bytes = value.to_vec();
        assert_eq!(T::decode(&bytes).as_ref(), Ok(value));
        let fixed = bytes.len() - last;
        for cut in 0..bytes.len() {
            let read = T::decode(&bytes[..cut]);
            assert_eq!(read.is_ok(), cut >= fixed, "{cut} bytes of {value:?}");
        }
        if last == 0 && !is_open(value) {
            let more = [&bytes[..], &[0]].concat();
            assert!(T::decode(&more).is_err(), "one byte more than {value:?}");
        }
    }

    /// Whether bytes behind it would belong to it.
    fn is_open<T: std::fmt::Debug>(value: &T) -> bool {
        let text = format!("{value:?}");
        ["Put {", "Store {", "Found(Some", "Keep(", "MintedSibling"]
            .iter()
            .any(|open| text.contains(open))
    }

    proptest! {
        #[test]
        fn replica_encode_1_requests_are_read_back(asked in request()) {
            let last = match &asked {
                PeerRequest::Key(KeyRequest { request, .. }) => match request {
                    ReplicaRequest::Mint { payload: Payload::Put { value, .. }, .. } => value.len(),
                    ReplicaRequest::Store { record, .. } => record.len(),
                    _ => 0,
                },
                PeerRequest::Keep(keep) => keep.request.len(),
                PeerRequest::Range(_) | PeerRequest::Group(_) => 0,
            };
            there_and_back(&asked, last);
        }

        #[test]
        fn replica_encode_1_replies_are_read_back(reply in reply()) {
            let last = match &reply {
                PeerReply::Found(Some(found)) => found.record.len(),
                PeerReply::MintedSibling { object, .. } => object.len(),
                _ => 0,
            };
            there_and_back(&reply, last);
        }

        #[test]
        fn replica_encode_1_any_bytes_are_read_or_refused(bytes: Vec<u8>) {
            if let Ok(asked) = PeerRequest::decode(&bytes) {
                prop_assert_eq!(asked.to_vec(), &bytes[..]);
            }
            if let Ok(reply) = PeerReply::decode(&bytes) {
                prop_assert_eq!(reply.to_vec(), &bytes[..]);
            }
        }

        #[test]
        fn replica_encode_1_a_changed_message_is_read_or_refused(
            asked in request(), at: prop::sample::Index, byte: u8,
        ) {
            let mut bytes = asked.to_vec();
            let at = at.index(bytes.len());
            bytes[at] = byte;
            if let Ok(asked) = PeerRequest::decode(&bytes) {
                prop_assert_eq!(asked.to_vec(), bytes);
            }
        }
    }

    #[test]
    fn replica_encode_1_keys_and_content_types_are_held_to_their_limits() {
        let asked = |key: Vec<u8>, content_type: &str| {
            PeerRequest::Key(KeyRequest {
                epoch: Epoch::new(1),
                namespace: NamespaceId::new(1),
                key: key.into(),
                request: ReplicaRequest::Mint {
                    payload: Payload::Put {
                        value: Bytes::from_static(b"v"),
                        content_type: content_type.to_owned(),
                        deadline: None,
                    },
                    above: Hlc::from_bits(1),
                    limit: Hlc::from_bits(2),
                },
            })
        };
        let is_taken = |asked: PeerRequest| PeerRequest::decode(&asked.to_vec()).is_ok();
        assert!(is_taken(asked(vec![0; KEY_LEN_MAX], "text/plain")));
        assert!(!is_taken(asked(vec![0; KEY_LEN_MAX + 1], "text/plain")));
        assert!(!is_taken(asked(vec![], "text/plain")));
        assert!(!is_taken(asked(vec![0], "text/plain\r\nset-cookie: a=b")));
        assert!(!is_taken(asked(vec![0], "text/pläin")));
    }

    #[test]
    fn messages_are_these_to_the_byte() {
        let asked = PeerRequest::Key(KeyRequest {
            epoch: Epoch::new(300),
            namespace: NamespaceId::new(2),
            key: Bytes::from_static(b"k"),
            request: ReplicaRequest::Store {
                record: Bytes::from_static(b"rec"),
                deadline: Some(5),
            },
        });
        assert_eq!(
            asked.to_vec(),
            b"\x03\xac\x02\x02\0\0\0\x01\0\0\0k\x01\x05rec"
        );
        let failed = PeerReply::Failed(Failure::Fenced(Epoch::new(300)));
        assert_eq!(failed.to_vec(), b"\x06\x03\xac\x02");
    }
}
