//! [`FeedCursor`]: the position of a consumer of the change feed, and the request for which it was issued.
//!
//! A position counts the writes to all keys of the namespace, and can name a key outside the consumer's
//! prefix. The cursor is therefore encrypted with the secret that all nodes of a cluster share, and padded.
//!
//! # Format
//! base64url without padding of
//! ```text
//! nonce (12 bytes) | ChaCha20-Poly1305 of (format u8 | the fields of `FeedCursor` | zeros) | tag (16 bytes)
//! ```

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::digest::{SHA256, digest};
use ring::rand::{SecureRandom, SystemRandom};
use ringwood_api::error::Code;
use ringwood_env::UnixMillis;
use ringwood_node::Namespace;
use ringwood_types::NamespaceId;
use ringwood_wire::{Encoded, Reader, encoded_fields};
use xxhash_rust::xxh3::xxh3_64;

use super::witness::Witness;
use super::{ChangesRequest, ModePage, start_again};
use crate::error::{Result, ServiceError};

const FORMAT: u8 = 1;
/// The plain text is padded to a multiple of this many bytes, which hides the length of a key in it.
const PADDED_LEN: usize = 128;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct FeedCursor {
    /// The name of the namespace.
    pub(super) name: String,
    /// The id of the namespace, and the number of its undrops.
    origin: (NamespaceId, u32),
    prefix_hash: u64,
    /// The number of the part, and the number of parts.
    part: (u32, u32),
    /// Whether the latest read has caught up.
    pub(super) is_caught_up: bool,
    /// The start of the latest read.
    read_at: Option<UnixMillis>,
    /// The position includes every write that was acknowledged before this time.
    pub(super) complete_at: Option<UnixMillis>,
    /// The position in the encoding of the namespace's mode, or `None` before the first read.
    pub(super) position: Option<Bytes>,
    /// `None` before the first read, and in a cursor of release 0.19.0.
    pub(super) witness: Option<Witness>,
}

encoded_fields!(FeedCursor {
    name,
    origin,
    prefix_hash,
    part,
    is_caught_up,
    read_at,
    complete_at,
    position,
    witness
});

impl FeedCursor {
    /// Returns the cursor of a consumer that has read nothing.
    pub(super) fn new(namespace: &Namespace, request: &ChangesRequest) -> Self {
        Self {
            name: namespace.name().to_owned(),
            origin: origin_of(namespace),
            prefix_hash: xxh3_64(request.page.prefix.as_deref().unwrap_or_default()),
            part: (request.part.number(), request.part.count()),
            is_caught_up: false,
            read_at: None,
            complete_at: None,
            position: None,
            witness: None,
        }
    }

    /// Decrypts `text`, and checks that it was issued for the keys of `request`.
    pub(super) fn open(
        secret: &[u8; 32],
        text: &str,
        namespace: &Namespace,
        request: &ChangesRequest,
    ) -> Result<Self> {
        let wanted = Self::new(namespace, request);
        let detail = match Self::decrypt(secret, text) {
            None => "the text is not a cursor of this cluster's change feed; pass it exactly as a \
                     response returned it"
                .to_owned(),
            Some(cursor) if cursor.name != wanted.name => {
                "the cursor belongs to another namespace".to_owned()
            }
            Some(cursor) if cursor.prefix_hash != wanted.prefix_hash => {
                "the cursor belongs to another prefix; use the prefix of the first request"
                    .to_owned()
            }
            Some(Self { part, .. }) if part != wanted.part => format!(
                "the cursor belongs to the part {}/{}, but the request is for the part {}",
                part.0, part.1, request.part
            ),
            Some(cursor) => return Ok(cursor),
        };
        Err(ServiceError::new(Code::CursorInvalid, detail).with_parameter("cursor"))
    }

    /// Fails with `CHANGES_RESET` unless `namespace` continues the history that the cursor has read.
    pub(super) fn check_origin(&self, namespace: &Namespace) -> Result<()> {
        if self.origin == origin_of(namespace) {
            return Ok(());
        }
        let cause = "was restored, undropped or created again after the cursor was issued";
        Err(start_again(Code::ChangesReset, namespace, cause))
    }

