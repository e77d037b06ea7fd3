//! Backup, verification, restore and rescue of strong namespaces.

use std::time::Duration;

use ringwood_env::{FaultyDisk, Random, SeededRandom};
use ringwood_lsm::Options;
use ringwood_node::{Node, PartitionCount, StoppedCluster, TimeInUse};
use ringwood_server::ServerConfig;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::Running;
use crate::client::Client;

const PATIENCE: Duration = Duration::from_secs(30);
const ACCOUNTS: usize = 8;

fn start(partitions: u32) -> Running {
    let directory = tempfile::tempdir().unwrap();
    let mut settings = crate::settings(&directory);
    settings.partitions = PartitionCount::new(partitions);
    Running::over(
        Node::open(settings).unwrap(),
        directory,
        ServerConfig::default(),
    )
}

async fn post(client: &mut Client, path: &str, body: Value) -> Value {
    let answer = client.json("POST", path, &body).await;
    assert!(answer.status < 300, "{path}: {}", answer.json());
    answer.json()
}

async fn create(client: &mut Client, policy: Value) {
    post(
        client,
        "/v1/namespaces",
        json!({"name": "bank", "policy": policy}),
    )
    .await;
}

/// Moves one unit between two accounts, which start at 0.
async fn transfer(client: &mut Client, step: usize) {
    let key = |account: usize| format!("a{}", account % ACCOUNTS);
    let change = |account, by| json!({"op": "increment", "key": key(account), "by": by});
    let body = json!({"then": [change(step, -1), change(3 * step + 1, 1)]});
    post(client, "/v1/namespaces/bank/txn", body).await;
}

async fn has_job_ended(client: &mut Client) -> bool {
    let job = client.get("/v1/backups/status").await.json()["jobs"][0].take();
    assert_ne!(job["state"], "failed", "{job}");
    job["state"] == "succeeded"
}

pub(crate) async fn run_job(client: &mut Client, path: &str, body: Value) {
    post(client, path, body).await;
    let until = Instant::now() + PATIENCE;
    while !has_job_ended(client).await {
        assert!(Instant::now() < until);
        sleep(Duration::from_millis(10)).await;
    }
}

/// Returns the balance and the generation of each account.
async fn accounts(client: &mut Client, namespace: &str) -> Vec<(i64, u64)> {
    let mut accounts = Vec::new();
    for account in 0..ACCOUNTS {
        let path = format!("/v1/namespaces/{namespace}/raw/a{account}");
        let answer = client.get(&path).await;
        let revision: u64 = answer
            .header("etag")
            .unwrap()
            .trim_matches('"')
            .parse()
            .unwrap();
        accounts.push((answer.json().as_i64().unwrap(), revision >> 48));
    }
    accounts
}

#[tokio::test]
async fn backup_4_restore_has_whole_transactions_its_locks_and_later_revisions() {
    let (server, target) = (start(4), tempfile::tempdir().unwrap());
    let url = format!("file://{}/backups", target.path().display());
    let client = &mut Client::connect(server.address).await;
    create(client, json!({"mode": "strong", "shards": 4})).await;
    for step in 0..ACCOUNTS {
        transfer(client, step).await;
    }
    let lease = json!({"ttl": 600, "for_key": "lock"});
    let lease = post(client, "/v1/namespaces/bank/leases", lease).await["lease"].take();
    post(
        client,
        "/v1/namespaces/bank/locks/lock",
        json!({"lease": lease}),
    )
    .await;

    let address = server.address;
    let load = tokio::spawn(async move {
        let client = &mut Client::connect(address).await;
        for step in 0..10_000 {
            transfer(client, step).await;
        }
    });
    run_job(client, "/v1/backups", json!({"url": url})).await;
    load.abort();
    run_job(client, "/v1/backups/verify", json!({"url": url})).await;

    let restore = json!({"url": url, "namespace": "bank", "new_name": "copy", "overwrite": true});
    for generation in [17, 18] {
        run_job(client, "/v1/backups/restore", restore.clone()).await;
        let restored = accounts(client, "copy").await;
        assert_eq!(restored.iter().map(|one| one.0).sum::<i64>(), 0);
        assert!(
            restored.iter().all(|one| one.1 == generation),
            "{restored:?}"
        );
    }
    assert_eq!(client.get("/v1/namespaces/copy/raw/lock").await.status, 200);

    let restore = json!({"url": url, "namespace": "bank", "new_name": "copy"});
    let refused = client.json("POST", "/v1/backups/restore", &restore).await;
    assert_eq!(refused.code(), "NAMESPACE_NOT_EMPTY");
}

