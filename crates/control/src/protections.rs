//! The protections that a cluster demands of its members, such as encryption at rest and tokens.
//!
//! Each node switches its protections on with its own settings, so one forgotten flag would expose the
//! data of all. Each member therefore publishes an [`Offer`] for its current boot. Once all members
//! offer a protection, the cluster *demands* it, and a node without it must not serve. An administrator
//! can *waive* a protection. The waiver lasts until it is cancelled, or until no member has the protection.
//!
//! The state is one register, so it also works in a cluster whose upgrade is held. Its compare-and-set
//! orders a member's weaker offer and a new demand: only one of the two is committed.
//!
//! # Invariants
//! - `protections-1`: a protection becomes a demand only if every member offers it in its registered boot.
//!   Only a waiver ends a demand.
//! - `protections-2`: a node serves only if it has every protection that its cluster demands.
//!
//! # Format
//! ```text
//! register "protections"   demanded u32 | waived u32 | list of Offer, sorted by node
//! Offer                    node u64 | boot id varint | protections u32
//! DemandsRequest           empty
//! DemandsReport            cluster u128 | revision of the register varint | demanded u32
//! ```
//! Bit `n` of a set stands for the [`Protection`] with the number `n`.

use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use core::str::FromStr;

use ringwood_types::{ClusterId, NodeId};
use ringwood_wire::{Encoded, Kind, Reader, RpcRequest, Writer, encoded_fields};

use crate::topology::{Command, Node, NodeState, Topology};

/// A security measure that a node's own settings switch on. The numbers are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protection {
    /// The data directory is encrypted.
    Encryption = 0,
    /// The client ports serve no anonymous client.
    Tokens = 1,
    /// The client ports refuse plain text.
    Tls = 2,
    /// The peer port refuses plain text.
    PeerTls = 3,
    /// The peer port requires the shared secret or a node's certificate.
    PeerAuthentication = 4,
    /// The node writes an audit log, at any level.
    AuditLog = 5,
    /// The client ports have an allow-list, with any entries.
    AllowList = 6,
    /// The peer port has an allow-list, with any entries.
    PeerAllowList = 7,
}

impl Protection {
    /// All protections of this release.
    pub const ALL: [Self; 8] = [
        Self::Encryption,
        Self::Tokens,
        Self::Tls,
        Self::PeerTls,
        Self::PeerAuthentication,
        Self::AuditLog,
        Self::AllowList,
        Self::PeerAllowList,
    ];

    /// Returns the name that commands and reports use.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Encryption => "encryption",
            Self::Tokens => "tokens",
            Self::Tls => "tls",
            Self::PeerTls => "peer-tls",
            Self::PeerAuthentication => "peer-authentication",
            Self::AuditLog => "audit-log",
            Self::AllowList => "allow-list",
            Self::PeerAllowList => "peer-allow-list",
        }
    }

    /// Describes the flags that switch the protection on.
    #[must_use]
    pub const fn flags(self) -> &'static str {
        match self {
            Self::Encryption => "--encryption-key-file",
            Self::Tokens => "--token-file",
            Self::Tls => "--tls-cert, without --tls-mode optional",
            Self::PeerTls => "--peer-tls-cert, without --peer-tls-mode optional",
            Self::PeerAuthentication => "--peer-secret-file or peer-tls",
            Self::AuditLog => "--audit-log",
            Self::AllowList => "--allow-from",
            Self::PeerAllowList => "--peer-allow-from",
        }
    }

    const fn bit(self) -> u32 {
        1 << self as u32
    }
}

impl FromStr for Protection {
    type Err = UnknownProtection;

    fn from_str(name: &str) -> Result<Self, Self::Err> {
        let known = Self::ALL.into_iter().find(|one| one.name() == name);
        known.ok_or_else(|| UnknownProtection(name.into()))
    }
}

/// A name that is not that of a [`Protection`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a protection; use one of {all}", all = Protection::ALL.map(Protection::name).join(", "))]
pub struct UnknownProtection(String);

/// A set of [`Protection`]s. It keeps those of later releases, but does not list them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Protections(u32);

impl Protections {
    /// The empty set.
    pub const NONE: Self = Self(0);

    /// Returns whether the set has `protection`.
    #[must_use]
    pub const fn contains(self, protection: Protection) -> bool {
        self.0 & protection.bit() != 0
    }

