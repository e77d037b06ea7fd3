//! What the client ports and the peer port have in common: the mode, the start of an incoming
//! connection, and the counters.
//!
//! Every TLS connection starts with the byte 22. No HTTP request, Redis command or peer frame does,
//! so one port can serve both kinds of client, or tell a plain client what is wrong.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use rustls::ServerConfig;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout_at};
use tokio_rustls::TlsAcceptor;

use super::certificate::PemFiles;
use super::error::{HandshakeError, InvalidPem};
use super::stream::{Stream, buffered};

/// The content type of a TLS record with a handshake message.
const HANDSHAKE_RECORD: u8 = 22;

/// Whether a port with a certificate also accepts plain text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Only TLS is accepted.
    Required,
    /// Plain text is accepted too, while a running system moves to TLS.
    Optional,
}

/// An incoming connection.
#[derive(Debug)]
pub enum Accepted {
    /// The connection may be served.
    Open(Stream),
    /// The connection is in plain text, which the port refuses. None of its bytes has been read.
    NeedsTls(TcpStream),
}

/// A TLS configuration whose files can change while it is in use.
pub trait Reloadable: Send + Sync {
    /// Uses `files` for all further handshakes.
    ///
    /// # Errors
    /// Fails if the files are invalid. The previous ones then stay in use.
    fn replace(&self, files: &PemFiles) -> Result<(), InvalidPem>;

    /// Sets the metric that reports whether the files on disk cannot be loaded.
    fn set_reload_failing(&self, is_failing: bool);
}

/// The state of a port that does not depend on its certificate.
#[derive(Debug)]
pub(super) struct Port {
    pub(super) mode: Mode,
    pub(super) is_reload_failing: AtomicBool,
    /// The incoming connections, by their result.
    pub(super) tls: AtomicU64,
    pub(super) plain: AtomicU64,
    pub(super) refused: AtomicU64,
    pub(super) failed: AtomicU64,
}

impl Port {
    pub(super) const fn new(mode: Mode) -> Self {
        Self {
            mode,
            is_reload_failing: AtomicBool::new(false),
            tls: AtomicU64::new(0),
            plain: AtomicU64::new(0),
            refused: AtomicU64::new(0),
            failed: AtomicU64::new(0),
        }
    }

    /// Waits for the first byte of a connection, and performs the handshake if the byte starts one.
    pub(super) async fn accept(
        &self,
        socket: TcpStream,
        config: Arc<ServerConfig>,
        deadline: Instant,
    ) -> Result<Accepted, HandshakeError> {
        let mut first = [0];
        let is_tls = match timeout_at(deadline, socket.peek(&mut first)).await {
            Ok(Ok(1..)) => first == [HANDSHAKE_RECORD],
            Ok(_) => return Err(HandshakeError::Unused),
            // A TLS client starts at once, whereas a plain one may connect ahead of its need.
            Err(_) if self.mode == Mode::Optional => false,
            Err(_) => return Err(HandshakeError::TimedOut),
        };
        if is_tls {
            let handshake = TlsAcceptor::from(config).accept(buffered(socket));
            let stream = timeout_at(deadline, handshake).await;
            let stream = stream.map_err(|_| HandshakeError::TimedOut)??;
            return Ok(Accepted::Open(Stream::Tls(Box::new(stream.into()))));
        }
        // INVARIANT tls-1
        Ok(match self.mode {
            Mode::Required => Accepted::NeedsTls(socket),
            Mode::Optional => Accepted::Open(Stream::Plain(socket.into())),
        })
    }

    /// Counts an incoming connection.
    pub(super) fn count(&self, result: &Result<Accepted, HandshakeError>) {
        let counter = match result {
            Ok(Accepted::Open(Stream::Tls(_))) => &self.tls,
            Ok(Accepted::Open(Stream::Plain(_))) => &self.plain,
            Ok(Accepted::NeedsTls(_)) => &self.refused,
            Err(HandshakeError::Unused) => return,
            Err(_) => &self.failed,
        };
        counter.fetch_add(1, Relaxed);
    }
}
