//! A SeaweedFS process on loopback, with one bucket and one set of credentials.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::{env, thread};

use ringwood_testkit::ports::free_ports;
use ringwood_testkit::{Process, http, log_tail};
use serde_json::json;
use tempfile::TempDir;

use super::proxy::Proxy;
use crate::cluster::wait_until;

/// The target of all backups.
pub(super) const URL: &str = "s3://backups/site";
/// Every credential of these tests contains this text, and no log or response may.
pub(super) const SECRET_MARK: &str = "hunter2";
pub(super) const KEY_ID: &str = "hunter2-id";
pub(super) const SECRET_KEY: &str = "hunter2-secret";
/// The variables with the credentials that the store accepts.
pub(super) const KEYS: Variables<'_> = &[
    ("AWS_ACCESS_KEY_ID", KEY_ID),
    ("AWS_SECRET_ACCESS_KEY", SECRET_KEY),
];
/// Credentials that the store rejects.
pub(super) const OTHER_KEYS: Variables<'_> = &[
    ("AWS_ACCESS_KEY_ID", "hunter2-other-id"),
    ("AWS_SECRET_ACCESS_KEY", "hunter2-other-secret"),
];

/// The servers in the process. Each has an HTTP port and a gRPC port.
const SERVERS: [&str; 4] = ["master", "volume", "filer", "s3"];

/// Environment variables with their values.
pub(super) type Variables<'a> = &'a [(&'a str, &'a str)];

/// The store, its proxy, and a directory for the files of the test. It is killed on drop.
pub(super) struct Store {
    pub(super) proxy: Proxy,
    process: Process,
    /// The HTTP and gRPC ports of `SERVERS`.
    ports: [[u16; 2]; 4],
    directory: TempDir,
}

impl Store {
    pub(super) fn start() -> Self {
        let directory = tempfile::tempdir().unwrap();
        // SeaweedFS binds its ports seconds later, when an ephemeral port could be taken.
        let port = || free_ports(1).unwrap();
        let ports = SERVERS.map(|_| [port(), port()]);
        let proxy = Proxy::start(ports[3][0]);
        let store = Self {
            process: spawn(&directory, ports),
            proxy,
            ports,
            directory,
        };
        wait_until("the store rejects anonymous requests", || {
            let response = http::agent().get(format!("http://127.0.0.1:{}", ports[3][0]));
            response.call().is_ok_and(|one| one.status() == 403)
        });
        let created = http::agent().post(store.filer_url("")).send_empty();
        assert_eq!(created.unwrap().status(), 201);
        store
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Creates an empty object below [`URL`].
    pub(super) fn create_empty(&self, name: &str) {
        let request = http::agent().put(self.filer_url(&format!("site/{name}")));
        let mut response = request.send_empty().unwrap();
        let body = response.body_mut().read_to_string().unwrap();
        assert_eq!(response.status(), 201, "{body}");
    }

    /// Returns the URL of a path in the bucket at the filer, which needs no signature.
    fn filer_url(&self, path: &str) -> String {
        let port = self.ports[2][0];
        format!("http://127.0.0.1:{port}/buckets/backups/{path}")
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        let _ = self.process.kill();
        // SeaweedFS has no option for the place of these sockets.
        for (server, [_, grpc]) in SERVERS.iter().zip(self.ports) {
            let _ = fs::remove_file(format!("/tmp/seaweedfs-{server}-grpc-{grpc}.sock"));
        }
        if thread::panicking() {
            eprintln!("{}", log_tail(&self.path("weed.log")));
        }
    }
}

fn spawn(directory: &TempDir, ports: [[u16; 2]; 4]) -> Process {
    let weed = env::var_os("RINGWOOD_TEST_WEED").expect("RINGWOOD_TEST_WEED must name `weed`");
    let home = directory.path().join("weed");
    fs::create_dir(&home).unwrap();
    let identity = json!({
        "name": "backup",
        "credentials": [{ "accessKey": KEY_ID, "secretKey": SECRET_KEY }],
        "actions": ["Read", "Write", "List"],
    });
    let identities = json!({ "identities": [identity] });
    fs::write(home.join("s3.json"), identities.to_string()).unwrap();
    let mut command = Command::new(weed);
    command.current_dir(&home).env_clear();
    command.env("HOME", &home).env("TMPDIR", &home);
    // A new master delays every volume after the first, so the bucket must need only one.
    command.env("WEED_MASTER_VOLUME_GROWTH_COPY_1", "1");
    command.args([
        "server",
        "-dir=.",
        "-ip=127.0.0.1",
        "-ip.bind=127.0.0.1",
        "-master.telemetry=false",
        "-master.peers=none",
        "-volume.minFreeSpace=0",
        "-filer.localSocket=filer.sock",
        "-s3",
        "-s3.config=s3.json",
        "-s3.iam=false",
        "-s3.localSocket=s3.sock",
        "-s3.port.iceberg=0",
    ]);
    for (server, [http, grpc]) in SERVERS.iter().zip(ports) {
        command.arg(format!("-{server}.port={http}"));
        command.arg(format!("-{server}.port.grpc={grpc}"));
    }
    Process::logged(&mut command, &directory.path().join("weed.log")).unwrap()
}
