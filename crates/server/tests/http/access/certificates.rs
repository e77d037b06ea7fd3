//! Client certificates in every protocol: their rights, their refusal, and the end of their connections.

use std::net::SocketAddr;

use ringwood_proto::{etcd, v1 as pb};
use ringwood_service::tls::{CertificateInfo, ClientTls, Issued, Mode, Reloadable, Validity};
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio_rustls::rustls::version::{TLS12, TLS13};
use tokio_rustls::rustls::{self, ClientConfig, RootCertStore, SupportedProtocolVersion};

use super::*;
use crate::resp::encode;
use crate::tls::{TestCa, forward};

const HOUR: Duration = Duration::from_secs(3600);

/// A server that asks for client certificates. Its administrator uses plain text.
struct Site {
    secured: Secured,
    ca: TestCa,
    tls: ClientTls,
    version: &'static SupportedProtocolVersion,
}

/// The connections of one client.
struct Connections {
    http: Client,
    grpc: Http2,
    redis: Redis,
    etcd: Http2,
    gateway: Client,
}

impl Site {
    /// Starts a server on which the certificate `app` is a writer.
    async fn start() -> Self {
        let ca = TestCa::new();
        let tls = ClientTls::new(&ca.files(&["127.0.0.1"]), Mode::Optional).unwrap();
        let secured = Secured::start_with(|config| {
            config.tls = Some(tls.clone());
        });
        let secured = secured.await;
        let site = Self {
            secured,
            ca,
            tls,
            version: &TLS13,
        };
        site.map("writer").await;
        // The first call creates the namespace of the etcd port.
        let mut client = site.connect(Some(&issue(&site.ca, "app"))).await;
        assert_eq!(client.write("first").await, ["ok"; 5]);
        site
    }

    async fn map(&self, role: &str) {
        let body = json!({"name": role, "role": role, "certificate": "app"});
        let mut root = self.secured.user(ROOT).await;
        assert_eq!(root.ok("POST", "/v1/tokens", body).await["token"], "");
    }

    async fn handshake(
        &self,
        address: SocketAddr,
        identity: Option<&Issued>,
    ) -> std::io::Result<TlsStream<TcpStream>> {
        let der = |pem: &str| CertificateDer::from_pem_slice(pem.as_bytes()).unwrap();
        let mut roots = RootCertStore::empty();
        roots.add(der(self.ca.pem())).unwrap();
        #[allow(deprecated)] // The server uses this provider too.
        let provider = rustls::crypto::ring::default_provider();
        let keys = provider.key_provider;
        let builder = ClientConfig::builder_with_provider(provider.into());
        let builder = builder.with_protocol_versions(&[self.version]).unwrap();
        let mut config = builder.with_root_certificates(roots).with_no_client_auth();
        if let Some(Issued { cert, key, .. }) = identity {
            let key = keys.load_private_key(PrivateKeyDer::from_pem_slice(key.as_bytes()).unwrap());
            let pair = CertifiedKey::new(vec![der(cert)], key.unwrap());
            config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(pair));
        }
        let socket = TcpStream::connect(address).await?;
        socket.set_nodelay(true)?;
        TlsConnector::from(Arc::new(config))
            .connect(address.ip().into(), socket)
            .await
    }

    fn ports(&self) -> [SocketAddr; 3] {
        let server = &self.secured.server;
        [
            server.address,
            server.resp_address.unwrap(),
            server.etcd_address.unwrap(),
        ]
    }

    async fn connect(&self, identity: Option<&Issued>) -> Connections {
        let tunnel =
            async |port: SocketAddr| forward(self.handshake(port, identity).await.unwrap()).await;
        let [http, redis, etcd] = self.ports();
        Connections {
            http: Client::connect(tunnel(http).await).await,
            grpc: Http2::connect(tunnel(http).await).await,
            etcd: Http2::connect(tunnel(etcd).await).await,
            gateway: Client::connect(tunnel(etcd).await).await,
            redis: Redis::connect(Some(tunnel(redis).await)).await,
        }
    }
}

