//! `namespace promote` and `namespace set --mode`.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::Duration;

use ringwood_client::Client;
use ringwood_client::blocking::Wait;
use ringwood_testkit::{http, threads};
use serde_json::{Value, json};

use crate::cluster::{free_address, is_replicated, start_nodes, wait_until};
use crate::support::{Ran, Server, must, spawn_piped, wait_for};
use crate::upgrade::redis_reply;

const ADMIN: &str = "0123456789abcdef0123456789abcdef";

fn attempt(node: &Server, words: &str) -> Ran {
    node.run(&Vec::from_iter(words.split(' ')))
}

fn describe(node: &Server, name: &str) -> Value {
    http::ask(&node.url, &format!("/v1/namespaces/{name}")).unwrap()
}

fn names(node: &Server) -> Vec<Value> {
    let listed = must(node, "-o json namespace list").json();
    let namespaces = listed["namespaces"].as_array().unwrap().iter();
    namespaces.map(|one| one["name"].clone()).collect()
}

/// Leaves a complete standby `name` in `to`, whose mirror is dead.
fn make_standby(from: &Server, to: &Server, name: &str) {
    let words = ["mirror", name, name, "--follow", "--to-url", &to.url];
    let mut mirror = spawn_piped(&mut from.command(&words));
    wait_for(|| {
        let position = http::ask(&to.url, &format!("/v1/namespaces/{name}/positions/standby"));
        position.ok()?["lag_ms"].as_u64()?;
        (describe(to, name)["role"]["is_loading"] == false).then_some(())
    });
    mirror.kill().unwrap();
    mirror.wait().unwrap();
}

/// Runs `work` while an SDK client writes new keys. Every write must succeed, and be readable afterwards.
fn under_load(node: &Server, name: &str, work: impl FnOnce()) {
    let namespace = Client::builder([&node.url])
        .build()
        .unwrap()
        .namespace(name);
    let key = |number: u32| format!("load-{number}");
    let write = |is_over: &AtomicBool| {
        let mut count = 0;
        while !is_over.load(Relaxed) {
            namespace.put(key(count), "v").wait()?;
            count += 1;
            thread::sleep(Duration::from_millis(5));
        }
        Ok(count)
    };
    let (count, ()) = threads::beside(write, || {
        work();
        Ok(())
    })
    .unwrap();
    let listed = must(node, &format!("-n {name} export ndjson --prefix load-")).out;
    assert_eq!(listed.lines().count(), count as usize);
    must(node, &format!("-n {name} delete --prefix load- --yes"));
}

#[test]
#[ignore = "slow"]
fn planned_switch_loses_nothing_and_the_old_primary_follows_without_a_copy() {
    let ((_a, a), (_b, b)) = (Server::temporary(), Server::temporary());
    must(&a, "namespace create carts --keep-changes 1h");
    must(&a, "namespace create orders --mode strong");
    for name in ["carts", "orders"] {
        must(&a, &format!("-n {name} put gone 1"));
        make_standby(&a, &b, name);
        must(&a, &format!("-n {name} put late 2"));
        must(&a, &format!("-n {name} delete gone"));
    }
    // One source that cannot switch keeps all others in their roles.
    must(&a, "namespace create lost --mode strong");
    make_standby(&a, &b, "lost");
    must(&a, "namespace drop lost --yes");
    attempt(&b, "namespace promote --all").assert_exit(3, "lost was not promoted");
    for name in ["carts", "orders"] {
        assert_eq!(describe(&b, name)["role"]["state"], "standby");
        must(&a, &format!("-n {name} put other 1"));
    }
    must(&b, "namespace drop lost --yes");

    must(&b, "namespace promote --all").assert_stderr("mirror orders orders --follow --to-url");
    for name in ["carts", "orders"] {
        must(&b, &format!("-n {name} get late")).assert_stdout("2");
        assert_eq!(attempt(&b, &format!("-n {name} get gone")).code, 3);
        attempt(&a, &format!("-n {name} put k v")).assert_exit(4, "standby");
        must(&b, &format!("-n {name} put late 3"));
        // The way back needs no mirror and no --replace, because the switch has stored a position.
        must(&a, &format!("namespace promote {name}"));
        must(&a, &format!("-n {name} get late")).assert_stdout("3");
    }
    must(&a, "namespace promote orders").assert_stderr("already a primary");

    // A command has died after it demoted the source.
    let mut role = describe(&b, "orders")["role"].clone();
    role["uid"] = describe(&b, "orders")["uid"].clone();
    let present = describe(&a, "orders");
    let body = json!({"expected": {"uid": present["uid"], "term": present["term"]}, "role": role});
    http::call(
        "PUT",
        &a.url,
        "/v1/namespaces/orders/role",
        &body.to_string(),
    )
    .unwrap();
    must(&b, "namespace promote orders");
    must(&b, "-n orders put k v");
}

