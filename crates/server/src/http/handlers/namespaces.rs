//! Handlers for `/v1/namespaces`: create, list, read, change and drop namespaces, move
//! their homes and split their shards. `/v1/trash` has the dropped ones.

use hyper::StatusCode;
use hyper::header::{self, HeaderValue};
use ringwood_api::json::{CreateBody, SplitBody};
use ringwood_node::Policy;
use serde::Deserialize;

use super::call::Call;
use crate::http::request::json::parse;
use crate::http::response::problem::Result;
use crate::http::response::{FullResponse, json};

actions! {
    /// List namespaces
    GET "/v1/namespaces" => list,
        "namespace_list" AdminRead NamespaceList, reply: json::<NamespaceList>(),
        query: "limit cursor";
    /// Create a namespace
    POST "/v1/namespaces" => create,
        "namespace_create" AdminWrite NamespaceCreate, body: json::<CreateBody>(),
        reply: json::<NamespaceReply>(), status: "201", reply_headers: "Location";
    /// Read the policy of a namespace
    GET "/v1/namespaces/{ns}" => get,
        "namespace_get" AdminRead NamespaceGet, reply: json::<NamespaceReply>();
    /// Change the policy of a namespace
    PUT "/v1/namespaces/{ns}" => update,
        "namespace_set" AdminWrite NamespaceSet, body: json::<PolicyChange>(),
        reply: json::<NamespaceReply>();
    /// Create or find the copy that gives a namespace another mode
    POST "/v1/namespaces/{ns}/mode" => prepare_mode,
        "namespace_mode" AdminWrite NamespaceMode, body: json::<ModeBody>(),
        reply: json::<ModeReply>();
    /// Give the copy in another mode the name of its stopped source
    POST "/v1/namespaces/{ns}/swap" => swap,
        "namespace_swap" AdminWrite NamespaceSwap, body: json::<SwapBody>(),
        reply: json::<NamespaceReply>();
    /// Drop a namespace and all its keys
    DELETE "/v1/namespaces/{ns}" => remove,
        "namespace_drop" AdminWrite NamespaceDrop, reply: json::<DropReply>(), query: "purge";
    /// List the dropped namespaces
    GET "/v1/trash" => forward(status.trash),
        "trash_list" AdminRead TrashList, reply: json::<TrashReply>();
    /// Bring a dropped namespace back
    POST "/v1/trash/{ns}/undrop" => undrop,
        "namespace_undrop" AdminWrite NamespaceUndrop, body: json::<UndropBody>(),
        reply: json::<NamespaceReply>();
    /// Delete the dropped namespaces that had this name
    DELETE "/v1/trash/{ns}" => purge,
        "namespace_purge" AdminWrite NamespacePurge, reply: json::<PurgeReply>(), query: "id";
    /// Read the role and the term of a namespace
    GET "/v1/namespaces/{ns}/role" => role,
        "namespace_role_get" AdminRead NamespaceRoleGet, reply: json::<RoleReply>();
    /// Make a namespace a standby or a primary, or stop its writes
    PUT "/v1/namespaces/{ns}/role" => set_role,
        "namespace_role_set" AdminWrite NamespaceRoleSet, body: json::<RoleBody>(),
        reply: json::<RoleReply>();
    /// Wait until no write of an earlier term can still be applied
    POST "/v1/namespaces/{ns}/fence" => fence,
        "namespace_fence" AdminWrite NamespaceFence, body: json::<FenceBody>(),
        reply: json::<FenceReply>();
    /// Move the home of a strong namespace
    POST "/v1/namespaces/{ns}/home" => set_home,
        "namespace_home" AdminWrite NamespaceHome, body: json::<HomeBody>(),
        reply: json::<HomeReply>();
    /// Start or continue splitting each shard of a strong namespace once
    POST "/v1/namespaces/{ns}/split" => split,
        "namespace_split" AdminWrite NamespaceSplit, body: json::<SplitBody>(),
        reply: json::<SplitReply>();
}

/// The one policy field whose absence matters. [`Policy`] cannot distinguish it from the value 1.
#[derive(Default, Deserialize)]
struct RequestedReplicas {
    replicas: Option<u8>,
}

