//! Searches the data directories, checkpoints and backups of a cluster for markers.
//!
//! The cluster is plain at first, and the search must then find every marker. Markers are random
//! text, which LZ4 leaves as it is. Zstandard does not, so the search also decompresses its frames.

use std::path::Path;

use sha2::{Digest, Sha256};

use super::{Site, files};
use crate::cluster::{free_address, wait_until};
use crate::support::Server;

const ZSTD_MAGIC: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];
/// The data that a backup contains.
const DATA: [&str; 5] = ["key", "value", "large value", "strong key", "strong value"];
const KEYS: &str = "--encryption-key-file @master.key --backup-key-file @backup.key";

/// Returns the marker for one kind of data in one phase of the test.
fn marker(phase: &str, kind: &str) -> String {
    let hash = Sha256::digest(format!("{phase} {kind}"));
    let letter = |byte: &u8| char::from(b'a' + byte % 26);
    hash.iter().take(20).map(letter).collect()
}

/// Returns the names and the contents of the files below a directory, and their zstd frames.
fn searchable(directory: &Path) -> Vec<String> {
    let mut texts = Vec::new();
    for (path, content) in files(directory) {
        texts.push(path.display().to_string());
        texts.push(String::from_utf8_lossy(&content).into_owned());
        if path.components().any(|one| one.as_os_str() == "data") {
            let frames = (0..content.len()).filter(|&at| content[at..].starts_with(&ZSTD_MAGIC));
            let frames = frames.filter_map(|at| zstd::decode_all(&content[at..]).ok());
            texts.extend(frames.map(|frame| String::from_utf8_lossy(&frame).into_owned()));
        }
    }
    assert!(!texts.is_empty(), "{} is empty", directory.display());
    texts
}

fn contains(texts: &[String], marker: &str) -> bool {
    texts.iter().any(|text| text.contains(marker))
}

struct Cluster {
    site: Site,
    peers: [String; 4],
    nodes: [Option<Server>; 4],
    /// All markers so far.
    markers: Vec<String>,
}

impl Cluster {
    fn start() -> Self {
        let mut cluster = Self {
            site: Site::new(),
            peers: [(); 4].map(|()| free_address()),
            nodes: [const { None }; 4],
            markers: Vec::new(),
        };
        (0..4).for_each(|index| cluster.restart(index, ""));
        wait_until("every partition has three replicas", || {
            let state = cluster.json("status")["cluster"].take();
            state["moves"] == 0
                && state["partitions_under_replicated"] == 0
                && state["rebalance_pending"] == false
        });
        cluster.eventually("namespace create bank --mode strong --shards 1 --keep-versions 1h");
        cluster
    }

    fn restart(&mut self, index: usize, flags: &str) {
        self.nodes[index] = None;
        let (name, own) = (format!("n{index}"), &self.peers[index]);
        let join = match index {
            0 => String::new(),
            _ => format!("--join {}", self.peers[0]),
        };
        let flags = format!("--name {name} --peer-listen {own} {join} {flags}");
        let flags = format!("{flags} --set storage.memtable_len=256KiB");
        self.nodes[index] = Some(self.site.start(&name, &flags));
    }

    fn node(&self, index: usize) -> &Server {
        self.nodes[index].as_ref().unwrap()
    }

    fn json(&self, command: &str) -> serde_json::Value {
        self.site
            .run(self.node(0), &format!("-o json {command}"))
            .json()
    }

    /// Repeats a command until it succeeds. A node has just started or stopped.
    fn eventually(&self, command: &str) {
        wait_until(command, || {
            self.site.attempt(self.node(0), command).code == 0
        });
    }

    fn write(&mut self, phase: &str) {
        let [key, value, large, strong_key, strong_value] = DATA.map(|kind| marker(phase, kind));
        self.eventually(&format!("put {key} {value}"));
        self.eventually(&format!("put large-{phase} {large}{}", "x".repeat(5000)));
        let past_value = marker(phase, "past value");
        self.eventually(&format!("put -n bank {strong_key} {past_value}"));
        self.markers.push(past_value);
        self.eventually(&format!("put -n bank {strong_key} {strong_value}"));
        let token = marker(phase, "token");
        self.eventually(&format!("token create {token} --role reader"));
        self.markers.push(token);
        // This overflows the memtables, so that the markers also reach tables and value logs.
        for _ in 0..3 {
            self.eventually(&format!("put {key}-filler {}", "x".repeat(100_000)));
        }
        self.markers.extend(DATA.map(|kind| marker(phase, kind)));
    }

