//! Tests of the checks of PEM files and of node certificates, and helpers that create them.

use std::time::Duration;

use rcgen::{CertificateParams, ExtendedKeyUsagePurpose, Issuer, KeyPair};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::Instant;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::certificate::{Bundle, Identity};
use super::peers::Verifiers;
use super::*;
use crate::telemetry::Page;

const DAY: Duration = Duration::from_secs(86_400);

pub(crate) fn authority() -> Authority {
    Authority::create(Validity::from_now(100 * DAY)).unwrap()
}

/// Returns the files of a certificate for `hosts` that trust its own CA.
fn files_for(ca: &Authority, hosts: &[&str], validity: Validity) -> PemFiles {
    let hosts = Vec::from_iter(hosts.iter().map(ToString::to_string));
    PemFiles::from(ca.issue("test", &hosts, validity).unwrap()).with_ca(ca.own().cert.clone())
}

pub(crate) fn node_files(ca: &Authority) -> PemFiles {
    files_for(ca, &[NodeName::DEFAULT], Validity::from_now(DAY))
}

pub(crate) fn node(ca: &Authority, mode: Mode) -> PeerTls {
    PeerTls::new(&node_files(ca), NodeName::default(), mode).unwrap()
}

/// Returns the two ends of a connection: the one that has dialled, and the one that has accepted.
async fn sockets() -> (TcpStream, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let dialled = TcpStream::connect(listener.local_addr().unwrap()).await;
    (dialled.unwrap(), listener.accept().await.unwrap().0)
}

/// Returns whether `node` accepts a program with `files` as a node: when the program dials, and
/// when it is dialled. The program does not check its own certificate first.
async fn accepts(node: &PeerTls, files: &PemFiles) -> [bool; 2] {
    let verifiers = Verifiers::new(&Bundle::parse(&files.ca, PemFile::Ca).unwrap()).unwrap();
    let (incoming, outgoing) = verifiers.into_configs(&Identity::parse(files).unwrap());
    let name = NodeName::DEFAULT.try_into().unwrap();
    let (theirs, ours) = sockets().await;
    let dial = TlsConnector::from(std::sync::Arc::new(outgoing)).connect(name, theirs);
    let (accepted, _) = tokio::join!(node.accept(ours, Instant::now() + DAY), dial);
    let (ours, theirs) = sockets().await;
    let accept = TlsAcceptor::from(std::sync::Arc::new(incoming)).accept(theirs);
    let (dialled, _) = tokio::join!(node.connect(ours), accept);
    [accepted.is_ok(), dialled.is_ok()]
}

#[tokio::test]
async fn tls_2_only_a_certificate_with_the_node_name_from_a_trusted_ca_makes_a_node() {
    let (ca, other_ca) = (authority(), authority());
    let node = node(&ca, Mode::Required);
    for (issuer, host, is_node) in [
        (&ca, NodeName::DEFAULT, true),
        (&ca, "client.example", false),
        (&ca, "127.0.0.1", false),
        (&ca, "*.ringwood.internal", false),
        (&other_ca, NodeName::DEFAULT, false),
    ] {
        let files = files_for(issuer, &[host], Validity::from_now(DAY));
        let files = files.with_ca(ca.own().cert.clone());
        assert_eq!(accepts(&node, &files).await, [is_node; 2], "{host}");
    }
}

#[tokio::test]
async fn bundle_of_two_cas_accepts_both_until_one_is_removed() {
    let (old, new) = (authority(), authority());
    let both = || [&old.own().cert[..], &new.own().cert].concat();
    let [of_old, of_new] = [&old, &new].map(|ca| node_files(ca).with_ca(both()));
    let node = node(&old, Mode::Required);
    assert_eq!(accepts(&node, &of_new).await, [false; 2]);
    node.replace(&of_old).unwrap();
    assert_eq!(accepts(&node, &of_new).await, [true; 2]);
    node.replace(&of_new).unwrap();
    assert_eq!(accepts(&node, &of_old).await, [true; 2]);
    node.replace(&node_files(&new)).unwrap();
    assert_eq!(accepts(&node, &of_old).await, [false; 2]);
}