    /// Moves past `page`, whose read started at `read_at`.
    pub(super) fn advance(&mut self, page: &ModePage, read_at: UnixMillis) {
        self.position = Some(page.position.clone());
        self.is_caught_up = page.is_caught_up;
        self.read_at = Some(read_at);
        self.complete_at = page.complete_at.or(self.complete_at);
    }

    /// Returns the milliseconds since the start of the latest read.
    pub(super) fn age(&self, now: UnixMillis) -> u64 {
        self.read_at.map_or(0, |at| now.saturating_sub(at))
    }

    /// Returns the text for the client.
    pub(super) fn seal(&self, secret: &[u8; 32]) -> Result<String> {
        let failed = |_| ServiceError::new(Code::Internal, "cannot encrypt the cursor");
        let mut nonce = [0; NONCE_LEN];
        SystemRandom::new().fill(&mut nonce).map_err(failed)?;
        let mut content = [&[FORMAT][..], &self.to_vec()].concat();
        content.resize(content.len().next_multiple_of(PADDED_LEN), 0);
        let unique = Nonce::assume_unique_for_key(nonce);
        (key(secret).seal_in_place_append_tag(unique, Aad::empty(), &mut content))
            .map_err(failed)?;
        Ok(URL_SAFE_NO_PAD.encode([&nonce[..], &content].concat()))
    }

    fn decrypt(secret: &[u8; 32], text: &str) -> Option<Self> {
        let mut bytes = URL_SAFE_NO_PAD.decode(text).ok()?;
        let (nonce, content) = bytes.split_first_chunk_mut()?;
        let nonce = Nonce::assume_unique_for_key(*nonce);
        let content = key(secret)
            .open_in_place(nonce, Aad::empty(), content)
            .ok()?;
        // A cursor of release 0.19.0 has no witness. A zero byte decodes as `None`, and the cursor's own
        // padding may be empty, so one is appended.
        let fields = [content.strip_prefix(&[FORMAT])?, &[0]].concat();
        Self::read(&mut Reader(&fields))
    }
}

fn origin_of(namespace: &Namespace) -> (NamespaceId, u32) {
    (namespace.id(), namespace.policy().undrops)
}

fn key(secret: &[u8; 32]) -> LessSafeKey {
    let hash = digest(&SHA256, &[&b"change feed"[..], secret].concat());
    let key = UnboundKey::new(&CHACHA20_POLY1305, hash.as_ref());
    LessSafeKey::new(key.expect("SHA-256 yields 32 bytes"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECRET: [u8; 32] = [7; 32];

    fn cursor(position: &'static str) -> FeedCursor {
        FeedCursor {
            name: "users".into(),
            origin: (NamespaceId::new(3), 1),
            prefix_hash: 9,
            part: (2, 4),
            is_caught_up: true,
            read_at: Some(6),
            complete_at: Some(5),
            position: Some(position.into()),
            witness: None,
        }
    }

    #[test]
    fn only_the_unchanged_text_opens_and_only_with_its_secret() {
        let text = cursor("k").seal(&SECRET).unwrap();
        assert_eq!(FeedCursor::decrypt(&SECRET, &text), Some(cursor("k")));
        assert_eq!(FeedCursor::decrypt(&[8; 32], &text), None);
        for at in 0..text.len() {
            let other = if &text[at..=at] == "A" { "B" } else { "A" };
            let changed = format!("{}{other}{}", &text[..at], &text[at + 1..]);
            assert_eq!(FeedCursor::decrypt(&SECRET, &changed), None);
            assert_eq!(FeedCursor::decrypt(&SECRET, &text[..at]), None);
        }
    }

    #[test]
    fn text_hides_the_position_and_its_length() {
        let text = cursor("other-tenant/secret").seal(&SECRET).unwrap();
        let bytes = URL_SAFE_NO_PAD.decode(&text).unwrap();
        assert!(!bytes.windows(6).any(|window| window == b"secret"));
        assert_eq!(text.len(), cursor("k").seal(&SECRET).unwrap().len());
    }
}
