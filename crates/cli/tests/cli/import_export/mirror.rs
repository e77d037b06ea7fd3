//! The `mirror` command: copies between modes and clusters, refusals, and `--follow`.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use ringwood_testkit::signal;
use serde_json::{Value, json};

use crate::support::{Ran, Server, must, run, spawn_piped, wait_for};

/// Builds a `mirror` command whose journal is in `directory`.
fn mirror(node: &Server, directory: &Path, words: &str) -> Command {
    let mut command = node.command(&["mirror"]);
    command.args(words.split(' ')).current_dir(directory);
    command
}

/// Returns the lines of an export, which have the keys, values, content types and expiry times.
fn contents(node: &Server, namespace: &str) -> Vec<Value> {
    let export = must(
        node,
        &format!("-n {namespace} export ndjson --allow-loss policy"),
    )
    .out;
    let parse = |line| serde_json::from_str(line).unwrap();
    export.lines().map(parse).collect()
}

fn import(node: &Server, namespace: &str, items: &[Value]) {
    let lines = Vec::from_iter(items.iter().map(Value::to_string)).join("\n");
    let arguments = ["-n", namespace, "import", "ndjson", "--encoding", "utf8"];
    node.run_with(&arguments, lines.as_bytes()).assert_ok();
}

fn wait_until_equal(from: (&Server, &str), to: (&Server, &str)) {
    let expected = contents(from.0, from.1);
    wait_for(|| (contents(to.0, to.1) == expected).then_some(()));
}

/// Waits for the next JSON line of the phase `following`.
fn wait_until_following(child: &mut Child) {
    // A larger buffer would swallow later lines.
    let mut lines = BufReader::with_capacity(1, child.stdout.as_mut().unwrap()).lines();
    assert!(lines.any(|line| line.unwrap().contains("following")));
}

/// Presses Ctrl-C once the mirror follows.
fn finish(mut child: Child) -> Ran {
    wait_until_following(&mut child);
    signal(&child, "INT").unwrap();
    child.wait_with_output().unwrap().into()
}

