//! Creates, lists and revokes issued tokens, and describes the identity of a client.
//!
//! Each change is a command. In a cluster, the metadata Raft group commits it. A creation then
//! waits briefly for the other members, and reports those that have not
//! confirmed it. A revocation fails unless all of them confirm it (see `revocation`).
//!
//! The node generates the secret and returns it once. A repeated request therefore never returns the
//! secret of an earlier attempt: it fails with `TOKEN_EXISTS` if that attempt succeeded.

mod revocation;

use ringwood_api::error::{Code, Outcome};
use ringwood_api::json::{
    self, IdentityKind, NewTokenReply, RevokeTokenReply, SECRET_PREFIX, TokenBody, TokenList,
    TokenRow, WhoAmIReply,
};
use ringwood_control::topology::{
    Command, IssuerHash, NodeState, Role, TOKENS_MAX, Token, TokenRefusal, TokenScope, is_name,
};
use ringwood_node::{NodeError, TTL_SECONDS_MAX};
use ringwood_service::admin::{ClusterSnapshot, change_metadata, wait_for_peers};
use ringwood_service::auth::{ANONYMOUS, Principal, Secret};
use ringwood_service::internals::Backend;
use ringwood_service::{RequestContext, Result, ServiceError};

use crate::protections::check_anonymous_token;

/// The operations on issued tokens.
#[derive(Clone, Copy)]
pub struct Tokens<'a> {
    backend: &'a Backend,
    /// Whether this node checks the tokens of its clients.
    enforced: bool,
}

impl<'a> Tokens<'a> {
    pub(crate) fn new(backend: &'a Backend, enforced: bool) -> Self {
        Self { backend, enforced }
    }

    /// Creates a token, and returns it with its secret. The secret of a token for a certificate is discarded.
    ///
    /// # Errors
    /// `TOKEN_INVALID`, `TOKEN_EXISTS`, `TOKEN_LIMIT_REACHED`, `NAMESPACE_NOT_FOUND`,
    /// `UPGRADE_REQUIRED` or `CLUSTER_UNDECIDED`. `FORBIDDEN` if only other members check tokens.
    pub async fn create(
        self,
        context: &RequestContext<'_>,
        body: &TokenBody,
    ) -> Result<NewTokenReply> {
        if !self.enforced {
            check_anonymous_token(self.backend).await?;
        }
        let secret = Secret::generate()?;
        let token = self.define(body, &secret)?;
        self.check_room(&token.name)?;
        let details = describe(&token, token.created_at);
        let changed = self.store(context, token).await;
        let (unconfirmed_nodes, secret) = match body.certificate {
            Some(_) => (changed?, String::new()),
            None => (changed.map_err(explain_unknown_outcome)?, secret.reveal()),
        };
        tracing::info!(name = details.name, role = %details.role, "token created");
        Ok(NewTokenReply {
            token: secret,
            details,
            enforced: self.enforced,
            unconfirmed_nodes,
        })
    }

    /// Returns the tokens that this node knows, without their secrets or hashes.
    ///
    /// # Errors
    /// `UNAVAILABLE` if this node has no current cluster metadata.
    pub fn list(self) -> Result<TokenList> {
        let (node, enforced) = (&self.backend.node, self.enforced);
        let now = node.token_time();
        let tokens = node
            .tokens()
            .with(|all| all.iter().map(|one| describe(one, now)).collect())?;
        Ok(TokenList { tokens, enforced })
    }

    /// Revokes a token. After a success, no member accepts it.
    ///
    /// # Errors
    /// `TOKEN_NOT_FOUND`, `REVOCATION_UNCONFIRMED` or `CLUSTER_UNDECIDED`.
    pub async fn revoke(
        self,
        context: &RequestContext<'_>,
        name: &str,
    ) -> Result<RevokeTokenReply> {
        // Neither text of any length nor a secret that was sent by mistake may reach the Raft log.
        if !is_name(name) || name.contains(SECRET_PREFIX) {
            return Err(NodeError::from(TokenRefusal::Unknown).into());
        }
        let context = restarted(context);
        if self.backend.member().is_some() {
            revocation::revoke(self.backend, &context, name).await?;
        } else {
            let command = Command::RevokeToken { name: name.into() };
            change_metadata(self.backend, &context, |_| Ok(command)).await?;
        }
        tracing::info!(name, "token revoked");
        Ok(RevokeTokenReply {
            name: name.to_owned(),
            status: "revoked".to_owned(),
            unconfirmed_nodes: Vec::new(),
        })
    }

