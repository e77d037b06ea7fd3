//! A mirror under faults: cycles, late writes, expiring values, and nodes that start or go back.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex, mpsc};

use ringwood_testkit::http;

use super::{Running, ask, keys, mirror, wait_for_keys};
use crate::client::proxy::{JSON, Proxy, Request, response};
use crate::support::{Server, must, run, wait_for};

const TEXT: &str = "content-type: text/plain\r\nx-request-id: 1\r\n";

/// Starts a proxy that keeps the first put of the key `late` for the test, and closes its connection.
/// While the flag is set, the proxy also reports a node that does not confirm the fence.
fn stalling_proxy(node: &Server) -> (Proxy, mpsc::Receiver<Request>, Arc<AtomicBool>) {
    let url = node.url.clone();
    let (stalled, held) = mpsc::channel();
    let mut stalled = Some(stalled);
    let is_node_down = Arc::new(AtomicBool::new(false));
    let is_down = Arc::clone(&is_node_down);
    let proxy = Proxy::start(move |request| {
        let body = String::from_utf8_lossy(&request.body);
        if let Some(stalled) = stalled.take_if(|_| body.contains(r#""op":"put","key":"late"#)) {
            stalled.send(request.clone()).unwrap();
            return Vec::new();
        }
        if request.head.contains("/fence ") && is_down.load(SeqCst) {
            return response(200, JSON, r#"{"unconfirmed":["slow"]}"#);
        }
        request.forward(&url)
    });
    (proxy, held, is_node_down)
}

#[test]
fn mirror_5_no_mirror_closes_a_cycle() {
    let (directory, node) = Server::temporary();
    let follow = |words| Running::follow(&node, directory.path(), words);
    let assert_refused = |words| {
        let ran = Running::start(&node, directory.path(), words).ended();
        ran.assert_exit(4, "would undo writes");
    };
    for name in ["a", "b", "c", "x", "y"] {
        must(&node, &format!("namespace create {name} --mode strong"));
    }
    let _chain = [follow("a b"), follow("b c")];
    assert_refused("b a --replace");
    assert_refused("b a --prefix p");
    assert_refused("c a");
    must(&node, "-n a put k v");

    let _there = follow("x y --prefix p/");
    for words in ["y x", "y x --prefix p", "y x --prefix p/1"] {
        assert_refused(words);
    }
    let _back = follow("y x --prefix q/");
}

#[test]
#[ignore = "slow"]
fn mirror_7_put_that_arrives_after_the_delete_does_not_bring_the_key_back() {
    let (directory, node) = Server::temporary();
    for (conflicts, put, delete) in [
        ("siblings", "put late v", "delete late"),
        ("pn-counter", "counter add late 5", "counter delete late"),
        ("or-set", "set add late x", "set delete late"),
    ] {
        let (from, to) = (format!("from-{conflicts}"), format!("to-{conflicts}"));
        for name in [&from, &to] {
            must(
                &node,
                &format!("namespace create {name} --conflicts {conflicts} --keep-changes 1h"),
            );
        }
        let (proxy, held, _) = stalling_proxy(&node);
        let _mirror = Running::follow(
            &node,
            directory.path(),
            &format!("{from} {to} --to-url {}", proxy.url),
        );
        must(&node, &format!("-n {from} {put}"));
        wait_for_keys(&node, &to, &keys(&node, &from));
        must(&node, &format!("-n {from} {delete}"));
        wait_for_keys(&node, &to, "");
        held.recv().unwrap().forward(&node.url);
        assert_eq!(keys(&node, &to), "", "{conflicts}");
    }
}

#[test]
fn mirror_7_follower_continues_while_a_node_is_down_and_corrects_its_late_write_afterwards() {
    let (directory, node) = Server::temporary();
    must(&node, "namespace create from --mode strong");
    let (proxy, held, is_node_down) = stalling_proxy(&node);
    let words = format!("from to --to-url {}", proxy.url);
    let first = Running::follow(&node, directory.path(), &words);
    is_node_down.store(true, SeqCst);
    must(&node, "-n from put late v");
    wait_for_keys(&node, "to", "late\n");
    must(&node, "-n from delete late");
    must(&node, "-n from put next v");
    wait_for_keys(&node, "to", "next\n");
    first
        .finish()
        .assert_exit(5, "slow may still apply an earlier write");

    // The node applies the write that it had admitted before the term ended.
    let mut late = held.recv().unwrap();
    let term = &ask(&node, "to/role")["current"];
    let header = late
        .head
        .lines()
        .find(|line| line.starts_with("ringwood-term"));
    let present = format!(
        "ringwood-term: {}.{}",
        term["uid"].as_str().unwrap(),
        term["term"]
    );
    late.head = late.head.replace(header.unwrap(), &present);
    late.forward(&node.url);
    assert_eq!(keys(&node, "to"), "late\nnext\n");

    is_node_down.store(false, SeqCst);
    let second = Running::follow(&node, directory.path(), &words);
    assert_eq!(keys(&node, "to"), "next\n");
    second.finish().assert_ok();
}

#[test]
#[ignore = "slow"]
fn overwritten_value_goes_although_its_large_successor_expires_before_it_is_copied() {
    let (directory, node) = Server::temporary();
    must(&node, "namespace create from --keep-changes 1h");
    must(&node, "namespace create to");
    must(&node, "-n from put k old");
    let url = node.url.clone();
    let proxy = Proxy::start(move |request| {
        // The download waits for the expiry.
        let path = request.head.split([' ', '?']).nth(1).unwrap();
        if request.is_read() && path.ends_with("/k") {
            wait_for(|| (http::send("HEAD", &url, path, b"").unwrap().0 == 404).then_some(()));
        }
        request.forward(&url)
    });
    let words = format!("from to --url {} --to-url {}", proxy.url, node.url);
    let _mirror = Running::follow(&node, directory.path(), &words);
    assert_eq!(keys(&node, "to"), "k\n");
    let put = ["-n", "from", "put", "k", "--ttl", "2s"];
    node.run_with(&put, &vec![7; 2 << 20]).assert_ok();
    // The second key is in a later page than the large value.
    for key in ["x", "y"] {
        must(&node, &format!("-n from put {key} v"));
        wait_for(|| keys(&node, "to").contains(key).then_some(()));
    }
    assert_eq!(keys(&node, "to"), "x\ny\n");
}

#[test]
fn follower_resumes_while_the_first_node_of_its_source_is_starting() {
    let (directory, node) = Server::temporary();
    must(&node, "namespace create from --mode strong");
    must(&node, "namespace create to --mode strong");
    must(&node, "-n from put a 1");
    let url = node.url.clone();
    let is_starting = Arc::new(AtomicBool::new(false));
    let is_not_ready = Arc::clone(&is_starting);
    // A member names its cluster only once it has started.
    let first = Proxy::start(move |request| {
        match (request.head.contains("/livez"), is_not_ready.load(SeqCst)) {
            (true, false) => response(200, &format!("{TEXT}ringwood-node: 1/1\r\n"), "ok"),
            (true, true) => response(200, TEXT, "ok"),
            (false, false) => request.forward(&url),
            (false, true) => {
                let problem = r#"{"status":503,"code":"UNAVAILABLE","title":"","detail":"starting","retryable":true,"outcome":"not_applied"}"#;
                response(503, "content-type: application/problem+json\r\n", problem)
            }
        }
    });
    let words = format!(
        "from to --url {},{url} --to-url {url}",
        first.url,
        url = node.url
    );
    drop(Running::follow(&node, directory.path(), &words));
    is_starting.store(true, SeqCst);
    must(&node, "-n from put b 2");
    let _mirror = Running::start(&node, directory.path(), &words);
    wait_for_keys(&node, "to", "a\nb\n");
}

#[test]
#[ignore = "slow"]
fn standby_that_starts_from_a_checkpoint_gets_the_changes_since_then() {
    let ((directory, source), (other, standby)) = (Server::temporary(), Server::temporary());
    for node in [&source, &standby] {
        must(node, "namespace create n --mode strong");
    }
    let target = Arc::new(Mutex::new(standby.url.clone()));
    let url = Arc::clone(&target);
    let proxy = Proxy::start(move |request| request.forward(&url.lock().unwrap()));
    let words = format!("n n --to-url {}", proxy.url);
    let start_from_checkpoint = |name: &str| {
        let path = other.path().join(name);
        let mut checkpoint = standby.command(&["checkpoint"]);
        run(checkpoint.arg(other.path().join("data")).arg(&path)).assert_ok();
        Server::start(&path)
    };
    must(&source, "-n n put a 1");
    let running = Running::follow(&source, directory.path(), &words);
    let older = ["first", "second"].map(start_from_checkpoint);
    must(&source, "-n n put b 2");
    must(&source, "-n n delete a");
    wait_for_keys(&standby, "n", "b\n");

    // The first time, the mirror keeps running.
    target.lock().unwrap().clone_from(&older[0].url);
    must(&source, "-n n put c 3");
    wait_for_keys(&older[0], "n", "b\nc\n");
    drop(running);
    target.lock().unwrap().clone_from(&older[1].url);
    let _mirror = Running::follow(&source, directory.path(), &words);
    wait_for_keys(&older[1], "n", "b\nc\n");
}

#[test]
fn first_copy_reads_no_value_of_its_destination_unless_the_source_changes() {
    let (directory, node) = Server::temporary();
    for name in ["from", "quiet"] {
        must(
            &node,
            &format!("namespace create {name} --conflicts siblings"),
        );
    }
    must(&node, "-n from put k 1");
    let url = node.url.clone();
    let proxy = Proxy::start(move |request| {
        if request.head.contains("/changing/batch") {
            http::call("PUT", &url, "/v1/namespaces/from/kv/k", "2").unwrap();
        }
        request.forward(&url)
    });
    let copy = |to| {
        run(&mut mirror(
            &node,
            directory.path(),
            &format!("from {to} --to-url {}", proxy.url),
        ))
    };
    copy("quiet").assert_exit(0, "1 copied, 0 deleted, 1 compared");
    for request in proxy.take_requests() {
        let is_scan = request.head.contains("/kv?") && !request.head.contains("keys_only");
        let is_get = String::from_utf8_lossy(&request.body).contains(r#""get""#);
        assert!(!is_scan && !is_get, "{}", request.head);
    }
    copy("changing").assert_exit(6, "differed and were copied again: 1");
}
