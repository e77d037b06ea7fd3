//! Targets that are damaged, too new or unusable.

use std::fs;

use super::{Site, contents, files, put_keys, status_page};
use crate::support::flip;

/// A document of a future backup format, with a valid checksum.
const NEWER_FORMAT: &str = "708205276285f7198a578a6e10a4dc8a ringwood-backup 99\n";

#[test]
#[ignore = "slow"]
fn damaged_object_is_named_and_no_data_is_overwritten() {
    let site = Site::new();
    let node = site.node("node");
    put_keys(&node, "default", 0..5, 100);
    let id = site.back_up(&node);
    put_keys(&node, "default", 0..9, 10);
    let before = contents(&node);
    let segment = &files(&site.path("target/data"))[0];
    let name = format!("data/{id}/{}", segment.file_name().unwrap().display());

    flip(segment, 20);
    site.fails(&node, "backup verify URL", 1, &format!("{name} is corrupt"));
    assert!(status_page(&site, &node).contains("job 2 (verify) failed"));
    fs::remove_file(segment).unwrap();
    let overwrite = "-o json restore URL --overwrite --yes";
    let restore = site.fails(&node, overwrite, 1, &format!("{name} is missing"));
    restore.assert_stderr("Nothing was changed");
    assert_eq!(restore.json()["state"], "failed");
    assert_eq!(contents(&node), before);

    let manifest = site.path(&format!("target/catalog/{id}.manifest"));
    fs::write(manifest, NEWER_FORMAT).unwrap();
    site.fails(&node, "restore URL", 2, "has backup format 99");
    let list = site.run(&node, "backup list URL");
    let is_listed = list.out.contains("unreadable") && list.err.contains("upgrade Ringwood");
    assert!(is_listed, "{list:?}");

    let full = site.json(&node, "backup create URL --full");
    assert_eq!(
        site.json(&node, "backup verify URL")["backup"],
        full["backup"]
    );
}

#[test]
fn unusable_target_is_refused_before_a_job_starts() {
    let site = Site::new();
    let node = site.node("node");
    let root = site.directory.path().display();
    std::os::unix::fs::symlink(site.path("node"), site.path("link")).unwrap();
    for (url, expected) in [
        (format!("file://{root}/node/backups"), "inside the data"),
        (format!("file://{root}/link/backups"), "inside the data"),
        (format!("file://{root}/no/such"), "parent directory"),
        (format!("{root}/target"), "file:///ABSOLUTE/PATH"),
        ("file://relative/path".to_owned(), "three slashes"),
    ] {
        site.fails(&node, &format!("backup create {url}"), 2, expected);
    }
    site.fails(&node, "backup create URL --rate 1KiB", 2, "at least");
    site.fails(&node, "backup list URL", 2, "does not exist");
    assert!(!site.path("node/backups").exists());
    assert!(site.json(&node, "backup status")["jobs"][0].is_null());
}
