//! Bearer tokens in HTTP (RFC 6750): the `Authorization` header and the 401 challenge.
//!
//! This module only handles the header syntax. The service compares the tokens.
//!
//! # Invariants
//! - `token-1`: if a server has tokens, no handler sees a request without one of them, except for
//!   the health checks and etcd's `Authenticate`, which has its token in the body.

use std::fmt;

use hyper::header;
use ringwood_api::error::Code;
use ringwood_service::ServiceError;
use ringwood_service::auth::{Credentials, InvalidTokens, TokenStore};

use super::headers::KnownHeaders;
use crate::http::response::problem::Problem;

const SCHEME: &[u8] = b"Bearer ";

/// The tokens of which a client must send one, as `Authorization: Bearer TOKEN`. Clones share the
/// tokens and see the effect of [`Tokens::replace`].
#[derive(Clone)]
pub struct Tokens(TokenStore);

impl Tokens {
    /// The minimum length of a token, in characters.
    pub const LEN_MIN: usize = TokenStore::LEN_MIN;

    /// Parses one token per line. Blank lines are ignored.
    ///
    /// # Errors
    /// Fails if there is no token, or if a token is too short or has invalid characters.
    pub fn parse(text: &[u8]) -> Result<Self, InvalidTokens> {
        TokenStore::parse(text).map(Self)
    }

    /// Atomically replaces the tokens with those of `with`. Returns whether they changed.
    pub fn replace(&self, with: &Self) -> bool {
        self.0.replace(&with.0)
    }

    /// Returns the first token, which is the one that a client sends.
    #[must_use]
    pub fn first(&self) -> String {
        // Tokens are printable ASCII, so nothing is replaced.
        String::from_utf8_lossy(&self.0.first()).into_owned()
    }

    pub(crate) fn into_store(self) -> TokenStore {
        self.0
    }
}

impl fmt::Debug for Tokens {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Extracts the bearer token. The name of the scheme is case-insensitive (RFC 9110, section 11.1).
pub(crate) fn credentials<'a>(headers: &KnownHeaders<'a>) -> Credentials<'a> {
    let Some(authorization) = headers.authorization else {
        return Credentials::Missing;
    };
    if headers.is_repeated(&header::AUTHORIZATION) {
        return Credentials::Malformed("the request has more than one Authorization header");
    }
    match authorization.as_bytes().split_at_checked(SCHEME.len()) {
        Some((scheme, token)) if scheme.eq_ignore_ascii_case(SCHEME) => {
            Credentials::Token(token.trim_ascii_start())
        }
        _ => Credentials::Malformed("the Authorization header does not contain a bearer token"),
    }
}

/// Extends an authentication error with instructions for sending a token over HTTP, unless the
/// client has sent one correctly.
pub(crate) fn challenge(error: ServiceError, sent: Credentials<'_>) -> Box<Problem> {
    if error.code() != Code::Unauthorized || matches!(sent, Credentials::Token(_)) {
        return error.into();
    }
    let detail = format!("{error}; send `Authorization: Bearer TOKEN`");
    Problem::new(error.code(), detail)
}

#[cfg(test)]
mod tests {
    use super::*;
    use hyper::header::{AUTHORIZATION, HeaderMap, HeaderValue};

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
        let credentials = credentials(&KnownHeaders::of(&headers));
        matches!(credentials, Credentials::Token(token) if tokens.0.find(token).is_some())
    }

    #[test]
    fn token_1_only_an_exact_bearer_token_is_accepted() {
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
    fn replacing_tokens_affects_all_clones() {
        let (tokens, bearer) = (tokens(), format!("Bearer {OLD}"));
        let elsewhere = tokens.clone();
        assert!(!tokens.replace(&self::tokens()) && admits(&elsewhere, &[&bearer]));
        assert!(tokens.replace(&Tokens::parse(NEW.as_bytes()).unwrap()));
        assert!(!admits(&elsewhere, &[&bearer]));
        assert_eq!(elsewhere.first(), NEW);
    }

    #[test]
    fn invalid_tokens_are_reported_by_line_and_never_shown() {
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
    }
}
