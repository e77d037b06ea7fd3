//! Bodies of `/v1/tokens` and `/v1/whoami`.

use std::fmt;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The prefix of the secret of every issued token. No token name contains it.
pub const SECRET_PREFIX: &str = "rwt_";

/// The set of operations that a token allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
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

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Reader => "reader",
            Self::Writer => "writer",
            Self::Admin => "admin",
            Self::Monitor => "monitor",
        })
    }
}

/// A token to create.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TokenBody {
    /// 1 to 63 characters from `a-z`, `0-9`, `.`, `_` and `-`, starting with a letter or digit.
    pub name: String,
    /// The operations that the token allows.
    pub role: Role,
    /// Limits the token to this namespace, which must exist. Dropping it revokes the token.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// Limits a reader or a writer to the keys with this prefix, of 1 to 256 bytes. Requires
    /// `namespace`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prefix: Option<String>,
    /// The lifetime in seconds. Without it, the token does not expire.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires_in: Option<u64>,
    /// Gives the rights to the client certificates with this name, instead of creating a secret. The name
    /// of a certificate is its common name, or else its first URI, or else its first DNS name. Its SPIFFE id
    /// is a name too.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub certificate: Option<String>,
    /// Limits `certificate` to one CA: `sha256:` and the hexadecimal SHA-256 hash of the CA's public key.
    /// The default is the CA that the node trusts for clients, which must then be the only one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub issuer: Option<String>,
}

/// An issued token, without its secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TokenRow {
    /// The name.
    pub name: String,
    /// The operations that the token allows.
    pub role: Role,
    /// The namespace to which the token is limited, or `null`.
    pub namespace: Option<String>,
    /// The key prefix to which the token is limited, or `null`.
    pub prefix: Option<String>,
    /// The time of creation.
    pub created_at: u64,
    /// The time from which the token is refused, or `null` if it does not expire.
    pub expires_at: Option<u64>,
    /// Whether that time has passed.
    pub expired: bool,
    /// The name of the client certificates that the token is for. Absent if it has a secret.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub certificate: Option<String>,
    /// The fingerprint of the CA to which those certificates are limited. A token of a release before 0.20.0
    /// may have none, and is then limited to the CAs that the nodes trusted at the upgrade.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub issuer: Option<String>,
}

/// A token that was just created.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
pub struct NewTokenReply {
    /// The secret that clients send. The server stores only its hash and cannot show it again.
    /// It is empty if the token is for a certificate.
    pub token: String,
    /// The properties of the token.
    #[serde(flatten)]
    pub details: TokenRow,
    /// Whether the responding node checks tokens. A node without `--token-file` accepts every client.
    pub enforced: bool,
    /// The members that have not confirmed the token. They accept it once they have caught up.
    pub unconfirmed_nodes: Vec<String>,
}

/// Hides the secret.
impl fmt::Debug for NewTokenReply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NewTokenReply")
            .field("details", &self.details)
            .field("enforced", &self.enforced)
            .field("unconfirmed_nodes", &self.unconfirmed_nodes)
            .finish_non_exhaustive()
    }
}

/// All issued tokens.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct TokenList {
    /// The tokens, ordered by name. Expired tokens are included, and those of `--token-file` are not.
    pub tokens: Vec<TokenRow>,
    /// Whether the responding node checks tokens. A node without `--token-file` accepts every client.
    pub enforced: bool,
}

/// A token that was revoked.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct RevokeTokenReply {
    /// The name.
    pub name: String,
    /// Always `revoked`.
    pub status: String,
    /// Always empty. A revocation that a member has not confirmed fails with `REVOCATION_UNCONFIRMED`.
    pub unconfirmed_nodes: Vec<String>,
}

/// The way in which a client was identified.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum IdentityKind {
    /// The node checks no tokens, and every client is an administrator.
    Anonymous,
    /// A token from the node's `--token-file`, which makes the client an administrator.
    File,
    /// An issued token.
    Issued,
}

/// The identity and the rights of the client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct WhoAmIReply {
    /// The way in which the client was identified.
    pub kind: IdentityKind,
    /// The name under which the audit log lists the client. For an issued token, it is its name.
    pub name: String,
    /// The operations that the client may use.
    pub role: Role,
    /// The namespace to which the client is limited, or `null`.
    pub namespace: Option<String>,
    /// The key prefix to which the client is limited, or `null`.
    pub prefix: Option<String>,
    /// The time from which the token is refused, or `null` if it does not expire.
    pub expires_at: Option<u64>,
    /// The name of the client certificate, if that has identified the client.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub certificate: Option<String>,
}
