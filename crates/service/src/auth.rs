//! Authentication: turns the credentials of a client into a [`Principal`].
//!
//! A protocol adapter extracts the [`Credentials`] from its own framing, such as an HTTP header.
//! This module compares them with the configured bearer tokens. It also has the start-up check
//! that refuses to expose an unauthenticated port to other machines.

mod exposure_check;
mod issued;
mod token_store;

use ringwood_api::error::Code;

pub use exposure_check::ExposedPort;
pub use issued::IssuedTokens;
pub(crate) use issued::Secret;
pub use token_store::{InvalidTokens, TokenStore};

use crate::error::{Result, ServiceError};

/// The credentials that a client sent with a request.
#[derive(Clone, Copy)]
pub enum Credentials<'a> {
    /// The request has no credentials.
    Missing,
    /// A bearer token.
    Token(&'a [u8]),
    /// The adapter could not extract a token, for the given reason.
    Malformed(&'static str),
}

/// The identity of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Principal {
    /// The client is not identified, because the server or the operation needs no credentials.
    Anonymous,
    /// The client sent one of the configured tokens.
    Token {
        /// The position of the token in the current list of tokens, starting at 0.
        index: u32,
    },
}

/// Checks `credentials` against `tokens`. Without tokens, every client is anonymous.
///
/// # Errors
/// `UNAUTHORIZED` if there are tokens and the credentials are not one of them.
#[inline]
pub fn authenticate(
    tokens: Option<&TokenStore>,
    credentials: Credentials<'_>,
) -> Result<Principal> {
    let Some(tokens) = tokens else {
        return Ok(Principal::Anonymous);
    };
    let cause = match credentials {
        Credentials::Token(token) => match tokens.position(token) {
            Some(index) => return Ok(Principal::Token { index }),
            None => "the token is not one of this server's tokens",
        },
        Credentials::Missing => "this server requires a token, and the request has none",
        Credentials::Malformed(cause) => cause,
    };
    Err(ServiceError::new(Code::Unauthorized, cause))
}
