//! The methods of [`Client`] that manage tokens.

use ringwood_api::error::{Code, Outcome};
use serde::Deserialize;

use super::Client;
use crate::admin::{Identity, NewToken, Revocation, TokenInfo, TokenSpec};
use crate::error::{Error, Result};
use crate::executor::token_path;
use crate::request::Method;

impl Client {
    /// Creates a token. Only this call returns its secret.
    ///
    /// ```no_run
    /// # async fn example(admin: ringwood_client::Client) -> ringwood_client::Result<()> {
    /// use ringwood_client::admin::{Role, TokenSpec};
    ///
    /// let spec = TokenSpec::new(Role::Writer).namespace("shop").prefix("carts/");
    /// let secret = admin.create_token("checkout", spec).await?.secret;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// `TOKEN_EXISTS`, `TOKEN_INVALID`, `TOKEN_LIMIT_REACHED`, `NAMESPACE_NOT_FOUND`, or the errors
    /// of any write. After an unknown outcome, the client does not repeat the request. The token
    /// may then exist although its secret is lost, so revoke it and create it again.
    pub async fn create_token(&self, name: &str, spec: TokenSpec) -> Result<NewToken> {
        let mut body = spec.0;
        body.insert("name".to_owned(), name.into());
        let request = self.request(Method::Post, "/v1/tokens");
        request.json(&body).await?.json()
    }

    /// Lists the issued tokens in name order, including expired ones.
    ///
    /// # Errors
    /// The errors of any read.
    pub async fn tokens(&self) -> Result<Vec<TokenInfo>> {
        #[derive(Deserialize)]
        struct List {
            tokens: Vec<TokenInfo>,
        }
        Ok(self.get::<List>("/v1/tokens").await?.tokens)
    }

    /// Revokes the token with this name. After a success, no member of the cluster accepts it.
    ///
    /// # Errors
    /// `TOKEN_NOT_FOUND`, or the errors of any write. `REVOCATION_UNCONFIRMED` names the members that may
    /// still accept the token. Repeat the call until it succeeds.
    pub async fn revoke_token(&self, name: &str) -> Result<Revocation> {
        let response = self.request(Method::Delete, &token_path(name)).await?;
        let revocation: Revocation = response.json()?;
        // A server before 0.20.0 reports the members in a successful response.
        if !revocation.unconfirmed_nodes.is_empty() {
            let detail = format!(
                "the token is revoked, but these nodes have not confirmed that, and accept it while \
                 they are cut off from the cluster: {}",
                revocation.unconfirmed_nodes.join(", ")
            );
            let error = Error::new(Code::RevocationUnconfirmed, &detail);
            return Err(error.with_outcome(Outcome::Applied));
        }
        Ok(revocation)
    }

    /// Returns the identity and the rights of this client.
    ///
    /// # Errors
    /// The errors of any read.
    pub async fn whoami(&self) -> Result<Identity> {
        self.get("/v1/whoami").await
    }
}
