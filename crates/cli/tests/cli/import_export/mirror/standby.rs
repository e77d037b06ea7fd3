//! The destination of a mirror: its role, its position, and the cases in which a mirror may not resume.

use ringwood_testkit::signal;

use super::{Running, ask, keys, mirror, promote, wait_for_keys};
use crate::support::{Server, must, run, wait_for};

/// Starts a node on which a follower has copied the key `a` of `from` to `to`, and has ended cleanly.
fn node_with_position() -> (tempfile::TempDir, Server) {
    let (directory, node) = Server::temporary();
    must(&node, "namespace create from --mode strong");
    must(&node, "namespace create to --mode strong");
    must(&node, "-n from put a original");
    Running::follow(&node, directory.path(), "from to")
        .finish()
        .assert_ok();
    (directory, node)
}

/// Gives `name` to a new namespace that has its own key `a`. The name is never unused.
fn replace_namespace(node: &Server, name: &str) {
    must(node, "namespace create new --keep-changes 1h");
    must(node, "-n new put a unrelated");
    must(node, "namespace drop new --yes");
    must(
        node,
        &format!("namespace undrop new --as {name} --replace --yes"),
    );
}

#[test]
fn mirror_4_and_6_last_mirror_feeds_the_standby_until_it_is_promoted() {
    let (directory, node) = Server::temporary();
    let elsewhere = tempfile::tempdir().unwrap();
    must(
        &node,
        "namespace create from --mode strong --default-ttl 1h --durability buffered",
    );
    must(&node, "-n from put a 1");
    let first = Running::follow(&node, directory.path(), "from to");
    assert_eq!(ask(&node, "to")["policy"], ask(&node, "from")["policy"]);
    wait_for(|| ask(&node, "to/positions/standby")["lag_ms"].as_u64());
    run(&mut node.command(&["-n", "to", "put", "own", "x"])).assert_exit(4, "promote");

    let mut second = Running::follow(&node, elsewhere.path(), "from to");
    must(&node, "-n from put b 2");
    first
        .ended()
        .assert_exit(4, "taken by another `ringwood mirror`");
    wait_for_keys(&node, "to", "a\nb\n");
    signal(second.child(), "TERM").unwrap();
    second.child().wait().unwrap();
    assert_eq!(ask(&node, "to")["role"]["state"], "standby");

    let third = Running::follow(&node, directory.path(), "from to");
    promote(&node, "to");
    must(&node, "-n from put c 3");
    third.ended().assert_exit(4, "has been promoted");
    // Even an empty namespace has clients of its own by now.
    for key in ["a", "b"] {
        must(&node, &format!("-n to delete {key}"));
        let again = Running::start(&node, directory.path(), "from to");
        again.ended().assert_exit(4, "has been promoted");
    }
    must(&node, "-n to put own x");
    Running::follow(&node, directory.path(), "from to --replace")
        .finish()
        .assert_ok();
    assert_eq!(keys(&node, "to"), "a\nb\nc\n");
}

#[test]
fn mirror_4_prefix_leaves_the_destination_to_its_clients_and_has_one_feeder() {
    let (directory, node) = Server::temporary();
    must(&node, "namespace create from --mode strong");
    let first = Running::follow(&node, directory.path(), "from to --prefix a");
    must(&node, "-n to put own x");
    must(&node, "-n from put a1 1");
    wait_for_keys(&node, "to", "a1\nown\n");

    let second = Running::follow(&node, directory.path(), "from to --prefix a");
    must(&node, "-n from put a2 2");
    first.ended().assert_exit(4, "another `ringwood mirror`");
    second.finish().assert_ok();
    assert_eq!(keys(&node, "to"), "a1\na2\nown\n");
}

#[test]
fn follower_refuses_to_begin_a_standby_that_could_not_take_over() {
    let (directory, node) = Server::temporary();
    let start = |words| Running::start(&node, directory.path(), words).ended();
    must(
        &node,
        "namespace create from --mode strong --default-ttl 1h",
    );
    must(&node, "namespace create to --default-ttl 2h");
    let refused = start("from to");
    refused.assert_exit(2, "--mode eventual instead of strong");
    refused.assert_stderr("--default-ttl 7200 instead of 3600");
    start("to other").assert_stderr("keep");
    assert_eq!(ask(&node, "to")["term"], 0);
    let accepted = Running::follow(&node, directory.path(), "from to --allow-loss policy");
    accepted.finish().assert_ok();
}

#[test]
fn copy_that_ends_cleanly_can_take_the_name_of_its_source() {
    let (directory, node) = Server::temporary();
    must(&node, "namespace create sessions --keep-changes 1h");
    must(&node, "-n sessions put a 1");
    must(&node, "namespace create sessions-new --mode strong");
    Running::follow(&node, directory.path(), "sessions sessions-new")
        .finish()
        .assert_ok();
    must(&node, "namespace drop sessions-new --yes");
    must(
        &node,
        "namespace undrop sessions-new --as sessions --replace --keep-tokens --yes",
    );
    must(&node, "-n sessions put b 2 --if-absent");
    assert_eq!(keys(&node, "sessions"), "a\nb\n");
}

#[test]
fn mirror_3_follower_stops_if_its_destination_is_replaced() {
    let (directory, node) = node_with_position();
    let follower = Running::follow(&node, directory.path(), "from to");
    replace_namespace(&node, "to");
    must(&node, "-n from put b new");
    follower
        .ended()
        .assert_exit(4, "the destination to has been restored or created again");

    let mirror = |words| run(&mut mirror(&node, directory.path(), words));
    mirror("from to").assert_exit(4, "has keys, and follows no source");
    assert_eq!(must(&node, "-n to get a").out, "unrelated");
    // An empty destination has nothing to lose.
    must(&node, "-n to delete a");
    mirror("from to --allow-loss policy").assert_exit(0, "2 copied");
}

#[test]
fn mirror_3_new_source_is_followed_only_with_replace_and_after_a_warning() {
    let (directory, node) = node_with_position();
    let mirror = |words| run(&mut mirror(&node, directory.path(), words));
    must(&node, "namespace create third");
    mirror("third to").assert_exit(4, "is a copy of from");

    // An undrop keeps the uid, so only the cursor shows it.
    must(&node, "namespace drop from --yes");
    must(&node, "namespace undrop from");
    let undropped = mirror("from to");
    undropped.assert_exit(4, "the source from has been restored, undropped");
    undropped.assert_stderr("may have the last copy");

    replace_namespace(&node, "from");
    let replaced = mirror("from to");
    replaced.assert_exit(4, "a copy of another namespace with the name from");
    replaced.assert_stderr("may have the last copy");
    assert_eq!(must(&node, "-n to get a").out, "original");
    mirror("from to --replace").assert_ok();
    assert_eq!(must(&node, "-n to get a").out, "unrelated");
}

#[test]
fn mirror_2_resumed_copy_spares_the_keys_of_other_clients() {
    let (directory, node) = node_with_position();
    let mirror = |words| run(&mut mirror(&node, directory.path(), words));
    must(&node, "-n from delete a");
    must(&node, "-n to put own value");
    // The first run leaves the position of a single copy, from which the second one resumes.
    for _ in 0..2 {
        mirror("from to").assert_exit(6, "destination has: 2; --replace deletes them");
    }
    assert_eq!(keys(&node, "to"), "a\nown\n");
    mirror("from to --replace").assert_exit(0, "2 deleted");
}
