//! Parses the network addresses in the configuration, and explains the usual mistakes in them.
//!
//! Every address has the form `HOST:PORT`. A listen address is resolved once, at start. The address
//! of a peer stays a name, because it is resolved for each connection.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs};

/// The longest host that fits into the 255 bytes of an address in the topology, with any port.
const HOST_LEN_MAX: usize = 255 - ":65535".len();
pub(super) const CLIENT_PORT: u16 = 7400;
pub(super) const RESP_PORT: u16 = 6379;
/// The usual port of etcd's protocol.
pub(super) const ETCD_PORT: u16 = 2379;
pub(super) const PEER_PORT: u16 = 7410;

/// A well-formed address.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Address<'a> {
    Ip(SocketAddr),
    Name(&'a str, u16),
}

impl<'a> Address<'a> {
    /// Parses `HOST:PORT`. Error messages use `usual_port` in their examples.
    pub(super) fn parse(text: &'a str, usual_port: u16) -> Result<Self, String> {
        if let Ok(address) = text.parse() {
            return Ok(Self::Ip(address));
        }
        let invalid = |why: String| Err(format!("{text:?} {why}"));
        if text.contains("://") {
            return invalid(format!(
                "is a URL; use HOST:PORT without a scheme, such as 127.0.0.1:{usual_port}"
            ));
        }
        if text.contains(char::is_whitespace) {
            return invalid("contains a space; the addresses of a list take commas".into());
        }
        if let Ok(port) = text.trim_start_matches(':').parse::<u16>()
            && !text.starts_with("::")
        {
            return invalid(format!("has no host; use a form such as 127.0.0.1:{port}"));
        }
        if let Ok(ip) = text.trim_matches(['[', ']']).parse::<Ipv6Addr>() {
            return invalid(format!(
                "has no port; write an IPv6 address in brackets before its port, as in \
                 [{ip}]:{usual_port}"
            ));
        }
        let (host, port) = match text.rsplit_once(':') {
            Some((host, port)) => (host, Some(port)),
            None => (text, None),
        };
        match port.map(|port| (port, port.parse())) {
            _ if !is_host_name(host) && host.parse::<Ipv4Addr>().is_err() => invalid(format!(
                "does not start with an IP address or a host name of at most {HOST_LEN_MAX} \
                 characters; use a form such as 127.0.0.1:{usual_port}"
            )),
            None => invalid(format!(
                "has no port; use a form such as {host}:{usual_port}"
            )),
            Some((_, Ok(port))) => Ok(Self::Name(host, port)),
            Some((port, Err(_))) => invalid(format!(
                "has the port {port:?}, which is not a number up to 65535"
            )),
        }
    }

    /// Returns the socket address to listen on. If a name has several, IPv4 is preferred.
    pub(super) fn resolve(&self) -> Result<SocketAddr, String> {
        match *self {
            Self::Ip(address) => Ok(address),
            // Small container images have no entry for this name.
            Self::Name(host, port) if host.eq_ignore_ascii_case("localhost") => {
                Ok((Ipv4Addr::LOCALHOST, port).into())
            }
            Self::Name(host, port) => {
                let unresolved = |why: String| {
                    format!("cannot resolve {host:?}: {why}; use an IP address of this machine")
                };
                let found = (host, port).to_socket_addrs();
                let found = found.map_err(|error| unresolved(error.to_string()))?;
                let found = found.min_by_key(SocketAddr::is_ipv6);
                found.ok_or_else(|| unresolved("the name has no address".into()))
            }
        }
    }
}

/// Checks that `text` is an address to which a node can connect.
pub(super) fn check_peer(text: &str) -> Result<(), String> {
    let (ip, port) = match Address::parse(text, PEER_PORT) {
        Ok(Address::Ip(address)) => (Some(address.ip()), address.port()),
        Ok(Address::Name(_, port)) => (None, port),
        Err(why) if text.contains("://") => {
            return Err(format!(
                "{why}. The port is the node's --peer-listen port, not its HTTP port"
            ));
        }
        Err(why) => return Err(why),
    };
    if port == 0 {
        return Err(format!(
            "{text:?} has the port 0; use the port of the node's --peer-listen"
        ));
    }
    match ip.as_ref().is_some_and(IpAddr::is_unspecified) {
        true => Err(format!(
            "{text:?} is a wildcard; use a name or an address at which other machines reach the node"
        )),
        false => Ok(()),
    }
}

/// A host of only digits and dots is a mistyped IPv4 address, not a name.
fn is_host_name(host: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
    host.len() <= HOST_LEN_MAX
        && host.chars().all(is_allowed)
        && host.contains(|c: char| c.is_ascii_alphabetic())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_addresses_are_accepted_or_explained() {
        for good in ["10.0.0.1:7410", "[::1]:7410", "db-0.db.svc.:1", "db_1:7410"] {
            assert_eq!(check_peer(good), Ok(()));
        }
        for (bad, why) in [
            ("http://n1:7400/", "not its HTTP port"),
            ("n1", "such as n1:7410"),
            ("10.0.0.1", "such as 10.0.0.1:7410"),
            ("::1", "as in [::1]:7410"),
            ("[::1]", "as in [::1]:7410"),
            ("7411", "such as 127.0.0.1:7411"),
            (":7411", "has no host"),
            ("a:1 b:2", "commas"),
            ("a:1;b:2", "does not start with"),
            ("10.0.0.256:7410", "does not start with"),
            ("n1:74100", "up to 65535"),
            ("n1:7410/", "up to 65535"),
            ("n1:0", "port 0"),
            ("0.0.0.0:7410", "wildcard"),
            (&format!("{}:1", "n".repeat(250)), "at most 249"),
        ] {
            let error = check_peer(bad).unwrap_err();
            assert!(error.contains(why), "{bad}: {error}");
        }
    }
}
