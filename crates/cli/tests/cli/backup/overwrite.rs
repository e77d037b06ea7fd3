//! `restore --overwrite` beside running clients: they see the old data or the new.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::thread;
use std::time::Duration;

use ringwood_testkit::http;
use serde_json::json;

use super::cluster::start_cluster_with;
use super::{Site, batch, contents, entries, get, key, latest_job, put_keys, status_page};
use crate::cluster::{free_address, wait_until};
use crate::support::{Ran, Server, ringwood, run, spawn_piped};
use crate::upgrade::redis_reply;

const OVERWRITE: &str = "restore URL --overwrite --yes";
/// Each partition adds a task to every job.
const FEW_PARTITIONS: &str = "--partitions=8";

/// Repeats a command while its shard has no leader, as on a loaded machine.
fn redis(address: &str, command: &str) -> String {
    let mut reply = String::new();
    wait_until("the shard has a leader", || {
        reply = redis_reply(address, command);
        !reply.starts_with("-TRYAGAIN") && !reply.starts_with("-LOADING")
    });
    reply
}

/// Returns the namespace and the generation of each shard, including those of hidden namespaces.
fn shards(node: &Server) -> Vec<(String, u64)> {
    let reply = get(node, "/v1/cluster/shards");
    let rows = reply["shards"].as_array().unwrap().iter();
    rows.map(|row| {
        (
            row["namespace"].as_str().unwrap().to_owned(),
            row["generation"].as_u64().unwrap(),
        )
    })
    .collect()
}

/// Restores beside a reader, a blocked pop and a blocked consumer of a stream.
fn assert_clients_follow_the_restore(site: &Site, node: &Server, address: &str) {
    let large = vec![7; 5 << 20];
    let send = |method, body: &[u8]| http::send(method, &node.url, "/kv/large", body).unwrap();
    wait_until("the large value is stored", || send("PUT", &large).0 == 204);
    for command in [
        "SET state saved",
        "RPUSH jobs job",
        "XADD log 1-1 f v",
        "XGROUP CREATE log g 0",
    ] {
        redis(address, command);
    }
    site.back_up(node);
    site.run(node, "delete large");
    for command in ["SET state current", "DEL jobs", "XGROUP SETID log g $"] {
        redis(address, command);
    }
    let waiters = ["BLPOP jobs 0", "XREADGROUP GROUP g c BLOCK 0 STREAMS log >"].map(|command| {
        let address = address.to_owned();
        thread::spawn(move || redis_reply(&address, command))
    });
    wait_until("both clients wait", || {
        redis(address, "INFO clients").contains("blocked_clients:2")
    });

    let mut seen = vec![redis(address, "GET state")];
    let mut restore = spawn_piped(&mut node.command(&site.words(OVERWRITE)));
    while restore.try_wait().unwrap().is_none() {
        seen.push(redis(address, "GET state"));
        thread::sleep(Duration::from_millis(5));
    }
    Ran::from(restore.wait_with_output().unwrap()).assert_ok();
    seen.push(redis(address, "GET state"));
    seen.dedup();
    assert_eq!(seen, ["current", "saved"]);
    assert_eq!(
        waiters.map(|one| one.join().unwrap()),
        ["jobs job", "log 1-1 f v"]
    );
    assert!(send("GET", b"").1 == large);
    site.run(node, "namespace purge redis --yes");
    assert_eq!(shards(node), [("redis".to_owned(), 17)]);
}

#[test]
#[ignore = "slow"]
fn clients_of_a_standalone_node_see_the_old_data_and_then_the_new() {
    let (site, address) = (Site::new(), free_address());
    let mut node = Server::start_with(
        &site.path("node"),
        &[FEW_PARTITIONS, "--resp-listen", &address],
    );
    assert_clients_follow_the_restore(&site, &node, &address);
    assert!(
        node.log()
            .contains("Overwrite of default, redis by the restore")
    );
    node.kill();
    node.restart();
    assert_eq!(redis(&address, "GET state"), "saved");
    site.fails(
        &node,
        "namespace drop default --yes",
        4,
        "cannot be dropped",
    );
}

