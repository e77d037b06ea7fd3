//! Handlers for the Lease service.

use bytes::Bytes;
use ringwood_api::error::Code;
use ringwood_proto::etcd as pb;
use ringwood_strong::model::limits::LEASE_SECONDS_MAX;

use super::call::Call;
use super::convert::{lease_id, lease_number};
use super::error::{Error, Result};
use super::requests::Requests;
use crate::grpc::message;

/// etcd's shortest lease with its default election timeout, in seconds.
const SECONDS_MIN: i64 = 2;
/// etcd refuses a request for more seconds than this.
const REQUESTED_SECONDS_MAX: i64 = 9_000_000_000;

/// The requested time is advisory, and the response has the granted one.
pub(super) async fn grant(
    call: &Call,
    request: pb::LeaseGrantRequest,
) -> Result<pb::LeaseResponse> {
    if request.ttl > REQUESTED_SECONDS_MAX {
        return Err(Error::TTL_TOO_LARGE);
    }
    let ttl = request.ttl.clamp(SECONDS_MIN, LEASE_SECONDS_MAX.into());
    let id = (request.id != 0).then(|| lease_id(request.id));
    let context = call.context();
    let done = match call.etcd()?.grant(&context, id, ttl).await {
        // At worst, the first attempt has left a lease without keys, which expires.
        Err(error) if error.code() == Code::WriteUnconfirmed && id.is_none() => call
            .etcd()?
            .grant(&context, id, ttl)
            .await
            .map_err(|_| error)?,
        done => done?,
    };
    Ok(pb::LeaseResponse {
        header: call.header(done.revision),
        id: lease_number(done.result.lease.id),
        ttl,
    })
}

pub(super) async fn revoke(call: &Call, request: pb::LeaseRef) -> Result<pb::HeaderResponse> {
    let revision = call
        .etcd()?
        .revoke(&call.context(), lease_id(request.id))
        .await?;
    Ok(pb::HeaderResponse {
        header: call.header(revision),
    })
}

/// Answers the next request of a stream. A time of 0 tells the client that the lease has ended.
pub(super) async fn keep_alive(call: &Call, requests: &mut Requests) -> Result<Option<Bytes>> {
    let idle = call.context();
    let request = call.etcd()?.while_valid(&idle, requests.next());
    let Some(pb::LeaseRef { id }) = request.await?? else {
        return Ok(None);
    };
    let _permit = call.app().admit(call.base.action(), || call.tenant())?;
    let context = call.step_context();
    // The stream can outlast a restore of the namespace.
    let namespace = call.app().service.etcd_namespace(&context).await?;
    let done = call
        .app()
        .service
        .etcd(&namespace)?
        .lease(&context, lease_id(id), true)
        .await?;
    Ok(Some(message::to_bytes(&pb::LeaseResponse {
        header: call.header(done.revision),
        id,
        ttl: done
            .result
            .map_or(0, |state| state.lease.ttl_seconds.into()),
    })))
}

/// A time of -1 means that there is no such lease.
pub(super) async fn time_to_live(
    call: &Call,
    request: pb::LeaseTimeToLiveRequest,
) -> Result<pb::LeaseTimeToLiveResponse> {
    let context = call.context();
    let mut keys = Vec::new();
    // The keys come first, so that a lease that ends in between is not reported as alive and empty.
    if request.keys {
        keys = call
            .etcd()?
            .lease_keys(&context, lease_id(request.id))
            .await?;
    }
    let done = call
        .etcd()?
        .lease(&context, lease_id(request.id), false)
        .await?;
    Ok(pb::LeaseTimeToLiveResponse {
        header: call.header(done.revision),
        id: request.id,
        ttl: done
            .result
            .map_or(-1, |state| (state.remaining_ms / 1000).cast_signed()),
        granted_ttl: done
            .result
            .map_or(0, |state| state.lease.ttl_seconds.into()),
        keys: done.result.map(|_| keys).unwrap_or_default(),
    })
}

pub(super) async fn list(call: &Call, _: pb::Empty) -> Result<pb::LeaseLeasesResponse> {
    let done = call.etcd()?.leases(&call.context()).await?;
    let leases = done.result.into_iter().map(|id| pb::LeaseRef {
        id: lease_number(id),
    });
    Ok(pb::LeaseLeasesResponse {
        header: call.header(done.revision),
        leases: leases.collect(),
    })
}
