//! Turns an accepted socket into a stream: performs the TLS handshake, or tells a plain client in
//! its own protocol that the port requires TLS.
//!
//! This runs in the connection's task, so a stalled handshake never delays the accept loop. The
//! connection counts towards the connection limit meanwhile.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use hyper::body::Incoming;
use hyper::{Method, Request};
use ringwood_api::error::Code;
use ringwood_service::ServiceError;
use ringwood_service::tls::{Accepted, ClientProtocol, ClientTls, Mode, Stream};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};

use super::config::ServerConfig;
use super::fixed_response;
use crate::grpc;
use crate::http::response::FullResponse;
use crate::http::response::problem::Problem;

const HTTP_DETAIL: &str = "this port accepts only TLS; use https://, or enable TLS in the client";
const RESP_REPLY: &[u8] =
    b"-ERR this port accepts only TLS; use rediss://, or redis-cli with --tls\r\n";
/// The limits on the input that is read and discarded after a final error.
const LINGER_LEN: u64 = 1 << 20;
const LINGER_TIME: Duration = Duration::from_secs(1);

/// The settings with which connections start.
#[derive(Clone)]
pub(super) struct Acceptor {
    tls: Option<ClientTls>,
    handshake_timeout: Duration,
}

impl Acceptor {
    pub(super) fn new(config: &ServerConfig) -> Self {
        Self {
            tls: config.tls.clone(),
            handshake_timeout: config.limits.head_timeout,
        }
    }

    pub(super) const fn has_tls(&self) -> bool {
        self.tls.is_some()
    }

    /// Returns the stream of a connection, or `None` if the connection has ended.
    pub(super) async fn open(
        &self,
        socket: TcpStream,
        client: SocketAddr,
        protocol: ClientProtocol,
    ) -> Option<Stream> {
        let Some(tls) = &self.tls else {
            return Some(Stream::Plain(socket.into()));
        };
        let deadline = Instant::now() + self.handshake_timeout;
        // Without the boxes, the task of every connection would have room for these futures.
        let plain = match Box::pin(tls.accept(socket, client, protocol, deadline)).await? {
            Accepted::Open(stream) => return Some(stream),
            Accepted::NeedsTls(socket) => Stream::Plain(socket.into()),
        };
        match protocol {
            ClientProtocol::Http => Box::pin(fixed_response::serve(plain, require_tls)).await,
            ClientProtocol::Resp => Box::pin(close_with(plain, RESP_REPLY)).await,
        }
        None
    }
}

/// Sends `error` and closes the connection. Closing with unread input would reset the connection,
/// and the client could lose the error.
pub(super) async fn close_with(mut stream: Stream, error: &[u8]) {
    let close = async {
        stream.write_all(error).await?;
        stream.shutdown().await?;
        tokio::io::copy(&mut stream.take(LINGER_LEN), &mut tokio::io::sink()).await
    };
    // A failed connection concerns only its client.
    let _: Result<io::Result<u64>, _> = timeout(LINGER_TIME, close).await;
}

/// Logs a warning if other machines can reach a client port without TLS.
pub(super) fn warn_of_plain_text(address: SocketAddr, tls: Option<&ClientTls>) {
    match tls.map(ClientTls::mode) {
        _ if address.ip().is_loopback() => {}
        Some(Mode::Required) => {}
        Some(Mode::Optional) => tracing::warn!(
            "the client port {address} still accepts plain text; once all clients use TLS, remove \
             --tls-mode optional"
        ),
        None => tracing::warn!(
            "the client port {address} uses plain text, so others on the network can read data and \
             tokens; set --tls-cert and --tls-key"
        ),
    }
}

fn require_tls(request: &Request<Incoming>, request_id: &str) -> FullResponse {
    let error = ServiceError::new(Code::TlsRequired, HTTP_DETAIL);
    if grpc::is_grpc(request) {
        return grpc::refusal(&error, request_id);
    }
    let is_read = matches!(*request.method(), Method::GET | Method::HEAD);
    Box::<Problem>::from(error).into_response(request_id, !is_read)
}
