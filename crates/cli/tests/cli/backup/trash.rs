//! The trash together with backups, restores and a cluster.

mod revisions;

use std::thread;
use std::time::Duration;

use ringwood_testkit::http;

use super::{Site, entries, get, latest_job, put_keys};
use crate::cluster::{start_nodes, wait_until};
use crate::support::Server;

#[test]
#[ignore = "slow"]
fn overwritten_namespace_comes_back_unless_the_restore_was_in_place() {
    let site = Site::new();
    let node = Server::start_with(&site.path("node"), &["--partitions=8"]);
    site.run(&node, "namespace create gone");
    site.run(&node, "namespace drop gone --yes");
    site.back_up(&node);
    site.run(&node, "restore URL --overwrite --in-place --yes");
    site.run(&node, "put later value");
    site.run(&node, "restore URL --overwrite --yes");
    let trash = get(&node, "/v1/trash");
    let listed = trash["namespaces"].as_array().unwrap().iter();
    let listed = Vec::from_iter(listed.map(|one| format!("{} {}", one["name"], one["cause"])));
    assert_eq!(listed, [r#""default" "restore""#, r#""gone" "drop""#]);
    site.run(&node, "namespace undrop default --replace --yes");
    site.run(&node, "get later");
}

#[test]
#[ignore = "slow"]
fn backup_omits_a_namespace_that_leaves_and_comes_back_while_it_runs() {
    let site = Site::new();
    let node = Server::start_with(&site.path("node"), &["--partitions=8"]);
    site.run(&node, "namespace create shop --mode strong");
    put_keys(&node, "shop", 0..300, 1000);
    put_keys(&node, "default", 0..200, 1000);
    let whole = site.back_up(&node);
    // An incremental backup would have nothing to read, and would end before the drop.
    let url = &site.words("URL")[0];
    let body = format!(r#"{{"url":"{url}","full":true,"rate":65536}}"#);
    http::call("POST", &node.url, "/v1/backups", &body).unwrap();
    // The workers get time to look the namespace up.
    thread::sleep(Duration::from_millis(500));
    http::call("DELETE", &node.url, "/v1/namespaces/shop", "").unwrap();
    http::call("POST", &node.url, "/v1/trash/shop/undrop", "{}").unwrap();
    assert_eq!(latest_job(&node)["state"], "running");
    site.run(&node, "backup status --wait");
    let restore = "restore URL -n shop --as copy";
    site.fails(&node, restore, 3, "has no namespace");
    site.run(&node, "backup prune URL --keep 1");
    assert_eq!(site.backups(&node)[0], whole);
    assert!(
        site.json(&node, "backup list URL")
            .to_string()
            .contains("it omits shop")
    );
    site.back_up(&node);
    site.run(&node, restore);
    assert_eq!(entries(&node, "copy").len(), 300);
}

#[test]
#[ignore = "slow"]
fn any_member_brings_back_large_values_and_the_leader_ends_the_period() {
    let site = Site::new();
    let [first, second] = start_nodes(site.directory.path(), "8", &[]);
    let large = vec![7; 3 << 20];
    for mode in ["eventual", "strong"] {
        site.run(&first, &format!("namespace create shop --mode {mode}"));
        wait_until("the large value is stored", || {
            http::send("PUT", &first.url, "/v1/namespaces/shop/raw/k", &large)
                .unwrap()
                .0
                == 204
        });
        site.run(&first, "namespace drop shop --yes");
        wait_until("the other node lists the entry with its size", || {
            get(&second, "/v1/trash")["namespaces"][0]["bytes"].as_u64() > Some(2 << 20)
        });
        site.run(&second, &format!("namespace undrop shop --as {mode}"));
        let path = format!("/v1/namespaces/{mode}/raw/k");
        wait_until("the value is back", || {
            http::send("GET", &first.url, &path, b"").unwrap().1 == large
        });
    }
    site.run(&first, "namespace drop strong --yes");
    site.run(&second, "cluster settings --trash-period 1s --yes");
    wait_until("the entry expires", || {
        get(&first, "/v1/cluster/events")
            .to_string()
            .contains("its period had ended")
    });
}

#[test]
#[ignore = "slow"]
fn many_drops_push_no_data_out_of_the_trash() {
    let site = Site::new();
    let node = Server::start_with(&site.path("node"), &["--partitions=128"]);
    site.run(&node, "namespace create orders --mode strong");
    site.run(&node, "put -n orders key value");
    site.run(&node, "namespace drop orders --yes");
    let wide = r#"{"name":"test","policy":{"mode":"strong","shards":128}}"#;
    for round in 0..70 {
        let body = if round < 4 {
            wide
        } else {
            r#"{"name":"test"}"#
        };
        http::call("POST", &node.url, "/v1/namespaces", body).unwrap();
        http::call("DELETE", &node.url, "/v1/namespaces/test", "").unwrap();
    }
    site.run(&node, "namespace undrop orders");
    site.run(&node, "get -n orders key");
}