    /// Returns a key of which `n3` is a replica, and a node that is not a replica of it.
    fn key_for_hints(&self) -> (String, usize) {
        let candidates = (0..100).map(|number| format!("hinted-{number}"));
        let mut found = candidates.filter_map(|key| {
            let replicas = self.json(&format!("cluster where {key}"))["replicas"].to_string();
            let outsider = (0..3).find(|index| !replicas.contains(&format!("\"n{index}\"")))?;
            Some((key, outsider))
        });
        found.next().unwrap()
    }

    /// Writes a value that `outsider` can store only as a hint for `n3`, which is down.
    fn write_hint(&mut self, phase: &str, key: &str, outsider: usize) {
        let (node, value) = (self.node(outsider), marker(phase, "hint"));
        let put = format!("put {key} {value} --sloppy --consistency all");
        wait_until(&put, || self.site.attempt(node, &put).code == 0);
        self.markers.push(value);
    }

    fn assert_no_marker_in(&self, name: &str) {
        let texts = searchable(&self.site.path(name));
        let found = self.markers.iter().find(|one| contains(&texts, one));
        assert_eq!(found, None, "in {name}");
    }
}

#[test]
#[ignore = "slow"]
fn cluster_encrypted_in_place_has_no_marker_in_any_file_checkpoint_or_backup() {
    let mut cluster = Cluster::start();
    cluster.write("plain");
    cluster.eventually("backup create file:plain");
    let (hinted, outsider) = cluster.key_for_hints();
    cluster.nodes[3] = None;
    cluster.write_hint("plain", &hinted, outsider);

    // The control: each marker is in the plain backup, and in a table or a value log.
    let backup = searchable(&cluster.site.path("plain"));
    assert!(
        DATA.iter()
            .all(|kind| contains(&backup, &marker("plain", kind)))
    );
    let nodes = [0, 1, 2].map(|index| searchable(&cluster.site.path(&format!("n{index}"))));
    assert!(contains(&nodes[outsider], &marker("plain", "hint")));
    assert!(
        cluster
            .markers
            .iter()
            .all(|one| nodes.iter().any(|node| contains(node, one)))
    );
    wait_until("the search finds markers in compressed tables", || {
        let mut tables = files(cluster.site.0.path());
        tables.retain(|path, _| {
            path.extension()
                .is_some_and(|one| one == "sst" || one == "vlog")
        });
        let tables = Vec::from_iter(
            tables
                .values()
                .map(|one| String::from_utf8_lossy(one).into_owned()),
        );
        DATA[..3]
            .iter()
            .all(|kind| contains(&tables, &marker("plain", kind)))
    });

    cluster.site.new_key("create", "master.key");
    cluster.site.new_key("create", "backup.key");
    for index in 0..3 {
        cluster.restart(index, KEYS);
        cluster.site.state(cluster.node(index), "status --wait");
    }
    cluster.write("encrypted");
    // A node stores only the hash of a secret, so the control can find only the names of tokens.
    let secret = cluster
        .site
        .run(cluster.node(0), "token create app --role reader")
        .out;
    cluster.markers.push(secret.trim().to_owned());
    cluster.write_hint("encrypted", &hinted, outsider);
    let checkpoint = format!("checkpoint @n{outsider} @copy");
    cluster.site.run(cluster.node(outsider), &checkpoint);
    for name in ["n0", "n1", "n2", "copy"] {
        cluster.assert_no_marker_in(name);
    }

    // While one member lacks the backup key, no member starts a backup.
    cluster.restart(3, "--encryption-key-file @master.key");
    wait_until("all nodes are healthy", || {
        [0, 3].into_iter().all(|index| {
            let state = cluster.site.run(cluster.node(index), "-o json status");
            state.json()["cluster"]["nodes"]["healthy"] == 4
        })
    });
    let plain = "backup create file:refused";
    (cluster.site).fails(cluster.node(3), plain, 4, "refuses to write a backup");
    assert!(!cluster.site.path("refused").exists());
    // If `n3` responds too late, `n0` leaves it out, and the backup is still encrypted.
    let create = "backup create file:encrypted";
    wait_until("n0 names the member without the key", || {
        let ran = cluster.site.attempt(cluster.node(0), create);
        ran.code == 4 && ran.err.contains("n3: the backup is encrypted")
    });

    cluster.restart(3, KEYS);
    cluster.eventually(create);
    cluster.eventually("encryption rotate-data-key --all-nodes");
    for name in ["n0", "n1", "n2", "n3", "encrypted"] {
        cluster.assert_no_marker_in(name);
    }
    let restored = cluster.site.start("restored", KEYS);
    cluster.site.run(&restored, "restore file:encrypted");
    for phase in ["plain", "encrypted"] {
        let get = format!("get -n bank {}", marker(phase, "strong key"));
        let value = cluster.site.run(&restored, &get).out;
        assert_eq!(value, marker(phase, "strong value"));
    }
    cluster.assert_no_marker_in("restored");
}
