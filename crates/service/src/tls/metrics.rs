//! The metrics of TLS. A node without TLS has none of them.

use std::sync::atomic::Ordering::Relaxed;

use ringwood_node::Node;

use super::clients::ClientTls;
use super::peers::PeerTls;
use crate::telemetry::{Page, label};

/// Appends the metrics of the ports that have TLS.
pub fn render(clients: Option<&ClientTls>, peers: Option<&PeerTls>, page: &mut Page) {
    let client_port = clients.map(|tls| ("client", tls.port()));
    let peer_port = peers.map(|tls| ("peer", tls.port()));
    let ports = Vec::from_iter(client_port.into_iter().chain(peer_port));
    if ports.is_empty() {
        return;
    }
    render_expiry(clients, peers, page);
    page.family(
        "ringwood_tls_reload_failing",
        "gauge",
        "1 if the TLS files of a port have changed and cannot be loaded, so that the previous ones are still in use. Only with TLS.",
    );
    for (name, port) in &ports {
        let is_failing = port.is_reload_failing.load(Relaxed);
        page.sample("", &label("port", name), u8::from(is_failing));
    }
    page.family(
        "ringwood_tls_connections_total",
        "counter",
        "Incoming connections to ports with TLS, by result: `tls`, `plain` (accepted without TLS), `refused` (without TLS) or `failed` (in the handshake).",
    );
    for (name, port) in &ports {
        for (result, counter) in [
            ("tls", &port.tls),
            ("plain", &port.plain),
            ("refused", &port.refused),
            ("failed", &port.failed),
        ] {
            let labels = [label("port", name), label("result", result)].join(",");
            page.sample("", &labels, counter.load(Relaxed));
        }
    }
}

/// Appends the number of tokens that a certificate of the wrong CA could use.
pub fn render_ambiguous_tokens(clients: &ClientTls, node: &Node, page: &mut Page) {
    let now = node.now();
    let original = clients.original_cas().get().unwrap_or_default();
    let is_ambiguous = |name: &&str| {
        let cas = clients.authorities(name).into_iter();
        cas.filter(|ca| original.contains(ca)).count() > 1
    };
    let count = node.tokens().with(|tokens| {
        let unbound = tokens
            .iter()
            .filter(|one| one.issuer.is_none() && !one.is_expired(now));
        let names = unbound.filter_map(|one| one.certificate.as_deref());
        names.filter(is_ambiguous).count()
    });
    page.single(
        "ringwood_tls_ambiguous_tokens",
        "gauge",
        "Tokens for a client certificate that have no issuer, although they admit several CAs of `--tls-client-ca`. Only with TLS.",
        count.unwrap_or(0),
    );
}

fn render_expiry(clients: Option<&ClientTls>, peers: Option<&PeerTls>, page: &mut Page) {
    page.family(
        "ringwood_tls_certificate_expiry_timestamp_seconds",
        "gauge",
        "Time at which a certificate in use expires, in seconds since the Unix epoch: `client` for the client ports, `peer` for the peer port, and `peer_ca` for the CA of the latter. Only with TLS.",
    );
    let (peer, peer_ca) = peers.map(PeerTls::expires_at).unzip();
    let client = clients.map(ClientTls::expires_at);
    for (name, time) in [("client", client), ("peer", peer), ("peer_ca", peer_ca)] {
        if let Some(time) = time {
            page.sample("", &label("certificate", name), time);
        }
    }
}
