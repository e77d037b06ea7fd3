//! No command sends a credential in plain text to a port that needs TLS.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;

use super::*;
use crate::cluster::free_address;

const SECRET: &str = "0123456789abcdef";

/// Forwards the connections of a new port to `target`, and appends what the clients send to `sent`.
fn tap(target: &str, sent: &Arc<Mutex<Vec<u8>>>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let (target, sent) = (target.to_owned(), Arc::clone(sent));
    thread::spawn(move || {
        for mut client in listener.incoming().flatten() {
            let mut server = TcpStream::connect(&target).unwrap();
            let (mut from, mut to) = (server.try_clone().unwrap(), client.try_clone().unwrap());
            thread::spawn(move || {
                _ = io::copy(&mut from, &mut to);
                _ = to.shutdown(Shutdown::Write);
            });
            let sent = Arc::clone(&sent);
            thread::spawn(move || {
                let mut buffer = [0; 4096];
                while let Ok(len @ 1..) = client.read(&mut buffer) {
                    sent.lock().unwrap().extend(&buffer[..len]);
                    _ = server.write_all(&buffer[..len]);
                }
                _ = server.shutdown(Shutdown::Write);
            });
        }
    });
    address
}

#[test]
#[ignore = "slow"]
fn endpoint_2_no_command_sends_its_credential_to_a_port_that_needs_tls() {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path();
    run_in(root, "cert create n").assert_ok();
    fs::write(root.join("token"), SECRET).unwrap();
    let (redis, etcd) = (free_address(), free_address());
    let flags = [
        format!("--tls-cert={}", root.join("certs/n/tls.crt").display()),
        format!("--tls-key={}", root.join("certs/n/tls.key").display()),
        format!("--resp-listen={redis}"),
        format!("--etcd-listen={etcd}"),
    ];
    let secure = Server::start_with(&root.join("secure"), &flags.each_ref().map(String::as_str));
    let plain_redis = free_address();
    let plain = Server::start_with(&root.join("plain"), &["--resp-listen", &plain_redis]);
    let plain = &plain.url;

    let sent = Arc::default();
    let http = secure.url.strip_prefix("https://").unwrap();
    let [http, redis, etcd] = [http, &redis, &etcd].map(|address| tap(address, &sent));
    let mut leaks = Vec::new();
    for command in [
        format!("--url {http} --token-file token put k v"),
        format!("--url http://{http} --token-file token get k"),
        format!("--url {http} --token-file token status"),
        format!("--url {http} --token-file token bench a --records=1 --duration=100ms"),
        format!("--url {plain} mirror default default --to-url {http} --to-token-file token"),
        format!("--url {plain} import etcd {etcd} --user root:{SECRET}"),
        format!("--url {plain} import redis redis://:{SECRET}@{redis}"),
        format!(
            "--url {plain} --token-file token import redis redis://{plain_redis} --listener {redis}"
        ),
    ] {
        let ran = run_in(root, &command);
        assert!(
            ran.code != 0 && ran.err.contains("TLS"),
            "{command}: {ran:?}"
        );
        let bytes = std::mem::take(&mut *sent.lock().unwrap());
        assert!(!bytes.is_empty(), "{command}: {ran:?}");
        if String::from_utf8_lossy(&bytes).contains(SECRET) {
            leaks.push(command);
        }
    }
    assert!(leaks.is_empty(), "{leaks:#?}");

    // Any option of TLS applies to an address without a scheme.
    let import = format!("--url {plain} import etcd {etcd} --insecure-skip-tls-verify");
    run_in(root, &import).assert_ok();
}
