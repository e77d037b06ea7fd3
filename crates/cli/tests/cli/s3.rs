//! Backups to SeaweedFS, an S3-compatible server. `.ci/s3` runs these tests.
//!
//! Each test has its own store, and the nodes reach it through a proxy that records the requests
//! and injects faults. The nodes log at level `trace`, and every log and response is searched for
//! the credentials.

mod node;
mod proxy;
mod store;

use std::collections::BTreeMap;
use std::fs;

use serde_json::{Value, json};
use sha2::{Digest, Sha512};

use crate::cluster::wait_until;
use node::Node;
use proxy::Fault;
pub(crate) use proxy::read_request;
use store::{KEY_ID, KEYS, OTHER_KEYS, SECRET_KEY, Store, URL};

fn target() -> Value {
    json!({ "url": URL })
}

/// Writes the keys `key/0` to `key/COUNT-1`, and returns them with their values.
fn fill(node: &Node, count: usize) -> BTreeMap<String, String> {
    let entry = |number| (format!("key/{number}"), format!("value {number}"));
    let entries: BTreeMap<_, _> = (0..count).map(entry).collect();
    for (key, value) in &entries {
        node.put(key, value.as_bytes());
    }
    entries
}

/// Asserts that the target is refused with a message that contains `cause`.
#[track_caller]
fn assert_refused(node: &Node, url: &str, cause: &str) {
    let (status, problem) = node.post("/v1/backups", &json!({ "url": url }));
    assert_eq!(
        problem["code"], "BACKUP_TARGET_REFUSED",
        "{status} {problem}"
    );
    let detail = problem["detail"].as_str().unwrap();
    assert!(detail.contains(cause), "{detail}");
}

/// Waits until the running job reports that it is retrying after an error that contains `cause`.
fn wait_for_problem(node: &Node, job: &Value, cause: &str) {
    wait_until("the job reports the fault", || {
        let job = node.job(job);
        assert_eq!(job["state"], "running", "{job}");
        job["problem"]
            .as_str()
            .is_some_and(|one| one.contains(cause))
    });
}

#[test]
#[ignore = "needs SeaweedFS: `.ci/s3`"]
fn by_hand_three_nodes_back_up_incrementally_prune_a_paged_listing_and_restore() {
    let store = Store::start();
    let nodes = Node::cluster(&store, [KEYS; 3]);
    let mut expected = fill(&nodes[0], 60);
    let first = nodes[0].run("/v1/backups", &target());
    assert_eq!(first["keys"], 60, "{first}");

    nodes[1].put("key/1", b"changed");
    expected.insert("key/1".into(), "changed".into());
    nodes[1].delete("key/2");
    expected.remove("key/2");
    let second = nodes[1].run("/v1/backups", &target());
    let id = second["backup"].as_str().unwrap();
    let segments = store
        .proxy
        .distinct(&format!("PUT /backups/site/data/{id}/"));
    assert!(
        matches!(segments, 1 | 2),
        "{segments} segments for two keys"
    );
    assert_eq!(nodes[2].backups()[1]["base"], first["backup"]);

    // These names sort first, so prune finds its garbage only after the first page.
    for number in 0..1000 {
        store.create_empty(&format!("parts/0-foreign-{number}"));
    }
    let pruned = nodes[2].run("/v1/backups/prune", &json!({ "url": URL, "keep": 1 }));
    assert!(store.proxy.distinct("continuation-token=") > 0);
    assert_eq!(pruned["backups_removed"], 1, "{pruned}");
    // The first backup's manifest and part indexes. The second backup needs its segments.
    let partitions = first["partitions"].as_u64().unwrap();
    assert_eq!(pruned["objects_deleted"], partitions + 1, "{pruned}");
    assert_eq!(
        store.proxy.distinct("DELETE /backups/site/parts/0-foreign"),
        0
    );
    let verified = nodes[0].run("/v1/backups/verify", &target());
    assert_eq!(verified["backup"], id, "{verified}");
    drop(nodes);

    let restored = Node::start(&store, "restored", KEYS);
    restored.run("/v1/backups/restore", &target());
    for key in (0..60).map(|number| format!("key/{number}")) {
        let value = restored
            .value(&key)
            .map(|one| String::from_utf8(one).unwrap());
        assert_eq!(value.as_ref(), expected.get(&key), "{key}");
    }
}

