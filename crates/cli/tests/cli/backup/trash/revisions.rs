//! The revisions and fencing tokens of a name only rise, whichever namespace has it (`floors-2`).

mod successors;

use std::collections::{BTreeMap, BTreeSet};

use ringwood_env::SeededRandom;
use ringwood_testkit::http;
use serde_json::{Value, json};

use super::super::{Site, get};
use crate::cluster::{free_address, has_three_voters, start_nodes, wait_until};
use crate::support::{Server, ringwood, run};

const NAMES: [&str; 2] = ["a", "b"];
/// Enough keys to reach each of four shards.
const KEYS: usize = 12;

/// Repeats a request while the cluster is unavailable, and returns the status and the body.
fn request(node: &Server, method: &str, path: &str, body: &str) -> (u16, Value) {
    let mut reply = None;
    wait_until("the request has an outcome", || {
        let (status, body) = http::send(method, &node.url, path, body.as_bytes()).unwrap();
        reply = Some((status, serde_json::from_slice(&body).unwrap_or_default()));
        status < 500
    });
    reply.unwrap()
}

#[track_caller]
fn call(node: &Server, method: &str, path: &str, body: &str) -> Value {
    let (status, reply) = request(node, method, path, body);
    assert_eq!(status / 100, 2, "{method} {path}: {reply}");
    reply
}

fn number(text: &Value) -> u64 {
    text.as_str().unwrap().parse().unwrap()
}

/// Takes a lock under a new lease, and returns the lease and the fencing token.
fn lock(node: &Server, name: &str, key: &str) -> (u64, u64) {
    let body = json!({"ttl": 600, "for_key": key}).to_string();
    let lease = call(
        node,
        "POST",
        &format!("/v1/namespaces/{name}/leases"),
        &body,
    );
    let body = json!({"lease": lease["lease"]}).to_string();
    let lock = call(
        node,
        "POST",
        &format!("/v1/namespaces/{name}/locks/{key}"),
        &body,
    );
    (number(&lease["lease"]), number(&lock["token"]))
}

/// Writes a key through the etcd port at `url`, and returns the revision that its clients see.
fn etcd_put(url: &str) -> u64 {
    let mut reply = None;
    wait_until("the port serves", || {
        reply = http::call(
            "POST",
            url,
            "/v3/kv/put",
            r#"{"key":"aw==","value":"dg=="}"#,
        )
        .ok();
        reply.is_some()
    });
    number(&serde_json::from_str::<Value>(&reply.unwrap()).unwrap()["header"]["revision"])
}