/// Starts a node, and leaves the journal of a follower that has copied the key `a` of `from` to `to`.
fn node_with_journal() -> (tempfile::TempDir, Server) {
    let (directory, node) = Server::temporary();
    must(&node, "namespace create from --keep-changes 1h");
    must(&node, "namespace create to");
    must(&node, "-n from put a original");
    let mut follow = mirror(&node, directory.path(), "from to -o json --follow");
    finish(spawn_piped(&mut follow)).assert_ok();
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
fn copy_keeps_values_types_and_expiry_times_in_both_directions() {
    let (directory, node) = Server::temporary();
    must(&node, "namespace create strong --mode strong");
    must(&node, "namespace create back --default-ttl 1h");
    let mut items =
        Vec::from_iter((0..700).map(|i| json!({ "key": format!("k{i}"), "value": "v" })));
    items.push(json!({ "key64": "_wA", "value": "", "content_type": "text/x", "ttl": 3600 }));
    import(&node, "default", &items);
    node.run_with(&["put", "large"], &vec![7; 2 << 20])
        .assert_ok();

    for words in ["default strong", "strong back"] {
        let ran = run(&mut mirror(&node, directory.path(), words)).assert_ok();
        ran.assert_stderr("both sides are equal: 702 copied, 0 deleted, 702 compared");
    }
    assert!(contents(&node, "back") == contents(&node, "default"));
    assert!(!directory.path().join("default.strong.mirror").exists());
}

#[test]
fn leases_and_limits_are_losses_until_they_are_accepted_or_corrected() {
    let (directory, node) = Server::temporary();
    let mirror = |words| run(&mut mirror(&node, directory.path(), words));
    must(
        &node,
        "namespace create from --mode strong --default-ttl 1h",
    );
    must(&node, "namespace create to");
    let lease = must(&node, "-n from lease grant 1h --for-key lock").out;
    must(
        &node,
        &format!("-n from put lock me --lease {}", lease.trim()),
    );
    must(&node, "-n from put plain v");

    let first = mirror("from to");
    first.assert_exit(6, "left out: 1, such as lock");
    first.assert_stderr("the keys without a lease are equal");
    mirror("from to --allow-loss leases").assert_exit(6, "lacks: --default-ttl");
    must(&node, "namespace set to --default-ttl 2h");
    mirror("from to --allow-loss leases").assert_exit(0, "such as lock");
    assert_eq!(must(&node, "-n to keys").out, "plain\n");
}

#[test]
fn mirror_2_keys_of_the_destination_go_only_with_replace() {
    let (directory, node) = Server::temporary();
    let mirror = |words| run(&mut mirror(&node, directory.path(), words));
    must(&node, "namespace create copy --protected=true");
    for words in ["put a/1 new", "put a/2 same", "put b other"] {
        must(&node, words);
    }
    for words in [
        "put a/1 old",
        "put a/2 same",
        "put a/3 extra",
        "put c stays",
    ] {
        must(&node, &format!("-n copy {words}"));
    }
    let before = contents(&node, "copy");
    mirror("default copy").assert_exit(4, "has keys");
    mirror("default copy --replace").assert_exit(4, "is protected");
    mirror("copy copy --replace").assert_exit(2, "same namespace");
    mirror("default missing").assert_exit(3, "cannot use the destination");
    assert_eq!(contents(&node, "copy"), before);

    must(&node, "namespace set copy --protected=false");
    mirror("default copy --replace --prefix a/").assert_exit(0, "1 copied, 1 deleted");
    assert_eq!(must(&node, "-n copy keys").out, "a/1\na/2\nc\n");
    assert_eq!(must(&node, "-n copy get a/1").out, "new");
}

#[test]
fn destination_that_cannot_hold_the_source_is_refused_before_any_write() {
    let (directory, node) = Server::temporary();
    for options in [
        "redis --mode strong",
        "plain",
        "carts --conflicts siblings",
        "small --value-len-max 4",
        "quota --bytes-max 10",
    ] {
        must(&node, &format!("namespace create {options}"));
    }
    let hash = json!({ "key": "z", "type": "hash", "elements": [{ "field": "f", "value": "v" }] });
    import(&node, "redis", &[json!({ "key": "a", "value": "v" }), hash]);
    for words in [
        "put a v",
        "put z too-long-a-value",
        "set add s x",
        "counter add c 1",
    ] {
        must(&node, words);
    }
    for (words, message) in [
        ("redis plain", "the Redis hash z"),
        ("carts plain", "--newest-sibling"),
        ("sets plain", "--conflicts or-set"),
        ("counters plain", "--conflicts pn-counter"),
        ("default small", "the value of z"),
        ("default quota", "its quota"),
    ] {
        run(&mut mirror(&node, directory.path(), words)).assert_exit(2, message);
        assert!(contents(&node, words.split_once(' ').unwrap().1).is_empty());
    }
}

#[test]
fn siblings_counters_sets_and_collections_replace_those_of_the_destination() {
    let (directory, node) = Server::temporary();
    let hash = |value| json!({ "key": "k", "type": "hash", "elements": [{ "field": "f", "value": value }] });
    for (number, (options, original, other)) in [
        (
            "--conflicts siblings",
            &["put k a", "put k b"][..],
            "put k c",
        ),
        (
            "--conflicts pn-counter",
            &["counter add k 5"],
            "counter add k 9",
        ),
        ("--conflicts or-set", &["set add k a b"], "set add k b c"),
        ("--mode strong", &["put k2 a"], "put k c"),
    ]
    .into_iter()
    .enumerate()
    {
        let (from, to) = (format!("from{number}"), format!("to{number}"));
        for (name, commands) in [(&from, original), (&to, &[other])] {
            must(&node, &format!("namespace create {name} {options}"));
            for words in commands {
                must(&node, &format!("-n {name} {words}"));
            }
        }
        if options.contains("strong") {
            import(&node, &from, &[hash("new")]);
            let mut replaced = hash("old");
            replaced["key"] = "k2".into();
            import(&node, &to, &[replaced]);
        }
        run(&mut mirror(
            &node,
            directory.path(),
            &format!("{from} {to} --replace"),
        ))
        .assert_ok();
        assert_eq!(contents(&node, &to), contents(&node, &from), "{options}");
    }
}

#[test]
#[ignore = "slow"]
fn follower_of_another_cluster_resumes_and_never_follows_a_new_source_unasked() {
    let ((directory, source), (_other, standby)) = (Server::temporary(), Server::temporary());
    must(&source, "namespace create orders --keep-changes 1h");
    must(&standby, "namespace create orders --mode strong");
    let words = format!("orders orders -o json --follow --to-url {}", standby.url);
    let start = |extra| {
        spawn_piped(&mut mirror(
            &source,
            directory.path(),
            &format!("{words}{extra}"),
        ))
    };
    let write = |words| must(&source, &format!("-n orders {words}"));
    let sides = || wait_until_equal((&source, "orders"), (&standby, "orders"));

    write("put a 1");
    let mut child = start("");
    write("put b 2 --ttl 1h");
    sides();
    child.kill().unwrap();
    child.wait().unwrap();

    write("delete a");
    write("put c 3");
    let child = start("");
    sides();
    write("put d 4");
    finish(child).assert_ok();
    assert_eq!(contents(&standby, "orders"), contents(&source, "orders"));

    must(&standby, "-n orders put own 5");
    finish(start("")).assert_exit(6, "only the destination has: 1");

    let before = contents(&standby, "orders");
    must(&source, "namespace drop orders --yes");
    must(&source, "namespace create orders --keep-changes 1h");
    write("put e 6");
    Ran::from(start("").wait_with_output().unwrap()).assert_exit(4, "created again");
    assert_eq!(contents(&standby, "orders"), before);
    let child = start(" --replace");
    sides();
    finish(child).assert_ok();
}

#[test]
fn follower_copies_and_removes_set_elements_that_are_not_text() {
    let (directory, node) = Server::temporary();
    must(
        &node,
        "namespace create from --conflicts or-set --keep-changes 1h",
    );
    must(&node, "namespace create to --conflicts or-set");
    // The key is "s", a zero byte and the element 0xff.
    import(&node, "from", &[json!({ "key64": "cwD_", "value": "" })]);
    let follow = || {
        let words = "from to -o json --follow";
        finish(spawn_piped(&mut mirror(&node, directory.path(), words))).assert_ok();
    };
    follow();
    assert_eq!(contents(&node, "to").len(), 1);
    must(&node, "-n from set add other x");
    must(&node, "-n from set delete s");
    follow();
    assert_eq!(contents(&node, "to"), contents(&node, "from"));
}

#[test]
fn mirror_2_journal_permits_no_change_of_another_node_or_of_a_protected_namespace() {
    let ((directory, node), (_other, other)) = (Server::temporary(), Server::temporary());
    let mirror = |words: &str| mirror(&node, directory.path(), words);
    must(&node, "namespace create from --keep-changes 1h");
    must(&node, "-n from put a new");
    must(&node, "namespace create to --protected=true");
    finish(spawn_piped(&mut mirror("from to -o json --follow"))).assert_ok();

    must(&other, "namespace create to");
    must(&other, "-n to put a own");
    let ran = run(&mut mirror(&format!("from to --to-url {}", other.url)));
    assert_eq!(must(&other, "-n to get a").out, "own");
    ran.assert_stderr("belongs to another transfer");

    must(&node, "-n to put b own");
    run(&mut mirror("from to --replace")).assert_exit(4, "is protected");
    assert_eq!(must(&node, "-n to get b").out, "own");
}

#[test]
fn mirror_3_follower_stops_if_its_destination_is_replaced() {
    let (directory, node) = node_with_journal();
    let mirror = |words| mirror(&node, directory.path(), words);
    let mut child = spawn_piped(&mut mirror("from to -o json --follow"));
    wait_until_following(&mut child);
    run(&mut mirror("from to")).assert_exit(2, "another mirror is using the journal");

    replace_namespace(&node, "to");
    must(&node, "-n from put b new");
    wait_for(|| child.try_wait().unwrap());
    let ran = Ran::from(child.wait_with_output().unwrap());
    ran.assert_exit(4, "the destination to has been restored or created again");
    assert_eq!(must(&node, "-n to keys").out, "a\n");

    let mut restart = mirror("from to -o json --follow --replace");
    finish(spawn_piped(&mut restart)).assert_ok();
    assert_eq!(contents(&node, "to"), contents(&node, "from"));
}

#[test]
fn mirror_3_journal_permits_no_change_of_a_new_destination() {
    let (directory, node) = node_with_journal();
    let mirror = |words| run(&mut mirror(&node, directory.path(), words));
    must(&node, "namespace drop to --yes");
    must(&node, "namespace create to");
    must(&node, "-n to put a own");
    for words in ["from to", "from to --follow"] {
        mirror(words).assert_exit(4, "the destination to has been restored");
    }
    assert_eq!(must(&node, "-n to get a").out, "own");

    // An empty destination has nothing to lose.
    must(&node, "-n to delete a");
    mirror("from to").assert_exit(0, "1 copied");
}

#[test]
fn mirror_3_single_copy_takes_a_new_source_only_with_replace() {
    let (directory, node) = node_with_journal();
    let mirror = |words| run(&mut mirror(&node, directory.path(), words));
    // An undrop keeps the uid, so only the cursor shows it.
    must(&node, "namespace drop from --yes");
    must(&node, "namespace undrop from");
    mirror("from to").assert_exit(4, "the source has been restored");

    replace_namespace(&node, "from");
    mirror("from to").assert_exit(4, "the source from has been restored");
    assert_eq!(must(&node, "-n to get a").out, "original");
    mirror("from to --replace").assert_ok();
    assert_eq!(must(&node, "-n to get a").out, "unrelated");
}

#[test]
fn mirror_2_resumed_copy_spares_keys_although_the_destination_began_empty() {
    let (directory, node) = node_with_journal();
    let mirror = |words| run(&mut mirror(&node, directory.path(), words));
    must(&node, "-n from delete a");
    must(&node, "-n to put own value");
    // The first run leaves the journal of a single copy, from which the second one resumes.
    for _ in 0..2 {
        mirror("from to").assert_exit(6, "destination has: 2; --replace deletes them");
    }
    assert_eq!(must(&node, "-n to keys").out, "a\nown\n");
    mirror("from to --replace").assert_exit(0, "2 deleted");
}

#[test]
#[ignore = "slow"]
fn idle_follower_reports_regularly_and_gives_up_on_a_frozen_destination() {
    let ((directory, source), (_other, standby)) = (Server::temporary(), Server::temporary());
    must(&source, "namespace set default --keep-changes 1h");
    let words = format!(
        "default default -o json --follow --give-up-after 5s --to-url {}",
        standby.url
    );
    let mut child = spawn_piped(&mut mirror(&source, directory.path(), &words));
    wait_until_following(&mut child);
    wait_until_following(&mut child);

    standby.freeze();
    let frozen = Instant::now();
    let ran = Ran::from(child.wait_with_output().unwrap());
    standby.resume();
    // The timeout of a request is 60 s.
    assert!(frozen.elapsed() < Duration::from_secs(30));
    ran.assert_exit(5, "has been unavailable");
    let lag = |line| serde_json::from_str::<Value>(line).unwrap()["lag_seconds"].as_u64();
    let lags = Vec::from_iter(ran.out.lines().filter_map(lag));
    assert!(lags.len() >= 2 && lags.last() >= Some(&5), "{lags:?}");
}

#[test]
fn second_cluster_does_not_get_the_token_of_the_first() {
    let directory = tempfile::tempdir().unwrap();
    let token = directory.path().join("token");
    std::fs::write(&token, "0123456789abcdef0123456789abcdef\n").unwrap();
    let flags = ["--token-file", token.to_str().unwrap()];
    let [source, standby] =
        ["a", "b"].map(|name| Server::start_with(&directory.path().join(name), &flags));
    let mirror = |extra: &str| {
        let words = format!("default default --to-url {}{extra}", standby.url);
        run(mirror(&source, directory.path(), &words).env("RINGWOOD_TOKEN_FILE", &token))
    };
    mirror("").assert_exit(2, "cannot use the destination");
    mirror(" --to-token-file token").assert_ok();
}
