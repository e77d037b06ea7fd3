//! Allow-lists on the client and peer ports, and the addresses that trusted proxies forward.
//!
//! The tests connect from 127.0.0.1. The other addresses appear only in lists and headers.

use std::net::SocketAddr;

use ringwood_server::{BoundListener, ServerConfig};
use ringwood_service::audit::{AuditConfig, AuditLog};
use ringwood_service::network::{AllowList, Networks, Port, TrustedProxies};
use ringwood_service::runtime::MemberConfig;
use ringwood_service::telemetry::Page;
use serde_json::{Value, json};

use crate::client::Client;
use crate::members::{self, Whole};
use crate::{Running, resp};

fn allow(port: Port, networks: &[&str]) -> AllowList {
    AllowList::new(port, Networks::parse(networks).unwrap())
}

/// Returns whether the port closes a connection without a reply to `request`.
async fn is_denied(address: SocketAddr, request: &[u8]) -> bool {
    let mut client = Client::connect(address).await;
    client.try_send(request).await;
    client.try_answer(false).await.is_none()
}

const PROBE: &[u8] = b"GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n";

#[tokio::test]
async fn client_ports_close_connections_from_other_addresses() {
    let allow_from = allow(Port::Clients, &["192.0.2.0/24", "::1"]);
    let config = || ServerConfig {
        listen: ([127, 0, 0, 1], 0).into(),
        allow_from: allow_from.clone(),
        ..resp::config()
    };
    let starting = BoundListener::open(config()).unwrap();
    let probe = is_denied(starting.address(), PROBE);
    assert!(starting.answer_probes_during(probe).await.unwrap());
    let server = Running::with(config()).await;
    assert!(is_denied(server.address, PROBE).await);
    assert!(is_denied(server.resp_address.unwrap(), b"PING\r\n").await);

    let mut page = Page::default();
    allow_from.render(Port::Clients, &mut page);
    assert!(page.into_text().ends_with("denied_total 3\n"));
    server.stop().await;
}

#[tokio::test]
async fn peer_port_admits_only_listed_addresses() {
    let member = |networks| MemberConfig {
        allow_from: allow(Port::Peers, networks),
        ..members::config("n1", None)
    };
    let closed = Whole::with(member(&["192.0.2.0/24"]), ServerConfig::default()).await;
    assert!(is_denied(closed.peer_address.parse().unwrap(), b"").await);
    let metrics = Client::connect(closed.address).await.get("/metrics").await;
    let metrics = String::from_utf8(metrics.body).unwrap();
    assert!(metrics.contains("\nringwood_peer_addresses_denied_total 1\n"));
    assert!(metrics.contains("\nringwood_client_addresses_denied_total 0\n"));

    let open = Whole::with(member(&["127.0.0.0/8"]), ServerConfig::default()).await;
    Whole::start("n2", Some(&open)).await;
}

#[tokio::test]
#[allow(clippy::disallowed_methods)] // the audit log is not node data
async fn forwarded_address_counts_only_from_a_trusted_proxy() {
    let forwarded = [
        "203.0.113.9, 192.0.2.7",
        "192.0.2.7, 203.0.113.9",
        "unknown",
    ];
    let trusted = json!([[200, "192.0.2.7"], [403, "203.0.113.9"], [403, null]]);
    let ignored = json!(vec![(200, "127.0.0.1"); 3]);
    for (proxy, expected) in [("127.0.0.1", trusted), ("198.51.100.1", ignored)] {
        let folder = tempfile::tempdir().unwrap();
        let audit = AuditConfig::new(folder.path().join("audit.log"));
        let log = AuditLog::open(&audit).unwrap();
        let server = Running::with(ServerConfig {
            allow_from: allow(Port::Clients, &["127.0.0.1", "192.0.2.0/24"]),
            trusted_proxies: TrustedProxies::new(Networks::parse(&[proxy]).unwrap()),
            audit: Some(log.clone()),
            ..ServerConfig::default()
        })
        .await;
        let mut client = Client::connect(server.address).await;
        client.put("/kv/key", b"value").await;
        let mut statuses = Vec::new();
        for header in forwarded {
            let headers = [("X-Forwarded-For", header), ("X-Real-IP", "192.0.2.8")];
            statuses.push(client.call("GET", "/kv/key", &headers, b"").await.status);
        }
        server.stop().await;
        log.close();

        let text = std::fs::read_to_string(&audit.path).unwrap();
        let lines = text.lines().map(|line| line.parse::<Value>().unwrap());
        let gets = lines.filter(|line| line["operation"] == "get");
        let addresses = gets.map(|line| line["address"].clone());
        let seen: Vec<_> = statuses.into_iter().zip(addresses).collect();
        assert_eq!(json!(seen), expected);
    }
}
