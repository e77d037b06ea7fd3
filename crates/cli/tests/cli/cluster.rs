//! Clusters of real processes under crashes, lost disks, copied directories and topology changes.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use crate::support::{Server, must, place_in_log, ringwood, run, small_dev, spoil};
use ringwood_testkit::{Cluster, http, ports, wait};
use serde_json::{Value, json};

/// A timeout that is generous even on a loaded machine.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(90);

/// Returns a loopback address that no other test or connection takes.
pub(crate) fn free_address() -> String {
    ports::free_address().unwrap().to_string()
}

pub(crate) fn wait_until(description: &str, mut condition: impl FnMut() -> bool) {
    let pause = Duration::from_millis(50);
    wait::until(TIMEOUT, pause, description, || Ok(condition())).unwrap();
}

/// Repeats a `GET` request until it succeeds. Use it while a node may be starting, a shard may have no
/// leader, or a partition may lack its quorum.
#[track_caller]
pub(crate) fn get_when_available(node: &Server, path: &str) -> Value {
    let ask = || http::ask(&node.url, path);
    wait::retry(TIMEOUT, Duration::from_millis(100), ask).unwrap()
}

/// Starts the nodes `n0`, `n1` and so on. The first founds a cluster, and the others join it.
pub(crate) fn start_nodes<const N: usize>(
    directory: &Path,
    partitions: &str,
    flags: &[&str],
) -> [Server; N] {
    let mut cluster = Cluster::default();
    std::array::from_fn(|index| {
        let name = format!("n{index}");
        let mut launch = small_dev(&directory.join(&name), flags);
        if index == 0 {
            launch.add_flags(&["--partitions", partitions]);
        }
        Server::launch(cluster.member(&name, launch).unwrap())
    })
}

/// Whether `node` reports that every partition has its replicas and that none is moving.
pub(crate) fn is_replicated(node: &Server) -> bool {
    let now = summary(node);
    now["partitions_under_replicated"] == 0 && now["moves"] == 0
}

/// Whether the metadata group and every shard have three voters, and so survive the loss of one.
/// [`is_replicated`] covers only the partitions.
pub(crate) fn has_three_voters(node: &Server) -> bool {
    let listed = get_when_available(node, "/v1/cluster/shards");
    let is_complete = |shard: &Value| shard["state"] == "ready" && shard["voters"][2].is_string();
    listed["shards"].as_array().unwrap().iter().all(is_complete) && those(node, "votes").len() == 3
}

/// Starts a node that joins through `join`, and returns it with its peer address.
fn start(directory: &Path, name: &str, join: Option<&str>) -> (Server, String) {
    let peers = free_address();
    let mut arguments = vec!["--name", name, "--peer-listen", &peers];
    if let Some(join) = join {
        arguments.extend(["--join", join]);
    }
    let node = Server::start_with(&directory.join(name), &arguments);
    (node, peers)
}

fn summary(node: &Server) -> Value {
    let status = node.run(&["-o", "json", "status"]);
    match status.code {
        0 => status.json()["cluster"].clone(),
        _ => Value::Null,
    }
}

/// Reads the metric `ringwood_cluster_<name>`.
fn metric(node: &Server, name: &str) -> f64 {
    let status = node.run(&["-o", "json", "status"]).json();
    let value = status["metrics"][format!("ringwood_cluster_{name}")].as_f64();
    value.unwrap_or_else(|| panic!("there is no {name}: {status}"))
}

/// Returns the names of the members for which `node` reports `field` as true.
fn those(node: &Server, field: &str) -> Vec<String> {
    let status = node.run(&["-o", "json", "status"]).json();
    let members = status["members"].as_array().into_iter().flatten();
    let those = members.filter(|one| one[field] == true);
    those
        .map(|one| one["name"].as_str().unwrap().to_owned())
        .collect()
}

