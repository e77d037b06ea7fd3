//! Finds the client behind trusted proxies, from the `X-Forwarded-For` header.
//!
//! Each proxy appends the address from which it received the request, and a client can send any
//! list to begin with. The list is therefore read from its end, and the first address that is not a
//! trusted proxy is the client. Other headers, such as `Forwarded`, are ignored: a proxy that does
//! not set them passes on whatever the client sent.

use std::net::{IpAddr, SocketAddr};

use super::cidr::{Networks, parse_address};

/// The proxies whose `X-Forwarded-For` header is trusted. The default trusts none.
#[derive(Clone, Debug, Default)]
pub struct TrustedProxies(Networks);

impl TrustedProxies {
    /// Trusts the proxies in `networks`.
    #[must_use]
    pub fn new(networks: Networks) -> Self {
        Self(networks)
    }

    /// Returns whether `address` is a trusted proxy.
    #[inline]
    #[must_use]
    pub fn contains(&self, address: IpAddr) -> bool {
        self.0.contains(address)
    }

    /// Returns the client of a request that arrived from `peer` with the given lines of
    /// `X-Forwarded-For`. Returns `None` if a trusted proxy has appended something other than an
    /// address.
    pub fn client_address<'a>(
        &self,
        peer: IpAddr,
        forwarded_for: impl DoubleEndedIterator<Item = &'a [u8]>,
    ) -> Option<IpAddr> {
        let lines = forwarded_for.rev();
        let hops = lines.flat_map(|line| line.rsplit(|&byte| byte == b','));
        let mut client = peer;
        for hop in hops.map(<[u8]>::trim_ascii).filter(|hop| !hop.is_empty()) {
            if !self.contains(client) {
                break;
            }
            client = parse_hop(std::str::from_utf8(hop).ok()?)?;
        }
        Some(client.to_canonical())
    }
}

/// Parses an address. Some load balancers add the client's port.
fn parse_hop(hop: &str) -> Option<IpAddr> {
    parse_address(hop).or_else(|| Some(hop.parse::<SocketAddr>().ok()?.ip()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_is_the_last_address_that_is_not_a_trusted_proxy() {
        let proxies = TrustedProxies::new(Networks::parse(&["10.0.0.0/8"]).unwrap());
        let cases: [(&str, &[&str], Option<&str>); 10] = [
            ("192.0.2.1", &["198.51.100.1"], Some("192.0.2.1")),
            ("10.0.0.1", &[], Some("10.0.0.1")),
            ("10.0.0.1", &["198.51.100.1, 192.0.2.1"], Some("192.0.2.1")),
            (
                "10.0.0.1",
                &["198.51.100.1", "192.0.2.1"],
                Some("192.0.2.1"),
            ),
            (
                "10.0.0.1",
                &["forged,192.0.2.1,, 10.0.0.2"],
                Some("192.0.2.1"),
            ),
            ("10.0.0.1", &["10.0.0.3, 10.0.0.2"], Some("10.0.0.3")),
            ("::ffff:10.0.0.1", &["192.0.2.1:4711"], Some("192.0.2.1")),
            ("10.0.0.1", &["[2001:db8::1]:4711"], Some("2001:db8::1")),
            ("10.0.0.1", &["::ffff:192.0.2.1"], Some("192.0.2.1")),
            ("10.0.0.1", &["192.0.2.1, unknown"], None),
        ];
        for (peer, lines, expected) in cases {
            let header = lines.iter().map(|line| line.as_bytes());
            let client = proxies.client_address(peer.parse().unwrap(), header);
            assert_eq!(client, expected.map(|ip| ip.parse().unwrap()), "{lines:?}");
        }
    }
}
