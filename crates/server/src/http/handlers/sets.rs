//! Handlers for `/v1/sets`: read a set, and add and remove elements.

use hyper::StatusCode;
use ringwood_api::json::SetBody;
use ringwood_service::data::{Missing, SetKey};

use super::call::Call;
use crate::http::request::json::parse;
use crate::http::request::params;
use crate::http::request::prefer::Return;
use crate::http::response::problem::{Problem, Result};
use crate::http::response::{FullResponse, empty, json};

pub(super) async fn get(mut call: Call<'_>) -> Result<FullResponse> {
    let key = SetKey::new(&call.key()?)?;
    let consistency = call.consistency()?;
    let limit = params::limit(&mut call.query)?;
    let cursor = call.query.take("cursor")?.map(String::from);
    call.query.finish()?;
    let (sets, namespace) = (call.app.service.sets(), call.namespace_name()?);
    let set = sets
        .get(
            &call.context,
            namespace.as_deref(),
            &key,
            limit,
            cursor,
            consistency,
        )
        .await?;
    let set = set.ok_or_else(|| Problem::key_not_found(&Missing::default()))?;
    Ok(json::ok(&set))
}

pub(super) async fn change(mut call: Call<'_>) -> Result<FullResponse> {
    let key = SetKey::new(&call.key()?)?;
    let options = call.write_options()?;
    call.query.finish()?;
    let received = call.read_json().await?;
    let mut change: SetBody = parse(&received.bytes)?;
    if change.context.is_none() {
        change.context = params::causal_context(call.headers)?;
    }
    let (sets, namespace) = (call.app.service.sets(), call.namespace_name()?);
    let (context, namespace) = (&call.context, namespace.as_deref());
    let preference = Return::of(call.headers);
    let mut response = if preference == Some(Return::Minimal) {
        sets.apply(context, namespace, &key, &change, options)
            .await?;
        empty(StatusCode::NO_CONTENT)
    } else {
        json::ok(
            &sets
                .change(context, namespace, &key, &change, options)
                .await?,
        )
    };
    response
        .headers_mut()
        .extend(preference.map(Return::applied));
    Ok(response)
}