impl Connections {
    /// Writes `key` over Redis, HTTP, gRPC, etcd's gRPC and its gateway, and returns the outcomes.
    async fn write(&mut self, key: &'static str) -> [String; 5] {
        let native = pb::PutRequest {
            key: key.into(),
            ..Default::default()
        }
        .encode_to_vec();
        let put = etcd::PutRequest {
            key: key.into(),
            ..Default::default()
        }
        .encode_to_vec();
        let redis = self.redis.call(&format!("SET {key} v")).await;
        let http = self.http.put(&format!("/kv/{key}"), b"v").await;
        let native = grpc(&mut self.grpc, "/ringwood.v1.KvService/Put", &[], &native).await;
        let put = grpc(&mut self.etcd, etcd::path::PUT, &[], &put).await;
        let gateway = self
            .gateway
            .json("POST", "/v3/kv/put", &json!({"key": "aw=="}))
            .await;
        let outcomes = [
            redis,
            http.status.to_string(),
            format!("{:?}", grpc_status(native).await),
            format!("{:?}", grpc_status(put).await),
            gateway.status.to_string(),
        ];
        outcomes.map(|outcome| match outcome.split(' ').next().unwrap() {
            "OK" | "Ok" | "200" | "204" => "ok".into(),
            "-NOAUTH" | "Unauthenticated" | "401" => "unauthorized".into(),
            "-NOPERM" | "PermissionDenied" | "403" => "forbidden".into(),
            _ => outcome,
        })
    }

    /// Starts a subscription and three watches, and returns the streams of gRPC and of etcd.
    async fn watch(&mut self) -> [Response<Incoming>; 2] {
        assert!(self.redis.call("SUBSCRIBE news").await.contains("news"));
        assert_eq!(
            self.http
                .get(&format!("{STRONG_PATH}/watch?key=k"))
                .await
                .status,
            200
        );
        let native = pb::WatchRequest {
            namespace: STRONG.into(),
            ..Default::default()
        }
        .encode_to_vec();
        // A create request for the key `w`.
        let create = b"\x0a\x03\x0a\x01w";
        let mut streams = [
            grpc(
                &mut self.grpc,
                "/ringwood.v1.WatchService/Watch",
                &[],
                &native,
            )
            .await,
            grpc(&mut self.etcd, etcd::path::WATCH, &[], create).await,
        ];
        for stream in &mut streams {
            assert!(stream.frame().await.unwrap().unwrap().is_data());
        }
        streams
    }
}

fn issue(ca: &TestCa, name: &str) -> Issued {
    ca.0.issue_client(name, Validity::from_now(HOUR)).unwrap()
}

/// Waits until the server closes a connection, well before it would close an idle one.
async fn until_closed(mut stream: TlsStream<TcpStream>) -> std::io::Result<usize> {
    timeout(PATIENCE / 2, stream.read_to_end(&mut Vec::new()))
        .await
        .unwrap()
}

#[tokio::test]
async fn tls_4_missing_expired_foreign_or_unmapped_certificate_gets_nothing() {
    let mut site = Site::start().await;
    let Validity {
        not_before,
        not_after,
    } = Validity::from_now(HOUR);
    let during = |not_before, not_after| {
        site.ca
            .0
            .issue_client(
                "app",
                Validity {
                    not_before,
                    not_after,
                },
            )
            .unwrap()
    };
    let cases = [
        (None, "requires a token"),
        (Some(during(not_before, not_before + 60)), "expired at"),
        (Some(during(not_after - 600, not_after)), "not valid yet"),
        (Some(issue(&TestCa::new(), "app")), "was not issued by"),
        (Some(issue(&site.ca, "App")), "has no role"),
        // The name of a token is not the name of its certificate.
        (Some(issue(&site.ca, "writer")), "has no role"),
    ];
    for version in [&TLS12, &TLS13] {
        site.version = version;
        for (identity, cause) in &cases {
            let outcomes = site.connect(identity.as_ref()).await.write("refused").await;
            let mut expected = ["unauthorized"; 5];
            if identity.is_none() {
                // etcd reports missing credentials as an invalid argument.
                expected[3..].copy_from_slice(&["InvalidArgument", "400"]);
            }
            assert_eq!(outcomes, expected, "{cause}");
            let read = site
                .connect(identity.as_ref())
                .await
                .http
                .get("/kv/first")
                .await
                .json();
            assert!(text(&read["detail"]).contains(cause), "{read}");
        }
        let valid = issue(&site.ca, "app");
        assert_eq!(site.connect(Some(&valid)).await.write("k").await, ["ok"; 5]);

        let wrong_key = Issued {
            key: issue(&site.ca, "app").key,
            ..valid
        };
        let attempt =
            async { until_closed(site.handshake(site.ports()[1], Some(&wrong_key)).await?).await };
        attempt.await.unwrap_err();
    }
    let mut root = site.secured.user(ROOT).await;
    for namespace in ["default", STRONG, "etcd"] {
        let stored = root
            .get(&format!("/v1/namespaces/{namespace}/kv/refused"))
            .await;
        assert_eq!(stored.code(), "KEY_NOT_FOUND");
    }
    let lines = site.secured.audit_lines().await;
    let fields = ["protocol", "certificate", "principal", "outcome"];
    let lines = Vec::from_iter(
        lines
            .iter()
            .map(|line| json!(fields.map(|name| &line[name]))),
    );
    for protocol in ["http", "grpc", "redis", "etcd"] {
        for line in [
            json!([protocol, "app", "writer", "ok"]),
            json!([protocol, "App", null, "denied"]),
        ] {
            assert!(lines.contains(&line), "{line}");
        }
    }
}

