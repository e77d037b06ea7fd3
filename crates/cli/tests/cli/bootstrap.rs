//! Nodes with identical flags found one cluster, and nodes with empty disks join it.

mod default_mode;
mod first_node;
mod partitions;
mod roles;
mod successor;

use std::fs;
use std::path::{Path, PathBuf};

use ringwood_testkit::http;
use serde_json::Value;

use crate::cluster::{free_address, wait_until};
use crate::support::Server;

/// Three nodes whose flags differ only in the directory and the ports.
struct Trio {
    directory: tempfile::TempDir,
    peers: [String; 3],
}

impl Trio {
    fn new() -> Self {
        Self {
            directory: tempfile::tempdir().unwrap(),
            peers: [(); 3].map(|()| free_address()),
        }
    }

    fn data_dir(&self, at: usize) -> PathBuf {
        self.directory.path().join(at.to_string())
    }

    fn start(&self, at: usize) -> Server {
        self.start_at(at, &self.peers[at], &[])
    }

    fn start_at(&self, at: usize, peer: &str, more: &[&str]) -> Server {
        let join = self.peers.join(",");
        let flags = [
            "--bootstrap-expect=3",
            "--join",
            &join,
            "--peer-listen",
            peer,
        ];
        Server::begin_at(
            &self.data_dir(at),
            &free_address(),
            &[&flags, more].concat(),
        )
    }
}

/// Returns the status code of a GET, or 0 if there is no response.
fn code(node: &Server, path: &str) -> u16 {
    http::send("GET", &node.url, path, &[]).map_or(0, |(status, _)| status)
}

fn status(node: &Server) -> Value {
    serde_json::from_str(&node.run(&["-o", "json", "status"]).out).unwrap_or_default()
}

/// Waits until the nodes serve as one cluster with three voters.
fn wait_for_one_cluster(nodes: &[Server; 3]) {
    for node in nodes {
        wait_until("the node is ready", || code(node, "/readyz") == 200);
    }
    wait_until("three nodes vote", || {
        let members = status(&nodes[0])["members"].take();
        let members = members.as_array().into_iter().flatten();
        members.map(|one| one["votes"] == true).eq([true; 3])
    });
    let clusters = nodes.each_ref().map(|node| status(node)["cluster"].take());
    for cluster in &clusters {
        assert!(cluster["cluster"].is_string(), "{cluster}");
        assert_eq!(cluster["cluster"], clusters[0]["cluster"]);
    }
}

fn has_store(data_dir: &Path) -> bool {
    data_dir.join("CURRENT").exists()
}

#[test]
#[ignore = "slow"]
fn nodes_that_are_killed_during_the_bootstrap_end_as_one_cluster() {
    let trio = Trio::new();
    let (third, first) = (trio.start(2), trio.start(0));
    // Two nodes are alive, but they neither found a cluster nor take writes.
    for node in [&first, &third] {
        wait_until("the node is alive", || code(node, "/livez") == 200);
        assert_eq!(code(node, "/readyz"), 503);
    }
    let put = ureq::put(format!("{}/kv/early", first.url)).config();
    let put = put.proxy(None).build().send_empty();
    assert!(matches!(put, Err(ureq::Error::StatusCode(503))), "{put:?}");
    let mut nodes = [first, trio.start(1), third];
    let record = |at: usize| fs::read(trio.data_dir(at).join("BOOTSTRAP")).ok();
    let undecided = record(0);
    let stores = || (0..3).filter(|&at| has_store(&trio.data_dir(at))).count();
    let moments: [&dyn Fn() -> bool; 3] = [
        &|| record(0) != undecided || stores() > 0,
        &|| stores() > 0,
        &|| stores() == 3,
    ];
    for has_come in moments {
        wait_until("the bootstrap advances", has_come);
        nodes.iter_mut().for_each(Server::kill);
        nodes.iter_mut().for_each(Server::begin_restart);
    }
    wait_for_one_cluster(&nodes);
    // The first topology is fully replicated, so no node was ever the only replica.
    let cluster = status(&nodes[0])["cluster"].take();
    for count in ["partitions_under_replicated", "moves", "rebuilding"] {
        assert_eq!(cluster[count], 0, "{cluster}");
    }
    assert_eq!(nodes[0].run(&["put", "k", "v"]).code, 0);
    nodes[0].kill();
    assert_eq!(nodes[1].run(&["get", "k"]).out, "v");
    assert_eq!(code(&nodes[1], "/kv/early"), 404);
}