/// This test stays in the quick tier despite its cost, so that the tier includes a real cluster.
#[test]
fn small_cluster_serves_without_a_killed_node_and_repairs_it() {
    let directory = tempfile::tempdir().unwrap();
    let [first, second, mut third] = start_nodes(directory.path(), "8", &[]);
    for node in [&first, &second, &third] {
        wait_until("the cluster has three replicas and three voters", || {
            is_replicated(node) && has_three_voters(node)
        });
    }
    let run = |node: &Server, words: &[&str]| {
        let result = node.run(words);
        assert_eq!(result.code, 0, "{result:?}");
        result.out
    };

    run(&third, &["put", "before", "1"]);
    third.kill();
    run(&first, &["put", "during", "2"]);
    assert_eq!(run(&second, &["get", "before"]), "1");
    assert_eq!(run(&second, &["get", "during"]), "2");

    third.restart();
    assert_eq!(holders(&first, "during"), ["n0", "n1", "n2"]);
}

#[test]
#[ignore = "slow"]
fn three_node_cluster_survives_a_crash_and_a_decommission() {
    let directory = tempfile::tempdir().unwrap();
    let start = |name, join| start(directory.path(), name, join);
    let (first, peers) = start("n1", None);
    let join = Some(&*peers);
    assert_eq!(metric(&first, "partitions_under_replicated"), 256.0);
    let epoch = metric(&first, "epoch");
    let mut nodes = [first, start("n2", join).0, start("n3", join).0];
    wait_until("all have three replicas", || is_replicated(&nodes[0]));
    assert_eq!(metric(&nodes[0], "partitions_under_replicated"), 0.0);
    assert!(metric(&nodes[0], "epoch") > epoch);
    wait_until("all vote", || those(&nodes[0], "votes").len() == 3);
    for (replicas, status) in [(1, 422), (3, 201)] {
        let body = json!({ "name": "pets", "policy": { "replicas": replicas } });
        let made = http::agent().post(format!("{}/v1/namespaces", nodes[0].url));
        assert_eq!(made.send(body.to_string()).unwrap().status(), status);
    }
    let put = |node: &Server, key: &str| {
        let put = node.run(&["put", key, key]);
        assert_eq!(put.code, 0, "{put:?}");
    };
    let has = |node: &Server, key: &str| {
        let got = node.run(&["get", key]);
        assert_eq!((got.code, &*got.out), (0, key), "{got:?}");
    };
    let names: Vec<String> = (0..12).map(|number| format!("key/{number}")).collect();
    for (at, name) in names.iter().enumerate().take(6) {
        put(&nodes[at % 3], name);
        has(&nodes[(at + 1) % 3], name);
    }

    nodes[2].kill();
    for (at, name) in names.iter().enumerate().skip(6) {
        put(&nodes[at % 2], name);
    }
    names.iter().for_each(|name| has(&nodes[0], name));
    let hints = |node: &Server| summary(node)["hints_waiting"].as_u64().unwrap();
    wait_until("hints are stored for the dead node", || {
        hints(&nodes[0]) == 6
    });
    assert!(metric(&nodes[0], "hints_waiting") > 0.0);
    assert!(metric(&nodes[0], "hint_bytes") > 0.0);
    // A client with several servers fails over transparently.
    let urls = format!("{},{}", nodes[2].url, nodes[1].url);
    let got = run(&mut crate::support::ringwood(&[
        "get", "key/0", "--url", &urls,
    ]));
    assert_eq!((got.code, &*got.out), (0, "key/0"), "{got:?}");

    nodes[2].restart();
    wait_until("the hints are delivered", || hints(&nodes[2]) == 0);
    wait_until("the hint metric is zero", || {
        metric(&nodes[0], "hints_waiting") == 0.0
    });
    names.iter().for_each(|name| has(&nodes[2], name));
    assert_eq!(holders(&nodes[2], "key/0"), ["n1", "n2", "n3"]);

    // When `leave --wait` returns, the node has handed off everything and its disk can go.
    let (joining, _) = start("n4", join);
    let itself = nodes[0].run(&["cluster", "leave", "n1", "--wait"]);
    itself.assert_exit(2, "connect to another node");
    let left = joining.run(&["cluster", "leave", "n1", "--wait"]);
    assert_eq!(left.code, 0, "{left:?}");
    let members = joining.run(&["-o", "json", "status"]).json()["members"].take();
    let members = members.as_array().unwrap();
    let first = members.iter().find(|one| one["name"] == "n1").unwrap();
    assert_eq!(first["state"], "removed", "{first}");
    assert!(those(&joining, "leaving").is_empty(), "it has left");
    wait_until("the others vote", || {
        those(&joining, "votes") == ["n2", "n3", "n4"]
    });
    nodes[0].kill();
    for name in &names {
        assert_eq!(holders(&joining, name), ["n2", "n3", "n4"]);
        has(&joining, name);
    }
}

