//! Sloppy writes on real servers while all replicas of their key are down.

use crate::cluster::{is_replicated, start_nodes, wait_until};
use crate::support::{Ran, Server, must};

fn sloppy(node: &Server, command: &[&str]) -> Ran {
    node.run(&[command, &["--sloppy", "--consistency", "one"]].concat())
}

/// Reads a metric, or returns `None` if the node does not respond.
fn metric(node: &Server, name: &str) -> Option<f64> {
    let status = node.run(&["-o", "json", "status"]);
    (status.code == 0).then(|| status.json()["metrics"][name].as_f64())?
}

/// Three of four nodes are killed, so the metadata group has no quorum either.
#[test]
#[ignore = "slow"]
fn last_node_accepts_writes_across_a_restart_and_delivers_them() {
    let directory = tempfile::tempdir().unwrap();
    let mut nodes = start_nodes::<4>(directory.path(), "8", &[]);
    wait_until("every partition has three replicas", || {
        let is_zero = |name| metric(&nodes[0], name) == Some(0.0);
        is_zero("ringwood_cluster_partitions_under_replicated") && is_zero("ringwood_cluster_moves")
    });
    wait_until("ownerless writes are enabled", || {
        let is_enabled = |node| metric(node, "ringwood_ownerless_writes_enabled") == Some(1.0);
        nodes.iter().all(is_enabled)
    });
    for (name, conflicts) in [
        ("carts", "siblings"),
        ("counters", "pn-counter"),
        ("sets", "or-set"),
    ] {
        let create = ["namespace", "create", name, "--conflicts", conflicts];
        nodes[0].run(&create).assert_ok();
    }
    let found = nodes[0]
        .run(&["-o", "json", "cluster", "where", "key"])
        .json();
    let replicas = found["replicas"].as_array().unwrap();
    let is_replica = |index: &usize| {
        replicas
            .iter()
            .any(|one| one["node"] == format!("n{index}"))
    };
    nodes.swap(0, (0..4).find(|index| !is_replica(index)).unwrap());
    let [survivor, replicas @ ..] = &mut nodes;

    wait_until("the survivor knows the namespaces", || {
        survivor.run(&["namespace", "list"]).out.contains("sets")
    });
    survivor.run(&["counter", "add", "key", "1"]).assert_ok();
    replicas.iter_mut().for_each(Server::kill);
    assert_ne!(survivor.run(&["put", "key", "strict"]).code, 0);
    for command in [&["put", "key", "first"][..], &["delete", "key"]] {
        sloppy(survivor, command).assert_ok();
    }
    survivor.kill();
    survivor.begin_restart();
    wait_until("the restarted node accepts a write", || {
        sloppy(survivor, &["put", "key", "last"]).code == 0
    });
    let put = ["-n", "carts", "-o", "json", "put", "key"];
    let milk = sloppy(survivor, &[&put[..], &["milk"]].concat()).json();
    let replace = ["milk, tea", "--context", milk["context"].as_str().unwrap()];
    for command in [
        &[&put[..], &replace].concat()[..],
        &["counter", "add", "key", "20"],
        &["counter", "add", "key", "300"],
        &["set", "add", "key", "red"],
    ] {
        sloppy(survivor, command).assert_ok();
    }
    survivor.kill();

    survivor.begin_restart();
    replicas.iter_mut().for_each(Server::begin_restart);
    wait_until("the intents are delivered", || {
        metric(survivor, "ringwood_intents_waiting") == Some(0.0)
    });
    wait_until("the replicas have the last write", || {
        replicas[0].run(&["get", "key", "--consistency", "all"]).out == "last"
    });
    for (command, expected) in [
        (&["-n", "carts", "get"][..], "milk, tea"),
        (&["counter", "get"], "321\n"),
        (&["set", "get"], "red\n"),
    ] {
        let command = [command, &["key", "--consistency", "all"]].concat();
        wait_until(expected, || replicas[0].run(&command).out == expected);
    }
}

/// The addition is stored, but the read of the resulting set has no quorum.
#[test]
#[ignore = "slow"]
fn sloppy_set_addition_succeeds_with_one_live_replica() {
    let directory = tempfile::tempdir().unwrap();
    let [survivor, others @ ..] = &mut start_nodes::<3>(directory.path(), "8", &[]);
    wait_until("every partition has three replicas", || {
        is_replicated(survivor)
    });
    must(
        survivor,
        "namespace create sets --conflicts or-set --sloppy true --write-consistency one",
    );
    others.iter_mut().for_each(Server::kill);
    must(survivor, "-o json set add key red");
    assert_eq!(must(survivor, "set get key --consistency one").out, "red\n");
}

/// An increment becomes an intent if its read has no quorum. It then waits for the senior replica,
/// which is the founder.
#[test]
#[ignore = "slow"]
fn one_namespace_cannot_take_all_room_for_intents() {
    let directory = tempfile::tempdir().unwrap();
    let [others @ .., survivor] = &mut start_nodes::<3>(directory.path(), "8", &[]);
    wait_until("ownerless writes are enabled", || {
        is_replicated(survivor)
            && metric(survivor, "ringwood_ownerless_writes_enabled") == Some(1.0)
    });
    must(survivor, "cluster settings --max-hints-per-node 3000");
    for name in ["busy", "quiet"] {
        let policy = "--conflicts pn-counter --sloppy true --write-consistency one";
        must(survivor, &format!("namespace create {name} {policy}"));
    }
    others.iter_mut().for_each(Server::kill);
    let add = |name| survivor.run(&["-n", name, "counter", "add", "key", "1"]);
    wait_until("the busy namespace has filled its share", || {
        add("busy").code != 0 && metric(survivor, "ringwood_intent_bytes") > Some(2000.0)
    });
    wait_until("another namespace can write", || add("quiet").code == 0);
}

#[test]
fn first_counter_or_set_without_a_metadata_quorum_is_not_applied() {
    let directory = tempfile::tempdir().unwrap();
    let [others @ .., survivor] = &mut start_nodes::<3>(directory.path(), "8", &[]);
    others.iter_mut().for_each(Server::kill);
    for kind in ["counter", "set"] {
        let failed = sloppy(survivor, &[kind, "add", "key", "1", "--timeout", "1s"]);
        failed.assert_stderr("the request changed no data");
        failed.assert_stderr("`ringwood status`");
        assert!(!failed.err.contains("may or may not"), "{failed:?}");
    }
}
