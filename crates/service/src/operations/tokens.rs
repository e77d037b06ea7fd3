//! The guarded operations on issued tokens.

use ringwood_api::json::{
    NewTokenReply, RevokeTokenReply, SECRET_PREFIX, TokenBody, TokenList, WhoAmIReply,
};

use crate::admin::Tokens;
use crate::auth::{Extent, Operation, Target};
use crate::context::RequestContext;
use crate::error::Result;
use crate::gate::Guarded;

guarded!(Tokens {
    TokenRevoke: fn revoke(name: &str) -> RevokeTokenReply, Target::subject(loggable(name));
});

impl Guarded<'_, Tokens<'_>> {
    /// Runs [`Tokens::create`]. The audit log gets the name, the role and the scope of the token.
    ///
    /// # Errors
    /// Those of the gate and of that method.
    pub async fn create(
        self,
        context: &RequestContext<'_>,
        body: &TokenBody,
    ) -> Result<NewTokenReply> {
        let subject = format!("{} ({})", loggable(&body.name), body.role);
        let target = Target {
            namespace: body.namespace.as_deref(),
            ..Target::subject(&subject)
        };
        let prefix = body.prefix.iter().map(|one| Extent::Prefix(one.as_bytes()));
        let (tokens, pass) = self.enter(context, Operation::TokenCreate, target.extents(prefix))?;
        pass.finish(tokens.create(context, body).await)
    }

    /// Runs [`Tokens::list`].
    ///
    /// # Errors
    /// Those of the gate and of that method.
    pub fn list(self, context: &RequestContext<'_>) -> Result<TokenList> {
        let (tokens, pass) = self.enter(context, Operation::TokenList, Target::NONE)?;
        pass.finish(tokens.list())
    }

    /// Runs [`Tokens::identify`] for the caller.
    ///
    /// # Errors
    /// Those of the gate and of that method.
    pub fn whoami(self, context: &RequestContext<'_>) -> Result<WhoAmIReply> {
        let (tokens, pass) = self.enter(context, Operation::WhoAmI, Target::NONE)?;
        pass.finish(tokens.identify(context.principal()))
    }
}

/// Keeps a secret that a client has sent in place of a name out of the audit log.
pub(crate) fn loggable(name: &str) -> &str {
    match name.contains(SECRET_PREFIX) {
        true => SECRET_PREFIX,
        false => name,
    }
}
