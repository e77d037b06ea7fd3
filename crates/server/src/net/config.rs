//! The configuration of a server: its address, access control and limits.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use crate::http::limits::Limits;
use crate::http::request::tokens::Tokens;

/// The configuration of a server.
#[derive(Clone, Debug)]
pub struct ServerConfig {
    /// The address for HTTP. Port 0 chooses a free port. An address other than loopback requires
    /// [`ServerConfig::tokens`] or [`ServerConfig::insecure`].
    pub listen: SocketAddr,
    /// Host names and addresses, without ports, that requests may name in addition to loopback
    /// addresses, `localhost` and [`ServerConfig::listen`]. A request for any other host is
    /// rejected, even a health check.
    pub allowed_hosts: Vec<String>,
    /// Every request except a health check must carry one of these tokens. `None` disables
    /// authentication.
    pub tokens: Option<Tokens>,
    /// Allows serving other machines without authentication.
    pub insecure: bool,
    /// The limits on connections, requests and memory.
    pub limits: Limits,
    /// How long requests in flight may continue after shutdown begins.
    pub grace: Duration,
}

impl Default for ServerConfig {
    fn default() -> Self {
        Self {
            listen: SocketAddr::from((Ipv4Addr::LOCALHOST, 7400)),
            allowed_hosts: Vec::new(),
            tokens: None,
            insecure: false,
            limits: Limits::default(),
            grace: Duration::from_secs(10),
        }
    }
}
