//! Backups of five nodes, restored onto clusters of other sizes.

use std::collections::BTreeMap;
use std::process::Stdio;
use std::sync::Mutex;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::thread;
use std::time::Duration;

use ringwood_testkit::Cluster;
use serde_json::Value;

use super::{Site, agent, delete_keys, entries, get, key, latest_job, put_keys, value};
use crate::cluster::wait_until;
use crate::support::{Ran, Server, ringwood, run, small_dev};

const KEYS: usize = 1000;

/// Starts a balanced cluster whose nodes are named `PREFIX0`, `PREFIX1` and so on.
pub(super) fn start_cluster(site: &Site, prefix: &str, size: usize) -> Vec<Server> {
    start_cluster_with(site, prefix, size, |_| String::new())
}

/// Like [`start_cluster`]. `more` returns further flags for a node, each with a leading space.
pub(super) fn start_cluster_with(
    site: &Site,
    prefix: &str,
    size: usize,
    more: impl Fn(usize) -> String,
) -> Vec<Server> {
    let mut cluster = Cluster::bootstrap(size).unwrap();
    let spawn = |number: usize| {
        let name = format!("{prefix}{number}");
        let launch = small_dev(&site.path(&name), &site.words(&more(number))[1..]);
        Server::spawn(cluster.member(&name, launch).unwrap())
    };
    let mut nodes = Vec::from_iter((0..size).map(spawn));
    nodes.iter_mut().for_each(Server::wait_until_ready);
    wait_until("the cluster is idle and has its voters", || {
        let members = get(&nodes[0], "/v1/cluster/nodes")["nodes"].take();
        let members = members.as_array().unwrap();
        let cluster = get(&nodes[0], "/v1/cluster");
        members.iter().filter(|one| one["votes"] == true).count() >= size.min(3)
            && cluster["moves"] == 0
            && (size < 3 || cluster["partitions_under_replicated"] == 0)
    });
    nodes
}

/// One write of the foreground load. A write without a value is a delete.
struct Write {
    number: usize,
    value: Option<String>,
    is_acknowledged: bool,
}

/// Overwrites, deletes and creates keys until `stop` is set. The load is bounded, and changes each
/// key at most once.
fn write_keys(url: &str, log: &Mutex<Vec<Write>>, stop: &AtomicBool) {
    let agent = agent();
    for step in (0..KEYS).take_while(|_| !stop.load(SeqCst)) {
        let number = step * 7 % KEYS;
        let value = (step % 3 > 0).then(|| format!("step {step}"));
        let url = format!("{url}/kv/{}", key(number));
        let response = match &value {
            Some(value) => agent.put(url).send(value),
            None => agent.delete(url).call(),
        };
        log.lock().unwrap().push(Write {
            number,
            value,
            is_acknowledged: response.is_ok(),
        });
        thread::sleep(Duration::from_millis(20));
    }
}

fn values(node: &Server) -> BTreeMap<String, String> {
    let text = |entry: Value| entry["value"].as_str().unwrap().to_owned();
    let entries = entries(node, "default").into_iter();
    entries.map(|(key, entry)| (key, text(entry))).collect()
}

