//! Validates the allow-lists and the trusted proxies.

use ringwood_service::network::{AllowList, Networks, Port, TrustedProxies};

use super::error::ConfigError;
use super::sources::Loaded;
use super::units::Names;

impl Loaded {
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

    fn networks(&self, key: &str, entries: &Names) -> Result<Networks, ConfigError> {
        Networks::parse(&entries.0).map_err(|error| self.invalid(key, error.to_string()))
    }
}
