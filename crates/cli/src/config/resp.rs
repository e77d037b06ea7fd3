//! The section `resp`: the ways in which the Redis listeners present the cluster.

use ringwood_server::{ExposedPort, RespMode, RespOptions, RoleListener};

use super::address::{Address, RESP_PORT};
use super::{Config, ConfigError, Loaded};

/// The ports that error messages suggest.
const SENTINEL_PORT: u16 = 26379;
const CLUSTER_PORT: u16 = 7000;

impl Loaded {
    pub(super) fn resp_options(&self) -> Result<RespOptions, ConfigError> {
        let raw = &self.raw.resp;
        let sentinel_names = raw.sentinel_names.0.clone();
        if sentinel_names.concat().contains(char::is_whitespace) {
            let why = "a name cannot contain a space".to_owned();
            return Err(self.invalid("resp.sentinel_names", why));
        }
        let mut roles = Vec::new();
        for (mode, listen, advertise, port) in [
            (
                RespMode::Sentinel,
                &raw.sentinel_listen,
                &raw.sentinel_advertise,
                SENTINEL_PORT,
            ),
            (
                RespMode::Cluster,
                &raw.cluster_listen,
                &raw.cluster_advertise,
                CLUSTER_PORT,
            ),
        ] {
            let Some(listen) = &listen.0 else { continue };
            roles.push(RoleListener {
                mode,
                listen: self.listen_address(&key(mode, "listen"), listen, port)?,
                advertise: self.resp_advertise(
                    &key(mode, "advertise"),
                    advertise.0.as_deref(),
                    port,
                )?,
            });
        }
        Ok(RespOptions {
            advertise: self.resp_advertise(
                "resp.advertise",
                raw.advertise.0.as_deref(),
                RESP_PORT,
            )?,
            sentinel_names,
            cluster_mode: raw.cluster_mode,
            spread_slots: raw.spread_slots,
            shed_clients: raw.shed_clients,
            tracking_lag: raw.tracking_lag.into(),
            roles,
        })
    }

    /// Checks that the listener of each role has the main listener beside it, and a safe address of its own.
    pub(super) fn check_role_listeners(&self, config: &Config) -> Result<(), ConfigError> {
        let server = &config.server;
        let peers = config.member.as_ref().map(|member| member.listen);
        let mut taken = vec![Some(server.listen), server.resp_listen, peers];
        for &RoleListener { mode, listen, .. } in &server.resp.roles {
            let invalid = |why: String| self.invalid(&key(mode, "listen"), why);
            if server.resp_listen.is_none() {
                return Err(invalid("needs resp_listen as well".to_owned()));
            }
            if listen.port() != 0 && taken.contains(&Some(listen)) {
                return Err(invalid(format!(
                    "{listen} is also the address of another listener; use another port"
                )));
            }
            taken.push(Some(listen));
            ExposedPort::Clients(listen)
                .check(server.tokens.is_some(), server.insecure)
                .map_err(|port| invalid(port.to_string()))?;
        }
        Ok(())
    }

    fn resp_advertise(
        &self,
        key: &str,
        text: Option<&str>,
        usual_port: u16,
    ) -> Result<Option<(String, u16)>, ConfigError> {
        let Some(text) = text else { return Ok(None) };
        match Address::parse(text, usual_port).map_err(|why| self.invalid(key, why))? {
            Address::Ip(one) if one.port() != 0 && !one.ip().is_unspecified() => {
                Ok(Some((one.ip().to_string(), one.port())))
            }
            Address::Name(host, port @ 1..) => Ok(Some((host.to_owned(), port))),
            _ => Err(self.invalid(key, format!("clients cannot connect to {text:?}"))),
        }
    }
}

fn key(mode: RespMode, setting: &str) -> String {
    format!("resp.{}_{setting}", mode.name())
}
