//! Validates the etcd listener, the allow-lists, the trusted proxies and the collector of spans.

use ringwood_cli_core::units::Names;
use ringwood_server::ServerConfig;
use ringwood_service::network::{AllowList, Networks, Port, TrustedProxies};
use ringwood_service::trace::{OtlpEndpoint, TraceConfig};

use super::address::{Address, ETCD_PORT};
use super::error::ConfigError;
use super::sources::{DEFAULT, Loaded};

impl Loaded {
    /// Sets the addresses of the etcd listener, and allows their host names.
    pub(super) fn configure_etcd(&self, server: &mut ServerConfig) -> Result<(), ConfigError> {
        if let Some(text) = &self.raw.etcd_listen.0 {
            server.etcd_listen = Some(self.listen_address("etcd_listen", text, ETCD_PORT)?);
            if let Ok(Address::Name(host, _)) = Address::parse(text, ETCD_PORT) {
                server.allowed_hosts.push(host.to_owned());
            }
        }
        let Some(text) = &self.raw.etcd_advertise.0 else {
            return Ok(());
        };
        let invalid = |why: String| self.invalid("etcd_advertise", why);
        if server.etcd_listen.is_none() {
            return Err(invalid(
                "the etcd listener is off; also set etcd_listen".to_owned(),
            ));
        }
        let address = match Address::parse(text, ETCD_PORT).map_err(invalid)? {
            Address::Ip(one) if one.port() != 0 && !one.ip().is_unspecified() => one.to_string(),
            Address::Name(host, port @ 1..) => format!("{host}:{port}"),
            _ => return Err(invalid(format!("clients cannot connect to {text:?}"))),
        };
        server.allow_advertised(&address);
        server.etcd_advertise = Some(address);
        Ok(())
    }

    pub(super) fn allow_list(&self, port: Port) -> Result<AllowList, ConfigError> {
        let (key, entries) = match port {
            Port::Clients => ("allow_from", &self.raw.allow_from),
            Port::Peers => ("cluster.peer_allow_from", &self.raw.cluster.peer_allow_from),
        };
        Ok(AllowList::new(port, self.networks(key, entries)?))
    }

    pub(super) fn trusted_proxies(&self) -> Result<TrustedProxies, ConfigError> {
        let networks = self.networks("http.trusted_proxies", &self.raw.http.trusted_proxies);
        networks.map(TrustedProxies::new)
    }

    pub(super) fn tracing(&self, warnings: &mut Vec<String>) -> Result<TraceConfig, ConfigError> {
        let raw = &self.raw.tracing;
        let endpoint = raw
            .otlp_endpoint
            .0
            .as_deref()
            .map(str::parse::<OtlpEndpoint>)
            .transpose();
        let mut config = TraceConfig {
            slow_threshold: raw.slow_threshold.into(),
            slow_log_len: raw.slow_log_entries,
            otlp_endpoint: endpoint.map_err(|why| self.invalid("tracing.otlp_endpoint", why))?,
            sample_one_in: raw.sample_one_in,
            ..TraceConfig::default()
        };
        let (url, has_rate) = (
            raw.otlp_endpoint.0.as_deref(),
            self.origin("tracing.sample_one_in") != DEFAULT,
        );
        warnings.extend(self.otel.clone().apply(&mut config, url, has_rate));
        Ok(config)
    }

    fn networks(&self, key: &str, entries: &Names) -> Result<Networks, ConfigError> {
        Networks::parse(&entries.0).map_err(|error| self.invalid(key, error.to_string()))
    }
}
