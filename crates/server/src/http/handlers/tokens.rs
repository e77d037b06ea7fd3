//! Handlers for `/v1/tokens` and `/v1/whoami`.

use hyper::StatusCode;
use hyper::header::{self, HeaderValue};

use super::call::Call;
use crate::http::request::json::parse;
use crate::http::request::query::percent_decode;
use crate::http::response::problem::Result;
use crate::http::response::{FullResponse, json};

pub(super) fn list(call: Call<'_>) -> Result<FullResponse> {
    call.query.finish()?;
    Ok(json::ok(&call.app.service.tokens().list(&call.context)?))
}

pub(super) async fn create(mut call: Call<'_>) -> Result<FullResponse> {
    call.query.finish()?;
    let body = parse(&call.read_json().await?.bytes)?;
    let tokens = call.app.service.tokens();
    let mut response = json::ok(&tokens.create(&call.context, &body).await?);
    *response.status_mut() = StatusCode::CREATED;
    let no_store = HeaderValue::from_static("no-store");
    (response.headers_mut()).insert(header::CACHE_CONTROL, no_store);
    Ok(response)
}

pub(super) async fn revoke(call: Call<'_>) -> Result<FullResponse> {
    call.query.finish()?;
    // No token has a name that cannot be decoded.
    let name = percent_decode(call.route.key, false).unwrap_or_default();
    let name = String::from_utf8_lossy(&name);
    let tokens = call.app.service.tokens();
    Ok(json::ok(&tokens.revoke(&call.context, &name).await?))
}

pub(super) fn whoami(call: Call<'_>) -> Result<FullResponse> {
    call.query.finish()?;
    Ok(json::ok(&call.app.service.tokens().whoami(&call.context)?))
}
