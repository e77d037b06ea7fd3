//! The file of an export gets its name only when it is complete, and has the format of that name. A
//! resumed export reports the losses of its earlier runs.

use std::fs::{self, OpenOptions};
use std::io::Write;
use std::path::Path;
use std::process::Command;
use std::sync::mpsc;

use serde_json::json;
use tempfile::TempDir;

use super::extremes::succeed;
use super::interrupted::two_pages_of;
use super::losses::run_in;
use crate::client::proxy::Proxy;
use crate::support::{Server, binary, must, run, wait_for};

/// Starts a server with four keys, and one key in each page.
fn four_pages() -> (TempDir, Server) {
    let directory = tempfile::tempdir().unwrap();
    let node = Server::start_with(
        &directory.path().join("data"),
        &["--set=limits.page_items=1"],
    );
    let items = ["a", "b", "c", "d"].map(|key| json!({"key": key, "value": "x"}));
    let items = json!(items).to_string();
    succeed(&node, "import ndjson --encoding utf8", &items);
    (directory, node)
}

fn gunzip(path: &Path) -> Vec<u8> {
    let unzipped = Command::new("gzip").arg("-dc").arg(path).output().unwrap();
    assert!(unzipped.status.success(), "{unzipped:?}");
    unzipped.stdout
}

#[test]
#[ignore = "slow"]
fn killed_export_leaves_no_file_under_its_name() {
    let (directory, node) = four_pages();
    let here = directory.path();
    std::os::unix::fs::symlink("target", here.join("link")).unwrap();
    for (arguments, name) in [
        ("ndjson out", "out"),
        ("csv out.csv --journal journal", "out.csv"),
        ("ndjson link", "target"),
    ] {
        // The export writes its first page before it requests the third, which gets no reply.
        let (url, mut pages) = (node.url.clone(), 0);
        let (reached, stalls) = mpsc::channel();
        let (release, released) = mpsc::channel::<()>();
        let proxy = Proxy::start(move |request| {
            pages += usize::from(request.head.contains("/kv?"));
            if pages > 2 {
                let _ = reached.send(());
                let _ = released.recv();
                return Vec::new();
            }
            request.forward(&url)
        });
        let mut export = node.command(&["--url", &proxy.url, "export"]);
        let export = export.args(arguments.split(' ')).current_dir(here);
        let mut export = export.spawn().unwrap();
        wait_for(|| stalls.try_recv().ok());
        export.kill().unwrap();
        export.wait().unwrap();
        drop(release);
        assert!(!here.join(name).exists(), "{arguments}");
    }
    run_in(here, &node, "export ndjson link").assert_ok();
    assert!(here.join("link").is_symlink() && here.join("target").is_file());

    // In a container, the next export has the process id of the killed one.
    let mut again = Command::new("sh");
    again.args(["-c", r#": > out.$$.part; exec "$0" "$@""#]);
    again.arg(binary()).current_dir(here);
    run(again.args(["--url", &node.url, "export", "ndjson", "out"])).assert_ok();
}

#[test]
#[ignore = "slow"]
fn name_of_the_file_selects_gzip() {
    let (directory, node) = four_pages();
    let here = directory.path();
    for format in [
        "ndjson",
        "csv",
        "rdb --as-database 0",
        "ndjson --prefix none",
    ] {
        for name in ["plain", "x.gz"] {
            run_in(here, &node, &format!("export {format} {name}")).assert_ok();
        }
        let plain = fs::read(here.join("plain")).unwrap();
        assert_eq!(gunzip(&here.join("x.gz")), plain, "{format}");
    }
    run_in(here, &node, "export ndjson x.zst").assert_exit(2, "cannot write the format .zst");
    assert!(!here.join("x.zst").exists());
    run_in(here, &node, "export csv x.tsv.gz --verbatim").assert_ok();
    assert!(gunzip(&here.join("x.tsv.gz")).starts_with(b"key\tvalue\t"));
}

#[test]
fn resumed_export_discards_the_bytes_after_its_last_page() {
    let (directory, node) = four_pages();
    let here = directory.path();
    let complete = must(&node, "export csv").out.into_bytes();
    for name in ["out", "out.gz"] {
        let proxy = two_pages_of(&node);
        let export = format!("export csv {name} --journal journal");
        let first = run_in(here, &node, &format!("--url {} {export}", proxy.url));
        assert_ne!(first.code, 0, "{first:?}");
        let part = here.join(format!("{name}.journal.part"));
        let mut part = OpenOptions::new().append(true).open(part).unwrap();
        part.write_all(b"c,").unwrap();
        run_in(here, &node, "export csv other --journal journal").assert_exit(1, "another");
        run_in(here, &node, &export).assert_exit(0, "2 done in an earlier run");
    }
    assert_eq!(fs::read(here.join("out")).unwrap(), complete);
    assert_eq!(gunzip(&here.join("out.gz")), complete);
}

#[test]
fn resumed_export_reports_what_the_earlier_run_has_left_out() {
    let (directory, node) = four_pages();
    let here = directory.path();
    must(&node, "put a x --ttl 1d");
    must(&node, "put a/b x");
    let export = "export tree out --journal journal";
    let proxy = two_pages_of(&node);
    let first = run_in(here, &node, &format!("--url {} {export}", proxy.url));
    assert_ne!(first.code, 0, "{first:?}");

    fs::rename(here.join("out"), here.join("moved")).unwrap();
    run_in(here, &node, export).assert_exit(1, "lacks the files that its journal records");
    fs::rename(here.join("moved"), here.join("out")).unwrap();
    let second = run_in(here, &node, export);
    second.assert_exit(6, "skipped a/b:");
    second.assert_stderr("lost ttls of a:");
    assert!(here.join("out/d").exists());
}
