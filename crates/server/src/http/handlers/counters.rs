//! Handlers for `/v1/counters`: read, increment and delete a counter.

use bytes::Bytes;
use ringwood_api::error::Code;
use ringwood_api::json::CountBody;
use ringwood_service::data::Increment;
use ringwood_types::Incarnation;

use super::call::Call;
use super::ignored::{Ignored, chosen_key};
use super::replies;
use crate::http::request::json::parse_optional;
use crate::http::request::params;
use crate::http::response::FullResponse;
use crate::http::response::problem::{Problem, Result};

const COUNTER_REPLY: &str = "Ringwood-Actor Ringwood-Replicas Ringwood-Replica-Nodes Ringwood-Hints
    Ringwood-Revision Idempotent-Replayed";

actions! {
    /// Read a counter
    GET "/v1/counters/{key}" "/v1/namespaces/{ns}/counters/{key}" => get,
        "counter_get" Read CounterGet, reply: json::<CounterReply>(),
        query: "key64 r w sloppy read max_stale_ms min_revision", reply_headers: COUNTER_REPLY;
    /// Increment or decrement a counter
    POST "/v1/counters/{key}" "/v1/namespaces/{ns}/counters/{key}" => increment,
        "counter_count" KeyWrite CounterIncrement, body: optional_json::<CountBody>(),
        reply: json::<CounterReply>(), query: "key64 r w sloppy durability ttl expires_at",
        headers: "If-Match If-None-Match Idempotency-Key", reply_headers: COUNTER_REPLY,
        may_be_held: true;
    /// Delete a counter
    DELETE "/v1/counters/{key}" "/v1/namespaces/{ns}/counters/{key}" => delete,
        "counter_delete" KeyWrite CounterDelete, reply: json::<WriteReply>(),
        query: "key64 r w sloppy durability", headers: KEY_WRITE, reply_headers: STRONG_WRITE_REPLY;
}

async fn get(call: &mut Call<'_>) -> Result<FullResponse> {
    let (namespace, key) = (call.named_namespace()?, call.key()?);
    let (keys, options) = (call.keys(&namespace), call.get_options()?);
    replies::counter(call, keys.get_counter(&call.context, &key, options).await?)
}

async fn increment(call: &mut Call<'_>) -> Result<FullResponse> {
    let namespace = call.named_namespace()?;
    let key = Bytes::copy_from_slice(&call.key()?);
    let ttl = params::put_ttl(&mut call.query)?;
    let writer = call.writer(call.keys(&namespace))?;
    let received = call.read_json().await?;
    let body: CountBody = parse_optional(&received.bytes)?;
    let actor = body.actor.map(|actor| actor.parse().map(Incarnation::new));
    let actor = actor.transpose().map_err(|_| {
        let detail = "the field `actor` must be the value of a Ringwood-Actor response header";
        Problem::new(Code::ParameterInvalid, detail)
    })?;
    let header = chosen_key(call.headers);
    let (by, id) = (body.by, body.id.map(Bytes::from));
    let ignored = Ignored {
        idempotency_key: header.is_some() && id.as_deref().or(header) != header,
        ..Ignored::of(call)
    };
    let default_id = header.map(Bytes::copy_from_slice);
    let increment = Increment { by, ttl, id, actor };
    let incremented = writer.increment(&call.context, key, increment, default_id);
    replies::increment(call, incremented.await?, ignored)
}

async fn delete(call: &mut Call<'_>) -> Result<FullResponse> {
    let (namespace, key) = (call.named_namespace()?, call.key()?);
    let writer = call.writer(call.keys(&namespace))?;
    let deleted = writer.delete_counter(&call.context, Bytes::copy_from_slice(&key));
    let applied = deleted.await?;
    Ok(replies::write(call, &key, applied))
}