/// Returns the files of a node certificate that allows only server authentication.
fn server_only(ca: &Authority) -> PemFiles {
    let ca_key = KeyPair::from_pem(&ca.own().key).unwrap();
    let issuer = Issuer::from_ca_cert_pem(&ca.own().cert, ca_key).unwrap();
    let mut params = CertificateParams::new([NodeName::DEFAULT.to_owned()]).unwrap();
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    let key = KeyPair::generate().unwrap();
    let cert = params.signed_by(&key, &issuer).unwrap().pem();
    PemFiles::new(cert, key.serialize_pem()).with_ca(ca.own().cert.clone())
}

#[tokio::test]
async fn tls_3_invalid_files_are_explained_and_change_nothing() {
    use PemFile::{Ca, Cert, Key};
    let ca = authority();
    let good = node_files(&ca);
    let pair = |cert: &str, key: &str| PemFiles::new(cert.into(), key.into());
    let (cert, key) = (good.cert.as_str(), good.key.as_str());
    let valid = |not_before, not_after| {
        let validity = Validity {
            not_before,
            not_after,
        };
        files_for(&ca, &[NodeName::DEFAULT], validity)
    };
    let tomorrow = Validity::from_now(DAY).not_after;
    let encrypted = key.replace("PRIVATE", "ENCRYPTED PRIVATE");
    let ca_first = [&ca.own().cert, cert].concat();
    let client = files_for(&ca, &["client.example"], Validity::from_now(DAY));
    let foreign_ca = good.clone().with_ca(authority().own().cert.clone());
    let node = node(&ca, Mode::Required);
    for (files, file, why) in [
        (pair("", key), Cert, "no certificate"),
        (pair(key, cert), Cert, "no certificate"),
        (pair(&cert[..200], key), Cert, "ends in the middle"),
        (pair(&cert.replacen("MII", "AAA", 1), key), Cert, "X.509"),
        (pair(cert, cert), Key, "no private key"),
        (pair(cert, &key[..100]), Key, "ends in the middle"),
        (pair(cert, &key.replacen("MIG", "M!G", 1)), Key, "damaged"),
        (pair(cert, &encrypted), Key, "password"),
        (pair(cert, &node_files(&ca).key), Key, "does not belong"),
        (pair(&ca_first, key), Key, "after the certificate"),
        (valid(0, 86_400), Cert, "expired at 1970-01-02T00:00:00Z"),
        (valid(tomorrow, tomorrow + 1), Cert, "not valid before"),
        (pair(cert, key), Ca, "no certificate"),
        (foreign_ca, Ca, "no CA in the file has issued"),
        (client, Cert, NodeName::DEFAULT),
        (server_only(&ca), Cert, "clientAuth"),
    ] {
        let error = node.replace(&files).unwrap_err();
        assert!(error.file == file && error.why.contains(why), "{error:?}");
    }
    assert_eq!(accepts(&node, &good).await, [true; 2]);
}

#[test]
fn certificate_covers_its_hosts_and_one_level_below_a_wildcard() {
    let hosts = ["db.example", "*.nodes.example", "192.0.2.1", "::1"];
    let files = files_for(&authority(), &hosts, Validity::from_now(DAY));
    let tls = ClientTls::new(&files, Mode::Required).unwrap();
    for host in ["DB.example", "n1.nodes.example", "192.0.2.1", "::1"] {
        assert!(tls.covers(host), "{host}");
    }
    for host in ["a.db.example", "nodes.example", "a.n1.nodes.example", ""] {
        assert!(!tls.covers(host), "{host}");
    }
}

/// The default of `rcgen` is P-384, whose handshakes take several times as long.
#[test]
fn new_keys_are_p256() {
    let ca = authority();
    let node = ca.issue("n1", &["localhost".into()], Validity::from_now(DAY));
    for pem in [&ca.own().key, &node.unwrap().key] {
        let key = KeyPair::from_pem(pem).unwrap();
        assert_eq!(key.algorithm(), &rcgen::PKCS_ECDSA_P256_SHA256);
    }
}

#[test]
fn certificates_that_clients_reject_get_a_warning() {
    let ca = authority();
    let warning = |files: &PemFiles| ClientTls::new(files, Mode::Required).unwrap().warning();
    let of_ca = PemFiles::new(ca.own().cert.clone(), ca.own().key.to_string());
    assert!(warning(&of_ca).unwrap().contains("CA:FALSE"));
    let nameless = files_for(&ca, &[], Validity::from_now(DAY));
    assert!(warning(&nameless).unwrap().contains("alternative names"));
    let mut files = node_files(&ca);
    assert_eq!(warning(&files), None);
    let expired = Validity {
        not_before: 0,
        not_after: 1,
    };
    files.cert += &Authority::create(expired).unwrap().own().cert;
    assert!(warning(&files).unwrap().contains("expired"));
}

