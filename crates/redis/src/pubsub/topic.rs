//! [`Message`], [`Topic`] and [`Realm`]: what is published, what is subscribed to, and by whom.

use bytes::Bytes;
use ringwood_wire::{encoded_fields, encoded_variants};

use crate::command::Id;
use crate::resp::ErrorReply;

/// The maximum size of a channel or a pattern that a client names, in bytes.
const NAME_LEN_MAX: usize = 4 << 10;
/// The maximum size of a payload, in bytes.
pub(super) const PAYLOAD_LEN_MAX: usize = 8 << 20;
/// The estimated memory of a message or a topic apart from its texts.
const OVERHEAD: usize = 128;
/// The memory of a compiled pattern, unless it is only a prefix.
const GLOB_LEN: usize = 8 << 10;

/// The clients that can exchange messages with one client.
///
/// In Redis all databases share their channels, and applications rely on that. A tenant must still
/// neither read nor write the channels of another namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Realm {
    /// The name of the client's selected namespace.
    pub namespace: Bytes,
    /// The namespace is a numbered database, and the client's token is not limited to it.
    pub is_shared: bool,
}

encoded_fields!(Realm {
    namespace,
    is_shared
});

/// The kind of a subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Family {
    /// `SUBSCRIBE` and `PUBLISH`.
    Channel,
    /// `SSUBSCRIBE` and `SPUBLISH`. Patterns do not match these channels.
    Sharded,
    /// `PSUBSCRIBE`.
    Pattern,
}

encoded_variants!(Family {
    1 => Channel {},
    2 => Sharded {},
    3 => Pattern {},
});

/// The subject of a subscription.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Topic {
    /// The kind of the subscription.
    pub family: Family,
    /// The channel or the pattern.
    pub name: Bytes,
    /// The realm of the subscriber.
    pub realm: Realm,
}

encoded_fields!(Topic {
    family,
    name,
    realm
});

/// A published message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// The realm of the publisher.
    pub realm: Realm,
    /// Whether `SPUBLISH` has sent the message.
    pub is_sharded: bool,
    /// The channel.
    pub channel: Bytes,
    /// The content.
    pub payload: Bytes,
}

encoded_fields!(Message {
    realm,
    is_sharded,
    channel,
    payload
});

impl Realm {
    /// Returns whether messages pass between the two realms.
    #[must_use]
    pub fn reaches(&self, other: &Self) -> bool {
        (self.is_shared && other.is_shared) || self.namespace == other.namespace
    }
}

impl Family {
    /// Returns the family of a command that subscribes or unsubscribes.
    #[must_use]
    pub const fn of(command: Id) -> Self {
        match command {
            Id::PSubscribe | Id::PUnsubscribe => Self::Pattern,
            Id::SSubscribe | Id::SUnsubscribe => Self::Sharded,
            _ => Self::Channel,
        }
    }
}

impl Topic {
    /// Returns an estimate of the memory that the topic uses on each node, in bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        let stem = self.name.strip_suffix(b"*").unwrap_or(&self.name);
        let is_compiled =
            self.family == Family::Pattern && stem.iter().any(|byte| b"*?[".contains(byte));
        OVERHEAD
            + self.name.len()
            + self.realm.namespace.len()
            + usize::from(is_compiled) * GLOB_LEN
    }
}

impl Message {
    /// Returns an estimate of the memory of the message, in bytes.
    pub(super) fn size(&self) -> usize {
        OVERHEAD + self.realm.namespace.len() + self.channel.len() + self.payload.len()
    }

    /// Returns a copy that does not keep the input buffer of the publisher allocated.
    pub(super) fn detached(&self) -> Self {
        Self {
            channel: Bytes::copy_from_slice(&self.channel),
            payload: Bytes::copy_from_slice(&self.payload),
            ..self.clone()
        }
    }
}

/// Checks the arguments of `PUBLISH`.
///
/// # Errors
/// If the channel exceeds 4 KiB, or the payload exceeds 8 MiB.
pub fn check_message(channel: &[u8], payload: &[u8]) -> Result<(), ErrorReply> {
    check_name(channel)?;
    check_len("a message", payload, PAYLOAD_LEN_MAX)
}

pub(super) fn check_name(name: &[u8]) -> Result<(), ErrorReply> {
    check_len("a channel or pattern", name, NAME_LEN_MAX)
}

fn check_len(subject: &str, text: &[u8], len_max: usize) -> Result<(), ErrorReply> {
    match text.len() <= len_max {
        true => Ok(()),
        false => Err(ErrorReply::new(format!(
            "ERR {subject} can have at most {len_max} bytes"
        ))),
    }
}
