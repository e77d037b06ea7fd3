//! Handlers for one key: `KvService.Get`, `Put`, `Delete`, `Exists` and `Expire`.

use ringwood_node::Put;
use ringwood_proto::v1 as pb;
use ringwood_service::Result;
use ringwood_service::operations::{NamespaceHandle, Writer};
use ringwood_strong::model::LeaseId;

use super::options::{self, non_empty};
use super::values;
use crate::grpc::call::Call;

pub(in crate::grpc) async fn get(call: &Call, request: pb::GetRequest) -> Result<pb::GetResponse> {
    let namespace = call.namespace_of(&request.namespace, &request.key)?;
    let (context, options) = (call.context(), options::read(request.options)?);
    let fetched = call.keys(&namespace).get(&context, &request.key, options);
    let response = values::get(fetched.await?);
    if !request.report_large {
        values::reject_large(&response.values)?;
    }
    Ok(response)
}

pub(in crate::grpc) async fn put(call: &Call, request: pb::PutRequest) -> Result<pb::PutResponse> {
    let namespace = call.namespace_of(&request.namespace, &request.key)?;
    let (writer, put) = decode_put(call.keys(&namespace), request)?;
    values::put(writer.put(&call.context(), put).await?)
}

pub(super) fn decode_put(
    keys: NamespaceHandle<'_>,
    request: pb::PutRequest,
) -> Result<(Writer<'_>, Put)> {
    let lease = LeaseId::new(request.lease_id());
    let put = Put {
        key: request.key,
        value: request.value,
        content_type: non_empty(request.content_type),
        ttl: options::ttl(request.ttl)?,
        context: non_empty(request.context),
    };
    let write = options::idempotent_write(request.options)?;
    let mut options = options::change(&write, request.checks);
    options.lease = options::strong_only("lease_id", request.lease_id.is_some(), || Ok(lease));
    Ok((keys.writer(options)?, put))
}

pub(in crate::grpc) async fn delete(
    call: &Call,
    request: pb::DeleteRequest,
) -> Result<pb::DeleteResponse> {
    let namespace = call.namespace_of(&request.namespace, &request.key)?;
    let write = options::idempotent_write(request.options)?;
    let mut options = options::change(&write, request.checks);
    options.causal_context = non_empty(request.context);
    let (context, writer) = (call.context(), call.keys(&namespace).writer(options)?);
    Ok(values::delete(writer.delete(&context, request.key).await?))
}

pub(in crate::grpc) async fn exists(
    call: &Call,
    request: pb::ExistsRequest,
) -> Result<pb::ExistsResponse> {
    let namespace = call.namespace_of(&request.namespace, &request.key)?;
    let (context, options) = (call.context(), options::read(request.options)?);
    let exists = call
        .keys(&namespace)
        .exists(&context, &request.key, options)
        .await?;
    Ok(pb::ExistsResponse { exists })
}

pub(in crate::grpc) async fn expire(
    call: &Call,
    request: pb::ExpireRequest,
) -> Result<pb::PutResponse> {
    let namespace = call.namespace_of(&request.namespace, &request.key)?;
    let write = options::idempotent_write(request.options)?;
    let (ttl, options) = (
        options::ttl(request.ttl)?,
        options::change(&write, request.checks),
    );
    let (context, writer) = (call.context(), call.keys(&namespace).writer(options)?);
    values::put(writer.expire(&context, request.key, ttl).await?)
}
