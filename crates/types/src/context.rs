//! Causal context tokens: opaque text that a client receives with a read and sends back with a
//! write.
//!
//! # Format
//! base64url without padding of
//! ```text
//! version u8 = 1 | namespace u32 | partition u16 | entries u16 | entries × (incarnation u64 | counter u64) | checksum u32
//! version u8 = 2 | namespace u32 | partition u16 | kind u8 = 1 | past                                      | checksum u32
//! version u8 = 2 | namespace u32 | partition u16 | kind u8 = 2 | hybrid time u64                           | checksum u32
//! ```
//! All numbers are little-endian, and `past` is an encoded [`CausalHistory`]. A history without
//! single dots is written in version 1. A hybrid time is the context in last-write-wins namespaces.
//!
//! The checksum is the lower half of XXH3-64 over all preceding bytes. It detects a damaged token
//! but not a forged one. That is sufficient here, because a context only states which versions of
//! one key its own writer has read.
//!
//! # Invariants
//! - `context-1`: a token is accepted only in the namespace and partition for which it was issued.

use alloc::string::String;
use alloc::sync::Arc;
use core::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use xxhash_rust::xxh3::xxh3_64;

use crate::bytes::{Reader, Writer};
use crate::dot::{Dot, Incarnation};
use crate::hlc::Hlc;
use crate::id::{NamespaceId, PartitionId};
use crate::past::CausalHistory;
use crate::version::VersionVector;

const VERSION: u8 = 1;
const VERSION_2: u8 = 2;
const KIND_PAST: u8 = 1;
const KIND_TIME: u8 = 2;
const HEADER_LEN: usize = 9;
const TIME_HEADER_LEN: usize = 8;
const CHECKSUM_LEN: usize = 4;
/// The maximum length of a token. A node issues tokens beyond [`CausalHistory::DOTS_MAX`]: a write adds
/// its own dot to its history, and a read merges the histories of concurrent writes.
pub const TEXT_LEN_MAX: usize =
    ((HEADER_LEN + 4 * CausalHistory::LEN_MAX + CHECKSUM_LEN) * 4).div_ceil(3);

/// The state of a key that a client has read.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Context {
    /// The versions that were read, in a multi-value namespace.
    Past(CausalHistory),
    /// The timestamp that was read, in a last-write-wins namespace. The next write must be later.
    Time(Hlc),
}

/// The reason why a context token was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ContextError {
    /// The token is truncated, modified or otherwise invalid.
    #[error("the context is malformed or was not issued by this cluster")]
    Malformed,
    /// The token has a format of a newer version of Ringwood.
    #[error("the context has unsupported format {0}; expected {VERSION} or {VERSION_2}")]
    Version(u8),
    /// The token belongs to another namespace, or to a key in another partition.
    #[error("the context belongs to another key or namespace")]
    Foreign,
}

/// The length of a timestamp token in bytes, and below it in base64 characters.
const TIME_LEN: usize = TIME_HEADER_LEN + size_of::<u64>() + CHECKSUM_LEN;
const TOKEN_LEN: usize = (TIME_LEN * 4).div_ceil(3);

/// The text of a context token. Every response about a key has one, so a timestamp token is stored
/// inline, without an allocation.
#[derive(Clone, PartialEq, Eq)]
pub struct ContextToken(Text);

#[derive(Clone, PartialEq, Eq)]
enum Text {
    Time([u8; TOKEN_LEN]),
    Past(Arc<str>),
}

impl ContextToken {
    /// The length of a timestamp token, in characters.
    pub const TIME_LEN: usize = TOKEN_LEN;

    /// Creates the token for `time` in a partition of a last-write-wins namespace.
    #[must_use]
    pub fn new(namespace: NamespaceId, partition: PartitionId, time: Hlc) -> Self {
        let mut bytes = [0; TIME_LEN];
        bytes[0] = VERSION_2;
        bytes[1..5].copy_from_slice(&namespace.get().to_le_bytes());
        bytes[5..7].copy_from_slice(&partition.get().to_le_bytes());
        bytes[7] = KIND_TIME;
        bytes[TIME_HEADER_LEN..TIME_LEN - CHECKSUM_LEN]
            .copy_from_slice(&time.to_bits().to_le_bytes());
        let checksum = checksum(&bytes[..TIME_LEN - CHECKSUM_LEN]);
        bytes[TIME_LEN - CHECKSUM_LEN..].copy_from_slice(&checksum);
        let mut text = [0; TOKEN_LEN];
        let written = URL_SAFE_NO_PAD.encode_slice(bytes, &mut text);
        assert_eq!(written, Ok(TOKEN_LEN), "it has the room it needs");
        Self(Text::Time(text))
    }

