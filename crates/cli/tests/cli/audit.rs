//! The audit log of a real server, and `ringwood audit verify`.

use std::fs;

use crate::support::{Server, ringwood, run, wait_for};

#[test]
fn log_survives_a_kill_and_verify_names_an_edited_line() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("logs/audit.log");
    let name = path.to_str().unwrap();
    let read = || fs::read_to_string(&path).unwrap();
    let verify = |flags: &[&str]| run(ringwood(&["audit", "verify", name]).args(flags));
    let flags = ["--audit-log", name, "--audit-level", "writes"];
    let mut server = Server::start_with(&folder.path().join("data"), &flags);
    assert_eq!(server.run(&["put", "a\nb\x1b[2J", "secret"]).code, 0);
    wait_for(|| read().contains(r#"["a\nb\u001b[2J"]"#).then_some(()));
    server.kill();
    server.restart();
    assert_eq!(server.run(&["get", "missing"]).code, 3);
    assert_eq!(server.stop(), Some(0));
    let text = read();
    assert!(!text.contains("secret") && !text.contains("missing"));

    let summary = verify(&["-o", "json"]).json();
    assert_eq!(summary["last_seq"], 4, "{text}");
    assert_eq!(summary["crashes"], 1);
    let hash = summary["last_hash"].as_str().unwrap();
    assert_eq!(verify(&["--expect", hash]).code, 0);
    assert_eq!(verify(&["--expect", &"1".repeat(64)]).code, 1);

    fs::write(&path, text.replace("127.0.0.1", "192.0.2.1")).unwrap();
    let broken = verify(&[]);
    assert_eq!((broken.code, broken.out.as_str()), (1, ""));
    broken.assert_stderr("line 2: the line was changed");
    fs::remove_file(&path).unwrap();
    assert_eq!(verify(&[]).code, 2);
}

#[test]
fn unwritable_log_refuses_requests_and_records_the_gap() {
    let folder = tempfile::tempdir().unwrap();
    let [path, saved, link] = ["audit.log", "saved", "link"].map(|name| folder.path().join(name));
    let name = path.to_str().unwrap();
    let flags = ["--audit-log", name, "--audit-on-failure", "refuse"];
    let server = Server::start_with(&folder.path().join("data"), &flags);
    let get = |path: &str| ureq::get(format!("{}{path}", server.url)).call();
    let wait_until_failing = |value: u8| {
        let sample = format!("\nringwood_audit_log_failing {value}\n");
        wait_for(|| {
            let page = get("/metrics").unwrap().body_mut().read_to_string();
            page.unwrap().contains(&sample).then_some(())
        });
    };
    // A link to a directory takes the place of the log in one step.
    fs::hard_link(&path, &saved).unwrap();
    std::os::unix::fs::symlink(".", &link).unwrap();
    fs::rename(&link, &path).unwrap();
    wait_until_failing(1);
    let put = ureq::put(format!("{}/kv/key", server.url)).send("value");
    assert!(matches!(put, Err(ureq::Error::StatusCode(503))), "{put:?}");
    assert!(server.log().contains("cannot write the audit log"));
    fs::rename(&saved, &path).unwrap();
    wait_until_failing(0);
    assert!(matches!(get("/kv/key"), Err(ureq::Error::StatusCode(404))));
    assert_eq!(server.stop(), Some(0));

    // The lines of the scrapes during the failure were dropped.
    let verified = run(&mut ringwood(&["-o", "json", "audit", "verify", name]));
    assert_eq!(verified.code, 6, "{verified:?}");
    assert_eq!(verified.json()["refused"], 1);
}

#[test]
fn standard_stream_is_written_in_place_even_if_it_is_a_file() {
    let folder = tempfile::tempdir().unwrap();
    let flags = ["--audit-log", "/dev/stderr"];
    let server = Server::start_with(&folder.path().join("data"), &flags);
    assert_eq!(server.run(&["put", "key", "value"]).code, 0);
    wait_for(|| server.log().contains(r#""keys":["key"]"#).then_some(()));
    assert!(!folder.path().join(".data.log.head").exists());
}