#[tokio::test]
async fn restored_standby_is_a_primary_unless_it_was_loading() {
    let (server, target) = (start(2), tempfile::tempdir().unwrap());
    let url = format!("file://{}/backups", target.path().display());
    let client = &mut Client::connect(server.address).await;
    create(client, json!({"mode": "strong"})).await;
    for (name, is_loading) in [("bank", false), ("default", true)] {
        let path = format!("/v1/namespaces/{name}");
        assert_eq!(client.put(&format!("{path}/raw/k"), b"1").await.status, 204);
        let expected = client.get(&format!("{path}/role")).await.json()["current"].take();
        let role =
            json!({"state": "standby", "feeder": "mirror", "urls": [], "is_loading": is_loading});
        let body = json!({"expected": expected, "role": role});
        assert_eq!(
            client
                .json("PUT", &format!("{path}/role"), &body)
                .await
                .status,
            200
        );
    }
    run_job(client, "/v1/backups", json!({"url": url})).await;
    run_job(
        client,
        "/v1/backups/restore",
        json!({"url": url, "overwrite": true}),
    )
    .await;

    assert_eq!(client.get("/v1/namespaces/bank/raw/k").await.json(), 1);
    assert_eq!(
        client.put("/v1/namespaces/bank/raw/k", b"2").await.status,
        204
    );
    client
        .get("/kv/k")
        .await
        .assert_problem(503, "NAMESPACE_LOADING");
    let path = "/v1/namespaces/default/role";
    let expected = client.get(path).await.json()["current"].take();
    let body = json!({"expected": expected, "role": {"state": "primary"}});
    assert_eq!(client.json("PUT", path, &body).await.status, 200);
    assert_eq!(client.get("/kv/k").await.json(), 1);
}

