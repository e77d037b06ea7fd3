//! TLS on the client ports: every protocol, plain clients, stalled handshakes and reloads.

mod sdk;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use ringwood_server::{BoundListener, ServerConfig};
use ringwood_service::tls::{
    Authority, ClientTls, Mode, NodeName, PeerTls, PemFiles, Reloadable, Validity,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::{self, ClientConfig, RootCertStore};

use crate::Running;
use crate::client::{Client, Http2, request};
use crate::resp::{self, Redis};

const LIFETIME: Duration = Duration::from_secs(3600);
/// A complete gRPC message without fields.
const EMPTY_MESSAGE: &[u8] = &[0; 5];
const GRPC: [(&str, &str); 1] = [("content-type", "application/grpc")];
const HEALTH_CHECK: &str = "https://localhost/grpc.health.v1.Health/Check";

/// A CA that issues the certificates of one test.
pub(crate) struct TestCa(pub(crate) Authority);

impl TestCa {
    pub(crate) fn new() -> Self {
        Self(Authority::create(Validity::from_now(LIFETIME)).unwrap())
    }

    pub(crate) fn pem(&self) -> &str {
        &self.0.own().cert
    }

    pub(crate) fn files(&self, hosts: &[&str]) -> PemFiles {
        let hosts = Vec::from_iter(hosts.iter().map(ToString::to_string));
        let issued = self.0.issue("test", &hosts, Validity::from_now(LIFETIME));
        PemFiles::from(issued.unwrap()).with_ca(self.pem().to_owned())
    }

    /// Returns the configuration of a server with TLS on both client ports.
    pub(crate) fn server(&self, mode: Mode) -> ServerConfig {
        let files = self
            .files(&["127.0.0.1", "*.db.example"])
            .with_ca(String::new());
        ServerConfig {
            tls: Some(ClientTls::new(&files, mode).unwrap()),
            ..resp::config()
        }
    }

    pub(crate) fn peer(&self, mode: Mode) -> PeerTls {
        PeerTls::new(&self.files(&[NodeName::DEFAULT]), NodeName::default(), mode).unwrap()
    }

    /// Connects with TLS, and offers `protocols` by ALPN.
    async fn connect(
        &self,
        address: SocketAddr,
        protocols: &[&str],
    ) -> std::io::Result<TlsStream<TcpStream>> {
        let mut roots = RootCertStore::empty();
        let ca = CertificateDer::from_pem_slice(self.pem().as_bytes()).unwrap();
        roots.add(ca).unwrap();
        #[allow(deprecated)] // The server uses this provider too.
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let builder = ClientConfig::builder_with_provider(provider);
        let builder = builder.with_safe_default_protocol_versions().unwrap();
        let mut config = builder.with_root_certificates(roots).with_no_client_auth();
        config.alpn_protocols = protocols.iter().map(|one| Vec::from(*one)).collect();
        let socket = TcpStream::connect(address).await?;
        let connector = TlsConnector::from(Arc::new(config));
        connector.connect(address.ip().into(), socket).await
    }

    /// Returns an address at which one plain client can use a TLS connection to `address`.
    async fn tunnel(&self, address: SocketAddr, protocols: &[&str]) -> SocketAddr {
        let server = self.connect(address, protocols).await.unwrap();
        let chosen = server.get_ref().1.alpn_protocol();
        assert_eq!(chosen, protocols.last().map(|last| last.as_bytes()));
        forward(server).await
    }

    async fn http(&self, address: SocketAddr) -> Client {
        Client::connect(self.tunnel(address, &["http/1.1"]).await).await
    }

    async fn redis(&self, server: &Running) -> Redis {
        Redis::connect(Some(self.tunnel(server.resp_address.unwrap(), &[]).await)).await
    }
}

/// Returns an address whose first plain client is connected to `server`.
pub(crate) async fn forward(mut server: TlsStream<TcpStream>) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let entrance = listener.local_addr().unwrap();
    tokio::spawn(async move {
        let (mut client, _) = listener.accept().await.unwrap();
        let _ = copy_bidirectional(&mut client, &mut server).await;
    });
    entrance
}

#[tokio::test]
async fn every_protocol_works_over_tls() {
    let ca = TestCa::new();
    let server = Running::with(ca.server(Mode::Required)).await;
    let (mut http, value) = (ca.http(server.address).await, vec![7; 1 << 20]);
    assert_eq!(http.put("/kv/large", &value).await.status, 204);
    assert!(http.get("/kv/large").await.body == value);

    let mut http2 = Http2::connect(ca.tunnel(server.address, &["http/1.1", "h2"]).await).await;
    let response = http2.call("GET", "https://localhost/kv/large", &[], b"");
    let body = http_body_util::BodyExt::collect(response.await.into_body()).await;
    assert!(body.unwrap().to_bytes() == value);
    let response = http2.call("POST", HEALTH_CHECK, &GRPC, EMPTY_MESSAGE).await;
    let body = http_body_util::BodyExt::collect(response.into_body()).await;
    assert_eq!(body.unwrap().trailers().unwrap()["grpc-status"], "0");

    ca.redis(&server).await.fails("GET", "ERR wrong").await;
    assert_eq!(server.stop().await.0, 0);
}

