//! Answers health probes while a node waits for its cluster and has no store to serve.
//!
//! An orchestrator restarts a container whose liveness probe fails, although a node may rightly wait
//! for its peers for a long time. `/livez` therefore succeeds, and every other request gets 503.
//! The responses reveal nothing about the node, so they need no token.

use std::convert::Infallible;
use std::future::{Future, ready};
use std::io;
use std::os::fd::AsFd;
use std::time::Duration;

use bytes::Bytes;
use hyper::body::Incoming;
use hyper::header::{self, HeaderValue};
use hyper::service::service_fn;
use hyper::{Method, Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto::Builder;
use ringwood_api::error::Code;
use ringwood_env::{Random, SystemRandom};
use ringwood_service::network::AllowList;
use tokio::net::{TcpListener, TcpSocket};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::{BACKLOG, BindError, BoundListener};
use crate::http::request::request_id::REQUEST_ID;
use crate::http::response::problem::Problem;
use crate::http::transport::response_body::ResponseBody;

/// The time after which a connection is closed.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause after a failed `accept`, which usually means a lack of file descriptors or memory.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
const DETAIL: &str =
    "this node is starting or is waiting to join its cluster; its log has the reason";

impl BoundListener {
    /// Runs `startup` and answers health probes meanwhile. Afterwards, new connections wait until a
    /// server starts.
    ///
    /// # Errors
    /// Fails if the port cannot start listening. `startup` has then not run.
    pub async fn answer_probes_during<T>(
        &self,
        startup: impl Future<Output = T>,
    ) -> Result<T, BindError> {
        let address = self.address();
        let listener = self.listen_on_duplicate();
        let listener = listener.map_err(|source| BindError::Io { address, source })?;
        tokio::select! {
            result = startup => Ok(result),
            never = accept(listener, self.config.limits.connections, &self.config.allow_from) => match never {},
        }
    }

    /// Listens through a second descriptor, so that the port stays bound when the listener closes.
    fn listen_on_duplicate(&self) -> io::Result<TcpListener> {
        let duplicate = self.http.socket.as_fd().try_clone_to_owned()?;
        let socket = TcpSocket::from_std_stream(duplicate.into());
        socket.set_reuseaddr(true)?;
        socket.listen(BACKLOG)
    }
}

async fn accept(
    listener: TcpListener,
    connections_max: usize,
    allow_from: &AllowList,
) -> Infallible {
    let mut connections = Connections::default();
    loop {
        while connections.0.try_join_next().is_some() {}
        if connections.0.len() >= connections_max {
            connections.0.join_next().await;
        }
        let Ok((stream, client)) = listener.accept().await else {
            sleep(ACCEPT_PAUSE).await;
            continue;
        };
        if !allow_from.admits(client.ip()) {
            continue;
        }
        connections.0.spawn(async move {
            let mut builder = Builder::new(TokioExecutor::new());
            builder.http1().keep_alive(false);
            let service = service_fn(|request| ready(Ok::<_, Infallible>(respond(&request))));
            let connection = builder.serve_connection(TokioIo::new(stream), service);
            // A failed connection concerns only its client.
            let _ = timeout(CONNECTION_TIMEOUT, connection).await;
        });
    }
}

/// The open connections. They outlive the accept loop, so that a probe in flight gets its response.
#[derive(Default)]
struct Connections(JoinSet<()>);

impl Drop for Connections {
    fn drop(&mut self) {
        self.0.detach_all();
    }
}

fn respond(request: &Request<Incoming>) -> Response<ResponseBody> {
    let is_read = matches!(*request.method(), Method::GET | Method::HEAD);
    let request_id = format!("{:016x}", SystemRandom.next_u64());
    let mut response = if is_read && request.uri().path() == "/livez" {
        let mut response = Response::new(ResponseBody::from(Bytes::from_static(b"ok\n")));
        let text = HeaderValue::from_static("text/plain; charset=utf-8");
        response.headers_mut().insert(header::CONTENT_TYPE, text);
        response
    } else {
        Problem::new(Code::Unavailable, DETAIL).into_response(&request_id, !is_read)
    };
    let headers = response.headers_mut();
    // Clients fail over only if this header shows that a node, and not a proxy, has refused.
    let request_id = HeaderValue::from_str(&request_id).expect("digits are valid in a header");
    headers.insert(REQUEST_ID, request_id);
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    headers.insert(
        header::X_CONTENT_TYPE_OPTIONS,
        HeaderValue::from_static("nosniff"),
    );
    response
}
