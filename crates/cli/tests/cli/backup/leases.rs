//! Leases, locks and leased keys pass through backups, rescues and restores.

use ringwood_testkit::http;
use serde_json::{Value, json};

use super::Site;
use crate::cluster::{free_address, get_when_available, start_nodes};
use crate::support::{Server, wait_for};

const MONTH: u64 = 30 * 86_400;

/// Repeats a request while the server is unavailable, and returns the status and the body.
fn post(url: &str, path: &str, body: &Value) -> (u16, Value) {
    wait_for(|| {
        let (status, reply) = http::send("POST", url, path, body.to_string().as_bytes()).ok()?;
        (status < 500).then(|| (status, serde_json::from_slice(&reply).unwrap_or_default()))
    })
}

#[track_caller]
fn must_post(url: &str, path: &str, body: &Value) -> Value {
    let (status, reply) = post(url, path, body);
    assert_eq!(status / 100, 2, "{path}: {reply}");
    reply
}

fn number(text: &Value) -> u64 {
    text.as_str().unwrap().parse().unwrap()
}

#[test]
#[ignore = "slow"]
fn etcd_lease_outlasts_a_backup_and_a_rescue() {
    let site = Site::new();
    let start = |name: &str| {
        let etcd = free_address();
        let flags = ["--partitions=4", "--etcd-listen", &etcd];
        let node = Server::start_with(&site.path(name), &flags);
        (node, format!("http://{etcd}"))
    };
    let (mut source, etcd) = start("source");
    let (lease, key) = (json!({"ID": "7"}), json!({"key": "aw=="}));
    must_post(&etcd, "/v3/lease/grant", &json!({"ID": "7", "TTL": MONTH}));
    let put = json!({"key": "aw==", "value": "dg==", "lease": "7"});
    must_post(&etcd, "/v3/kv/put", &put);
    site.back_up(&source);
    source.kill();

    let (copy, etcd) = start("copy");
    let rescued = format!("file://{}", site.path("rescued").display());
    let data = site.path("source");
    site.run(
        &copy,
        &format!("backup rescue {rescued} {}", data.display()),
    );
    for url in [&site.url, &rescued] {
        site.run(&copy, &format!("restore {url} -n etcd --overwrite --yes"));
        let found = must_post(&etcd, "/v3/kv/range", &key);
        assert_eq!(found["kvs"][0]["lease"], "7", "{found}");
        let asked = json!({"ID": "7", "keys": true});
        let state = must_post(&etcd, "/v3/lease/timetolive", &asked);
        assert_eq!(state["keys"], json!(["aw=="]));
        assert_eq!(number(&state["grantedTTL"]), MONTH);
        assert!(number(&state["TTL"]) > MONTH - 3600, "{state}");
        let renewed = must_post(&etcd, "/v3/lease/keepalive", &lease);
        assert_eq!(number(&renewed["result"]["TTL"]), MONTH);
        must_post(&etcd, "/v3/lease/revoke", &lease);
        assert!(must_post(&etcd, "/v3/kv/range", &key)["kvs"].is_null());
    }
}

#[test]
#[ignore = "slow"]
fn restored_lock_stays_with_its_lease_and_gets_a_higher_token() {
    let site = Site::new();
    let [node, other, _third] = start_nodes(&site.path("cluster"), "4", &[]);
    site.run(&node, "namespace create s --mode strong --shards 4");
    let path = |rest: &str| format!("/v1/namespaces/s/{rest}");
    let grant = |key: &str| {
        let body = json!({"ttl": 3600, "for_key": key});
        json!({"lease": must_post(&node.url, &path("leases"), &body)["lease"]})
    };
    let lock = |lease| number(&must_post(&node.url, &path("locks/lock"), lease)["token"]);
    let id = |lease: &Value| lease["lease"].as_str().unwrap().to_owned();
    let (first, second, of_value) = (grant("lock"), grant("lock"), grant("large"));
    lock(&first);
    let put = ["put", "-n", "s", "large", "--lease", &id(&of_value)];
    node.run_with(&put, &vec![b'x'; 1_100_000]).assert_ok();
    site.back_up(&node);
    site.run(&node, &format!("-n s lease revoke {}", id(&first)));
    let latest = lock(&second);

    site.run(&node, "restore URL -n s --overwrite --yes");
    let (_, refused) = post(&other.url, &path("locks/lock"), &second);
    assert_eq!(refused["code"], "LOCK_HELD");
    let restored = lock(&first);
    assert!(restored > latest);
    site.run(&node, &format!("-n s lease revoke {}", id(&first)));
    assert!(lock(&second) > restored);
    let lease = path(&format!("leases/{}", id(&of_value)));
    assert_eq!(get_when_available(&other, &lease)["keys"], 1);
}

#[test]
fn restore_into_another_cluster_says_that_leases_can_get_new_ids() {
    let site = Site::new();
    let start = |name| Server::start_with(&site.path(name), &["--partitions=4"]);
    let (source, other) = (start("source"), start("other"));
    site.run(&source, "namespace create s --mode strong --shards 2");
    let grant = json!({"ttl": 3600, "for_key": "k"});
    must_post(&source.url, "/v1/namespaces/s/leases", &grant);
    site.back_up(&source);
    let plan = |node| site.run(node, "restore URL -n s --as copy --dry-run").out;
    assert!(plan(&other).contains("changes the id of any lease in copy"));
    assert!(!plan(&source).contains("any lease"));
}
