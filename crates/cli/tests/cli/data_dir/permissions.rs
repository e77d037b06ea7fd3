//! No file with data is open to the other users of the machine, whatever the umask.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};

use walkdir::WalkDir;

use crate::support::{Server, must, ringwood, run, small_dev, without_settings, wrap_binary};

/// Writes a script that runs the binary with an empty umask, and allows as large core dumps as it may.
fn careless_binary(directory: &Path) -> PathBuf {
    wrap_binary(directory, "umask 0; ulimit -S -c $(ulimit -H -c)")
}

fn start_careless(script: &Path, data: &Path, flags: &[&str]) -> Server {
    let mut launch = small_dev(data, &[&["--partitions=4"], flags].concat());
    script.clone_into(&mut launch.binary);
    Server::launch(launch)
}

fn mode(path: &Path) -> u32 {
    fs::metadata(path).unwrap().mode() & 0o7777
}

fn set_mode(path: &Path, mode: u32) {
    fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
}

/// Gives `root` and everything below it the modes of a release that follows the usual umask.
fn open_to_all(root: &Path) {
    for entry in WalkDir::new(root).into_iter().flatten() {
        let is_dir = entry.file_type().is_dir();
        set_mode(entry.path(), if is_dir { 0o755 } else { 0o644 });
    }
}

/// Returns the entries of `walk` that have any of the permissions `bits`.
fn with_bits(walk: WalkDir, bits: u32) -> Vec<PathBuf> {
    let all = Vec::from_iter(walk.into_iter().flatten());
    assert!(!all.is_empty(), "nothing was written");
    let open = all
        .into_iter()
        .filter(|entry| fs::metadata(entry.path()).is_ok_and(|found| found.mode() & bits != 0));
    open.map(walkdir::DirEntry::into_path).collect()
}

#[test]
fn new_files_with_data_are_closed_to_other_users() {
    let directory = tempfile::tempdir().unwrap();
    let here = directory.path();
    let script = careless_binary(here);
    let audit = here.join("audit/log");
    let flags = ["--audit-log", audit.to_str().unwrap()];
    let node = start_careless(&script, &here.join("data"), &flags);
    let url = node.url.clone();
    let careless = |words: &str| {
        let mut command = without_settings(&script);
        command.current_dir(here).env("RINGWOOD_URL", &url);
        run(command.args(words.split(' '))).assert_ok();
    };
    careless("put a/b secret");
    careless("checkpoint data online");
    careless(&format!("backup create file://{}/backup", here.display()));
    careless("export ndjson all.ndjson");
    careless("export csv all.csv");
    careless("export tree tree");
    careless("import tree tree --journal journal");
    assert_eq!(node.stop(), Some(0));
    careless("checkpoint data offline");
    careless(&format!(
        "backup rescue file://{}/rescue data",
        here.display()
    ));

    let private = "data online offline all.ndjson all.csv tree journal".split(' ');
    let private = private.map(|name| (name, 0o077));
    let of_group = ["backup", "rescue", "audit"].map(|name| (name, 0o007));
    let open = private.chain(of_group);
    let open = open.flat_map(|(name, bits)| with_bits(WalkDir::new(here.join(name)), bits));
    assert_eq!(Vec::from_iter(open), Vec::<PathBuf>::new());
    assert_eq!(mode(&here.join("backup")), 0o700);
    assert_eq!(
        mode(&audit),
        0o640,
        "a log collector reads through the group"
    );
}

#[test]
fn existing_data_directory_and_backups_are_closed() {
    let (directory, node) = Server::temporary();
    let (data, target) = (
        directory.path().join("data"),
        directory.path().join("backups"),
    );
    let back_up = format!("backup create file://{}", target.display());
    must(&node, "put k secret");
    must(&node, &back_up);
    assert_eq!(node.stop(), Some(0));
    open_to_all(&data);
    open_to_all(&target);

    let node = Server::start(&data);
    assert_eq!(with_bits(WalkDir::new(&data), 0o077), Vec::<PathBuf>::new());
    must(&node, &back_up);
    let folders = WalkDir::new(&target).min_depth(1).max_depth(1);
    assert_eq!(with_bits(folders, 0o007), Vec::<PathBuf>::new());
    assert_eq!(must(&node, "get k").out, "secret");
}

#[test]
fn shared_directory_keeps_its_users_and_gets_private_files() {
    let (directory, node) = Server::temporary();
    let data = directory.path().join("data");
    assert_eq!(node.stop(), Some(0));
    let restart_with = |before: u32| {
        open_to_all(&data);
        set_mode(&data, before);
        assert_eq!(Server::start(&data).stop(), Some(0));
        assert_eq!(mode(&data.join("CURRENT")), 0o600, "{before:o}");
        mode(&data)
    };
    assert_eq!(restart_with(0o750), 0o750);
    assert_eq!(restart_with(0o2775), 0o2770);
    assert_eq!(restart_with(0o1777), 0o1777);
    // A Kubernetes volume with `fsGroup` belongs to another user.
    if chown(&data, Some(65_533), None).is_err() {
        return ringwood_testkit::report_skip("only root can give a directory away");
    }
    assert_eq!(restart_with(0o2777), 0o2777);
}

#[test]
#[cfg(target_os = "linux")]
fn node_with_a_key_allows_no_core_dump() {
    let directory = tempfile::tempdir().unwrap();
    let key = directory.path().join("key");
    run(ringwood(&["encryption", "create-key"]).arg(&key)).assert_ok();
    let script = careless_binary(directory.path());
    let flags = ["--encryption-key-file", key.to_str().unwrap()];
    let node = start_careless(&script, &directory.path().join("data"), &flags);
    let limits = fs::read_to_string(format!("/proc/{}/limits", node.pid())).unwrap();
    let line = limits.lines().find(|line| line.contains("core")).unwrap();
    let words = Vec::from_iter(line.split_whitespace());
    assert_eq!(words.join(" "), "Max core file size 0 0 bytes");
}
