//! Which clients may ask: those that send one of the server's tokens (RFC 6750).
//!
//! # Invariants
//! - `token-1`: where a server has tokens, no handler sees a request that does not bear one of them, but for those
//!   that tell health.
//! - `token-2`: how long it takes to refuse a token tells nothing of the right ones but their lengths.

use std::fmt;
use std::sync::Arc;

use arc_swap::ArcSwap;
use hyper::header::HeaderValue;
use subtle::{Choice, ConstantTimeEq};

use crate::http::request::headers::Head;

const SCHEME: &[u8] = b"Bearer ";

/// Tokens of which clients must send one, as `Authorization: Bearer …`. Clones are the same ones, also after
/// [`Tokens::replace`].
#[derive(Clone)]
pub struct Tokens(Arc<ArcSwap<Vec<Box<[u8]>>>>);

/// Why a text holds no tokens.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidTokens {
    /// It has nothing but space.
    #[error("it holds no token; write one on a line, such as `openssl rand -hex 32` makes")]
    Empty,
    /// It could be guessed.
    #[error(
        "the token on line {line} has {len} characters and could be guessed; it needs {}, best 32 random bytes as \
         `openssl rand -hex 32` makes them",
        Tokens::LEN_MIN
    )]
    TooShort {
        /// Its line, from 1 on.
        line: usize,
        /// Its length.
        len: usize,
    },
    /// No header could carry it as it is.
    #[error(
        "line {line} is no token, which has letters, digits and punctuation of ASCII, and no spaces"
    )]
    NotPlain {
        /// The line, from 1 on.
        line: usize,
    },
}

impl Tokens {
    /// Shortest token, in characters.
    pub const LEN_MIN: usize = 16;

    /// Those that stand in a text, one on each line. Empty lines are nothing.
    ///
    /// # Errors
    /// [`InvalidTokens`], which tells nothing of what stands there.
    pub fn parse(text: &[u8]) -> Result<Self, InvalidTokens> {
        let mut tokens = Vec::new();
        for (token, line) in text.split(|&byte| byte == b'\n').zip(1..) {
            let token = token.trim_ascii();
            match token.len() {
                0 => continue,
                _ if !token.iter().all(u8::is_ascii_graphic) => {
                    return Err(InvalidTokens::NotPlain { line });
                }
                len @ ..Self::LEN_MIN => return Err(InvalidTokens::TooShort { line, len }),
                _ => tokens.push(token.into()),
            }
        }
        match tokens.is_empty() {
            true => Err(InvalidTokens::Empty),
            false => Ok(Self(Arc::new(ArcSwap::from_pointee(tokens)))),
        }
    }

    /// From now on these count and no others; whether they are others than before.
    pub fn replace(&self, with: &Self) -> bool {
        let new = with.0.load_full();
        let old = self.0.swap(Arc::clone(&new));
        old != new
    }

    /// What a client sends that has them: the first, in an `Authorization` that is not shown in logs.
    ///
    /// # Panics
    /// Never: every token fits a header.
    #[must_use]
    pub fn authorization(&self) -> HeaderValue {
        let value = [SCHEME, &self.0.load()[0]].concat();
        let mut value = HeaderValue::from_maybe_shared(bytes::Bytes::from(value))
            .expect("tokens are plain ASCII");
        value.set_sensitive(true);
        value
    }

    /// Whether a request bears one.
    ///
    /// # Errors
    /// What it has instead.
    pub(crate) fn check(&self, head: &Head<'_>) -> Result<(), &'static str> {
        let Some(given) = head.authorization else {
            return Err("this one has none");
        };
        if head.authorization_repeated {
            return Err("this one has more than one Authorization");
        }
        match token_of(given.as_bytes()) {
            None => Err("the Authorization of this one is of another scheme"),
            Some(token) if self.has(token) => Ok(()),
            Some(_) => Err("that of this one is not, or is no longer, among them"),
        }
    }

    fn has(&self, given: &[u8]) -> bool {
        // INVARIANT token-2: all of them are looked at, whichever it is.
        let mut found = Choice::from(0);
        for token in self.0.load().iter() {
            found |= is_same(token, given);
        }
        found.into()
    }
}

/// As [`ConstantTimeEq`] of slices, which takes each byte by itself: eight of them at once.
fn is_same(token: &[u8], given: &[u8]) -> Choice {
    if token.len() != given.len() {
        return Choice::from(0);
    }
    let (words, rest) = token.as_chunks::<8>();
    let (given_words, given_rest) = given.as_chunks::<8>();
    let words = words.iter().zip(given_words);
    let same = words.map(|(a, b)| u64::from_ne_bytes(*a).ct_eq(&u64::from_ne_bytes(*b)));
    same.fold(rest.ct_eq(given_rest), |all, one| all & one)
}

/// Says that there are some, and nothing of them.
impl fmt::Debug for Tokens {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Tokens(…)")
    }
}

