//! Validates the server configuration and binds the client ports.
//!
//! Binding is a separate step that comes before the node opens. A process that cannot get its ports
//! therefore fails before it joins a cluster.

mod probes;

use std::io;
use std::net::SocketAddr;

use ringwood_service::auth::ExposedPort;
use tokio::net::{TcpListener, TcpSocket};

use super::acceptor::warn_of_plain_text;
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

/// The bound client ports, which are not listening yet.
pub struct BoundListener {
    http: Port,
    etcd: Option<Port>,
    resp: Option<Port>,
    resp_roles: Vec<Port>,
    pub(super) hosts: AllowedHosts,
    pub(super) config: ServerConfig,
}

impl BoundListener {
    /// Validates `config` and binds its addresses. Connections are refused until a server starts.
    ///
    /// # Errors
    /// Fails if the configuration is invalid or the address is unavailable.
    pub fn open(mut config: ServerConfig) -> Result<Self, BindError> {
        let listen = config.listen;
        let mut hosts = validate(&config)?;
        for address in addresses(&config) {
            ExposedPort::Clients(address).warn(config.tokens.is_some());
            warn_of_plain_text(address, config.tls.as_ref());
        }
        if listen.ip().is_unspecified() && config.allowed_hosts.is_empty() && config.tls.is_none() {
            tracing::info!(
                "clients on other machines must use an IP address; to let them use a host name, add it \
                 to http.allowed_hosts"
            );
        }
        config.limits.connections = connection_limit(config.limits.connections);
        let http = Port::bind(listen)?;
        hosts.set_listen_address(http.address);
        hosts.set_certificate(config.tls.clone());
        let mut resp_roles = Vec::new();
        for role in &mut config.resp.roles {
            let port = Port::bind(role.listen)?;
            role.listen = port.address;
            tracing::info!(address = %port.address, role = role.mode.name(), "bound a further Redis port");
            resp_roles.push(port);
        }
        Ok(Self {
            http,
            etcd: config.etcd_listen.map(Port::bind).transpose()?,
            resp: config.resp_listen.map(Port::bind).transpose()?,
            resp_roles,
            hosts,
            config,
        })
    }

    /// Returns the address for HTTP, with the port that the operating system chose for port 0.
    #[must_use]
    pub const fn address(&self) -> SocketAddr {
        self.http.address
    }

    /// Returns the address for the Redis protocol, if that listener is on.
    #[must_use]
    pub fn resp_address(&self) -> Option<SocketAddr> {
        self.resp.as_ref().map(|port| port.address)
    }

    /// Returns the address for etcd's protocol, if that listener is on.
    #[must_use]
    pub fn etcd_address(&self) -> Option<SocketAddr> {
        self.etcd.as_ref().map(|port| port.address)
    }

    /// Starts listening. Returns the listeners together with the validated configuration.
    pub(super) fn listen(self) -> Result<(Listeners, AllowedHosts, ServerConfig), BindError> {
        let resp = self.resp.into_iter().chain(self.resp_roles);
        let listeners = Listeners {
            http: self.http.listen()?,
            etcd: self.etcd.map(Port::listen).transpose()?,
            resp: resp.map(Port::listen).collect::<Result<_, _>>()?,
        };
        Ok((listeners, self.hosts, self.config))
    }
}

/// The listening client ports.
pub(super) struct Listeners {
    pub(super) http: TcpListener,
    pub(super) etcd: Option<TcpListener>,
    pub(super) resp: Vec<TcpListener>,
}

/// A bound socket and its address.
struct Port {
    socket: TcpSocket,
    address: SocketAddr,
}

impl Port {
    fn bind(address: SocketAddr) -> Result<Self, BindError> {
        let bound = bind(address).and_then(|socket| {
            let address = socket.local_addr()?;
            Ok(Self { socket, address })
        });
        bound.map_err(|source| BindError::Io { address, source })
    }

    fn listen(self) -> Result<TcpListener, BindError> {
        let Self { socket, address } = self;
        // Connections inherit keep-alive. It ends an idle Redis connection whose client is gone.
        let prepared = (socket.set_reuseaddr(true)).and_then(|()| socket.set_keepalive(true));
        let listener = prepared.and_then(|()| socket.listen(BACKLOG));
        listener.map_err(|source| BindError::Io { address, source })
    }
}

fn addresses(config: &ServerConfig) -> impl Iterator<Item = SocketAddr> {
    let roles = config.resp.roles.iter().map(|role| role.listen);
    [config.listen]
        .into_iter()
        .chain(config.etcd_listen)
        .chain(config.resp_listen)
        .chain(roles)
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
    for address in addresses(config) {
        ExposedPort::Clients(address).check(config.tokens.is_some(), config.insecure)?;
    }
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
