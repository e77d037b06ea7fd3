//! Large values in the backup, the rescue and the restore of a cluster.

use std::fs;

use super::Site;
use super::cluster::start_cluster;
use crate::large::{LEN, value, values};
use crate::support::{Server, ringwood, run};

#[test]
#[ignore = "slow"]
fn large_values_of_a_cluster_are_backed_up_rescued_and_restored() {
    let site = Site::new();
    let mut nodes = start_cluster(&site, "n", 3);
    site.run(&nodes[0], "namespace create s --mode strong");
    site.run(&nodes[0], "namespace create carts --conflicts siblings");
    let namespaces = ["default", "s", "carts"];
    for (seed, namespace) in (1..).zip(namespaces) {
        fs::write(site.path("in"), value(seed)).unwrap();
        let file = site.path("in").display().to_string();
        site.run(&nodes[0], &format!("-n {namespace} put k --file {file}"));
    }
    site.back_up(&nodes[0]);
    let incremental = site.back_up(&nodes[1]);
    let list = site.json(&nodes[0], "backup list URL");
    let uploaded = |at: usize| list["backups"][at]["uploaded_bytes"].as_u64().unwrap();
    assert!(
        uploaded(0).abs_diff(uploaded(1)) >= 3 * LEN as u64,
        "{list}"
    );
    site.run(&nodes[2], "backup prune URL --keep 1");
    site.run(&nodes[2], "backup verify URL");

    nodes.iter_mut().for_each(Server::kill);
    let mut rescue = ringwood(&site.words("-o json backup rescue URL"));
    let rescued = run(rescue.args(["n0", "n1", "n2"].map(|name| site.path(name)))).assert_ok();
    let rescued = rescued.json()["backup"]["id"].as_str().unwrap().to_owned();

    let limited = Server::start_with(&site.path("limited"), &["--set", "limits.object_len=2MiB"]);
    let restore = format!("restore URL --id {incremental}");
    site.fails(&limited, &restore, 2, "raise `limits.object_len`");
    for id in [incremental, rescued] {
        let copy = site.node(&id);
        site.run(&copy, &format!("restore URL --id {id}"));
        for (seed, namespace) in (1..).zip(namespaces) {
            assert!(
                values(&copy, namespace, "k") == [value(seed)],
                "{id} {namespace}"
            );
        }
    }
}
