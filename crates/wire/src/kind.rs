//! The table of peer message kinds: number, traffic class, response kind and first protocol
//! version.
//!
//! # Invariants
//! - `kind-1`: a number always means the same kind. The number of an obsolete kind is retired and
//!   never reused, and a change of encoding requires a new number.
//! - `kind-2`: a kind is sent only to nodes whose version supports it. A message that does not
//!   match the table is refused.

use core::fmt;

use ringwood_types::bytes::{Reader, Writer};

use crate::encoded::Encoded;
use crate::frame::{Class, Frame, Head};

macro_rules! kinds {
    ($($number:literal $name:ident $(=> $answer:ident)?, $class:ident, since $since:literal: $about:literal;)*) => {
        /// The kind of a peer message.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[repr(u16)]
        #[non_exhaustive]
        pub enum Kind {
            $(#[doc = $about] $name = $number,)*
        }

        impl Kind {
            /// All kinds that this build supports.
            pub const ALL: &[Self] = &[$(Self::$name),*];

            const fn of_number(number: u16) -> Option<Self> {
                match number {
                    $($number => Some(Self::$name),)*
                    _ => None,
                }
            }

            const fn row(self) -> (&'static str, Class, u16) {
                match self {
                    $(Self::$name => (stringify!($name), Class::$class, $since),)*
                }
            }

            /// Returns the kind of the response, if this kind is a request.
            #[must_use]
            pub const fn answer(self) -> Option<Self> {
                match self {
                    $($(Self::$name => Some(Self::$answer),)?)*
                    _ => None,
                }
            }
        }
    };
}

kinds! {
    1 Hello, Requests, since 1: "The first message of each side: its identity and a challenge.";
    2 Proof, Requests, since 1: "The client's proof that it knows the peer secret.";
    3 Accepted, Requests, since 1: "The server's proof, which establishes the connection.";
    4 Refused, Requests, since 1: "The reason why the connection is refused. It is the last message.";
    8 NotUnderstood, Requests, since 1: "Error response: the request was unknown, unsupported or malformed.";
    9 Overloaded, Requests, since 1: "Error response: the request was not executed because the receiver is overloaded.";
    10 Echo => Echoed, Requests, since 1: "A keepalive request.";
    11 Echoed, Requests, since 1: "The response to a keepalive request.";
    12 AnswerDropped, Requests, since 2: "Error response: the request was executed, but its response exceeded a memory or size limit.";
    16 Consensus, Requests, since 1: "A Raft message.";
    17 ConsensusSnapshot, Bulk, since 1: "A Raft snapshot for a member that is far behind.";
    24 Membership, Requests, since 1: "A SWIM probe or acknowledgement, with gossip updates.";
    32 Replica => ReplicaReply, Requests, since 1: "A coordinator's read or write request to a replica. Only 0.19.0 sends it, on a new link.";
    33 ReplicaReply, Requests, since 1: "A replica's response to a coordinator.";
    34 Propose => Proposed, Requests, since 1: "A command that is forwarded to the leader of the metadata group.";
    35 Proposed, Requests, since 1: "The outcome of a forwarded command.";
    36 Join => Joined, Requests, since 1: "A node's request to join the cluster.";
    37 Joined, Requests, since 1: "The bootstrap state for a new member, or the reason why it was not admitted.";
    38 StatusRequest => StatusResponse, Background, since 1: "A request for a replica's status in some partitions.";
    39 StatusResponse, Background, since 1: "A replica's applied epoch, seen-clock and purged clock for those partitions.";
    42 HandOver => HandedOver, Bulk, since 1: "Hinted handoff: writes that a replica missed.";
    43 HandedOver, Bulk, since 1: "The hints that the replica has stored.";
    44 ScrubRequest => ScrubResponse, Bulk, since 1: "A scrub request.";
    45 ScrubResponse, Bulk, since 1: "A scrub response: Merkle tree hashes or versions.";
    48 Pull => Pulled, Bulk, since 2: "An anti-entropy request for one page of a partition.";
    49 Pulled, Bulk, since 2: "One page of a partition.";
    50 AskReport => Report, Background, since 2: "A request for a node's report.";
    51 Report, Background, since 2: "A node's problems, inbound streams and quota usage.";
    52 BootstrapPoll => BootstrapStatus, Requests, since 3: "The bootstrap status of a node without a cluster, sent only to another such node.";
    53 BootstrapStatus, Requests, since 3: "The bootstrap status of the polled node.";
    54 BackupRequest => BackupReport, Background, since 3: "A check of a backup target, or the assignment of a partition in a backup job.";
    55 BackupReport, Background, since 3: "The progress or the result of that check or partition.";
    57 ReplicaBatchReply, Requests, since 4: "A replica's responses to a `TimedReplicaBatch`, in the order of its requests.";
    58 HotKeysRequest => HotKeysReport, Background, since 4: "A request for the keys that a node's clients use most.";
    59 HotKeysReport, Background, since 4: "Those keys, with their estimated request rates.";
    60 VersionRequest => VersionReport, Background, since 4: "A request for the newest protocol version that a node supports.";
    61 VersionReport, Background, since 4: "That version.";
    62 AskPartitions => Partitions, Requests, since 4: "A new node asks a member for the number of partitions before it joins.";
    63 Partitions, Requests, since 4: "The number of partitions of the cluster.";
    64 Strong, Requests, since 5: "Raft messages, forwarded requests and heartbeats of strong namespaces.";
    65 StrongBulk, Bulk, since 5: "Parts of snapshots of strong shards.";
    70 ShardsRequest => ShardsReport, Background, since 5: "A request for the state of a node's copies of strong shards.";
    71 ShardsReport, Background, since 5: "The role, log position and size of each copy.";
    72 TimedReplica => ReplicaReply, Requests, since 7: "A `Replica` request with its remaining time.";
    73 TimedReplicaBatch => ReplicaBatchReply, Requests, since 7: "Several requests of coordinators to one replica, each with its remaining time.";
    74 CancelReads, Requests, since 7: "A coordinator has lost its client, so its queued reads may be dropped.";
    76 HistoryRequest => HistoryReport, Background, since 7: "A request for the recent samples of the load of a node.";
    77 HistoryReport, Background, since 7: "Those samples: requests, latency, disk, memory, cache and replication lag.";
    78 UploadProbe => UploadReport, Background, since 8: "A question about the upload of a large value, before its chunks are reclaimed.";
    79 UploadReport, Background, since 8: "Whether the node is receiving the upload, or still refers to it.";
    80 ShippingRequest => ShippingResponse, Bulk, since 8: "Writes for another region or its replicas, or a request to catch up by repair.";
    81 ShippingResponse, Bulk, since 8: "The writes that are stored, or the partitions that have caught up.";
    82 LagRequest => LagReport, Background, since 8: "A request for the state of a node's queues for other regions.";
    83 LagReport, Background, since 8: "The lag, the size and the counters of those queues.";
    90 FaultsRequest => FaultsReport, Requests, since 9: "A request for the faults that a node has found.";
    91 FaultsReport, Requests, since 9: "The faults of its disk, its clock, its certificate and its links.";
    92 RelayRequest => RelayResponse, Background, since 9: "A request that travels through a third node, because the direct link is cut.";
    93 RelayResponse, Background, since 9: "The response to that request, if there was one.";
    94 RelayMessage, Background, since 9: "A one-way message that travels through a third node.";
    96 BulkReplica => BulkReplicaReply, Bulk, since 11: "A `TimedReplica` request of the bulk class.";
    97 BulkReplicaReply, Bulk, since 11: "A `ReplicaReply` to that request.";
    98 Pressure, Requests, since 11: "The short requests of a node are late, so heavy work must give way.";
    104 SlowLogRequest => SlowLogReport, Background, since 11: "A request for entries of a node's slow log.";
    105 SlowLogReport, Background, since 11: "Those entries, and the times of the node's slow syncs.";
    112 DiagnosticsRequest => DiagnosticsReport, Background, since 11: "A request for the recent work or the events of a node.";
    113 DiagnosticsReport, Background, since 11: "Those figures or events.";
    120 PubSubRequest => PubSubResponse, Background, since 12: "Published messages, and changes of the sender's subscriptions.";
    121 PubSubResponse, Background, since 12: "The changes of the receiver's subscriptions, with a lease on them.";
    132 RedisRequest => RedisResponse, Requests, since 12: "A request for the report of a Redis listener, or for the position of a `SCAN` cursor.";
    133 RedisResponse, Requests, since 12: "That report, or the position if the node has it.";
    140 LoadRequest => LoadReport, Background, since 13: "A request for the load of the shards that a node leads.";
    141 LoadReport, Background, since 13: "The size and the load of those shards, and the free space of the node.";
    170 RebuildRequest => RebuildVerdict, Background, since 15: "A node that cannot open its store asks whether its data exists elsewhere.";
    171 RebuildVerdict, Background, since 15: "The obstacle to its rebuild, if there is one.";
    180 PushRequest => PushResponse, Bulk, since 15: "A step of a restore that writes sorted rows straight to a replica's tables.";
    181 PushResponse, Bulk, since 15: "Whether the replica has taken that step.";
    182 SealRequest => SealResponse, Background, since 16: "A restore ends the acknowledgement of writes to the namespaces that it has replaced.";
    183 SealResponse, Background, since 16: "Whether the node has done so, and holds no ownerless writes.";
    190 RefillRequest => RefillResponse, Bulk, since 16: "A replica asks for a range of keys that it cannot read.";
    191 RefillResponse, Bulk, since 16: "The first records of that range, with the clocks of their replica.";
    200 SpaceRequest => SpaceReport, Background, since 17: "A request for the disk space of a node.";
    201 SpaceReport, Background, since 17: "Its used and free space, and the sizes of its partitions and shards.";
    210 CatchUpRequest => CatchUpReport, Requests, since 17: "A request for the replicas that a node knows to be behind.";
    211 CatchUpReport, Requests, since 17: "The peers that lack its hints, the snapshots that it receives, and whether it is stopping.";
    212 DemandsRequest => DemandsReport, Requests, since 18: "A starting node asks a member for the protections that the cluster demands.";
    213 DemandsReport, Requests, since 18: "The demanded protections that the member knows.";
    218 BootRequest => BootReport, Requests, since 18: "A node asks the issuer of a cursor of the change feed whether its disk still has that moment.";
    219 BootReport, Requests, since 18: "Whether the disk was set back to an earlier state without the cluster noticing.";
    214 TermRequest => TermReport, Requests, since 18: "A fence asks whether a node refuses the writes of the earlier terms of a namespace.";
    215 TermReport, Requests, since 18: "Whether it does and has passed on all that it held for other nodes, and its seen-clocks.";
    230 AddressRequest => AddressReport, Requests, since 18: "A starting member asks for the peer address that the cluster records for it.";
    231 AddressReport, Requests, since 18: "That address.";
}

/// The numbers of obsolete kinds, which must not be reused.
const RETIRED: &[u16] = &[40, 41, 46, 47, 56];

impl Kind {
    /// Returns the kind's number on the wire.
    #[must_use]
    pub const fn number(self) -> u16 {
        self as u16
    }

    /// Returns whether the transport handles this kind itself, instead of passing it to the node.
    #[must_use]
    pub const fn is_of_connection(self) -> bool {
        self.number() < 16
    }

    /// Returns the traffic class.
    #[must_use]
    pub const fn class(self) -> Class {
        self.row().1
    }

    /// Returns the first protocol version that has this kind.
    #[must_use]
    pub const fn since(self) -> u16 {
        self.row().2
    }

    /// Returns whether the negotiated `version` has this kind.
    #[must_use]
    pub const fn is_known_in(self, version: u16) -> bool {
        self.since() <= version
    }

    /// Returns the frame header for request number `request`, or for the response to it.
    #[must_use]
    pub const fn head(self, request: u64, is_answer: bool) -> Head {
        Head {
            class: self.class(),
            is_answer,
            kind: self.number(),
            since: self.since(),
            request,
        }
    }

    /// Returns a one-way frame of this kind.
    #[must_use]
    pub const fn frame(self, payload: alloc::vec::Vec<u8>) -> Frame {
        Frame {
            head: self.head(0, false),
            payload,
        }
    }

    /// Looks up the kind of a frame that was received under the negotiated `version`.
    ///
    /// # Errors
    /// [`NotUnderstood`] if the message must be refused. Later frames on the stream are not
    /// affected.
    pub fn of(head: &Head, version: u16) -> Result<Self, NotUnderstood> {
        let (kind, since) = (head.kind, head.since);
        match Self::of_number(kind) {
            Some(known) if known.since() == since && known.class() == head.class => {
                if known.is_known_in(version) {
                    Ok(known)
                } else {
                    Err(NotUnderstood::Newer {
                        kind,
                        since,
                        version,
                    })
                }
            }
            Some(_) => Err(NotUnderstood::NotAsKnown { kind }),
            None if RETIRED.contains(&kind) => Err(NotUnderstood::Retired { kind }),
            None if since > version => Err(NotUnderstood::Newer {
                kind,
                since,
                version,
            }),
            None => Err(NotUnderstood::Unknown { kind }),
        }
    }
}

/// An RPC request, with the type of its response.
pub trait RpcRequest: Encoded {
    /// The type of the response.
    type Answer: Encoded;
    /// The kind of the request.
    const KIND: Kind;
    /// The kind of the response.
    const ANSWER: Kind;
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.row().0)
    }
}

