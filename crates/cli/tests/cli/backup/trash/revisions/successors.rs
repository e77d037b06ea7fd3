//! The successor of a lost cluster continues above the revisions that it has never seen.

use super::{Clients, NAMES, Site, etcd_put, run_random_history};
use crate::cluster::free_address;
use crate::support::{Server, ringwood, run};

/// Starts a cluster of one node in the directory `name`, and returns it with the URL of its etcd port.
fn start(site: &Site, name: &str) -> (Server, String) {
    let (etcd, peer) = (free_address(), free_address());
    let flags = [
        "--partitions=8",
        "--name=n1",
        "--etcd-listen",
        &etcd,
        "--peer-listen",
        &peer,
    ];
    let node = Server::start_with(&site.path(name), &flags);
    (node, format!("http://{etcd}"))
}

/// Runs a short random history in the directory `lost`, after which both names exist.
fn start_with_history(site: &Site, seed: u64) -> (Server, Clients) {
    let mut nodes = [start(site, "lost").0];
    let clients = run_random_history(site, &mut nodes, seed, 5);
    let [node] = nodes;
    for name in NAMES {
        let created = node.run(&["namespace", "create", name, "--mode", "strong"]);
        assert!(matches!(created.code, 0 | 4), "{created:?}");
    }
    (node, clients)
}

/// Restores a new backup in the cluster that has taken it.
fn roll_back(site: &Site, node: &Server, options: &str) {
    site.back_up(node);
    site.run(node, &format!("restore URL --overwrite --yes{options}"));
}

/// Checks the revisions of both names. Their keys may have been rolled back.
fn check(clients: &mut Clients, node: &Server, step: &str) {
    clients.steps.push(step.to_owned());
    clients.values.clear();
    for name in NAMES {
        clients.check(node, name);
    }
}

/// Stops the node, and recovers a copy of its directory as `recovered`.
fn recover_copy(site: &Site, node: Server) {
    assert_eq!(node.stop(), Some(0));
    let (from, to) = (site.path("lost"), site.path("recovered"));
    run(ringwood(&["checkpoint"]).args([&from, &to])).assert_ok();
    run(ringwood(&["recover", "--yes", "--data-dir"]).arg(&to)).assert_ok();
}

#[test]
#[ignore = "slow"]
fn recovery_exceeds_a_random_history_and_a_later_restore() {
    let site = Site::new();
    let (node, mut clients) = start_with_history(&site, 4);
    recover_copy(&site, node);
    let (lost, _) = start(&site, "lost");
    roll_back(&site, &lost, "");
    check(&mut clients, &lost, "restore in the lost cluster");
    drop(lost);
    check(&mut clients, &start(&site, "recovered").0, "recover");
}

#[test]
#[ignore = "slow"]
fn restore_into_another_cluster_exceeds_a_random_history_and_a_later_restore() {
    let site = Site::new();
    let (lost, mut clients) = start_with_history(&site, 5);
    roll_back(&site, &lost, "");
    check(&mut clients, &lost, "restore in the lost cluster");
    drop(lost);
    let (node, _) = start(&site, "new");
    site.run(&node, "restore URL");
    check(&mut clients, &node, "restore into another cluster");
}

/// A restore starts above the highest generation of its cluster, whichever name has used that.
#[test]
#[ignore = "slow"]
fn restore_into_another_cluster_exceeds_the_generations_of_a_purged_namespace() {
    let site = Site::new();
    let lost = Server::start_with(&site.path("lost"), &["--partitions=8"]);
    for name in NAMES {
        site.run(&lost, &format!("namespace create {name} --mode strong"));
    }
    roll_back(&site, &lost, " -n a --as purged --generation-margin 100");
    site.run(&lost, "namespace drop purged --purge --yes");
    roll_back(&site, &lost, "");
    let mut clients = Clients::default();
    check(&mut clients, &lost, "restore in the lost cluster");
    let node = Server::start_with(&site.path("new"), &["--partitions=8"]);
    site.run(&node, "restore URL");
    check(&mut clients, &node, "restore into another cluster");
}

#[test]
#[ignore = "slow"]
fn recovery_raises_the_etcd_revisions_of_a_name_that_the_survivor_does_not_know() {
    for has_register in [false, true] {
        let site = Site::new();
        let (node, _) = start(&site, "lost");
        if has_register {
            // The reuse of a name stores the register of etcd's revisions.
            let create = "create a --mode strong";
            for command in [create, "drop a --yes", create] {
                site.run(&node, &format!("namespace {command}"));
            }
        }
        recover_copy(&site, node);
        let (lost, etcd) = start(&site, "lost");
        let shown = [(); 5].map(|()| etcd_put(&etcd))[4];
        drop(lost);
        let (_node, etcd) = start(&site, "recovered");
        let revision = etcd_put(&etcd);
        assert!(
            (shown + 1..1 << 37).contains(&revision),
            "{revision} follows {shown}"
        );
    }
}