#[tokio::test]
async fn rescued_directory_restores_into_a_node_with_fewer_partitions_than_shards() {
    let (server, target) = (start(4), tempfile::tempdir().unwrap());
    let url = format!("file://{}/backups", target.path().display());
    let mut client = Client::connect(server.address).await;
    create(&mut client, json!({"mode": "strong", "shards": 4})).await;
    for step in (0..ACCOUNTS).chain([1, 1, 2]) {
        transfer(&mut client, step).await;
    }
    let expected = accounts(&mut client, "bank").await;
    let written_at = server.node.now();
    TimeInUse::default().refresh(&server.node);
    let checkpoint = target.path().join("checkpoint");
    server.node.engine().checkpoint(&checkpoint).unwrap();
    let directories = [Options::new(checkpoint)];
    let stopped_at = StoppedCluster::open(&directories).unwrap().stopped_at();
    assert!(stopped_at >= Some(written_at - 60_000), "{stopped_at:?}");
    let mut ignore = |_, _| ();
    let rescued = ringwood_admin::backup::rescue(&directories, &url, None, false, &mut ignore);
    assert_eq!(rescued.await.unwrap().shards_missing, 0);

    let server = start(2);
    let client = &mut Client::connect(server.address).await;
    let restore = json!({"url": url, "generation_margin": 99});
    run_job(client, "/v1/backups/restore", restore).await;
    let expected = Vec::from_iter(expected.into_iter().map(|(balance, _)| (balance, 100)));
    assert_eq!(accounts(client, "bank").await, expected);
    assert_eq!(
        client.get("/v1/namespaces/bank").await.json()["policy"]["shards"],
        2
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn overwrite_that_does_not_fit_changes_nothing_and_offers_to_restore_in_place() {
    let (disk, target) = (FaultyDisk::new(1), tempfile::tempdir().unwrap());
    let server = crate::disk::serving(&disk, ServerConfig::default());
    let url = format!("file://{}/backups", target.path().display());
    let client = &mut Client::connect(server.address).await;
    let random = SeededRandom::new(1);
    for key in 0..40 {
        let value = Vec::from_iter((0..2000).flat_map(|_| random.next_u64().to_le_bytes()));
        assert_eq!(client.put(&format!("/kv/{key}"), &value).await.status, 204);
    }
    run_job(client, "/v1/backups", json!({"url": url})).await;
    client.put("/kv/later", b"").await;

    // The disk fills during the restore, but still has room for the writes of clients.
    let restore = json!({"url": url, "overwrite": true, "rate": 64 << 10});
    post(client, "/v1/backups/restore", restore.clone()).await;
    let until = Instant::now() + PATIENCE;
    let failed = loop {
        leave_little_space(&disk, &server.node);
        let job = client.get("/v1/backups/status").await.json()["jobs"][0].take();
        if job["state"] != "running" || Instant::now() > until {
            break job;
        }
        sleep(Duration::from_millis(50)).await;
    };
    assert!(
        failed["error"].to_string().contains("--in-place"),
        "{failed}"
    );
    assert_eq!(server.node.namespace_admin().all_with_hidden().len(), 1);
    assert_eq!(client.get("/kv/later").await.status, 200);

    leave_little_space(&disk, &server.node);
    let refused = client.json("POST", "/v1/backups/restore", &restore).await;
    assert_eq!(refused.code(), "DISK_FULL");
}

/// Waits until the trash has exactly these entries.
pub(crate) async fn await_trash(client: &mut Client, expected: &[&str]) {
    let until = Instant::now() + PATIENCE;
    loop {
        let trash = client.get("/v1/trash").await.json();
        let entries = trash["namespaces"].as_array().unwrap().iter();
        if Vec::from_iter(entries.map(|one| one["name"].as_str().unwrap())) == expected {
            return;
        }
        assert!(Instant::now() < until, "{trash}");
        sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn oldest_entry_of_the_trash_gives_its_space_to_a_restore() {
    const CAPACITY: u64 = 32 << 20;
    for mode in ["eventual", "strong"] {
        let disk = FaultyDisk::new(1);
        disk.set_capacity(Some(CAPACITY));
        let server = crate::disk::serving(&disk, ServerConfig::default());
        let target = tempfile::tempdir().unwrap();
        let url = format!("file://{}/backups", target.path().display());
        let client = &mut Client::connect(server.address).await;
        run_job(client, "/v1/backups", json!({"url": url})).await;
        disk.set_capacity(None);
        let random = SeededRandom::new(1);
        for (name, keys) in [("older", 100), ("newer", 2)] {
            client
                .create_namespace(&json!({"name": name, "policy": {"mode": mode}}))
                .await;
            let path = format!("/v1/namespaces/{name}");
            for key in 0..keys {
                let value =
                    Vec::from_iter((0..12_000).flat_map(|_| random.next_u64().to_le_bytes()));
                assert_eq!(
                    client
                        .put(&format!("{path}/raw/{key}"), &value)
                        .await
                        .status,
                    204
                );
            }
            assert_eq!(client.delete(&path).await.status, 200);
        }
        server.node.engine().flush().unwrap();
        leave_little_space(&disk, &server.node);
        run_job(
            client,
            "/v1/backups/restore",
            json!({"url": url, "overwrite": true}),
        )
        .await;
        fill_disk_until_eviction(&disk, &server.node).await;
        // An idle engine that has not noticed the shortage takes about 30 seconds.
        let until = Instant::now() + Duration::from_secs(20);
        loop {
            let engine = server.node.engine().statistics();
            let events = client.get("/v1/cluster/events").await.json().to_string();
            if engine.disk_available > Some(2 * engine.disk_headroom)
                && events.contains("a disk was nearly full")
            {
                break;
            }
            assert!(Instant::now() < until, "{mode}: {engine:?} {events}");
            sleep(Duration::from_millis(50)).await;
        }
        await_trash(client, &["default", "newer"]).await;
        client
            .json("PUT", "/v1/cluster/settings", &json!({"trash_period": 0.1}))
            .await;
        await_trash(client, &[]).await;
    }
}

/// Keeps the disk nearly full until the trash loses an entry. The engine frees other space in the
/// background, such as the log after a flush.
pub(crate) async fn fill_disk_until_eviction(disk: &FaultyDisk, node: &Node) {
    let until = Instant::now() + PATIENCE;
    while !node.is_reclaiming_trash() {
        assert!(Instant::now() < until, "{:?}", node.trash_space());
        leave_little_space(disk, node);
        sleep(Duration::from_millis(500)).await;
    }
}

/// Shrinks the disk until its free space is only slightly above the engine's headroom.
fn leave_little_space(disk: &FaultyDisk, node: &Node) {
    const AMPLE: u64 = 1 << 40;
    disk.set_capacity(Some(AMPLE));
    let engine = node.engine().statistics();
    let used = AMPLE - engine.disk_available.unwrap();
    disk.set_capacity(Some(used + engine.disk_headroom / 8 * 9));
}