/// The reason why a message is refused without being executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
#[non_exhaustive]
pub enum NotUnderstood {
    /// The kind belongs to a later protocol version than the negotiated one.
    #[error(
        "message kind {kind} requires protocol version {since}, but version {version} was negotiated"
    )]
    Newer {
        /// The number of the kind.
        kind: u16,
        /// The first version that has the kind.
        since: u16,
        /// The negotiated version.
        version: u16,
    },
    /// The kind is obsolete.
    #[error("message kind {kind} is obsolete")]
    Retired {
        /// The number of the kind.
        kind: u16,
    },
    /// The header's class or version does not match the table.
    #[error("a message of kind {kind} has the wrong class or version")]
    NotAsKnown {
        /// The number of the kind.
        kind: u16,
    },
    /// The kind does not exist in the negotiated version or an earlier one.
    #[error("unknown message kind {kind}")]
    Unknown {
        /// The number of the kind.
        kind: u16,
    },
    /// The receiver does not serve this kind of request, or could not decode it.
    #[error("a request of kind {kind} is unsupported or malformed")]
    NotAnswered {
        /// The number of the kind.
        kind: u16,
    },
}

/// The body of [`Kind::NotUnderstood`].
impl Encoded for NotUnderstood {
    fn write(&self, to: &mut Writer) {
        let (tag, kind) = match self {
            Self::Newer { kind, .. } => (1, kind),
            Self::Retired { kind } => (2, kind),
            Self::NotAsKnown { kind } => (3, kind),
            Self::Unknown { kind } => (4, kind),
            Self::NotAnswered { kind } => (5, kind),
        };
        to.u8(tag);
        to.u16(*kind);
        if let Self::Newer { since, version, .. } = self {
            to.u16(*since);
            to.u16(*version);
        }
    }

