//! `mirror --all`: a standby of a whole cluster.

use std::fs;
use std::io::{BufRead, BufReader};

use ringwood_testkit::http;
use ringwood_testkit::ports::free_address;
use serde_json::json;

use super::{Running, ask, contents, keys, mirror, promote, wait_for_keys};
use crate::support::{Server, must, run, wait_for};
use crate::upgrade::redis_reply;

#[test]
#[ignore = "slow"]
fn standby_cluster_gets_every_namespace_and_survives_trouble_in_one() {
    let ((directory, source), (_other, standby)) = (Server::temporary(), Server::temporary());
    for words in [
        "put a 1",
        "counter add c 5",
        "set add s x",
        "namespace create orders --mode strong --shards 2 --default-ttl 1h",
        "-n orders put a 1",
        "namespace create taken",
    ] {
        must(&source, words);
    }
    // One namespace has never been used and has another mode, and one has keys of its own.
    for words in [
        "namespace create orders",
        "namespace create taken",
        "-n taken put own x",
    ] {
        must(&standby, words);
    }
    let words = format!("--all --to-url {}", standby.url);
    let mut running = Running::start(&source, directory.path(), &words);
    let has_policy = |name| {
        let is_equal = || ask(&standby, name)["policy"] == ask(&source, name)["policy"];
        wait_for(|| is_equal().then_some(()));
    };
    for name in ["default", "counters", "sets", "orders"] {
        wait_for_keys(&standby, name, &keys(&source, name));
        has_policy(name);
        assert_eq!(contents(&standby, name), contents(&source, name));
    }

    // The listing that finds the new namespace also shows the drop.
    for words in [
        "namespace drop sets --yes",
        "namespace create later --conflicts siblings",
        "-n later put b 2",
        "namespace set orders --default-ttl none --bytes-max 1GiB",
    ] {
        must(&source, words);
    }
    promote(&standby, "counters");
    must(&source, "counter add d 1");
    wait_for_keys(&standby, "later", "b\n");
    has_policy("orders");
    assert!(running.child().try_wait().unwrap().is_none());

    let ran = running.finish();
    ran.assert_exit(6, "taken: the destination taken has keys");
    ran.assert_stderr("default: the source lacked --keep-changes");
    ran.assert_stderr("counters: the destination counters has been promoted");
    ran.assert_stderr("sets: the source has been dropped");
    assert_eq!(
        keys(&standby, "taken") + &keys(&standby, "counters"),
        "own\nc\n"
    );
    assert_eq!(contents(&standby, "sets").len(), 1);
    must(&standby, "-n orders put own x");
}

#[test]
#[ignore = "slow"]
fn standby_cluster_has_the_redis_databases_the_functions_and_the_mode_of_default() {
    let directory = tempfile::tempdir().unwrap();
    let [(source, from), (standby, to)] = ["source", "standby"].map(|name| {
        let redis = free_address().unwrap().to_string();
        let node = Server::start_with(&directory.path().join(name), &["--resp-listen", &redis]);
        (node, redis)
    });
    let code = r"#!lua name=lib\nredis.register_function('seven', function() return 7 end)";
    assert_eq!(
        redis_reply(&from, &format!("FUNCTION LOAD \"{code}\"")),
        "lib"
    );
    redis_reply(&from, "SELECT 3\r\nRPUSH list a");
    must(&source, "namespace set default --mode strong --yes");
    must(&source, "put a 1");

    let words = format!("--all --to-url {}", standby.url);
    run(&mut mirror(&source, directory.path(), &words)).assert_ok();
    assert_eq!(redis_reply(&to, "FCALL seven 0"), ":7");
    assert_eq!(redis_reply(&to, "SELECT 3\r\nRPUSH list b"), "+OK :2");
    assert_eq!(
        ask(&standby, "redis-3")["policy"],
        ask(&source, "redis-3")["policy"]
    );
    assert_eq!(ask(&standby, "default")["policy"]["mode"], "strong");
    assert_eq!(keys(&standby, "default"), "a\n");
}

#[test]
#[ignore = "slow"]
fn mirror_6_replace_spares_a_promoted_standby_whose_source_is_created_again() {
    let ((directory, source), (_other, standby)) = (Server::temporary(), Server::temporary());
    let words = format!("--all --replace --to-url {}", standby.url);
    let create = |name: &str| {
        must(&source, &format!("namespace create {name} --mode strong"));
        wait_for_keys(&standby, name, "");
    };
    let running = Running::start(&source, directory.path(), &words);
    create("orders");
    must(&source, "namespace drop orders --yes");
    // The listing that finds this namespace also shows the drop.
    create("first");
    promote(&standby, "orders");
    must(&standby, "-n orders put own x");
    must(&source, "namespace create orders --mode strong");
    create("second");
    running.finish().assert_exit(6, "orders has been promoted");
    assert_eq!(keys(&standby, "orders"), "own\n");
}

