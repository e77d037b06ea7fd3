//! Real processes whose files are damaged, and that heal without a command.

mod lost_rows;
mod second_fault;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::ops::Bound::Unbounded;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use ringwood_env::SeededRandom;
use ringwood_lsm::{Db, Durability, Options, ReadOptions};
use ringwood_testkit::http;
use serde_json::{Value, json};

use crate::cluster::{
    get_when_available, has_three_voters, is_replicated, start_nodes, wait_until,
};
use crate::support::{Server, must, ringwood, run};

const NAMESPACES: [&str; 2] = ["default", "s"];
/// The files with users' data are larger than this, and those with the node's own records are smaller.
const OWN_RECORDS_LEN_MAX: u64 = 24 << 10;

/// Three nodes with the same small, separated and chunked values in an eventual and a strong namespace.
struct Site {
    nodes: [Server; 3],
    values: BTreeMap<String, String>,
    directory: tempfile::TempDir,
}

impl Site {
    fn start(is_encrypted: bool, setting: &str) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let mut flags =
            format!("--set {setting} --set limits.value_len=64KiB --set limits.object_len=1MiB");
        if is_encrypted {
            let key = directory.path().join("master.key");
            run(ringwood(&["encryption", "create-key"]).arg(&key)).assert_ok();
            flags = format!("{flags} --encryption-key-file {}", key.display());
        }
        let nodes = start_nodes(directory.path(), "8", &Vec::from_iter(flags.split(' ')));
        must(&nodes[0], "namespace create s --mode strong");
        let mut site = Self {
            nodes,
            values: BTreeMap::new(),
            directory,
        };
        site.wait_until_healthy();
        site.write(0, 0);
        site
    }

    /// Gives all keys new values that do not compress.
    fn write(&mut self, through: usize, round: u64) {
        let random = SeededRandom::new(round);
        let text = |len| {
            String::from_iter(
                (0..len).map(|_| char::from(b'a' + u8::try_from(random.below(26)).unwrap())),
            )
        };
        let len = |number| if number < 4 { 20_000 } else { 1200 };
        self.values = (0..60)
            .map(|number| (format!("k{number}"), text(len(number))))
            .collect();
        let put = |(key, value)| {
            json!({"op": "put", "key": key, "value": value, "encoding": "utf8"}).to_string() + "\n"
        };
        let (items, large) = (
            String::from_iter(self.values.iter().map(put)),
            text(100_000),
        );
        for namespace in NAMESPACES {
            let node = &self.nodes[through];
            node.run_with(&["-n", namespace, "batch"], items.as_bytes())
                .assert_ok();
            node.run_with(&["-n", namespace, "put", "large"], large.as_bytes())
                .assert_ok();
        }
        self.values.insert("large".to_owned(), large);
    }

    /// Reads every value once, without a retry.
    fn assert_values(&self, through: usize, level: &str) {
        let agent = http::agent();
        for namespace in NAMESPACES {
            for (key, value) in &self.values {
                let url = format!(
                    "{}/v1/namespaces/{namespace}/raw/{key}",
                    self.nodes[through].url
                );
                let body = agent
                    .get(&url)
                    .header("Ringwood-Consistency", level)
                    .call()
                    .unwrap()
                    .body_mut()
                    .read_to_string()
                    .unwrap();
                assert!(body == *value, "{url}: {body:.300}");
            }
        }
    }

    /// Returns the leader of the strong namespace, or one of its followers.
    fn victim(&self, leads: bool) -> usize {
        let mut leader = None;
        wait_until("the shard has a leader", || {
            let listed = get_when_available(&self.nodes[0], "/v1/cluster/shards");
            leader = (0..3).find(|at| listed["shards"][0]["leader"] == format!("n{at}"));
            leader.is_some()
        });
        (leader.unwrap() + usize::from(!leads)) % 3
    }

    fn data(&self, at: usize) -> PathBuf {
        self.directory.path().join(format!("n{at}"))
    }

    /// Writes a node's data into files, and returns their paths.
    fn flush_user_data(&self, at: usize) -> Vec<PathBuf> {
        let [mut tables, mut logs] = [Vec::new(), Vec::new()];
        // A shard writes its rows some time after it has applied them.
        wait_until("both namespaces have tables and value logs", || {
            must(&self.nodes[at], "compact");
            [tables, logs] = [".sst", ".vlog"].map(|kind| {
                let mut paths = files(&self.data(at), kind);
                paths.retain(|path| len_of(path) > OWN_RECORDS_LEN_MAX);
                paths
            });
            tables.len() >= 2 && logs.len() >= 3
        });
        [tables, logs].concat()
    }

    /// Damages all files with users' data on a node, and returns their paths.
    fn damage_user_data(&self, at: usize) -> Vec<PathBuf> {
        let paths = self.flush_user_data(at);
        for path in &paths {
            spoil(path, len_of(path) / 2);
        }
        paths
    }

    fn wait_until_healthy(&self) {
        for node in &self.nodes {
            wait_until("the node has healed", || {
                let is_quiet = |page: String| !page.contains("ringwood_healing_file{");
                http::call("GET", &node.url, "/readyz", "").is_ok()
                    && http::call("GET", &node.url, "/metrics", "").is_ok_and(is_quiet)
                    && is_replicated(node)
                    && has_three_voters(node)
            });
        }
    }

    fn wait_until_intact(&self, at: usize) {
        wait_until("the damaged files are gone", || {
            let report = http::call(
                "POST",
                &self.nodes[at].url,
                "/v1/cluster/nodes/self/verify",
                "",
            );
            report.is_ok_and(|text| text.parse::<Value>().unwrap()["problems"] == json!([]))
        });
        self.wait_until_healthy();
    }
}

