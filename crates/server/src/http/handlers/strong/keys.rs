//! Handlers for one key of a strong namespace: raw values, JSON values and counters.
//!
//! The entity tag of a value is its revision, and the preconditions of a write become conditions of
//! its transaction.

use std::mem::take;
use std::sync::Arc;

use bytes::Bytes;
use hyper::StatusCode;
use hyper::header::{self, HeaderMap, HeaderName};
use ringwood_api::error::Code;
use ringwood_api::json::{CountBody, CounterReply};
use ringwood_node::{Put, Ttl};
use ringwood_service::ServiceError;
use ringwood_service::data::{Committed, Download, KeyState, LargeValue, StrongWrite, Upload};
use ringwood_service::operations::GuardedStrong;
use ringwood_strong::model::{Check, LeaseId, OpResult, Operation, Record, limits};

use super::{options, records};
use crate::http::handlers::call::Call;
use crate::http::handlers::large::{self, RawValue};
use crate::http::handlers::{kv, raw};
use crate::http::request::json::parse_optional;
use crate::http::request::params;
use crate::http::request::preconditions::{self, Verdict};
use crate::http::response::headers::EXPIRES_AT;
use crate::http::response::problem::{Problem, Result};
use crate::http::response::{FullResponse, empty, json};

const CREATE_REVISION: HeaderName = HeaderName::from_static("ringwood-create-revision");
const NAMESPACE_ID: HeaderName = HeaderName::from_static("ringwood-namespace-id");
const LEASE: HeaderName = HeaderName::from_static("ringwood-lease");

pub(super) async fn raw_get(mut call: Call<'_>, strong: GuardedStrong<'_>) -> Result<FullResponse> {
    let version = call.query.take("version")?;
    let (key, state) = read(&mut call, strong).await?;
    let mut headers = HeaderMap::with_capacity(12);
    headers.extend(records::read_headers(&state));
    let record = existing(state)?;
    if version.is_some_and(|version| version != record.revision.to_string()) {
        return Err(ServiceError::no_such_version().into());
    }
    let etag = records::etag(record.revision);
    let large = LargeValue::of_record(&record);
    let len = (large.as_ref()).map_or(record.value.len(), |large| raw::large_len(large.size()));
    let wanted = raw::wanted(call.method, &call.headers, etag.as_bytes(), len)?;
    headers.insert(header::ETAG, etag);
    if call.headers.if_none_match.is_some() {
        // Revisions start again in a new namespace of the same name, so a cache needs both.
        headers.insert(NAMESPACE_ID, strong.namespace().id().get().into());
    }
    headers.insert(CREATE_REVISION, record.created.get().into());
    headers.extend(record.lease.map(|lease| (LEASE, lease.get().into())));
    headers.extend(record.expires_at.map(|time| (EXPIRES_AT, time.into())));
    if let Some(value) = large {
        let download = Download::new(Arc::clone(strong.namespace()), key, value)?;
        let (app, context, method) = (call.app, &call.context, call.method);
        let response = raw::respond_large(app, context, method, headers, download, wanted);
        return Box::pin(response).await;
    }
    let content_type = raw::content_type(record.content_type.as_deref());
    Ok(raw::respond(headers, content_type, record.value, wanted))
}

pub(super) async fn json_get(
    mut call: Call<'_>,
    strong: GuardedStrong<'_>,
) -> Result<FullResponse> {
    let encoding = params::encoding(&mut call.query)?;
    let (key, state) = read(&mut call, strong).await?;
    let headers = records::read_headers(&state);
    let record = existing(state)?;
    if LargeValue::of_record(&record).is_none() {
        kv::check_encoding(&record.value, encoding)?;
    }
    let etag = records::etag(record.revision);
    let mut response = match preconditions::evaluate(&call.headers, Some(etag.as_bytes()))? {
        Verdict::NotModified => empty(StatusCode::NOT_MODIFIED),
        Verdict::Proceed => {
            let entry = records::entry(&key, record, encoding, call.app.service.now());
            json::ok(&records::versioned(entry))
        }
    };
    response.headers_mut().extend(headers);
    Ok(response)
}

pub(super) async fn counter_get(
    mut call: Call<'_>,
    strong: GuardedStrong<'_>,
) -> Result<FullResponse> {
    let (_, state) = read(&mut call, strong).await?;
    let value = state.counter()?.ok_or_else(|| not_found(&state))?.into();
    let mut response = json::ok(&CounterReply { value });
    response.headers_mut().extend(records::read_headers(&state));
    Ok(response)
}

async fn read(call: &mut Call<'_>, strong: GuardedStrong<'_>) -> Result<(Bytes, KeyState)> {
    let key = Bytes::copy_from_slice(&call.key()?);
    let options = options::read(call)?;
    call.query.finish()?;
    let state = strong.get(&call.context, key.clone(), options).await?;
    Ok((key, state))
}

fn existing(mut state: KeyState) -> Result<Record> {
    state.record.take().ok_or_else(|| not_found(&state))
}

fn not_found(state: &KeyState) -> Box<Problem> {
    let headers = records::read_headers(state).into_iter();
    headers.fold(Problem::no_value(), |problem, (name, value)| {
        problem.header(name, value)
    })
}

/// The parameters that every write of one key has.
struct KeyWrite {
    key: Bytes,
    checks: Vec<Check>,
    write: StrongWrite,
}

