//! [`Authenticator`]: turns credentials into a [`Principal`], and tracks whether it is still valid.
//!
//! Finding an issued token takes a SHA-256 hash of its secret. A connection usually sends the same
//! token with every request, so it keeps the result in a [`TokenCache`]. While the set of issued
//! tokens is unchanged, a request then costs one comparison and one atomic load.

use std::future::pending;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use ringwood_api::error::Code;
use ringwood_node::Node;
use ringwood_protocol::topology::Token;

use super::issued::IssuedTokens;
use super::principal::Principal;
use super::scope::ScopeKey;
use super::token_store::{TokenStore, constant_time_eq};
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

/// The first issued token that a connection has sent. Other tokens are looked up every time.
#[derive(Default)]
pub struct TokenCache(OnceLock<Cached>);

struct Cached {
    secret: Box<[u8]>,
    token: Arc<Token>,
    /// A version of the set of issued tokens that contained the token.
    version: AtomicU64,
}

/// The tokens that a node accepts.
pub struct Authenticator {
    /// `None` disables authentication.
    file: Option<TokenStore>,
    issued: IssuedTokens,
    scope_key: ScopeKey,
    node: Node,
}

impl Authenticator {
    pub(crate) fn new(node: Node, file: Option<TokenStore>) -> Self {
        Self {
            file,
            issued: IssuedTokens::new(node.clone()),
            scope_key: ScopeKey::new(node.identity().cursor_secret()),
            node,
        }
    }

    /// Returns whether clients need a token.
    pub fn is_enforced(&self) -> bool {
        self.file.is_some()
    }

    /// Identifies the client that sent `credentials` on the connection that owns `cache`.
    #[inline]
    pub(crate) fn authenticate(
        &self,
        credentials: Credentials<'_>,
        cache: &TokenCache,
    ) -> Result<Principal> {
        let Some(file) = &self.file else {
            return Ok(Principal::Anonymous);
        };
        let secret = match credentials {
            Credentials::Token(secret) => secret,
            Credentials::Missing => {
                return Err(refusal(
                    "this server requires a token, and the request has none",
                ));
            }
            Credentials::Malformed(cause) => return Err(refusal(cause)),
        };
        if let Some(cached) = cache.0.get()
            && constant_time_eq(&cached.secret, secret).into()
        {
            let known = cached.version.load(Relaxed);
            let version = self.check_issued(&cached.token, known)?;
            if version != known {
                cached.version.store(version, Relaxed);
            }
            let token = Arc::clone(&cached.token);
            return Ok(Principal::Issued {
                token,
                version,
                key: self.scope_key,
            });
        }
        match file.find(secret) {
            Some(hash) => Ok(Principal::File { hash }),
            None => self.find_issued(secret, cache),
        }
    }

    /// Checks that the token of `principal` has not expired or been revoked since it was sent.
    #[inline]
    pub(crate) fn check(&self, principal: &Principal) -> Result<()> {
        match (principal, &self.file) {
            (Principal::File { hash }, Some(file)) if !file.contains(hash) => Err(removed()),
            (Principal::Issued { token, version, .. }, _) => {
                self.check_issued(token, *version).map(drop)
            }
            _ => Ok(()),
        }
    }

    /// Waits until [`Authenticator::check`] fails, and returns its error.
    pub(crate) async fn lapsed(&self, principal: &Principal) -> ServiceError {
        match (principal, &self.file) {
            (Principal::File { hash }, Some(file)) => {
                file.removed(hash).await;
                removed()
            }
            (Principal::Issued { token, .. }, _) => self.issued.lapsed(token).await,
            _ => pending().await,
        }
    }

    /// Checks a token that the set contained at the version `known`. Returns the present version.
    #[inline]
    fn check_issued(&self, token: &Token, known: u64) -> Result<u64> {
        let version = self.issued.version();
        match version == known {
            true => self.issued.check_expiry(token)?,
            false => self.issued.check(token)?,
        }
        Ok(version)
    }

    fn find_issued(&self, secret: &[u8], cache: &TokenCache) -> Result<Principal> {
        let version = self.issued.version();
        let token = self.issued.find(secret)?;
        let token = token.ok_or_else(|| {
            refusal("the token is not one of this server's tokens, or has been revoked")
        })?;
        self.check_namespace(&token)?;
        cache.0.get_or_init(|| Cached {
            secret: secret.into(),
            token: Arc::clone(&token),
            version: version.into(),
        });
        Ok(Principal::Issued {
            token,
            version,
            key: self.scope_key,
        })
    }

    /// Checks that this node has the namespace for which a token was issued.
    ///
    /// A scope is compared by name, and the node's catalog can lag behind its tokens. The catalog
    /// could still have a dropped namespace of the same name, with the keys of an earlier tenant.
    fn check_namespace(&self, token: &Token) -> Result<()> {
        let Some(scope) = &token.scope else {
            return Ok(());
        };
        let tokens = self.node.tokens();
        match self
            .node
            .in_namespace(&scope.namespace, |one| tokens.is_issued_for(token, one))
        {
            Ok(true) => Ok(()),
            _ => {
                let detail =
                    "this node does not have the namespace of the token yet; retry shortly";
                Err(ServiceError::new(Code::Unavailable, detail))
            }
        }
    }
}

#[cold]
fn refusal(cause: &'static str) -> ServiceError {
    ServiceError::new(Code::Unauthorized, cause)
}

fn removed() -> ServiceError {
    refusal("the token has been removed from the server's token file")
}
