//! Restores and changes of settings destroy nothing without consent.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;

use ringwood_env::{Random, SeededRandom};
use ringwood_testkit::http;
use serde_json::json;

use super::cluster::start_cluster_with;
use super::protection::{deletions, start};
use super::retention::interrupt_restore;
use super::{Site, batch, entries, files, get, key, latest_job, put_keys};
use crate::cluster::wait_until;
use crate::support::{Server, at_terminal, spoil};

fn small_node(site: &Site, name: &str, mode: &str) -> Server {
    Server::start_with(
        &site.path(name),
        &["--partitions=8", "--default-mode", mode],
    )
}

#[test]
#[ignore = "slow"]
fn plain_restore_is_invisible_and_stops_at_the_write_of_a_client() {
    let site = Site::new();
    let old = small_node(&site, "old", "eventual");
    site.run(
        &old,
        "namespace create redis --mode strong --routing braces",
    );
    for name in ["default", "redis"] {
        put_keys(&old, name, 0..200, 10_000);
    }
    site.back_up(&old);
    let (node, redis) = start(&site);
    for name in ["redis", "default"] {
        site.run(
            &node,
            &format!("restore URL -n {name} --detach --rate 64KiB"),
        );
        wait_until("the restore has written keys", || {
            latest_job(&node)["bytes"].as_u64() > Some(0)
        });
        if name == "redis" {
            assert_eq!(redis("HSET mine field value"), ":1");
        } else {
            put_keys(&node, name, 199..200, 3);
        }
        let failed = site.fails(&node, "backup status --wait", 1, "a client has written");
        failed.assert_stderr("Nothing was changed");
        assert!(
            failed.err.contains("--abandon") && !failed.err.contains("--resume"),
            "{failed:?}"
        );
        assert_eq!(entries(&node, name).len(), 1);
    }
    assert_eq!(entries(&node, "default")[&key(199)]["value"], "199");
    assert!(
        !get(&node, "/v1/cluster/shards")
            .to_string()
            .contains("~staged")
    );
    site.run(&node, "restore URL --abandon")
        .assert_stdout("job 2 (restore) and job 1 (restore) were abandoned");
}

#[test]
#[ignore = "slow"]
fn repeated_restore_keeps_a_write_that_followed_its_cancellation() {
    let site = Site::new();
    let [old, new] = ["old", "new"].map(|name| small_node(&site, name, "eventual"));
    put_keys(&old, "default", 0..200, 10_000);
    site.back_up(&old);
    interrupt_restore(&site, &new, "--rate 64KiB");
    put_keys(&new, "default", 199..200, 3);
    for command in ["restore URL", "restore URL --resume"] {
        site.fails(&new, command, 4, "has data");
    }
    assert_eq!(entries(&new, "default").len(), 1);
}

#[test]
#[ignore = "slow"]
fn staging_5_write_that_spans_the_switch_is_kept() {
    let site = Site::new();
    let mut node = small_node(&site, "node", "eventual");
    site.back_up(&node);
    // The server looks the namespace up before it asks for the body.
    let mut stream = TcpStream::connect(node.url.trim_start_matches("http://")).unwrap();
    let head = "PUT /kv/k HTTP/1.1\r\nHost: 127.0.0.1\r\nConnection: close\r\n\
                Expect: 100-continue\r\nContent-Length: 4\r\n\r\n";
    stream.write_all(head.as_bytes()).unwrap();
    stream.read_exact(&mut [0; 12]).unwrap();
    site.run(&node, "restore URL --detach");
    wait_until("the restore has switched", || {
        latest_job(&node)["staged"] == false
    });
    let mut reply = String::new();
    let sent = stream
        .write_all(b"mine")
        .and_then(|()| stream.read_to_string(&mut reply));
    let status = site.json(&node, "backup status --wait");
    // On a loaded machine, the body can arrive so late that the write is refused.
    if sent.is_ok() && reply.contains("HTTP/1.1 204") {
        let kept = status["jobs"][0]["late_writes"][0].as_str().unwrap();
        node.kill();
        node.restart();
        assert_eq!(entries(&node, kept)["k"]["value"], "mine");
    }
}