/// What stands behind the scheme, which may be written in capitals or not (RFC 9110, 11.1).
fn token_of(authorization: &[u8]) -> Option<&[u8]> {
    let (scheme, token) = authorization.split_at_checked(SCHEME.len())?;
    let is_ours = scheme.eq_ignore_ascii_case(SCHEME);
    is_ours.then(|| token.trim_ascii_start())
}

#[cfg(test)]
mod tests {
    use super::*;
    use hyper::header::{AUTHORIZATION, HeaderMap};

    const OLD: &str = "0123456789abcdef";
    const NEW: &str = "correct-horse/battery+staple==";

    fn tokens() -> Tokens {
        Tokens::parse(format!("\n{OLD}\r\n\n  {NEW}").as_bytes()).unwrap()
    }

    fn admits(tokens: &Tokens, given: &[&str]) -> bool {
        let mut headers = HeaderMap::new();
        for value in given {
            headers.append(AUTHORIZATION, HeaderValue::from_str(value).unwrap());
        }
        tokens.check(&Head::of(&headers)).is_ok()
    }

    #[test]
    fn token_1_whole_tokens_are_admitted_and_nothing_else() {
        let tokens = tokens();
        for token in [OLD, NEW] {
            for scheme in ["Bearer ", "bearer ", "BEARER   "] {
                assert!(admits(&tokens, &[&format!("{scheme}{token}")]), "{scheme}");
            }
            let bearer = format!("Bearer {token}");
            assert!(!admits(&tokens, &[&bearer, &bearer]), "said twice");
            for wrong in [
                String::new(),
                "Bearer".into(),
                "Bearer ".into(),
                token.into(),
                format!("Basic {token}"),
                format!("Bearer{token}"),
                format!("Bearer {}", &token[..token.len() - 1]),
                format!("Bearer {}", &token[1..]),
                format!("{bearer}0"),
                format!("{bearer} {token}"),
                format!("Bearer {}", token.to_uppercase()),
                format!("Bearer {OLD}\t{NEW}"),
            ] {
                assert!(!admits(&tokens, &[&wrong]), "{wrong}");
            }
        }
        assert!(!admits(&tokens, &[]));
    }

    #[test]
    fn tokens_that_are_replaced_are_so_for_everybody() {
        let (tokens, bearer) = (tokens(), format!("Bearer {OLD}"));
        let elsewhere = tokens.clone();
        assert!(!tokens.replace(&self::tokens()) && admits(&elsewhere, &[&bearer]));
        assert!(tokens.replace(&Tokens::parse(NEW.as_bytes()).unwrap()));
        assert!(!admits(&elsewhere, &[&bearer]));
        assert_eq!(
            elsewhere.authorization().as_bytes(),
            format!("Bearer {NEW}").as_bytes()
        );
    }

    #[test]
    fn what_is_no_token_is_named_by_its_line_and_never_shown() {
        let refused = |text: &[u8]| Tokens::parse(text).unwrap_err();
        assert_eq!(refused(b""), InvalidTokens::Empty);
        assert_eq!(refused(b" \n\r\n"), InvalidTokens::Empty);
        let short = format!("{OLD}\nsecret");
        let refused_short = refused(short.as_bytes());
        assert_eq!(refused_short, InvalidTokens::TooShort { line: 2, len: 6 });
        assert!(!refused_short.to_string().contains("secret"));
        for bad in [
            "pässword-of-enough-length".as_bytes(),
            b"two words of enough length",
            b"0123456789abcdef\x7f0123456789",
            b"\xff\xfe0123456789abcdef",
        ] {
            assert_eq!(refused(bad), InvalidTokens::NotPlain { line: 1 });
        }
        assert_eq!(format!("{:?}", tokens()), "Tokens(…)");
        assert!(!format!("{:?}", tokens().authorization()).contains(OLD));
    }
}