#[test]
#[ignore = "slow"]
fn mirror_6_replace_spares_a_standby_that_is_promoted_before_its_source_can_be_read() {
    let ((directory, source), (_other, standby)) = (Server::temporary(), Server::temporary());
    must(&source, "namespace create orders --mode strong");
    let words = format!("orders orders --to-url {}", standby.url);
    drop(Running::follow(&source, directory.path(), &words));
    // A source that is loading cannot be read.
    let current = ask(&source, "orders/role")["current"].take();
    let role = json!({ "state": "standby", "feeder": "mirror", "urls": [], "is_loading": true });
    let body = json!({ "expected": current, "role": role }).to_string();
    http::call("PUT", &source.url, "/v1/namespaces/orders/role", &body).unwrap();

    must(&source, "put a 1");
    let words = format!("--all --replace --to-url {}", standby.url);
    let mut running = Running::start(&source, directory.path(), &words);
    wait_for_keys(&standby, "default", "a\n");
    promote(&standby, "orders");
    must(&standby, "-n orders put own x");
    promote(&source, "orders");
    let mut errors = BufReader::new(running.child().stderr.as_mut().unwrap()).lines();
    assert!(errors.any(|line| line.unwrap().contains("orders has been promoted")));
    assert_eq!(keys(&standby, "orders"), "own\n");
}

#[test]
#[ignore = "slow"]
fn new_standby_does_not_inherit_the_functions_of_its_cluster() {
    let (directory, source) = Server::temporary();
    let redis = free_address().unwrap().to_string();
    let standby = Server::start_with(
        &directory.path().join("standby"),
        &["--resp-listen", &redis],
    );
    let code = r"#!lua name=lib\nredis.register_function('f', function() return 1 end)";
    assert_eq!(
        redis_reply(&redis, &format!("FUNCTION LOAD \"{code}\"")),
        "lib"
    );
    must(&source, "namespace create app --mode strong");
    assert!(ask(&source, "app")["tenant"].is_null());

    let words = format!("--all --to-url {}", standby.url);
    let ran = run(&mut mirror(&source, directory.path(), &words)).assert_ok();
    ran.assert_stderr("app: the standby's tokens with a scope do not get");
    assert!(ask(&standby, "app")["tenant"].is_string());
}

#[test]
fn all_needs_another_cluster_and_no_names() {
    let (directory, node) = Server::temporary();
    let mirror = |words: &str| run(&mut mirror(&node, directory.path(), words));
    mirror("--all").assert_exit(2, "--to-url");
    mirror(&format!("--all --to-url {}", node.url)).assert_exit(2, "the same cluster");
    mirror(&format!("a b --all --to-url {}", node.url)).assert_exit(2, "cannot be used with");
}

#[test]
#[ignore = "slow"]
fn tokens_with_a_scope_get_the_functions_of_the_source() {
    const ADMIN: &str = "0123456789abcdef0123456789abcdef";
    let directory = tempfile::tempdir().unwrap();
    let admin = directory.path().join("admin");
    fs::write(&admin, ADMIN).unwrap();
    let secured = format!("--token-file={}", admin.display());
    let [(source, from), (standby, to)] = ["source", "standby"].map(|name| {
        let redis = free_address().unwrap().to_string();
        let flags = ["--resp-listen", &redis, &secured];
        (
            Server::start_with(&directory.path().join(name), &flags),
            redis,
        )
    });
    let log_in = |node: &Server, name: &str| {
        let token = must(
            node,
            &format!("{secured} token create {name} --role writer -n {name}"),
        );
        format!("AUTH {}\r\nSELECT {name}", token.out.trim())
    };
    // The first namespace precedes all functions, so only the second one has a tenant.
    for name in ["early", "late"] {
        must(
            &source,
            &format!("{secured} namespace create {name} --mode strong"),
        );
        let code = format!(
            r"#!lua name=lib\nredis.register_function('f', function() return '{name}' end)"
        );
        let load = format!("{}\r\nFUNCTION LOAD \"{code}\"", log_in(&source, name));
        assert_eq!(redis_reply(&from, &load), "+OK +OK lib");
    }

    let destination = format!(
        "--to-url {} --to-token-file {}",
        standby.url,
        admin.display()
    );
    must(&source, &format!("{secured} mirror --all {destination}"));
    for name in ["early", "late"] {
        let call = format!("{}\r\nFCALL f 0", log_in(&standby, name));
        assert_eq!(redis_reply(&to, &call), format!("+OK +OK {name}"));
    }
}
