//! Key files, the rotation of keys, and the offline commands.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};

use super::{Site, files};
use crate::cluster::wait_until;

const OFFLINE: [&str; 7] = [
    "verify @data",
    "repair @data",
    "reset-clock @data",
    "checkpoint @data @copy",
    "backup rescue file:rescued @data --allow-plain",
    "vouch @data",
    "recover --yes --data-dir @data",
];

#[test]
fn key_file_is_private_is_never_overwritten_and_is_never_printed() {
    let site = Site::new();
    let first = site.new_key("create", "key");
    let text = fs::read_to_string(site.path("key")).unwrap();
    let mode = || fs::metadata(site.path("key")).unwrap().permissions().mode() & 0o777;
    assert_eq!(mode(), 0o600);
    site.fails(None, "encryption create-key @key", 2, "already exists");

    fs::set_permissions(site.path("key"), Permissions::from_mode(0o644)).unwrap();
    let second = site.new_key("add", "key");
    assert!(
        fs::read_to_string(site.path("key"))
            .unwrap()
            .ends_with(&text)
    );
    assert_eq!(mode(), 0o644);
    let list = site.run(None, "-o json encryption list-keys @key");
    let keys = list.json()["keys"].take();
    assert!(keys[0]["id"] == second && keys[1]["id"] == first, "{keys}");
    list.assert_stderr("chmod o-r");

    let node = site.start("data", "--encryption-key-file @key");
    assert!(node.log().contains("chmod o-r"), "{}", node.log());
    let config = site.run(None, "config show --encryption-key-file @key").out;
    assert!(
        ![list.out, config, node.log()]
            .concat()
            .contains(&text[..64])
    );

    fs::write(site.path("password"), "hunter2\n").unwrap();
    let serve = "dev --listen 127.0.0.1:0 --data-dir @new --encryption-key-file";
    site.fails(None, &format!("{serve} @password"), 2, "is not a key");
    site.fails(None, &format!("{serve} @absent"), 2, "No such file");
    site.fails(None, &format!("{serve} @new/key"), 2, "inside the data");
    assert!(!site.path("new").exists());

    fs::write(site.path("long"), text + &"\n".repeat(65_400)).unwrap();
    site.fails(None, "encryption add-key @long", 2, "would exceed");
}

#[test]
fn commands_refuse_a_missing_or_wrong_key_unchanged_and_work_with_the_right_one() {
    let site = Site::new();
    let id = site.new_key("create", "key");
    site.new_key("create", "wrong");
    let node = site.start(
        "data",
        "--encryption-key-file @key --peer-listen 127.0.0.1:0",
    );
    site.run(&node, "put greeting hello");
    // The server has the key, so a command that works through it needs none.
    site.run(&node, "verify @data");
    drop(node);

    let before = files(site.0.path());
    for command in OFFLINE
        .into_iter()
        .chain(["dev --listen 127.0.0.1:0 --data-dir @data"])
    {
        site.fails(None, command, 2, &format!("{id}, and no key was given"));
        let wrong = format!("{command} --encryption-key-file @wrong");
        site.fails(None, &wrong, 2, &format!("{id}, which is not in"));
    }
    assert!(files(site.0.path()) == before, "a refusal changed a file");

    // An offline command must not switch the directory to the new first key.
    fs::copy(site.path("key"), site.path("rotated")).unwrap();
    site.new_key("add", "rotated");
    for command in OFFLINE {
        site.run(None, &format!("{command} --encryption-key-file @rotated"));
    }
    site.fails(None, "verify @copy", 2, &id);
    let node = site.start(
        "data",
        "--encryption-key-file @key --peer-listen 127.0.0.1:0",
    );
    wait_until("the node serves its data", || {
        site.attempt(&node, "get greeting").out == "hello"
    });
}

/// Kubernetes updates a secret by pointing a symbolic link to a new directory.
#[test]
fn running_node_follows_a_mounted_secret_only_while_it_keeps_the_key_in_use() {
    let site = Site::new();
    let ids = ["a", "b", "c"].map(|name| site.new_key("create", name));
    let mount = |names: &str| {
        let read = |name: char| fs::read_to_string(site.path(&name.to_string())).unwrap();
        let version = site.path(&format!("..version-{names}"));
        fs::create_dir(&version).unwrap();
        fs::write(
            version.join("key"),
            String::from_iter(names.chars().map(read)),
        )
        .unwrap();
        symlink(&version, site.path("..next")).unwrap();
        fs::rename(site.path("..next"), site.path("..data")).unwrap();
    };
    mount("a");
    symlink("..data/key", site.path("key")).unwrap();
    let mut node = site.start("data", "--encryption-key-file @key");
    site.run(&node, "put greeting hello");

    mount("ba");
    wait_until("the node has switched", || {
        site.state(&node, "status")["master_key"] == ids[1]
    });
    mount("c");
    wait_until("the node reports its key file", || {
        site.state(&node, "status")["key_file_usable"] == false
    });
    assert_eq!(site.state(&node, "status")["master_key"], ids[1]);
    let status = site.run(&node, "-o json status").json();
    assert_eq!(
        status["metrics"]["ringwood_encryption_key_file_usable"],
        0.0
    );

    let rotated = site.state(&node, "rotate-master-key");
    assert!(rotated["master_key"] == ids[2] && rotated["key_file_usable"] == true);
    let started = site.state(&node, "rotate-data-key --detach");
    assert_ne!(started["data_key"], rotated["data_key"]);
    node.kill();
    node.restart();
    let finished = site.state(&node, "status --wait");
    assert!(finished["data_key"] == started["data_key"] && finished["rewrite"].is_null());
    assert_eq!(site.run(&node, "get greeting").out, "hello");

    mount("");
    site.fails(&node, "encryption rotate-master-key", 4, "contains no key");
}