#[test]
#[ignore = "slow"]
fn moves_can_be_planned_watched_and_cancelled() {
    let directory = tempfile::tempdir().unwrap();
    let (first, peers) = start(directory.path(), "n1", None);
    let refuses = |node: &Server, words: &str, code: &str| {
        let ran = node.run(&words.split(' ').collect::<Vec<_>>());
        assert!(
            ran.code != 0 && format!("{ran:?}").contains(code),
            "{ran:?}"
        );
    };
    must(
        &first,
        "bench c --records 2000 --value-len 20000 --operations 1 --keep",
    );
    must(
        &first,
        "namespace create registers --conflicts lww-register",
    );
    let defaults = must(&first, "cluster settings");
    assert!(defaults.out.contains("unlimited"), "{defaults:?}");
    must(
        &first,
        "cluster settings --replicas=1 --streaming-throughput=1MB/s --auto-rebalance=off",
    );
    let flags = format!(
        "--name n2 --zone b --weight 300 --peer-listen {} --join {peers}",
        free_address()
    );
    let second = Server::start_with(
        &directory.path().join("n2"),
        &flags.split(' ').collect::<Vec<_>>(),
    );
    let member = || must(&first, "-o json status").json()["members"][1].take();
    wait_until("it knows its cluster", || summary(&second)["replicas"] == 1);
    refuses(&second, "-o json cluster apply", "PLAN_MISSING");
    refuses(&second, "-o json cluster remove n1", "NODE_LIVES");
    let plan = must(&second, "-o json cluster plan").json();
    assert!(
        plan["seconds"].as_u64() > Some(10),
        "it holds nothing, and knows: {plan}"
    );
    must(&second, "cluster apply");
    wait_until("it is copying", || {
        summary(&second)["progress"]["seconds_left"].as_u64() > Some(5)
    });
    must(&second, "cluster cancel --wait");
    refuses(&second, "-o json cluster apply", "RING_CHANGED");
    let mut leaves = second
        .command(&["cluster", "leave", "n1", "--wait"])
        .spawn()
        .unwrap();
    wait_until("it hands over", || summary(&second)["progress"].is_object());
    must(&second, "cluster stay n1");
    assert!(!leaves.wait().unwrap().success(), "it has not left");
    assert!(member()["partitions"].as_u64() < Some(192), "{}", member());
    let lifted = must(&first, "cluster settings --streaming-throughput=0");
    assert!(lifted.out.contains("unlimited"), "{lifted:?}");
    must(&first, "cluster rebalance --wait");
    assert_eq!(
        (&member()["zone"], &member()["partitions"]),
        (&"b".into(), &192.into())
    );
}

