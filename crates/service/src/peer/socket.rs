//! Opens and accepts the streams below peer connections, in plain text or with mutual TLS.
//!
//! A node in [`Mode::Optional`] tries TLS first. It dials again in plain text only if the peer has
//! closed the connection during the handshake, as a node without TLS does. A rejected certificate
//! never leads to plain text.

use ringwood_wire::handshake::TIMEOUT;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout_at};

use super::error::ConnectionError;
use crate::tls::{Accepted, HandshakeError, Mode, PeerTls, Stream};

/// The TLS record that a plain peer gets: the fatal alert `unexpected_message`.
const ALERT: [u8; 7] = [21, 3, 3, 0, 2, 2, 10];
/// The maximum number of bytes that are read from a plain peer before its connection closes.
const LINGER_LEN: u64 = 4 << 10;

/// Connects to `address` (`host:port`) within the timeout of a handshake.
pub(super) async fn connect(
    address: &str,
    tls: Option<&PeerTls>,
) -> Result<Stream, ConnectionError> {
    let connect = async {
        if let Some(tls) = tls {
            // Without the box, the future of every plain connection would have room for TLS.
            match Box::pin(tls.connect(connect_tcp(address).await?)).await {
                // INVARIANT tls-1
                Err(HandshakeError::Closed) if tls.mode() == Mode::Optional => {}
                Err(HandshakeError::Closed) => return Err(ConnectionError::TlsUnanswered),
                result => return Ok(result?),
            }
        }
        Ok(Stream::Plain(connect_tcp(address).await?.into()))
    };
    let connected = timeout_at(Instant::now() + TIMEOUT, connect).await;
    connected.unwrap_or(Err(ConnectionError::HandshakeTimeout))
}

/// Sets up an accepted socket within the timeout of a handshake.
pub(super) async fn accept(
    socket: TcpStream,
    tls: Option<&PeerTls>,
) -> Result<Stream, ConnectionError> {
    let socket = without_delay(socket)?;
    let Some(tls) = tls else {
        return Ok(Stream::Plain(socket.into()));
    };
    let deadline = Instant::now() + TIMEOUT;
    match Box::pin(tls.accept(socket, deadline)).await? {
        Accepted::Open(stream) => Ok(stream),
        Accepted::NeedsTls(socket) => {
            // The alert is a courtesy, so its delivery may fail.
            let _ = timeout_at(deadline, send_alert(socket)).await;
            Err(ConnectionError::PeerLacksTls)
        }
    }
}

async fn connect_tcp(address: &str) -> std::io::Result<TcpStream> {
    without_delay(TcpStream::connect(address).await?)
}

/// Disables Nagle's algorithm, which would make responses wait for delayed TCP acknowledgements.
fn without_delay(socket: TcpStream) -> std::io::Result<TcpStream> {
    socket.set_nodelay(true)?;
    Ok(socket)
}

/// Tells a plain peer that this port uses TLS. Closing with unread input could discard the alert.
async fn send_alert(mut socket: TcpStream) -> std::io::Result<u64> {
    socket.write_all(&ALERT).await?;
    socket.shutdown().await?;
    tokio::io::copy(&mut socket.take(LINGER_LEN), &mut tokio::io::sink()).await
}
