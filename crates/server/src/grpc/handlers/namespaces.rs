//! Handlers for `NamespaceService`.

mod policy;

use ringwood_api::json::{HomeBody, NamespaceReply, UnsplitShard};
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
    let created = namespaces.create(&context, request.name, policy, replicas, home);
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
    namespaces.remove(&context, &request.name).await?;
    Ok(pb::DeleteNamespaceResponse {})
}

pub(in crate::grpc) async fn set_home(
    call: &Call,
    request: pb::SetNamespaceHomeRequest,
) -> Result<pb::SetNamespaceHomeResponse> {
    let body = HomeBody {
        region: request.region,
        accept_loss: request.accept_loss,
    };
    let (context, namespaces) = (call.context(), call.app.service.namespaces());
    let reply = namespaces.set_home(&context, &request.name, &body).await?;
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