impl KeyWrite {
    fn decode(call: &mut Call<'_>) -> Result<Self> {
        Ok(Self {
            key: Bytes::copy_from_slice(&call.key()?),
            checks: options::preconditions(&call.headers)?,
            write: options::write(call)?,
        })
    }

    /// Decodes the remaining parameters of a put. The returned put has no value yet.
    fn decode_put(&self, call: &mut Call<'_>) -> Result<(Put, Option<LeaseId>)> {
        let put = Put {
            key: self.key.clone(),
            ttl: params::ttl(&mut call.query)?,
            ..Put::default()
        };
        let lease = call.query.take("lease")?;
        call.query.finish()?;
        Ok((put, lease.as_deref().map(options::lease_id).transpose()?))
    }
}

pub(super) async fn raw_put(mut call: Call<'_>, strong: GuardedStrong<'_>) -> Result<FullResponse> {
    let target = KeyWrite::decode(&mut call)?;
    let (mut put, lease) = target.decode_put(&mut call)?;
    put.content_type = params::content_type(&call.headers)?;
    let KeyWrite { checks, write, .. } = target;
    let done = match large::read_value(&mut call, strong.namespace()).await? {
        // `received` keeps its memory reservation until the write is done.
        RawValue::Small(mut received) => {
            put.value = take(&mut received.bytes);
            let put = strong.put_operation(put, lease)?;
            strong.write(&call.context, put, &checks, write).await?
        }
        RawValue::Large(prefix) => {
            let upload = Upload::strong(put, lease, checks, write);
            let uploaded = Box::pin(large::upload(call, strong.namespace(), upload, prefix));
            uploaded.await?.into_strong()?
        }
    };
    let mut response = empty(StatusCode::NO_CONTENT);
    if let OpResult::Stored {
        revision,
        expires_at,
    } = done.result
    {
        let headers = response.headers_mut();
        headers.reserve(8);
        headers.insert(header::ETAG, records::etag(revision));
        headers.extend(expires_at.map(|time| (EXPIRES_AT, time.into())));
    }
    Ok(records::with_write_headers(response, &done))
}

pub(super) async fn json_put(
    mut call: Call<'_>,
    strong: GuardedStrong<'_>,
) -> Result<FullResponse> {
    let encoding = params::encoding(&mut call.query)?;
    let target = KeyWrite::decode(&mut call)?;
    let (mut put, lease) = target.decode_put(&mut call)?;
    let _received = kv::read_put(&mut call, &mut put, encoding).await?;
    let put = strong.put_operation(put, lease)?;
    let done = strong
        .write(&call.context, put, &target.checks, target.write)
        .await?;
    Ok(json_written(&target.key, &done))
}

pub(super) async fn raw_delete(call: Call<'_>, strong: GuardedStrong<'_>) -> Result<FullResponse> {
    let (_, done) = delete(call, strong).await?;
    let response = empty(StatusCode::NO_CONTENT);
    Ok(records::with_write_headers(response, &done))
}

pub(super) async fn json_delete(call: Call<'_>, strong: GuardedStrong<'_>) -> Result<FullResponse> {
    let (key, done) = delete(call, strong).await?;
    Ok(json_written(&key, &done))
}

async fn delete(
    mut call: Call<'_>,
    strong: GuardedStrong<'_>,
) -> Result<(Bytes, Committed<OpResult>)> {
    let KeyWrite { key, checks, write } = KeyWrite::decode(&mut call)?;
    call.query.finish()?;
    let delete = Operation::Delete { key: key.clone() };
    let done = strong.write(&call.context, delete, &checks, write).await?;
    Ok((key, done))
}

fn json_written(key: &[u8], done: &Committed<OpResult>) -> FullResponse {
    let reply = records::written(key, &done.result, done.revision);
    records::with_write_headers(json::ok(&reply), done)
}

pub(super) async fn increment(
    mut call: Call<'_>,
    strong: GuardedStrong<'_>,
) -> Result<FullResponse> {
    let KeyWrite {
        key,
        checks,
        mut write,
    } = KeyWrite::decode(&mut call)?;
    let ttl: Ttl = params::ttl(&mut call.query)?;
    call.query.finish()?;
    let CountBody { by, id, actor } = parse_optional(&call.read_json().await?.bytes)?;
    if actor.is_some() {
        let detail = "a counter in a strong namespace has no actor; omit the field `actor`";
        return Err(Problem::new(Code::ParameterInvalid, detail));
    }
    if let Some(id) = id {
        let limit = limits::IDEMPOTENCY_KEY_LEN_MAX;
        if write.idempotency_key.is_some() || !(1..=limit).contains(&id.len()) {
            let detail = format!(
                "`id` is the idempotency key of the increment, so it must have 1 to {limit} bytes \
                 and cannot be combined with an Idempotency-Key header"
            );
            return Err(Problem::new(Code::ParameterInvalid, detail));
        }
        write.idempotency_key = Some(id.into());
    }
    let expiry = strong.expiry(ttl)?;
    let increment = Operation::Increment { key, by, expiry };
    let done = strong
        .write(&call.context, increment, &checks, write)
        .await?;
    let OpResult::Counted { value, .. } = done.result else {
        return Err(ServiceError::unexpected_write_reply().into());
    };
    let value = value.into();
    let response = json::ok(&CounterReply { value });
    Ok(records::with_write_headers(response, &done))
}