#[test]
#[ignore = "slow"]
fn accept_loss_resumes_partitions_after_two_lost_disks() {
    let directory = tempfile::tempdir().unwrap();
    let start = |name, join| start(directory.path(), name, join);
    let (first, peers) = start("n1", None);
    let join = Some(&*peers);
    let mut nodes = vec![first];
    nodes.extend(["n2", "n3", "n4", "n5"].map(|name| start(name, join).0));
    let times = [
        "--gossip-interval=0.2",
        "--suspicion-threshold=1",
        "--down-threshold=3",
    ];
    let set = nodes[0].run(&[&["cluster", "settings"][..], &times].concat());
    assert_eq!(set.code, 0, "{set:?}");
    let is_whole = |node: &Server| {
        let now = summary(node);
        now["partitions_under_replicated"] == 0 && now["moves"] == 0 && now["rebuilding"] == 0
    };
    let even = nodes[0].run(&["cluster", "rebalance", "--wait"]);
    assert_eq!(even.code, 0, "{even:?}");
    wait_until("all partitions have three replicas", || is_whole(&nodes[0]));
    let names: Vec<String> = (0..40).map(|number| format!("key/{number}")).collect();
    for name in &names {
        nodes[0].run(&["put", name, name]).assert_ok();
        // With three replicas, at least one is on a surviving node.
        assert_eq!(holders(&nodes[0], name).len(), 3);
    }

    // One node returns with an empty disk, and the other never returns.
    for node in &mut nodes[3..] {
        node.kill();
    }
    for name in ["n4", "n5"] {
        std::fs::remove_dir_all(directory.path().join(name)).unwrap();
    }
    nodes[3].restart();
    wait_until("the other can be removed", || {
        nodes[0].run(&["cluster", "remove", "n5", "--yes"]).code == 0
    });
    wait_until("some partitions are stuck", || {
        summary(&nodes[0])["partitions_stuck"].as_u64() > Some(0)
    });
    let reported = nodes[0].run(&["status"]);
    reported.assert_stdout("accept-loss");
    let asked = nodes[0].run(&["cluster", "accept-loss"]);
    asked.assert_exit(2, "acknowledged writes");
    let accepted = nodes[0].run(&["cluster", "accept-loss", "--yes"]);
    assert_eq!(accepted.code, 0, "{accepted:?}");
    wait_until("all replicas are rebuilt", || is_whole(&nodes[0]));
    for name in &names {
        let got = nodes[3].run(&["get", name]);
        assert_eq!((got.code, &*got.out), (0, &**name), "{got:?}");
    }
}

#[test]
#[ignore = "slow"]
fn recover_creates_a_cluster_from_the_last_disk() {
    let directory = tempfile::tempdir().unwrap();
    let start = |name, join| start(directory.path(), name, join);
    let (first, peers) = start("n1", None);
    let (second, to_second) = start("n2", Some(&peers));
    let (third, _) = start("n3", Some(&peers));
    wait_until("all have three replicas", || is_replicated(&first));
    let names: Vec<String> = (0..20).map(|number| format!("key/{number}")).collect();
    for name in &names {
        first.run(&["put", name, name]).assert_ok();
        assert_eq!(holders(&first, name), ["n1", "n2", "n3"]);
    }
    let lost = summary(&second)["cluster"].clone();
    let data_dir = directory.path().join("n2");
    let recover = |data_dir: &Path, more: &[&str]| {
        let data_dir = data_dir.to_str().unwrap();
        run(&mut crate::support::ringwood(
            &[&["-o", "json", "recover", "--data-dir", data_dir], more].concat(),
        ))
    };
    let in_use = recover(&data_dir, &["--yes"]);
    assert_eq!(in_use.code, 1, "{in_use:?}");

    let mut second = second;
    second.kill();
    drop((first, third));
    for name in ["n1", "n3"] {
        std::fs::remove_dir_all(directory.path().join(name)).unwrap();
    }
    let asked = recover(&data_dir, &[]);
    asked.assert_exit(2, "256 of 256 partitions");
    asked.assert_stderr("n1, n3");
    let recovered = recover(&data_dir, &["--yes"]).assert_ok();

    // The node restarts with its original command line.
    second.restart();
    assert_eq!(summary(&second)["cluster"], recovered.json()["cluster"]);
    assert_ne!(summary(&second)["cluster"], lost);
    let join = Some(&*to_second);
    let others = ["n1", "n3"].map(|name| start(name, join).0);
    wait_until("all have three replicas again", || is_replicated(&second));
    second.kill();
    for name in &names {
        let got = others[0].run(&["get", name]);
        assert_eq!((got.code, &*got.out), (0, &**name), "{got:?}");
    }
    // A standalone node has no cluster to recover.
    let alone = directory.path().join("alone");
    drop(Server::start(&alone));
    let refused = recover(&alone, &["--yes"]);
    refused.assert_exit(1, "no cluster");
}

