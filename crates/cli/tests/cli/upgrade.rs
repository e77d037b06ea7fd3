//! The data directories of a cluster that an earlier release wrote open whole in this build.
//!
//! `fixtures/make-cluster.sh` wrote a fixture with release 0.2.0 (commit 5729277). Node `n3`
//! stopped first and missed the last three writes, `n2` was killed, and `n1` stopped cleanly. The
//! fixture therefore holds tables, value logs, an unflushed write-ahead log, hints and the metadata
//! log.
//!
//! `fixtures/make-intents.sh` wrote a second fixture with release 0.5.0. It has node format 2, eight
//! partitions and a namespace with default consistency levels. Only `n1` was running for the last
//! write of each key, and it was killed while it held these writes as hints and intents.
//!
//! `fixtures/make-strong.sh` wrote a third fixture with release 0.6.0. It has node format 3, and a
//! strong namespace with two shards that grew from one voter to three. `n3` missed the last
//! transaction, and `n2` was killed.
//!
//! `fixtures/make-collections.sh` wrote a fourth fixture with release 0.7.0. It has node format 4, and
//! a Redis database with every type of collection. `n3` missed the last commands, and `n2` was killed.
//!
//! `fixtures/make-tokens.sh` wrote a fifth fixture with release 0.8.0. It is a standalone node with node
//! format 5 that was killed. Of its four tokens, one was revoked, and one lost its namespace.
//!
//! `fixtures/make-regions.sh` wrote a sixth fixture with release 0.9.0. It has node format 6, the regions
//! `eu` (`n1` and `n2`) and `us` (`n3`), and a large value in an eventual and in a strong namespace. `n3`
//! missed the last nine writes, which are queued for its region.
//!
//! `fixtures/make-journal.sh` wrote a seventh fixture with release 0.11.0. It has node format 8 and
//! metadata format 9. All nodes were killed, with one fold of the dot journal behind them and later
//! records still in it. `n3` missed the last 16 writes. The state of two strong namespaces was not
//! flushed, so only their Raft logs have it, partly in shared rows.
//!
//! `fixtures/make-streams.sh` wrote an eighth fixture with release 0.14.0. It has node format 9 and
//! metadata format 10. Its Redis database is a cache with keyspace notifications, streams and chunked
//! strings. A script and a function are stored. `n3` missed the last commands, and `n2` was killed.
//!
//! `fixtures/make-splits.sh` wrote a ninth fixture with release 0.15.0. It has node format 10 and
//! metadata format 11. Two namespaces have split into four shards, by hash and by range, and still have
//! their retired parents. `n3` missed the last transactions, and `n2` was killed.
//!
//! `fixtures/make-merges.sh` wrote a tenth with release 0.16.0, node format 11 and metadata format 12.
//! Three of four range shards have merged. `n3` missed a write to the new shard, and `n2` was killed.

mod floors;
mod hold;
mod issuers;
mod key_index;
mod killed;
#[cfg(target_os = "linux")]
mod plain_schedule;
mod restores;

use std::path::Path;
use std::process::Command;
use std::time::{Duration, UNIX_EPOCH};

use ringwood_testkit::http;
use ringwood_testkit::resp;
use serde_json::{Value, json};

use super::cluster::{free_address, get_when_available, wait_until};
use super::support::{Server, ringwood, run, set_clock, use_clock_of};

const NODES: [&str; 3] = ["n1", "n2", "n3"];
/// The time between the last write to a fixture and the start of its nodes, by their clocks.
const DOWNTIME: Duration = Duration::from_secs(60);

#[test]
#[ignore = "slow"]
fn a_cluster_of_release_0_2_0_keeps_all_its_data() {
    let directory = tempfile::tempdir().unwrap();
    let nodes = start_fixture("cluster-0.2.0.tar.gz", directory.path());
    for node in &nodes {
        assert_fixture_data(node);
    }
    // Hinted handoff or anti-entropy brings `n3` the write that it missed.
    let path = "/v1/cluster/where?key=key/1&versions=true";
    wait_until("all replicas of key/1 are equal", || {
        let found = get_json(&nodes[0], path);
        let replicas = found["replicas"].as_array().unwrap();
        let latest = &replicas[0]["version"];
        assert_eq!(replicas.len(), 3);
        latest.is_string() && replicas.iter().all(|one| one["version"] == *latest)
    });
    // New versions replace old ones, and the metadata group still commits.
    stdout(&nodes[2], &["put", "key/3", "new"]);
    assert_eq!(stdout(&nodes[0], &["get", "key/3"]), "new");
    assert_eq!(stdout(&nodes[1], &["counter", "add", "visits"]), "13\n");
    stdout(&nodes[1], &["namespace", "create", "fresh"]);
}

