//! Settings as people and orchestrators write them: text, names, addresses, paths and variables.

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

/// Makes a directory look as if it held a store.
fn fake_store(directory: &Path) {
    fs::create_dir_all(directory).unwrap();
    fs::write(directory.join("CURRENT"), "").unwrap();
}

#[test]
fn text_stays_text_in_every_source() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    for (key, given, used) in [
        ("cluster.name", "007", "007"),
        ("cluster.name", "true", "true"),
        ("cluster.zone", "1.10", "1.10"),
        ("cluster.zone", "-1", "-1"),
        ("cluster.zone", "[a]", "[a]"),
        ("cluster.zone", "\"007\"", "007"),
        ("data_dir", "2024", "2024"),
        ("insecure", "1", "true"),
        ("insecure", "Yes", "true"),
        ("insecure", "off", "false"),
        ("cluster.weight", "1_000", "1000"),
    ] {
        let variable = format!("RINGWOOD_{}", key.replace('.', "_").to_uppercase());
        assert_eq!(value(&show(home, &[], &[(&variable, given)]), key), used);
        let flag = format!("--set={key}={given}");
        assert_eq!(value(&show(home, &[&flag], &[]), key), used);
    }
    let text = "insecure = 1\ngrace = 1.5\n[cluster]\nzone = 1.10\nname = 0x10\nweight = \"50\"\n";
    fs::write(home.join("a.toml"), text).unwrap();
    let shown = show(home, &["--config=a.toml"], &[]);
    let keys = [
        "insecure",
        "grace",
        "cluster.zone",
        "cluster.name",
        "cluster.weight",
    ];
    let values = keys.map(|key| value(&shown, key));
    assert_eq!(values, ["true", "1500ms", "1.10", "0x10", "50"]);
    let refused = show(home, &[], &[("RINGWOOD_INSECURE", "maybe")]);
    refused.assert_exit(2, "true or false");
}

#[test]
fn bad_names_and_addresses_are_refused_at_start() {
    let home = tempfile::tempdir().unwrap();
    let (name, zone) = ("n".repeat(70), "z".repeat(256));
    for (flag, given, why) in [
        ("--name", &*name, "has 70 characters"),
        ("--name", "Node 1", "contains 'N'"),
        ("--zone", &zone, "has 256 bytes"),
        ("--zone", "a\r", "control character"),
        ("--join", "http://127.0.0.1:7400", "not its HTTP port"),
        ("--join", "127.0.0.1", "has no port"),
        ("--peer-advertise", "0.0.0.0:7410", "wildcard"),
        ("--listen", "7400", "has no host"),
        (
            "--listen",
            "localhost:7410",
            "also the address of the HTTP API",
        ),
    ] {
        let arguments = ["--peer-listen=localhost:7410", flag, given];
        let refused = show(home.path(), &arguments, &[]);
        assert_eq!(refused.code, 2, "{refused:?}");
        assert!(refused.err.contains(why), "{refused:?}");
    }
}

#[test]
fn existing_node_starts_with_a_name_and_seeds_that_it_does_not_need() {
    let home = tempfile::tempdir().unwrap();
    fake_store(&home.path().join("ringwood-data"));
    let show = |name| {
        let seeds = ["--join=127.0.0.1:1", "--join=127.0.0.1"];
        let member = ["--peer-listen=127.0.0.1:0", "--name", name];
        show(home.path(), &[&member[..], &seeds].concat(), &[])
    };
    let shown = show("Node1");
    assert_eq!((shown.code, shown.err.lines().count()), (0, 2), "{shown:?}");
    assert_eq!(show(&"n".repeat(70)).code, 2);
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
fn service_variables_are_ignored_and_other_unknown_ones_give_a_warning() {
    let home = tempfile::tempdir().unwrap();
    let injected = [
        ("RINGWOOD_PORT", "tcp://10.0.0.1:7400"),
        ("RINGWOOD_PORT_7400_TCP", "tcp://10.0.0.1:7400"),
        ("RINGWOOD_PORT_7400_TCP_ADDR", "10.0.0.1"),
        ("RINGWOOD_SERVICE_HOST", "10.0.0.1"),
        ("RINGWOOD_SERVICE_PORT", "7400"),
        ("RINGWOOD_SERVICE_PORT_HTTP", "7400"),
        ("RINGWOOD_HTTP_PORT", "tcp://10.0.0.2:80"),
        ("RINGWOOD_CLUSTER_SERVICE_HOST", "10.0.0.3"),
    ];
    let shown = show(home.path(), &[], &injected);
    assert_eq!((shown.code, &*shown.err), (0, ""));
    for (name, meant) in [
        (
            "RINGWOOD_STORAGE_MEMORY_BUGET",
            "RINGWOOD_STORAGE_MEMORY_BUDGET",
        ),
        ("RINGWOOD_JOIN", "RINGWOOD_CLUSTER_JOIN"),
        ("RINGWOOD_PORT", "RINGWOOD_LISTEN"),
        ("RINGWOOD_TOKEN_FILE", "RINGWOOD_HTTP_TOKEN_FILE"),
    ] {
        // A server that cannot start also names the variable, which may be the cause.
        for (listen, code) in [("--listen=127.0.0.1:0", 0), ("--listen=0.0.0.0:0", 2)] {
            let shown = show(home.path(), &[listen], &[(name, "1")]);
            assert_eq!(shown.code, code, "{shown:?}");
            assert!(
                shown.err.contains(name) && shown.err.contains(meant),
                "{shown:?}"
            );
        }
    }
}

#[test]
fn tilde_is_the_home_directory_unless_the_literal_path_holds_a_store() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let text = "data_dir = '~/data'\nhttp.token_file = '~/secret'\n\
        cluster = { peer_listen = '127.0.0.1:0', peer_secret_file = '~/secret' }\n";
    fs::write(home.join("a.toml"), text).unwrap();
    fs::write(home.join("secret"), "0123456789abcdef").unwrap();
    let shown = show(home, &["--config=~/a.toml"], &[]);
    assert_eq!(Path::new(&value(&shown, "data_dir")), home.join("data"));
    let tokens = value(&shown, "http.token_file");
    assert_eq!(Path::new(&tokens), home.join("secret"));

    fake_store(&home.join("~/data"));
    let shown = show(home, &["--config=~/a.toml"], &[]);
    assert_eq!(value(&shown, "data_dir"), "~/data");
    shown.assert_stderr("already holds a store");
    for path in ["~other/data", "$HOME/data", "/srv/${NAME}"] {
        let refused = show(home, &["--data-dir", path], &[]);
        refused.assert_stderr("cannot expand");
    }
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
        let request = ureq::get(format!("{}/kv/k", server.url));
        let request = request.header("authorization", format!("Bearer {token}"));
        let request = request.config().proxy(None).http_status_as_error(false);
        assert_eq!(request.build().call().unwrap().status(), status);
    }
    let secret = ["--peer-listen=127.0.0.1:0", "--peer-secret-file=tokens"];
    let shown = show(home, &secret, &[]);
    shown.assert_stderr("part of the peer secret");
}
