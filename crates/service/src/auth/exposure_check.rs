//! The start-up check that refuses to expose an unauthenticated port to other machines.
//!
//! The client port needs a token and the peer port needs mutual TLS or a shared secret, unless the
//! port is bound to a loopback address or the operator passed `--insecure`.

use std::net::SocketAddr;

/// A port that would give other machines full access without authentication.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ExposedPort {
    /// The port for clients.
    #[error(
        "refusing to serve on {0} without authentication: other machines could read and write all \
         data. Require a token (--token-file), listen on a loopback address (127.0.0.1, [::1]), or \
         pass --insecure"
    )]
    Clients(SocketAddr),
    /// The port for other nodes.
    #[error(
        "refusing to listen for peers on {0} without authentication: other machines could join the \
         cluster and read and write all data. Require TLS between nodes (--peer-tls-cert), give all \
         nodes a secret (--peer-secret-file), listen on a loopback address (127.0.0.1, [::1]), or \
         pass --insecure"
    )]
    Peers(SocketAddr),
}

impl ExposedPort {
    /// Checks that the port may be opened.
    ///
    /// # Errors
    /// Returns the port unless it is authenticated, on a loopback address, or declared `insecure`.
    pub fn check(self, is_authenticated: bool, insecure: bool) -> Result<(), Self> {
        let (Self::Clients(address) | Self::Peers(address)) = self;
        match is_authenticated || insecure || address.ip().is_loopback() {
            true => Ok(()),
            false => Err(self),
        }
    }

    /// Logs a warning if the port is allowed only because of `--insecure`.
    pub fn warn(self, is_authenticated: bool) {
        match self.check(is_authenticated, false) {
            Ok(()) => {}
            Err(Self::Clients(address)) => tracing::warn!(
                "insecure: any machine that can reach the client port {address} can read and write all data"
            ),
            Err(Self::Peers(address)) => tracing::warn!(
                "insecure: any machine that can reach the peer port {address} can join the cluster \
                 and read and write all data"
            ),
        }
    }
}
