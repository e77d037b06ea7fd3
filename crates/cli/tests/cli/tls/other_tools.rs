//! Keys and certificates that other tools have made. OpenSSL creates and verifies them.

use std::process::Command;

use super::*;

const P256: &str = "ec -pkeyopt ec_paramgen_curve:P-256";
const P384: &str = "ec -pkeyopt ec_paramgen_curve:P-384";
const P521: &str = "ec -pkeyopt ec_paramgen_curve:P-521";
const CREATE: &str = "cert create n1 --ca-dir . --dir .";
/// Loads the files of `n1` for both kinds of port.
const LOAD: &str = "config show --tls-cert n1/tls.crt --tls-key n1/tls.key --peer-listen \
    127.0.0.1:0 --peer-tls-cert n1/tls.crt --peer-tls-key n1/tls.key --peer-tls-ca ca.crt";

/// A directory with `ca.crt` and `ca.key`.
struct Ca(tempfile::TempDir);

impl Ca {
    fn new(key: &str, subject_and_options: &str) -> Self {
        let ca = Self(tempfile::tempdir().unwrap());
        ca.openssl(&format!(
            "req -x509 -nodes -keyout ca.key -out ca.crt -newkey {key} -subj {subject_and_options}"
        ));
        ca
    }

    #[track_caller]
    fn openssl(&self, arguments: &str) {
        let ran = run(Command::new("openssl")
            .args(arguments.split(' '))
            .current_dir(&self.0));
        assert_eq!(ran.code, 0, "openssl {arguments}: {ran:?}");
    }

    fn run(&self, command: &str) -> Ran {
        run_in(self.0.path(), command)
    }

    #[track_caller]
    fn must(&self, command: &str) {
        self.run(command).assert_ok();
    }

    fn path(&self, file: &str) -> String {
        self.0.path().join(file).display().to_string()
    }

    /// Rewrites a key as Java stores it: in PKCS #8, without the public point.
    fn remove_point(&self, key: &str) {
        self.openssl(&format!("ec -in {key} -no_public -out bare"));
        self.openssl(&format!("pkcs8 -topk8 -nocrypt -in bare -out {key}"));
    }
}

#[test]
fn certificates_verify_whatever_the_name_and_the_key_of_the_ca() {
    for (key, subject) in [
        (P256, "/DC=com/DC=corp/CN=CA"),
        (P384, "/OU=a/OU=b/CN=Zürich+serialNumber=7 -utf8 -sha512"),
        ("rsa:2048", "/C=DE/emailAddress=ca@example.com/CN=CA"),
        (
            "ed25519",
            "/CN=CA -addext subjectKeyIdentifier=none -addext authorityKeyIdentifier=none",
        ),
    ] {
        let ca = Ca::new(key, subject);
        ca.must(CREATE);
        ca.openssl("verify -CAfile ca.crt n1/tls.crt");
        ca.must(LOAD);
    }
}

#[test]
fn ca_key_may_have_the_traditional_format() {
    for key in [P256, "rsa:2048"] {
        let ca = Ca::new(key, "/CN=CA");
        ca.openssl("pkey -in ca.key -traditional -out old");
        fs::rename(ca.path("old"), ca.path("ca.key")).unwrap();
        ca.must(CREATE);
    }
}

#[test]
fn ec_key_without_its_public_point_loads_if_it_matches() {
    for key in [P256, P384] {
        let ca = Ca::new(key, "/CN=CA");
        ca.remove_point("ca.key");
        ca.must(CREATE);
        ca.remove_point("n1/tls.key");
        ca.must(LOAD);
        fs::copy(ca.path("ca.key"), ca.path("n1/tls.key")).unwrap();
        assert_fails(&ca.run(LOAD), 2, "does not belong");
    }
}

#[test]
fn key_in_the_certificate_file_of_the_ca_is_not_copied_to_nodes() {
    let ca = Ca::new(P256, "/CN=CA");
    let read = |file| fs::read_to_string(ca.path(file)).unwrap();
    let cert = read("ca.crt");
    fs::write(ca.path("ca.crt"), read("ca.key") + &cert).unwrap();
    ca.must(CREATE);
    assert!(
        read("n1/ca.crt") == cert,
        "the copy holds more than the certificate"
    );
}

#[test]
fn unusable_ca_is_explained_and_creates_nothing() {
    for (key, subject, cause) in [
        (
            P256,
            "/CN=CA -addext nameConstraints=permitted;DNS:corp.example",
            "name constraints",
        ),
        (
            P256,
            "/CN=CA -addext keyUsage=digitalSignature",
            "keyCertSign",
        ),
        (P521, "/CN=CA", "key is ECDSA P-521"),
        ("ed448", "/CN=CA", "key is Ed448"),
        ("rsa:1024", "/CN=CA", "key is RSA with 1024 bits"),
    ] {
        let ca = Ca::new(key, subject);
        assert_fails(&ca.run(CREATE), 2, cause);
        assert!(!fs::exists(ca.path("n1")).unwrap());
    }
}

#[test]
fn unsupported_signature_is_named_by_nodes_and_clients() {
    for (key, digest, cause) in [
        (P521, "sha256", "ECDSA P-521"),
        (P256, "sha512", "ECDSA with SHA-512"),
    ] {
        let ca = Ca::new(key, "/CN=CA");
        fs::create_dir(ca.path("n1")).unwrap();
        ca.openssl(&format!(
            "req -x509 -nodes -CA ca.crt -CAkey ca.key -{digest} -newkey {P256} -subj /CN=n1 \
             -keyout n1/tls.key -out n1/tls.crt -addext basicConstraints=CA:FALSE \
             -addext subjectAltName=DNS:node.ringwood.internal,IP:127.0.0.1"
        ));
        assert_fails(&ca.run(LOAD), 2, cause);
        let [data, cert, key] = ["data", "n1/tls.crt", "n1/tls.key"].map(|file| ca.path(file));
        let server = Server::start_with(data.as_ref(), &["--tls-cert", &cert, "--tls-key", &key]);
        let refused = server.run(&["get", "k", "--ca-cert", &ca.path("ca.crt")]);
        assert!(refused.err.contains(cause), "{refused:?}");
        assert_eq!(server.log().contains("cannot verify"), digest == "sha512");
    }
}
