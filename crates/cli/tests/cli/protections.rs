//! A node cannot join or restart without the protections that its cluster demands.

use std::fs;

use ringwood_testkit::{Cluster, Launch};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::cluster::wait_until;
use crate::support::{Ran, Server, ringwood, run, small_dev};

const TOKENS: &str = "--token-file @token";
const KEY: &str = "--encryption-key-file @key";

/// A directory with a token, a key and a certificate. In flags, `@NAME` stands for a path in it.
struct Site {
    directory: TempDir,
    cluster: Cluster,
}

impl Site {
    fn new() -> Self {
        let site = Self {
            directory: tempfile::tempdir().unwrap(),
            cluster: Cluster::default(),
        };
        fs::write(site.path("token"), "0123456789abcdef0123456789abcdef").unwrap();
        for command in ["encryption create-key @key", "cert create n --dir @tls"] {
            run(ringwood(&[]).args(site.words(command))).assert_ok();
        }
        site
    }

    fn path(&self, name: &str) -> String {
        self.directory.path().join(name).display().to_string()
    }

    fn words(&self, text: &str) -> Vec<String> {
        let expand = |word: &str| {
            word.strip_prefix('@')
                .map_or_else(|| word.to_owned(), |name| self.path(name))
        };
        text.split_whitespace().map(expand).collect()
    }

    fn standalone(&self, name: &str) -> Launch {
        small_dev(self.path(name).as_ref(), &["--partitions", "4"])
    }

    fn member(&mut self, name: &str) -> Launch {
        let launch = self.standalone(name);
        self.cluster.member(name, launch).unwrap()
    }

    fn with(&self, launch: &Launch, flags: &str) -> Launch {
        let mut extended = small_dev(&launch.data_dir, &[]);
        extended.arguments = [launch.arguments.clone(), self.words(flags)].concat();
        extended
    }

    fn start(&self, launch: &Launch, flags: &str) -> Server {
        Server::launch(self.with(launch, flags))
    }

    /// Asserts that a node exits instead of serving, and that its message has the command that waives `missing`.
    #[track_caller]
    fn assert_refused(&self, launch: &Launch, flags: &str, missing: &str) {
        let mut launch = self.with(launch, flags);
        launch.log = self.path("refusal").into();
        fs::write(&launch.log, "").unwrap();
        let Err(refusal) = ringwood_testkit::Server::launch(launch) else {
            panic!("the node serves without {missing}");
        };
        let (refusal, remedy) = (
            format!("{refusal:#}"),
            format!("`ringwood cluster waive {missing}`"),
        );
        assert!(refusal.contains(&remedy), "{refusal}");
    }

    fn run_as_admin(&self, node: &Server, command: &str) -> Ran {
        run(node
            .command(&[])
            .args(self.words(&format!("{TOKENS} {command}"))))
    }

    /// Repeats an administrator's command until it succeeds, because the cluster may be electing a leader.
    fn eventually(&self, node: &Server, command: &str) {
        wait_until(command, || self.run_as_admin(node, command).code == 0);
    }

    fn status(&self, node: &Server) -> Value {
        let status = self.run_as_admin(node, "-o json status");
        serde_json::from_str(&status.out).unwrap_or_default()
    }

    fn await_protections(&self, node: &Server, field: &str, expected: &Value) {
        let description = format!("{field} is {expected}");
        wait_until(&description, || {
            self.status(node)["cluster"]["protections"][field] == *expected
        });
    }
}

#[test]
#[ignore = "slow"]
fn node_without_a_key_joins_an_encrypted_cluster_only_after_a_waiver() {
    let mut site = Site::new();
    let [first, second] = ["n1", "n2"].map(|name| site.member(name));
    let founder = site.start(&first, KEY);
    site.assert_refused(&second, "", "encryption");
    site.assert_refused(&second, "--role coordinator", "encryption");
    let nodes = founder.run(&["-o", "json", "cluster", "nodes"]).json();
    assert_eq!(nodes["nodes"].as_array().unwrap().len(), 1, "{nodes}");
    founder
        .run(&["status"])
        .assert_stdout("demanded: encryption");

    site.eventually(&founder, "cluster waive encryption");
    let _plain = site.start(&second, "");
    let gaps = json!([{"protection": "encryption", "lacking": ["n2"], "unreported": []}]);
    site.await_protections(&founder, "gaps", &gaps);
}

