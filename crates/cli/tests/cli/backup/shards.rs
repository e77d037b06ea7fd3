//! Backups, rescues and recoveries of strong namespaces that split.

use std::collections::BTreeMap;

use super::cluster::start_cluster;
use super::{Site, entries, get, key, latest_job, put_keys, value};
use crate::cluster::wait_until;
use crate::support::{Server, ringwood, run, spawn_piped};

const KEYS: usize = 200;
const OLD_LEN: usize = 4000;
const NEW_LEN: usize = 10;
const LAST_LEN: usize = 20;

#[track_caller]
fn assert_values(node: &Server, namespace: &str, len: usize) {
    let found = entries(node, namespace).into_iter();
    let found = BTreeMap::from_iter(found.map(|(key, mut entry)| (key, entry["value"].take())));
    let expected = (0..KEYS).map(|number| (key(number), value(number, len).into()));
    assert!(found.into_iter().eq(expected), "{namespace} differs");
}

#[test]
#[ignore = "slow"]
fn backup_4_cut_survives_a_split_and_a_lost_leader_and_the_disks_stay_usable() {
    let site = Site::new();
    let mut nodes = start_cluster(&site, "n", 3);
    site.run(&nodes[0], "namespace create s --mode strong --shards auto");
    site.run(&nodes[0], "namespace split s");
    put_keys(&nodes[0], "s", 0..KEYS, OLD_LEN);
    let leader = get(&nodes[0], "/v1/cluster")["leader"].take();
    let lost: usize = leader.as_str().unwrap()[1..].parse().unwrap();
    let leader = nodes.remove(lost);

    let create = spawn_piped(&mut nodes[0].command(&site.words("backup create URL --rate 64KiB")));
    wait_until("the cut is taken", || {
        latest_job(&nodes[0])["bytes"].as_u64() > Some(0)
    });
    put_keys(&nodes[0], "s", 0..KEYS, NEW_LEN);
    site.run(&nodes[0], "namespace split s");
    drop(leader);
    let created = create.wait_with_output().unwrap();
    assert!(created.status.success(), "{created:?}");

    // A second cut would have the new values.
    site.run(&nodes[0], "restore URL -n s --as restored");
    assert_values(&nodes[0], "restored", OLD_LEN);

    // The retired parents are still on the disks, with earlier values.
    put_keys(&nodes[0], "s", 0..KEYS, LAST_LEN);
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
    assert_values(&new, "s", LAST_LEN);

    let survivor = &directories[usize::from(lost == 0)];
    run(ringwood(&["recover", "--yes", "--data-dir"]).arg(survivor)).assert_ok();
    nodes[0].restart();
    assert_values(&nodes[0], "s", LAST_LEN);
}

/// Returns the sorted numbers of keys in the serving shards of a namespace.
fn keys_by_shard(node: &Server, namespace: &str) -> Vec<Option<u64>> {
    let reply = get(node, "/v1/cluster/shards");
    let rows = reply["shards"].as_array().unwrap().iter();
    let serving = rows.filter(|row| row["namespace"] == namespace && row["role"] == "serving");
    let mut counts = Vec::from_iter(serving.map(|row| row["keys"].as_u64()));
    counts.sort_unstable();
    counts
}

#[test]
#[ignore = "slow"]
fn restore_of_a_backup_or_a_rescue_keeps_the_shards() {
    let site = Site::new();
    let mut old = start_cluster(&site, "old", 1).remove(0);
    for name in ["hash", "range"] {
        site.run(
            &old,
            &format!("namespace create {name} --mode strong --shards auto --partitioning {name}"),
        );
        put_keys(&old, name, 0..KEYS, NEW_LEN);
        site.run(&old, &format!("namespace split {name}"));
    }
    site.run(&old, "namespace split range");
    let assert_restored = |node: &Server, name: &str| {
        assert_values(node, name, NEW_LEN);
        wait_until("each of four shards has a share of the keys", || {
            let counts = keys_by_shard(node, name);
            counts.len() == 4 && counts[0] > Some(KEYS as u64 / 5)
        });
    };
    site.run(&old, "backup create URL");
    site.run(&old, "restore URL -n range --as copy");
    assert_restored(&old, "copy");

    old.kill();
    let rescue = run(ringwood(&site.words("-o json backup rescue URL")).arg(site.path("old0")));
    let id = rescue.assert_ok().json()["backup"]["id"].take();
    let restore = format!("restore URL --id {}", id.as_str().unwrap());
    let new = start_cluster(&site, "new", 1).remove(0);
    site.run(&new, &restore);
    assert_restored(&new, "range");
    assert_eq!(keys_by_shard(&new, "hash").len(), 2);

    let standalone = site.node("standalone");
    site.run(&standalone, &restore);
    assert_values(&standalone, "range", NEW_LEN);
}