#[tokio::test]
async fn tls_1_plain_client_gets_an_error_in_its_own_protocol() {
    let ca = TestCa::new();
    let server = Running::with(ca.server(Mode::Required)).await;
    let mut http = Client::connect(server.address).await;
    let refusal = http.put("/kv/plain", &vec![0; 1 << 20]).await.refusal();
    assert_eq!(refusal, (400, "TLS_REQUIRED".into(), "not_applied".into()));
    let mut http2 = Http2::connect(server.address).await;
    let response = http2.call("POST", HEALTH_CHECK, &GRPC, EMPTY_MESSAGE).await;
    assert_eq!(response.headers()["grpc-status"], "9");
    let mut redis = Redis::connect(server.resp_address).await;
    (redis.fails("SET plain 1", "ERR this port accepts only TLS")).await;

    let mut http = ca.http(server.address).await;
    assert_eq!(http.get("/kv/plain").await.status, 404);
    let metrics = String::from_utf8(http.get("/metrics").await.body).unwrap();
    assert!(metrics.contains("{port=\"client\",result=\"refused\"} 3\n"));
}

#[tokio::test]
async fn optional_mode_serves_both_kinds_of_client() {
    let ca = TestCa::new();
    let server = Running::with(ca.server(Mode::Optional)).await;
    let mut plain = Client::connect(server.address).await;
    assert_eq!(plain.put("/kv/a", b"1").await.status, 204);
    assert_eq!(ca.http(server.address).await.get("/kv/a").await.body, b"1");
}

#[tokio::test]
async fn names_in_the_certificate_are_allowed_as_host_and_https_origin() {
    let ca = TestCa::new();
    let server = Running::with(ca.server(Mode::Required)).await;
    let mut client = ca.http(server.address).await;
    for (host, origin, status) in [
        ("n1.db.example:7400", "https://n1.db.example:7400", 404),
        ("n1.db.example", "https://other.example", 403),
        ("other.example", "https://other.example", 403),
    ] {
        let head = format!("GET /kv/a HTTP/1.1\r\nHost: {host}\r\nOrigin: {origin}\r\n\r\n");
        client.send(head.as_bytes()).await;
        assert_eq!(client.answer(false).await.status, status, "{origin}");
    }
}

#[tokio::test]
async fn tls_3_reload_keeps_open_connections() {
    let (old, new) = (TestCa::new(), TestCa::new());
    let config = old.server(Mode::Required);
    let tls = config.tls.clone().unwrap();
    let server = Running::with(config).await;
    let (mut http, mut redis) = (old.http(server.address).await, old.redis(&server).await);
    tls.replace(&new.files(&["127.0.0.1"])).unwrap();
    assert!(old.connect(server.address, &[]).await.is_err());
    assert_eq!(
        new.http(server.address).await.get("/livez").await.status,
        200
    );
    new.redis(&server).await.fails("GET", "ERR wrong").await;
    assert_eq!(http.get("/livez").await.status, 200);
    redis.fails("GET", "ERR wrong").await;
}

/// Opens a connection that sends nothing, and one that stops within its first record.
async fn stall(address: SocketAddr) -> [Client; 2] {
    let mut stalled = [
        Client::connect(address).await,
        Client::connect(address).await,
    ];
    stalled[1].send(&[22, 3, 1, 1]).await;
    stalled
}

#[tokio::test]
async fn stalled_handshakes_time_out() {
    let mut config = TestCa::new().server(Mode::Required);
    config.limits.head_timeout = Duration::from_millis(50);
    let server = Running::with(config).await;
    for address in [server.address, server.resp_address.unwrap()] {
        for mut client in stall(address).await {
            assert!(client.is_closed_within(Duration::from_secs(60)).await);
        }
    }
}

#[tokio::test]
async fn stalled_handshakes_delay_neither_other_clients_nor_the_shutdown() {
    let ca = TestCa::new();
    let mut config = ca.server(Mode::Required);
    (config.limits.head_timeout, config.limits.connections) = (LIFETIME, 3);
    let server = Running::with(config).await;
    let _stalled = stall(server.address).await;
    let mut served = ca.http(server.address).await;
    assert_eq!(served.get("/livez").await.status, 200);

    // A client beyond the limit learns the reason through TLS.
    let mut refused = ca.connect(server.address, &[]).await.unwrap();
    let mut response = String::new();
    let probe = request("GET", "/livez", &[], b"");
    refused.write_all(&probe).await.unwrap();
    refused.read_to_string(&mut response).await.unwrap();
    assert!(response.starts_with("HTTP/1.1 503"), "{response}");
    assert_eq!(server.stop().await.0, 0);
}

#[tokio::test]
async fn starting_node_answers_probes_over_tls() {
    let ca = TestCa::new();
    let mut config = ca.server(Mode::Required);
    config.listen.set_port(0);
    let listener = BoundListener::open(config).unwrap();
    let address = listener.address();
    let probe = async {
        assert_eq!(ca.http(address).await.get("/livez").await.status, 200);
        let plain = Client::connect(address).await.get("/livez").await;
        assert_eq!(plain.code(), "TLS_REQUIRED");
    };
    listener.answer_probes_during(probe).await.unwrap();
}
