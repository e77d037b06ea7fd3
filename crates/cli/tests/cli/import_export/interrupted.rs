//! An export keeps its snapshot while its pipe is full, and resumes after the longest keys. An
//! interrupted command keeps the file that it would replace.

use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::Duration;
use std::{fs, thread};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::json;

use super::extremes::succeed;
use crate::client::proxy::{HTML, Proxy, response};
use crate::support::{Server, run};

#[test]
fn export_reads_its_snapshot_while_its_pipe_is_full() {
    let check = |page_items: &str, renewal: &'static str| {
        let directory = tempfile::tempdir().unwrap();
        let server = Server::start_with(directory.path(), &["--set", page_items]);
        // The value fills the pipe, but not a page.
        let items = json!([
            {"key": "a", "value": "x".repeat(100_000)},
            {"key": "b", "type": "list", "elements": [{"value": "x"}]},
        ]);
        succeed(&server, "namespace create s --mode strong", "");
        succeed(
            &server,
            "-n s import ndjson --encoding utf8",
            &items.to_string(),
        );
        let (url, (sender, renewals)) = (server.url.clone(), mpsc::channel());
        let proxy = Proxy::start(move |request| {
            let answer = request.forward(&url);
            if request.head.contains("limit=1&") && request.head.contains(renewal) {
                let _ = sender.send(answer.starts_with(b"HTTP/1.1 200"));
            }
            answer
        });
        let mut export = server.command(&["--url", &proxy.url, "-n", "s", "export", "ndjson"]);
        let export = export.stdout(Stdio::piped()).spawn().unwrap();
        let renewed = renewals.recv_timeout(Duration::from_secs(50));
        assert!(export.wait_with_output().unwrap().status.success());
        assert_eq!(renewed, Ok(true), "{page_items}");
    };
    thread::scope(|scope| {
        scope.spawn(|| check("limits.page_items=1", "cursor="));
        check("limits.page_items=10", "as_of=");
    });
}

#[test]
fn journal_resumes_among_the_longest_binary_keys() {
    let directory = tempfile::tempdir().unwrap();
    let here = directory.path();
    let server = Server::start_with(&here.join("data"), &["--set=limits.page_items=1"]);
    let items = [1, 2, 3, 4].map(|last| {
        let key = [vec![0xff; (64 << 10) - 1], vec![last]].concat();
        json!({"key64": URL_SAFE_NO_PAD.encode(key), "value": ""})
    });
    succeed(&server, "import ndjson", &json!(items).to_string());
    let proxy = two_pages_of(&server);
    let mut file = String::new();
    for (url, name, lines) in [(&proxy.url, "out.journal.part", 2), (&server.url, "out", 4)] {
        let mut export = server.command(&["--url", url, "export", "ndjson", "out", "--journal=j"]);
        let output = export.current_dir(here).output().unwrap();
        file = fs::read_to_string(here.join(name)).unwrap();
        assert_eq!(file.lines().count(), lines, "{output:?}");
    }
    assert!(file == succeed(&server, "export ndjson", ""));
}

#[test]
fn export_with_a_journal_keeps_the_earlier_file_until_it_is_complete() {
    let directory = tempfile::tempdir().unwrap();
    let here = directory.path();
    let server = Server::start_with(&here.join("data"), &["--set=limits.page_items=1"]);
    let items = ["a", "b", "c", "d"].map(|key| json!({"key": key, "value": ""}));
    succeed(&server, "import ndjson", &json!(items).to_string());
    fs::write(here.join("out"), "earlier").unwrap();
    let (proxy, complete) = (two_pages_of(&server), succeed(&server, "export ndjson", ""));
    for (url, expected) in [(&proxy.url, "earlier"), (&server.url, &*complete)] {
        let mut export = server.command(&["--url", url, "export", "ndjson", "out", "--journal=j"]);
        let ran = run(export.current_dir(here));
        assert_eq!(fs::read_to_string(here.join("out")).unwrap(), expected);
        assert_eq!(here.join("out.journal.part").exists(), ran.code != 0);
    }
}

#[test]
fn get_keeps_the_earlier_file_if_it_cannot_write_the_value() {
    let (directory, server) = Server::temporary();
    succeed(&server, "put key value", "");
    let file = directory.path().join("out");
    fs::write(&file, "earlier").unwrap();
    let mut limited = Command::new("sh");
    limited.args(["-c", r#"trap '' XFSZ; ulimit -f 0; exec "$0" "$@""#]);
    limited.args([env!("CARGO_BIN_EXE_ringwood"), "--url", &server.url]);
    run(limited.args(["get", "key", "--file"]).arg(&file)).assert_exit(1, "cannot write");
    assert_eq!(fs::read_to_string(file).unwrap(), "earlier");
}

/// Starts a proxy that rejects all requests after two pages of a scan.
pub(super) fn two_pages_of(server: &Server) -> Proxy {
    let (url, mut pages) = (server.url.clone(), 0);
    Proxy::start(move |request| {
        pages += usize::from(request.head.contains("/kv?"));
        match pages {
            ..=2 => request.forward(&url),
            _ => response(403, HTML, ""),
        }
    })
}