#[test]
#[ignore = "slow"]
fn isolated_member_serves_only_after_reaching_a_peer() {
    let directory = tempfile::tempdir().unwrap();
    let (mut first, peers) = start(directory.path(), "n1", None);
    let (mut second, _) = start(directory.path(), "n2", Some(&peers));
    wait_until("both have it", || {
        first.run(&["put", "key", "value"]);
        holders(&first, "key").len() == 2
    });
    first.kill();
    second.kill();
    first.begin_restart();
    wait_until("it answers", || {
        let status = first.run(&["status"]);
        status.out.starts_with("WAITING FOR OTHER MEMBERS")
    });
    let got = first.run(&["get", "key"]);
    got.assert_exit(5, "has not heard from its cluster");
    second.restart();
    wait_until("the first serves", || {
        first.run(&["get", "key"]).out == "value"
    });
}

/// older-1: a stale copy waits for the only member that can detect its staleness. Also, a node that
/// cannot bind its HTTP port does not join.
#[test]
#[ignore = "slow"]
fn copied_directory_serves_only_after_the_rollback_check() {
    let directory = tempfile::tempdir().unwrap();
    let (mut first, peers) = start(directory.path(), "n1", None);
    let (mut second, _) = start(directory.path(), "n2", Some(&peers));
    let (mut third, _) = start(directory.path(), "n3", Some(&peers));
    let member = ["serve", "--name=n4", "--peer-listen=127.0.0.1:0", "--join"];
    let taken = first.url.strip_prefix("http://").unwrap();
    let fourth = directory.path().join("n4");
    let refused = run(ringwood(&member)
        .args([&*peers, "--listen", taken, "--data-dir"])
        .arg(&fourth));
    refused.assert_exit(1, "--listen");
    let members = first.run(&["-o", "json", "status"]).json()["members"].take();
    assert_eq!(members.as_array().unwrap().len(), 3, "{members}");

    wait_until("all have three replicas", || is_replicated(&first));
    let (data, copy) = (directory.path().join("n3"), directory.path().join("copy"));
    let copy_to = |from: &Path, to: &Path| {
        let copied = Command::new("cp").arg("-a").args([from, to]).status();
        assert!(copied.unwrap().success());
    };
    // Under the newer lock file, a copy that ends within a record would count as damaged.
    wait_until("the copy ends with a whole record", || {
        std::fs::remove_dir_all(&copy).unwrap_or_default();
        copy_to(&data, &copy);
        let report = run(ringwood(&["-o", "json", "verify"]).arg(&copy));
        report.code == 0 && report.json()["torn_tail"].is_null()
    });
    // A copy must not displace the running node.
    let second_copy = directory.path().join("another");
    copy_to(&data, &second_copy);
    let refused = run(ringwood(&["serve", "--name=n3", "--listen=127.0.0.1:0"])
        .args(["--peer-listen=127.0.0.1:0", "--data-dir"])
        .arg(&second_copy));
    refused.assert_exit(1, "node running at");
    // The node notes each synced write in the lock file. The first update may
    // still describe the copy, but the second is beyond it.
    let lock_file = || std::fs::read(data.join("LOCK")).unwrap();
    for _ in 0..2 {
        let before = lock_file();
        wait_until("the lock file advances", || {
            assert_eq!(third.run(&["put", "alive", "yes"]).code, 0);
            lock_file() != before
        });
    }

    second.kill();
    assert_eq!(first.run(&["put", "key", "value"]).code, 0);
    first.kill();
    third.kill();
    // Restore over the existing directory, as an operator would. The lock file stays.
    for file in std::fs::read_dir(&data).unwrap() {
        let file = file.unwrap();
        if file.file_name() != "LOCK" {
            std::fs::remove_file(file.path()).unwrap();
        }
    }
    std::fs::remove_file(copy.join("LOCK")).unwrap();
    copy_to(&copy.join("."), &data);
    second.begin_restart();
    third.begin_restart();
    wait_until("it says that it waits", || {
        let status = third.run(&["status"]);
        status.out.starts_with("WAITING FOR THE CLUSTER")
    });
    assert_eq!(third.run(&["get", "key"]).code, 5);
    first.restart();
    wait_until("all have it", || {
        let all = [&first, &second, &third];
        all.iter()
            .all(|node| node.run(&["get", "key"]).out == "value")
    });
}

