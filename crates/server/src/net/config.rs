//! The configuration of a server: its address, access control and limits.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use ringwood_service::audit::AuditLog;
use ringwood_service::data::redis::RespOptions;
use ringwood_service::network::{AllowList, TrustedProxies};
use ringwood_service::tls::ClientTls;
use ringwood_service::trace::TraceConfig;

use crate::http::limits::Limits;
use crate::http::request::allowed_hosts::is_name;
use crate::http::request::style::ApiStyle;
use crate::http::request::tokens::Tokens;

/// The configuration of a server.
#[derive(Clone, Debug)]
pub struct ServerConfig {
    /// The address for HTTP. Port 0 chooses a free port. An address other than loopback requires
    /// [`ServerConfig::tokens`] or [`ServerConfig::insecure`].
    pub listen: SocketAddr,
    /// The address for the Redis protocol, with the same rules. `None` turns that listener off.
    pub resp_listen: Option<SocketAddr>,
    /// The way in which that listener presents the cluster.
    pub resp: RespOptions,
    /// The address for etcd's protocol, with the same rules. `None` turns that listener off.
    pub etcd_listen: Option<SocketAddr>,
    /// The `HOST:PORT` of that listener in the list of members, if it differs from the bound address.
    pub etcd_advertise: Option<String>,
    /// Host names, without ports, that requests may use in addition to `localhost` and any IP
    /// address. A request for another name is rejected, unless it is a health check.
    pub allowed_hosts: Vec<String>,
    /// Every request except a health check must carry one of these tokens. `None` disables
    /// authentication.
    pub tokens: Option<Tokens>,
    /// The certificate of all ports. `None` serves plain text. Requests may use its host names.
    pub tls: Option<ClientTls>,
    /// Allows serving other machines without authentication.
    pub insecure: bool,
    /// The addresses from which clients may connect.
    pub allow_from: AllowList,
    /// The proxies whose `X-Forwarded-For` header names the client.
    pub trusted_proxies: TrustedProxies,
    /// The style of the responses to requests that choose none.
    pub api_style: ApiStyle,
    /// The log that records every operation. `None` turns auditing off.
    pub audit: Option<AuditLog>,
    /// The slow log and the export of spans.
    pub tracing: TraceConfig,
    /// The limits on connections, requests and memory.
    pub limits: Limits,
    /// How long requests in flight may continue after shutdown begins.
    pub grace: Duration,
}

impl ServerConfig {
    /// Allows the host of `address`, a `HOST:PORT` under which this node advertises itself. The
    /// cluster gives that host to clients, so they must be able to use it.
    pub fn allow_advertised(&mut self, address: &str) {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        if is_name(host) {
            self.allowed_hosts.push(host.to_owned());
        }
    }
}

impl Default for ServerConfig {
    fn default() -> Self {
        Self {
            listen: SocketAddr::from((Ipv4Addr::LOCALHOST, 7400)),
            resp_listen: None,
            resp: RespOptions::default(),
            etcd_listen: None,
            etcd_advertise: None,
            allowed_hosts: Vec::new(),
            tokens: None,
            tls: None,
            insecure: false,
            allow_from: AllowList::default(),
            trusted_proxies: TrustedProxies::default(),
            api_style: ApiStyle::default(),
            audit: None,
            tracing: TraceConfig::default(),
            limits: Limits::default(),
            grace: Duration::from_secs(10),
        }
    }
}