#[test]
#[ignore = "slow"]
fn backup_1_holds_when_the_leader_of_five_nodes_dies_under_writes() {
    let site = Site::new();
    let mut nodes = start_cluster(&site, "n", 5);
    site.run(
        &nodes[0],
        "cluster settings --hint-ttl 7h --auto-rebalance off",
    );
    put_keys(&nodes[0], "default", 0..KEYS, 2000);
    delete_keys(&nodes[0], 0..100);
    let leader = get(&nodes[0], "/v1/cluster")["leader"].take();
    let leader = nodes.remove(leader.as_str().unwrap()[1..].parse().unwrap());
    let (log, stop) = (Mutex::new(Vec::new()), AtomicBool::new(false));

    let cut = thread::scope(|scope| {
        scope.spawn(|| write_keys(&nodes[0].url, &log, &stop));
        wait_until("the load runs", || log.lock().unwrap().len() >= 30);
        let cut = log.lock().unwrap().len();
        // The command is connected to the leader, so it must fail over too.
        let mut create = ringwood(&site.words("backup create URL --rate 64KiB"));
        create.args(["--url", &leader.url, "--url", &nodes[1].url]);
        let create = create.stdout(Stdio::piped()).stderr(Stdio::piped());
        let create = create.spawn().unwrap();
        wait_until("the upload has begun", || {
            latest_job(&nodes[1])["bytes"].as_u64() > Some(0)
        });
        drop(leader);
        assert_eq!(latest_job(&nodes[1])["phase"], "upload");
        let create = Ran::from(create.wait_with_output().unwrap());
        stop.store(true, SeqCst);
        assert_eq!(create.code, 0, "{create:?}");
        cut
    });
    drop(nodes);

    // A write that was acknowledged before the cut must be in the backup. Any other write may be.
    let initial = |number| vec![(number >= 100).then(|| value(number, 2000))];
    let mut allowed: Vec<Vec<Option<String>>> = (0..KEYS).map(initial).collect();
    for (step, write) in log.into_inner().unwrap().into_iter().enumerate() {
        if step < cut && write.is_acknowledged {
            allowed[write.number].clear();
        }
        allowed[write.number].push(write.value);
    }
    let one = site.node("one");
    site.run(&one, "restore URL");
    let restored = values(&one);
    for (number, allowed) in allowed.iter().enumerate() {
        let found = restored.get(&key(number)).cloned();
        assert!(allowed.contains(&found), "key {number} is {found:?}");
    }
    let three = start_cluster(&site, "m", 3);
    site.run(&three[0], "restore URL");
    assert!(values(&three[1]) == restored, "the two restores differ");
    let settings = get(&three[0], "/v1/cluster/settings");
    assert_eq!(settings["hint_ttl"], 25_200.0);
    assert_eq!(settings["auto_rebalance"], false);
}

#[test]
#[ignore = "slow"]
fn checkpoints_of_five_nodes_give_back_all_keys() {
    let site = Site::new();
    let nodes = start_cluster(&site, "n", 5);
    put_keys(&nodes[0], "default", 0..KEYS + 50, 20);
    delete_keys(&nodes[1], KEYS..KEYS + 50);
    let path = |name: String| site.path(&name).display().to_string();
    let checkpoints: Vec<String> = (0..5).map(|number| path(format!("copy{number}"))).collect();
    for (number, (node, to)) in nodes.iter().zip(&checkpoints).enumerate() {
        let from = path(format!("n{number}"));
        site.run(node, &format!("checkpoint {from} {to}"));
    }
    let rescue = |flags: &str, directories: &[String]| {
        let command = format!("-o json backup rescue URL{flags}");
        run(ringwood(&site.words(&command)).args(directories))
    };
    let running = rescue("", &[path("n0".to_owned())]);
    assert!(
        running.code != 0 && running.err.contains("n0"),
        "{running:?}"
    );
    drop(nodes);

    let too_few = rescue("", &checkpoints[..1]);
    let is_refused = too_few.code == 4 && too_few.err.contains("--allow-missing");
    assert!(is_refused, "{too_few:?}");
    let partial = rescue(" --allow-missing", &checkpoints[..1]);
    let is_warned = partial.err.contains("no replica") && partial.err.contains("read quorum");
    assert!(partial.code == 0 && is_warned, "{partial:?}");
    let all = rescue("", &checkpoints);
    assert!(all.code == 0 && all.err.is_empty(), "{all:?}");
    assert_eq!(all.json()["partitions_below_quorum"], 0);
    let cut = |rescued: &serde_json::Value| rescued["backup"]["started_at"].as_u64().unwrap();
    let again = rescue(" --allow-missing", &checkpoints[..1]);
    assert_eq!(
        cut(&again.json()),
        cut(&partial.json()),
        "a rescue moves no cut"
    );

    let new = site.node("new");
    let list = site.run(&new, "backup list URL");
    list.assert_stderr("rescued without");
    let id = all.json()["backup"]["id"].take();
    site.run(&new, &format!("restore URL --id {}", id.as_str().unwrap()));
    let expected = (0..KEYS).map(|number| (key(number), value(number, 20)));
    assert_eq!(values(&new), expected.collect());
}
