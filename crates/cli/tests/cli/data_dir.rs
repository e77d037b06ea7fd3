//! Data directories that are copies or disappear under a running server, and shutdown during
//! background work.

pub(crate) mod full_disk;
mod permissions;

use std::fs;
use std::os::unix::fs::{MetadataExt, chown};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant, SystemTime};

use crate::cluster::{free_address, wait_until};
use crate::support::{Server, must, ringwood, run, wait_for};

/// A snapshot of a whole volume does not look like a copy. Here the first directory plays that part.
#[test]
fn undetected_copy_of_a_running_node_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    let [snapshot, running] = ["snapshot", "running"].map(|name| directory.path().join(name));
    let peers = ["--peer-listen", &free_address()];
    assert_eq!(Server::start_with(&snapshot, &peers).stop(), Some(0));
    let copied = Command::new("cp")
        .arg("-a")
        .args([&snapshot, &running])
        .status();
    assert!(copied.unwrap().success());
    assert_eq!(run(ringwood(&["vouch"]).arg(&running)).code, 0);
    let original = Server::start_with(&running, &peers);

    let copy = Server::begin_at(&snapshot, "127.0.0.1:0", &["--peer-listen=127.0.0.1:0"]);
    wait_until("the copy is refused", || {
        copy.log().contains("node running at")
    });
    assert_eq!(original.run(&["put", "k", "v"]).code, 0);
}

/// Applies `how` to a running server's directory, and checks that the server rejects writes.
fn take_away(how: impl FnOnce(&Path)) {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    let server = Server::start(&data);
    assert_eq!(server.run(&["put", "before", "v"]).code, 0);
    how(&data);
    wait_for(|| {
        let put = server.run(&["put", "k", "v"]);
        put.err.contains("STORE_FAILED").then_some(())
    });
    let status = server.run(&["status"]);
    let reported = status.out.split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(reported.contains("removed or replaced"), "{status:?}");
    assert!(reported.contains("Save the remaining data"), "{status:?}");
    assert_eq!(server.run(&["get", "before"]).out, "v", "reads go on");
}

#[test]
#[ignore = "slow"]
fn a_server_whose_directory_is_gone_takes_no_writes() {
    take_away(|data| fs::remove_dir_all(data).unwrap());
    take_away(|data| fs::rename(data, data.with_extension("old")).unwrap());
    take_away(|data| {
        fs::rename(data, data.with_extension("old")).unwrap();
        fs::create_dir(data).unwrap();
        fs::write(data.join("LOCK"), "").unwrap();
    });
}

#[test]
#[ignore = "slow"]
fn shutdown_does_not_wait_for_throttled_background_work() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    let slow = ["--set", "storage.background_rate=64KiB/s"];
    let server = Server::start_with(&data, &slow);
    let value = directory.path().join("value");
    let mut noise = 1_u64;
    for n in 0..12 {
        let bytes: Vec<u8> = (0..1 << 20)
            .map(|_| {
                noise = noise
                    .wrapping_mul(6_364_136_223_846_793_005)
                    .wrapping_add(1);
                noise.to_le_bytes()[7]
            })
            .collect();
        fs::write(&value, bytes).unwrap();
        let put = ["put", &n.to_string(), "--file", value.to_str().unwrap()];
        assert_eq!(server.run(&put).code, 0);
    }
    // The data exceeds one memtable, and flushing it at this rate would take minutes.
    let begun = Instant::now();
    assert_eq!(server.stop(), Some(0));
    let took = begun.elapsed();
    assert!(took < Duration::from_secs(10), "{took:?}");
    let server = Server::start(&data);
    let last = server.run(&["scan", "--keys-only"]);
    assert_eq!(last.out.lines().count(), 12, "{last:?}");
}

#[test]
fn quick_restart_does_not_shorten_a_ttl() {
    let (_directory, mut server) = Server::temporary();
    let begun = SystemTime::now();
    must(&server, "put long value --ttl 1h");
    // An expiry makes the engine record its time in advance.
    must(&server, "put short value --ttl 1s");
    wait_until("the key has expired", || {
        server.run(&["get", "short"]).code != 0
    });
    server.kill();
    server.restart();
    let left = must(&server, "-o json ttl long").json()["ttl"]
        .as_u64()
        .unwrap();
    let passed = begun.elapsed().unwrap().as_secs() + 1;
    assert!(left + passed >= 3600, "{left} s left after {passed} s");
}

#[test]
fn offline_command_leaves_all_files_to_the_owner_of_the_directory() {
    let (directory, server) = Server::temporary();
    server.run(&["put", "key", "value"]).assert_ok();
    drop(server);
    let data = directory.path().join("data");
    let files = || fs::read_dir(&data).unwrap().map(|one| one.unwrap().path());
    // Only root can work in the directory of another user.
    if rustix::process::geteuid().is_root() {
        for path in files().chain([data.clone()]) {
            chown(path, Some(65_532), Some(65_532)).unwrap();
        }
    }
    run(ringwood(&["checkpoint", "data", "copy"]).current_dir(directory.path())).assert_ok();
    let owner = |path: &Path| fs::metadata(path).unwrap().uid();
    for path in files() {
        assert_eq!(owner(&path), owner(&data), "{}", path.display());
    }
}