#[test]
#[ignore = "slow"]
fn a_cluster_of_release_0_5_0_keeps_its_default_levels_and_delivers_its_intents() {
    let directory = tempfile::tempdir().unwrap();
    let nodes = start_fixture("intents-0.5.0.tar.gz", directory.path());
    let get = |number| nodes[1].run(&["get", &format!("key/{number}")]);
    wait_until("the held puts and deletes are delivered", || {
        (0..8).all(|number| get(number).out == "new") && (8..16).all(|number| get(number).code == 3)
    });
    for node in &nodes {
        let policy = &get_json(node, "/v1/namespaces/levels")["policy"];
        assert_eq!(policy["read_consistency"], "one");
        assert_eq!(policy["write_consistency"], "all");
        assert_eq!(stdout(node, &["get", "-n", "levels", "ada"]), "token");
    }
}

#[test]
#[ignore = "slow"]
fn a_cluster_of_release_0_6_0_keeps_the_keys_leases_and_history_of_its_shards() {
    check_strong_fixture("strong-0.6.0.tar.gz");
}

/// The same script wrote this fixture, which has node format 7 and metadata format 8.
#[test]
#[ignore = "slow"]
fn a_cluster_of_release_0_10_0_keeps_the_keys_leases_and_history_of_its_shards() {
    check_strong_fixture("strong-0.10.0.tar.gz");
}

fn check_strong_fixture(name: &str) {
    let directory = tempfile::tempdir().unwrap();
    let nodes = start_fixture(name, directory.path());
    wait_until("all shards have a leader, and a key has expired", || {
        let shards = get_json(&nodes[2], "/v1/cluster")["shards"].take();
        (shards["count"] == 3 && shards["leaderless"] == 0)
            && nodes[2].run(&["get", "-n", "bank", "expired"]).code == 3
    });
    let bank = |node, path: &str| get_json(node, &format!("/v1/namespaces/bank/{path}"));
    let cursor = stdout(&nodes[0], &["get", "-n", "brief", "cursor"]);
    for node in &nodes {
        // A follower read shows this node's own copy.
        let page = bank(node, "kv?prefix=account/&encoding=utf8&read=follower");
        let items = page["items"].as_array().unwrap().iter();
        let balances: Vec<_> = items.map(|item| &item["value"]).collect();
        assert_eq!(balances, [&["85"][..], &["101"; 15]].concat());

        let watch = ["watch", "-n", "bank", "--prefix", "job/", "--limit", "3"];
        let changes = stdout(node, &[&watch[..], &["--cursor", &cursor]].concat());
        let ends = changes.lines().map(|line| line.split_whitespace().last());
        assert!(ends.flatten().eq(["queued", "running", "requested"]));
    }
    let session = bank(&nodes[2], "kv/session");
    assert!(session["content_type"] == "text/plain" && !session["expires_at"].is_null());
    let lock = bank(&nodes[2], "kv/lock");
    let lease = bank(
        &nodes[2],
        &format!("leases/{}", lock["lease"].as_str().unwrap()),
    );
    assert!(lease["ttl"] == 3600 && lease["keys"] == 1, "{lease}");

    // Revisions continue from the stored ones.
    let revision = |entry: &Value| entry["revision"].as_str().unwrap().to_owned();
    let old = revision(&lock);
    stdout(
        &nodes[1],
        &["put", "-n", "bank", "lock", "x", "--if-revision", &old],
    );
    let new = revision(&bank(&nodes[0], "kv/lock"));
    assert!(new.parse::<u64>().unwrap() > old.parse().unwrap());
}