fn files(data: &Path, kind: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(data).unwrap().map(Result::unwrap);
    let named = entries.filter(|entry| entry.file_name().to_str().unwrap().contains(kind));
    named.map(|entry| entry.path()).collect()
}

/// A running node may delete a file at any time. Such a file counts as empty.
fn len_of(path: &Path) -> u64 {
    fs::metadata(path).map_or(0, |metadata| metadata.len())
}

/// Changes two bytes in place, which is more than any checksum corrects.
fn spoil(path: &Path, offset: u64) {
    let mut bytes = [0; 2];
    if let Ok(file) = File::options().read(true).write(true).open(path)
        && file.read_exact_at(&mut bytes, offset).is_ok()
    {
        file.write_all_at(&bytes.map(|byte| byte ^ 0x10), offset)
            .unwrap();
    }
}

/// Damages the start of a file in many places, because some files hold everything twice.
fn ruin(path: &Path) {
    (0..6000).step_by(16).for_each(|offset| spoil(path, offset));
}

fn every_kind_of_file_heals(is_encrypted: bool, leads: bool) {
    let mut site = Site::start(is_encrypted, "storage.check_interval=4s");
    let at = site.victim(leads);
    let damaged = site.damage_user_data(at);
    site.assert_values(at, "quorum");
    wait_until("the damaged files are deleted", || {
        !damaged.iter().any(|path| path.exists())
    });
    site.wait_until_intact(at);
    assert!(
        !site.data(at).join("damaged-1").exists(),
        "only the affected data is replaced"
    );

    // Each of these takes a rebuild of the node. The tables now include those with its own records.
    for kind in [
        ".sst",
        ".log",
        "MANIFEST",
        if is_encrypted { "KEYRING" } else { "CURRENT" },
    ] {
        let at = site.victim(leads);
        if kind == ".sst" {
            must(&site.nodes[at], "compact");
        }
        site.nodes[at].kill();
        for path in files(&site.data(at), kind) {
            ruin(&path);
        }
        site.nodes[at].begin_restart();
        let aside = site.data(at).join("damaged-1");
        wait_until(&format!("a damaged {kind} is set aside"), || {
            aside.join("CURRENT").exists()
        });
        site.wait_until_intact(at);
        wait_until("another node reports the rebuild", || {
            get_when_available(&site.nodes[(at + 1) % 3], "/v1/cluster")
                .to_string()
                .contains("store_aside")
        });
        fs::remove_dir_all(aside).unwrap();
    }
    site.assert_values(at, "all");
}

#[test]
#[ignore = "slow"]
fn every_kind_of_file_heals_on_a_leader() {
    every_kind_of_file_heals(false, true);
}

#[test]
#[ignore = "slow"]
fn every_kind_of_file_heals_on_a_follower() {
    every_kind_of_file_heals(false, false);
}

#[test]
#[ignore = "slow"]
fn every_kind_of_file_heals_on_an_encrypted_leader() {
    every_kind_of_file_heals(true, true);
}

#[test]
#[ignore = "slow"]
fn every_kind_of_file_heals_on_an_encrypted_follower() {
    every_kind_of_file_heals(true, false);
}

#[test]
#[ignore = "slow"]
fn backup_and_export_succeed_when_they_find_the_damage() {
    let target = tempfile::tempdir().unwrap();
    let target = target.path().display();
    let mut site = Site::start(false, "storage.check_interval=0");
    let backup = format!("backup create file://{target}");
    for (round, command) in (1..).zip([&*backup, "-n s export ndjson", "export ndjson"]) {
        let at = site.victim(true);
        site.write(at, round);
        site.damage_user_data(at);
        let ran = must(&site.nodes[at], command);
        assert!(command == backup || ran.out.lines().count() >= site.values.len());
        site.wait_until_intact(at);
    }
    must(&site.nodes[0], &format!("backup verify file://{target}"));
}

