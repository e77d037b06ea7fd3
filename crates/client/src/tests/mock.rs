//! A scripted HTTP server on a loopback port, which records its requests.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::HeaderMap;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use ringwood_api::error::{Code, Outcome, ProblemBody};
use serde_json::Value;
use tokio::net::{TcpListener, TcpSocket};

/// A request that a mock has received.
#[derive(Clone, Debug)]
pub(super) struct Seen {
    pub(super) method: String,
    pub(super) path: String,
    pub(super) headers: HeaderMap,
}

#[derive(Clone)]
pub(super) enum Reply {
    Send(u16, Vec<(&'static str, String)>, String),
    /// Closes the connection after it has read the request.
    Close,
    Hang,
}

impl Reply {
    pub(super) fn bare(status: u16, body: &str) -> Self {
        Self::Send(status, Vec::new(), body.to_owned())
    }

    pub(super) fn value(body: &str) -> Self {
        Self::bare(200, body).with("ringwood-replicas", "1/1")
    }

    pub(super) fn stored() -> Self {
        Self::bare(204, "").with("ringwood-replicas", "1/1")
    }

    pub(super) fn json(body: &Value) -> Self {
        let reply = Self::bare(200, &body.to_string()).with("x-request-id", "1");
        reply.with("content-type", "application/json")
    }

    pub(super) fn problem(code: Code, outcome: Outcome) -> Self {
        let body = ProblemBody::new(code, "scripted", Some(outcome), "1");
        let reply = Self::bare(code.status(), &serde_json::to_string(&body).unwrap());
        reply.with("content-type", "application/problem+json")
    }

    pub(super) fn with(mut self, name: &'static str, value: &str) -> Self {
        if let Self::Send(_, headers, _) = &mut self {
            headers.push((name, value.to_owned()));
        }
        self
    }
}

type Script = dyn Fn(&Seen) -> Reply + Send + Sync;

/// A mock that runs until its runtime ends.
pub(super) struct Mock {
    pub(super) address: String,
    seen: Arc<Mutex<Vec<Seen>>>,
}

impl Mock {
    pub(super) async fn start(script: impl Fn(&Seen) -> Reply + Send + Sync + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let seen = Arc::<Mutex<Vec<Seen>>>::default();
        let log = Arc::clone(&seen);
        let script: Arc<Script> = Arc::new(move |request: &Seen| {
            log.lock().unwrap().push(request.clone());
            script(request)
        });
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let script = Arc::clone(&script);
                let service = service_fn(move |request| respond(Arc::clone(&script), request));
                tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service));
            }
        });
        Self { address, seen }
    }

    /// Answers writes with `writes` in order, and reports every namespace as being in `mode`.
    pub(super) async fn for_writes(mode: &'static str, writes: Vec<Reply>) -> Self {
        let writes = Mutex::new(writes.into_iter());
        let namespace = serde_json::json!({ "name": "app", "policy": { "mode": mode } });
        let script = move |request: &Seen| match &*request.method {
            "GET" => Reply::json(&namespace),
            _ => writes.lock().unwrap().next().unwrap_or(Reply::stored()),
        };
        Self::start(script).await
    }

    pub(super) fn seen(&self, is_wanted: impl Fn(&Seen) -> bool) -> Vec<Seen> {
        let seen = self.seen.lock().unwrap();
        seen.iter().filter(|one| is_wanted(one)).cloned().collect()
    }

    pub(super) fn writes(&self) -> Vec<Seen> {
        self.seen(|request| request.method != "GET")
    }
}

async fn respond(
    script: Arc<Script>,
    request: hyper::Request<Incoming>,
) -> Result<hyper::Response<Full<Bytes>>, &'static str> {
    let (head, body) = request.into_parts();
    body.collect().await.map_err(|_| "incomplete body")?;
    let seen = Seen {
        method: head.method.to_string(),
        path: head.uri.to_string(),
        headers: head.headers,
    };
    match script(&seen) {
        Reply::Close => Err("scripted"),
        Reply::Hang => std::future::pending().await,
        Reply::Send(status, headers, body) => {
            let mut response = hyper::Response::builder().status(status);
            for (name, value) in headers {
                response = response.header(name, value);
            }
            Ok(response.body(body.into()).unwrap())
        }
    }
}

/// Returns an address that refuses connections for as long as the socket exists.
pub(super) fn closed_port() -> (TcpSocket, String) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let address = socket.local_addr().unwrap().to_string();
    (socket, address)
}

pub(super) async fn until(mut condition: impl AsyncFnMut() -> bool) {
    let wait = async {
        while !condition().await {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    let waited = tokio::time::timeout(Duration::from_secs(60), wait).await;
    waited.expect("the condition holds in time");
}