#[test]
#[ignore = "slow"]
fn relocated_nodes_find_each_other_through_join_addresses() {
    let directory = tempfile::tempdir().unwrap();
    let (old, new) = (directory.path().join("old"), directory.path().join("new"));
    std::fs::create_dir(&old).unwrap();
    let (first, peers) = start(&old, "n1", None);
    let join = |name| start(&old, name, Some(&peers)).0;
    let nodes = [first, join("n2"), join("n3")];
    wait_until("all have three replicas", || is_replicated(&nodes[0]));
    assert_eq!(nodes[0].run(&["put", "key", "value"]).code, 0);
    for node in nodes {
        node.stop();
    }
    let copied = Command::new("cp").arg("-a").args([&old, &new]).status();
    assert!(copied.unwrap().success());
    let addresses = [(); 3].map(|()| free_address());
    let all = addresses.join(",");
    let moved = |at: usize| {
        let name = format!("n{}", at + 1);
        let arguments = [
            "--name",
            &name,
            "--peer-listen",
            &addresses[at],
            "--join",
            &all,
        ];
        Server::begin_at(&new.join(&name), &free_address(), &arguments)
    };
    let nodes = [0, 1, 2].map(moved);
    wait_until("all have it", || {
        nodes
            .iter()
            .all(|node| node.run(&["get", "key"]).out == "value")
    });
}

/// recover-1
#[test]
#[ignore = "slow"]
fn member_refuses_a_repaired_directory_with_lost_entries() {
    let directory = tempfile::tempdir().unwrap();
    let (first, peers) = start(directory.path(), "n1", None);
    let (mut second, _) = start(directory.path(), "n2", Some(&peers));
    let names: Vec<String> = (0..20).map(|number| format!("key/{number}")).collect();
    wait_until("both have all", || {
        let put = |name: &String| first.run(&["put", name, name]).code == 0;
        names.iter().all(put) && names.iter().all(|name| holders(&first, name).len() == 2)
    });
    let data = directory.path().join("n2");
    wait_until("n2 has recorded its peer", || {
        let record = std::fs::read(data.join("MEMBER")).unwrap_or_default();
        String::from_utf8_lossy(&record).contains(&peers)
    });
    second.kill();
    let (log, place) = place_in_log(&data, "key/7");
    spoil(&log, place);
    run(ringwood(&["repair"]).arg(&data)).assert_exit(2, "heals from its peers");
    assert!(!data.join("lost").exists());
    let copy = directory.path().join("copy");
    run(Command::new("cp").arg("-r").args([&data, &copy])).assert_ok();
    let repaired = run(ringwood(&["repair", "--yes"]).arg(&copy));
    repaired.assert_exit(6, "n2 is in a cluster with n1");
    // The loss is recorded even if the report cannot be printed.
    let unread = run(ringwood(&["repair", "--yes"])
        .arg(&data)
        .stdout(crate::closed::closed()));
    assert_eq!(unread.code, 141, "{unread:?}");
    let add = [
        "recover",
        "--region=default",
        "--add-to=plan",
        "--data-dir=n2",
    ];
    run(ringwood(&add).current_dir(directory.path())).assert_exit(1, "backup rescue");
    let member = [
        "serve",
        "--name=n2",
        "--listen=127.0.0.1:0",
        "--set=cluster.auto_rebuild=false",
        "--peer-listen=127.0.0.1:0",
    ];
    let refused = run(ringwood(&member).arg("--data-dir").arg(&data));
    refused.assert_exit(1, "empty data directory");

    std::fs::remove_dir_all(&data).unwrap();
    second.restart();
    for name in &names {
        wait_until("it has all again", || holders(&first, name) == ["n1", "n2"]);
    }
}

