//! Parses the nodes and hosts that `cert create` takes.

use std::net::IpAddr;
use std::str::FromStr;

use ringwood_service::tls::NodeName;

/// A node that gets a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Node {
    /// The name of its directory.
    pub(super) name: String,
    pub(super) hosts: Vec<String>,
}

impl FromStr for Node {
    type Err = String;

    /// Parses `HOST` or `NAME=HOST,HOST`.
    fn from_str(text: &str) -> Result<Self, String> {
        let (name, hosts) = match text.split_once('=') {
            Some((name, hosts)) => (name.to_owned(), hosts),
            None if text.contains([',', '*']) => {
                return Err(format!(
                    "separate nodes with spaces; for one node with several hosts or a wildcard, \
                     add a name, as in n1={text}"
                ));
            }
            None => (parse_host(text)?, text),
        };
        let name = parse_name(&name)?;
        let hosts = hosts.split(',').map(parse_host).collect::<Result<_, _>>()?;
        Ok(Self { name, hosts })
    }
}

/// Parses the name of a node or a client, which is also that of its directory.
pub(super) fn parse_name(name: &str) -> Result<String, String> {
    let is_allowed = |one: char| one.is_ascii_alphanumeric() || "._-:".contains(one);
    if name.is_empty() || name.starts_with(['.', '-']) || !name.chars().all(is_allowed) {
        return Err(format!(
            "{name:?} cannot name a directory; start with a letter or a digit, and use only \
             those, `.`, `_` and `-`"
        ));
    }
    Ok(name.to_owned())
}

/// Parses an IP address, a DNS name or a wildcard such as `*.example.com`.
pub(super) fn parse_host(text: &str) -> Result<String, String> {
    let host = text.trim().trim_end_matches('.').to_ascii_lowercase();
    if let Ok(ip) = host.trim_matches(['[', ']']).parse::<IpAddr>() {
        return match ip.is_unspecified() {
            true => Err(format!(
                "clients cannot connect to {ip}; list the node's own addresses"
            )),
            false => Ok(ip.to_string()),
        };
    }
    let name = host.strip_prefix("*.").unwrap_or(&host);
    match NodeName::from_str(name) {
        Ok(_) => Ok(host),
        Err(_) => Err(format!(
            "{text:?} is neither a DNS name nor an IP address; omit any scheme and port"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_are_parsed_or_explained() {
        for (text, name, hosts) in [
            ("N1.example.", "n1.example", &["n1.example"][..]),
            ("[::1]", "::1", &["::1"]),
            (
                "a=*.b.example, 192.0.2.1",
                "a",
                &["*.b.example", "192.0.2.1"],
            ),
        ] {
            let node: Node = text.parse().unwrap();
            assert!(node.name == name && node.hosts == hosts, "{node:?}");
        }
        for (text, why) in [
            ("n1,n2", "with spaces"),
            ("n1:7400", "port"),
            ("https://n1", "scheme"),
            ("192.0.2.256", "neither"),
            ("0.0.0.0", "cannot connect"),
            ("n1=", "neither"),
            ("../x=n1", "directory"),
            ("=n1", "directory"),
        ] {
            let error = text.parse::<Node>().unwrap_err();
            assert!(error.contains(why), "{text}: {error}");
        }
    }
}