#[test]
#[ignore = "slow"]
fn tokens_switch_on_and_off_one_node_at_a_time_and_no_member_drops_them_in_between() {
    let mut site = Site::new();
    let launches = ["n1", "n2", "n3"].map(|name| site.member(name));
    let flags = |at: usize, tokens: &str| format!("--audit-log @audit-{at} {tokens}");
    let mut nodes = [0, 1, 2].map(|at| site.start(&launches[at], &flags(at, "")));
    let restart = |nodes: &mut [Server; 3], at: usize, tokens: &str| {
        nodes[at].kill();
        nodes[at] = site.start(&launches[at], &flags(at, tokens));
    };
    wait_until("all nodes vote", || {
        crate::cluster::has_three_voters(&nodes[0])
    });

    restart(&mut nodes, 0, TOKENS);
    restart(&mut nodes, 1, TOKENS);
    let create = ["token", "create", "intruder", "--role", "admin"];
    wait_until("the open member refuses to issue a token", || {
        let created = nodes[2].run(&create);
        assert_ne!(created.code, 0, "{created:?}");
        created.err.contains("this node has no --token-file")
    });
    wait_until("the status names the open member", || {
        site.status(&nodes[0])["findings"]
            .to_string()
            .contains("lack them: n3.")
    });
    restart(&mut nodes, 2, TOKENS);
    for node in &nodes {
        site.await_protections(node, "demanded", &json!(["tokens", "audit-log"]));
    }

    // The refusal needs no peer.
    nodes.iter_mut().for_each(Server::kill);
    site.assert_refused(&launches[2], &flags(2, ""), "tokens");
    for at in [0, 1] {
        nodes[at] = Server::spawn(site.with(&launches[at], &flags(at, TOKENS)));
    }
    nodes[..2].iter_mut().for_each(Server::wait_until_ready);
    site.assert_refused(&launches[2], &flags(2, ""), "tokens");
    assert_ne!(nodes[0].run(&["cluster", "waive", "tokens"]).code, 0);

    // `n3` is down, so it learns of the waiver only at its next start.
    site.eventually(&nodes[0], "cluster waive tokens");
    wait_until("the waiver is in the audit log", || {
        let log = fs::read_to_string(site.path("audit-0")).unwrap();
        let parts = ["cluster_waive", "tokens", r#""outcome":"ok""#];
        (log.lines()).any(|line| parts.iter().all(|part| line.contains(part)))
    });
    for at in [2, 1, 0] {
        restart(&mut nodes, at, "");
    }
    site.await_protections(&nodes[0], "waived", &json!([]));
    site.await_protections(&nodes[0], "demanded", &json!(["audit-log"]));
}

#[test]
#[ignore = "slow"]
fn member_keeps_the_protections_of_both_ports_and_optional_tls_is_none() {
    let mut site = Site::new();
    let launch = site.member("n1");
    let tls = "--tls-cert @tls/n/tls.crt --tls-key @tls/n/tls.key --peer-tls-cert @tls/n/tls.crt \
               --peer-tls-key @tls/n/tls.key --peer-tls-ca @tls/ca.crt";
    let lists = "--allow-from 127.0.0.1 --peer-allow-from 127.0.0.1";
    drop(site.start(&launch, &format!("{tls} {lists}")));
    site.assert_refused(&launch, tls, "allow-list peer-allow-list");
    let optional = format!("{tls} {lists} --tls-mode optional --peer-tls-mode optional");
    site.assert_refused(&launch, &optional, "tls peer-tls peer-authentication");
    let with_secret = format!("{optional} --peer-secret-file @token");
    site.assert_refused(&launch, &with_secret, "tls peer-tls");
}

#[test]
#[ignore = "slow"]
fn standalone_node_restarts_without_its_token_file_only_after_a_waiver() {
    let site = Site::new();
    let launch = site.standalone("data");
    drop(site.start(&launch, TOKENS));
    site.assert_refused(&launch, "", "tokens");

    // An operator who has lost the tokens starts the node with a new file.
    fs::write(site.path("token"), "fedcba9876543210fedcba9876543210").unwrap();
    let node = site.start(&launch, TOKENS);
    site.run_as_admin(&node, "status --check")
        .assert_ok()
        .assert_stdout("demanded: tokens");
    site.run_as_admin(&node, "cluster waive tokens")
        .assert_stdout("waived: tokens");
    assert_eq!(
        site.status(&node)["findings"][0]["kind"],
        "protection_waived"
    );
    site.run_as_admin(&node, "cluster waive --cancel tokens")
        .assert_stdout("demanded: tokens");
    site.run_as_admin(&node, "cluster waive tokens").assert_ok();
    drop(node);
    site.start(&launch, "")
        .run(&["status", "--check"])
        .assert_ok();
}