#[test]
#[ignore = "slow"]
fn a_cluster_of_release_0_7_0_keeps_its_collections() {
    let directory = tempfile::tempdir().unwrap();
    let nodes = start_fixture("collections-0.7.0.tar.gz", directory.path());
    wait_until("the shard has a leader", || {
        nodes[2].run(&["get", "-n", "redis", "replaced"]).out == "text"
    });
    let redis = |path: &str| get_json(&nodes[2], &format!("/v1/namespaces/redis{path}"));
    assert_eq!(redis("")["policy"]["created_by"], "redis");
    let keys = redis("/kv?read=follower")["items"].take();
    let types = keys
        .as_array()
        .unwrap()
        .iter()
        .map(|item| item["type"].as_str());
    assert!(types.eq([Some("hash"), Some("list"), None, Some("set"), Some("zset")]));

    let read = |key| redis(&format!("/collections/{key}?encoding=utf8&limit=1000"));
    for (key, length) in [("hash", 201), ("list", 250), ("set", 200), ("zset", 200)] {
        assert_eq!(
            read(key)["elements"].as_array().unwrap().len(),
            length,
            "{key}"
        );
    }
    let large = json!({"field": "large", "value": "x".repeat(300)});
    assert!(
        read("hash")["elements"]
            .as_array()
            .unwrap()
            .contains(&large)
    );
    assert_eq!(read("hash")["expires_at"], 4_000_000_000_000_u64);
    assert_eq!(read("list")["elements"][0]["value"], "75");
    assert_eq!(
        read("zset")["elements"][0],
        json!({"value": "7", "score": "-inf"})
    );
}

#[test]
fn a_node_of_release_0_8_0_keeps_its_tokens_and_takes_them_into_a_cluster() {
    let directory = tempfile::tempdir().unwrap();
    unpack("tokens-0.8.0.tar.gz", directory.path());
    let file = |name| format!("{}/{name}.token", directory.path().display());
    // Any token file switches authentication on.
    let (root, peer) = (file("expired"), free_address());
    for cluster in [&[][..], &["--peer-listen", &peer]] {
        let arguments = [&["--token-file", &root][..], cluster].concat();
        let node = Server::start_with(&directory.path().join("data"), &arguments);
        let whoami = |name| node.run(&["whoami", "-o", "json", "--token-file", &file(name)]);
        wait_until("the node accepts issued tokens", || whoami("app").code == 0);
        let me = whoami("app").json();
        assert!(me["role"] == "writer" && me["namespace"] == "shop" && me["prefix"] == "carts/");
        assert_eq!([whoami("revoked").code, whoami("orphan").code], [2, 2]);
        let listed = node
            .run(&["token", "list", "-o", "json", "--token-file", &root])
            .json();
        let tokens = listed["tokens"].as_array().unwrap().iter();
        assert!(
            tokens
                .map(|token| &token["name"])
                .eq(&[json!("app"), json!("expired")])
        );
        node.stop();
    }
}

#[test]
#[ignore = "slow"]
fn upgrade_2_cluster_of_release_0_9_0_upgrades_without_a_member_and_ships_its_queues() {
    let directory = tempfile::tempdir().unwrap();
    unpack("regions-0.9.0.tar.gz", directory.path());
    let peers = NODES.map(|_| free_address());
    let start = |at| start_copy(directory.path(), &peers, at, &[]);
    let eu = [start(0), start(1)];
    wait_until("eu serves", || eu.iter().all(serves));
    // The member in `us` is down, which keeps the cluster at the floor.
    assert_eq!(hold::state(&eu[0]), (false, 17));
    let remote = |field: &str| get_json(&eu[0], "/v1/cluster/regions")[1][field].take();
    wait_until("both nodes report their queues", || {
        remote("queued_writes") == 9
    });

    let us = start(2);
    wait_until("the queues are shipped", || {
        serves(&us) && remote("lag_seconds") == 0.0
    });
    for number in 0..8 {
        assert_eq!(stdout(&us, &["get", &format!("key/{number}")]), "queued");
    }
    assert_eq!(us.run(&["get", "deleted"]).code, 3);
    assert_eq!(get_json(&us, "/v1/namespaces/bank")["home"], "eu");
    let large = "a".repeat(1 << 20) + "second chunk";
    for namespace in ["default", "bank"] {
        wait_until("us returns the large value", || {
            us.run(&["get", "-n", namespace, "large"]).out == large
        });
    }
}