#[test]
#[ignore = "needs SeaweedFS: `.ci/s3`"]
fn by_hand_large_segment_is_uploaded_in_parts_with_credentials_from_a_profile() {
    let store = Store::start();
    let file = store.path("credentials");
    let profiles = format!(
        "[default]\naws_access_key_id = {}\naws_secret_access_key = {}\n\
         [backup]\naws_access_key_id = {KEY_ID}\naws_secret_access_key = {SECRET_KEY}\n",
        OTHER_KEYS[0].1, OTHER_KEYS[1].1,
    );
    fs::write(&file, profiles).unwrap();
    let variables = [
        ("AWS_SHARED_CREDENTIALS_FILE", file.to_str().unwrap()),
        ("AWS_PROFILE", "backup"),
    ];
    let node = Node::start(&store, "node", &variables);
    // 12 MiB that do not compress: zstd looks back less than the 3 MiB after which they repeat.
    let hashes = (0..3_u32 << 14).flat_map(|number| Sha512::digest(number.to_le_bytes()));
    let value = hashes.collect::<Vec<u8>>().repeat(4);
    node.put("large", &value);
    node.run("/v1/backups", &target());
    for part in 1..=3 {
        assert!(store.proxy.distinct(&format!("partNumber={part}")) > 0);
    }

    node.delete("large");
    node.run("/v1/backups/restore", &target());
    assert!(node.value("large") == Some(value), "the value differs");
}

#[test]
#[ignore = "needs SeaweedFS: `.ci/s3`"]
fn by_hand_wrong_bucket_and_wrong_credentials_are_named_and_leave_no_backup() {
    let store = Store::start();
    let [good, other, _third] = Node::cluster(&store, [KEYS, OTHER_KEYS, KEYS]);
    assert_refused(&good, "s3://missing/site", "NoSuchBucket");
    assert_refused(&other, URL, "403 Forbidden: InvalidAccessKeyId");
    assert_refused(&good, URL, "node n1: cannot read catalog/");
    assert!(good.backups().is_empty());
    assert_eq!(good.get("/v1/backups/status")["jobs"], json!([]));
    let log = other.log();
    assert!(
        log.contains("hyper_util::client"),
        "the HTTP client logs nothing"
    );

    let wrong_secret = Node::start(&store, "secret", &[KEYS[0], OTHER_KEYS[1]]);
    assert_refused(&wrong_secret, URL, "SignatureDoesNotMatch");
    // The line break must not reach the header, and the store repeats that header in its error.
    let token = ("AWS_SESSION_TOKEN", "hunter2-token\n");
    let with_token = Node::start(&store, "token", &[KEYS[0], KEYS[1], token]);
    store.proxy.inject("GET", Fault::Status(403));
    assert_refused(&with_token, URL, "x-amz-security-token: ***");
}

#[test]
#[ignore = "needs SeaweedFS: `.ci/s3`"]
fn by_hand_unavailable_store_is_retried_and_a_full_or_read_only_store_fails_the_job() {
    let store = Store::start();
    let node = Node::start(&store, "node", KEYS);
    fill(&node, 10);
    store
        .proxy
        .inject("PUT /backups/site/data/", Fault::Status(503));
    let job = node.begin("/v1/backups", &target());
    wait_for_problem(&node, &job, "503 Service Unavailable");
    store.proxy.heal();
    let first = node.finish(&job);
    assert_eq!(first["state"], "succeeded", "{first}");

    let assert_fails = |path, body, expected: [&str; 2]| {
        let job = node.finish(&node.begin(path, &body));
        let error = job["error"].as_str().unwrap_or_default();
        assert!(expected.iter().all(|one| error.contains(one)), "{job}");
    };
    store
        .proxy
        .inject("PUT /backups/site/data/", Fault::Status(507));
    let full = json!({ "url": URL, "full": true });
    assert_fails(
        "/v1/backups",
        full,
        ["cannot write data/", "507 Insufficient Storage"],
    );
    wait_until("the failed backup is removed", || node.backups().len() == 1);
    store.proxy.inject("DELETE", Fault::Status(403));
    let remove = json!({ "url": URL, "ids": [first["backup"]] });
    assert_fails(
        "/v1/backups/prune",
        remove,
        ["cannot delete catalog/", "403 Forbidden"],
    );

    let verified = node.run("/v1/backups/verify", &target());
    assert_eq!(verified["backup"], first["backup"], "{verified}");
    assert_eq!(verified["keys"], 10, "{verified}");
}

