//! A tenant's code and keys stay with that tenant through drops, restores and failed jobs.

use std::cell::Cell;
use std::fs;

use super::Site;
use crate::cluster::free_address;
use crate::operations::bundle::unpack;
use crate::support::{Ran, Server};
use crate::upgrade::redis_reply;

const NOT_FOUND: &str = "-ERR Function not found";

/// A node that requires tokens.
struct Secured<'a> {
    site: &'a Site,
    node: Server,
    redis_address: String,
    tokens_issued: Cell<u32>,
}

impl<'a> Secured<'a> {
    fn start(site: &'a Site, name: &str) -> Self {
        let (file, redis_address) = (site.path("admin"), free_address());
        fs::write(&file, "0123456789abcdef0123456789abcdef").unwrap();
        let flags = [
            "--token-file",
            file.to_str().unwrap(),
            "--resp-listen",
            &redis_address,
            "--set=limits.value_len=65536",
            "--partitions=8",
        ];
        let node = Server::start_with(&site.path(name), &flags);
        Self {
            site,
            node,
            redis_address,
            tokens_issued: Cell::new(0),
        }
    }

    /// Runs a command with the token in the file `token`.
    fn run_as(&self, token: &str, command: &str) -> Ran {
        let command = format!("--token-file {} {command}", self.site.path(token).display());
        self.node.run(&self.site.words(&command))
    }

    #[track_caller]
    fn admin(&self, command: &str) -> String {
        self.run_as("admin", command).assert_ok().out
    }

    /// Sends a Redis command with a new token for the namespace `shop`.
    fn redis(&self, command: &str) -> String {
        let number = self.tokens_issued.replace(self.tokens_issued.get() + 1);
        let token = self.admin(&format!("token create t{number} --role writer -n shop"));
        let commands = format!("AUTH {}\r\nSELECT shop\r\n{command}", token.trim());
        let replies = redis_reply(&self.redis_address, &commands);
        replies.strip_prefix("+OK +OK").unwrap().trim().to_owned()
    }

    fn load(&self, result: &str) {
        let source = format!(
            r"#!lua name=lib\nredis.register_function('f', function() return '{result}' end)"
        );
        assert_eq!(self.redis(&format!("FUNCTION LOAD \"{source}\"")), "lib");
    }

    fn recreate(&self) {
        self.admin("namespace drop shop --purge --yes");
        self.admin("namespace create shop --mode strong");
    }
}

#[test]
fn next_tenant_of_a_name_inherits_no_functions_or_scripts() {
    let site = Site::new();
    let node = Secured::start(&site, "data");
    let exists = "SCRIPT EXISTS e0e1f9fabfc9d4800c877a703b823ac0578ff8db";
    node.admin("namespace create shop --mode strong");
    assert_eq!(
        node.redis(&format!("EVAL \"return 1\" 0\r\n{exists}")),
        ":1 :1"
    );
    for _ in 0..3 {
        node.recreate();
        assert_eq!(node.redis("FUNCTION LIST"), "");
        assert_eq!(node.redis(exists), ":0");
        node.load("mine");
        node.redis("SCRIPT LOAD \"return 1\"");
    }
    // A namespace without a tenant id has the key that release 0.16.0 used.
    assert!(
        node.admin("-n redis-scripts export ndjson")
            .contains("\"functions:shop:\"")
    );
}

#[test]
#[ignore = "slow"]
fn functions_follow_their_tenant_through_restores() {
    let site = Site::new();
    let node = Secured::start(&site, "data");
    let call_after = |node: &Secured<'_>, command: &str| {
        node.admin(command);
        node.redis("FCALL f 0")
    };
    node.admin("namespace create other --mode strong");
    node.admin("namespace create shop --mode strong");
    node.load("first");
    node.recreate();
    node.load("saved");
    node.admin("backup create URL");
    node.recreate();
    node.load("present");
    assert_eq!(
        call_after(&node, "restore URL -n shop --overwrite --yes"),
        "present"
    );
    assert_eq!(call_after(&node, "restore URL --overwrite --yes"), "saved");
    for (selection, expected) in [("-n shop", "saved"), ("-n other --as shop", NOT_FOUND)] {
        node.admin("namespace drop shop --yes");
        assert_eq!(
            call_after(&node, &format!("restore URL {selection}")),
            expected
        );
    }
    assert_eq!(
        call_after(&Secured::start(&site, "new"), "restore URL"),
        "saved"
    );
}

#[test]
fn namespace_of_another_cluster_inherits_no_functions() {
    let site = Site::new();
    let [source, node] = ["source", "data"].map(|name| Secured::start(&site, name));
    source.admin("namespace create shop --mode strong");
    source.admin("backup create URL");
    node.admin("namespace create shop --mode strong");
    node.load("private");
    for restore in ["restore URL -n shop", "restore URL"] {
        node.admin("namespace drop shop --yes");
        node.admin(restore);
        assert_eq!(node.redis("FCALL f 0"), NOT_FOUND);
    }
}

#[test]
#[ignore = "slow"]
fn key_in_the_error_of_a_job_reaches_neither_a_monitor_nor_a_bundle() {
    let site = Site::new();
    let (source, node) = (site.node("source"), Secured::start(&site, "data"));
    source
        .run(&["put", r#"classified"classified\"#, &"v".repeat(70_000)])
        .assert_ok();
    site.back_up(&source);
    node.run_as("admin", "restore URL")
        .assert_exit(1, "classified");

    node.admin(&format!(
        "debug bundle --timeout 60s {}",
        site.path("bundle").display()
    ));
    let mut reports = unpack(&site.path("bundle"));
    fs::write(
        site.path("monitor"),
        node.admin("token create m --role monitor"),
    )
    .unwrap();
    reports.insert(
        "monitor".into(),
        node.run_as("monitor", "-o json backup status").out,
    );
    for (name, text) in &reports {
        assert!(!text.contains("classified"), "{name}: {text}");
    }
    for name in ["monitor", "cluster/backups.json"] {
        assert!(
            reports[name].contains(r#"write the key \"…\" to "#),
            "{name}"
        );
    }
}
