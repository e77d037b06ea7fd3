//! A forgotten namespace, an ambiguous duration or a hasty prune destroys nothing.

use serde_json::json;

use super::{Site, get};
use crate::support::{Server, at_terminal, run};

fn small_node(site: &Site, name: &str) -> Server {
    Server::start_with(&site.path(name), &["--partitions=4"])
}

#[test]
fn namespace_option_must_agree_with_the_arguments() {
    let site = Site::new();
    let node = small_node(&site, "node");
    site.run(&node, "-n keep namespace create keep");
    for command in [
        "namespace drop keep --yes",
        "namespace create other",
        "namespace set keep --default-ttl 1s --yes",
        "namespace split keep",
        "namespace home keep all",
        "namespace undrop keep --as other",
        "namespace purge keep --yes",
        "mirror default keep",
    ] {
        let command = format!("-n staging {command}");
        site.fails(&node, &command, 2, "omit --namespace");
    }
    let mut drop = node.command(&["namespace", "drop", "keep", "--yes"]);
    run(drop.env("RINGWOOD_NAMESPACE", "staging")).assert_ok();
    site.run(&node, "-n other namespace undrop keep --as other");
}

#[test]
fn zero_for_an_optional_limit_is_refused_with_the_remedy_none() {
    let site = Site::new();
    let node = small_node(&site, "node");
    site.run(&node, "namespace create a --mode strong");
    for option in [
        "keep-changes 0",
        "keep-versions 0",
        "default-ttl 0",
        "value-len-max 0",
        "bytes-max 0",
    ] {
        let command = format!("namespace set a --yes --{option}");
        site.fails(&node, &command, 2, "pass `none`");
    }
}

#[test]
fn selected_namespace_stops_a_command_for_all_namespaces() {
    let site = Site::new();
    let node = small_node(&site, "node");
    site.run(&node, "namespace create staging");
    site.run(&node, "namespace create old");
    site.run(&node, "namespace drop old --yes");
    site.back_up(&node);
    site.run(&node, "put live data");
    site.run(&node, "-n staging put wrong data");
    let in_staging = |command| {
        let mut command = node.command(&site.words(command));
        run(command.env("RINGWOOD_NAMESPACE", "staging"))
    };
    for command in [
        "restore URL --overwrite --yes",
        "restore URL --abandon",
        "token create app --role writer",
        "namespace purge --all --yes",
    ] {
        in_staging(command).assert_exit(2, "would apply to all namespaces");
    }
    for command in [
        "backup create URL",
        "backup prune URL --keep 1",
        "backup schedule URL --every 1h",
        "cluster settings --trash-period 0s --yes",
        "namespace purge --all --yes",
        "compact",
    ] {
        site.fails(
            &node,
            &format!("{command} -n staging"),
            2,
            "omit --namespace",
        );
    }
    site.fails(&node, "-n default export rdb -", 2, "omit --namespace");
    site.run(&node, "namespace list --dropped")
        .assert_stdout("old");

    in_staging("restore URL --overwrite --yes -n staging").assert_ok();
    assert_eq!(site.run(&node, "-n staging count").out, "0\n");
    assert_eq!(site.run(&node, "get live").out, "data");
    in_staging("token create metrics --role monitor").assert_ok();

    let at_prompt = |lines: &str| node.run_with(&["repl"], lines.as_bytes());
    at_prompt("use staging\ntoken create a --role reader\n").assert_exit(2, "`use default`");
    at_prompt("use staging\nuse default\ntoken create b --role reader\n").assert_ok();
    let tokens = get(&node, "/v1/tokens");
    let names = tokens["tokens"].as_array().unwrap().iter();
    assert_eq!(
        Vec::from_iter(names.map(|one| &one["name"])),
        ["b", "metrics"]
    );
}

