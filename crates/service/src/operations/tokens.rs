//! The guarded operations on issued tokens.

use ringwood_api::json::{
    NewTokenReply, RevokeTokenReply, SECRET_PREFIX, TokenBody, TokenList, WhoAmIReply,
};

use crate::admin::Tokens;
use crate::auth::{Operation, Target};
use crate::context::RequestContext;
use crate::error::Result;
use crate::gate::Guarded;

guarded!(Tokens {
    TokenCreate: fn create(body: &TokenBody) -> NewTokenReply, Target::subject(loggable(&body.name));
    TokenRevoke: fn revoke(name: &str) -> RevokeTokenReply, Target::subject(loggable(name));
});

impl Guarded<'_, Tokens<'_>> {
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
fn loggable(name: &str) -> &str {
    match name.contains(SECRET_PREFIX) {
        true => SECRET_PREFIX,
        false => name,
    }
}
