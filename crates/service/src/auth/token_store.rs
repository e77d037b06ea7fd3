//! The tokens of the token file: parsing, reloading and constant-time comparison.
//!
//! # Invariants
//! - `token-2`: the time taken to reject a token reveals nothing about the valid tokens except
//!   their lengths.

use std::fmt;
use std::sync::Arc;

use arc_swap::ArcSwap;
use ringwood_control::topology::TokenHash;
use ringwood_node::hash_token;
use subtle::{Choice, ConditionallySelectable, ConstantTimeEq};
use tokio::sync::Notify;

/// A non-empty list of tokens. Clones share the list and see the effect of [`TokenStore::replace`].
#[derive(Clone)]
pub struct TokenStore(Arc<Shared>);

struct Shared {
    tokens: ArcSwap<Vec<FileToken>>,
    changed: Notify,
}

#[derive(PartialEq, Eq)]
struct FileToken {
    secret: Box<[u8]>,
    hash: TokenHash,
}

/// The reason why a token file was rejected. The message never contains the file's contents.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidTokens {
    /// The file contains only whitespace and comments.
    #[error(
        "the file contains no token; write one token per line, for example from `openssl rand -hex 32`. \
         A line that starts with # is a comment"
    )]
    Empty,
    /// A token is short enough to be guessed.
    #[error(
        "the token on line {line} has {len} characters and could be guessed; use at least {}, for \
         example from `openssl rand -hex 32`",
        TokenStore::LEN_MIN
    )]
    TooShort {
        /// The line number, starting at 1.
        line: usize,
        /// The length of the token.
        len: usize,
    },
    /// A token contains characters that a header cannot carry unchanged.
    #[error(
        "line {line} is not a valid token; use only ASCII letters, digits and punctuation, without spaces, \
         and put comments on their own lines, after `#`"
    )]
    NotPlain {
        /// The line number, starting at 1.
        line: usize,
    },
}

impl TokenStore {
    /// The minimum length of a token, in characters.
    pub const LEN_MIN: usize = 16;

    /// Parses one token per line. Blank lines and lines that start with `#` are ignored. No token
    /// can start with `#`, because a comment or a disabled token would then grant access.
    ///
    /// # Errors
    /// Fails if there is no token, or if a token is too short or has invalid characters.
    pub fn parse(text: &[u8]) -> Result<Self, InvalidTokens> {
        let mut tokens = Vec::new();
        for (token, line) in text.split(|&byte| byte == b'\n').zip(1..) {
            let token = token.trim_ascii();
            match token.len() {
                _ if token.is_empty() || token.starts_with(b"#") => {}
                _ if !token.iter().all(u8::is_ascii_graphic) => {
                    return Err(InvalidTokens::NotPlain { line });
                }
                len @ ..Self::LEN_MIN => return Err(InvalidTokens::TooShort { line, len }),
                _ => tokens.push(FileToken {
                    secret: token.into(),
                    hash: hash_token(token),
                }),
            }
        }
        match tokens.is_empty() {
            true => Err(InvalidTokens::Empty),
            false => Ok(Self(Arc::new(Shared {
                tokens: ArcSwap::from_pointee(tokens),
                changed: Notify::new(),
            }))),
        }
    }

    /// Atomically replaces the tokens with those of `with`. Returns whether they changed.
    pub fn replace(&self, with: &Self) -> bool {
        let new = with.0.tokens.load_full();
        let has_changed = self.0.tokens.swap(Arc::clone(&new)) != new;
        if has_changed {
            self.0.changed.notify_waiters();
        }
        has_changed
    }

    /// Returns a copy of the first token, which is the one that a client sends.
    #[must_use]
    pub fn first(&self) -> Box<[u8]> {
        self.0.tokens.load()[0].secret.clone()
    }

    /// Returns the hash of `given`, if it is one of the tokens.
    #[must_use]
    pub fn find(&self, given: &[u8]) -> Option<TokenHash> {
        let tokens = self.0.tokens.load();
        // INVARIANT token-2: compare every token, even after a match.
        let (mut found, mut position) = (Choice::from(0), 0);
        for (token, index) in tokens.iter().zip(0u32..) {
            let matches = constant_time_eq(&token.secret, given);
            position.conditional_assign(&index, matches);
            found |= matches;
        }
        bool::from(found).then(|| tokens[position as usize].hash)
    }

    /// Returns whether the list has the token with `hash`.
    pub(super) fn contains(&self, hash: &TokenHash) -> bool {
        self.0.tokens.load().iter().any(|token| token.hash == *hash)
    }

    /// Waits until the list lacks the token with `hash`.
    pub(super) async fn removed(&self, hash: &TokenHash) {
        loop {
            // ORDER: the future is created first, so that it sees a change that follows the check.
            let changed = self.0.changed.notified();
            if !self.contains(hash) {
                return;
            }
            changed.await;
        }
    }
}

/// Compares eight bytes at a time, which is faster than [`ConstantTimeEq`] on slices.
pub(super) fn constant_time_eq(token: &[u8], given: &[u8]) -> Choice {
    if token.len() != given.len() {
        return Choice::from(0);
    }
    let (words, rest) = token.as_chunks::<8>();
    let (given_words, given_rest) = given.as_chunks::<8>();
    let words = words.iter().zip(given_words);
    let same = words.map(|(a, b)| u64::from_ne_bytes(*a).ct_eq(&u64::from_ne_bytes(*b)));
    same.fold(rest.ct_eq(given_rest), |all, one| all & one)
}

/// Hides the tokens.
impl fmt::Debug for TokenStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Tokens(…)")
    }
}