#[test]
#[ignore = "slow"]
fn a_cluster_of_release_0_11_0_keeps_its_journaled_dots_and_its_unflushed_shards() {
    let directory = tempfile::tempdir().unwrap();
    let nodes = start_fixture("journal-0.11.0.tar.gz", directory.path());
    // No node has a hint for `n3`, so only a comparison of the clocks finds the missed writes.
    for number in 100..108 {
        let path = format!("/v1/cluster/where?key=key/{number}&versions=true");
        wait_until("all replicas of the key are equal", || {
            let found = get_json(&nodes[0], &path);
            let version = |at: usize| &found["replicas"][at]["version"];
            version(0).is_string() && (1..3).all(|at| version(at) == version(0))
        });
    }
    let expected = [&["new"; 8][..], &["old"; 144]].concat();
    for node in &nodes {
        let page = get_json(node, "/v1/kv?prefix=key/&encoding=utf8&limit=1000");
        let items = page["items"].as_array().unwrap().iter();
        let values: Vec<_> = items.map(|item| &item["value"]).collect();
        assert_eq!(values, expected);
    }
    let expected = [&["new"][..], &["old"; 18]].concat();
    for namespace in ["bank", "brief"] {
        // A follower read shows this node's own copy.
        let path = format!("/v1/namespaces/{namespace}/kv?encoding=utf8&read=follower");
        for node in &nodes {
            wait_until("the shard has a leader", || {
                node.run(&["get", "-n", namespace, "account/10"]).code == 0
            });
            let page = get_json(node, &path);
            let items = page["items"].as_array().unwrap().iter();
            let values: Vec<_> = items.map(|item| &item["value"]).collect();
            assert_eq!(values, expected);
        }
        stdout(&nodes[1], &["put", "-n", namespace, "account/11", "again"]);
    }
    stdout(&nodes[2], &["put", "key/100", "newer"]);
    assert_eq!(stdout(&nodes[0], &["get", "key/100"]), "newer");
    stdout(&nodes[1], &["namespace", "create", "fresh"]);
}

#[test]
#[ignore = "slow"]
fn a_cluster_of_release_0_14_0_keeps_its_streams_long_strings_scripts_and_policies() {
    let directory = tempfile::tempdir().unwrap();
    unpack("streams-0.14.0.tar.gz", directory.path());
    let (peers, listeners) = (NODES.map(|_| free_address()), NODES.map(|_| free_address()));
    let start = |at: usize| {
        start_copy(
            directory.path(),
            &peers,
            at,
            &["--resp-listen", &listeners[at]],
        )
    };
    let nodes = [0, 1, 2].map(start);
    wait_until("all nodes serve", || nodes.iter().all(serves));
    let policy = get_json(&nodes[2], "/v1/namespaces/redis")["policy"].take();
    assert_eq!(policy["evict"], true);
    assert_eq!(policy["bytes_max"], 1 << 30);
    for (command, expected) in [
        (
            "CONFIG GET notify-keyspace-events",
            "notify-keyspace-events AKE",
        ),
        ("XLEN stream", ":189"),
        ("XRANGE stream - + COUNT 1", "11-0 number 11"),
        ("XREVRANGE stream + - COUNT 1", "199-0 number 199"),
        ("XPENDING stream workers", ":49 12-0 60-0 ada 49"),
        ("STRLEN long", ":2000003"),
        ("GETRANGE long 4094 4099", "across"),
        ("GETRANGE long -3 -1", "end"),
        ("BITPOS bitmap 1", ":800000"),
        ("PFCOUNT visitors", ":3"),
        (
            "EVALSHA 098e0f0d1448c0a81dafe820f66d460eb09263da 0 script",
            "script",
        ),
        ("FCALL echo 0 function", "function"),
        // The group and the empty stream continue from their stored ids.
        (
            "XREADGROUP GROUP workers alan COUNT 1 STREAMS stream >",
            "stream 61-0 number 61",
        ),
        ("XADD empty 7-* f v", "7-8"),
    ] {
        let mut reply = String::new();
        wait_until("the shard has a leader", || {
            reply = redis_reply(&listeners[2], command);
            !reply.starts_with("-TRYAGAIN") && !reply.starts_with("-LOADING")
        });
        assert_eq!(reply, expected, "{command}");
    }
}

