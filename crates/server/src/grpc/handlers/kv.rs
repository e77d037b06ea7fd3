//! Handlers for one key: `KvService.Get`, `Put` and `Delete`.

use ringwood_node::Put;
use ringwood_proto::v1 as pb;
use ringwood_service::Result;
use ringwood_service::data::Strong;
use ringwood_strong::model::{LeaseId, Operation};

use super::options::{self, non_empty};
use super::values;
use crate::grpc::call::Call;

pub(in crate::grpc) async fn get(call: &Call, request: pb::GetRequest) -> Result<pb::GetResponse> {
    let (context, namespace) = (
        call.context(),
        call.namespace_of(&request.namespace, &request.key)?,
    );
    let response = if let Some(strong) = call.if_strong(&namespace) {
        let options = options::strong_read(request.options)?;
        values::strong_get(strong.get(&context, request.key, options).await?)
    } else {
        let consistency = options::eventual_read(request.options)?;
        let (kv, name) = (call.app.service.kv(), Some(namespace.name()));
        values::eventual_get(kv.get(&context, name, &request.key, consistency).await?)
    };
    if !request.report_large {
        values::reject_large(&response.values)?;
    }
    Ok(response)
}

pub(in crate::grpc) async fn put(call: &Call, request: pb::PutRequest) -> Result<pb::PutResponse> {
    let (context, namespace) = (
        call.context(),
        call.namespace_of(&request.namespace, &request.key)?,
    );
    let put = Put {
        key: request.key,
        value: request.value,
        content_type: non_empty(request.content_type),
        ttl: options::ttl(request.ttl)?,
        context: non_empty(request.context),
    };
    if let Some(strong) = call.if_strong(&namespace) {
        let put = strong.put_operation(put, request.lease_id.map(LeaseId::new))?;
        let checks = options::checks(request.checks)?;
        let write = options::idempotent_write(request.options)?;
        return values::strong_put(&strong.write(&context, put, &checks, write).await?);
    }
    options::reject_strong_only(&[
        ("checks", !request.checks.is_empty()),
        ("lease_id", request.lease_id.is_some()),
    ])?;
    let options = options::eventual_write(request.options)?;
    let kv = call.app.service.kv();
    let written = kv.put(&context, namespace, put, options).await?;
    Ok(values::eventual_put(&written))
}

pub(in crate::grpc) async fn delete(
    call: &Call,
    request: pb::DeleteRequest,
) -> Result<pb::DeleteResponse> {
    let (context, namespace) = (
        call.context(),
        call.namespace_of(&request.namespace, &request.key)?,
    );
    let (key, covered) = (request.key, non_empty(request.context));
    if let Some(strong) = call.if_strong(&namespace) {
        Strong::reject_context(covered.as_deref())?;
        let (delete, checks) = (Operation::Delete { key }, options::checks(request.checks)?);
        let write = options::idempotent_write(request.options)?;
        let done = strong.write(&context, delete, &checks, write).await?;
        return Ok(values::strong_delete(&done));
    }
    options::reject_strong_only(&[("checks", !request.checks.is_empty())])?;
    let options = options::eventual_write(request.options)?;
    let kv = call.app.service.kv();
    let written = kv.delete(&context, namespace, key, covered, options);
    Ok(values::eventual_delete(&written.await?))
}