    /// Returns the token, which is plain ASCII.
    #[must_use]
    pub fn as_str(&self) -> &str {
        match &self.0 {
            Text::Time(text) => str::from_utf8(text).expect("base64 is ASCII"),
            Text::Past(text) => text,
        }
    }
}

/// Wraps the already encoded token of a multi-value namespace.
impl From<String> for ContextToken {
    fn from(text: String) -> Self {
        Self(Text::Past(text.into()))
    }
}

impl AsRef<[u8]> for ContextToken {
    #[inline]
    fn as_ref(&self) -> &[u8] {
        match &self.0 {
            Text::Time(text) => text,
            Text::Past(text) => text.as_bytes(),
        }
    }
}

impl fmt::Debug for ContextToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// Encodes `context` as a token for keys of this namespace and partition. [`decode`] rejects a
/// token that is longer than [`TEXT_LEN_MAX`].
///
/// # Panics
/// If the context has more than 65,535 incarnations, which no partition reaches.
#[must_use]
pub fn encode(namespace: NamespaceId, partition: PartitionId, context: &Context) -> String {
    let mut writer = Writer::new();
    let start = |writer: &mut Writer, version| {
        writer.u8(version);
        writer.u32(namespace.get());
        writer.u16(partition.get());
    };
    match context {
        Context::Past(past) if past.singles().is_empty() => {
            let entries = past.vector().iter();
            let count = u16::try_from(entries.len()).expect("a partition has few incarnations");
            start(&mut writer, VERSION);
            writer.u16(count);
            for dot in entries {
                writer.u64(dot.incarnation.get());
                writer.u64(dot.counter);
            }
        }
        Context::Past(past) => {
            start(&mut writer, VERSION_2);
            writer.u8(KIND_PAST);
            past.write(&mut writer);
        }
        Context::Time(time) => {
            start(&mut writer, VERSION_2);
            writer.u8(KIND_TIME);
            writer.u64(time.to_bits());
        }
    }
    let mut bytes = writer.into_vec();
    bytes.extend_from_slice(&checksum(&bytes));
    URL_SAFE_NO_PAD.encode(bytes)
}

/// Decodes a token that a client sent for a key of this namespace and partition.
///
/// # Errors
/// [`ContextError`].
pub fn decode(
    token: &str,
    namespace: NamespaceId,
    partition: PartitionId,
) -> Result<Context, ContextError> {
    if token.len() > TEXT_LEN_MAX {
        return Err(ContextError::Malformed);
    }
    let bytes = URL_SAFE_NO_PAD
        .decode(token)
        .map_err(|_| ContextError::Malformed)?;
    let (content, found) = bytes
        .split_last_chunk::<CHECKSUM_LEN>()
        .ok_or(ContextError::Malformed)?;
    if checksum(content) != *found {
        return Err(ContextError::Malformed);
    }
    let mut reader = Reader(content);
    let read_content = match reader.u8() {
        Some(VERSION) => read_vector,
        Some(VERSION_2) => read_context,
        Some(other) => return Err(ContextError::Version(other)),
        None => return Err(ContextError::Malformed),
    };
    let (owner, context) = read_body(reader, read_content).ok_or(ContextError::Malformed)?;
    if owner == (namespace, partition) {
        Ok(context)
    } else {
        Err(ContextError::Foreign)
    }
}

