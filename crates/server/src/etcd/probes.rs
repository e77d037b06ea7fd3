//! The paths `/version`, `/health` and `/readyz`, which need no credentials.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hyper::body::Incoming;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::{Method, Request, StatusCode};
use ringwood_service::admission::Deadline;
use ringwood_service::{Protocol, RequestContext};
use serde_json::json;

use super::cluster::VERSION;
use crate::http::app::App;
use crate::http::remote::Remote;
use crate::http::request::body::RequestBody;
use crate::http::request::headers::KnownHeaders;
use crate::http::response::FullResponse;
use crate::http::router::ResponseFuture;

/// How long a health check waits for a leader. An ordinary election takes less.
const LEADER_TIMEOUT: Duration = Duration::from_secs(3);
const JSON: &str = "application/json";

pub(super) fn owns(request: &Request<Incoming>) -> bool {
    request.method() == Method::GET
        && matches!(request.uri().path(), "/version" | "/health" | "/readyz")
}

pub(super) fn serve(remote: &Remote, request: Request<Incoming>) -> ResponseFuture {
    let (parts, body) = request.into_parts();
    RequestBody::new(body, parts.version, &KnownHeaders::of(&parts.headers)).discard();
    if parts.uri.path() == "/version" {
        let body = json!({"etcdcluster": VERSION, "etcdserver": VERSION, "storage": VERSION});
        return ResponseFuture::Ready(Some(response(JSON, body.to_string())));
    }
    let app = Arc::clone(&remote.app);
    let caller = remote.caller(Protocol::Etcd, &parts.headers);
    ResponseFuture::boxed(async move {
        let context = RequestContext {
            caller: &caller,
            deadline: Deadline::after(LEADER_TIMEOUT),
            request_id: "",
        };
        let is_local = parts
            .uri
            .query()
            .is_some_and(|query| query.split('&').any(|pair| pair == "serializable=true"));
        let fault = find_fault(&app, &context, is_local).await;
        let mut response = if parts.uri.path() == "/health" {
            let body =
                json!({"health": fault.is_none().to_string(), "reason": fault.unwrap_or_default()});
            response(JSON, body.to_string())
        } else {
            response(
                "text/plain; charset=utf-8",
                format!("{}\n", fault.unwrap_or("ok")),
            )
        };
        if fault.is_some() {
            *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
        }
        response
    })
}

async fn find_fault(
    app: &App,
    context: &RequestContext<'_>,
    is_local: bool,
) -> Option<&'static str> {
    if let Err(error) = app.admin.status().readiness(context).await {
        return Some(error.code().as_str());
    }
    let is_healthy = is_local
        || app
            .service
            .etcd_cluster()
            .has_leader(&context.deadline)
            .await;
    (!is_healthy).then_some("RAFT NO LEADER")
}

fn response(content_type: &'static str, body: String) -> FullResponse {
    let mut response = FullResponse::new(Bytes::from(body).into());
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}
