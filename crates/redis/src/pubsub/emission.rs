//! [`Emission`]: a message or a keyspace event that a program has produced.
//!
//! A program can run several times, and its entry may never commit, so it sends nothing itself. It
//! appends its emissions to its output. The node of the client receives that output once, after the
//! commit, and publishes them.
//!
//! The emissions are one further part of the output. It starts with a zero byte, as no reply does.

use std::time::Duration;

use bytes::Bytes;
use ringwood_wire::{Encoded, Writer, encoded_variants};

const MARKER: u8 = 0;
/// The class of the event that announces the expiry of a hash field. No letter selects it.
/// Its name is the remaining time in milliseconds, as 8 big-endian bytes.
const FIELD_EXPIRY: u8 = 0;

/// An effect of a program that is published after the commit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Emission {
    /// A script has called `PUBLISH` or `SPUBLISH`.
    Message {
        /// Whether the command was `SPUBLISH`.
        is_sharded: bool,
        /// The channel.
        channel: Bytes,
        /// The content.
        payload: Bytes,
    },
    /// A key has changed.
    Event {
        /// The letter that selects the event in `notify-keyspace-events`.
        class: u8,
        /// The name of the event, such as `lpush`.
        name: Bytes,
        /// The key.
        key: Bytes,
    },
}

encoded_variants!(Emission {
    1 => Message { is_sharded, channel, payload },
    2 => Event { class, name, key },
});

impl Emission {
    /// Removes the emissions from the output of a program, so that only the replies remain.
    #[inline]
    pub fn take_from(output: &mut Vec<Bytes>) -> Option<Vec<Self>> {
        let part = output.pop_if(|part| part.first() == Some(&MARKER))?;
        Vec::decode(&part[1..]).ok()
    }

    /// Announces that a field of the hash `key`, which a command has read, expires in `millis`.
    pub(crate) fn field_expiry(key: Bytes, millis: u64) -> Self {
        Self::Event {
            class: FIELD_EXPIRY,
            name: Bytes::copy_from_slice(&millis.to_be_bytes()),
            key,
        }
    }

    /// If this announces the expiry of a hash field, returns the key and the remaining time.
    #[must_use]
    pub fn as_field_expiry(&self) -> Option<(&Bytes, Duration)> {
        let Self::Event {
            class: FIELD_EXPIRY,
            name,
            key,
        } = self
        else {
            return None;
        };
        Some((
            key,
            Duration::from_millis(u64::from_be_bytes(*name.first_chunk()?)),
        ))
    }

    /// Returns the last part of the output of a program.
    pub(crate) fn pack(emissions: Vec<Self>) -> Bytes {
        let mut part = Writer::new();
        part.u8(MARKER);
        emissions.write(&mut part);
        part.into_vec().into()
    }

    /// Returns an upper bound on the bytes that the emission adds to the output.
    pub(crate) fn size(&self) -> usize {
        32 + match self {
            Self::Message {
                channel, payload, ..
            } => channel.len() + payload.len(),
            Self::Event { name, key, .. } => name.len() + key.len(),
        }
    }
}
