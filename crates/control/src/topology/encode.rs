//! Binary encoding of topology commands and snapshots.
//!
//! # Format
//! ```text
//! command:  format u8 = 1 | proposer u64 | number varint | kind u8 | fields of the kind
//! snapshot: format u8 = 1 | cluster u128 | partitions u32 | seed varint | cursor secret 32 bytes |
//!           epoch | layout | first incarnation | next incarnation varint | settings |
//!           nodes | partitions | namespaces | next namespace? | outcomes | forgotten
//! ```
//! Later formats add commands, and append fields to the snapshot:
//!
//! | Format | Commands | End of the snapshot |
//! |--:|---|---|
//! | 2 | Setting a register | `registers` |
//! | 3 | Recording a protocol; automatic rebalancing | `protocol u16`, `auto-rebalance u8` |
//! | 4 | Groups | `groups`, `highest generation u16` |
//! | 6 | Tokens | `tokens` |
//! | 7 | Regions | `regions`, `homes` |
//! | 11 | Splits | `leaders`, `tables` |
//! | 12 | Merges | Merges within the tables |
//! | 13 | The steps of a restore | |
//! | 14 | Refills, the trash, tokens for certificates | `doubts` |
//! | 15 | Tokens with an issuer | |
//! | 16 | Renewals | `renewals` |
//!
//! A command has the format that introduced it, and a snapshot has the format of its recorded protocol
//! ([`Release`]). The command that records a protocol also has that protocol's format, so that a release
//! with an earlier protocol cannot apply it.
//!
//! Fields are encoded in the order of the macro invocations below. A list is prefixed with its
//! count (u32), an optional value with a byte 0 or 1, and text or opaque bytes with their length
//! (u32). Ids use the encoding of the `wire` crate. The tag of a variant is never reused.
//!
//! An unknown format is an error. A member that skipped a command would diverge from the others, so
//! it stops applying the log until it is upgraded.

mod groups;
mod regions;
mod splits;

use alloc::collections::{BTreeMap, VecDeque};
use alloc::sync::Arc;
use alloc::vec::Vec;

use ringwood_types::bytes::{Reader, Writer};
use ringwood_types::{Incarnation, NodeId, PartitionCount, Ring};
use ringwood_wire::{Encoded, encoded_fields, encoded_variants};

use super::command::{
    Applied, Attestation, Command, CommandId, NodeChange, Outcome, Refused, Request,
    TargetPlacement,
};
use super::dedup::DedupTable;
use super::group::{Generation, Group};
use super::injected_bugs::Planted;
use super::model::{
    AutoRebalance, Namespace, Node, NodeState, Partition, Register, Replica, RetiredIncarnation,
    RetirementStage, Settings, Stage, Transition,
};
use super::region::Regions;
use super::release::Release;
use super::staging::StagingStep;
use super::state::replay::{FIRST_RECORDED_PROTOCOL, UNRECORDED_PROTOCOL};
use super::state::{Groups, Members, Namespaces, Partitions, Topology};
use super::token::{IssuerHash, Role, Token, TokenHash, TokenRefusal, TokenScope, Tokens};

const FORMAT: u8 = 1;
const FORMAT_WITH_REGISTERS: u8 = 2;
const FORMAT_WITH_PROTOCOL: u8 = 3;
const FORMAT_WITH_GROUPS: u8 = 4;
const FORMAT_WITH_TOKENS: u8 = 6;
const FORMAT_WITH_REGIONS: u8 = 7;
const FORMAT_WITH_SPLITS: u8 = 11;
const FORMAT_WITH_MERGES: u8 = 12;
const FORMAT_WITH_STAGING: u8 = 13;
const FORMAT_WITH_DOUBTS: u8 = 14;
const FORMAT_WITH_ISSUERS: u8 = 15;
const FORMAT_WITH_RENEWALS: u8 = 16;
const NEWEST_FORMAT: u8 = Release::NEWEST.metadata_format;

/// The bytes are not a command or snapshot that this version can decode. Nothing was changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Unreadable {
    /// Another version wrote this format. The caller must stop applying the log here.
    #[error(
        "the cluster metadata has format {0}, but this version reads formats up to {NEWEST_FORMAT}"
    )]
    Format(u8),
    /// The bytes are truncated, corrupt or inconsistent.
    #[error("the cluster metadata is corrupt")]
    Malformed,
}

