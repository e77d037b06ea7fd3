//! Ports that other machines reach: whoever asks there must know something, unless the configuration says otherwise.

use std::net::SocketAddr;

/// A port on which everybody who reaches it could do everything.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OpenPort {
    /// Clients use it.
    #[error(
        "refusing to serve on {0}: whoever reaches it from other machines could read and write everything. Have \
         clients send a token (--token-file), listen on a loopback address (127.0.0.1, [::1]), or say --insecure"
    )]
    Clients(SocketAddr),
    /// Other nodes use it.
    #[error(
        "refusing to listen to nodes on {0}: whoever reaches it from other machines could join the cluster, and read \
         and write everything. Give all nodes a secret (--peer-secret-file), listen on a loopback address (127.0.0.1, \
         [::1]), or say --insecure"
    )]
    Peers(SocketAddr),
}

impl OpenPort {
    /// Lets a port be open if only this machine reaches it, or if it `asks` for what only friends know; or because
    /// somebody said that it may be `insecure`.
    ///
    /// # Errors
    /// The port.
    pub fn check(self, asks: bool, insecure: bool) -> Result<(), Self> {
        let (Self::Clients(address) | Self::Peers(address)) = self;
        match asks || insecure || address.ip().is_loopback() {
            true => Ok(()),
            false => Err(self),
        }
    }

    /// Warns of a port that is open only because somebody said that it may be.
    pub fn warn(self, asks: bool) {
        match self.check(asks, false) {
            Ok(()) => {}
            Err(Self::Clients(address)) => tracing::warn!(
                "insecure: everybody who reaches {address}, the port of clients, can read and write everything"
            ),
            Err(Self::Peers(address)) => tracing::warn!(
                "insecure: everybody who reaches {address}, the port of nodes, can join the cluster, and read and \
                 write everything"
            ),
        }
    }
}
