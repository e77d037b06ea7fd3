//! Answers health probes while a node waits for its cluster or for disk space, and cannot serve.
//!
//! An orchestrator restarts a container whose liveness probe fails, although a node may rightly wait
//! for its peers for a long time. `/livez` therefore succeeds, and every other request gets 503.
//! The responses reveal only what the node waits for, so they need no token.

use std::future::Future;
use std::io;
use std::os::fd::AsFd;
use std::time::Duration;

use bytes::Bytes;
use hyper::body::Incoming;
use hyper::header::{self, HeaderValue};
use hyper::{Method, Request, Response};
use ringwood_api::error::{Code, Reason};
use ringwood_service::ServiceError;
use ringwood_service::tls::ClientProtocol;
use tokio::net::{TcpListener, TcpSocket};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::{BACKLOG, BindError, BoundListener};
use crate::http::response::problem::Problem;
use crate::http::transport::response_body::ResponseBody;
use crate::net::acceptor::Acceptor;
use crate::net::config::ServerConfig;
use crate::net::fixed_response;

/// The pause after a failed `accept`, which usually means a lack of file descriptors or memory.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
const DETAIL: &str =
    "this node is starting or is waiting to join its cluster; its log has the reason";
const FIRST_NODE_DETAIL: &str = "this node has an empty data directory and no --join, so it waits \
    for a second node, for its former cluster or for `ringwood init`";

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
        self.answer_probes_with(DETAIL, startup).await
    }

    /// Like [`Self::answer_probes_during`]. `reason` tells clients why the node is unavailable.
    ///
    /// # Errors
    /// Fails if the port cannot start listening. `startup` has then not run.
    pub async fn answer_probes_with<T>(
        &self,
        reason: &'static str,
        startup: impl Future<Output = T>,
    ) -> Result<T, BindError> {
        let error = ServiceError::new(Code::Unavailable, reason);
        self.refuse_requests_during(error, startup).await
    }

    /// Like [`Self::answer_probes_during`], for an empty node without seeds, which may wait for an operator.
    ///
    /// # Errors
    /// Fails if the port cannot start listening. `startup` has then not run.
    pub async fn answer_probes_as_first_node<T>(
        &self,
        startup: impl Future<Output = T>,
    ) -> Result<T, BindError> {
        let error = ServiceError::new(Code::Unavailable, FIRST_NODE_DETAIL);
        self.refuse_requests_during(error.with_reason(Reason::AwaitsInit), startup)
            .await
    }

    async fn refuse_requests_during<T>(
        &self,
        error: ServiceError,
        startup: impl Future<Output = T>,
    ) -> Result<T, BindError> {
        let address = self.address();
        let listener = self.listen_on_duplicate();
        let listener = listener.map_err(|source| BindError::Io { address, source })?;
        tokio::select! {
            result = startup => Ok(result),
            never = accept(listener, &self.config, error) => never,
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

async fn accept(listener: TcpListener, config: &ServerConfig, error: ServiceError) -> ! {
    let mut connections = Connections::default();
    loop {
        while connections.0.try_join_next().is_some() {}
        if connections.0.len() >= config.limits.connections {
            connections.0.join_next().await;
        }
        let Ok((socket, client)) = listener.accept().await else {
            sleep(ACCEPT_PAUSE).await;
            continue;
        };
        if !config.allow_from.admits(client.ip()) {
            continue;
        }
        let acceptor = Acceptor::new(config);
        let error = error.clone();
        connections.0.spawn(async move {
            if let Some((stream, _)) = acceptor.open(socket, client, ClientProtocol::Http).await {
                fixed_response::serve(stream, move |request, id| respond(request, id, &error))
                    .await;
            }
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

fn respond(
    request: &Request<Incoming>,
    request_id: &str,
    error: &ServiceError,
) -> Response<ResponseBody> {
    let is_read = matches!(*request.method(), Method::GET | Method::HEAD);
    if !is_read || request.uri().path() != "/livez" {
        return Box::<Problem>::from(error.clone()).into_response(request_id, !is_read);
    }
    let mut response = Response::new(ResponseBody::from(Bytes::from_static(b"ok\n")));
    let text = HeaderValue::from_static("text/plain; charset=utf-8");
    response.headers_mut().insert(header::CONTENT_TYPE, text);
    response
}