impl Request {
    /// Encodes the command for the Raft log.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut to = Writer::new();
        to.u8(self.command.format());
        self.id.write(&mut to);
        self.command.write(&mut to);
        to.into_vec()
    }

    /// Reads a command.
    ///
    /// # Errors
    /// [`Unreadable`].
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, Unreadable> {
        let (format, rest) = checked(bytes)?;
        match <(CommandId, Command)>::decode(rest) {
            Ok((id, command)) if command.format() == format => Ok(Self { id, command }),
            _ => Err(Unreadable::Malformed),
        }
    }
}

impl Command {
    fn format(&self) -> u8 {
        match self {
            Self::SetRegister { .. } => FORMAT_WITH_REGISTERS,
            Self::AddNode { node } if !node.region.is_empty() => FORMAT_WITH_REGIONS,
            Self::NameRegion { .. }
            | Self::SetRegionReplicas { .. }
            | Self::SetMaxLag { .. }
            | Self::OpenRegion { .. }
            | Self::RemoveRegion { .. }
            | Self::CreateHomedNamespace { .. }
            | Self::SetHome { .. } => FORMAT_WITH_REGIONS,
            Self::CreateToken { token } if token.certificate.is_some() => match token.issuer {
                Some(_) => FORMAT_WITH_ISSUERS,
                None => FORMAT_WITH_DOUBTS,
            },
            Self::CreateToken { .. } | Self::RevokeToken { .. } => FORMAT_WITH_TOKENS,
            Self::BeginSplit { .. }
            | Self::ConfirmSplit { .. }
            | Self::FinishSplit { .. }
            | Self::AbortSplit { .. }
            | Self::RemoveShard { .. }
            | Self::PlaceGroup { .. } => FORMAT_WITH_SPLITS,
            Self::BeginMerge { .. } | Self::ReadyToMerge { .. } => FORMAT_WITH_MERGES,
            Self::ReissueReplicas { .. }
            | Self::AddDoubts { .. }
            | Self::AcceptDoubts { .. }
            | Self::FreezeGroup { .. }
            | Self::Trash { .. }
            | Self::Stage {
                step: StagingStep::Trash { .. } | StagingStep::Keep { .. },
                ..
            } => FORMAT_WITH_DOUBTS,
            Self::BeginRenewal { .. } | Self::FinishRenewal { .. } => FORMAT_WITH_RENEWALS,
            Self::RaiseProtocol { version } => Release::of(*version).metadata_format,
            Self::Stage { .. } | Self::DropUnchangedNamespace { .. } => FORMAT_WITH_STAGING,
            Self::CreateStrongNamespace { .. }
            | Self::GroupMembers { .. }
            | Self::ForceGroup { .. } => FORMAT_WITH_GROUPS,
            Self::SetAutoRebalance { .. } | Self::AutoRebalance { .. } => FORMAT_WITH_PROTOCOL,
            _ => FORMAT,
        }
    }
}

impl Topology {
    /// Encodes the whole topology. Equal states have identical encodings.
    #[must_use]
    pub fn to_snapshot(&self) -> Vec<u8> {
        let mut to = Writer::new();
        let format = self.format();
        to.u8(format);
        self.cluster.write(&mut to);
        to.u32(self.ring().partitions().get());
        to.varint(self.ring().seed());
        to.put(&self.cursor_secret);
        self.epoch.write(&mut to);
        self.layout.write(&mut to);
        let (first_incarnation, next_incarnation) = self.incarnation_bounds();
        first_incarnation.write(&mut to);
        to.varint(next_incarnation.get());
        self.settings.write(&mut to);
        write_values(self.members.iter(), &mut to);
        write_values(self.partitions.iter(), &mut to);
        write_values(self.namespaces.iter(), &mut to);
        self.namespaces.next_id().write(&mut to);
        to.count(self.dedup.outcomes.len());
        for (id, outcome) in &self.dedup.outcomes {
            id.write(&mut to);
            to.bool(outcome.is_ok());
            match outcome {
                Ok(applied) => applied.write(&mut to),
                Err(refused) => refused.write(&mut to),
            }
        }
        to.count(self.dedup.forgotten.len());
        for (proposer, number) in &self.dedup.forgotten {
            proposer.write(&mut to);
            number.write(&mut to);
        }
        if format >= FORMAT_WITH_REGISTERS {
            write_values(self.registers.values(), &mut to);
        }
        if format >= FORMAT_WITH_PROTOCOL {
            to.u16(self.protocol);
            self.auto_rebalance.write(&mut to);
        }
        if format >= FORMAT_WITH_GROUPS {
            write_values(self.groups.iter(), &mut to);
            self.groups.highest_generation().write(&mut to);
        }
        if format >= FORMAT_WITH_TOKENS {
            to.count(self.tokens.len());
            self.tokens.iter().for_each(|token| token.write(&mut to));
        }
        if format >= FORMAT_WITH_REGIONS {
            regions::write(&self.members, &self.partitions, &mut to);
            groups::write_homes(&self.groups, &mut to);
        }
        if format >= FORMAT_WITH_SPLITS {
            splits::write(&self.groups, &mut to);
        }
        if format >= FORMAT_WITH_DOUBTS {
            write_values(self.doubts().iter(), &mut to);
        }
        if format >= FORMAT_WITH_RENEWALS {
            groups::write_renewals(&self.groups, &mut to);
        }
        to.into_vec()
    }

