//! Handlers for `/leases` and `/locks`.

use std::time::Duration;

use bytes::Bytes;
use ringwood_api::error::Code;
use ringwood_api::json::{LeaseBody, LeaseList, LeaseReply, LockBody, LockReply, RevokeReply};
use ringwood_node::Ttl;
use ringwood_service::auth::Operation;
use ringwood_service::data::{LeaseState, LeaseTarget};
use ringwood_service::operations::GuardedStrong;
use ringwood_strong::client::LockRequest;

use crate::http::handlers::call::{Call, NoArguments};
use crate::http::request::json::{decode_optional_key, decode_value, parse};
use crate::http::request::params;
use crate::http::request::query::invalid_parameter;
use crate::http::request::strong as options;
use crate::http::response::problem::{Problem, Result};
use crate::http::response::records;
use crate::http::response::{FullResponse, json};
use crate::http::transport::hangup::ends_with_client;

actions! {
    /// Grant a lease
    POST "/v1/namespaces/{ns}/leases" => strong(grant),
        "lease_grant" Write LeaseGrant, body: json::<LeaseBody>(), reply: json::<LeaseReply>(),
        headers: "Idempotency-Key", reply_headers: STRONG_WRITE_REPLY;
    /// List leases
    GET "/v1/namespaces/{ns}/leases" => strong(list),
        "lease_list" Read LeaseList, reply: json::<LeaseList>(), query: "limit cursor";
    /// Read a lease
    GET "/v1/namespaces/{ns}/leases/{id}" => strong(get),
        "lease_get" Read LeaseGet, reply: json::<LeaseReply>();
    /// Restart the timer of a lease
    POST "/v1/namespaces/{ns}/leases/{id}/keep-alive" => strong(get),
        "lease_keep_alive" Read LeaseKeepAlive, reply: json::<LeaseReply>();
    /// End a lease and delete its keys
    DELETE "/v1/namespaces/{ns}/leases/{id}" => strong(revoke),
        "lease_revoke" Write LeaseRevoke, reply: json::<RevokeReply>(), headers: "Idempotency-Key",
        reply_headers: STRONG_WRITE_REPLY;
    /// Acquire a lock
    POST "/v1/namespaces/{ns}/locks/{key}" => strong(lock),
        "lock_acquire" WaitingWrite LockAcquire, body: json::<LockBody>(),
        reply: json::<LockReply>(), query: "key64 encoding";
    /// Release a lock
    DELETE "/v1/namespaces/{ns}/locks/{key}" => strong(unlock),
        "lock_release" Write LockRelease, reply: json::<LockReply>(), query: "key64 token",
        headers: "Idempotency-Key", reply_headers: STRONG_WRITE_REPLY;
}

async fn grant(call: &mut Call<'_>, strong: GuardedStrong<'_>) -> Result<FullResponse> {
    let write = call.strong_write()?;
    call.query.finish()?;
    let body: LeaseBody = parse(&call.read_json().await?.bytes)?;
    let Ok(Ttl::Seconds(seconds)) = params::json_ttl(Some(&body.ttl)) else {
        let detail = "the ttl of a lease must be a whole number of seconds, without quotes";
        return Err(Problem::new(Code::TtlInvalid, detail));
    };
    let (text, base64) = (body.for_key.as_deref(), body.for_key64.as_deref());
    let target = match (decode_optional_key("for_key", text, base64)?, &body.id) {
        (None, None) => LeaseTarget::OnlyShard,
        (Some(key), None) => LeaseTarget::Key(key),
        (None, Some(id)) => LeaseTarget::Id(options::lease_field("id", id)?),
        (Some(_), Some(_)) => {
            let detail = "`id` determines the shard of the lease; omit either `id` or `for_key`";
            return Err(Problem::new(Code::ParameterInvalid, detail));
        }
    };
    let done = strong.grant(&call.context, target, seconds, write).await?;
    Ok(records::with_write_headers(
        json::ok(&describe(done.result)),
        &done,
    ))
}

/// Describes a lease, and on the route `keep-alive` first restarts its timer.
async fn get(call: &mut Call<'_>, strong: GuardedStrong<'_>) -> Result<FullResponse> {
    let lease = options::lease_id(call.route.key)?;
    let NoArguments {} = call.arguments().await?;
    let keep_alive = call.route.action.operation == Operation::LeaseKeepAlive;
    let state = strong.lease(&call.context, lease, keep_alive).await?;
    Ok(json::ok(&describe(state)))
}

async fn list(call: &mut Call<'_>, strong: GuardedStrong<'_>) -> Result<FullResponse> {
    let (limit, cursor) = (call.page_limit()?, call.query.take("cursor")?);
    call.query.finish()?;
    let (leases, cursor) = strong
        .leases(&call.context, limit, cursor.as_deref())
        .await?;
    let leases = leases.into_iter().map(describe).collect();
    Ok(json::ok(&LeaseList { leases, cursor }))
}

fn describe(state: LeaseState) -> LeaseReply {
    LeaseReply {
        lease: state.lease.id.to_string(),
        ttl: state.lease.ttl_seconds,
        remaining_ms: state.remaining_ms,
        keys: state.lease.keys,
    }
}

async fn revoke(call: &mut Call<'_>, strong: GuardedStrong<'_>) -> Result<FullResponse> {
    let lease = options::lease_id(call.route.key)?;
    let write = call.strong_write()?;
    call.query.finish()?;
    let done = strong.revoke(&call.context, lease, write).await?;
    let response = json::ok(&RevokeReply {
        lease: lease.to_string(),
        deleted: done.result,
    });
    Ok(records::with_write_headers(response, &done))
}

async fn lock(call: &mut Call<'_>, strong: GuardedStrong<'_>) -> Result<FullResponse> {
    let _permit = call.app.admit_waiter(call.context.caller.tenant())?;
    let key = Bytes::copy_from_slice(&call.key()?);
    let encoding = params::encoding(&mut call.query)?;
    call.query.finish()?;
    // `received` keeps its memory reservation while the request waits.
    let received = call.read_json().await?;
    let body: LockBody = parse(&received.bytes)?;
    let encoding = body.encoding.unwrap_or(encoding);
    let request = LockRequest {
        key,
        lease: options::lease_field("lease", &body.lease)?,
        value: decode_value(body.value.unwrap_or_default(), encoding)?,
        wait: Duration::from_millis(body.wait_ms),
        term: 0,
    };
    // The box keeps the copies of this future out of the future of every request.
    let attempts = Box::pin(strong.lock(&call.context, request));
    let token = match body.wait_ms {
        0 => attempts.await,
        _ => ends_with_client(attempts).await,
    };
    let token = token?.to_string();
    Ok(json::ok(&LockReply { token }))
}

async fn unlock(call: &mut Call<'_>, strong: GuardedStrong<'_>) -> Result<FullResponse> {
    let key = Bytes::copy_from_slice(&call.key()?);
    let write = call.strong_write()?;
    let token = options::revision_parameter(&mut call.query, "token")?;
    call.query.finish()?;
    let token = token.ok_or_else(|| {
        invalid_parameter(
            "token",
            "is required; pass the token that the lock returned",
        )
    })?;
    let done = strong.unlock(&call.context, key, token, write).await?;
    let token = token.to_string();
    let response = json::ok(&LockReply { token });
    Ok(records::with_write_headers(response, &done))
}
