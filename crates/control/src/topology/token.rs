//! Issued tokens: the records from which every node authenticates clients.
//!
//! A record holds the hash of its secret, never the secret. [`Tokens`] has the rules for adding and
//! removing records. The topology and a standalone node both use it, so they behave alike.
//!
//! A token can be for a client certificate. It is then found by the certificate's name and, if it is
//! bound to one, by an issuer in its chain. Its secret was discarded, and the hash only tells it from an
//! earlier token for the same name.
//!
//! # Invariants
//! - `tokens-1`: a revoked token never returns. Each secret is proposed under one command id, and a
//!   command is applied once.
//! - `tokens-2`: a scoped token belongs to one namespace id, and dropping the namespace revokes it.
//!   It never gives access to a later namespace with the same name, unless a restore transfers it.
//! - `tokens-4`: a token with an issuer is found only for a certificate that has this issuer.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;
use core::str::FromStr;

use ringwood_types::NamespaceId;

use super::model::is_name;

/// The maximum number of issued tokens.
pub const TOKENS_MAX: usize = 4096;
/// The maximum length of a token's key prefix and certificate name together, in bytes.
pub const TOKEN_PREFIX_LEN_MAX: usize = 256;

/// The set of operations that a token allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Role {
    /// Reads data.
    Reader,
    /// Reads and writes data.
    Writer,
    /// Reads and writes data, and administers the cluster or the namespace of its scope.
    Admin,
    /// Reads metrics and status, and no data.
    Monitor,
}

impl Role {
    /// Returns the name that clients see.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Reader => "reader",
            Self::Writer => "writer",
            Self::Admin => "admin",
            Self::Monitor => "monitor",
        }
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// The SHA-256 hash of a token's secret.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TokenHash(pub [u8; 32]);

/// Hides the hash.
impl fmt::Debug for TokenHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TokenHash(…)")
    }
}

/// Identifies a CA by the SHA-256 hash of its `SubjectPublicKeyInfo`. Unrelated CAs can have the same
/// name, and a CA keeps its key when its certificate is renewed.
///
/// Its text is `sha256:` and 64 hexadecimal digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct IssuerHash(pub [u8; 32]);

impl fmt::Display for IssuerHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("sha256:")?;
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl FromStr for IssuerHash {
    type Err = TokenRefusal;

    fn from_str(text: &str) -> Result<Self, TokenRefusal> {
        let digits = (text.strip_prefix("sha256:"))
            .filter(|rest| rest.len() == 64 && rest.bytes().all(|byte| byte.is_ascii_hexdigit()))
            .ok_or(TokenRefusal::InvalidIssuer)?;
        let byte = |at: usize| u8::from_str_radix(&digits[2 * at..][..2], 16).unwrap_or_default();
        Ok(Self(core::array::from_fn(byte)))
    }
}

/// The keys to which a token is limited.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TokenScope {
    /// The name of the namespace.
    pub namespace: String,
    /// The id of the namespace.
    pub namespace_id: NamespaceId,
    /// The prefix of the keys. If it is empty, the scope is the whole namespace.
    pub prefix: String,
}

/// The record of an issued token. Only a restore changes it, in the id of its namespace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Token {
    /// The unique name, with the syntax of a namespace name.
    pub name: String,
    /// The hash of the secret.
    pub hash: TokenHash,
    /// The name of the client certificates that have the token's rights without sending a secret.
    pub certificate: Option<String>,
    /// The CA that must be in the chain of those certificates. Without it, any trusted CA will do.
    pub issuer: Option<IssuerHash>,
    /// The operations that the token allows.
    pub role: Role,
    /// The keys to which the token is limited, if it is limited.
    pub scope: Option<TokenScope>,
    /// The time of creation, in milliseconds since the Unix epoch.
    pub created_at: u64,
    /// The time from which the token is refused, in milliseconds since the Unix epoch.
    pub expires_at: Option<u64>,
}

impl Token {
    /// Returns whether the token has expired at `now`, in milliseconds since the Unix epoch.
    #[must_use]
    pub fn is_expired(&self, now: u64) -> bool {
        self.expires_at.is_some_and(|at| at <= now)
    }

    /// Returns the issuer and the name of the token's certificates. No two tokens have the same.
    fn mapping(&self) -> Option<Mapping> {
        Some((self.issuer, self.certificate.clone()?))
    }

