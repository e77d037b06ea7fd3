//! Ambiguous HTTP replies of an S3 server or of a proxy in front of it.

mod bucket;

use ringwood_env::SeededRandom;
use ringwood_testkit::http;

use self::bucket::{Bucket, Fault, NAME};
use super::{Site, put_keys};
use crate::cluster::wait_until;
use crate::support::{Server, dev};

/// The number of times that the node's S3 client sends a request before it reports a failure.
const ATTEMPTS: usize = 2;

/// Starts a bucket, and a node that can reach no other store.
fn start() -> (Bucket, Site, Server) {
    let (bucket, mut site) = (Bucket::start(), Site::new());
    site.url = format!("s3://{NAME}");
    let mut launch = dev(&site.path("node"));
    launch.add_flags(&["--partitions=1"]);
    launch.add_settings([
        "limits.value_len=13MiB",
        "storage.log_segment_len=32MiB",
        "storage.memory_budget=256MiB",
    ]);
    launch.environment.clear();
    launch.set_variable("HOME", site.path("home"));
    launch.set_variable("AWS_ACCESS_KEY_ID", "test-id");
    launch.set_variable("AWS_SECRET_ACCESS_KEY", "test-secret");
    launch.set_variable("AWS_MAX_ATTEMPTS", ATTEMPTS.to_string());
    for variable in ["AWS_ENDPOINT_URL", "AWS_METADATA_ENDPOINT"] {
        launch.set_variable(variable, format!("http://{}", bucket.address));
    }
    (bucket, site, Server::launch(launch))
}

#[test]
#[ignore = "slow"]
fn foreign_404_for_any_read_of_its_plan_does_not_prune_the_kept_backup() {
    let (bucket, site, node) = start();
    put_keys(&node, "default", 0..1, 10);
    let plan = format!("catalog/{}.plan", site.back_up(&node));
    let before = bucket.names();
    for skipped in 0.. {
        let mut faults = vec![None; skipped];
        faults.push(Some(Fault::ForeignNotFound));
        bucket.inject("GET", &plan, &faults);
        let ran = node.run(&site.words("backup prune URL --keep 1"));
        assert_eq!(bucket.names(), before, "read {skipped}: {ran:?}");
        if !bucket.state().faults.is_empty() {
            assert!(ran.code == 0 && skipped > 0, "{ran:?}");
            break;
        }
    }
}

#[test]
#[ignore = "slow"]
fn outage_during_a_ranged_read_marks_no_point_as_damaged() {
    let (bucket, site, node) = start();
    site.run(&node, "backup schedule URL --every 200ms --keep-for 1h");
    let has_record = |name: &String| name.contains("/records/");
    wait_until("the base has a point", || {
        bucket.names().iter().any(has_record)
    });
    put_keys(&node, "default", 0..1, 10);
    // Only a pack has no further folder below its chain. The record of its point has the same number.
    let mut pack = None;
    wait_until("a point has the key", || {
        let names = bucket.names();
        let is_pack = |name: &&String| name.starts_with("points/") && name.split('/').count() == 3;
        pack = names.iter().rfind(is_pack).cloned();
        let number = pack.as_ref().and_then(|name| name.split('/').nth(2));
        let record = number.map(|number| format!("/records/{}", &number[..8]));
        record.is_some_and(|record| names.iter().any(|name| name.contains(&record)))
    });
    site.run(&node, "backup schedule --off");

    bucket.inject("GET", &pack.unwrap(), &[Some(Fault::LostReply); ATTEMPTS]);
    site.run(&node, "backup verify URL");
    assert!(bucket.state().faults.is_empty());
    assert!(bucket.names().iter().all(|name| !name.contains(".gap-")));
}

#[test]
#[ignore = "slow"]
fn backup_succeeds_although_the_reply_that_completes_an_upload_is_lost() {
    let (bucket, site, node) = start();
    // Random bytes do not compress, so this value needs two parts of 5 MiB and a short third one.
    let mut value = vec![0; 11 << 20];
    SeededRandom::new(1).fill(&mut value);
    wait_until("the value is stored", || {
        http::send("PUT", &node.url, "/kv/large", &value).is_ok_and(|(status, _)| status < 300)
    });
    // The first request begins the upload, and the second one completes it.
    bucket.inject("POST", "data/", &[None, Some(Fault::LostReply)]);
    site.back_up(&node);
    assert!(bucket.state().faults.is_empty());
    assert_eq!(site.json(&node, "backup verify URL")["keys"], 1);
}

#[test]
#[ignore = "slow"]
fn missing_object_is_found_behind_a_proxy_that_replaces_every_404() {
    let (bucket, site, node) = start();
    bucket.state().hides_codes = true;
    put_keys(&node, "default", 0..1, 10);
    let mark = format!("catalog/{}.damaged", site.back_up(&node));
    let mut names = bucket.names().into_iter();
    let segment = names.find(|name| name.starts_with("data/")).unwrap();
    let removed = bucket.state().objects.remove_entry(&segment);
    site.fails(&node, "backup verify URL", 1, "is missing");
    assert!(bucket.names().contains(&mark));

    // The mark is empty, so the store rejects the range with which the node looks for it.
    bucket.state().objects.extend(removed);
    site.run(&node, "backup verify URL");
    assert!(!bucket.names().contains(&mark));
}
