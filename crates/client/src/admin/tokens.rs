//! Descriptions of issued tokens and of a client's identity.

use std::fmt;
use std::time::{Duration, SystemTime};

use serde::{Deserialize, Deserializer};
use serde_json::{Map, Value};

use crate::time::whole_seconds;

/// The set of operations that a token allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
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
    /// Returns the name that the server uses, as in [`TokenInfo::role`].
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

/// The rights and the lifetime of a new token.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use]
pub struct TokenSpec(pub(crate) Map<String, Value>);

impl TokenSpec {
    /// Describes a token that applies to all namespaces and does not expire.
    pub fn new(role: Role) -> Self {
        Self(Map::new()).with("role", role.as_str())
    }

    /// Limits the token to one namespace, which must exist. Dropping it revokes the token.
    pub fn namespace(self, name: &str) -> Self {
        self.with("namespace", name)
    }

    /// Limits a reader or a writer to the keys of its namespace that have this prefix.
    pub fn prefix(self, prefix: &str) -> Self {
        self.with("prefix", prefix)
    }

    /// Gives the rights to the client certificates with this name, which is usually their common name.
    /// The token then has no secret.
    pub fn certificate(self, name: &str) -> Self {
        self.with("certificate", name)
    }

    /// Limits [`certificate`](Self::certificate) to one CA, by the fingerprint that `ringwood cert show`
    /// prints. The default is the CA that the server trusts, which must then be the only one.
    pub fn issuer(self, fingerprint: &str) -> Self {
        self.with("issuer", fingerprint)
    }

    /// Sets the lifetime, which is rounded up to whole seconds.
    pub fn expires_in(self, lifetime: Duration) -> Self {
        self.with("expires_in", whole_seconds(lifetime))
    }

    fn with(mut self, field: &str, value: impl Into<Value>) -> Self {
        self.0.insert(field.to_owned(), value.into());
        self
    }
}

/// An issued token, without its secret.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct TokenInfo {
    /// The name.
    pub name: String,
    /// `reader`, `writer`, `admin` or `monitor`.
    pub role: String,
    /// The namespace to which the token is limited.
    pub namespace: Option<String>,
    /// The key prefix to which the token is limited.
    pub prefix: Option<String>,
    /// The time of creation.
    #[serde(deserialize_with = "time")]
    pub created_at: SystemTime,
    /// The time from which the token is refused.
    #[serde(default, deserialize_with = "optional_time")]
    pub expires_at: Option<SystemTime>,
    /// Whether that time had passed on the server.
    pub expired: bool,
    /// The name of the client certificates that the token is for.
    pub certificate: Option<String>,
    /// The fingerprint of the CA to which those certificates are limited.
    pub issuer: Option<String>,
}

/// A token that was just created. Its `Debug` output omits the secret.
#[derive(Clone, Deserialize)]
#[non_exhaustive]
pub struct NewToken {
    /// The secret, for [`ClientBuilder::token`](crate::ClientBuilder::token). The server cannot
    /// show it again. It is empty if the token is for a certificate.
    #[serde(rename = "token")]
    pub secret: String,
    /// The properties of the token.
    #[serde(flatten)]
    pub info: TokenInfo,
    /// Whether the responding node checks tokens. A node without a token file accepts every client.
    pub enforced: bool,
    /// The members that have not confirmed the token. They accept it once they have caught up.
    pub unconfirmed_nodes: Vec<String>,
}

impl fmt::Debug for NewToken {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("NewToken")
            .field("info", &self.info)
            .field("enforced", &self.enforced)
            .field("unconfirmed_nodes", &self.unconfirmed_nodes)
            .finish_non_exhaustive()
    }
}

/// The result of a revocation.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct Revocation {
    /// Always empty. A revocation that a member has not confirmed fails with `REVOCATION_UNCONFIRMED`.
    pub unconfirmed_nodes: Vec<String>,
}

/// The identity and the rights of a client.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct Identity {
    /// `issued`, `file` for a token from the node's token file, or `anonymous` if the node checks
    /// no tokens.
    pub kind: String,
    /// The name under which the audit log lists the client.
    pub name: String,
    /// `reader`, `writer`, `admin` or `monitor`.
    pub role: String,
    /// The namespace to which the client is limited.
    pub namespace: Option<String>,
    /// The key prefix to which the client is limited.
    pub prefix: Option<String>,
    /// The time from which the client's token is refused.
    #[serde(default, deserialize_with = "optional_time")]
    pub expires_at: Option<SystemTime>,
    /// The name of the client certificate, if that has identified the client.
    pub certificate: Option<String>,
}

fn time<'de, D: Deserializer<'de>>(field: D) -> Result<SystemTime, D::Error> {
    optional_time(field)?.ok_or_else(|| serde::de::Error::custom("a time is null"))
}

/// Reads milliseconds since the Unix epoch.
fn optional_time<'de, D: Deserializer<'de>>(field: D) -> Result<Option<SystemTime>, D::Error> {
    let convert = |ms| {
        let time = SystemTime::UNIX_EPOCH.checked_add(Duration::from_millis(ms));
        time.ok_or_else(|| serde::de::Error::custom("a time is out of range"))
    };
    Option::deserialize(field)?.map(convert).transpose()
}