    /// Describes the identity and the rights of a client.
    ///
    /// # Errors
    /// `UNAUTHORIZED` if the client is not identified.
    pub fn identify(self, principal: &Principal) -> Result<WhoAmIReply> {
        let administrator = |kind| WhoAmIReply {
            kind,
            name: principal.name().unwrap_or_default().into(),
            role: json::Role::Admin,
            namespace: None,
            prefix: None,
            expires_at: None,
            certificate: None,
        };
        Ok(match principal {
            Principal::Unidentified => {
                let detail = "the request has no valid token";
                return Err(ServiceError::new(Code::Unauthorized, detail));
            }
            Principal::Anonymous => administrator(IdentityKind::Anonymous),
            Principal::File { .. } => administrator(IdentityKind::File),
            Principal::Issued { token, .. } => {
                let row = describe(token, 0);
                WhoAmIReply {
                    kind: IdentityKind::Issued,
                    name: row.name,
                    role: row.role,
                    namespace: row.namespace,
                    prefix: row.prefix,
                    expires_at: row.expires_at,
                    certificate: row.certificate,
                }
            }
        })
    }

    /// Validates a request, and builds the record of its token.
    fn define(self, body: &TokenBody, secret: &Secret) -> Result<Token> {
        let mut names = body.certificate.iter().chain([&body.name]);
        if body.name == ANONYMOUS || names.any(|name| name.contains(SECRET_PREFIX)) {
            return Err(invalid(format!(
                "the name {ANONYMOUS:?} and names that contain {SECRET_PREFIX:?} are reserved; choose another name"
            )));
        }
        let lifetimes = 1..=TTL_SECONDS_MAX.unsigned_abs();
        if body
            .expires_in
            .is_some_and(|seconds| !lifetimes.contains(&seconds))
        {
            return Err(invalid(format!(
                "the lifetime of a token must be from 1 to {TTL_SECONDS_MAX} seconds; omit it for a token that does not expire"
            )));
        }
        // A new token can replace one that has expired by its creation time, so a fast clock must not
        // set that time.
        let now = self.backend.node.token_time();
        let created_at = self.backend.node.expiry_time().min(now);
        let issuer = body.issuer.as_deref().map(str::parse::<IssuerHash>);
        let mut token = Token {
            name: body.name.clone(),
            hash: secret.hash(),
            certificate: body.certificate.clone(),
            issuer: issuer.transpose().map_err(NodeError::from)?,
            role: match body.role {
                json::Role::Reader => Role::Reader,
                json::Role::Writer => Role::Writer,
                json::Role::Admin => Role::Admin,
                json::Role::Monitor => Role::Monitor,
            },
            scope: self.scope(body)?,
            created_at,
            expires_at: (body.expires_in).map(|seconds| now.saturating_add(seconds * 1000)),
        };
        token.check().map_err(NodeError::from)?;
        if let (Some(name), None) = (&token.certificate, token.issuer) {
            token.issuer = Some(self.default_issuer(name)?);
        }
        Ok(token)
    }

    /// Returns the only CA that can vouch for a certificate with `name` on this node.
    fn default_issuer(self, name: &str) -> Result<IssuerHash> {
        let tls = self.backend.client_tls.get();
        let cause = match tls.map(|tls| tls.authorities(name)).unwrap_or_default()[..] {
            [only] => return Ok(only),
            [] => "this node's --tls-client-ca has no CA that",
            _ => "this node's --tls-client-ca has several CAs that",
        };
        Err(invalid(format!(
            "{cause} could issue the certificate, so the token needs an issuer; pass the CA with \
             --issuer, or its fingerprint from `ringwood cert show`"
        )))
    }