#[tokio::test]
async fn access_2_revocation_and_a_new_role_apply_to_open_connections() {
    let site = Site::start().await;
    let app = issue(&site.ca, "app");
    let mut idle = site.connect(Some(&app)).await;
    assert_eq!(idle.write("k").await, ["ok"; 5]);
    let mut watching = site.connect(Some(&app)).await;
    let streams = watching.watch().await;
    let mut queued =
        Client::connect(forward(site.handshake(site.ports()[1], Some(&app)).await.unwrap()).await)
            .await;
    queued
        .send(b"CLIENT REPLY OFF\r\nSET ready v\r\nMULTI\r\nSET queued v\r\n")
        .await;
    let mut root = site.secured.redis(ROOT).await;
    let ready = async { while root.call("EXISTS ready").await == "0" {} };
    timeout(PATIENCE, ready).await.unwrap();

    site.secured.revoke("writer");
    assert_eq!(idle.write("k").await, ["unauthorized"; 5]);
    site.map("reader").await;
    for stream in streams {
        assert_eq!(grpc_status(stream).await, tonic::Code::Unauthenticated);
    }
    assert!(watching.redis.reply().await.starts_with("-NOAUTH"));
    let ended = async {
        while !String::from_utf8_lossy(&watching.http.chunk().await).contains("UNAUTHORIZED") {}
    };
    timeout(PATIENCE, ended).await.unwrap();

    // A transaction of the writer must not run under the reader's token.
    queued.send(encode("EXEC").as_ref()).await;
    assert!(queued.is_closed_within(PATIENCE).await);
    assert_eq!(root.call("EXISTS queued").await, "0");
    idle.redis = site.connect(Some(&app)).await.redis;
    assert_eq!(idle.write("k").await, ["forbidden"; 5]);
    assert_eq!(idle.http.get("/kv/k").await.status, 200);
}

#[tokio::test]
async fn tls_4_connections_close_when_their_certificate_expires_or_loses_its_ca() {
    let site = Site::start().await;
    let new = TestCa::new();
    let trust = |cas: &[&str]| {
        site.tls
            .replace(&site.ca.files(&["127.0.0.1"]).with_ca(cas.concat()))
            .unwrap()
    };
    trust(&[site.ca.pem(), new.pem()]);
    let issuer = &CertificateInfo::of_pem(new.pem()).unwrap()[0].fingerprint;
    let body = json!({"name": "next", "role": "writer", "certificate": "app", "issuer": issuer});
    let mut root = site.secured.user(ROOT).await;
    root.ok("POST", "/v1/tokens", body).await;
    let mut staying = site.connect(Some(&issue(&new, "app"))).await;
    let mut removed = site.connect(Some(&issue(&site.ca, "app"))).await;
    let streams = removed.watch().await;
    let brief = new
        .0
        .issue_client("app", Validity::from_now(Duration::from_secs(1)))
        .unwrap();
    let expiring = site.handshake(site.ports()[1], Some(&brief)).await.unwrap();

    trust(&[new.pem()]);
    for stream in streams {
        assert!(timeout(PATIENCE, stream.collect()).await.unwrap().is_err());
    }
    drop(until_closed(expiring).await);
    assert!(Validity::from_now(Duration::ZERO).not_after > brief.not_after);
    assert_eq!(staying.redis.call("PUBLISH news hello").await, "0");
    assert_eq!(staying.write("k").await, ["ok"; 5]);
}

