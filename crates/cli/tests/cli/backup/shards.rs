//! Backups, rescues and recoveries of a strong namespace that splits on three nodes.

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
