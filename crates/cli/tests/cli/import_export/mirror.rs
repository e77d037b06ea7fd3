//! The `mirror` command: copies between modes and clusters, refusals, and `--follow`.

mod all;
mod faults;
mod promotion;
mod standby;

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use ringwood_testkit::{http, signal};
use serde_json::{Value, json};

use crate::support::{Ran, Server, must, run, spawn_piped, wait_for};

/// Builds a `mirror` command that runs in `directory`.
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

/// A mirror in the background. It is killed on drop.
struct Running(Option<Child>);

impl Running {
    /// Starts a mirror with `--follow`.
    fn start(node: &Server, directory: &Path, words: &str) -> Self {
        let words = format!("{words} -o json --follow");
        Self(Some(spawn_piped(&mut mirror(node, directory, &words))))
    }

    /// Like [`Self::start`], and waits for the first copy.
    fn follow(node: &Server, directory: &Path, words: &str) -> Self {
        let mut running = Self::start(node, directory, words);
        wait_until_following(running.child());
        running
    }

    fn child(&mut self) -> &mut Child {
        self.0.as_mut().unwrap()
    }

    /// Waits until the mirror exits by itself.
    fn ended(mut self) -> Ran {
        wait_for(|| self.child().try_wait().unwrap());
        self.0.take().unwrap().wait_with_output().unwrap().into()
    }

    /// Presses Ctrl-C.
    fn finish(mut self) -> Ran {
        signal(self.child(), "INT").unwrap();
        self.ended()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if let Some(mut child) = self.0.take() {
            child.kill().unwrap();
            let printed = child.wait_with_output().unwrap().stderr;
            if std::thread::panicking() {
                eprintln!("the mirror printed: {}", String::from_utf8_lossy(&printed));
            }
        }
    }
}

/// Returns the keys, one on each line, or `None` if the namespace is missing or loading.
fn find_keys(node: &Server, namespace: &str) -> Option<String> {
    let page = http::ask(
        &node.url,
        &format!("/v1/namespaces/{namespace}/kv?keys_only=true"),
    )
    .ok()?;
    let items = page["items"].as_array()?.iter();
    Some(
        items
            .map(|item| item["key"].as_str().unwrap().to_owned() + "\n")
            .collect(),
    )
}

fn keys(node: &Server, namespace: &str) -> String {
    find_keys(node, namespace).unwrap()
}

fn wait_for_keys(node: &Server, namespace: &str, expected: &str) {
    wait_for(|| find_keys(node, namespace).filter(|found| found == expected));
}

fn ask(node: &Server, path: &str) -> Value {
    http::ask(&node.url, &format!("/v1/namespaces/{path}")).unwrap()
}

/// Makes a standby a primary without asking its source.
fn promote(node: &Server, namespace: &str) {
    let current = ask(node, &format!("{namespace}/role"))["current"].take();
    let body = json!({ "expected": current, "role": { "state": "primary" } });
    let path = format!("/v1/namespaces/{namespace}/role");
    http::call("PUT", &node.url, &path, &body.to_string()).unwrap();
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
        let words = format!("{words} --allow-loss policy");
        let ran = run(&mut mirror(&node, directory.path(), &words)).assert_ok();
        ran.assert_stderr("both sides are equal: 702 copied, 0 deleted, 702 compared");
    }
    assert!(contents(&node, "back") == contents(&node, "default"));
    must(&node, "-n strong put own value");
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
    mirror("from to --allow-loss leases").assert_exit(6, "--mode eventual instead of strong");
    must(&node, "namespace drop to --yes");
    mirror("from to").assert_exit(6, "created to");
    must(&node, "namespace set to --default-ttl 2h");
    mirror("from to --allow-loss leases").assert_exit(6, "--default-ttl 7200 instead of 3600");
    must(&node, "namespace set to --default-ttl 1h");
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
    mirror("missing copy").assert_exit(3, "cannot use the source");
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