    /// Decodes a snapshot and validates it with [`check`](Self::check).
    ///
    /// # Errors
    /// [`Unreadable`].
    pub fn from_snapshot(bytes: &[u8]) -> Result<Self, Unreadable> {
        let (format, rest) = checked(bytes)?;
        let mut from = Reader(rest);
        let topology = Self::read(&mut from, format)
            .filter(|topology| from.is_empty() && topology.format() == format);
        let topology = topology.ok_or(Unreadable::Malformed)?;
        topology.check().map_err(|_| Unreadable::Malformed)?;
        Ok(topology)
    }

    fn format(&self) -> u8 {
        if self.protocol >= FIRST_RECORDED_PROTOCOL {
            Release::of(self.protocol).metadata_format
        } else if self.registers.is_empty() {
            FORMAT
        } else {
            FORMAT_WITH_REGISTERS
        }
    }

    fn read(from: &mut Reader<'_>, format: u8) -> Option<Self> {
        let cluster = Encoded::read(from)?;
        let partition_count = PartitionCount::new(from.u32()?)?;
        let ring = Ring::new(partition_count, from.varint()?);
        let cursor_secret = from.array()?;
        let epoch = Encoded::read(from)?;
        let layout = Encoded::read(from)?;
        let first_incarnation = Encoded::read(from)?;
        let next_incarnation = Incarnation::new(from.varint()?);
        let settings = Settings::read(from)?;
        let mut nodes = read_by_id(from, |node: &Node| node.id)?;
        let mut partitions = Vec::<Partition>::read(from)
            .filter(|partitions| partitions.len() == partition_count.iter().count())?;
        let namespaces = read_by_id(from, |namespace: &Namespace| namespace.id)?;
        let next_namespace = Encoded::read(from)?;
        let dedup = DedupTable {
            outcomes: read_outcomes(from)?,
            forgotten: read_by_id(from, |&(proposer, _): &(NodeId, u64)| proposer)?
                .into_values()
                .collect(),
        };
        let registers = match format {
            FORMAT => BTreeMap::new(),
            _ => read_by_id(from, |register: &Register| register.name.clone())?,
        };
        let (protocol, auto_rebalance) = match format {
            FORMAT_WITH_PROTOCOL.. => (from.u16()?, Encoded::read(from)?),
            _ => (UNRECORDED_PROTOCOL, AutoRebalance::Off),
        };
        let (mut groups, highest_generation) = match format {
            FORMAT_WITH_GROUPS.. => (
                read_by_id(from, |group: &Group| group.id)?,
                Encoded::read(from)?,
            ),
            _ => (BTreeMap::new(), Generation::FIRST),
        };
        let tokens = match format {
            FORMAT_WITH_TOKENS.. => read_tokens(from)?,
            _ => Tokens::default(),
        };
        let regions = match format {
            FORMAT_WITH_REGIONS.. => {
                let regions = regions::read(from, &mut nodes, &mut partitions)?;
                groups::read_homes(from, &mut groups)?;
                regions
            }
            _ => Regions::first("", settings.replicas),
        };
        let tables = match format {
            FORMAT_WITH_SPLITS.. => splits::read(from, &mut groups)?,
            _ => BTreeMap::new(),
        };
        let doubts = match format {
            FORMAT_WITH_DOUBTS.. => Encoded::read(from)?,
            _ => Vec::new(),
        };
        if format >= FORMAT_WITH_RENEWALS {
            groups::read_renewals(from, &mut groups)?;
        }
        let incarnations = (first_incarnation, next_incarnation);
        Some(Self {
            cluster,
            cursor_secret,
            epoch,
            layout,
            settings,
            registers,
            protocol,
            auto_rebalance,
            members: Members::new(nodes, regions),
            partitions: Partitions::new(ring, partitions, incarnations, doubts),
            namespaces: Namespaces::new(namespaces, next_namespace),
            groups: Arc::new(Groups::new(groups, highest_generation, tables)),
            tokens: Arc::new(tokens),
            dedup,
            planted: Planted::default(),
        })
    }
}