#[test]
fn expiry_metric_follows_the_certificate_and_its_own_ca() {
    let (ca, validity) = (authority(), Validity::from_now(3 * DAY));
    let unrelated = Authority::create(Validity::from_now(DAY)).unwrap();
    let bundle = [&unrelated.own().cert[..], &ca.own().cert].concat();
    let node = node(&ca, Mode::Required);
    let renewed = files_for(&ca, &[NodeName::DEFAULT], validity).with_ca(bundle);
    node.replace(&renewed).unwrap();
    let mut page = Page::default();
    metrics::render(None, Some(&node), &mut page);
    let text = page.into_text();
    for (name, time) in [
        ("peer", validity.not_after),
        ("peer_ca", ca.own().not_after),
    ] {
        let sample = format!("{{certificate=\"{name}\"}} {time}\n");
        assert!(text.contains(&sample), "{text}");
    }
}

#[test]
fn client_name_is_the_only_common_name_or_else_a_uri_or_else_a_host() {
    use rcgen::{DistinguishedName, DnType, SanType};
    let key = KeyPair::generate().unwrap();
    let host = SanType::DnsName("a.example".try_into().unwrap());
    let uri = SanType::URI("spiffe://a/b".try_into().unwrap());
    for (common_names, alternatives, expected) in [
        (1, vec![uri.clone()], Some("app")),
        (2, vec![uri.clone()], None),
        (0, vec![host.clone(), uri], Some("spiffe://a/b")),
        (0, vec![host], Some("a.example")),
        (0, vec![], None),
    ] {
        let mut params = CertificateParams::default();
        params.subject_alt_names = alternatives;
        params.distinguished_name = DistinguishedName::new();
        let types = [DnType::CommonName, DnType::CustomDnType(vec![2, 5, 4, 3])];
        for kind in types.into_iter().take(common_names) {
            params.distinguished_name.push(kind, "app");
        }
        let bundle = Bundle::parse(&params.self_signed(&key).unwrap().pem(), PemFile::Cert);
        assert_eq!(bundle.unwrap().infos[0].client_name.as_deref(), expected);
    }
}

/// `webpki` verifies a changed copy of such a CA, so no other change may get past its signature.
#[test]
fn trust_1_changed_intermediate_with_a_uri_constraint_never_admits_a_foreign_uri() {
    use rcgen::{BasicConstraints, CustomExtension, DnType, IsCa, SanType};
    use ringwood_trust::{Purpose, Roots};
    use rustls::pki_types::{CertificateDer, UnixTime};

    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let ca = |name: &str| {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params
    };
    let mut roots = Roots::new(certificate::provider().signature_verification_algorithms);
    let root = ca("root").self_signed(&key).unwrap();
    roots.add(root.der().clone()).unwrap();
    let mut tenant = ca("tenant");
    let only_a = b"\x30\x07\xa0\x05\x30\x03\x86\x01a".to_vec();
    tenant.custom_extensions = vec![CustomExtension::from_oid_content(&[2, 5, 29, 30], only_a)];
    let genuine = tenant
        .signed_by(&key, &Issuer::new(ca("root"), &key))
        .unwrap();
    let issuer = Issuer::new(tenant, &key);
    let [own, foreign] = ["spiffe://a/x", "spiffe://b/x"].map(|uri| {
        let mut params = CertificateParams::default();
        params.subject_alt_names = vec![SanType::URI(uri.try_into().unwrap())];
        params.signed_by(&key, &issuer).unwrap()
    });
    let admits = |leaf: &rcgen::Certificate, sent: &[CertificateDer<'_>]| {
        (roots.verify(leaf.der(), sent, Purpose::Client, None, UnixTime::now())).is_ok()
    };
    assert!(admits(&own, std::slice::from_ref(genuine.der())));
    for at in 0..genuine.der().len() {
        for byte in [0x88, 0xa5] {
            let mut changed = genuine.der().to_vec();
            changed[at] = byte;
            assert!(
                !admits(&foreign, &[changed.into(), genuine.der().clone()]),
                "{at}"
            );
        }
    }
}