    fn read(from: &mut Reader<'_>) -> Option<Self> {
        let (tag, kind) = (from.u8()?, from.u16()?);
        Some(match tag {
            1 => Self::Newer {
                kind,
                since: from.u16()?,
                version: from.u16()?,
            },
            2 => Self::Retired { kind },
            3 => Self::NotAsKnown { kind },
            4 => Self::Unknown { kind },
            5 => Self::NotAnswered { kind },
            _ => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::version::Versions;
    use std::collections::BTreeSet;
    use std::format;
    use std::string::String;
    use std::vec::Vec;

    /// Nodes of other versions rely on each line. Remove one only when its number is retired.
    const PROMISED: &str = "
        1 Hello Requests 1
        2 Proof Requests 1
        3 Accepted Requests 1
        4 Refused Requests 1
        8 NotUnderstood Requests 1
        9 Overloaded Requests 1
        10 Echo Requests 1
        11 Echoed Requests 1
        12 AnswerDropped Requests 2
        16 Consensus Requests 1
        17 ConsensusSnapshot Bulk 1
        24 Membership Requests 1
        32 Replica Requests 1
        33 ReplicaReply Requests 1
        34 Propose Requests 1
        35 Proposed Requests 1
        36 Join Requests 1
        37 Joined Requests 1
        38 StatusRequest Background 1
        39 StatusResponse Background 1
        42 HandOver Bulk 1
        43 HandedOver Bulk 1
        44 ScrubRequest Bulk 1
        45 ScrubResponse Bulk 1
        48 Pull Bulk 2
        49 Pulled Bulk 2
        50 AskReport Background 2
        51 Report Background 2
        52 BootstrapPoll Requests 3
        53 BootstrapStatus Requests 3
        54 BackupRequest Background 3
        55 BackupReport Background 3
        57 ReplicaBatchReply Requests 4
        58 HotKeysRequest Background 4
        59 HotKeysReport Background 4
        60 VersionRequest Background 4
        61 VersionReport Background 4
        62 AskPartitions Requests 4
        63 Partitions Requests 4
        64 Strong Requests 5
        65 StrongBulk Bulk 5
        70 ShardsRequest Background 5
        71 ShardsReport Background 5
        72 TimedReplica Requests 7
        73 TimedReplicaBatch Requests 7
        74 CancelReads Requests 7
        76 HistoryRequest Background 7
        77 HistoryReport Background 7
        78 UploadProbe Background 8
        79 UploadReport Background 8
        80 ShippingRequest Bulk 8
        81 ShippingResponse Bulk 8
        82 LagRequest Background 8
        83 LagReport Background 8
        90 FaultsRequest Requests 9
        91 FaultsReport Requests 9
        92 RelayRequest Background 9
        93 RelayResponse Background 9
        94 RelayMessage Background 9
        96 BulkReplica Bulk 11
        97 BulkReplicaReply Bulk 11
        98 Pressure Requests 11
        104 SlowLogRequest Background 11
        105 SlowLogReport Background 11
        112 DiagnosticsRequest Background 11
        113 DiagnosticsReport Background 11
        120 PubSubRequest Background 12
        121 PubSubResponse Background 12
        132 RedisRequest Requests 12
        133 RedisResponse Requests 12
        140 LoadRequest Background 13
        141 LoadReport Background 13
        170 RebuildRequest Background 15
        171 RebuildVerdict Background 15
        180 PushRequest Bulk 15
        181 PushResponse Bulk 15
        182 SealRequest Background 16
        183 SealResponse Background 16
        190 RefillRequest Bulk 16
        191 RefillResponse Bulk 16
        200 SpaceRequest Background 17
        201 SpaceReport Background 17
        210 CatchUpRequest Requests 17
        211 CatchUpReport Requests 17
        212 DemandsRequest Requests 18
        213 DemandsReport Requests 18
        218 BootRequest Requests 18
        219 BootReport Requests 18
        214 TermRequest Requests 18
        215 TermReport Requests 18
        230 AddressRequest Requests 18
        231 AddressReport Requests 18
    ";

    #[test]
    fn kind_1_table_is_stable() {
        let line = |kind: &Kind| {
            format!(
                "{} {kind} {:?} {}",
                kind.number(),
                kind.class(),
                kind.since()
            )
        };
        let found: Vec<String> = Kind::ALL.iter().map(line).collect();
        let promised: Vec<_> = PROMISED
            .lines()
            .map(str::trim)
            .filter(|line| !line.is_empty())
            .collect();
        assert_eq!(found, promised);
        let numbers: BTreeSet<_> = Kind::ALL.iter().map(|kind| kind.number()).collect();
        assert_eq!(numbers.len(), Kind::ALL.len());
        assert!(RETIRED.iter().all(|retired| !numbers.contains(retired)));
        for kind in Kind::ALL {
            let answer = kind.answer().unwrap_or(*kind);
            assert_eq!(answer.class(), kind.class(), "they share a connection");
            assert_eq!(answer.answer(), None, "answers are not answered");
        }
        assert!(
            Kind::ALL
                .iter()
                .all(|kind| kind.is_known_in(Versions::OURS.newest()))
        );
    }

    #[test]
    fn not_understood_round_trips() {
        let (kind, since, version) = (9, 8, 7);
        for answer in [
            NotUnderstood::Newer {
                kind,
                since,
                version,
            },
            NotUnderstood::Retired { kind },
            NotUnderstood::NotAsKnown { kind },
            NotUnderstood::Unknown { kind },
            NotUnderstood::NotAnswered { kind },
        ] {
            let bytes = answer.to_vec();
            assert_eq!(NotUnderstood::decode(&bytes), Ok(answer));
            assert!((0..bytes.len()).all(|cut| NotUnderstood::decode(&bytes[..cut]).is_err()));
        }
    }

    #[test]
    fn kind_2_header_that_does_not_match_the_table_is_refused() {
        let head = Kind::Membership.head(0, false);
        assert_eq!(Kind::of(&head, 1), Ok(Kind::Membership));
        let (kind, since, version) = (24, 1, 0);
        let newer = Err(NotUnderstood::Newer {
            kind,
            since,
            version,
        });
        assert_eq!(Kind::of(&head, version), newer);
        let not_as_known = Err(NotUnderstood::NotAsKnown { kind });
        assert_eq!(Kind::of(&Head { since: 2, ..head }, 1), not_as_known);
        assert_eq!(
            Kind::of(
                &Head {
                    class: Class::Bulk,
                    ..head
                },
                1
            ),
            not_as_known
        );
        let kind = 9999;
        let unknown = Err(NotUnderstood::Unknown { kind });
        assert_eq!(Kind::of(&Head { kind, ..head }, 1), unknown);
        let (since, version) = (7, 6);
        let newer = Err(NotUnderstood::Newer {
            kind,
            since,
            version,
        });
        assert_eq!(
            Kind::of(
                &Head {
                    kind,
                    since,
                    ..head
                },
                version
            ),
            newer
        );
    }
}
