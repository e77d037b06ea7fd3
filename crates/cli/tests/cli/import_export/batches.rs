//! An import batches small files, and reads ahead without changing the order of its writes.

use std::fs;
use std::sync::mpsc;

use serde_json::json;

use super::extremes::succeed;
use super::make_tree;
use crate::client::proxy::{HTML, Proxy, response};
use crate::support::{Server, run};

#[test]
fn small_files_share_requests_and_get_their_type_and_the_default_ttl() {
    let (_directory, server) = Server::temporary();
    let tree = tempfile::tempdir().unwrap();
    make_tree(tree.path(), 70);
    fs::write(tree.path().join("d3/page.html"), "<p>").unwrap();
    succeed(&server, "namespace create n --default-ttl 1h", "");
    let (url, (sender, writes)) = (server.url.clone(), mpsc::channel());
    let proxy = Proxy::start(move |request| {
        if !request.head.starts_with("GET") {
            sender.send(()).unwrap();
        }
        request.forward(&url)
    });
    let mut import = server.command(&["--url", &proxy.url, "-n", "n", "import", "tree"]);
    run(import.arg("--concurrency=1").arg(tree.path())).assert_exit(0, "72 files");
    assert!(writes.try_iter().count() < 72 / 2);
    let page = server
        .run(&["-o", "json", "-n", "n", "get", "d3/page.html"])
        .json();
    assert!(
        page["content_type"] == "text/html" && page["expires_at"].is_u64(),
        "{page}"
    );
}

#[test]
fn journal_counts_only_acknowledged_windows_and_the_last_write_wins() {
    let (_directory, server) = Server::temporary();
    let here = tempfile::tempdir().unwrap();
    // A window takes 16 items that are written in parts, whatever their size.
    let item =
        |number: u8| json!({"key": "k", "value": format!("{number:02}"), "size": 2, "offset": 0});
    let items = Vec::from_iter((0..40).map(item));
    fs::write(here.path().join("in"), json!(items).to_string()).unwrap();
    let (url, mut puts) = (server.url.clone(), 0);
    let proxy = Proxy::start(move |request| {
        puts += usize::from(request.head.starts_with("PUT"));
        match puts {
            ..=20 => request.forward(&url),
            _ => response(401, HTML, ""),
        }
    });
    for (url, done, last) in [(&proxy.url, [0, 20], "19"), (&server.url, [16, 24], "39")] {
        let mut import = server.command(&["--url", url, "-o", "json", "import", "ndjson", "in"]);
        import.args(["--encoding=utf8", "--journal=j"]);
        let summary = run(import.current_dir(here.path())).json();
        assert_eq!(
            json!([summary["done_before"], summary["done"]]),
            json!(done)
        );
        assert_eq!(server.run(&["get", "k"]).out, last);
    }
}
