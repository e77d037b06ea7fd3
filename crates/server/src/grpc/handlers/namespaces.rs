//! Handlers for `NamespaceService`.

mod policy;

use ringwood_api::json::{DroppedNamespace, HomeBody, NamespaceReply, UndropBody, UnsplitShard};
use ringwood_node::Policy;
use ringwood_proto::v1 as pb;
use ringwood_service::Result;

use super::options::{self, invalid, non_empty};
use crate::grpc::call::Call;

pub(in crate::grpc) async fn create(
    call: &Call,
    request: pb::CreateNamespaceRequest,
) -> Result<pb::CreateNamespaceResponse> {
    let given = request.policy.unwrap_or_default();
    let replicas = given.replicas.map(u8::try_from).transpose();
    let replicas = replicas.map_err(|_| invalid("`replicas` must be at most 255"))?;
    let (context, namespaces) = (call.context(), call.app.service.namespaces());
    let home = non_empty(request.home.as_str());
    let policy = policy::decode(given)?;
    let created = namespaces.create(&context, request.name, policy, replicas, home, None);
    let namespace = Some(describe(created.await?));
    Ok(pb::CreateNamespaceResponse { namespace })
}

pub(in crate::grpc) async fn get(
    call: &Call,
    request: pb::GetNamespaceRequest,
) -> Result<pb::GetNamespaceResponse> {
    let (context, namespace) = (call.context(), call.namespace(&request.name)?);
    let namespaces = call.app.service.namespaces();
    let namespace = Some(describe(namespaces.describe(&context, &namespace).await?));
    Ok(pb::GetNamespaceResponse { namespace })
}

pub(in crate::grpc) async fn list(
    call: &Call,
    request: pb::ListNamespacesRequest,
) -> Result<pb::ListNamespacesResponse> {
    let (context, service) = (call.context(), &call.app.service);
    let limit = options::page_size(request.page_size, service.page_entries_max());
    let cursor = non_empty(request.cursor.as_str());
    let page = service.namespaces().list(&context, limit, cursor).await?;
    Ok(pb::ListNamespacesResponse {
        namespaces: page.namespaces.into_iter().map(describe).collect(),
        cursor: page.cursor,
    })
}

pub(in crate::grpc) async fn update(
    call: &Call,
    request: pb::UpdateNamespaceRequest,
) -> Result<pb::UpdateNamespaceResponse> {
    let change = policy::decode_change(request.policy.unwrap_or_default(), &request.clear_fields)?;
    let (context, namespaces) = (call.context(), call.app.service.namespaces());
    let updated = namespaces.update(&context, &request.name, change).await?;
    let namespace = Some(describe(updated));
    Ok(pb::UpdateNamespaceResponse { namespace })
}

pub(in crate::grpc) async fn delete(
    call: &Call,
    request: pb::DeleteNamespaceRequest,
) -> Result<pb::DeleteNamespaceResponse> {
    let (context, namespaces) = (call.context(), call.app.service.namespaces());
    let dropped = namespaces.remove(&context, &request.name, request.purge);
    let dropped = dropped.await?;
    Ok(pb::DeleteNamespaceResponse {
        kept_until_ms: dropped.kept_until,
        short_of_space: dropped.short_of_space,
    })
}

pub(in crate::grpc) async fn list_dropped(
    call: &Call,
    _: pb::ListDroppedNamespacesRequest,
) -> Result<pb::ListDroppedNamespacesResponse> {
    let context = call.context();
    let trash = call.app.admin.status().trash(&context).await?;
    let entry = |one: DroppedNamespace| pb::DroppedNamespace {
        id: one.id,
        name: one.name,
        mode: match one.mode.as_str() {
            "strong" => pb::NamespaceMode::Strong.into(),
            _ => pb::NamespaceMode::Eventual.into(),
        },
        overwritten: one.cause == "restore",
        dropped_at_ms: one.dropped_at,
        kept_until_ms: one.kept_until,
        keys: one.keys,
        bytes: one.bytes,
    };
    Ok(pb::ListDroppedNamespacesResponse {
        namespaces: trash.namespaces.into_iter().map(entry).collect(),
        period_ms: trash.period.0.as_millis().try_into().unwrap_or(u64::MAX),
        short_of_space: trash.short_of_space,
    })
}

pub(in crate::grpc) async fn undrop(
    call: &Call,
    request: pb::UndropNamespaceRequest,
) -> Result<pb::UndropNamespaceResponse> {
    let body = UndropBody {
        id: request.id,
        new_name: non_empty(request.new_name.as_str()).map(str::to_owned),
        replace: request.replace,
        keep_tokens: request.keep_tokens,
    };
    let context = call.context();
    let trash = call.app.service.trash();
    let namespace = Some(describe(
        trash.undrop(&context, &request.name, &body).await?,
    ));
    Ok(pb::UndropNamespaceResponse { namespace })
}

pub(in crate::grpc) async fn purge(
    call: &Call,
    request: pb::PurgeNamespaceRequest,
) -> Result<pb::PurgeNamespaceResponse> {
    let context = call.context();
    let trash = call.app.service.trash();
    let ids = trash
        .purge(&context, &request.name, request.id)
        .await?
        .purged;
    Ok(pb::PurgeNamespaceResponse { ids })
}

pub(in crate::grpc) async fn set_home(
    call: &Call,
    request: pb::SetNamespaceHomeRequest,
) -> Result<pb::SetNamespaceHomeResponse> {
    let body = HomeBody {
        region: request.region,
        accept_loss: request.accept_loss,
    };
    let (context, homes) = (call.context(), call.app.service.homes());
    let reply = homes.set_home(&context, &request.name, &body).await?;
    let forced_shards = reply.forced_shards.into_iter().map(u32::from).collect();
    Ok(pb::SetNamespaceHomeResponse { forced_shards })
}

pub(in crate::grpc) async fn split(
    call: &Call,
    request: pb::SplitNamespaceRequest,
) -> Result<pb::SplitNamespaceResponse> {
    let (context, namespaces) = (call.context(), call.app.service.namespaces());
    let reply = namespaces
        .split(&context, &request.name, request.below)
        .await?;
    let entry = |one: UnsplitShard| (u32::from(one.shard), one.reason);
    Ok(pb::SplitNamespaceResponse {
        below: reply.below,
        shards: reply.shards,
        running: reply.running.into_iter().map(u32::from).collect(),
        waiting: reply.waiting.into_iter().map(entry).collect(),
        skipped: reply.skipped.into_iter().map(entry).collect(),
        done: reply.done,
    })
}

fn describe(namespace: NamespaceReply<Policy>) -> pb::Namespace {
    pb::Namespace {
        name: namespace.name,
        policy: Some(policy::encode(&namespace.policy)),
        home: namespace.home.unwrap_or_default(),
        shards: namespace.shards,
    }
}
