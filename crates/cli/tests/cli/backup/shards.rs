//! Backups of a strong namespace whose shards are copied by three nodes.

use std::collections::BTreeMap;

use super::cluster::start_cluster;
use super::{Site, entries, get, key, latest_job, put_keys, value};
use crate::cluster::wait_until;
use crate::support::{Server, spawn_piped};

const KEYS: usize = 200;
const OLD_LEN: usize = 2000;
const NEW_LEN: usize = 10;

#[track_caller]
fn assert_values(node: &Server, namespace: &str, len: usize) {
    let found = entries(node, namespace).into_iter();
    let found = BTreeMap::from_iter(found.map(|(key, mut entry)| (key, entry["value"].take())));
    let expected = (0..KEYS).map(|number| (key(number), value(number, len).into()));
    assert!(found.into_iter().eq(expected), "{namespace} differs");
}

#[test]
fn backup_4_cut_survives_the_loss_of_a_leader() {
    let site = Site::new();
    let mut nodes = start_cluster(&site, "n", 3);
    site.run(&nodes[0], "namespace create s --mode strong --shards 4");
    put_keys(&nodes[0], "s", 0..KEYS, OLD_LEN);
    let leader = get(&nodes[0], "/v1/cluster")["leader"].take();
    let leader = nodes.remove(leader.as_str().unwrap()[1..].parse().unwrap());

    let create = spawn_piped(&mut nodes[0].command(&site.words("backup create URL --rate 32KiB")));
    wait_until("the cut is taken", || {
        latest_job(&nodes[0])["bytes"].as_u64() > Some(0)
    });
    put_keys(&nodes[0], "s", 0..KEYS, NEW_LEN);
    drop(leader);
    let created = create.wait_with_output().unwrap();
    assert!(created.status.success(), "{created:?}");

    // A second cut would have the new values.
    site.run(&nodes[0], "restore URL -n s --as restored");
    assert_values(&nodes[0], "restored", OLD_LEN);
}