#[test]
#[ignore = "slow"]
fn standby_of_a_lost_source_needs_force() {
    let ((_a, mut a), (_b, b)) = (Server::temporary(), Server::temporary());
    must(&a, "namespace create orders --mode strong");
    must(&a, "-n orders put k v");
    make_standby(&a, &b, "orders");
    a.kill();
    let term = describe(&b, "orders")["term"].clone();
    attempt(&b, "namespace promote --all").assert_exit(5, "--force");
    let unconfirmed = attempt(&b, "namespace promote orders --force");
    unconfirmed.assert_exit(2, "may lack the writes of the last");
    unconfirmed.assert_stderr("may still accept writes");
    assert_eq!(describe(&b, "orders")["term"], term);
    must(&b, "namespace promote orders --force --yes").assert_stderr("--replace --to-url OLD_URL");
    must(&b, "-n orders put k w");
}

#[test]
fn standby_of_an_import_is_promoted_once_it_is_complete() {
    let (_directory, node) = Server::temporary();
    must(&node, "namespace create cache --mode strong");
    for (is_loading, code) in [(true, 4), (false, 0)] {
        let present = describe(&node, "cache");
        let role = json!({"state": "standby", "feeder": "redis_import", "urls": [], "is_loading": is_loading});
        let body =
            json!({"expected": {"uid": present["uid"], "term": present["term"]}, "role": role});
        http::call(
            "PUT",
            &node.url,
            "/v1/namespaces/cache/role",
            &body.to_string(),
        )
        .unwrap();
        assert_eq!(attempt(&node, "namespace promote cache").code, code);
    }
    must(&node, "-n cache put k v");
}

#[test]
#[ignore = "slow"]
fn default_changes_its_mode_back_and_forth_under_load_and_its_revisions_rise() {
    let (_directory, mut node) = Server::temporary();
    must(&node, "put k v");
    let mut revisions = Vec::new();
    for (mode, trash) in [
        ("strong", "1d"),
        ("eventual", "1d"),
        ("strong", "0s"),
        ("eventual", "0s"),
    ] {
        must(
            &node,
            &format!("cluster settings --trash-period {trash} --yes"),
        );
        under_load(&node, "default", || {
            must(&node, &format!("namespace set default --mode {mode} --yes"));
        });
        let policy = describe(&node, "default")["policy"].clone();
        assert_eq!(
            (&policy["mode"], &policy["keep_changes_seconds"]),
            (&json!(mode), &Value::Null)
        );
        let entry = must(&node, "-o json get k").json();
        revisions.extend(
            entry["revision"]
                .as_str()
                .map(|text| text.parse::<u64>().unwrap()),
        );
    }
    assert!(revisions[0] >> 48 < revisions[1] >> 48, "{revisions:?}");
    node.kill();
    node.restart();
    must(&node, "get k").assert_stdout("v");
    assert_eq!(names(&node), ["default"]);
}