#[test]
#[ignore = "needs SeaweedFS: `.ci/s3`"]
fn by_hand_node_keeps_serving_while_the_store_hangs_and_the_job_then_finishes() {
    let store = Store::start();
    let node = Node::start(&store, "node", &[KEYS[0], KEYS[1], ("AWS_TIMEOUT", "2s")]);
    fill(&node, 10);
    let first = node.run("/v1/backups", &target());

    store.proxy.inject("/site/parts/", Fault::Hang);
    let job = node.begin("/v1/backups", &target());
    store.proxy.inject("", Fault::Hang);
    let (status, problem) = node.post("/v1/backups", &target());
    assert_eq!(problem["code"], "BACKUP_JOB_RUNNING", "{status} {problem}");
    let problem = node.get(&format!("/v1/backups?url={URL}"));
    assert_eq!(problem["code"], "BACKUP_TARGET_UNAVAILABLE", "{problem}");
    wait_for_problem(&node, &job, "no response from http://127.0.0.1:");
    node.put("during", b"the hang");
    assert_eq!(node.value("during").unwrap(), b"the hang");

    store.proxy.heal();
    let second = node.finish(&job);
    assert_eq!(second["state"], "succeeded", "{second}");
    node.run(
        "/v1/backups/verify",
        &json!({ "url": URL, "id": first["backup"] }),
    );
}

#[test]
#[ignore = "needs SeaweedFS: `.ci/s3`"]
fn by_hand_upload_has_the_region_of_the_default_profile_and_the_checksum_for_object_lock() {
    let store = Store::start();
    let file = store.path("config");
    fs::write(&file, "[profile default]\nregion=eu-west-1\n").unwrap();
    let config = ("AWS_CONFIG_FILE", file.to_str().unwrap());
    let node = Node::start(&store, "node", &[KEYS[0], KEYS[1], config]);
    node.run("/v1/backups", &target());
    let head = store.proxy.last_upload();
    let found = ["/eu-west-1/s3/", "x-amz-checksum-sha256: "].map(|text| head.contains(text));
    assert_eq!(found, [true, true], "{head}");
}

#[test]
#[ignore = "needs SeaweedFS: `.ci/s3`"]
fn by_hand_backup_continues_after_throttling_and_after_a_conflicting_operation() {
    let store = Store::start();
    let node = Node::start(&store, "node", KEYS);
    store
        .proxy
        .inject("PUT /backups/site/parts/", Fault::Status(429));
    let job = node.begin("/v1/backups", &target());
    wait_for_problem(&node, &job, "429 Too Many Requests");
    store
        .proxy
        .inject("PUT /backups/site/parts/", Fault::Status(409));
    wait_for_problem(&node, &job, "OperationAborted");
    store.proxy.heal();
    assert_eq!(node.finish(&job)["state"], "succeeded");
}

#[test]
#[ignore = "needs SeaweedFS: `.ci/s3`"]
fn by_hand_points_outlast_a_store_that_hangs_or_refuses_them() {
    let store = Store::start();
    let node = Node::start(&store, "one", KEYS);
    let points = || node.get("/v1/backups/status")["points"].take();
    node.schedule_points();
    wait_until("the base is complete", || points()["newest_at"].is_u64());
    for (key, text, fault) in [
        ("hang", "HTTP", Fault::Hang),
        ("refusal", "PUT", Fault::Status(403)),
    ] {
        store.proxy.inject(text, fault);
        node.put(key, b"written meanwhile");
        wait_until("the points have stopped", || {
            points()["age_seconds"].as_u64() >= Some(3)
        });
        assert_eq!(node.value(key).unwrap(), b"written meanwhile");
        let stopped_at = points()["newest_at"].as_u64().unwrap();
        store.proxy.heal();
        wait_until("the points continue", || {
            points()["newest_at"].as_u64() > Some(stopped_at + 3000)
        });
    }
    let other = Node::start(&store, "other", KEYS);
    assert_eq!(other.run("/v1/backups/restore", &target())["keys"], 2);
}