    /// Checks the names, and that the scope suits the role.
    ///
    /// # Errors
    /// The first problem.
    pub fn check(&self) -> Result<(), TokenRefusal> {
        let prefix_len = self.scope.as_ref().map(|scope| scope.prefix.len());
        let is_invalid_certificate = self.certificate.as_deref().is_some_and(|name| {
            name.is_empty()
                || name.len() + prefix_len.unwrap_or(0) > TOKEN_PREFIX_LEN_MAX
                || name.contains(char::is_control)
        });
        match (self.role, prefix_len) {
            _ if !is_name(&self.name) => Err(TokenRefusal::InvalidName),
            (Role::Monitor, Some(_)) => Err(TokenRefusal::ScopedMonitor),
            (Role::Admin, Some(1..)) => Err(TokenRefusal::AdminWithPrefix),
            (_, Some(len)) if len > TOKEN_PREFIX_LEN_MAX => Err(TokenRefusal::PrefixTooLong),
            _ if is_invalid_certificate => Err(TokenRefusal::InvalidCertificate),
            _ if self.issuer.is_some() && self.certificate.is_none() => {
                Err(TokenRefusal::InvalidIssuer)
            }
            _ => Ok(()),
        }
    }
}

/// The reason why a token was not created or revoked. Nothing was changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenRefusal {
    /// The name does not have the syntax of a namespace name.
    #[error(
        "a token name must have 1 to 63 characters from a-z, 0-9, '.', '_' and '-', and start with a letter or a digit"
    )]
    InvalidName,
    /// A monitor token has a scope.
    #[error("a monitor token reads the status of the whole cluster, so it cannot have a namespace")]
    ScopedMonitor,
    /// An admin token has a key prefix.
    #[error(
        "an admin token manages whole namespaces, so it cannot have a prefix; use the role writer"
    )]
    AdminWithPrefix,
    /// The prefix exceeds [`TOKEN_PREFIX_LEN_MAX`].
    #[error("the prefix of a token may have at most {TOKEN_PREFIX_LEN_MAX} bytes")]
    PrefixTooLong,
    /// A token with this name or this secret exists.
    #[error(
        "a token with this name exists, and its secret cannot be shown again; choose another name, or revoke that token first"
    )]
    Exists,
    /// No token has this name.
    #[error("no token has this name")]
    Unknown,
    /// [`TOKENS_MAX`] tokens exist, and none has expired.
    #[error("the limit of {TOKENS_MAX} tokens is reached; revoke the tokens that are not in use")]
    TooMany,
    /// The name of the certificate is empty, too long, or has a control character.
    #[error(
        "the name of a certificate must be one line of 1 to {TOKEN_PREFIX_LEN_MAX} bytes, less the length of the token's prefix; `ringwood cert show FILE` prints it"
    )]
    InvalidCertificate,
    /// Another token has the name and the issuer of the certificate.
    #[error(
        "another token is for this certificate; revoke that token first, or give each token its own issuer if the certificates come from different CAs"
    )]
    CertificateMapped,
    /// The issuer is malformed, or the token is not for a certificate.
    #[error(
        "only a token for a certificate can have an issuer, which is sha256: and 64 hexadecimal digits; `ringwood cert show FILE` prints this fingerprint of a CA"
    )]
    InvalidIssuer,
}

type Mapping = (Option<IssuerHash>, String);

/// All issued tokens that have not been revoked, including expired ones.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tokens {
    by_name: BTreeMap<String, Arc<Token>>,
    by_hash: BTreeMap<TokenHash, Arc<Token>>,
    by_certificate: BTreeMap<Mapping, TokenHash>,
}

impl Tokens {
    /// Builds the set from stored records. Returns `None` if a record is invalid or repeated, or if
    /// there are too many.
    #[must_use]
    pub fn from_records(records: Vec<Token>) -> Option<Self> {
        let (count, mut tokens) = (records.len(), Self::default());
        for token in records {
            tokens.insert(token).ok()?;
        }
        (tokens.len() == count).then_some(tokens)
    }

    /// Returns the token whose secret has this hash.
    #[must_use]
    pub fn find(&self, hash: &TokenHash) -> Option<&Arc<Token>> {
        self.by_hash.get(hash)
    }