/// Waits until all replicas of a key agree, and returns their node names.
fn holders(node: &Server, key: &str) -> Vec<String> {
    let mut names = Vec::new();
    wait_until("replicas are equal", || {
        let found = node.run(&["-o", "json", "cluster", "where", key]).json();
        let holders = found["replicas"].as_array().unwrap();
        let named = holders
            .iter()
            .map(|one| one["node"].as_str().unwrap().to_owned());
        names = named.collect();
        names.sort();
        let version = &holders[0]["version"];
        version.is_string() && holders.iter().all(|one| one["version"] == *version)
    });
    names
}

#[test]
#[ignore = "slow"]
fn scrub_quotas_and_failures_are_visible_across_nodes() {
    let directory = tempfile::tempdir().unwrap();
    let start = |name, join| start(directory.path(), name, join);
    let peers = free_address();
    let arguments = ["--name=n1", "--partitions=16", "--peer-listen", &peers];
    let first = Server::start_with(&directory.path().join("n1"), &arguments);
    let _others = ["n2", "n3"].map(|name| start(name, Some(&peers)));
    wait_until("all have three replicas", || is_replicated(&first));

    // A coordinator stores no data, so it can learn the quota usage only from its peers.
    let address = free_address();
    let arguments = [
        "--role=coordinator",
        "--peer-listen",
        &address,
        "--join",
        &peers,
    ];
    let empty = Server::start_with(&directory.path().join("n4"), &arguments);
    let set = first.run(&["namespace", "set", "default", "--bytes-max", "1"]);
    assert_eq!(set.code, 0, "{set:?}");
    wait_until("the quota holds there", || {
        empty.run(&["put", "key", "value"]).code != 0 && {
            let metrics = empty.run(&["-o", "json", "status"]).json()["metrics"].take();
            metrics["ringwood_puts_over_quota_total"].as_f64() > Some(0.0)
        }
    });
    // A scrub that fails on a busy machine waits for the next repair, which is ten minutes away.
    let mut repair_at = Instant::now();
    wait_until("all partitions are scrubbed", || {
        if Instant::now() >= repair_at {
            assert!(matches!(first.run(&["cluster", "repair"]).code, 0 | 6));
            repair_at = Instant::now() + Duration::from_secs(5);
        }
        summary(&first)["audit_age_seconds"].is_u64()
    });
    let all = first.run(&["-o", "json", "status"]).out;
    assert!(
        all.contains("ringwood_partition_repair_age_seconds{"),
        "{all}"
    );

    std::fs::rename(directory.path().join("n2"), directory.path().join("gone")).unwrap();
    wait_until("a failed store shows at another node", || {
        first
            .run(&["status"])
            .out
            .contains("n2 is reachable, but its store has failed")
    });
}
