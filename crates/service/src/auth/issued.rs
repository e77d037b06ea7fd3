//! Issued tokens: generates their secrets, finds the record of a secret, and reports revocations.
//!
//! A secret is `rwt_` followed by 192 random bits in hexadecimal. The prefix lets people and secret
//! scanners recognise it. A lookup compares hashes, so its duration reveals nothing about a secret.

use std::fmt::Write;
use std::sync::Arc;
use std::time::Duration;

use ring::rand::{SecureRandom, SystemRandom};
use ringwood_api::error::Code;
use ringwood_api::json::SECRET_PREFIX;
use ringwood_control::topology::{Token, TokenHash, Tokens};
use ringwood_node::{Node, NodeError, hash_token};
use tokio::sync::watch;
use tokio::time::timeout;

use super::expiring::TokenUses;
use crate::error::{Result, ServiceError};
use crate::telemetry::Page;
use crate::tls::ClientIdentity;

/// The number of random bytes in a secret. The whole secret fits in one block of SHA-256.
const RANDOM_LEN: usize = 24;
const SECRET_LEN: usize = SECRET_PREFIX.len() + 2 * RANDOM_LEN;
/// The longest wait before an expiry is checked again. The wall clock can jump, but timers do not.
const EXPIRY_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The secret of a new token. It has no `Debug` implementation, so it cannot be logged by accident.
pub struct Secret(String);

impl Secret {
    /// Draws a secret from the operating system's random number generator.
    ///
    /// # Errors
    /// `INTERNAL` if the operating system provides no random numbers.
    pub fn generate() -> Result<Self> {
        let mut random = [0; RANDOM_LEN];
        SystemRandom::new().fill(&mut random).map_err(|_| {
            let detail = "the operating system provided no random numbers for the token";
            ServiceError::new(Code::Internal, detail)
        })?;
        let mut text = String::from(SECRET_PREFIX);
        for byte in random {
            write!(text, "{byte:02x}").expect("a string accepts every write");
        }
        Ok(Self(text))
    }

    /// Returns the hash that is stored in place of the secret.
    pub fn hash(&self) -> TokenHash {
        hash_token(self.0.as_bytes())
    }

    /// Returns the text that the client is shown once.
    pub fn reveal(self) -> String {
        self.0
    }
}

/// The issued tokens that a node accepts. No method takes a lock on the set.
#[derive(Clone, Debug)]
pub struct IssuedTokens {
    node: Node,
    changes: watch::Receiver<()>,
    uses: Arc<TokenUses>,
}

impl IssuedTokens {
    /// Follows the tokens of `node`.
    #[must_use]
    pub fn new(node: Node) -> Self {
        let (changed, changes) = watch::channel(());
        node.tokens().on_change(move || changed.send(()).is_ok());
        let uses = Arc::new(TokenUses::new());
        Self {
            node,
            changes,
            uses,
        }
    }

    /// Renders the expiry times of the tokens in use.
    pub(super) fn render_metrics(&self, page: &mut Page) {
        let render = |all: &Tokens| self.uses.render(all, self.node.token_time(), page);
        // A node that cannot check tokens has none in use.
        let _ = self.node.tokens().with(render);
    }

    /// Returns the record of a secret, or `None` if the secret was never issued or has been revoked.
    ///
    /// # Errors
    /// `UNAUTHORIZED` if the token has expired. `UNAVAILABLE` if the secret has the form of an
    /// issued token, and this node cannot know which tokens have been revoked.
    #[inline]
    pub fn find(&self, secret: &[u8]) -> Result<Option<Arc<Token>>> {
        if secret.len() != SECRET_LEN || !secret.starts_with(SECRET_PREFIX.as_bytes()) {
            return Ok(None);
        }
        let hash = hash_token(secret);
        let found = self.node.tokens().with(|all| all.find(&hash).cloned());
        let found = found.map_err(unavailable)?;
        found
            .as_deref()
            .map(|token| self.check_expiry(token))
            .transpose()?;
        Ok(found)
    }

    /// Returns the token for a client certificate.
    pub(super) fn for_certificate(&self, client: &ClientIdentity) -> Result<Arc<Token>> {
        let names = client.names();
        let found =
            (self.node.tokens()).with(|all| all.for_certificate(&names, &client.issuers).cloned());
        let mut found = found.map_err(unavailable)?;
        // INVARIANT tokens-6
        if found.as_ref().is_some_and(|token| token.issuer.is_none()) {
            let is_admitted = client.has_original_ca().ok_or_else(|| {
                let detail = "this node has not read the CAs of the token yet; retry shortly";
                ServiceError::new(Code::Unavailable, detail)
            })?;
            found = found.filter(|_| is_admitted);
        }
        let token = found.ok_or_else(|| {
            let names = Vec::from_iter(names.iter().map(|name| format!("{name:?}"))).join(" or ");
            let detail = format!(
                "the client certificate {names} has no role for its CA, or its role has been revoked; an \
                 administrator gives it one with `ringwood token create --certificate NAME --issuer {}`",
                client.issuers[0]
            );
            ServiceError::new(Code::Unauthorized, detail)
        })?;
        self.check_expiry(&token)?;
        Ok(token)
    }

    /// Returns a number that grows with every change of the set. Read it before a lookup. For as
    /// long as it stays the same, a token that was found needs only [`Self::check_expiry`].
    #[inline]
    #[must_use]
    pub fn version(&self) -> u64 {
        self.node.tokens().version()
    }

    /// Checks that a token that was found earlier is still valid.
    ///
    /// # Errors
    /// `UNAUTHORIZED` if it has been revoked or has expired. `UNAVAILABLE` if this node cannot know.
    #[inline]
    pub fn check(&self, token: &Token) -> Result<()> {
        let exists = (self.node.tokens()).with(|all| all.find(&token.hash).is_some());
        match exists.map_err(unavailable)? {
            true => self.check_expiry(token),
            false => Err(ServiceError::new(
                Code::Unauthorized,
                "the token has been revoked",
            )),
        }
    }

    /// Checks the expiry time of a token, and records its use. Reads the clock only if the token has one.
    ///
    /// # Errors
    /// `UNAUTHORIZED` if the token has expired.
    #[inline]
    pub fn check_expiry(&self, token: &Token) -> Result<()> {
        if token.expires_at.is_none() {
            return Ok(());
        }
        let now = self.node.token_time();
        self.uses.record(token, now);
        match token.is_expired(now) {
            true => Err(ServiceError::new(
                Code::Unauthorized,
                "the token has expired; ask an administrator for a new one",
            )),
            false => Ok(()),
        }
    }

    /// Waits until [`Self::check`] fails for a token, and returns its error.
    pub async fn lapsed(&self, token: &Token) -> ServiceError {
        let mut changes = self.changes.clone();
        loop {
            changes.mark_unchanged();
            if let Err(error) = self.check(token) {
                return error;
            }
            // The node owns the sender and this value owns the node, so the channel stays open.
            let changed = changes.changed();
            match token.expires_at {
                None => drop(changed.await),
                Some(at) => {
                    let left = Duration::from_millis(at.saturating_sub(self.node.token_time()));
                    drop(timeout(left.min(EXPIRY_POLL_INTERVAL), changed).await);
                }
            }
        }
    }
}

fn unavailable(_: NodeError) -> ServiceError {
    let detail = "this node cannot check issued tokens, because it has not heard from its cluster \
                  since it started, or its disk is full or has failed; retry shortly or use another node";
    ServiceError::new(Code::Unavailable, detail)
}
