//! `/v1/counters/…`: numbers that many count at once, whatever nodes they ask.

use std::sync::Arc;

use bytes::Bytes;
use hyper::StatusCode;
use ringwood_node::{ConflictPolicy, KeyReply, Namespace, Request};
use ringwood_types::Incarnation;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::http::app::FullResponse;
use crate::http::handlers::call::{Call, key_reply, misfit, not_found};
use crate::http::handlers::namespaces;
use crate::http::request::params as request;
use crate::http::response::json;
use crate::http::response::problem::{Code, Outcome, Problem, Result};

/// What they are, and where they are that are asked for without a namespace.
const NAMESPACE: &str = "counters";

/// What to count.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct CountBody {
    /// How much more, or less; 1 if it is not said.
    #[serde(default = "one")]
    by: i64,
    /// Names it: sent again with the same id within an hour, it counts once while the replicas stay the same.
    id: Option<String>,
    /// Who is to count it, as the header `Ringwood-Actor` has said: then it counts once also where replicas change.
    actor: Option<String>,
}

const fn one() -> i64 {
    1
}

/// What a counter says.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct CounterReply {
    #[schema(value_type = i64)]
    value: i128,
}

/// The namespace of a counter; the one that is there for all is made when somebody writes.
async fn namespace(call: &Call<'_>, writes: bool) -> Result<Option<Arc<Namespace>>> {
    namespaces::of_kind(call, NAMESPACE, ConflictPolicy::PnCounter, writes).await
}

pub(crate) async fn get(mut call: Call<'_>) -> Result<FullResponse> {
    let key = request::key(call.route.key, &mut call.query)?;
    let consistency = request::consistency(&call.head, &mut call.query)?;
    call.query.finish()?;
    let Some(namespace) = namespace(&call, false).await? else {
        return Err(not_found(None, &Default::default()));
    };
    let node = &call.app.node;
    let step = node.get(consistency, &namespace, &key);
    let actor = node.actor(&namespace, &key);
    tell(key_reply(call.finish(step).await?)?, actor)
}

pub(crate) async fn count(mut call: Call<'_>) -> Result<FullResponse> {
    let key = Bytes::copy_from_slice(&request::key(call.route.key, &mut call.query)?);
    let terms = call.terms()?;
    call.query.finish()?;
    let received = call.read_json().await?;
    let body: CountBody = match received.bytes.is_empty() {
        true => CountBody {
            by: one(),
            id: None,
            actor: None,
        },
        false => json::parse(&received.bytes)?,
    };
    if body.id.as_ref().is_some_and(String::is_empty) {
        let detail = "an empty id names nothing: leave it out, or give each count one of its own";
        return Err(Problem::new(Code::JsonInvalid, detail));
    }
    let actor = body.actor.map(|actor| actor.parse().map(Incarnation::new));
    let actor = actor.transpose().map_err(|_| {
        Problem::new(
            Code::JsonInvalid,
            "an actor is what the header Ringwood-Actor has said",
        )
    })?;
    let namespace = namespace(&call, true).await?.ok_or_else(misfit)?;
    let next = call.app.node.actor(&namespace, &key);
    let may_be_repeated = body.id.is_some();
    let request = Request::Count {
        namespace,
        key,
        by: body.by,
        id: body.id.map(Bytes::from),
        actor,
        durability: terms.durability,
    };
    match call.write(terms.consistency, request).await {
        // Its actor alone knows whether an earlier try was counted (CAUSALITY rule 21).
        Err(problem) if may_be_repeated && problem.code == Code::InsufficientReplicas => {
            Err(problem.with_outcome(Some(Outcome::Unknown)))
        }
        counted => tell(counted?, next),
    }
}

pub(crate) async fn delete(mut call: Call<'_>) -> Result<FullResponse> {
    let namespace = namespace(&call, true).await?.ok_or_else(misfit)?;
    let target = call.target_in(namespace)?;
    call.query.finish()?;
    let key = target.key.clone();
    let reply = call.delete(target).await?;
    let reply = json::WriteReply::new(&key, reply).ok_or_else(misfit)?;
    Ok(json::respond(StatusCode::OK, &reply))
}

fn tell(reply: KeyReply, actor: Option<Incarnation>) -> Result<FullResponse> {
    let entry = match reply {
        KeyReply::Entry(entry) => entry,
        KeyReply::Missing { context, answered } => return Err(not_found(context, &answered)),
        _ => return Err(misfit()),
    };
    let value = std::str::from_utf8(entry.value()).ok();
    let value = value.and_then(|text| text.parse().ok());
    let reply = CounterReply {
        value: value.ok_or_else(misfit)?,
    };
    let mut response = json::respond(StatusCode::OK, &reply);
    let headers = crate::http::response::headers::headers(entry.answered());
    response.headers_mut().extend(headers);
    if let Some(actor) = actor {
        response
            .headers_mut()
            .insert("ringwood-actor", actor.get().into());
    }
    Ok(response)
}