/// Checks the format byte, and returns it with the bytes after it.
fn checked(bytes: &[u8]) -> Result<(u8, &[u8]), Unreadable> {
    match bytes.split_first() {
        Some((&format @ (FORMAT..=NEWEST_FORMAT), rest)) => Ok((format, rest)),
        Some((&other, _)) => Err(Unreadable::Format(other)),
        None => Err(Unreadable::Malformed),
    }
}

fn write_values<'a, V: Encoded + 'a>(
    values: impl ExactSizeIterator<Item = &'a V>,
    to: &mut Writer,
) {
    to.count(values.len());
    values.for_each(|value| value.write(to));
}

/// Reads a list whose ids must be strictly ascending.
fn read_by_id<K: Ord, V: Encoded>(
    from: &mut Reader<'_>,
    id: impl Fn(&V) -> K,
) -> Option<BTreeMap<K, V>> {
    let values = Vec::<V>::read(from)?;
    let ordered = values.is_sorted_by(|one, next| id(one) < id(next));
    ordered.then(|| {
        values
            .into_iter()
            .map(|value| (id(&value), value))
            .collect()
    })
}

fn read_tokens(from: &mut Reader<'_>) -> Option<Tokens> {
    let by_name = read_by_id(from, |token: &Token| token.name.clone())?;
    Tokens::from_records(by_name.into_values().collect())
}

fn read_outcomes(from: &mut Reader<'_>) -> Option<VecDeque<(CommandId, Outcome)>> {
    let count = from.count(1)?;
    let read = |_| {
        let id = CommandId::read(from)?;
        let outcome = match from.bool()? {
            true => Ok(Applied::read(from)?),
            false => Err(Refused::read(from)?),
        };
        Some((id, outcome))
    };
    (0..count).map(read).collect()
}

encoded_variants!(Command {
    1 => AddNode { node },
    2 => SetNode { node, change },
    3 => Leave { node, fewer },
    4 => Stay { node },
    5 => MarkPermanentlyFailed { node, by_operator },
    6 => Returned { node },
    7 => Remove { node, fewer },
    8 => Replace { old, new },
    9 => Start { node, previous, start },
    10 => UncleanStart { node, previous, start },
    11 => NewIncarnation { node, start, partitions },
    120 => RenewReplicas { node, start, partitions },
    121 => ReissueReplicas { node, start, partitions },
    122 => AddDoubts { doubts },
    123 => AcceptDoubts { doubts },
    12 => Rebuilt { partition, incarnation, compared, fence },
    13 => AcceptLoss { partitions },
    14 => ApplyPlan { based_on, wanted },
    15 => Begin { partition },
    16 => Streamed { partition, began, sources },
    17 => ReadNew { partition, began, fence },
    18 => UseNew { partition, began, applied },
    19 => CleanedUp { partition, began, leaver },
    20 => Abort { partition, began },
    21 => AbortDone { partition, began, applied },
    22 => Retire { partition, incarnation, up_to },
    23 => Close { closing, clear },
    24 => Settle { partition, incarnation, agreed },
    25 => Forget { partition, incarnation, covered },
    26 => CreateNamespace { name, policy },
    27 => UpdateNamespace { id, revision, policy },
    28 => DropNamespace { id },
    29 => SetSettings { before, after },
    30 => Left { node, clear },
    31 => Cancel { from },
    32 => DropUnchangedNamespace { id, revision },
    40 => SetRegister { name, revision, value },
    41 => RaiseProtocol { version },
    42 => SetAutoRebalance { enabled },
    43 => AutoRebalance { based_on, wanted },
    50 => CreateStrongNamespace { name, policy, shards, generation },
    51 => GroupMembers { group, generation, index, epoch, voters },
    187 => FreezeGroup { group, generation },
    52 => ForceGroup { group, generation, survivor },
    60 => CreateToken { token },
    61 => RevokeToken { name },
    70 => NameRegion { node, name },
    71 => SetRegionReplicas { replicas },
    72 => OpenRegion { region },
    73 => RemoveRegion { name },
    74 => SetMaxLag { seconds },
    80 => CreateHomedNamespace { name, policy, shards, generation, home },
    81 => SetHome { namespace, home, survivors },
    90 => BeginSplit { group, boundary, homes },
    91 => FinishSplit { child, sealed, filled },
    92 => AbortSplit { child, reason },
    93 => RemoveShard { group },
    94 => PlaceGroup { group, home, leader },
    95 => ConfirmSplit { child },
    96 => BeginMerge { lower, upper },
    97 => ReadyToMerge { group, child, index, fence },
    110 => Stage { register, revision, value, step },
    111 => Trash { step },
    240 => BeginRenewal { namespace, generation },
    241 => FinishRenewal { group, seal, voters },
});

