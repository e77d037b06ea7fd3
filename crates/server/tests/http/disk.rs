//! Disks that are full, slow or broken.

use std::sync::Arc;
use std::time::Duration;

use ringwood_env::FaultyDisk;
use ringwood_env::faulty::{Class, Delay, Failure, Fault, FaultPlan, Operation};
use ringwood_node::Node;
use ringwood_server::{Limits, ServerConfig};

use crate::client::Client;
use crate::{Running, config_with, settings, started};

fn node_on(disk: &FaultyDisk) -> Node {
    let mut settings = settings(&tempfile::tempdir().unwrap());
    settings.engine.path = "store".into();
    settings.engine.disk = Arc::new(disk.clone());
    settings.engine.log_segment_len = 256 << 10;
    settings.engine.memory_budget = 2 << 20;
    Node::open(settings).unwrap()
}

pub(crate) fn serving(disk: &FaultyDisk, config: ServerConfig) -> Running {
    Running::over(node_on(disk), tempfile::tempdir().unwrap(), config)
}

#[tokio::test(flavor = "multi_thread")]
async fn full_disk_rejects_puts_until_space_is_free() {
    let disk = FaultyDisk::new(1);
    let server = serving(&disk, ServerConfig::default());
    let mut client = Client::connect(server.address).await;
    assert_eq!(client.put("/kv/before", b"x").await.status, 204);
    disk.set_capacity(Some(0));
    // Writes still succeed while the log and the memtable have space.
    let mut refused = None;
    for n in 0..2000 {
        let answer = client.put(&format!("/kv/{n}"), &[0; 4096]).await;
        if answer.status != 204 {
            refused = Some((n, answer));
            break;
        }
    }
    let (n, answer) = refused.expect("something must not fit");
    let expected = (507, "DISK_FULL".to_owned(), "not_applied".to_owned());
    assert_eq!(answer.refusal(), expected);
    assert_eq!(answer.json()["retryable"], true);
    assert_eq!(client.get(&format!("/kv/{n}")).await.status, 404);
    assert_eq!(client.get("/kv/before").await.body, b"x", "reads go on");
    assert_eq!(
        client.delete("/kv/before").await.status,
        204,
        "deletes go on"
    );
    let ready = client.get("/readyz").await;
    assert_eq!(ready.status, 200, "it serves reads and deletes");
    let told = String::from_utf8(ready.body).unwrap();
    assert!(told.starts_with("ready, but the disk is full"), "{told}");
    let node = client.get("/v1/cluster/nodes/self").await.json();
    assert_eq!(node["state"], "disk_full");
    assert!(node["state_since"].as_u64() >= node["started_at"].as_u64());
    disk.set_capacity(None);
    let mut taken = false;
    for _ in 0..100 {
        taken = client.put("/kv/after", b"x").await.status == 204;
        if taken {
            break;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert!(taken, "writing resumes by itself");
    assert_eq!(client.get("/readyz").await.body, b"ready\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn killed_server_restarts_on_a_completely_full_disk() {
    let disk = FaultyDisk::new(1);
    let server = serving(&disk, ServerConfig::default());
    let mut client = Client::connect(server.address).await;
    assert_eq!(client.put("/kv/before", b"x").await.status, 204);
    let disk = disk.image(0);
    disk.set_capacity(Some(0));
    let server = serving(&disk, ServerConfig::default());
    let mut client = Client::connect(server.address).await;
    assert_eq!(client.get("/kv/before").await.body, b"x");
    let answer = client.put("/kv/after", b"x").await;
    let expected = (507, "DISK_FULL".to_owned(), "not_applied".to_owned());
    assert_eq!(answer.refusal(), expected);
    let ready = client.get("/readyz").await;
    assert_eq!(ready.status, 200);
    assert!(ready.body.starts_with(b"ready, but the disk is full"));
    disk.set_capacity(None);
    assert_eq!(client.put("/kv/after", b"x").await.status, 204);
    assert_eq!(client.delete("/kv/before").await.status, 204);
    assert_eq!(client.get("/readyz").await.body, b"ready\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn disk_write_failure_has_an_unknown_outcome_and_stops_only_writes() {
    let disk = FaultyDisk::new(1);
    let server = serving(&disk, ServerConfig::default());
    let mut client = Client::connect(server.address).await;
    client.put("/kv/before", b"x").await;
    let failure = Failure::for_good(Class::Writes, 1, Fault::Io);
    disk.set_plan(FaultPlan::fail(failure));
    let answer = client.put("/kv/a", b"x").await;
    let expected = (500, "OUTCOME_UNKNOWN".to_owned(), "unknown".to_owned());
    assert_eq!(answer.refusal(), expected);
    let answer = client.put("/kv/b", b"x").await;
    let expected = (503, "STORE_FAILED".to_owned(), "not_applied".to_owned());
    assert_eq!(answer.refusal(), expected);
    assert_eq!(answer.json()["retryable"], false);
    assert_eq!(client.get("/kv/before").await.body, b"x");
    let ready = client.get("/readyz").await;
    ready.assert_problem(503, "STORE_FAILED");
    assert_eq!(client.get("/livez").await.status, 200);
    let node = client.get("/v1/cluster/nodes/self").await.json();
    assert_eq!(node["state"], "failed");
    assert!(!node["failure"].as_str().unwrap().is_empty());
    let metrics = String::from_utf8(client.get("/metrics").await.body).unwrap();
    assert!(metrics.contains("\nringwood_store_failed 1\n"));
}

/// Delays every matching disk call by the given time.
pub(crate) fn slow(disk: &FaultyDisk, on: Class, by: Duration) {
    disk.on_delay(std::thread::sleep);
    disk.set_plan(FaultPlan {
        delays: vec![Delay {
            on,
            suffix: "",
            chance: 1.0,
            by,
        }],
        ..FaultPlan::default()
    });
}

#[tokio::test] // one thread, so that a blocking call would stall all requests
async fn slow_disk_read_does_not_stall_other_requests() {
    let disk = FaultyDisk::new(1);
    let node = node_on(&disk);
    let server = Running::over(
        node.clone(),
        tempfile::tempdir().unwrap(),
        ServerConfig::default(),
    );
    let mut client = Client::connect(server.address).await;
    client.put("/kv/cold", b"x").await;
    node.engine().flush().unwrap();
    drop(client);
    drop(node);
    server.stop().await;

    let server = serving(&disk, ServerConfig::default());
    let mut client = Client::connect(server.address).await;
    slow(
        &disk,
        Class::Only(Operation::Read),
        Duration::from_millis(300),
    );
    let mut reader = Client::connect(server.address).await;
    reader
        .send(&crate::client::request("GET", "/kv/cold", &[], b""))
        .await;
    tokio::time::sleep(Duration::from_millis(50)).await;
    let begun = tokio::time::Instant::now();
    for _ in 0..20 {
        assert_eq!(client.get("/livez").await.status, 200);
    }
    assert!(
        begun.elapsed() < Duration::from_millis(200),
        "{:?}",
        begun.elapsed()
    );
    assert_eq!(reader.answer(false).await.body, b"x");
    let metrics = String::from_utf8(client.get("/metrics").await.body).unwrap();
    let blocked = metrics
        .lines()
        .find(|line| line.starts_with("ringwood_requests_blocked_total"));
    assert_eq!(blocked, Some("ringwood_requests_blocked_total 1"));
}

#[tokio::test(flavor = "multi_thread")]
async fn write_that_misses_its_deadline_has_an_unknown_outcome() {
    let disk = FaultyDisk::new(1);
    let limits = Limits {
        request_timeout: Duration::from_millis(200),
        ..Limits::default()
    };
    let config = config_with(limits);
    let server = serving(&disk, config);
    let mut client = Client::connect(server.address).await;
    client.put("/kv/warm", b"x").await;
    slow(&disk, Class::Writes, Duration::from_millis(500));
    let answer = client.put("/kv/a", b"x").await;
    let expected = (504, "DEADLINE_EXCEEDED".to_owned(), "unknown".to_owned());
    assert_eq!(answer.refusal(), expected);
    disk.set_plan(FaultPlan::default());
    tokio::time::sleep(Duration::from_millis(600)).await;
    assert_eq!(client.get("/kv/a").await.body, b"x", "as it did here");
}

#[tokio::test(flavor = "multi_thread")]
async fn node_whose_strong_driver_is_blocked_is_not_ready() {
    let (server, mut client) = started().await;
    let (release, released) = std::sync::mpsc::channel::<()>();
    let strong = &server.ring.strong;
    let block = strong.inspect(move |_| tokio::task::block_in_place(|| released.recv()));
    let mut readiness_becomes = async |status| {
        for _ in 0..300 {
            if client.get("/readyz").await.status == status {
                return;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        panic!("/readyz never returned {status}");
    };
    tokio::join!(block, readiness_becomes(503));
    drop(release);
    readiness_becomes(200).await;
}
