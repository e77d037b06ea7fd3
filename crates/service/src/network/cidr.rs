//! A set of IP networks, parsed from CIDR notation.
//!
//! A socket that listens on `[::]` reports an IPv4 client as `::ffff:a.b.c.d`. Both networks and
//! addresses of that form are converted to IPv4, so a rule means the same on every kind of socket.

use std::net::IpAddr;

use ipnet::{IpNet, Ipv4Net};

/// The number of bits that precede the IPv4 address in an IPv4-mapped IPv6 address.
const MAPPED_PREFIX_LEN: u8 = 96;

/// A set of IPv4 and IPv6 networks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Networks(Vec<IpNet>);

/// An entry of a list of networks that cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidNetwork {
    /// The entry is neither an address nor a network.
    #[error(
        "{0:?} is not an IP address or a network; write it like 192.0.2.7, 192.0.2.0/24 or \
         2001:db8::/32, without a port or a host name"
    )]
    Malformed(String),
    /// The entry could mean one address or its whole network.
    #[error(
        "{0} has bits set beyond its prefix; write {network} for the network, or {address} for \
         the single address",
        network = .0.trunc(),
        address = .0.addr()
    )]
    Ambiguous(IpNet),
}

impl Networks {
    /// Parses networks such as `192.0.2.0/24`. A bare address stands for itself alone.
    ///
    /// # Errors
    /// Returns the first entry that is invalid.
    pub fn parse(entries: &[impl AsRef<str>]) -> Result<Self, InvalidNetwork> {
        let networks = entries.iter().map(|entry| parse(entry.as_ref().trim()));
        networks.collect::<Result<_, _>>().map(Self)
    }

    /// Returns whether the set has no network.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether one of the networks contains `address`.
    #[inline]
    #[must_use]
    pub fn contains(&self, address: IpAddr) -> bool {
        (self.0.iter()).any(|network| network.contains(&address.to_canonical()))
    }
}

fn parse(entry: &str) -> Result<IpNet, InvalidNetwork> {
    let malformed = || InvalidNetwork::Malformed(entry.to_owned());
    let (address, prefix_len) = match entry.split_once('/') {
        Some((address, len)) => (address, Some(len.parse().map_err(|_| malformed())?)),
        None => (entry, None),
    };
    let address = parse_address(address).ok_or_else(malformed)?;
    let network = match prefix_len {
        Some(len) => IpNet::new(address, len).map_err(|_| malformed())?,
        None => IpNet::from(address),
    };
    if network != network.trunc() {
        return Err(InvalidNetwork::Ambiguous(network));
    }
    Ok(unmapped(network).unwrap_or(network))
}

/// Parses an IP address, which may be in brackets as in a URL.
pub(super) fn parse_address(text: &str) -> Option<IpAddr> {
    let inner = text
        .strip_prefix('[')
        .and_then(|rest| rest.strip_suffix(']'));
    inner.unwrap_or(text).parse().ok()
}

/// Converts a network of IPv4-mapped addresses to IPv4.
fn unmapped(network: IpNet) -> Option<IpNet> {
    let IpNet::V6(network) = network else {
        return None;
    };
    let prefix_len = network.prefix_len().checked_sub(MAPPED_PREFIX_LEN)?;
    let network = Ipv4Net::new(network.addr().to_ipv4_mapped()?, prefix_len);
    network.ok().map(IpNet::V4)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn networks_contain_exactly_their_addresses() {
        for (entry, inside, outside) in [
            ("192.0.2.0/25", "192.0.2.127", "192.0.2.128"),
            (" 192.0.2.7 ", "192.0.2.7", "192.0.2.6"),
            ("192.0.2.0/24", "::ffff:192.0.2.9", "::192.0.2.9"),
            ("::ffff:192.0.2.0/120", "192.0.2.9", "192.0.3.9"),
            ("::ffff:192.0.2.7", "::ffff:192.0.2.7", "192.0.2.8"),
            ("2001:db8::/32", "2001:db8:ffff::1", "2001:db9::1"),
            ("[::1]", "::1", "127.0.0.1"),
            ("0.0.0.0/0", "203.0.113.1", "2001:db8::1"),
            ("::/0", "2001:db8::1", "::ffff:203.0.113.1"),
        ] {
            let networks = Networks::parse(&[entry]).unwrap();
            assert!(networks.contains(inside.parse().unwrap()), "{entry}");
            assert!(!networks.contains(outside.parse().unwrap()), "{entry}");
        }
    }

    #[test]
    fn malformed_entries_are_rejected() {
        for entry in [
            "",
            "localhost",
            "192.0.2.0/33",
            "192.0.2.0/",
            "192.0.2/24",
            "192.0.2.1:7400",
            "192.0.2.*",
            "192.0.2.010",
            "192.0.2.0/255.255.255.0",
        ] {
            let expected = InvalidNetwork::Malformed(entry.to_owned());
            assert_eq!(Networks::parse(&["::1", entry]), Err(expected));
        }
    }

    #[test]
    fn address_with_a_shorter_prefix_is_rejected_with_both_readings() {
        let error = Networks::parse(&["192.0.2.7/24"]).unwrap_err().to_string();
        assert!(error.contains("192.0.2.0/24 for the network, or 192.0.2.7 for"));
    }
}