#[test]
#[ignore = "slow"]
fn cluster_3_wiped_node_takes_its_place_at_a_new_address_once_it_is_down() {
    let trio = Trio::new();
    let named = |peer: &str, at| trio.start_at(at, peer, &["--name=n2"]);
    let mut nodes = [trio.start(0), trio.start(1), named(&trio.peers[2], 2)];
    wait_for_one_cluster(&nodes);
    assert_eq!(nodes[2].run(&["put", "k", "old"]).code, 0);

    let twin = named(&free_address(), 3);
    wait_until("the twin is refused", || {
        twin.log().contains("rejected the join")
    });

    nodes[2].kill();
    let address = free_address();
    nodes[2] = named(&address, 4);
    wait_until("the node waits", || {
        nodes[2].log().contains("reported as down")
    });
    assert!(!has_store(&trio.data_dir(4)));
    let settings = "cluster settings --gossip-interval=200ms --suspicion-threshold=1s \
                    --down-threshold=2s";
    let changed = || nodes[0].run(&settings.split(' ').collect::<Vec<_>>()).code == 0;
    wait_until("the thresholds are lowered", changed);
    wait_until("the node is ready", || code(&nodes[2], "/readyz") == 200);
    wait_until("the new address is published", || {
        let members = status(&nodes[0])["members"].take();
        members.as_array().is_some_and(|all| all.len() == 3)
            && members.to_string().contains(&address)
    });
    // The other replicas would ignore this write if it reused the dot of the first.
    wait_until("the node takes writes", || {
        nodes[2].run(&["put", "k", "new"]).code == 0
    });
    wait_until("the write is read", || {
        nodes[0].run(&["get", "k"]).out == "new"
    });
}

#[test]
fn unusable_seeds_are_logged_once_with_their_cause() {
    let directory = tempfile::tempdir().unwrap();
    let secret = directory.path().join("secret");
    fs::write(&secret, "a secret of some length").unwrap();
    let (guarded, closed, own) = (free_address(), free_address(), free_address());
    let flags = [
        "--peer-listen",
        &guarded,
        "--peer-secret-file",
        secret.to_str().unwrap(),
    ];
    let other = Server::start_with(&directory.path().join("other"), &flags);
    let client_port = other.url.trim_start_matches("http://");
    let join = format!("{client_port},{closed},{guarded},{own}");
    let flags = [
        "--bootstrap-expect=2",
        "--peer-listen",
        &own,
        "--join",
        &join,
    ];
    let node = Server::begin_at(&directory.path().join("node"), &free_address(), &flags);
    let causes = [
        format!("{client_port} responds in another protocol"),
        format!("{closed} refuses connections"),
        "--peer-secret-file".to_owned(),
    ];
    wait_until("all causes are logged", || {
        causes.iter().all(|cause| node.log().contains(cause))
    });
    // Leave time for more rounds.
    std::thread::sleep(std::time::Duration::from_millis(500));
    let log = node.log();
    for cause in &causes {
        assert_eq!(log.matches(cause).count(), 1, "{log}");
    }
    assert!(!log.contains(&format!("address {own}")), "{log}");
    // A client passes over the waiting node.
    let urls = format!("{},{}", node.url, other.url);
    other.run(&["put", "k", "v", "--url", &urls]).assert_ok();
    assert_eq!(node.stop(), Some(0));
}