#[test]
#[ignore = "slow"]
fn staging_5_write_that_only_an_absent_node_has_is_kept() {
    let site = Site::new();
    let mut nodes = start_cluster_with(&site, "n", 3, |_| " --partitions=8".into());
    site.back_up(&nodes[0]);
    site.run(&nodes[0], "restore URL");
    assert!(latest_job(&nodes[0])["late_writes"][0].is_null());

    nodes[..2].iter_mut().for_each(Server::kill);
    site.run(&nodes[2], "put --consistency one k mine");
    nodes[2].kill();
    nodes[..2].iter_mut().for_each(Server::begin_restart);
    nodes[..2].iter_mut().for_each(Server::wait_until_ready);
    wait_until("the other nodes accept the restore", || {
        nodes[0].run(&site.words("restore URL --detach")).code == 0
    });
    let status = site.json(&nodes[0], "backup status --wait");
    let kept = status["jobs"][0]["late_writes"][0].as_str().unwrap();
    nodes[2].restart();
    wait_until("the write is readable", || {
        let read = nodes[0].run(&["-n", kept, "get", "--consistency", "all", "k"]);
        read.code == 0
    });
}

#[test]
#[ignore = "slow"]
fn strong_default_is_restored_into_a_new_store_of_either_mode() {
    let site = Site::new();
    let old = small_node(&site, "old", "strong");
    put_keys(&old, "default", 0..3, 1);
    site.back_up(&old);
    let nodes = ["strong", "eventual"].map(|mode| small_node(&site, mode, mode));
    for node in &nodes {
        site.run(node, "namespace set default --protected true");
        site.run(node, "restore URL --detach");
    }
    for node in &nodes {
        site.run(node, "backup status --wait");
        let policy = &get(node, "/v1/namespaces/default")["policy"];
        assert!(
            policy["mode"] == "strong" && policy["protected"] == true,
            "{policy}"
        );
        assert_eq!(entries(node, "default").len(), 3);
    }
}

#[test]
#[ignore = "slow"]
fn overwrite_replaces_a_namespace_whose_first_block_is_damaged() {
    let site = Site::new();
    let mut node = small_node(&site, "node", "eventual");
    site.run(&node, "namespace create shop");
    let random = SeededRandom::new(1);
    let noise = || String::from_iter((0..30).map(|_| random.next_u64().to_string()));
    let put = |number| json!({"op": "put", "key": key(number), "value": noise()});
    batch(&node, "shop", (0..200).map(put));
    let saved = entries(&node, "shop");
    site.back_up(&node);
    site.run(&node, "compact");
    node.kill();
    let mut tables = files(&site.path("node"));
    tables.retain(|path| path.extension().is_some_and(|kind| kind == "sst"));
    let largest = tables
        .iter()
        .max_by_key(|path| fs::metadata(path).unwrap().len());
    spoil(largest.unwrap(), 200);
    node.restart();
    assert_ne!(node.run(&["-n", "shop", "scan"]).code, 0);
    site.run(&node, "restore URL --overwrite --yes");
    assert!(entries(&node, "shop") == saved);
}

#[test]
#[ignore = "slow"]
fn replicas_are_lowered_only_with_consent_and_without_protection() {
    let site = Site::new();
    let [small, nodes] = [("t", 1), ("n", 3)]
        .map(|(name, size)| start_cluster_with(&site, name, size, |_| " --partitions=8".into()));
    site.run(&small[0], "cluster settings --replicas 1 --hint-ttl 7h");
    site.run(&small[0], "namespace set default --durability buffered");
    site.run(&small[0], "namespace create saved --protected true");
    site.back_up(&small[0]);
    let node = &nodes[0];
    let settings = || {
        let cluster = get(node, "/v1/cluster/settings");
        let namespace = get(node, "/v1/namespaces/default");
        json!([
            cluster["replicas"],
            cluster["hint_ttl"],
            namespace["policy"]["durability"]
        ])
    };

    let listed = site.run(node, "restore URL").err;
    assert_eq!(settings(), json!([3, 25_200, "synced"]));
    for line in [
        "changes hint_ttl from 10800 to 25200",
        "keeps replicas at 3",
        "keeps durability of namespace default at synced",
    ] {
        assert!(listed.contains(line), "{listed}");
    }
    let lower = "restore URL --lower-settings";
    for command in [
        lower,
        "cluster settings --replicas 2",
        "cluster leave n1 --fewer",
    ] {
        site.fails(node, command, 4, "cannot be left with fewer replicas");
    }
    site.run(node, "namespace set saved --protected false");
    let (code, shown) = at_terminal(
        node.command(&site.words("cluster settings --replicas 1")),
        "n\n",
    );
    assert!(code == 1 && shown.contains("fewer failures"), "{shown}");
    let planned = site.run(node, &format!("{lower} --dry-run")).out;
    assert!(
        planned.contains("changes replicas from 3 to 1"),
        "{planned}"
    );
    assert_eq!(latest_job(node)["number"], 1);

    site.run(node, lower);
    assert_eq!(settings(), json!([1, 25_200, "buffered"]));
    wait_until("the event is listed", || {
        deletions(node) == ["Reduction of the replicas from 3 to 1"]
    });
}