    /// Returns the protections that are in this set and not in `other`.
    #[must_use]
    pub const fn without(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    /// Lists the protections.
    pub fn iter(self) -> impl Iterator<Item = Protection> {
        (Protection::ALL.into_iter()).filter(move |&one| self.contains(one))
    }

    /// Lists the names of the protections.
    #[must_use]
    pub fn names(self) -> Vec<String> {
        self.iter().map(|one| one.name().into()).collect()
    }

    /// Checks that a node with these protections may serve a cluster that demands `demanded`. The
    /// demands of later releases do not count, so that an upgrade can be rolled back.
    ///
    /// # Errors
    /// The missing protections.
    pub fn check(self, demanded: Self) -> Result<(), Unprotected> {
        match demanded.without(self).iter().collect() {
            Self::NONE => Ok(()),
            missing => Err(Unprotected { missing }),
        }
    }

    const fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    const fn intersection(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }
}

impl FromIterator<Protection> for Protections {
    fn from_iter<I: IntoIterator<Item = Protection>>(protections: I) -> Self {
        Self((protections.into_iter()).fold(0, |bits, one| bits | one.bit()))
    }
}

impl Encoded for Protections {
    fn write(&self, to: &mut Writer) {
        self.0.write(to);
    }

    fn read(from: &mut Reader<'_>) -> Option<Self> {
        Encoded::read(from).map(Self)
    }
}

/// The refusal of a node that offers less than its cluster, or its own data directory, demands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Unprotected {
    /// The demanded protections that the node lacks.
    pub missing: Protections,
}

impl fmt::Display for Unprotected {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("this node will not serve, because it lacks demanded protections")?;
        for (index, one) in self.missing.iter().enumerate() {
            let separator = if index == 0 { ':' } else { ',' };
            write!(f, "{separator} {} ({})", one.name(), one.flags())?;
        }
        write!(
            f,
            ". Start it with these settings. To switch them off on purpose, first run `ringwood \
             cluster waive {}` as an administrator, against a node that runs with them",
            self.missing.names().join(" ")
        )
    }
}

impl core::error::Error for Unprotected {}

/// The protections with which one boot of a member runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Offer {
    /// The member.
    pub node: NodeId,
    /// The boot id. A later boot may run an earlier release, which publishes no offer.
    pub start: u64,
    /// The protections.
    pub protections: Protections,
}

encoded_fields!(Offer {
    node,
    start,
    protections
});

/// The demands and the waivers of a cluster, with the latest offer of each member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Demands {
    demanded: Protections,
    waived: Protections,
    offers: Vec<Offer>,
}

encoded_fields!(Demands {
    demanded,
    waived,
    offers
});

impl Demands {
    /// The name of the register.
    pub const REGISTER: &str = "protections";

    /// Reads the register. A cluster that has never had a protection has none.
    #[must_use]
    pub fn of(topology: &Topology) -> Self {
        let register = topology.find_register(Self::REGISTER);
        let stored = register.and_then(|register| Self::decode(&register.value).ok());
        stored.unwrap_or_default()
    }

    /// Returns the demands of a cluster that has only the member which makes `offer`.
    #[must_use]
    pub fn of_sole_member(offer: Offer, waived: Protections) -> Self {
        Self {
            demanded: offer.protections.without(waived),
            waived: waived.intersection(offer.protections),
            offers: Vec::from([offer]),
        }
    }

    /// Returns the protections that every node must have.
    #[must_use]
    pub const fn demanded(&self) -> Protections {
        self.demanded
    }

    /// Returns the protections that are not demanded even if every member has them.
    #[must_use]
    pub const fn waived(&self) -> Protections {
        self.waived
    }

    /// Returns the protections that any member has offered last.
    #[must_use]
    pub fn offered(&self) -> Protections {
        let offers = self.offers.iter().map(|offer| offer.protections);
        offers.fold(Protections::NONE, Protections::union)
    }

    /// Returns the latest offer of `node`, which may be from an earlier boot.
    #[must_use]
    pub fn latest_offer(&self, node: NodeId) -> Option<Offer> {
        self.offers.iter().find(|offer| offer.node == node).copied()
    }