    fn scope(self, body: &TokenBody) -> Result<Option<TokenScope>> {
        match (&body.namespace, body.prefix.as_deref()) {
            // An empty prefix is usually an unset variable, and would give access to every key.
            (_, Some("")) => Err(invalid(
                "the prefix is empty; omit it to give access to the whole namespace".to_owned(),
            )),
            (None, Some(_)) => Err(invalid(
                "a token with a prefix also needs a namespace".to_owned(),
            )),
            (None, None) => Ok(None),
            (Some(name), prefix) => Ok(Some(TokenScope {
                namespace: name.clone(),
                namespace_id: self.backend.node.in_namespace(name, |one| one.id())?,
                prefix: prefix.unwrap_or_default().to_owned(),
            })),
        }
    }

    /// Applies the lower limit of a node with small log segments. A name that exists needs no room.
    fn check_room(self, name: &str) -> Result<()> {
        let registry = self.backend.node.tokens();
        let limit = registry.capacity();
        if limit >= TOKENS_MAX
            || registry.with(|all| all.len() < limit || all.named(name).is_some())?
        {
            return Ok(());
        }
        let detail = format!(
            "a log segment has room for only {limit} tokens; revoke the tokens that are not in use, \
             or raise storage.log_segment_len on every node"
        );
        Err(ServiceError::new(Code::TokenLimitReached, detail))
    }

    /// Makes a token durable, and returns the names of the members that have not confirmed it.
    async fn store(self, context: &RequestContext<'_>, token: Token) -> Result<Vec<String>> {
        let command = Command::CreateToken { token };
        // Nothing may fail after the commit, because an error would discard the secret.
        let topology = ClusterSnapshot::take(self.backend).await?.topology;
        let committed = change_metadata(self.backend, context, |_| Ok(command)).await;
        let committed = committed.map_err(|error| match error.code() {
            Code::NamespaceNotFound => {
                let detail = "the namespace was dropped while the token was being created";
                ServiceError::new(Code::NamespaceNotFound, detail)
            }
            _ => error,
        })?;
        let Some(epoch) = committed.epoch else {
            return Ok(Vec::new());
        };
        let confirmed = wait_for_peers(self.backend, epoch).await;
        let members = (topology.nodes()).filter(|node| node.state != NodeState::Removed);
        let unconfirmed = members.filter(|node| !confirmed.contains(&node.id));
        let mut names: Vec<String> = unconfirmed.map(|node| node.name.clone()).collect();
        names.sort_unstable();
        Ok(names)
    }
}

/// Gives a change the whole timeout of its request.
fn restarted<'a>(context: &RequestContext<'a>) -> RequestContext<'a> {
    RequestContext {
        deadline: context.deadline.restarted(),
        ..*context
    }
}

/// Describes a token at the time `now`.
fn describe(token: &Token, now: u64) -> TokenRow {
    let scope = token.scope.as_ref();
    TokenRow {
        name: token.name.clone(),
        role: match token.role {
            Role::Reader => json::Role::Reader,
            Role::Writer => json::Role::Writer,
            Role::Admin => json::Role::Admin,
            Role::Monitor => json::Role::Monitor,
        },
        namespace: scope.map(|scope| scope.namespace.clone()),
        prefix: (scope.map(|scope| scope.prefix.clone())).filter(|prefix| !prefix.is_empty()),
        created_at: token.created_at,
        expires_at: token.expires_at,
        expired: token.is_expired(now),
        certificate: token.certificate.clone(),
        issuer: token.issuer.map(|issuer| issuer.to_string()),
    }
}

/// Adds the consequence of a creation that may have taken effect: its secret is lost.
fn explain_unknown_outcome(error: ServiceError) -> ServiceError {
    if error.outcome() == Outcome::NotApplied {
        return error;
    }
    let detail = format!(
        "{}. If the token was created, its secret is lost; revoke it and create it again",
        error.detail()
    );
    ServiceError::new(error.code(), detail).with_outcome(error.outcome())
}

fn invalid(detail: String) -> ServiceError {
    ServiceError::new(Code::TokenInvalid, detail)
}
