//! `ringwood debug bundle`.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::Path;

use crate::cluster::{start_nodes, wait_until};
use crate::support::{Server, must, run};
use crate::tokens::{guarded_with, issue};

/// Returns the text of each file, by its path below the archive's folder.
pub(crate) fn unpack(path: &Path) -> BTreeMap<String, String> {
    let mut archive = tar::Archive::new(zstd::Decoder::new(File::open(path).unwrap()).unwrap());
    let files = archive.entries().unwrap().map(Result::unwrap).map(|entry| {
        let path = entry.path().unwrap().display().to_string();
        (
            path.split_once('/').unwrap().1.to_owned(),
            std::io::read_to_string(entry).unwrap(),
        )
    });
    files.collect()
}

#[test]
#[ignore = "slow"]
fn bundle_has_the_running_nodes_and_no_secrets() {
    let directory = tempfile::tempdir().unwrap();
    let [secret, file] = ["secret", "bundle.tar.zst"].map(|name| directory.path().join(name));
    let token = "hidden-0123456789abcdef0123456789abcdef";
    fs::write(&secret, token).unwrap();
    let secret = secret.to_str().unwrap();
    let flags = [
        "--token-file",
        secret,
        "--peer-secret-file",
        secret,
        "--set",
        "tracing.slow_threshold=0s",
    ];
    let [first, _second, mut third] = start_nodes(directory.path(), "8", &flags);
    let as_admin = |words: &[&str]| run(first.command(words).env("RINGWOOD_TOKEN_FILE", secret));
    crate::cluster::wait_until("a put succeeds", || {
        as_admin(&["put", "hidden-key", "hidden-value"]).code == 0
    });
    third.kill();

    let words = [
        "-o",
        "json",
        "debug",
        "bundle",
        "--timeout",
        "60s",
        file.to_str().unwrap(),
    ];
    assert_eq!((first.run(&words).code, file.exists()), (2, false));
    let ran = as_admin(&words);
    assert_eq!(ran.code, 6, "{}", ran.err);
    assert_eq!(
        Vec::from_iter(ran.json()["missing"].as_object().unwrap().keys()),
        ["nodes/n2"]
    );
    let files = unpack(&file);
    for (path, part) in [
        ("manifest.json", "nodes/n2"),
        ("cluster/namespaces.json", "default"),
        ("nodes/n0/slow-requests.json", "\"put\""),
        ("nodes/n1/config.json", "\"n1\""),
        ("nodes/n1/metrics.txt", "ringwood_build_info"),
    ] {
        assert!(files[path].contains(part), "{path}: {}", files[path]);
    }
    assert_eq!(
        files.iter().find(|(_, text)| text.contains("hidden-")),
        None
    );
}

#[test]
fn bundle_of_a_standalone_node_is_complete_and_replaces_no_file() {
    let directory = tempfile::tempdir().unwrap();
    let mut node = Server::start(&directory.path().join("data"));
    let bundle = |node: &Server, file: &str| {
        run(node
            .command(&["debug", "bundle", "--timeout", "60s", file])
            .current_dir(&directory))
        .code
    };
    assert_eq!(
        ["a", "a", "none/a"].map(|file| bundle(&node, file)),
        [0, 2, 2]
    );
    assert!(
        unpack(&directory.path().join("a"))
            .keys()
            .any(|path| path.ends_with("/stats.json"))
    );
    node.kill();
    assert_eq!(
        (bundle(&node, "b"), directory.path().join("b").exists()),
        (5, false)
    );
}

#[test]
fn bounds_of_shards_reach_an_administrator_but_no_monitor_or_bundle() {
    let directory = tempfile::tempdir().unwrap();
    let (node, root) = guarded_with(
        directory.path(),
        &["--peer-listen=127.0.0.1:0", "--partitions=8"],
    );
    let call = |token: &Path, words: &str| {
        must(&node, &format!("--token-file {} {words}", token.display())).out
    };
    call(
        &root,
        "namespace create r --mode strong --partitioning range",
    );
    for number in 0..4 {
        call(&root, &format!("-n r put private/{number} v"));
    }
    call(&root, "namespace split r");
    wait_until("the bound ends one shard and starts another", || {
        call(&root, "cluster shards").matches("private/").count() == 2
    });
    let monitor = issue(&node, &root, "monitor", "--role monitor");
    assert!(!call(&monitor, "-o json cluster shards").contains("bounds"));

    let file = directory.path().join("bundle");
    call(
        &root,
        &format!("debug bundle --timeout 60s {}", file.display()),
    );
    assert!(!unpack(&file)["cluster/shards.json"].contains("private/"));
}
