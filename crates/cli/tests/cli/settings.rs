//! Settings as people write them: host names, and files in the encodings of their editors.

use std::fs;
use std::path::Path;

use crate::support::{Ran, Server, ringwood, run};

/// Runs `config show` in `home`, which is also the home directory.
fn show(home: &Path, arguments: &[&str], variables: &[(&str, &str)]) -> Ran {
    let mut command = ringwood(&["-o", "json", "config", "show"]);
    command.args(arguments).envs(variables.iter().copied());
    run(command.current_dir(home).env("HOME", home))
}

fn value(shown: &Ran, key: &str) -> String {
    let all = shown.json();
    let found = all.as_array().unwrap().iter().find(|one| one["key"] == key);
    found.unwrap()["value"].as_str().unwrap().to_owned()
}

#[test]
fn server_listens_on_localhost() {
    let directory = tempfile::tempdir().unwrap();
    let arguments = ["--set=listen=localhost:0", "--peer-listen=localhost:0"];
    let server = Server::start_with(&directory.path().join("data"), &arguments);
    assert!(server.url.starts_with("http://127.0.0.1:"));
    assert_eq!(server.run(&["put", "k", "v"]).code, 0);
}

#[test]
fn comment_without_a_space_is_no_token() {
    const TOKEN: &str = "0123456789abcdef0123456789abcdef";
    const DISABLED: &str = "#fedcba9876543210fedcba9876543210";
    const COMMENT: &str = "#production-tokens";
    let home = tempfile::tempdir().unwrap();
    let file = home.path().join("tokens");
    fs::write(&file, [COMMENT, DISABLED, TOKEN].join("\n")).unwrap();
    let arguments = ["--token-file", file.to_str().unwrap()];
    let server = Server::start_with(&home.path().join("data"), &arguments);
    for (token, status) in [(TOKEN, 404), (DISABLED, 401), (COMMENT, 401)] {
        assert_eq!(status_of_get(&server, token), status, "{token}");
    }
}

/// Reads a missing key with `token`, and returns the HTTP status.
fn status_of_get(server: &Server, token: &str) -> u16 {
    let request = ureq::get(format!("{}/kv/k", server.url));
    let request = request.header("authorization", format!("Bearer {token}"));
    let request = request.config().proxy(None).http_status_as_error(false);
    request.build().call().unwrap().status().as_u16()
}

#[test]
fn files_are_read_with_a_byte_order_mark_in_utf16_and_with_crlf() {
    const TOKEN: &str = "0123456789abcdef0123456789abcdef";
    let encodings: [fn(&str) -> Vec<u8>; 3] = [
        |text| text.into(),
        |text| text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        |text| text.encode_utf16().flat_map(u16::to_be_bytes).collect(),
    ];
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let file = home.join("tokens");
    let tokens = format!("\u{feff}####################\r\n# für Anna\r\n#\r\n{TOKEN}\r\n");
    fs::write(&file, encodings[1](&tokens)).unwrap();
    let arguments = ["--token-file", file.to_str().unwrap()];
    let server = Server::start_with(&home.join("data"), &arguments);
    for encode in encodings {
        let text = "\u{feff}[log]\r\nfilter = \"warning\"\r\n";
        fs::write(home.join("a.toml"), encode(text)).unwrap();
        let shown = show(home, &["--config=a.toml"], &[]);
        assert_eq!(value(&shown, "log.filter"), "warn");
        fs::write(home.join("client"), encode(&tokens)).unwrap();
        let scan = run(server
            .command(&["--token-file=~/client", "scan"])
            .env("HOME", home));
        assert_eq!(scan.code, 0, "{scan:?}");
    }
    for (token, status) in [(TOKEN, 404), ("####################", 401)] {
        assert_eq!(status_of_get(&server, token), status);
    }
    let secret = ["--peer-listen=127.0.0.1:0", "--peer-secret-file=tokens"];
    let shown = show(home, &secret, &[]);
    shown.assert_stderr("part of the peer secret");
}
