//! Collections pass through import, export, backup, rescue and restore unchanged.

use std::fs;

use serde_json::{Value, json};

use super::Site;
use crate::support::Server;

const EXPIRES_AT: u64 = 4_000_000_000_000;
/// More elements than one part of an export has, and more bytes than one request of a restore.
const LIST_LEN: usize = 2500;

/// Imports a value, a large list, and a small collection of each other type into the namespace `s`.
pub(super) fn fill(site: &Site, node: &Server) {
    let jobs = (0..LIST_LEN).map(|number| json!({"value": format!("{number:0600}")}));
    let scores = json!([{"value": "a", "score": "-inf"}, {"value": "b", "score": "0.1"}]);
    let fields = json!([{"field": "name", "value": "Ada"}]);
    let items = [
        json!({"key": "jobs", "type": "list", "elements": Value::from_iter(jobs)}),
        json!({"key": "plain", "value": "text"}),
        json!({"key": "scores", "type": "zset", "elements": scores}),
        json!({"key64": "_w", "type": "set", "elements": [{"value": ""}]}),
        json!({"key": "user", "type": "hash", "elements": fields, "expires_at": EXPIRES_AT}),
    ];
    site.run(node, "namespace create s --mode strong --shards 2");
    import(site, node, "s", &json!(items).to_string());
}

fn import(site: &Site, node: &Server, namespace: &str, items: &str) {
    let path = site.path("items.ndjson");
    fs::write(&path, items).unwrap();
    let path = path.display();
    site.run(
        node,
        &format!("-n {namespace} import ndjson {path} --encoding utf8"),
    );
}

pub(super) fn export(site: &Site, node: &Server, namespace: &str) -> String {
    site.run(node, &format!("-n {namespace} export ndjson")).out
}

#[test]
#[ignore = "slow"]
fn export_has_every_element_or_lists_the_collection_as_lost() {
    let site = Site::new();
    let node = site.node("data");
    fill(&site, &node);
    let exported = export(&site, &node, "s");
    let lines = exported
        .lines()
        .map(|line| serde_json::from_str(line).unwrap());
    let lines: Vec<Value> = lines.collect();
    let of_key = |key: &'static str| lines.iter().filter(move |line| line["key"] == key);
    let lens: Vec<_> = of_key("jobs")
        .map(|line| line["elements"].as_array().unwrap().len())
        .collect();
    assert!(lens.len() > 1 && lens.iter().sum::<usize>() == LIST_LEN);
    assert_eq!(
        of_key("scores").next().unwrap()["elements"][0]["score"],
        "-inf"
    );
    assert_eq!(of_key("user").next().unwrap()["expires_at"], EXPIRES_AT);

    site.run(&node, "namespace create copy --mode strong");
    for _ in 0..2 {
        import(&site, &node, "copy", &exported);
        assert!(export(&site, &node, "copy") == exported);
    }

    let tree = format!("-n s export tree {}", site.path("tree").display());
    for command in ["-n s export csv", &tree] {
        site.fails(&node, command, 6, "lost collections of jobs:");
    }
    let items = site.path("items.ndjson");
    let eventual = format!("import ndjson {} --encoding utf8", items.display());
    site.fails(&node, &eventual, 6, "lost collections of user");
}

#[test]
#[ignore = "slow"]
fn stream_keeps_every_record_through_import_backup_restore_and_export() {
    let site = Site::new();
    let node = site.node("data");
    let records = json!([
        {"value": "9-0", "stream": {"record": "state", "max_deleted_id": "3-0", "entries_added": 4}},
        {"value": "2-1", "stream": {"record": "entry", "fields": ["/w==", "AAAA".repeat(100)]}},
        {"value": "Zw==", "stream": {"record": "group", "last_id": "3-0", "entries_read": 3}},
        {"value": "Yw==", "stream": {"record": "consumer", "group": "Zw==", "seen_at": 7, "active_at": 6}},
        {"value": "3-0", "stream": {"record": "pending", "group": "Zw==", "consumer": "Yw==", "delivered_at": 6, "deliveries": 2}},
    ]);
    let item =
        json!({"key": "events", "type": "stream", "encoding": "base64", "elements": records});
    site.run(&node, "namespace create s --mode strong");
    import(&site, &node, "s", &item.to_string());
    for command in [
        "backup create URL",
        "backup verify URL",
        "restore URL -n s --as copy",
    ] {
        site.run(&node, command);
    }
    let exported: Value = serde_json::from_str(&export(&site, &node, "copy")).unwrap();
    assert_eq!(exported["elements"], records);
}

#[test]
#[ignore = "slow"]
fn long_string_passes_through_export_backup_and_verify() {
    let site = Site::new();
    let mut node = site.node("data");
    let text = "0123456789".repeat(120_000);
    let pieces = text.as_bytes().chunks(64 << 10);
    let pieces = pieces.map(|piece| json!({"value": String::from_utf8_lossy(piece)}));
    let item = json!({"key": "long", "type": "string", "elements": Value::from_iter(pieces), "expires_at": EXPIRES_AT});
    for namespace in ["s", "copy"] {
        site.run(
            &node,
            &format!("namespace create {namespace} --mode strong"),
        );
    }
    import(&site, &node, "s", &item.to_string());
    let exported = export(&site, &node, "s");
    import(&site, &node, "copy", &exported);
    site.run(&node, "backup create URL");

    let (target, tree) = (site.node("target-node"), site.path("tree"));
    site.run(&target, "restore URL");
    assert!(export(&site, &target, "copy") == exported);
    site.run(
        &target,
        &format!("-n copy export tree {} --allow-loss ttls", tree.display()),
    );
    assert!(fs::read_to_string(tree.join("long")).unwrap() == text);
    node.kill();
    site.run(&target, &format!("verify {}", site.path("data").display()));
}

#[test]
#[ignore = "slow"]
fn incremental_backup_and_rescue_restore_every_element() {
    let site = Site::new();
    let mut node = site.node("data");
    fill(&site, &node);
    let full = site.json(&node, "backup create URL");
    let last = json!({"key": "jobs", "type": "list", "offset": LIST_LEN - 1, "elements": [{"value": "z"}]});
    import(&site, &node, "s", &last.to_string());
    site.run(&node, "-n s delete scores");
    let incremental = site.json(&node, "backup create URL");
    let uploaded = |job: &Value| job["uploaded_bytes"].as_u64().unwrap();
    assert!(uploaded(&incremental) < uploaded(&full), "{incremental}");
    site.run(&node, "backup verify URL");
    let expected = export(&site, &node, "s");

    let target = site.node("target-node");
    site.run(&target, "restore URL");
    assert!(export(&site, &target, "s") == expected);

    node.kill();
    let url = format!("file://{}", site.path("rescued").display());
    let data = site.path("data");
    site.run(&target, &format!("backup rescue {url} {}", data.display()));
    site.run(&target, &format!("restore {url} -n s --as rescued"));
    assert!(export(&site, &target, "rescued") == expected);
}