#[test]
#[ignore = "slow"]
fn restore_starts_no_expiry_or_eviction_in_a_protected_namespace() {
    let site = Site::new();
    let [old, new] = ["eventual", "strong"].map(|mode| small_node(&site, mode, mode));
    site.run(
        &old,
        "namespace create s --mode strong --default-ttl 1h --bytes-max 1MiB --evict true",
    );
    put_keys(&old, "s", 0..3, 1);
    site.back_up(&old);
    site.run(&new, "namespace create s --mode strong --protected true");
    let policy = || get(&new, "/v1/namespaces/s")["policy"].clone();
    let before = policy();

    site.fails(
        &new,
        "restore URL",
        4,
        "`--lower-settings` to make it eventual",
    );
    site.fails(
        &new,
        "restore URL --lower-settings",
        4,
        "NAMESPACE_PROTECTED",
    );
    site.run(&new, "restore URL -n s")
        .assert_stderr("keeps default_ttl of namespace s");
    assert_eq!(policy(), before);
    assert_eq!(entries(&new, "s").len(), 3);
}

#[test]
fn weaker_policy_is_refused_under_protection_and_reported_without_it() {
    let site = Site::new();
    let node = small_node(&site, "node", "eventual");
    site.run(&node, "namespace create s --mode strong --protected true");
    site.run(&node, "namespace create cache --mode strong --bytes-max 1MiB --evict true --evict-volatile true --protected true");
    site.run(&node, "namespace set default --protected true");
    put_keys(&node, "s", 0..50, 100);
    let evict = "namespace set s --bytes-max 10 --evict true";
    site.fails(&node, evict, 4, "NAMESPACE_PROTECTED");
    for (name, change, status) in [
        ("cache", json!({"bytes_max": 10}), 409),
        ("cache", json!({"evict_volatile": false}), 409),
        ("cache", json!({"bytes_max": 2 << 20}), 200),
        ("default", json!({"default_ttl": 30}), 409),
        ("default", json!({"durability": "buffered"}), 409),
        ("default", json!({"write_consistency": "one"}), 409),
        ("default", json!({"sloppy": true}), 409),
        (
            "default",
            json!({"bytes_max": 10, "write_consistency": "all"}),
            200,
        ),
    ] {
        let path = format!("/v1/namespaces/{name}");
        let reply = http::send("PUT", &node.url, &path, change.to_string().as_bytes());
        assert_eq!(reply.unwrap().0, status, "{change}");
    }

    site.run(&node, "namespace set s --protected false");
    site.fails(&node, evict, 2, "its quota would be 10 B");
    let (code, shown) = at_terminal(
        node.command(&site.words("namespace set s --default-ttl 30s")),
        "n\n",
    );
    assert!(code == 1 && shown.contains("expire new keys"), "{shown}");
    assert!(entries(&node, "s").len() == 50 && deletions(&node).is_empty());
    site.run(&node, "namespace set s --bytes-max 3KiB --evict true");
    assert!(deletions(&node)[0].starts_with("Namespace s set to evict more keys by"));
    site.run(&node, &format!("{evict} --yes"));
}
