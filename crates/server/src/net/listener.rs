//! Validates the server configuration and binds the client port.
//!
//! Binding is a separate step that comes before the node opens. A process that cannot get its port
//! therefore fails before it joins a cluster.

mod probes;

use std::io;
use std::net::SocketAddr;

use ringwood_service::auth::ExposedPort;
use tokio::net::{TcpListener, TcpSocket};

use super::config::ServerConfig;
use super::file_limit::connection_limit;
use crate::http::limits::Limits;
use crate::http::request::allowed_hosts::AllowedHosts;

/// The length of the kernel's queue of connections that have not been accepted yet.
const BACKLOG: u32 = 4096;

/// The reason why a server could not start listening. Nothing was changed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BindError {
    /// The address is reachable from other machines, and authentication is off.
    #[error(transparent)]
    OpenPort(#[from] ExposedPort),

    /// An allowed host is not a plain name or address.
    #[error(
        "http.allowed_hosts contains {0:?}, which is not a host name or an IP address; omit the scheme and the port"
    )]
    InvalidHost(String),

    /// The named limit is zero, which would reject every request.
    #[error("limits.{0} must be at least 1")]
    NothingAllowed(&'static str),

    /// The operating system refused the address.
    #[error("cannot listen on {address}: {source}")]
    Io {
        /// The address.
        address: SocketAddr,
        /// The error of the operating system.
        source: io::Error,
    },
}

/// A bound client port that is not listening yet.
pub struct BoundListener {
    socket: TcpSocket,
    pub(super) address: SocketAddr,
    pub(super) hosts: AllowedHosts,
    pub(super) config: ServerConfig,
}

impl BoundListener {
    /// Validates `config` and binds its address. Connections are refused until a server starts.
    ///
    /// # Errors
    /// Fails if the configuration is invalid or the address is unavailable.
    pub fn open(mut config: ServerConfig) -> Result<Self, BindError> {
        let listen = config.listen;
        let mut hosts = validate(&config)?;
        ExposedPort::Clients(listen).warn(config.tokens.is_some());
        if listen.ip().is_unspecified() && config.allowed_hosts.is_empty() {
            tracing::info!(
                "clients on other machines must use an IP address; to let them use a host name, add it \
                 to http.allowed_hosts"
            );
        }
        config.limits.connections = connection_limit(config.limits.connections);
        let bound = bind(listen).and_then(|socket| Ok((socket.local_addr()?, socket)));
        let (address, socket) = bound.map_err(|source| BindError::Io {
            address: listen,
            source,
        })?;
        hosts.set_listen_address(address);
        Ok(Self {
            socket,
            address,
            hosts,
            config,
        })
    }

    /// Returns the bound address, with the port that the operating system chose for port 0.
    #[must_use]
    pub const fn address(&self) -> SocketAddr {
        self.address
    }

    /// Starts listening. Returns the listener together with the validated configuration.
    pub(super) fn listen(self) -> Result<(TcpListener, AllowedHosts, ServerConfig), BindError> {
        let address = self.address;
        let reusable = self.socket.set_reuseaddr(true);
        let listener = reusable.and_then(|()| self.socket.listen(BACKLOG));
        let listener = listener.map_err(|source| BindError::Io { address, source })?;
        Ok((listener, self.hosts, self.config))
    }
}

/// Checks everything that does not depend on the operating system, and parses the allowed hosts.
pub(super) fn validate(config: &ServerConfig) -> Result<AllowedHosts, BindError> {
    let Limits {
        connections,
        requests,
        batch_len,
        body_bytes,
        answer_bytes,
        ..
    } = config.limits;
    for (name, limit) in [
        ("connections", connections),
        ("requests", requests),
        ("batch_len", batch_len),
        ("body_bytes", body_bytes),
        ("answer_bytes", answer_bytes),
    ] {
        if limit == 0 {
            return Err(BindError::NothingAllowed(name));
        }
    }
    ExposedPort::Clients(config.listen).check(config.tokens.is_some(), config.insecure)?;
    AllowedHosts::new(&config.allowed_hosts).map_err(BindError::InvalidHost)
}

fn bind(address: SocketAddr) -> io::Result<TcpSocket> {
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };
    // SO_REUSEADDR lets a restarted server bind while old connections are in TIME_WAIT. It is set
    // only as a fallback: until one of them listens, Linux lets all sockets that set it bind.
    if socket.bind(address).is_err() {
        socket.set_reuseaddr(true)?;
        socket.bind(address)?;
    }
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bound_address_is_exclusive_before_listening() {
        let first = bind(([127, 0, 0, 1], 0).into()).unwrap();
        let second = bind(first.local_addr().unwrap());
        assert_eq!(second.unwrap_err().kind(), io::ErrorKind::AddrInUse);
    }
}