/// What the clients of the names have seen, and what the present namespaces must contain.
#[derive(Default)]
struct Clients {
    /// The last revision of each key under each name.
    revisions: BTreeMap<(&'static str, String), u64>,
    /// The uid of the namespace that has issued a revision of the key `k0` under a name.
    issuers: BTreeMap<(&'static str, u64), String>,
    leases: BTreeSet<(&'static str, u64)>,
    /// The last value that was written, by the uid of the namespace.
    values: BTreeMap<String, String>,
    steps: Vec<String>,
}

impl Clients {
    fn check(&mut self, node: &Server, name: &'static str) {
        let path = format!("/v1/namespaces/{name}");
        let (200, namespace) = request(node, "GET", &path, "") else {
            return;
        };
        let value = self.steps.len().to_string();
        let uid = namespace["uid"].to_string();
        let earlier = self.values.insert(uid.clone(), value.clone());
        if earlier.is_some() {
            // A compare-and-set of another namespace's client must not match the key.
            let stored = number(&call(node, "GET", &format!("{path}/kv/k0"), "")["revision"]);
            let issuer = self.issuers.entry((name, stored)).or_insert(uid.clone());
            assert_eq!(*issuer, uid, "{name} repeats {stored}: {:#?}", self.steps);
        }
        for key in (0..KEYS).map(|key| format!("k{key}")) {
            if let Some(earlier) = &earlier {
                let stored = call(node, "GET", &format!("{path}/raw/{key}"), "");
                assert_eq!(stored.to_string(), *earlier, "{name}: {:#?}", self.steps);
            }
            let put = call(node, "PUT", &format!("{path}/kv/{key}"), &value);
            self.see(name, key, number(&put["revision"]));
        }
        let written = self.revisions[&(name, "k0".to_owned())];
        self.issuers.insert((name, written), uid);
        let (lease, token) = lock(node, name, "lock");
        self.see(name, "lock".to_owned(), token);
        assert!(self.leases.insert((name, lease)), "{:#?}", self.steps);
        call(node, "DELETE", &format!("{path}/leases/{lease}"), "");
    }

    fn see(&mut self, name: &'static str, key: String, revision: u64) {
        let earlier = self.revisions.insert((name, key), revision);
        let steps = &self.steps;
        assert!(
            earlier < Some(revision),
            "{name} falls from {earlier:?} to {revision}: {steps:#?}"
        );
    }
}

/// Returns a random command, which need not suit the present namespaces.
fn random_command(random: &SeededRandom, node: &Server) -> Option<String> {
    let name = random.pick(&NAMES);
    let trash = get(node, "/v1/trash");
    let entries = trash["namespaces"].as_array().unwrap();
    let entry = (!entries.is_empty()).then(|| random.pick(entries));
    let entry = entry.map(|one| format!("{} --id {}", one["name"].as_str().unwrap(), one["id"]));
    Some(match random.below(16) {
        0..4 => format!(
            "namespace create {name} --mode strong --shards {}",
            random.pick(&[1, 4])
        ),
        4..6 => format!("namespace drop {name} --yes"),
        6 => format!("namespace drop {name} --purge --yes"),
        7 => format!("namespace purge {} --yes", entry?),
        8..13 => format!("namespace undrop {} --as {name} --replace --yes", entry?),
        13 => "backup create URL".to_owned(),
        _ => format!(
            "restore URL -n {} --as {name} --overwrite --yes",
            random.pick(&NAMES)
        ),
    })
}

/// Runs random commands through random nodes, and restarts a node now and then.
fn run_random_history(site: &Site, nodes: &mut [Server], seed: u64, steps: usize) -> Clients {
    let random = SeededRandom::new(seed);
    let mut clients = Clients::default();
    for name in NAMES {
        site.run(&nodes[0], &format!("namespace create {name} --mode strong"));
        clients.check(&nodes[0], name);
    }
    site.back_up(&nodes[0]);
    while clients.steps.len() < steps {
        let node = &mut nodes[random.index(nodes.len())];
        if random.chance(0.05) {
            node.kill();
            node.restart();
            wait_until("the node is ready", || {
                request(node, "GET", "/readyz", "").0 == 200
            });
        }
        if let Some(command) = random_command(&random, node)
            && node.run(&site.words(&command)).code == 0
        {
            clients.steps.push(command);
            for name in NAMES {
                clients.check(node, name);
            }
        }
    }
    clients
}

fn check_random_history(site: &Site, nodes: &mut [Server], seed: u64, steps: usize) {
    let steps = run_random_history(site, nodes, seed, steps).steps;
    for kind in ["namespace create", "namespace undrop", "restore"] {
        assert!(steps.iter().any(|one| one.starts_with(kind)), "{steps:#?}");
    }
}

fn check_standalone_history(seed: u64) {
    let site = Site::new();
    let node = Server::start_with(&site.path("node"), &["--partitions=8"]);
    check_random_history(&site, &mut [node], seed, 40);
}

#[test]
#[ignore = "slow"]
fn revisions_rise_through_a_random_history_of_a_standalone_node() {
    check_standalone_history(1);
}

#[test]
#[ignore = "slow"]
fn revisions_rise_through_a_second_random_history_of_a_standalone_node() {
    check_standalone_history(2);
}

#[test]
#[ignore = "slow"]
fn revisions_rise_through_a_random_history_of_a_cluster() {
    let site = Site::new();
    let mut nodes: [Server; 3] = start_nodes(site.directory.path(), "8", &[]);
    check_random_history(&site, &mut nodes, 3, 30);
}

#[test]
#[ignore = "slow"]
fn revision_and_lease_of_a_dropped_namespace_match_nothing_in_its_successor() {
    let site = Site::new();
    let node = site.node("node");
    let start = || {
        site.run(&node, "namespace create a --mode strong");
        let put = call(&node, "PUT", "/v1/namespaces/a/kv/key", "value");
        (number(&put["revision"]), lock(&node, "a", "lock"))
    };
    let (revision, (lease, token)) = start();
    site.run(&node, "namespace drop a --yes");
    let (_, (_, later_token)) = start();
    assert!(later_token > token, "{later_token} follows {token}");
    let stale = format!("put -n a key stale --if-revision {revision}");
    assert_eq!(node.run(&site.words(&stale)).code, 4);
    let keep_alive = format!("/v1/namespaces/a/leases/{lease}/keep-alive");
    assert_eq!(request(&node, "POST", &keep_alive, "").0, 404);

    // The first namespace returns with its lease, and continues above the second.
    site.run(&node, "namespace undrop a --replace --yes");
    call(&node, "POST", &keep_alive, "");
    assert!(lock(&node, "a", "other").1 > later_token);
}

#[test]
#[ignore = "slow"]
fn floors_3_undrop_refuses_a_name_that_has_issued_the_same_revisions() {
    let site = Site::new();
    let node = Server::start_with(&site.path("node"), &["--partitions=8"]);
    let start = |name: &str| {
        site.run(&node, &format!("namespace create {name} --mode strong"));
        let put = call(&node, "PUT", &format!("/v1/namespaces/{name}/kv/key"), name);
        site.run(&node, &format!("namespace drop {name} --yes"));
        number(&put["revision"])
    };
    assert_eq!(start("a"), start("b"));
    site.fails(&node, "namespace undrop a --as b", 4, "ringwood mirror");
    site.run(&node, "namespace undrop b");
    let replace = "namespace undrop a --as b --replace --yes";
    site.fails(&node, replace, 4, "ringwood mirror");
    assert_eq!(site.run(&node, "-n b get key").out, "b");

    // A namespace can be inspected under an unused name, and then replace its successor.
    for command in [
        "create a --mode strong",
        "undrop a --as old",
        "drop old --yes",
        "undrop old --as a --replace --yes",
    ] {
        site.run(&node, &format!("namespace {command}"));
    }
    assert_eq!(site.run(&node, "-n a get key").out, "a");
}

/// A restore under another name keeps the ids of the leases.
#[test]
fn two_namespaces_grant_different_leases_at_the_same_revision() {
    let site = Site::new();
    let node = Server::start_with(&site.path("node"), &["--partitions=8"]);
    let [first, second] = NAMES.map(|name| {
        site.run(&node, &format!("namespace create {name} --mode strong"));
        lock(&node, name, "lock")
    });
    assert_ne!(first.0, second.0);
}

#[test]
#[ignore = "slow"]
fn undrop_renews_the_shards_while_a_voter_is_down() {
    let site = Site::new();
    let [first, second, mut third] = start_nodes(site.directory.path(), "8", &[]);
    let mut clients = Clients::default();
    for command in [
        "create a --mode strong --shards 4",
        "drop a --yes",
        "create a --mode strong",
    ] {
        site.run(&first, &format!("namespace {command}"));
        clients.check(&first, "a");
        // A shard of a new cluster can start with two voters, and would then not survive the kill.
        wait_until("three nodes vote", || has_three_voters(&first));
    }
    third.kill();
    wait_until("the undrop succeeds", || {
        first
            .run(&site.words("namespace undrop a --replace --yes"))
            .code
            == 0
    });
    clients.steps.push("undrop".to_owned());
    clients.check(&second, "a");

    // The majority now needs the copies that have missed the renewal.
    third.restart();
    site.run(&first, "cluster can-stop n1 --wait");
    drop(second);
    clients.check(&third, "a");
}

#[test]
#[ignore = "slow"]
fn checkpoint_continues_above_the_later_generations_of_its_original() {
    let site = Site::new();
    let start = |name: &str| {
        let etcd = free_address();
        let flags = ["--partitions=8", "--etcd-listen", &etcd];
        let node = Server::start_with(&site.path(name), &flags);
        (node, format!("http://{etcd}"))
    };
    let data = site.path("node");
    let (node, etcd) = start("node");
    for command in ["create a", "create b", "create c"] {
        site.run(&node, &format!("namespace {command} --mode strong"));
    }
    call(&node, "PUT", "/v1/namespaces/a/kv/key", "7");
    site.run(&node, "namespace drop c --yes");
    etcd_put(&etcd);
    let (from, to) = (data.display(), site.path("online"));
    site.run(&node, &format!("checkpoint {from} {}", to.display()));
    assert_eq!(node.stop(), Some(0));
    run(ringwood(&["checkpoint"]).args([&data, &site.path("offline")])).assert_ok();

    let (node, etcd) = start("node");
    assert_eq!(lock(&node, "a", "first").1 >> 48, 0);
    site.back_up(&node);
    for command in [
        "restore URL -n b --overwrite --yes",
        "namespace drop b --yes",
        "namespace create b --mode strong",
        "namespace drop a --yes",
        "namespace create a --mode strong",
        "namespace create c --mode strong",
        "namespace create d --mode strong",
        "namespace drop d --yes",
        "namespace create d --mode strong",
        "namespace drop etcd --purge --yes",
    ] {
        site.run(&node, command);
    }
    let tokens = ["a", "b", "c", "d"].map(|name| (name, lock(&node, name, "lock").1));
    let shown = etcd_put(&etcd);
    drop(node);

    for checkpoint in ["online", "offline"] {
        run(ringwood(&["verify"]).arg(site.path(checkpoint))).assert_ok();
        let (mut node, etcd) = start(checkpoint);
        site.run(&node, "namespace undrop c");
        site.run(&node, "namespace create d --mode strong");
        for (name, earlier) in tokens {
            let token = lock(&node, name, "lock").1;
            assert!(token > earlier, "{name} falls from {earlier} to {token}");
        }
        assert_eq!(call(&node, "GET", "/v1/namespaces/a/raw/key", ""), 7);
        let revision = etcd_put(&etcd);
        assert!((shown + 1..1 << 37).contains(&revision), "{revision}");

        // Only the first start raises the generation, even if it ends in a crash.
        let generation = lock(&node, "a", "before").1 >> 48;
        node.kill();
        node.restart();
        assert_eq!(lock(&node, "a", "after").1 >> 48, generation);
    }
}