#[tokio::test]
async fn tokens_4_token_with_an_issuer_applies_in_every_protocol_and_to_open_connections() {
    let site = Site::start().await;
    let other = TestCa::new();
    let both = [site.ca.pem(), other.pem()].concat();
    let files = site.ca.files(&["127.0.0.1"]).with_ca(both);
    let bind = async |name: &str, role: &str, ca: &TestCa| {
        let issuer = CertificateInfo::of_pem(ca.pem())
            .unwrap()
            .remove(0)
            .fingerprint;
        let body = json!({"name": name, "role": role, "certificate": "app", "issuer": issuer});
        let mut root = site.secured.user(ROOT).await;
        assert_eq!(root.ok("POST", "/v1/tokens", body).await["issuer"], issuer);
    };
    site.tls.replace(&files).unwrap();
    let foreign = issue(&other, "app");
    let mut open = site.connect(Some(&foreign)).await;
    // The token `writer` was bound to the only CA at its creation.
    assert_eq!(open.write("k").await, ["unauthorized"; 5]);

    bind("other", "reader", &other).await;
    open.redis = site.connect(Some(&foreign)).await.redis;
    assert_eq!(open.write("k").await, ["forbidden"; 5]);
    site.secured.revoke("writer");
    bind("own", "writer", &site.ca).await;
    site.secured.revoke("other");
    assert_eq!(open.write("k").await, ["unauthorized"; 5]);
    let mut own = site.connect(Some(&issue(&site.ca, "app"))).await;
    assert_eq!(own.write("k").await, ["ok"; 5]);
}

#[tokio::test]
async fn token_overrides_a_certificate_and_other_origins_cannot_use_it() {
    let site = Site::start().await;
    let mut client = site.connect(Some(&issue(&site.ca, "app"))).await;
    let reader = site.secured.issue("reader", Role::Reader, None);
    let bearer = format!("Bearer {reader}");
    for (header, status) in [
        (("Authorization", &*bearer), 403),
        (("Authorization", "Bearer wrong"), 401),
        (("Sec-Fetch-Site", "same-site"), 403),
        (("Sec-Fetch-Site", "same-origin"), 204),
    ] {
        client
            .http
            .send(&request("PUT", "/kv/k", &[header], b""))
            .await;
        assert_eq!(client.http.answer(false).await.status, status, "{header:?}");
    }
    assert_eq!(client.redis.call(&format!("AUTH {reader}")).await, "OK");
    client.redis.fails("SET k v", "NOPERM").await;
    client
        .redis
        .expect(&[("RESET", "RESET"), ("SET k v", "OK")])
        .await;
    assert_eq!(site.secured.server.stop().await.0, 0);
}

#[tokio::test]
#[allow(clippy::disallowed_methods, reason = "the files are not stored data")]
async fn sdk_presents_the_latest_valid_pair_of_files() {
    let site = Site::start().await;
    let [cert, key] = ["crt", "key"].map(|name| site.secured.log_directory.path().join(name));
    let [foreign, valid] = [&TestCa::new(), &site.ca].map(|ca| issue(ca, "app"));
    std::fs::write(&cert, &foreign.cert).unwrap();
    std::fs::write(&key, &*foreign.key).unwrap();
    let builder = ringwood_client::Client::builder([site.ports()[0].to_string()])
        .ca_cert(site.ca.pem())
        .connect_timeout(PATIENCE);
    let client = builder.client_cert_files(&cert, &key).build().unwrap();
    std::fs::write(&cert, &valid.cert).unwrap();
    let error = client.whoami().await.unwrap_err();
    assert!(error.detail().contains("was not issued by"), "{error}");
    std::fs::write(&key, &*valid.key).unwrap();
    assert_eq!(client.whoami().await.unwrap().certificate.unwrap(), "app");
}
