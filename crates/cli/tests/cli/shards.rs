//! Strong namespaces under the offline tools, and on a standalone node that grows into a cluster.

mod blocked;
mod leases;

use std::fs;
use std::path::Path;

use serde_json::Value;

use crate::cluster::{free_address, wait_until};
use crate::support::{Ran, Server, flip, must, ringwood, run};

const KEYS: usize = 300;

/// Starts a standalone node whose strong namespace `s` has [`KEYS`] keys in two shards.
fn standalone(data: &Path) -> Server {
    let node = Server::start_with(data, &["--partitions", "8"]);
    must(
        &node,
        "namespace create s --mode strong --shards 2 --history 0",
    );
    let put = |number| {
        let value = format!("value {number} ").repeat(20);
        format!(r#"{{"op":"put","key":"k{number}","value":"{value}","encoding":"utf8"}}"#) + "\n"
    };
    let items: String = (0..KEYS).map(put).collect();
    assert_eq!(
        node.run_with(&["-n", "s", "batch"], items.as_bytes()).code,
        0
    );
    node
}

fn count_keys(node: &Server) -> usize {
    must(node, "-n s export ndjson").out.lines().count()
}

/// Overwrites a key, and returns its new revision.
fn next_revision(node: &Server) -> u64 {
    must(node, "-n s put k0 new");
    let entry = must(node, "-n s -o json get k0").json();
    entry["revision"].as_str().unwrap().parse().unwrap()
}

fn offline(words: &str, data: &Path) -> Ran {
    run(ringwood(&words.split(' ').collect::<Vec<_>>()).arg(data))
}

#[test]
#[ignore = "slow"]
fn standalone_shards_grow_to_three_voters_and_recover_from_a_node_that_joined() {
    let directory = tempfile::tempdir().unwrap();
    let data = |name| directory.path().join(name);
    assert_eq!(standalone(&data("n1")).stop(), Some(0));
    let peers = [(); 3].map(|()| free_address());
    let start = |name, peer: &str, join: &[&str]| {
        let arguments = [&["--name", name, "--peer-listen", peer], join].concat();
        Server::start_with(&data(name), &arguments)
    };
    let first = start("n1", &peers[0], &[]);
    let mut second = start("n2", &peers[1], &["--join", &peers[0]]);
    let third = start("n3", &peers[2], &["--join", &peers[0]]);
    wait_until("both shards have three voters and no lag", || {
        let listed = must(&second, "-o json cluster shards").json();
        let is_whole = |shard: &Value| {
            shard["state"] == "ready" && shard["voters"][2] == "n3" && shard["lag"] == 0
        };
        listed["shards"]
            .as_array()
            .unwrap()
            .iter()
            .filter(|one| is_whole(one))
            .count()
            == 2
    });
    assert_eq!(next_revision(&third) >> 48, 0);

    second.kill();
    drop((first, third));
    let recovered = offline(
        "-o json recover --yes --generation-margin 4 --data-dir",
        &data("n2"),
    );
    assert_eq!(recovered.json()["shards_held"], 2, "{recovered:?}");
    second.restart();
    assert_eq!(count_keys(&second), KEYS);
    assert_eq!(next_revision(&second) >> 48, 5);
}

#[test]
fn converted_namespace_splits_once_its_node_forms_a_cluster() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    let node = standalone(&data);
    let code =
        |node: &Server, words: &str| node.run_with(&Vec::from_iter(words.split(' ')), b"").code;
    must(&node, "namespace set s --shards auto --shards-max 4 --yes");
    assert_ne!(code(&node, "namespace split s"), 0);
    // The new cluster also takes over the trash.
    must(&node, "namespace drop s --yes");
    assert_eq!(node.stop(), Some(0));

    let node = Server::start_with(&data, &["--name", "n1", "--peer-listen", &free_address()]);
    must(&node, "namespace undrop s");
    assert_eq!(count_keys(&node), KEYS);
    assert_eq!(must(&node, "-o json namespace split s").json()["shards"], 4);
    assert_eq!(count_keys(&node), KEYS);
    assert_eq!(next_revision(&node) >> 48, 1);
    assert_eq!(code(&node, "namespace split s"), 1);
    must(&node, "namespace set s --split-bytes 1KiB");
    assert!(node.run_with(&["status"], b"").out.contains("--shards-max"));
}

#[test]
fn verify_finds_a_corrupt_shard_and_repair_names_its_keys_and_skips_revisions() {
    let directory = tempfile::tempdir().unwrap();
    let (data, copy) = (directory.path().join("data"), directory.path().join("copy"));
    assert_eq!(standalone(&data).stop(), Some(0));
    assert_eq!(run(ringwood(&["checkpoint"]).args([&data, &copy])).code, 0);
    assert_eq!(offline("verify", &copy).code, 0);
    let node = Server::start(&copy);
    let before = next_revision(&node);
    assert_eq!(before >> 48, 34, "a checkpoint skips generations");
    assert_eq!(node.stop(), Some(0));

    let files = fs::read_dir(&copy)
        .unwrap()
        .map(|entry| entry.unwrap().path());
    let tables = files.filter(|path| path.extension().is_some_and(|found| found == "sst"));
    let len = |path: &Path| usize::try_from(fs::metadata(path).unwrap().len()).unwrap();
    let table = tables.max_by_key(|path| len(path)).unwrap();
    flip(&table, len(&table) / 3);
    let report = offline("-o json verify", &copy).json();
    assert_eq!(report["problems"][0]["file"], table.to_str().unwrap());
    let lost = offline("-o json repair", &copy).json()["lost"][0].take();
    let key = &lost["keys"][0]["start"];
    assert!(key["namespace"] == "s" && key["shard"].is_u64(), "{lost}");

    let node = Server::start(&copy);
    assert!((KEYS / 2..KEYS).contains(&count_keys(&node)));
    assert_eq!(next_revision(&node) >> 32, (before >> 32) + 1);
}
