//! Handlers for `LeaseService` and `LockService`.

use std::time::Duration;

use pb::grant_lease_request::Placement;
use ringwood_proto::v1 as pb;
use ringwood_service::Result;
use ringwood_service::data::{LeaseState, LeaseTarget};
use ringwood_strong::client::LockRequest;
use ringwood_strong::model::{LeaseId, Revision};

use super::options;
use crate::grpc::call::Call;

pub(in crate::grpc) async fn grant(
    call: &Call,
    request: pb::GrantLeaseRequest,
) -> Result<pb::GrantLeaseResponse> {
    let (context, namespace) = (call.context(), call.namespace(&request.namespace)?);
    let strong = call.app.service.strong(&namespace)?;
    let target = match request.placement {
        None => LeaseTarget::OnlyShard,
        Some(Placement::ForKey(key)) => LeaseTarget::Key(key),
        Some(Placement::LeaseId(id)) => LeaseTarget::Id(LeaseId::new(id)),
    };
    let write = options::idempotent_write(request.options)?;
    let seconds = request.ttl_seconds;
    let done = strong.grant(&context, target, seconds, write).await?;
    Ok(pb::GrantLeaseResponse {
        lease: Some(describe(done.result)),
        replayed: done.replayed,
    })
}

pub(in crate::grpc) async fn get(
    call: &Call,
    request: pb::GetLeaseRequest,
) -> Result<pb::GetLeaseResponse> {
    let lease = Some(read(call, &request.namespace, request.lease_id, false).await?);
    Ok(pb::GetLeaseResponse { lease })
}

pub(in crate::grpc) async fn keep_alive(
    call: &Call,
    request: pb::KeepLeaseAliveRequest,
) -> Result<pb::KeepLeaseAliveResponse> {
    let lease = Some(read(call, &request.namespace, request.lease_id, true).await?);
    Ok(pb::KeepLeaseAliveResponse { lease })
}

pub(in crate::grpc) async fn list(
    call: &Call,
    request: pb::ListLeasesRequest,
) -> Result<pb::ListLeasesResponse> {
    let (context, namespace) = (call.context(), call.namespace(&request.namespace)?);
    let strong = call.app.service.strong(&namespace)?;
    let limit = options::page_size(request.page_size, call.app.service.page_entries_max());
    let cursor = options::non_empty(request.cursor.as_str());
    let (leases, cursor) = strong.leases(&context, limit, cursor).await?;
    let leases = leases.into_iter().map(describe).collect();
    Ok(pb::ListLeasesResponse { leases, cursor })
}

async fn read(call: &Call, namespace: &str, id: u64, keep_alive: bool) -> Result<pb::Lease> {
    let (context, namespace) = (call.context(), call.namespace(namespace)?);
    let strong = call.app.service.strong(&namespace)?;
    let state = strong.lease(&context, LeaseId::new(id), keep_alive).await?;
    Ok(describe(state))
}

fn describe(state: LeaseState) -> pb::Lease {
    pb::Lease {
        id: state.lease.id.get(),
        ttl_seconds: state.lease.ttl_seconds.into(),
        remaining_ms: state.remaining_ms,
        keys: state.lease.keys,
    }
}

pub(in crate::grpc) async fn revoke(
    call: &Call,
    request: pb::RevokeLeaseRequest,
) -> Result<pb::RevokeLeaseResponse> {
    let (context, namespace) = (call.context(), call.namespace(&request.namespace)?);
    let strong = call.app.service.strong(&namespace)?;
    let write = options::idempotent_write(request.options)?;
    let lease = LeaseId::new(request.lease_id);
    let done = strong.revoke(&context, lease, write).await?;
    Ok(pb::RevokeLeaseResponse {
        deleted: done.result,
        replayed: done.replayed,
    })
}

pub(in crate::grpc) async fn lock(
    call: &Call,
    request: pb::AcquireLockRequest,
) -> Result<pb::AcquireLockResponse> {
    let namespace = call.namespace_of(&request.namespace, &request.key)?;
    let strong = call.app.service.strong(&namespace)?;
    let lock = LockRequest {
        key: request.key,
        lease: LeaseId::new(request.lease_id),
        value: request.value,
        wait: Duration::from_millis(request.wait_ms.into()),
        term: 0,
    };
    let context = call.waiting_context(lock.wait);
    let token = strong.lock(&context, lock).await?.get();
    Ok(pb::AcquireLockResponse { token })
}

pub(in crate::grpc) async fn unlock(
    call: &Call,
    request: pb::ReleaseLockRequest,
) -> Result<pb::ReleaseLockResponse> {
    let (context, namespace) = (
        call.context(),
        call.namespace_of(&request.namespace, &request.key)?,
    );
    let strong = call.app.service.strong(&namespace)?;
    let write = options::idempotent_write(request.options)?;
    let token = Revision::new(request.token);
    let done = strong.unlock(&context, request.key, token, write).await?;
    Ok(pb::ReleaseLockResponse {
        replayed: done.replayed,
    })
}