#[test]
#[ignore = "slow"]
fn a_cluster_of_release_0_15_0_keeps_its_split_shards_and_splits_them_again() {
    let directory = tempfile::tempdir().unwrap();
    let nodes = start_fixture("splits-0.15.0.tar.gz", directory.path());
    let read =
        |node: &Server, path: &str| get_when_available(node, &format!("/v1/namespaces/{path}"));
    let balances = |node: &Server, name: &str, query: &str| {
        let page = read(
            node,
            &format!("{name}/kv?prefix=account/&encoding=utf8&{query}"),
        );
        Vec::from_iter(
            page["items"]
                .as_array()
                .unwrap()
                .iter()
                .map(|item| item["value"].clone()),
        )
    };
    let serving = |name: &str| {
        let shards = get_json(&nodes[0], "/v1/cluster/shards");
        let rows = shards["shards"].as_array().unwrap().iter();
        rows.filter(|row| row["namespace"] == name && row["role"] == "serving")
            .count()
    };
    for name in ["hash", "range"] {
        // A follower read shows this node's own copy.
        for node in &nodes {
            assert_eq!(balances(node, name, "read=follower"), ["2"; 16]);
        }
        assert_eq!(serving(name), 4);
        let cursor = stdout(&nodes[0], &["get", &format!("cursor/{name}")]);
        assert_eq!(
            balances(&nodes[2], name, &format!("cursor={cursor}")),
            ["2"; 12]
        );
    }
    assert_eq!(
        read(&nodes[2], "hash/collections/list")["elements"][0]["value"],
        "YQ=="
    );
    let lease = read(&nodes[2], "hash/kv/lock")["lease"].take();
    let lease = read(
        &nodes[2],
        &format!("hash/leases/{}", lease.as_str().unwrap()),
    );
    assert_eq!(lease["keys"], 1);

    stdout(&nodes[0], &["namespace", "split", "range"]);
    assert_eq!(serving("range"), 8);
    assert_eq!(balances(&nodes[1], "range", "read=leader"), ["2"; 16]);
}

#[test]
#[ignore = "slow"]
fn a_cluster_of_release_0_16_0_keeps_its_merged_shards() {
    let directory = tempfile::tempdir().unwrap();
    let nodes = start_fixture("merges-0.16.0.tar.gz", directory.path());
    let cursor = format!("cursor={}", stdout(&nodes[0], &["get", "cursor"]));
    for node in &nodes {
        for query in ["read=follower", cursor.as_str()] {
            let path = format!("/v1/namespaces/range/kv?encoding=utf8&{query}");
            let page = get_when_available(node, &path);
            let items = page["items"].as_array().unwrap().iter();
            let found = Vec::from_iter(items.map(|item| json!([item["key"], item["value"]])));
            assert_eq!(found, [json!(["b", "new"]), json!(["d", "old"])]);
        }
    }
}

/// Sends a Redis command. Returns the values in its reply without the nulls, joined by spaces.
pub(crate) fn redis_reply(address: &str, command: &str) -> String {
    let mut connection = resp::Connection::open(address.parse().unwrap()).unwrap();
    // One write, because a node that sheds its clients answers only the commands that have arrived.
    connection.send(&format!("{command}\r\nQUIT\r\n")).unwrap();
    let replies = std::iter::from_fn(|| connection.read().ok());
    let shown = replies
        .flat_map(|reply| reply.leaves())
        .filter_map(|leaf| match leaf {
            resp::Value::Line(b'$' | b'*', _) => None,
            resp::Value::Line(..) => Some(format!("{leaf:?}")),
            _ => Some(leaf.text()),
        });
    let mut values = Vec::from_iter(shown);
    assert_eq!(
        values.pop().as_deref(),
        Some("+OK"),
        "QUIT after {values:?}"
    );
    values.join(" ")
}