encoded_variants!(Refused {
    1 => Forgotten { above },
    2 => UnknownNode { node },
    3 => NodeRemoved { node },
    4 => NameTaken { by, same_address },
    5 => AddressTaken { by },
    6 => InvalidNode {},
    7 => NodeActive { node },
    8 => NodeFailed { node },
    9 => NodeDeparting { node },
    10 => TooFewNodes { left, replicas },
    11 => LastNode {},
    12 => TooManyFailures { failed },
    13 => LastCopy { partition },
    14 => AnotherStart {},
    15 => UnknownPartition { partition },
    16 => RingChanged { planned, now },
    17 => InvalidPlan { partition },
    18 => Moving { partition },
    19 => NothingToMove { partition },
    20 => AnotherMove { partition },
    21 => AnotherStage { partition },
    22 => TooLate { partition },
    23 => TooFewWitnesses { counted, needed },
    24 => Rebuilding { node },
    25 => NothingLost { partition },
    26 => UnknownIncarnation { incarnation },
    27 => AnotherGoneStage { incarnation },
    28 => InvalidNamespaceName {},
    29 => NamespaceExists { id },
    30 => UnknownNamespace { id },
    31 => NamespaceChanged { id },
    32 => DefaultNamespace {},
    33 => NamespacesExhausted {},
    34 => SettingsChanged {},
    35 => InvalidSettings {},
    40 => RegisterChanged {},
    41 => NotUpgraded { feature },
    42 => CoordinatorOnly { node },
    43 => AnotherRole { node, is_coordinator },
    50 => InvalidShards { partitions },
    51 => TooManyGroups { existing },
    52 => AnotherGeneration { group },
    53 => InvalidVoters { group },
    54 => GenerationsExhausted {},
    60 => Token { why },
    70 => Region { why },
    80 => Home { why },
    90 => Split { why },
    110 => Staging { why },
    240 => RevisionsWouldFall {},
    241 => NameExhausted {},
    242 => TrashFull {},
    243 => RevisionsWouldRepeat {},
});

encoded_variants!(TokenRefusal {
    1 => InvalidName {},
    2 => ScopedMonitor {},
    3 => AdminWithPrefix {},
    4 => PrefixTooLong {},
    5 => Exists {},
    6 => Unknown {},
    7 => TooMany {},
    8 => InvalidCertificate {},
    9 => CertificateMapped {},
    10 => InvalidIssuer {},
});

encoded_variants!(Role {
    1 => Reader {},
    2 => Writer {},
    3 => Admin {},
    4 => Monitor {},
});

impl Encoded for TokenHash {
    fn write(&self, to: &mut Writer) {
        to.put(&self.0);
    }

    fn read(from: &mut Reader<'_>) -> Option<Self> {
        from.array().map(Self)
    }
}

encoded_fields!(TokenScope {
    namespace,
    namespace_id,
    prefix
});

/// Precedes the name of a token's certificate, from format 14. No role has this tag, so the record of
/// any other token keeps its earlier encoding.
const CERTIFICATE_TAG: u8 = 0;
/// Precedes the hash of that certificate's issuer in the same way, from format 15.
const ISSUER_TAG: u8 = 0xff;

