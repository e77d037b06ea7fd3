//! Handlers for `/v1/counters`: read, increment and delete a counter.

use bytes::Bytes;
use hyper::header::HeaderName;
use ringwood_api::error::Code;
use ringwood_api::json::{CountBody, CounterReply};
use ringwood_service::data::{Counter, Increment};
use ringwood_types::Incarnation;

use super::call::Call;
use super::ignored::{Ignored, chosen_key, is_legacy_key};
use crate::http::request::json::parse_optional;
use crate::http::response::headers::replica_headers;
use crate::http::response::problem::{Problem, Result};
use crate::http::response::{FullResponse, entries, json};

const ACTOR: HeaderName = HeaderName::from_static("ringwood-actor");

pub(super) async fn get(mut call: Call<'_>) -> Result<FullResponse> {
    let key = call.key()?;
    let consistency = call.consistency()?;
    call.query.finish()?;
    let (counters, namespace) = (call.app.service.counters(), call.namespace_name()?);
    respond(
        counters
            .get(&call.context, namespace.as_deref(), &key, consistency)
            .await?,
    )
}

pub(super) async fn increment(mut call: Call<'_>) -> Result<FullResponse> {
    let key = Bytes::copy_from_slice(&call.key()?);
    let options = call.write_options()?;
    call.query.finish()?;
    let received = call.read_json().await?;
    let body: CountBody = parse_optional(&received.bytes)?;
    let actor = body.actor.map(|actor| actor.parse().map(Incarnation::new));
    let actor = actor.transpose().map_err(|_| {
        let detail = "the field `actor` must be the value of a Ringwood-Actor response header";
        Problem::new(Code::ParameterInvalid, detail)
    })?;
    let header = chosen_key(&call.headers);
    let default_id = header.filter(|key| !is_legacy_key(key, &call.headers));
    let id = (body.id.map(Bytes::from)).or_else(|| default_id.map(Bytes::copy_from_slice));
    let ignored = Ignored {
        idempotency_key: header.is_some_and(|header| id.as_deref() != Some(header)),
        ..Ignored::default()
    };
    let increment = Increment {
        by: body.by,
        id,
        actor,
    };
    let (counters, namespace) = (call.app.service.counters(), call.namespace_name()?);
    let counted = counters.increment(&call.context, namespace.as_deref(), key, increment, options);
    let mut response = respond(counted.await?)?;
    ignored.report(&mut response);
    Ok(response)
}

pub(super) async fn delete(mut call: Call<'_>) -> Result<FullResponse> {
    let namespace = call.namespace_name()?;
    let write = call.key_write()?;
    call.query.finish()?;
    let (counters, key) = (call.app.service.counters(), write.key.clone());
    let written = counters
        .delete(
            &call.context,
            namespace.as_deref(),
            key,
            write.causal_context,
            write.options,
        )
        .await?;
    Ok(json::ok(&entries::written(&write.key, written)))
}

fn respond(counter: Counter) -> Result<FullResponse> {
    match counter {
        Counter::Missing(missing) => Err(Problem::key_not_found(&missing)),
        Counter::Found { value, actor, acks } => {
            let mut response = json::ok(&CounterReply { value });
            let headers = response.headers_mut();
            headers.extend(replica_headers(&acks));
            headers.extend(actor.map(|actor| (ACTOR, actor.get().into())));
            Ok(response)
        }
    }
}