#[test]
#[ignore = "slow"]
fn clients_of_a_cluster_see_the_old_data_and_then_the_new() {
    let (site, addresses) = (Site::new(), [(); 3].map(|()| free_address()));
    let mut nodes = start_cluster_with(&site, "n", 3, |at| {
        format!(" {FEW_PARTITIONS} --resp-listen {}", addresses[at])
    });
    assert_clients_follow_the_restore(&site, &nodes[0], &addresses[1]);

    // A node that misses a whole restore replaces its default namespace in one step.
    site.run(&nodes[0], "put later value");
    nodes[2].kill();
    wait_until("the remaining nodes restore", || {
        nodes[0].run(&site.words(OVERWRITE)).code == 0
    });
    nodes[2].restart();
    wait_until("the node has the restored keys", || {
        nodes[2].run(&["scan", "--keys-only"]).out == "large\n"
    });
}

#[test]
#[ignore = "slow"]
fn crash_cancellation_and_protection_leave_the_current_data() {
    let site = Site::new();
    let mut node = Server::start_with(&site.path("node"), &[FEW_PARTITIONS]);
    site.run(&node, "namespace create s --mode strong");
    put_keys(&node, "default", 0..60, 10_000);
    site.back_up(&node);
    put_keys(&node, "s", 0..3, 1);
    let current = contents(&node);
    let start = |node: &Server| {
        site.run(node, &format!("{OVERWRITE} --detach --rate 64KiB"));
        wait_until("the restore writes keys", || {
            latest_job(node)["phase"] == "load"
        });
    };

    start(&node);
    node.kill();
    node.restart();
    assert!(contents(&node) == current);
    assert_eq!(
        http::send("GET", &node.url, "/v1/namespaces/s~staged", b"")
            .unwrap()
            .0,
        404
    );
    site.run(&node, "backup cancel");
    assert!(contents(&node) == current);
    assert_eq!(shards(&node), [("s".to_owned(), 0)]);
    assert!(!status_page(&site, &node).contains("unfinished"));

    start(&node);
    http::call(
        "PUT",
        &node.url,
        "/v1/namespaces/s",
        r#"{"protected":true}"#,
    )
    .unwrap();
    site.fails(&node, "backup status --wait", 1, "protected")
        .assert_stderr("Nothing was changed");
    site.fails(&node, OVERWRITE, 4, "NAMESPACE_PROTECTED");
    assert_eq!(entries(&node, "s").len(), 3);
    assert_eq!(shards(&node), [("s".to_owned(), 0)]);
}

#[test]
#[ignore = "slow"]
fn staging_4_recovery_fails_the_restore_and_keeps_the_current_data() {
    let site = Site::new();
    let mut node = start_cluster_with(&site, "n", 1, |_| format!(" {FEW_PARTITIONS}")).remove(0);
    put_keys(&node, "default", 0..60, 10_000);
    site.back_up(&node);
    site.run(&node, "put later value");
    site.run(&node, &format!("{OVERWRITE} --detach --rate 64KiB"));
    wait_until("the restore writes keys", || {
        latest_job(&node)["phase"] == "load"
    });
    // A synced write also makes the metadata's commit index durable.
    site.run(&node, "put last value");
    node.kill();
    let recover = format!("recover --yes --data-dir {}", site.path("n0").display());
    run(&mut ringwood(&site.words(&recover))).assert_ok();
    node.restart();
    wait_until("the restore ends", || {
        latest_job(&node)["state"] != "running"
    });
    let error = latest_job(&node)["error"].to_string();
    assert!(error.contains("recovery"), "{error}");
    assert_eq!(entries(&node, "default").len(), 62);
}