impl Encoded for Token {
    fn write(&self, to: &mut Writer) {
        self.name.write(to);
        self.hash.write(to);
        if let Some(name) = &self.certificate {
            to.u8(CERTIFICATE_TAG);
            name.write(to);
        }
        if let Some(issuer) = &self.issuer {
            to.u8(ISSUER_TAG);
            to.put(&issuer.0);
        }
        self.role.write(to);
        self.scope.write(to);
        self.created_at.write(to);
        self.expires_at.write(to);
    }

    fn read(from: &mut Reader<'_>) -> Option<Self> {
        Some(Self {
            name: Encoded::read(from)?,
            hash: Encoded::read(from)?,
            certificate: if from.0.first() == Some(&CERTIFICATE_TAG) {
                from.u8()?;
                Some(Encoded::read(from)?)
            } else {
                None
            },
            issuer: if from.0.first() == Some(&ISSUER_TAG) {
                from.u8()?;
                Some(IssuerHash(from.array()?))
            } else {
                None
            },
            role: Encoded::read(from)?,
            scope: Encoded::read(from)?,
            created_at: Encoded::read(from)?,
            expires_at: Encoded::read(from)?,
        })
    }
}

encoded_variants!(AutoRebalance {
    1 => Off {},
    2 => Idle {},
    3 => Due {},
});

encoded_fields!(Register {
    name,
    revision,
    value
});

encoded_variants!(NodeState {
    1 => Joined {},
    2 => Leaving {},
    3 => PermanentlyFailed {},
    4 => Removing {},
    5 => Removed {},
});

encoded_variants!(Stage {
    1 => Join {},
    2 => Streamed {},
    3 => ReadNew {},
    4 => Cleanup {},
    5 => Back {},
});

encoded_variants!(RetirementStage {
    1 => Open { minter },
    2 => Retired {},
    3 => Closed {},
    4 => Settled { with },
});

encoded_fields!(CommandId { proposer, number });

encoded_fields!(Attestation {
    incarnation,
    applied
});

encoded_fields!(NodeChange {
    peer_address,
    client_address,
    zone,
    weight
});

encoded_fields!(TargetPlacement { partition, nodes });

encoded_fields!(Applied { epoch, namespace });

encoded_fields!(Replica {
    node,
    incarnation,
    since,
    rebuilding
});

encoded_fields!(Transition {
    joins,
    leaves,
    left,
    stage,
    began,
    since
});

encoded_fields!(RetiredIncarnation {
    incarnation,
    up_to,
    stage,
    since
});

encoded_fields!(Namespace {
    id,
    name,
    policy,
    revision
});

encoded_fields!(Settings {
    replicas,
    gossip_interval_ms,
    suspicion_threshold_ms,
    down_threshold_ms,
    permanent_failure_threshold_ms,
    hint_ttl_ms,
    hint_bytes_max,
    streaming_throughput,
    failures_at_once_max
});

#[cfg(test)]
mod tests {
    extern crate std;

    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn arbitrary_commands_round_trip_or_are_rejected(mut bytes: Vec<u8>, kind in 0u8..32) {
            let _ = Request::from_bytes(&bytes);
            bytes.splice(0..0, [FORMAT, 1, 0, 0, 0, 0, 0, 0, 0, 5, kind]);
            if let Ok(request) = Request::from_bytes(&bytes) {
                prop_assert_eq!(request.to_bytes(), bytes);
            }
        }

        #[test]
        fn decoding_arbitrary_bytes_as_a_snapshot_does_not_panic(mut bytes: Vec<u8>) {
            let _ = Topology::from_snapshot(&bytes);
            bytes.insert(0, FORMAT);
            let _ = Topology::from_snapshot(&bytes);
        }
    }

    #[test]
    fn unknown_format_is_reported_with_its_number() {
        let unknown = NEWEST_FORMAT + 1;
        assert_eq!(
            Request::from_bytes(&[unknown, 0]),
            Err(Unreadable::Format(unknown))
        );
        assert_eq!(Request::from_bytes(&[]), Err(Unreadable::Malformed));
        assert_eq!(
            Topology::from_snapshot(&[unknown]).err(),
            Some(Unreadable::Format(unknown))
        );
        assert_eq!(Request::from_bytes(&[1; 3]), Err(Unreadable::Malformed));
    }
}
