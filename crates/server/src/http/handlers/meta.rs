//! What the server tells about itself: health, metrics, its API, and a first page.

use bytes::Bytes;
use hyper::Response;
use hyper::header::{self, HeaderValue};
use ringwood_node::NodeError;

use crate::cluster::Picture;
use crate::http::app::FullResponse;
use crate::http::handlers::call::Call;
use crate::http::openapi;
use crate::http::response::problem::{Code, Problem, Result};
use crate::http::transport::response_body::AnswerBody;
use ringwood_api::json::NodeState as State;
use ringwood_service::telemetry::Page;
use ringwood_service::telemetry::engine_metrics;

const WELCOME: &str = "\
Ringwood: a key-value store.

  curl -T photo.jpg        localhost:7400/kv/photos/1      store bytes
  curl -O                  localhost:7400/kv/photos/1      get them back
  curl -X DELETE           localhost:7400/kv/photos/1      remove them
  curl 'localhost:7400/v1/kv?prefix=photos/&keys_only=true'   list keys, in order

JSON lives below /v1/, its description in /openapi.json; health in /livez and /readyz, metrics in
/metrics. The whole API is in docs/api.md.
";

/// The process runs and answers.
pub(crate) fn live(call: Call<'_>) -> Result<FullResponse> {
    call.query.finish()?;
    Ok(text("text/plain; charset=utf-8", "ok\n"))
}

/// Requests can be sent here.
pub(crate) async fn ready(call: Call<'_>) -> Result<FullResponse> {
    call.query.finish()?;
    let told = match call.app.state().0 {
        State::Ready => "ready\n",
        // Reads and deletes are what makes room: whoever takes a full node out of service stops both.
        State::DiskFull => {
            "ready, but the disk is full: reads and deletes only, until there is room\n"
        }
        State::Failed => {
            let failure = call.app.node.engine().failure();
            let why = failure.map(|failure| failure.to_string());
            return Err(Problem::new(Code::StoreFailed, why.unwrap_or_default()));
        }
        State::Waiting => {
            let picture = Picture::take(call.app).await.ok();
            let why = picture.and_then(|picture| picture.why_it_waits());
            return Err(why.map_or_else(
                || NodeError::NoView.into(),
                |why| Problem::new(Code::Unavailable, why),
            ));
        }
        State::Stopping | State::Unknown => {
            return Err(Problem::new(Code::Unavailable, "the server is stopping"));
        }
    };
    Ok(text("text/plain; charset=utf-8", told))
}

pub(crate) async fn metrics(call: Call<'_>) -> Result<FullResponse> {
    call.query.finish()?;
    let mut page = Page::default();
    call.app.metrics.render(&mut page);
    call.app.ring.render(&mut page);
    page.single(
        "ringwood_http_answer_bytes",
        "gauge",
        "Bytes of answers that clients have not taken yet.",
        call.app.answers.held(),
    );
    page.single(
        "ringwood_http_body_bytes",
        "gauge",
        "Bytes of long request bodies in memory.",
        call.app.bodies.held(),
    );
    page.single(
        "ringwood_cluster_clock_ahead_milliseconds",
        "gauge",
        "By how much this node's time is ahead of most other nodes'. Beyond 500 others give writes their versions.",
        call.app.node.lead().as_millis(),
    );
    page.single(
        "ringwood_cluster_clock_behind_milliseconds",
        "gauge",
        "By how much this node's clock is behind most other nodes' time.",
        call.app.node.lag().as_millis(),
    );
    page.single(
        "ringwood_start_time_seconds",
        "gauge",
        "When the server began to serve, in seconds since the Unix epoch.",
        call.app.health.started_at() / 1000,
    );
    engine_metrics::render(&call.app.node, &mut page);
    // A node that has left its cluster still has numbers of its own.
    if let Ok(picture) = Picture::take(call.app).await {
        picture.render(&mut page);
    }
    Ok(text(
        "text/plain; version=0.0.4; charset=utf-8",
        page.into_text(),
    ))
}

pub(crate) fn openapi(call: Call<'_>) -> Result<FullResponse> {
    call.query.finish()?;
    Ok(text("application/json", openapi::document()))
}

pub(crate) fn welcome(call: Call<'_>) -> Result<FullResponse> {
    call.query.finish()?;
    Ok(text("text/plain; charset=utf-8", WELCOME))
}

fn text(kind: &'static str, body: impl Into<Bytes>) -> FullResponse {
    let mut response = Response::new(AnswerBody::from(body.into()));
    response
        .headers_mut()
        .insert(header::CONTENT_TYPE, HeaderValue::from_static(kind));
    response
}