    /// Lists the members whose consent a demand needs, each with the protections of its registered boot
    /// if it has published them. A failed member counts until an operator removes it, because it can return.
    pub fn members<'a>(
        &'a self,
        topology: &'a Topology,
    ) -> impl Iterator<Item = (&'a Node, Option<Protections>)> {
        let can_serve =
            |node: &&Node| !matches!(node.state, NodeState::Removing | NodeState::Removed);
        topology.nodes().filter(can_serve).map(|member| {
            let offer = self.latest_offer(member.id);
            let current = offer.filter(|offer| offer.start == member.start);
            (member, current.map(|offer| offer.protections))
        })
    }

    /// Replaces the offer of a member.
    #[must_use]
    pub fn with_offer(mut self, offer: Offer) -> Self {
        match (self.offers).binary_search_by_key(&offer.node, |one| one.node) {
            Ok(at) => self.offers[at] = offer,
            Err(at) => self.offers.insert(at, offer),
        }
        self
    }

    /// Adds waivers, or cancels them.
    #[must_use]
    pub const fn with_waiver(mut self, protections: Protections, is_waived: bool) -> Self {
        self.waived = match is_waived {
            true => self.waived.union(protections),
            false => self.waived.without(protections),
        };
        self
    }

    /// INVARIANT protections-1: demands the protections that all members offer, unless they are waived.
    /// Also ends the waivers that no member needs, and deletes the offers of former members.
    #[must_use]
    pub fn settled(mut self, topology: &Topology) -> Self {
        let is_member = |id| (topology.node(id)).is_some_and(|one| one.state != NodeState::Removed);
        self.offers.retain(|offer| is_member(offer.node));
        let offers: Option<Vec<_>> = self.members(topology).map(|(_, offer)| offer).collect();
        if let Some(offers) = offers {
            let of_all = offers.iter().copied().reduce(Protections::intersection);
            let of_any = offers.into_iter().reduce(Protections::union);
            self.demanded = self.demanded.union(of_all.unwrap_or_default());
            self.demanded = self.demanded.without(self.waived);
            self.waived = self.waived.intersection(of_any.unwrap_or_default());
        } else {
            self.demanded = self.demanded.without(self.waived);
        }
        self
    }

    /// Returns the command that stores this state, unless another command changes the register of
    /// `topology` first.
    #[must_use]
    pub fn command(&self, topology: &Topology) -> Command {
        Command::SetRegister {
            name: Self::REGISTER.into(),
            revision: revision(topology),
            value: self.to_vec().into(),
        }
    }
}

/// The request for a member's [`DemandsReport`]. A node sends it before it joins, and when it may have
/// missed a waiver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DemandsRequest;

impl RpcRequest for DemandsRequest {
    type Answer = DemandsReport;
    const KIND: Kind = Kind::DemandsRequest;
    const ANSWER: Kind = Kind::DemandsReport;
}

impl Encoded for DemandsRequest {
    fn write(&self, _: &mut Writer) {}

    fn read(_: &mut Reader<'_>) -> Option<Self> {
        Some(Self)
    }
}

/// The demands that one node knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DemandsReport {
    /// The cluster. It is 0 on a standalone node, and until a new member has received the topology.
    pub cluster: ClusterId,
    /// The revision of the register.
    pub revision: u64,
    /// The protections that this revision demands.
    pub demanded: Protections,
}

encoded_fields!(DemandsReport {
    cluster,
    revision,
    demanded
});

impl DemandsReport {
    /// Returns the report of a node that knows no cluster.
    #[must_use]
    pub const fn local(demanded: Protections) -> Self {
        Self {
            cluster: ClusterId::new(0),
            revision: 0,
            demanded,
        }
    }

    /// Returns the report of a node that has applied `topology`.
    #[must_use]
    pub fn of(topology: &Topology) -> Self {
        Self {
            cluster: topology.cluster(),
            revision: revision(topology),
            demanded: Demands::of(topology).demanded,
        }
    }

    /// Returns whether this report describes a later state of the same cluster than `other`.
    #[must_use]
    pub fn supersedes(&self, other: &Self) -> bool {
        self.cluster == other.cluster && self.revision > other.revision
    }
}

fn revision(topology: &Topology) -> u64 {
    let register = topology.find_register(Demands::REGISTER);
    register.map_or(0, |register| register.revision)
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString;

    use super::*;

    #[test]
    fn register_format_is_stable() {
        let offer = Offer {
            node: NodeId::new(7),
            start: 5,
            protections: Protection::ALL.into_iter().collect(),
        };
        let waived = Protections::from_iter([Protection::Tokens]);
        let demands = Demands::of_sole_member(offer, waived);
        let bytes = b"\xfd\0\0\0\x02\0\0\0\x01\0\0\0\x07\0\0\0\0\0\0\0\x05\xff\0\0\0";
        assert_eq!(demands.to_vec(), bytes);
        assert_eq!(Demands::decode(bytes), Ok(demands));
        assert!((0..bytes.len()).all(|cut| Demands::decode(&bytes[..cut]).is_err()));
    }

    #[test]
    fn refusal_names_the_flags_and_the_waiver_but_no_demand_of_a_later_release() {
        let later = Protections(1 << 31);
        assert_eq!(Protections::NONE.check(later), Ok(()));
        let demanded = Protections::from_iter([Protection::Tokens, Protection::AuditLog]);
        let refusal = Protections::NONE.check(demanded.union(later)).unwrap_err();
        let message = refusal.to_string();
        assert!(message.contains(": tokens (--token-file), audit-log (--audit-log). "));
        assert!(message.contains("`ringwood cluster waive tokens audit-log`"));
    }
}