/// Unpacks a fixture, and sets the clock of its nodes to shortly after they stopped. Otherwise the
/// result of a test would depend on the date, because histories, hints and retired shards expire.
fn unpack(name: &str, directory: &Path) {
    let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures");
    let mut tar = Command::new("tar");
    tar.arg("-xzf").arg(fixtures.join(name));
    assert_eq!(run(tar.current_dir(directory)).code, 0);
    let entries = walkdir::WalkDir::new(directory).min_depth(2).into_iter();
    let times = entries.map(|entry| entry.unwrap().metadata().unwrap().modified().unwrap());
    let now = times.max().unwrap().duration_since(UNIX_EPOCH).unwrap() + DOWNTIME;
    set_clock(directory, now.as_millis().try_into().unwrap());
}

/// Unpacks a fixture, and starts its nodes on new addresses.
pub(crate) fn start_fixture(name: &str, directory: &Path) -> Vec<Server> {
    unpack(name, directory);
    let peers = NODES.map(|_| free_address());
    let start = |at| start_copy(directory, &peers, at, &[]);
    let nodes: Vec<_> = (0..NODES.len()).map(start).collect();
    wait_until("all nodes serve", || nodes.iter().all(serves));
    nodes
}

/// Starts node `at` of an unpacked fixture. `peers` has the peer addresses of all its nodes.
fn start_copy(directory: &Path, peers: &[String], at: usize, flags: &[&str]) -> Server {
    let (name, peer, join) = (NODES[at], &peers[at], peers.join(","));
    let data = directory.join(name);
    // An unpacked directory is a copy, which serves only once it is known to be up to date.
    let mut vouch = ringwood(&["vouch"]);
    use_clock_of(&data, &mut vouch);
    run(vouch.arg(&data)).assert_ok();
    let arguments = ["--name", name, "--peer-listen", peer, "--join", &join];
    Server::begin_at(&data, &free_address(), &[&arguments[..], flags].concat())
}

fn serves(node: &Server) -> bool {
    node.run(&["scan", "--limit", "1"]).code == 0
}

fn assert_fixture_data(node: &Server) {
    let mut expected = vec![("key/1".to_owned(), "overwritten".to_owned())];
    expected.extend((3..40).map(|number| (format!("key/{number}"), format!("value {number}"))));
    expected.sort();
    let page = get_json(node, "/v1/kv?prefix=key/&encoding=utf8");
    let text = |item: &Value, field: &str| item[field].as_str().unwrap().to_owned();
    let items = page["items"].as_array().unwrap().iter();
    let found: Vec<_> = items
        .map(|item| (text(item, "key"), text(item, "value")))
        .collect();
    assert_eq!(found, expected);

    for deleted in ["key/0", "key/2", "expired"] {
        assert_eq!(node.run(&["get", deleted]).code, 3, "{deleted}");
    }
    for number in 0..40 {
        let large = get_json(node, &format!("/v1/kv/large/{number}?encoding=utf8"));
        assert!(large["value"] == "x".repeat(100_000), "large/{number}");
    }
    assert_eq!(get_json(node, "/v1/kv/page")["content_type"], "text/html");
    let session = get_json(node, "/v1/namespaces/sessions/kv/ada?encoding=utf8");
    assert!(session["value"] == "token" && !session["expires_at"].is_null());
    let cart = get_json(node, "/v1/namespaces/carts/kv/ada?encoding=utf8");
    let siblings = cart["values"].as_array().unwrap().iter();
    let siblings: Vec<_> = siblings.map(|sibling| &sibling["value"]).collect();
    assert_eq!(siblings, [&json!("bread"), &json!("milk")]);
    assert_eq!(stdout(node, &["counter", "get", "visits"]), "12\n");
    assert_eq!(stdout(node, &["set", "get", "tags"]), "blue\nred\n");
}

fn stdout(node: &Server, arguments: &[&str]) -> String {
    let ran = node.run(arguments);
    assert_eq!(ran.code, 0, "{arguments:?}: {ran:?}");
    ran.out
}

fn get_json(node: &Server, path: &str) -> Value {
    http::ask(&node.url, path).unwrap()
}
