//! Handlers for `CounterService`. An empty namespace selects the built-in one for counters.

use std::sync::Arc;

use ringwood_node::{Namespace, ReplicaAcks};
use ringwood_proto::v1 as pb;
use ringwood_service::data::{Counter, Increment};
use ringwood_service::operations::GuardedStrong;
use ringwood_service::{Result, ServiceError};
use ringwood_strong::model::{OpResult, Operation};
use ringwood_types::Incarnation;

use super::options::{self, non_empty};
use super::values;
use crate::grpc::call::Call;

pub(in crate::grpc) async fn get(
    call: &Call,
    request: pb::GetCounterRequest,
) -> Result<pb::GetCounterResponse> {
    let (context, name) = (call.context(), non_empty(request.namespace.as_str()));
    if let Some(namespace) = strong_namespace(call, name, &request.key)? {
        let strong = call.app.service.strong(&namespace)?;
        let options = options::strong_read(request.options)?;
        let state = strong.get(&context, request.key, options).await?;
        return Ok(pb::GetCounterResponse {
            counter: state.counter()?.map(|value| counter(value.into(), None)),
            replicas: None,
            shard_revision: state.revision.get(),
            stale: state.is_stale,
        });
    }
    let consistency = options::eventual_read(request.options)?;
    let counters = call.app.service.counters();
    let found = counters.get(&context, name, &request.key, consistency);
    let (counter, acks) = eventual_counter(found.await?);
    Ok(pb::GetCounterResponse {
        counter,
        replicas: Some(values::replicas(&acks)),
        ..pb::GetCounterResponse::default()
    })
}

pub(in crate::grpc) async fn increment(
    call: &Call,
    request: pb::IncrementCounterRequest,
) -> Result<pb::IncrementCounterResponse> {
    let (context, name) = (call.context(), non_empty(request.namespace.as_str()));
    if let Some(namespace) = strong_namespace(call, name, &request.key)? {
        return strong_increment(call, call.app.service.strong(&namespace)?, request).await;
    }
    options::reject_strong_only(&[
        ("ttl", request.ttl.is_some()),
        ("checks", !request.checks.is_empty()),
    ])?;
    let write = options::idempotent_write(request.options)?;
    let increment = Increment {
        by: request.delta.unwrap_or(1),
        id: write.idempotency_key,
        actor: request.actor.map(Incarnation::new),
    };
    let counters = call.app.service.counters();
    let counted = counters.increment(&context, name, request.key, increment, write.options);
    let (counter, acks) = eventual_counter(counted.await?);
    Ok(pb::IncrementCounterResponse {
        counter,
        replicas: Some(values::replicas(&acks)),
        ..pb::IncrementCounterResponse::default()
    })
}

async fn strong_increment(
    call: &Call,
    strong: GuardedStrong<'_>,
    request: pb::IncrementCounterRequest,
) -> Result<pb::IncrementCounterResponse> {
    if request.actor.is_some() {
        let detail = "a counter in a strong namespace has no actor; omit the field `actor`";
        return Err(options::invalid(detail));
    }
    let increment = Operation::Increment {
        key: request.key,
        by: request.delta.unwrap_or(1),
        expiry: strong.expiry(options::ttl(request.ttl)?)?,
    };
    let (context, checks) = (call.context(), options::checks(request.checks)?);
    let write = options::idempotent_write(request.options)?;
    let done = strong.write(&context, increment, &checks, write).await?;
    let OpResult::Counted { value, revision } = done.result else {
        return Err(ServiceError::unexpected_write_reply());
    };
    Ok(pb::IncrementCounterResponse {
        counter: Some(counter(value.into(), None)),
        replicas: None,
        revision: revision.get(),
        replayed: done.replayed,
    })
}

pub(in crate::grpc) async fn delete(
    call: &Call,
    request: pb::DeleteCounterRequest,
) -> Result<pb::DeleteCounterResponse> {
    let (context, name) = (call.context(), non_empty(request.namespace.as_str()));
    let key = request.key;
    if let Some(namespace) = strong_namespace(call, name, &key)? {
        let strong = call.app.service.strong(&namespace)?;
        let (delete, checks) = (Operation::Delete { key }, options::checks(request.checks)?);
        let write = options::idempotent_write(request.options)?;
        let done = strong.write(&context, delete, &checks, write).await?;
        return Ok(pb::DeleteCounterResponse {
            replicas: None,
            shard_revision: done.revision.get(),
            replayed: done.replayed,
        });
    }
    options::reject_strong_only(&[("checks", !request.checks.is_empty())])?;
    let options = options::eventual_write(request.options)?;
    let counters = call.app.service.counters();
    let written = counters.delete(&context, name, key, None, options).await?;
    Ok(pb::DeleteCounterResponse {
        replicas: Some(values::replicas(&written.acks)),
        ..pb::DeleteCounterResponse::default()
    })
}

/// Returns the namespace if the request names one, and that one is strong.
fn strong_namespace(call: &Call, name: Option<&str>, key: &[u8]) -> Result<Option<Arc<Namespace>>> {
    let namespace = name.map(|name| call.namespace_of(name, key)).transpose()?;
    Ok(namespace.filter(|namespace| namespace.policy().is_strong()))
}

fn eventual_counter(state: Counter) -> (Option<pb::Counter>, ReplicaAcks) {
    match state {
        Counter::Found { value, actor, acks } => (Some(counter(value, actor)), acks),
        Counter::Missing(missing) => (None, missing.acks),
    }
}

fn counter(sum: i128, actor: Option<Incarnation>) -> pb::Counter {
    let nearest = if sum < 0 { i64::MIN } else { i64::MAX };
    let value = i64::try_from(sum).ok();
    pb::Counter {
        value: value.unwrap_or(nearest),
        wide_value: value.is_none().then(|| sum.to_string()),
        actor: actor.map(Incarnation::get),
    }
}