#[test]
#[ignore = "slow"]
fn change_of_mode_keeps_tokens_policy_functions_and_connections() {
    let directory = tempfile::tempdir().unwrap();
    let (redis, admin) = (free_address(), directory.path().join("admin"));
    fs::write(&admin, ADMIN).unwrap();
    let secured = format!("--token-file={}", admin.display());
    let node = Server::start_with(
        &directory.path().join("data"),
        &[&secured, "--resp-listen", &redis],
    );
    let run = |words: &str| must(&node, &format!("{secured} {words}"));
    run("namespace create shop --mode strong --default-ttl 1h --bytes-max 1GiB");
    let token = run("token create t --role writer -n shop").out;
    let mut connection = BufReader::new(TcpStream::connect(&redis).unwrap());
    let mut send = |command: &str| {
        connection
            .get_mut()
            .write_all(format!("{command}\r\n").as_bytes())
            .unwrap();
        let mut lines = (&mut connection).lines().map(Result::unwrap);
        lines.find(|line| !line.starts_with('$')).unwrap()
    };
    send(&format!("AUTH {}", token.trim()));
    send("SELECT shop");
    let library = r##""#!lua name=lib\nredis.register_function('f', function() return 7 end)""##;
    assert_eq!(send(&format!("FUNCTION LOAD {library}")), "lib");
    assert_eq!(
        [send("SET lasting 1"), send("PERSIST lasting")],
        ["+OK", ":1"]
    );
    for mode in ["eventual", "strong"] {
        run(&format!("namespace set shop --mode {mode} --yes"));
        assert_eq!([send("TTL lasting"), send("SET k v")], [":-1", "+OK"]);
        assert_ne!(send("TTL k"), ":-1");
    }
    assert_eq!(send("FCALL f 0"), ":7");
    run("namespace list").assert_stdout("at most 1.0 GiB");
}

#[test]
#[ignore = "slow"]
fn change_of_mode_refuses_losses_and_leaves_the_namespace_writable() {
    let directory = tempfile::tempdir().unwrap();
    let redis = free_address();
    let node = Server::start_with(directory.path(), &["--resp-listen", &redis]);
    for (options, mode, code, message) in [
        ("--conflicts siblings", "strong", 2, "--allow-loss siblings"),
        ("--conflicts pn-counter", "strong", 2, "counters and sets"),
        (
            "--mode strong --keep-versions 1h",
            "eventual",
            2,
            "past versions",
        ),
        ("--mode strong", "eventual", 2, "no longer be linearizable"),
        ("--protected true", "strong", 4, "protected"),
    ] {
        must(&node, &format!("namespace create a {options}"));
        attempt(&node, &format!("namespace set a --mode {mode}")).assert_exit(code, message);
        assert_eq!(names(&node), ["a", "default"]);
        must(&node, "namespace set a --protected false");
        must(&node, "namespace drop a --yes");
    }

    let change = "namespace set redis --mode eventual --yes";
    assert_eq!(redis_reply(&redis, "RPUSH list a"), ":1");
    attempt(&node, change).assert_exit(2, "ringwood namespace drop redis.to-eventual");
    assert_eq!(redis_reply(&redis, "DEL list"), ":1");
    must(&node, "-n redis lease grant 1h");
    attempt(&node, change).assert_exit(2, "--allow-loss leases");
    must(&node, &format!("{change} --allow-loss leases"));
    assert_eq!(names(&node), ["default", "redis"]);

    // The old namespace returns from the trash as a primary.
    must(&node, "namespace undrop redis --replace --yes");
    assert_eq!(redis_reply(&redis, "RPUSH list a"), ":1");
}

#[test]
#[ignore = "slow"]
fn cluster_changes_the_mode_of_default_under_load() {
    let directory = tempfile::tempdir().unwrap();
    let nodes: [Server; 3] = start_nodes(directory.path(), "4", &[]);
    wait_until("the partitions have their replicas", || {
        is_replicated(&nodes[0])
    });
    for mode in ["strong", "eventual"] {
        under_load(&nodes[1], "default", || {
            must(
                &nodes[0],
                &format!("namespace set default --mode {mode} --yes"),
            );
        });
        assert_eq!(describe(&nodes[2], "default")["policy"]["mode"], mode);
    }
}
