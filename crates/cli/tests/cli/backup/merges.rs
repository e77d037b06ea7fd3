//! A moving window of keys on three nodes: its merges, its events, and its backup, rescue and recovery.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};

use ringwood_testkit::http;
use serde_json::{Value, json};

use super::{Site, batch, entries, get, key, put_keys};
use crate::cluster::{is_replicated, start_nodes, wait_until};
use crate::support::{Server, ringwood, run};

/// The number of keys that each step adds. It deletes those of the previous step.
const STEP: usize = 10;
const STEPS: usize = 4;

fn serving(node: &Server) -> usize {
    let shards = get(node, "/v1/cluster/shards");
    let rows = shards["shards"].as_array().unwrap().iter();
    rows.filter(|row| row["role"] != "retired").count()
}

/// Returns the operations on each key after `cursor`, once they amount to `count`. A repeated put counts
/// once if it has a new revision, because the test may have sent it again.
fn operations(node: &Server, cursor: &str, count: usize) -> BTreeMap<String, Vec<Value>> {
    let url = format!("{}/v1/namespaces/s/watch?cursor={cursor}", node.url);
    let body = http::agent().get(&url).call().unwrap().into_body();
    let mut lines = BufReader::new(body.into_reader()).lines();
    let (mut found, mut revisions) = (BTreeMap::<_, Vec<_>>::new(), BTreeMap::new());
    while found.values().flatten().count() < count {
        let line: Value = serde_json::from_str(&lines.next().unwrap().unwrap()).unwrap();
        assert_eq!(line["error"], Value::Null);
        for event in line["events"].as_array().unwrap() {
            let [key, revision] = ["key", "revision"].map(|field| event[field].as_str().unwrap());
            let revision: u64 = revision.parse().unwrap();
            assert!(
                revisions.insert(key.to_owned(), revision) < Some(revision),
                "{event}"
            );
            let operations = found.entry(key.to_owned()).or_default();
            operations.push(event["op"].clone());
            operations.dedup();
        }
    }
    found
}

#[test]
#[ignore = "slow"]
fn moving_window_splits_beyond_its_limit_of_shards_and_loses_no_key_or_event() {
    let site = Site::new();
    let mut nodes = start_nodes::<3>(&site.path(""), "8", &["--set", "cluster.merge_after=1s"]);
    wait_until("the partitions are replicated", || is_replicated(&nodes[0]));
    site.run(
        &nodes[0],
        "namespace create s --mode strong --shards auto --partitioning range --shards-max 3",
    );
    let cursor = get(&nodes[0], "/v1/namespaces/s/kv")["watch_cursor"].take();
    let window = |step| step * STEP..(step + 1) * STEP;
    for step in 0..STEPS {
        put_keys(&nodes[0], "s", window(step), 10);
        if step > 0 {
            let deletes =
                window(step - 1).map(|number| json!({ "op": "delete", "key": key(number) }));
            batch(&nodes[1], "s", deletes);
        }
        wait_until("the empty shards have merged", || serving(&nodes[0]) <= 2);
        wait_until("the newest shard has split", || {
            // The command skips the empty shard.
            nodes[0].run(&["namespace", "split", "s"]);
            serving(&nodes[0]) == (step + 2).min(3)
        });
    }

    // The first key now belongs to a merged shard.
    put_keys(&nodes[2], "s", 0..1, 10);
    let expected = BTreeMap::from_iter((0..STEPS * STEP).map(|number| {
        let count = match number {
            0 => 3,
            _ if window(STEPS - 1).contains(&number) => 1,
            _ => 2,
        };
        (
            key(number),
            ["put", "delete", "put"].map(Value::from)[..count].to_vec(),
        )
    }));
    assert_eq!(
        operations(
            &nodes[2],
            cursor.as_str().unwrap(),
            expected.values().flatten().count()
        ),
        expected
    );

    let live = Vec::from_iter((0..1).chain(window(STEPS - 1)).map(key));
    let keys = |node: &Server, namespace| Vec::from_iter(entries(node, namespace).into_keys());
    site.run(&nodes[0], "backup create URL");
    site.run(&nodes[0], "restore URL -n s --as restored");
    assert_eq!(keys(&nodes[0], "restored"), live);

    // The retired parents of the splits are still on the disks, with the deleted keys.
    nodes.iter_mut().for_each(Server::kill);
    let directories = ["n0", "n1", "n2"].map(|name| site.path(name));
    let rescue =
        run(ringwood(&site.words("-o json backup rescue URL")).args(&directories)).assert_ok();
    assert_eq!(rescue.err, "");
    let (id, new) = (rescue.json()["backup"]["id"].take(), site.node("new"));
    site.run(
        &new,
        &format!("restore URL -n s --id {}", id.as_str().unwrap()),
    );
    assert_eq!(keys(&new, "s"), live);

    run(ringwood(&["recover", "--yes", "--data-dir"]).arg(&directories[2])).assert_ok();
    nodes[2].restart();
    assert_eq!(keys(&nodes[2], "s"), live);
}

/// A replicated shard writes its rows to the engine some time after it has acknowledged them.
#[test]
#[ignore = "slow"]
fn range_shard_splits_right_after_its_first_writes() {
    let site = Site::new();
    let nodes = start_nodes::<3>(&site.path(""), "4", &[]);
    wait_until("the partitions are replicated", || is_replicated(&nodes[0]));
    site.run(
        &nodes[0],
        "namespace create s --mode strong --shards auto --partitioning range",
    );
    put_keys(&nodes[0], "s", 0..2, 10);
    site.run(&nodes[0], "namespace split s");
    assert_eq!(serving(&nodes[0]), 2);
}
