//! `ringwood cert`, the TLS settings of a server, and commands that connect with TLS.

mod other_tools;

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use crate::support::{Ran, Server, ringwood, run, wait_for};

/// Runs a command, whose arguments are separated by spaces, in a directory.
fn run_in(directory: &Path, command: &str) -> Ran {
    run(ringwood(&Vec::from_iter(command.split(' '))).current_dir(directory))
}

#[track_caller]
fn assert_fails(ran: &Ran, code: i32, message: &str) {
    assert!(ran.code == code && ran.err.contains(message), "{ran:?}");
}

#[test]
fn cert_create_protects_keys_reuses_its_ca_and_never_overwrites() {
    let directory = tempfile::tempdir().unwrap();
    let (root, certs) = (directory.path(), directory.path().join("certs"));
    let created = run_in(
        root,
        "cert create n1=a.example,192.0.2.1 n2 --host lb.example",
    );
    assert_eq!(created.code, 0, "{created:?}");
    for key in ["ca.key", "n1/tls.key", "n2/tls.key"] {
        let mode = fs::metadata(certs.join(key)).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600, "{key}");
    }
    let key = fs::read(certs.join("n1/tls.key")).unwrap();
    assert_fails(&run_in(root, "cert create n3 n1"), 4, "already exists");
    assert!(!certs.join("n3").exists() && fs::read(certs.join("n1/tls.key")).unwrap() == key);
    assert_fails(&run_in(root, "cert create n3 n3"), 2, "twice");

    assert_eq!(
        run_in(root, "cert create n1 --ca-dir certs --dir new").code,
        0
    );
    let shown = "cert show -o json certs/ca.crt certs/n1/tls.crt new/n1/tls.crt";
    let shown = run_in(root, shown).json();
    assert_eq!(shown[2]["issuer"], shown[0]["subject"]);
    let names = "a.example 192.0.2.1 lb.example localhost 127.0.0.1 ::1 node.ringwood.internal";
    assert_eq!(
        shown[1]["names"],
        serde_json::Value::from_iter(names.split(' '))
    );

    // Half of a CA must not be completed with another CA's key.
    fs::remove_file(certs.join("ca.key")).unwrap();
    assert_fails(&run_in(root, "cert create n4"), 2, "ca.key");
}

#[test]
fn invalid_tls_settings_name_the_key_and_the_file() {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path();
    assert_eq!(run_in(root, "cert create a b --dir .").code, 0);
    fs::write(root.join("der"), [0x30, 0x82, 0xff, 0xfe]).unwrap();
    let show = |flags: &str| run_in(root, &format!("config show {flags}"));
    let peer = "--peer-listen 192.0.2.1:7410 --peer-tls-cert a/tls.crt --peer-tls-key a/tls.key";
    for (flags, message) in [
        ("--tls-cert a/tls.crt", "--tls-key"),
        ("--tls-cert= --tls-key=", "--tls-cert"),
        ("--tls-mode required", "--tls-cert"),
        ("--tls-cert a/tls.crt --tls-key gone", "gone: No such file"),
        (
            "--tls-cert der --tls-key a/tls.key",
            "der: the file is not text",
        ),
        (
            "--tls-cert a/tls.crt --tls-key b/tls.key",
            "b/tls.key: the key does not belong",
        ),
        (peer, "--peer-tls-ca"),
        (
            &format!("{peer} --peer-tls-ca ca.crt --peer-tls-name x.example"),
            "x.example",
        ),
        (
            &format!("{peer} --peer-tls-ca ca.crt --peer-tls-mode optional"),
            "--peer-secret-file",
        ),
    ] {
        assert_fails(&show(flags), 2, message);
    }
    // Mutual TLS replaces the peer secret.
    let shown = show(&format!("{peer} --peer-tls-ca ca.crt"));
    assert!(
        shown.code == 0 && !shown.out.contains("PRIVATE"),
        "{shown:?}"
    );
}

#[test]
fn server_reloads_its_certificate_and_commands_verify_it() {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path();
    assert_eq!(run_in(root, "cert create n --dir old --expires 3d").code, 0);
    assert_eq!(run_in(root, "cert create n --dir new").code, 0);
    let (cert, key) = (root.join("old/n/tls.crt"), root.join("old/n/tls.key"));
    fs::set_permissions(&key, Permissions::from_mode(0o644)).unwrap();
    let flags = [
        "--set=log.filter=info",
        "--tls-cert",
        cert.to_str().unwrap(),
        "--tls-key",
        key.to_str().unwrap(),
    ];
    let server = Server::start_with(&root.join("data"), &flags);
    assert!(server.log().contains("chmod o-r"));
    let address = server.url.strip_prefix("https://").unwrap();
    let call = |command: &str| run_in(root, &format!("--url {address} {command}"));
    let status = || call("status --ca-cert old/ca.crt");
    assert!(status().out.contains("client ports expires in 2 d"));
    assert_fails(&call("get a"), 2, "TLS_REQUIRED");
    assert_fails(&call("get a --ca-cert new/ca.crt"), 1, "trusted CA");
    assert_fails(&call("get a --ca-cert old/ca.key"), 2, "no certificate");
    let plain = format!("get a --url http://{address} --ca-cert old/ca.crt");
    assert_fails(&run_in(root, &plain), 2, "plain text");

    // The certificate is replaced before its key.
    fs::copy(root.join("new/n/tls.crt"), &cert).unwrap();
    wait_for(|| server.log().contains("does not belong").then_some(()));
    assert!(status().out.contains("cannot be loaded"));
    fs::copy(root.join("new/n/tls.key"), &key).unwrap();
    wait_for(|| server.log().contains("reloaded the TLS").then_some(()));
    for variable in ["RINGWOOD_CA_CERT", "SSL_CERT_FILE"] {
        let mut put = server.command(&["put", "a", "1"]);
        let put = run(put.env(variable, root.join("new/ca.crt")));
        assert_eq!(put.code, 0, "{variable}: {put:?}");
    }
}

/// No machine has these addresses, so each node stops just after it has checked its ports.
#[test]
fn plain_text_beyond_loopback_gets_a_warning() {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path();
    assert_eq!(run_in(root, "cert create a --dir .").code, 0);
    let client = "--listen 192.0.2.1:7400";
    let client_tls = format!("{client} --tls-cert a/tls.crt --tls-key a/tls.key");
    let peer = "--listen 127.0.0.1:0 --peer-listen 192.0.2.1:7410";
    let peer_tls =
        format!("{peer} --peer-tls-cert a/tls.crt --peer-tls-key a/tls.key --peer-tls-ca ca.crt");
    for (flags, warns) in [
        (client, true),
        (&format!("{client_tls} --tls-mode optional"), true),
        (&client_tls, false),
        (peer, true),
        (&format!("{peer_tls} --peer-tls-mode optional"), true),
        (&peer_tls, false),
    ] {
        let ran = run_in(root, &format!("serve --insecure {flags}"));
        assert_fails(&ran, 1, "cannot listen");
        assert_eq!(ran.err.contains("plain text"), warns, "{flags}: {ran:?}");
    }
}
