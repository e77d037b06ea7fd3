//! What a restore writes, and what it refuses to replace.

use serde_json::json;

use super::{Site, batch, contents, delete_keys, entries, files, put_keys};
use crate::support::at_terminal;

#[test]
#[ignore = "slow"]
fn every_kind_of_data_survives_a_round_trip() {
    let site = Site::new();
    let (old, new) = (site.node("old"), site.node("new"));
    for command in [
        "put page <p> --content-type text/html",
        "put session token --ttl 1h",
        "put deleted value",
        "delete deleted",
        "counter add visits 41",
        "counter add visits 1",
        "counter add debt -7",
        "set add colours red green blue",
        "set remove colours green",
        "namespace create carts --conflicts siblings",
        "-n carts put cart milk --content-type text/plain",
        "-n carts put cart eggs --ttl 2h",
        "namespace create limited --default-ttl 1d --durability buffered",
        "-n limited put eternal value --ttl never",
        "namespace create empty --conflicts g-set --read-consistency one",
        "namespace set default --write-consistency all",
    ] {
        site.run(&old, command);
    }
    let binary = json!({ "op": "put", "key64": "_wAB", "value": "/wA=", "encoding": "base64" });
    let empty = json!({ "op": "put", "key": "empty", "value": "" });
    batch(&old, "default", [binary, empty].into_iter());
    put_keys(&old, "limited", 0..100, 4000);
    let quotas = "--value-len-max 16 --bytes-max 1KiB --requests-per-second 20";
    site.run(&old, &format!("namespace set limited {quotas}"));
    let before = contents(&old);
    assert!(entries(&old, "default")["session"]["expires_at"].is_u64());
    assert!(entries(&old, "carts")["cart"]["values"][1].is_object());

    let created = site.run(&old, "backup create URL").out;
    let id = &site.backups(&new)[0];
    assert!(
        created.contains(&format!("backup {id} holds 110 keys")),
        "{created}"
    );
    assert!(site.run(&new, "backup list URL").out.contains(id));
    assert!(
        site.run(&new, "backup verify URL")
            .out
            .contains("is intact")
    );
    site.run(&new, "restore URL --rate 0");
    assert_eq!(contents(&new), before);
    assert_eq!(site.run(&new, "counter add visits 1").out, "43\n");
    assert_eq!(site.run(&new, "set get colours").out, "blue\nred\n");
}

#[test]
#[ignore = "slow"]
fn incremental_backup_survives_the_prune_of_its_base() {
    let site = Site::new();
    let (old, new) = (site.node("old"), site.node("new"));
    put_keys(&old, "default", 0..300, 100);
    let first = site.back_up(&old);
    let at_first = entries(&old, "default");
    delete_keys(&old, 0..3);
    put_keys(&old, "default", 298..302, 50);
    let second = site.back_up(&old);
    let segments = |id: &str| files(&site.path("target/data").join(id)).len();
    assert!(segments(&first) > 100 && segments(&second) <= 7);

    site.run(
        &new,
        &format!("restore URL --id {first} -n default --as first"),
    );
    assert_eq!(entries(&new, "first"), at_first);
    site.fails(&old, "backup prune URL", 2, "--keep");
    let pruned = site.json(&old, "backup prune URL --keep 1");
    assert_eq!(pruned["backups_removed"], 1, "{pruned}");
    assert_eq!(site.backups(&old), [&*second]);
    site.fails(&new, &format!("restore URL --id {first}"), 3, &first);
    site.run(&new, "restore URL");
    assert_eq!(entries(&new, "default"), entries(&old, "default"));

    let third = site.back_up(&new);
    site.fails(&new, "backup verify URL", 2, "several clusters");
    site.run(
        &old,
        &format!("backup prune URL --id {second} --id {third}"),
    );
    let left = files(&site.path("target"));
    assert!(left.is_empty(), "{left:?}");
    site.fails(&new, "backup verify URL", 3, "no complete backup");
}

#[test]
#[ignore = "slow"]
fn restore_replaces_data_only_when_told_to() {
    let site = Site::new();
    let node = site.node("node");
    site.run(&node, "namespace create pets");
    put_keys(&node, "default", 0..3, 1);
    put_keys(&node, "pets", 0..3, 2);
    let (backed_up, pets) = (contents(&node), entries(&node, "pets"));
    site.back_up(&node);
    put_keys(&node, "default", 2..5, 3);
    put_keys(&node, "pets", 2..5, 4);
    let changed = contents(&node);

    site.fails(&node, "restore URL", 4, "NAMESPACE_NOT_EMPTY");
    site.fails(&node, "restore URL --overwrite", 2, "--yes");
    site.fails(&node, "restore URL -n cats", 3, "it has default, pets");
    let overwrite = node.command(&site.words("restore URL --overwrite"));
    let (code, shown) = at_terminal(overwrite, "n\n");
    assert!(
        code == 1 && shown.contains("nothing was restored"),
        "{shown}"
    );
    site.fails(&node, "restore URL --as copy", 2, "-n NAME");
    assert_eq!(contents(&node), changed);

    site.run(&node, "restore URL --overwrite --yes");
    assert_eq!(contents(&node), backed_up);

    // A global option may also precede the command.
    let job = site.json(&node, "-n pets restore URL --as copy");
    assert_eq!(job["namespaces"], json!(["copy"]));
    assert_eq!(entries(&node, "copy"), pets);
}