#[test]
#[ignore = "slow"]
fn damage_beside_an_absent_node_heals_and_is_reported_everywhere() {
    let mut site = Site::start(false, "storage.check_interval=4s");
    let (at, absent) = (site.victim(true), site.victim(false));
    let other = 3 - at - absent;
    site.nodes[absent].kill();
    // These writes also leave hints, which are damaged too.
    site.write(at, 1);
    site.damage_user_data(at);
    wait_until("the node finds the damage", || {
        site.nodes[at].log().contains("has found damage")
    });
    site.nodes[absent].restart();
    site.wait_until_intact(at);
    site.assert_values(absent, "quorum");
    let events = get_when_available(&site.nodes[other], "/v1/cluster/events").to_string();
    for event in ["has found damage in 0", "has healed the damage in 0"] {
        assert!(events.contains(&format!("n{at} {event}")), "{events}");
    }
    must(&site.nodes[other], "status").assert_stdout("Replace the disk");
}

#[test]
#[ignore = "slow"]
fn copy_with_a_wrong_value_and_right_checksums_is_replaced() {
    let mut site = Site::start(false, "storage.check_interval=4s");
    let (at, value) = (site.victim(false), site.values["k9"].clone());
    let read_locally = |site: &Site| {
        site.nodes[at]
            .run(&["-n", "s", "--consistency", "one", "get", "k9"])
            .out
    };
    wait_until("the follower has the value", || {
        read_locally(&site) == value
    });
    site.flush_user_data(at);
    site.nodes[at].kill();

    let db = Db::open(Options::new(site.data(at))).unwrap();
    let state = db.keyspace("strong").unwrap();
    let mut rows = state
        .range((Unbounded, Unbounded), &ReadOptions::default())
        .unwrap();
    rows.seek_to_first().unwrap();
    while !rows.value().ends_with(value.as_bytes()) {
        rows.next().unwrap();
    }
    let wrong = [&rows.value()[..rows.value().len() - 1], b"!"].concat();
    state.put(rows.key(), &wrong, Durability::Synced).unwrap();
    drop(rows);
    db.close().unwrap();

    site.nodes[at].restart();
    wait_until("the copy is outvoted and replaced", || {
        site.nodes[at]
            .log()
            .contains("differs from the others; it is being replaced")
            && read_locally(&site) == value
    });
}

#[test]
#[ignore = "slow"]
fn acknowledged_write_survives_damage_in_the_last_log_record() {
    let mut site = Site::start(false, "storage.check_interval=0");
    let (holder, damaged) = (site.victim(true), site.victim(false));
    let behind = 3 - holder - damaged;
    site.nodes[behind].kill();
    must(&site.nodes[holder], "-n s put last acknowledged-value");
    site.nodes[damaged].kill();
    site.nodes[holder].kill();
    let (log, place) = crate::support::place_in_log(&site.data(damaged), "acknowledged-value");
    spoil(&log, place as u64);
    // These two would be a majority that has never heard of the write.
    site.nodes[behind].begin_restart();
    site.nodes[damaged].begin_restart();
    wait_until("the damage is noticed", || {
        site.nodes[damaged].log().contains("asking the cluster")
    });
    assert!(!site.data(damaged).join("damaged-1").exists());
    site.nodes[holder].restart();
    site.wait_until_intact(damaged);
    must(&site.nodes[damaged], "-n s get last").assert_stdout("acknowledged-value");
}

#[test]
#[ignore = "slow"]
fn power_cut_that_leaves_garbage_in_unsynced_files_needs_no_operator() {
    let mut site = Site::start(false, "cluster.auto_rebuild=false");
    site.nodes.iter_mut().for_each(Server::kill);
    for (at, len) in [8, 16, 4096].into_iter().enumerate() {
        for name in ["LOCK", "MEMBER"] {
            fs::write(site.data(at).join(name), vec![0x5a; len]).unwrap();
        }
        site.nodes[at].begin_restart();
    }
    site.wait_until_healthy();
    site.assert_values(0, "all");

    // With the setting, a node that cannot open its store keeps it and names the remedy.
    site.nodes[0].kill();
    ruin(&site.data(0).join("CURRENT"));
    site.nodes[0].begin_restart();
    wait_until("the node stops", || {
        site.nodes[0].log().contains("cluster.auto_rebuild is off")
    });
    assert!(!site.data(0).join("damaged-1").exists());
}
