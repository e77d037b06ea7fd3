//! The handshake's messages and their encoding.
//!
//! # Format
//! ```text
//! Hello     format u8 = 1 | flags u8 | versions u16 u16 | generation u64 | challenge 32 bytes
//!           name: length u8, UTF-8 | address: length u8, UTF-8 | [cluster u128] | [node u64]
//! Proof, Accepted   HMAC-SHA-256, 32 bytes
//! Refused   reason u8 | the fields of the reason
//! ```
//! Flags: 1 = has a secret, 2 = a cluster id follows, 4 = a node id follows. These encodings are
//! the same in every protocol version, so that incompatible nodes can still report the reason to
//! each other.

use alloc::string::String;
use alloc::vec::Vec;

use ringwood_types::bytes::{Reader, Writer};
use ringwood_types::{ClusterId, NodeId};

use super::refusal::Refusal;
use super::{Identity, Local};
use crate::encoded::Encoded;
use crate::kind::Kind;
use crate::version::Versions;

/// The maximum length of a node name, in bytes.
pub const NAME_LEN_MAX: usize = 64;
/// The maximum length of a node address, in bytes.
pub const ADDRESS_LEN_MAX: usize = u8::MAX as usize;

const FORMAT: u8 = 1;
const HAS_SECRET: u8 = 1;
const HAS_CLUSTER: u8 = 2;
const HAS_NODE: u8 = 4;

/// Random bytes that are generated for one connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Challenge(pub [u8; 32]);

/// An HMAC that proves knowledge of the secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tag(pub(super) [u8; 32]);

/// The first message of each side.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hello {
    /// The sender's claimed identity.
    pub identity: Identity,
    /// The protocol versions that the sender supports.
    pub versions: Versions,
    /// Whether the sender requires a secret.
    pub has_secret: bool,
    /// The nonce that the peer's proof must cover.
    pub challenge: Challenge,
}

/// A message of the handshake.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Message {
    /// The sender's identity and challenge.
    Hello(Hello),
    /// The client's proof that it knows the secret.
    Proof(Tag),
    /// The server's proof that it knows the secret. Establishes the connection.
    Accepted(Tag),
    /// The sender refuses the connection.
    Refused(Refusal),
}

impl Hello {
    pub(super) fn of(local: &Local, challenge: Challenge) -> Self {
        Self {
            identity: local.identity.clone(),
            versions: local.versions,
            has_secret: local.secret.is_some(),
            challenge,
        }
    }
}

impl Message {
    /// Returns the message's kind.
    #[must_use]
    pub const fn kind(&self) -> Kind {
        match self {
            Self::Hello(_) => Kind::Hello,
            Self::Proof(_) => Kind::Proof,
            Self::Accepted(_) => Kind::Accepted,
            Self::Refused(_) => Kind::Refused,
        }
    }

    /// Returns the encoded payload.
    ///
    /// # Panics
    /// If the node's name is longer than [`NAME_LEN_MAX`], which configuration checks prevent.
    #[must_use]
    pub fn payload(&self) -> Vec<u8> {
        match self {
            Self::Hello(hello) => hello.to_vec(),
            Self::Proof(tag) | Self::Accepted(tag) => tag.0.to_vec(),
            Self::Refused(reason) => reason.to_vec(),
        }
    }

    /// Decodes a frame's kind and payload. Returns `None` if it is not a valid handshake message.
    #[must_use]
    pub fn read(kind: Kind, payload: &[u8]) -> Option<Self> {
        let tag = || payload.try_into().ok().map(Tag);
        match kind {
            Kind::Hello => Hello::decode(payload).ok().map(Self::Hello),
            Kind::Proof => tag().map(Self::Proof),
            Kind::Accepted => tag().map(Self::Accepted),
            Kind::Refused => Refusal::decode(payload).ok().map(Self::Refused),
            _ => None,
        }
    }
}

impl Encoded for Hello {
    fn write(&self, to: &mut Writer) {
        let Identity {
            cluster,
            node,
            name,
            address,
            generation,
        } = &self.identity;
        let mut flags = if self.has_secret { HAS_SECRET } else { 0 };
        flags |= cluster.map_or(0, |_| HAS_CLUSTER) | node.map_or(0, |_| HAS_NODE);
        to.u8(FORMAT);
        to.u8(flags);
        self.versions.write(to);
        to.u64(*generation);
        to.put(&self.challenge.0);
        assert!(name.len() <= NAME_LEN_MAX, "names are checked");
        write_text(name, to);
        write_text(address, to);
        cluster.iter().for_each(|cluster| cluster.write(to));
        node.iter().for_each(|node| node.write(to));
    }

    fn read(from: &mut Reader<'_>) -> Option<Self> {
        let (format, flags) = (from.u8()?, from.u8()?);
        if format != FORMAT || flags & !(HAS_SECRET | HAS_CLUSTER | HAS_NODE) != 0 {
            return None;
        }
        let versions = Versions::read(from)?;
        let generation = from.u64()?;
        let challenge = Challenge(from.array()?);
        let (name, address) = (read_text(from)?, read_text(from)?);
        if name.len() > NAME_LEN_MAX {
            return None;
        }
        let cluster = match flags & HAS_CLUSTER {
            0 => None,
            _ => Some(ClusterId::read(from)?),
        };
        let node = match flags & HAS_NODE {
            0 => None,
            _ => Some(NodeId::read(from)?),
        };
        Some(Self {
            identity: Identity {
                cluster,
                node,
                name,
                address,
                generation,
            },
            versions,
            has_secret: flags & HAS_SECRET != 0,
            challenge,
        })
    }
}

fn write_text(text: &str, to: &mut Writer) {
    to.u8(u8::try_from(text.len()).expect("names and addresses are checked"));
    to.put(text.as_bytes());
}

/// Rejects control characters, because the text appears in logs and terminals.
fn read_text(from: &mut Reader<'_>) -> Option<String> {
    let len = usize::from(from.u8()?);
    let text = core::str::from_utf8(from.take(len)?).ok()?;
    (!text.chars().any(char::is_control)).then(|| String::from(text))
}
