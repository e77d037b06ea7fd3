//! The certificate of a running server, and commands that connect with TLS.

mod chains;
mod other_tools;
mod plain_text;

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

#[test]
fn client_certificate_gets_a_role_and_its_ca_is_reloaded() {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path();
    assert_eq!(run_in(root, "cert create n --client app --dir old").code, 0);
    assert_eq!(run_in(root, "cert create --client app --dir new").code, 0);
    fs::write(root.join("token"), "0123456789abcdef").unwrap();
    let flags = [
        ("tls-cert", "old/n/tls.crt"),
        ("tls-key", "old/n/tls.key"),
        ("tls-client-ca", "old/n/ca.crt"),
        ("token-file", "token"),
    ];
    let flags = flags.map(|(flag, file)| format!("--{flag}={}", root.join(file).display()));
    let server = Server::start_with(&root.join("data"), &flags.each_ref().map(String::as_str));
    let call = |command: &str| {
        let mut command = server.command(&Vec::from_iter(command.split(' ')));
        let access = [
            ("RINGWOOD_CA_CERT", "old/ca.crt"),
            ("RINGWOOD_TOKEN_FILE", "token"),
        ];
        run(command.current_dir(root).envs(access))
    };
    let whoami = |dir: &str| {
        call(&format!(
            "whoami --client-cert {dir}/app/tls.crt --client-key {dir}/app/tls.key"
        ))
    };
    assert_fails(&whoami("old"), 2, "has no role");
    assert_fails(
        &call("token create t --role reader --certificate tls.crt"),
        2,
        "not a file",
    );
    let created = call("token create t --role reader --certificate app");
    assert!(created.code == 0 && created.out.is_empty(), "{created:?}");
    assert!(call("token list").out.contains(" app"));
    assert!(whoami("old").out.contains("client certificate app"));
    assert_fails(&whoami("new"), 2, "was not issued by");

    fs::write(root.join("old/n/ca.crt"), "").unwrap();
    wait_for(|| {
        call("status")
            .out
            .contains("cannot be loaded")
            .then_some(())
    });
    assert_eq!(whoami("old").code, 0);
    fs::copy(root.join("new/ca.crt"), root.join("old/n/ca.crt")).unwrap();
    wait_for(|| {
        whoami("old")
            .err
            .contains("was not issued by")
            .then_some(())
    });
    // The token is bound to the CA that the node trusted at its creation.
    assert_fails(&whoami("new"), 2, "has no role");
    call("token create next --role reader --certificate app").assert_ok();
    whoami("new").assert_ok();
    assert_eq!(call("token revoke next").code, 0);
    assert_fails(&whoami("new"), 2, "has no role");
}