#[test]
fn ambiguous_duration_is_refused_wherever_it_deletes() {
    let site = Site::new();
    let node = small_node(&site, "node");
    site.run(&node, "namespace create s --mode strong");
    site.back_up(&node);
    for option in [
        "backup prune URL --keep-within ",
        "backup schedule URL --detach --every 10s --keep-for ",
        "backup schedule URL --detach --keep 2 --every ",
        "namespace set s --yes --default-ttl ",
        "namespace set s --yes --keep-versions ",
        "namespace set s --yes --keep-changes ",
        "namespace set s --yes --history ",
        "cluster settings --yes --trash-period ",
        "cluster settings --hint-ttl ",
        "cluster settings --permanent-failure-threshold ",
    ] {
        site.fails(&node, &format!("{option}6M"), 2, "minutes or months");
        site.fails(&node, &format!("{option}30"), 2, "needs a unit");
    }
    for command in [
        "put k v --ttl 6M",
        "-n s expire k 6M",
        "-n s lease grant 6M",
        "config show --set storage.chunk_reclaim_delay=6M",
    ] {
        site.fails(&node, command, 2, "minutes or months");
    }
    site.fails(
        &node,
        "restore URL --to 6M --dry-run",
        2,
        "not a valid time",
    );
}

#[test]
fn prune_has_a_dry_run_and_asks_at_a_terminal() {
    let site = Site::new();
    let node = small_node(&site, "node");
    let ids = [(); 3].map(|()| site.back_up(&node));
    let prune = |options: &str, typed| {
        let command = format!("backup prune URL {options}");
        at_terminal(node.command(&site.words(&command)), typed)
    };
    let (code, shown) = prune("--keep 1", "n\n");
    assert!(code == 1 && shown.contains("remove 2 backups"), "{shown}");
    assert!(
        shown.contains(&ids[1]) && !shown.contains(&ids[2]),
        "{shown}"
    );

    let planned = site.json(&node, "backup prune URL --keep 1 --dry-run");
    assert_eq!(planned["backups_to_remove"], json!(ids[..2]));
    assert_eq!(
        site.run(&node, "backup prune URL --keep 2 --dry-run").out,
        format!(
            "{}\nthe prune would remove 1 backup; nothing was changed\n",
            ids[0]
        )
    );
    assert_eq!(site.backups(&node), ids);

    assert_eq!(prune("--keep 2", "y\n").0, 0);
    assert_eq!(site.backups(&node), ids[1..]);
    assert_eq!(prune("--keep 1 --yes", "").0, 0);
    assert_eq!(site.backups(&node), ids[2..]);
}

#[test]
fn empty_namespace_keeps_its_ttl_and_limits_in_a_restore() {
    let site = Site::new();
    let node = small_node(&site, "node");
    site.run(
        &node,
        "namespace create saved --mode strong --bytes-max 1GiB --evict true --history 1h",
    );
    site.run(&node, "-n saved put k v");
    site.back_up(&node);
    let limits = "--default-ttl 1h --bytes-max 1MiB --value-len-max 1KiB --requests-per-second 500 --keep-changes 1d";
    let policy = |name: &str| get(&node, &format!("/v1/namespaces/{name}"))["policy"].take();
    for name in ["kept", "lowered"] {
        site.run(
            &node,
            &format!("namespace create {name} --mode strong {limits}"),
        );
    }
    let mut expected = policy("kept");
    // The other fields come from the backup.
    expected["history_seconds"] = json!(3600);

    let restored = site.run(&node, "restore URL -n saved --as kept");
    assert_eq!(policy("kept"), expected, "{restored:?}");
    restored.assert_stderr("keeps default_ttl of namespace kept at 3600");
    assert_eq!(site.run(&node, "-n kept ttl k").out, "never\n");

    site.run(&node, "restore URL -n saved --as lowered --lower-settings");
    assert_eq!(policy("lowered")["default_ttl"], json!(null));
    assert_eq!(policy("lowered")["bytes_max"], 1 << 30);

    // An overwrite returns to the backup's policy, and says so before it asks.
    let overwrite = node.command(&site.words("restore URL -n saved --as kept --overwrite"));
    let (code, shown) = at_terminal(overwrite, "n\n");
    let is_listed = shown.contains("changes default_ttl of namespace kept");
    assert!(code == 1 && is_listed, "{shown}");
}