    /// Returns the token for a client certificate that has these `names` and `issuers`. An earlier issuer
    /// takes precedence, and then an earlier name. Tokens without an issuer come last.
    #[must_use]
    pub fn for_certificate(&self, names: &[&str], issuers: &[IssuerHash]) -> Option<&Arc<Token>> {
        // INVARIANT tokens-4
        let issuers = issuers.iter().copied().map(Some).chain([None]);
        issuers
            .flat_map(|issuer| names.iter().map(move |&name| (issuer, String::from(name))))
            .find_map(|mapping| self.find(self.by_certificate.get(&mapping)?))
    }

    /// Returns the token with this name.
    #[must_use]
    pub fn named(&self, name: &str) -> Option<&Arc<Token>> {
        self.by_name.get(name)
    }

    /// Returns the tokens in name order.
    pub fn iter(&self) -> impl Iterator<Item = &Token> {
        self.by_name.values().map(Arc::as_ref)
    }

    /// Returns the number of tokens.
    #[must_use]
    pub fn len(&self) -> usize {
        self.by_name.len()
    }

    /// Returns whether there is no token.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.by_name.is_empty()
    }

    /// Adds a token. If an expired token has its name, it replaces that token. Otherwise, if the set
    /// is full, it replaces the token that expired first.
    ///
    /// Expiry is judged at the new token's creation time, so every node reaches the same result.
    ///
    /// # Errors
    /// Any [`TokenRefusal`] except [`TokenRefusal::Unknown`].
    pub fn insert(&mut self, token: Token) -> Result<(), TokenRefusal> {
        token.check()?;
        let is_expired = |other: &&Token| other.is_expired(token.created_at);
        let replaced = match self.named(&token.name).map(Arc::as_ref) {
            _ if self.find(&token.hash).is_some() => return Err(TokenRefusal::Exists),
            Some(other) if is_expired(&other) => Some(other),
            Some(_) => return Err(TokenRefusal::Exists),
            None if self.len() < TOKENS_MAX => None,
            None => {
                let expired = self.iter().filter(is_expired);
                let first = expired.min_by_key(|other| other.expires_at);
                Some(first.ok_or(TokenRefusal::TooMany)?)
            }
        };
        if let Some(mapping) = token.mapping()
            && let Some(holder) = self.by_certificate.get(&mapping)
            && replaced.is_none_or(|other| other.hash != *holder)
        {
            return Err(TokenRefusal::CertificateMapped);
        }
        if let Some(name) = replaced.map(|other| other.name.clone()) {
            self.remove(&name)?;
        }
        if let Some(mapping) = token.mapping() {
            self.by_certificate.insert(mapping, token.hash);
        }
        let token = Arc::new(token);
        self.by_hash.insert(token.hash, Arc::clone(&token));
        self.by_name.insert(token.name.clone(), token);
        Ok(())
    }

    /// Removes a token.
    ///
    /// # Errors
    /// [`TokenRefusal::Unknown`].
    pub fn remove(&mut self, name: &str) -> Result<(), TokenRefusal> {
        let removed = self.by_name.remove(name).ok_or(TokenRefusal::Unknown)?;
        self.by_hash.remove(&removed.hash);
        if let Some(mapping) = removed.mapping() {
            self.by_certificate.remove(&mapping);
        }
        Ok(())
    }

    /// Moves the tokens of the namespace `from` to the namespace `to`, which takes over its name.
    pub(super) fn transfer(&mut self, from: NamespaceId, to: NamespaceId) {
        for token in self.by_name.values_mut() {
            if token
                .scope
                .as_ref()
                .is_some_and(|scope| scope.namespace_id == from)
                && let Some(scope) = &mut Arc::make_mut(token).scope
            {
                scope.namespace_id = to;
                self.by_hash.insert(token.hash, Arc::clone(token));
            }
        }
    }

    /// INVARIANT tokens-2: removes the tokens whose namespace does not exist.
    pub fn retain_namespaces(&mut self, exists: impl Fn(NamespaceId) -> bool) {
        let stays = |token: &Token| (token.scope.as_ref()).is_none_or(|at| exists(at.namespace_id));
        self.by_name.retain(|_, token| stays(token));
        self.by_hash.retain(|_, token| stays(token));
        self.by_certificate
            .retain(|_, hash| self.by_hash.contains_key(hash));
    }
}