type ReadContent = fn(&mut Reader<'_>) -> Option<Context>;

fn read_body(
    mut reader: Reader<'_>,
    read_content: ReadContent,
) -> Option<((NamespaceId, PartitionId), Context)> {
    let namespace = NamespaceId::new(reader.u32()?);
    let partition = PartitionId::new(reader.u16()?);
    let context = read_content(&mut reader)?;
    reader
        .is_empty()
        .then_some(((namespace, partition), context))
}

fn read_vector(reader: &mut Reader<'_>) -> Option<Context> {
    let mut vector = VersionVector::new();
    for _ in 0..reader.u16()? {
        vector.add(Dot {
            incarnation: Incarnation::new(reader.u64()?),
            counter: reader.u64()?,
        });
    }
    Some(Context::Past(vector.into()))
}

fn read_context(reader: &mut Reader<'_>) -> Option<Context> {
    match reader.u8()? {
        KIND_PAST => CausalHistory::read(reader).map(Context::Past),
        KIND_TIME => Some(Context::Time(Hlc::from_bits(reader.u64()?))),
        _ => None,
    }
}

#[allow(clippy::cast_possible_truncation)] // the lower half is what is kept
fn checksum(content: &[u8]) -> [u8; CHECKSUM_LEN] {
    (xxh3_64(content) as u32).to_le_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::past::tests::pasts;
    use proptest::prelude::*;

    fn contexts() -> impl Strategy<Value = Context> {
        let time = any::<u64>().prop_map(|bits| Context::Time(Hlc::from_bits(bits)));
        prop_oneof![pasts().prop_map(Context::Past), time]
    }

    const HERE: (NamespaceId, PartitionId) = (NamespaceId::new(7), PartitionId::new(3));

    proptest! {
        #[test]
        fn context_1_decodes_only_in_its_namespace_and_partition(context in contexts()) {
            let token = encode(HERE.0, HERE.1, &context);
            prop_assert_eq!(decode(&token, HERE.0, HERE.1), Ok(context));
            prop_assert_eq!(decode(&token, NamespaceId::new(8), HERE.1), Err(ContextError::Foreign));
            prop_assert_eq!(decode(&token, HERE.0, PartitionId::new(4)), Err(ContextError::Foreign));
        }

        #[test]
        fn the_token_of_a_time_is_that_of_its_context(time: u64) {
            let time = Hlc::from_bits(time);
            let token = ContextToken::new(HERE.0, HERE.1, time);
            prop_assert_eq!(token.as_str(), encode(HERE.0, HERE.1, &Context::Time(time)));
        }

        #[test]
        fn a_changed_character_is_noticed(context in contexts(), at: prop::sample::Index, to in "[A-Za-z0-9_-]") {
            let token = encode(HERE.0, HERE.1, &context);
            let at = at.index(token.len());
            let mut changed = token.clone();
            changed.replace_range(at..=at, &to);
            prop_assume!(changed != token);
            prop_assert!(decode(&changed, HERE.0, HERE.1).is_err());
        }

        #[test]
        fn any_text_is_read_or_refused(text: std::string::String) {
            let _ = decode(&text, HERE.0, HERE.1);
        }
    }

    #[test]
    fn a_newer_format_is_named() {
        let mut bytes = std::vec![3, 0, 0];
        bytes.extend_from_slice(&checksum(&bytes));
        let token = URL_SAFE_NO_PAD.encode(bytes);
        assert_eq!(
            decode(&token, HERE.0, HERE.1),
            Err(ContextError::Version(3))
        );
    }

    #[test]
    fn a_context_that_is_too_long_is_refused() {
        let of = |dots: usize| {
            let mut past = CausalHistory::new();
            for incarnation in 0..dots as u64 {
                past.add_single(Dot {
                    incarnation: Incarnation::new(incarnation),
                    counter: u64::MAX,
                });
            }
            encode(HERE.0, HERE.1, &Context::Past(past))
        };
        assert!(decode(&of(4 * CausalHistory::DOTS_MAX), HERE.0, HERE.1).is_ok());
        let long = decode(&of(4 * CausalHistory::DOTS_MAX + 1), HERE.0, HERE.1);
        assert_eq!(long, Err(ContextError::Malformed));
        let endless = "A".repeat(TEXT_LEN_MAX + 1);
        assert_eq!(
            decode(&endless, HERE.0, HERE.1),
            Err(ContextError::Malformed)
        );
    }
}