async fn list(call: &mut Call<'_>) -> Result<FullResponse> {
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

async fn get(call: &mut Call<'_>) -> Result<FullResponse> {
    let namespace = call.namespace()?;
    call.query.finish()?;
    let namespaces = call.app.service.namespaces();
    Ok(json::ok(
        &namespaces.describe(&call.context, &namespace).await?,
    ))
}

async fn create(call: &mut Call<'_>) -> Result<FullResponse> {
    call.query.finish()?;
    let received = call.read_json().await?;
    let CreateBody::<Policy> {
        name,
        policy,
        home,
        tenant,
    } = parse(&received.bytes)?;
    let requested = parse::<CreateBody<RequestedReplicas>>(&received.bytes)?.policy;
    let namespaces = call.app.service.namespaces();
    let created = namespaces
        .create(
            &call.context,
            name,
            policy,
            requested.replicas,
            home.as_deref(),
            tenant.as_deref(),
        )
        .await?;
    let location = format!("/v1/namespaces/{}", created.name);
    let location = HeaderValue::from_str(&location).expect("namespace names are ASCII");
    let mut response = json::ok(&created);
    *response.status_mut() = StatusCode::CREATED;
    response.headers_mut().insert(header::LOCATION, location);
    Ok(response)
}

async fn update(call: &mut Call<'_>) -> Result<FullResponse> {
    call.query.finish()?;
    let name = call.namespace_name()?.unwrap_or_default();
    let change = parse(&call.read_json().await?.bytes)?;
    let namespaces = call.app.service.namespaces();
    Ok(json::ok(
        &namespaces.update(&call.context, &name, change).await?,
    ))
}

#[allow(clippy::unused_async, reason = "every handler is async")]
async fn role(call: &mut Call<'_>) -> Result<FullResponse> {
    call.query.finish()?;
    let name = call.namespace_name()?.unwrap_or_default();
    let namespaces = call.app.service.namespaces();
    Ok(json::ok(&namespaces.role(&call.context, &name)?))
}

async fn set_role(call: &mut Call<'_>) -> Result<FullResponse> {
    call.query.finish()?;
    let name = call.namespace_name()?.unwrap_or_default();
    let body = parse(&call.read_json().await?.bytes)?;
    let namespaces = call.app.service.namespaces();
    Ok(json::ok(
        &namespaces.set_role(&call.context, &name, &body).await?,
    ))
}

async fn fence(call: &mut Call<'_>) -> Result<FullResponse> {
    call.query.finish()?;
    let name = call.namespace_name()?.unwrap_or_default();
    let body = parse(&call.read_json().await?.bytes)?;
    let namespaces = call.app.service.namespaces();
    Ok(json::ok(
        &namespaces.fence(&call.context, &name, &body).await?,
    ))
}

async fn set_home(call: &mut Call<'_>) -> Result<FullResponse> {
    call.query.finish()?;
    let name = call.namespace_name()?.unwrap_or_default();
    let body = parse(&call.read_json().await?.bytes)?;
    let homes = call.app.service.homes();
    Ok(json::ok(
        &homes.set_home(&call.context, &name, &body).await?,
    ))
}

async fn split(call: &mut Call<'_>) -> Result<FullResponse> {
    call.query.finish()?;
    let name = call.namespace_name()?.unwrap_or_default();
    let SplitBody { below } = parse(&call.read_json().await?.bytes)?;
    let namespaces = call.app.service.namespaces();
    Ok(json::ok(
        &namespaces.split(&call.context, &name, below).await?,
    ))
}

async fn remove(call: &mut Call<'_>) -> Result<FullResponse> {
    let purges = call.query.take_flag("purge")?;
    call.query.finish()?;
    let name = call.namespace_name()?.unwrap_or_default();
    let namespaces = call.app.service.namespaces();
    Ok(json::ok(
        &namespaces.remove(&call.context, &name, purges).await?,
    ))
}

async fn prepare_mode(call: &mut Call<'_>) -> Result<FullResponse> {
    call.query.finish()?;
    let name = call.namespace_name()?.unwrap_or_default();
    let body = parse(&call.read_json().await?.bytes)?;
    let changes = call.app.admin.mode_changes();
    Ok(json::ok(
        &changes.prepare(&call.context, &name, &body).await?,
    ))
}

async fn swap(call: &mut Call<'_>) -> Result<FullResponse> {
    call.query.finish()?;
    let name = call.namespace_name()?.unwrap_or_default();
    let body = parse(&call.read_json().await?.bytes)?;
    let changes = call.app.admin.mode_changes();
    Ok(json::ok(&changes.swap(&call.context, &name, &body).await?))
}

async fn undrop(call: &mut Call<'_>) -> Result<FullResponse> {
    call.query.finish()?;
    let name = call.namespace_name()?.unwrap_or_default();
    let body = parse(&call.read_json().await?.bytes)?;
    let trash = call.app.service.trash();
    Ok(json::ok(&trash.undrop(&call.context, &name, &body).await?))
}

async fn purge(call: &mut Call<'_>) -> Result<FullResponse> {
    let id = call.query.take_number("id", 0, u32::MAX.into())?;
    let id = id.map(|id| u32::try_from(id).expect("the range was checked"));
    call.query.finish()?;
    let name = call.namespace_name()?.unwrap_or_default();
    let trash = call.app.service.trash();
    Ok(json::ok(&trash.purge(&call.context, &name, id).await?))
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
