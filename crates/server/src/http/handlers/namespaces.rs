//! Handlers for `/v1/namespaces`: create, list, read, change and drop namespaces, and move
//! their homes.

use hyper::StatusCode;
use hyper::header::{self, HeaderValue};
use ringwood_api::json::{CreateBody, DropReply};
use ringwood_node::Policy;
use serde::Deserialize;

use super::call::Call;
use crate::http::request::json::parse;
use crate::http::response::problem::Result;
use crate::http::response::{FullResponse, json};

/// The one policy field whose absence matters. [`Policy`] cannot distinguish it from the value 1.
#[derive(Default, Deserialize)]
struct RequestedReplicas {
    replicas: Option<u8>,
}

pub(super) async fn list(mut call: Call<'_>) -> Result<FullResponse> {
    let limit = call.page_limit()?;
    let cursor = call.query.take("cursor")?;
    call.query.finish()?;
    let namespaces = call.app.service.namespaces();
    Ok(json::ok(
        &namespaces
            .list(&call.context, limit, cursor.as_deref())
            .await?,
    ))
}

pub(super) async fn get(call: Call<'_>) -> Result<FullResponse> {
    let namespace = call.namespace()?;
    call.query.finish()?;
    let namespaces = call.app.service.namespaces();
    Ok(json::ok(
        &namespaces.describe(&call.context, &namespace).await?,
    ))
}

pub(super) async fn create(mut call: Call<'_>) -> Result<FullResponse> {
    call.query.finish()?;
    let received = call.read_json().await?;
    let CreateBody::<Policy> { name, policy, home } = parse(&received.bytes)?;
    let requested = parse::<CreateBody<RequestedReplicas>>(&received.bytes)?.policy;
    let namespaces = call.app.service.namespaces();
    let created = namespaces
        .create(
            &call.context,
            name,
            policy,
            requested.replicas,
            home.as_deref(),
        )
        .await?;
    let location = format!("/v1/namespaces/{}", created.name);
    let location = HeaderValue::from_str(&location).expect("namespace names are ASCII");
    let mut response = json::ok(&created);
    *response.status_mut() = StatusCode::CREATED;
    response.headers_mut().insert(header::LOCATION, location);
    Ok(response)
}

pub(super) async fn update(mut call: Call<'_>) -> Result<FullResponse> {
    call.query.finish()?;
    let name = call.namespace_name()?.unwrap_or_default();
    let change = parse(&call.read_json().await?.bytes)?;
    let namespaces = call.app.service.namespaces();
    Ok(json::ok(
        &namespaces.update(&call.context, &name, change).await?,
    ))
}

pub(super) async fn set_home(mut call: Call<'_>) -> Result<FullResponse> {
    call.query.finish()?;
    let name = call.namespace_name()?.unwrap_or_default();
    let body = parse(&call.read_json().await?.bytes)?;
    let namespaces = call.app.service.namespaces();
    Ok(json::ok(
        &namespaces.set_home(&call.context, &name, &body).await?,
    ))
}

pub(super) async fn remove(call: Call<'_>) -> Result<FullResponse> {
    call.query.finish()?;
    let name = call.namespace_name()?.unwrap_or_default();
    let namespaces = call.app.service.namespaces();
    namespaces.remove(&call.context, &name).await?;
    Ok(json::ok(&DropReply {
        name: name.into_owned(),
        status: "dropped".to_owned(),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn api_policy_has_the_same_fields_as_the_node_policy() {
        let fields = |value: serde_json::Value| {
            let object = value.as_object().unwrap().clone();
            object.into_iter().map(|(name, _)| name).collect::<Vec<_>>()
        };
        for json in [
            "{}",
            r#"{"read_consistency":"one","write_consistency":"all"}"#,
        ] {
            let of_api: ringwood_api::json::Policy = serde_json::from_str(json).unwrap();
            let of_node: Policy = serde_json::from_str(json).unwrap();
            assert_eq!(
                fields(serde_json::to_value(of_api).unwrap()),
                fields(serde_json::to_value(of_node).unwrap())
            );
        }
    }
}
