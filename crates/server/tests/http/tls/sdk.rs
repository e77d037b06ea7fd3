//! The Rust SDK with TLS: verification, discovery, and a proxy in front of a plain node.

use std::net::SocketAddr;
use std::time::Duration;

use ringwood_client::{Client, ClientBuilder, Code, ErrorKind, Method, Outcome};
use ringwood_service::tls::{ClientConnection, ClientProtocol, Mode};
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, sleep};

use super::{LIFETIME, TestCa};
use crate::Running;
use crate::members::{self, Whole};

const PATIENCE: Duration = Duration::from_secs(60);

fn builder(ca: &TestCa, addresses: &[SocketAddr]) -> ClientBuilder {
    let builder = Client::builder(addresses.iter().map(ToString::to_string));
    let builder = builder.timeout(PATIENCE).connect_timeout(PATIENCE);
    builder.ca_cert(ca.pem())
}

/// Starts a proxy that ends TLS and forwards plain text to `node`.
async fn proxy(ca: &TestCa, node: SocketAddr) -> SocketAddr {
    let tls = ca.server(Mode::Required).tls.unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        loop {
            let (socket, from) = listener.accept().await.unwrap();
            let accepted = tls.accept(
                socket,
                from,
                ClientProtocol::Http,
                Instant::now() + LIFETIME,
            );
            let Some(ClientConnection::Open(mut client, _)) = accepted.await else {
                continue;
            };
            let mut node = TcpStream::connect(node).await.unwrap();
            tokio::spawn(async move { copy_bidirectional(&mut client, &mut node).await });
        }
    });
    address
}

#[tokio::test]
async fn unverified_server_gets_no_request_and_the_error_names_the_cause() {
    let ca = TestCa::new();
    let (server, plain) = (
        Running::with(ca.server(Mode::Required)).await,
        Running::start().await,
    );
    let by_name = Client::builder([format!("https://localhost:{}", server.address.port())]);
    for (builder, cause) in [
        (builder(&TestCa::new(), &[server.address]), "trusted CA"),
        (
            by_name.connect_timeout(PATIENCE).ca_cert(ca.pem()),
            "localhost",
        ),
        (builder(&ca, &[plain.address]), "does not use TLS"),
    ] {
        let kv = builder.build().unwrap().default_namespace();
        let error = kv.put("a", "1").await.unwrap_err();
        assert!(error.detail().contains(cause), "{error}");
        assert_eq!(
            (error.kind(), error.outcome()),
            (ErrorKind::Tls, Outcome::NotApplied)
        );
        assert!(!error.is_transient());
    }
    let error = Client::connect(server.address.to_string()).await;
    assert!(error.unwrap_err().is(Code::TlsRequired));

    // The client fails over from an address that it cannot verify.
    let builder = builder(&ca, &[plain.address, server.address]);
    let client = builder.routing(ringwood_client::Routing::Failover).build();
    let kv = client.unwrap().default_namespace();
    kv.put("a", vec![1; 1 << 20]).await.unwrap();
    assert_eq!(kv.get("a").await.unwrap().unwrap().value.len(), 1 << 20);
}

#[test]
fn settings_that_would_mix_in_plain_text_are_rejected() {
    let ca = TestCa::new();
    for builder in [
        Client::builder(["https://a.example", "http://b.example"]),
        Client::builder(["http://a.example"]).ca_cert(ca.pem()),
        Client::builder(["a.example"]).ca_cert("not PEM"),
        Client::builder(["a.example"]).ca_cert(&ca.pem()[..100]),
    ] {
        assert_eq!(
            builder.build().unwrap_err().kind(),
            ErrorKind::InvalidConfig
        );
    }
}

#[tokio::test]
async fn transport_1_discovered_nodes_are_used_only_with_tls() {
    let ca = TestCa::new();
    let member = |name, join| ringwood_server::MemberConfig {
        tls: Some(ca.peer(Mode::Required)),
        ..members::config(name, join)
    };
    let plain = Whole::with(member("n1", None), Default::default()).await;
    let secure = Whole::with(member("n2", Some(&plain)), ca.server(Mode::Optional)).await;
    let builder = builder(&ca, &[proxy(&ca, plain.address).await]);
    let client = builder.connect().await.unwrap();
    let (expected, deadline) = (
        [format!("https://{}", secure.address)],
        Instant::now() + PATIENCE,
    );
    while client.direct_addresses() != expected {
        client.default_namespace().get("a").await.unwrap();
        assert!(Instant::now() < deadline, "{:?}", client.direct_addresses());
        sleep(Duration::from_millis(10)).await;
    }
    let metrics = client
        .request(Method::Get, "/metrics")
        .text()
        .await
        .unwrap();
    let metrics = String::from_utf8_lossy(metrics.body()).into_owned();
    assert!(metrics.contains("{port=\"client\",result=\"plain\"} 0\n"));
    let pinned = client.pinned(&plain.address.to_string()).unwrap();
    assert_eq!(pinned.limits().await.unwrap_err().kind(), ErrorKind::Tls);
}
