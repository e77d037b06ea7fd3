//! Handlers for `/v1/tokens` and `/v1/whoami`.

use hyper::StatusCode;
use hyper::header;

use super::call::Call;
use crate::http::request::json::parse;
use crate::http::request::query::percent_decode;
use crate::http::response::headers::NO_STORE;
use crate::http::response::problem::Result;
use crate::http::response::{FullResponse, json};

actions! {
    /// List the issued tokens
    GET "/v1/tokens" => list,
        "token_list" Monitor TokenList, reply: json::<TokenList>();
    /// Create a token and return its secret
    POST "/v1/tokens" => create,
        "token_create" AdminWrite TokenCreate, body: json::<TokenBody>(),
        reply: json::<NewTokenReply>(), status: "201", reply_headers: "Cache-Control";
    /// Revoke a token
    DELETE "/v1/tokens/{name}" => revoke,
        "token_revoke" UrgentWrite TokenRevoke, reply: json::<RevokeTokenReply>();
    /// Describe the identity of the client
    GET "/v1/whoami" => whoami,
        "whoami" Monitor WhoAmI, reply: json::<WhoAmIReply>();
}

async fn list(call: &mut Call<'_>) -> Result<FullResponse> {
    call.query.finish()?;
    Ok(json::ok(&call.app.admin.tokens().list(&call.context)?))
}

async fn create(call: &mut Call<'_>) -> Result<FullResponse> {
    call.query.finish()?;
    let body = parse(&call.read_json().await?.bytes)?;
    let tokens = call.app.admin.tokens();
    let mut response = json::ok(&tokens.create(&call.context, &body).await?);
    *response.status_mut() = StatusCode::CREATED;
    (response.headers_mut()).insert(header::CACHE_CONTROL, NO_STORE);
    Ok(response)
}

async fn revoke(call: &mut Call<'_>) -> Result<FullResponse> {
    call.query.finish()?;
    // No token has a name that cannot be decoded.
    let name = percent_decode(call.route.key, false).unwrap_or_default();
    let name = String::from_utf8_lossy(&name);
    let tokens = call.app.admin.tokens();
    Ok(json::ok(&tokens.revoke(&call.context, &name).await?))
}

async fn whoami(call: &mut Call<'_>) -> Result<FullResponse> {
    call.query.finish()?;
    Ok(json::ok(&call.app.admin.tokens().whoami(&call.context)?))
}
