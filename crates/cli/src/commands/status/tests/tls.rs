//! Tests of the warnings about certificates on the status page.

use ringwood_api::json::NodeState;

use super::{BUSY, NOW_MS, reading, text};

#[test]
fn expiring_and_unloadable_certificates_need_attention() {
    let expiry = |certificate: &str, days: i64| {
        let at = (NOW_MS / 1000).saturating_add_signed(days * 86_400);
        let name = "ringwood_tls_certificate_expiry_timestamp_seconds";
        format!("{name}{{certificate=\"{certificate}\"}} {at}")
    };
    let failing = |value: u8| format!("ringwood_tls_reload_failing{{port=\"peer\"}} {value}");
    for (sample, expected) in [
        (expiry("client", 14), "nothing needs attention"),
        (expiry("client", 13), "client ports expires in 13 d"),
        (expiry("peer", -1), "peer port expired at 2025-12-31"),
        (expiry("peer_ca", 1), "The CA of the nodes' certificates"),
        (failing(0), "nothing needs attention"),
        (failing(1), "files of the peer port cannot be loaded"),
    ] {
        let mut now = reading(NodeState::Ready, BUSY);
        now.metrics.read(&sample);
        let page = text(&now, None, 80);
        assert!(page.contains(expected), "{expected}: {page}");
    }
}