#[test]
fn context_from_before_the_restore_covers_no_restored_version() {
    let site = Site::new();
    let node = Server::start_with(&site.path("node"), &[FEW_PARTITIONS]);
    site.run(&node, "namespace create carts --conflicts siblings");
    let read =
        |name| get(&node, &format!("/v1/namespaces/{name}/kv"))["items"][0]["context"].take();
    let contexts = ["default", "carts"].map(|name| {
        put_keys(&node, name, 0..1, 1);
        (name, read(name))
    });
    site.back_up(&node);
    site.run(&node, OVERWRITE);
    for (name, context) in contexts {
        assert!(context.is_string());
        if name == "carts" {
            let delete = format!(
                "-n carts delete {} --context={}",
                key(0),
                context.as_str().unwrap()
            );
            node.run(&site.words(&delete))
                .assert_stderr("another key or namespace");
        }
        let put = json!({"op": "put", "key": key(0), "value": "later", "context": context});
        batch(&node, name, [put].into_iter());
    }
    assert_eq!(entries(&node, "default")[&key(0)]["value"], "later");
    assert_eq!(
        entries(&node, "carts")[&key(0)]["values"]
            .as_array()
            .unwrap()
            .len(),
        2
    );
}

#[test]
fn tokens_and_their_functions_survive_only_with_keep_tokens() {
    let (site, address) = (Site::new(), free_address());
    let file = site.path("tokens");
    fs::write(&file, "0123456789abcdef0123456789abcdef").unwrap();
    fs::set_permissions(&file, Permissions::from_mode(0o600)).unwrap();
    let file = file.to_str().unwrap();
    let mut node = Server::start_with(
        &site.path("node"),
        &[
            FEW_PARTITIONS,
            "--resp-listen",
            &address,
            "--token-file",
            file,
        ],
    );
    let admin =
        |node: &Server, command: &str| site.json(node, &format!("--token-file {file} {command}"));
    // A namespace that is created after this one gets a tenant of its own.
    admin(&node, "namespace create redis-scripts --mode strong");
    admin(&node, "namespace create shop --mode strong");
    let token = admin(&node, "-n shop token create app --role admin");
    let secret = token["token"].as_str().unwrap();
    let call = |command: &str| {
        redis_reply(
            &address,
            &format!("AUTH {secret}\r\nSELECT shop\r\n{command}"),
        )
    };
    let library = r"#!lua name=lib\nredis.register_function('f', function() return 7 end)";
    assert_eq!(call(&format!("FUNCTION LOAD \"{library}\"")), "+OK +OK lib");
    admin(&node, "backup create URL");
    let dry_run = format!("--token-file {file} {OVERWRITE} --dry-run");
    let planned = site.run(&node, &dry_run).out;
    assert!(planned.contains("revokes any token"), "{planned}");

    for options in ["--keep-tokens", "--keep-tokens --in-place -n shop"] {
        admin(&node, &format!("{OVERWRITE} {options}"));
        assert_eq!(call("FCALL f 0"), "+OK +OK :7", "{options}");
    }
    node.kill();
    node.restart();
    assert_eq!(call("FCALL f 0"), "+OK +OK :7");
    admin(&node, OVERWRITE);
    assert!(call("PING").starts_with("-WRONGPASS"));
}

#[test]
#[ignore = "slow"]
fn cycles_of_backup_and_restore_use_few_generations_of_a_range_namespace() {
    let site = Site::new();
    let node = start_cluster_with(&site, "n", 1, |_| format!(" {FEW_PARTITIONS}")).remove(0);
    site.run(
        &node,
        "namespace create r --mode strong --shards auto --partitioning range",
    );
    put_keys(&node, "r", 0..100, 10);
    site.run(&node, "namespace split r");
    for _ in 0..5 {
        site.back_up(&node);
        site.run(&node, OVERWRITE);
    }
    // Each cycle skips the margin of 16, starts a generation, and splits once.
    assert_eq!(
        shards(&node)
            .into_iter()
            .map(|(_, generation)| generation)
            .max(),
        Some(1 + 5 * 18)
    );
    assert_eq!(entries(&node, "r").len(), 100);
}
