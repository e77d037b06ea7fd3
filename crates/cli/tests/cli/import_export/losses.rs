//! An export copies what its format can hold. It names the rest, and fails unless the user accepts
//! that kind of loss.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use ringwood_redis::collection::Shape;
use ringwood_redis::rdb::{self, Event, Item};
use ringwood_testkit::ports::free_address;
use serde_json::{Value, json};

use super::extremes::succeed;
use crate::support::{Ran, Server, must, run};
use crate::upgrade::redis_reply;

const DAY_MS: u64 = 86_400_000;

/// Runs a command in the directory `here`. Spaces separate its arguments.
pub(super) fn run_in(here: &Path, node: &Server, words: &str) -> Ran {
    let words = Vec::from_iter(words.split(' '));
    run(node.command(&words).current_dir(here))
}

/// Returns a line for each library and for each string or member of a set in an RDB file, and the
/// expiry time of each key that has one.
fn read_rdb(path: &Path) -> (Vec<String>, Vec<u64>) {
    let (mut lines, mut times) = (Vec::new(), Vec::new());
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let read = rdb::read_file::<rdb::Error>(&fs::read(path).unwrap()[..], |event| {
        match event {
            Event::Functions(source) => lines.push(text(&source)),
            Event::Item(key, Item::String(value)) => {
                lines.push(format!("{} = {}", text(&key.name), text(&value)));
            }
            Event::Item(key, Item::Element(Shape::Set, one)) => {
                lines.push(format!("{} has {}", text(&key.name), text(&one.member)));
            }
            Event::End(key) => times.extend(key.expires_at),
            _ => {}
        }
        Ok(())
    });
    read.unwrap();
    (lines, times)
}

fn now_ms() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    now.as_millis().try_into().unwrap()
}

#[test]
#[ignore = "slow"]
fn leased_key_expires_with_its_lease_and_counts_as_a_loss() {
    let (directory, node) = Server::temporary();
    let here = directory.path();
    must(&node, "namespace create s --mode strong");
    let earliest = now_ms() + 29 * DAY_MS;
    let lease = must(&node, "-n s lease grant 30d --for-key held").out;
    must(&node, &format!("-n s put held v --lease {}", lease.trim()));
    fs::write(here.join("big"), vec![0; (1 << 20) + 1]).unwrap();
    let put = format!("-n s put held.big --file big --lease {}", lease.trim());
    run_in(here, &node, &put).assert_ok();
    let is_end = |time: u64| (earliest..earliest + 2 * DAY_MS).contains(&time);

    for export in ["ndjson out", "csv out.csv", "rdb out.rdb", "tree tree"] {
        let export = format!("-n s export {export}");
        run_in(here, &node, &export).assert_exit(6, "lost leases of held:");
        let accepting = format!("{export} --allow-loss leases,ttls,large-values");
        run_in(here, &node, &accepting).assert_ok();
    }
    let lines = fs::read_to_string(here.join("out")).unwrap();
    assert_eq!(lines.lines().count(), 3, "one value and two parts");
    for line in lines.lines() {
        let item: Value = serde_json::from_str(line).unwrap();
        assert!(is_end(item["expires_at"].as_u64().unwrap()));
    }
    let table = fs::read_to_string(here.join("out.csv")).unwrap();
    let cell = table.lines().nth(1).unwrap().split(',').nth(4).unwrap();
    assert!(is_end(cell.trim_start_matches('\'').parse().unwrap()));
    let (_, times) = read_rdb(&here.join("out.rdb"));
    assert!(times.len() == 2 && times.into_iter().all(is_end));
    assert_eq!(fs::read(here.join("tree/held")).unwrap(), b"v");
}

#[test]
fn redis_client_cannot_download_a_key_without_its_lease() {
    let directory = tempfile::tempdir().unwrap();
    let redis = free_address().unwrap().to_string();
    let node = Server::start_with(&directory.path().join("data"), &["--resp-listen", &redis]);
    assert_eq!(redis_reply(&redis, "SET k v"), "+OK");
    let lease = must(&node, "-n redis lease grant 1h --for-key held").out;
    must(
        &node,
        &format!("-n redis put held v --lease {}", lease.trim()),
    );
    let mut socket = TcpStream::connect(&redis).unwrap();
    socket
        .write_all(b"REPLCONF rdb-only 1 capa eof\r\nSYNC\r\n")
        .unwrap();
    let reply = BufReader::new(socket).lines().nth(1).unwrap().unwrap();
    assert!(reply.contains("has a key with a lease"), "{reply}");
}

#[test]
fn tree_names_each_kind_of_loss_until_it_is_accepted() {
    let (directory, node) = Server::temporary();
    let here = directory.path();
    fs::create_dir(here.join("in")).unwrap();
    for name in ["page.html", "README"] {
        fs::write(here.join("in").join(name), name).unwrap();
    }
    run_in(here, &node, "import tree in").assert_ok();
    run_in(here, &node, "export tree out").assert_ok();

    must(&node, "put session v --ttl 1d");
    must(&node, "put logo.txt v --content-type image/png");
    let strict = run_in(here, &node, "export tree out");
    strict.assert_exit(6, "lost ttls of session:");
    strict.assert_stderr("lost content-types of logo.txt: the type image/png");
    assert_eq!(fs::read(here.join("out/session")).unwrap(), b"v");
    let half = run_in(here, &node, "-o json export tree out --allow-loss ttls");
    assert_eq!(half.code, 6, "{half:?}");
    assert_eq!(half.json()["lost"], json!({"ttls": 1, "content-types": 1}));
    assert_eq!(half.json()["lost_names"][0]["name"], "logo.txt");
    let all = "export tree out --allow-loss ttls,content-types";
    run_in(here, &node, all).assert_exit(0, "lost ttls in 1 item, as accepted");

    // No option accepts a key that has failed.
    must(&node, "put a//b v");
    run_in(here, &node, all).assert_exit(6, "skipped a//b");
}

#[test]
fn rdb_holds_sets_counters_and_the_newest_sibling() {
    let (directory, node) = Server::temporary();
    let here = directory.path();
    for command in [
        "set add tags blue red",
        "set add tags/old green",
        "counter add hits 5",
        "namespace create carts --conflicts siblings",
        "-n carts put ada old",
        "-n carts put ada new",
        "-n carts put typed v --content-type text/html",
    ] {
        must(&node, command);
    }
    let lines = || read_rdb(&here.join("out")).0;
    run_in(here, &node, "-n sets export rdb out").assert_ok();
    let members = ["tags has blue", "tags has red", "tags/old has green"];
    assert_eq!(lines(), members);
    run_in(here, &node, "-n counters export rdb out").assert_ok();
    assert_eq!(lines(), ["hits = 5"]);
    let carts = run_in(here, &node, "-n carts export rdb out");
    carts.assert_exit(6, "lost siblings of ada:");
    carts.assert_stderr("lost content-types of typed:");
    assert_eq!(lines(), ["ada = new", "typed = v"]);
}

#[test]
#[ignore = "slow"]
fn rdb_holds_the_functions_of_its_token() {
    const ADMIN: &str = "0123456789abcdef0123456789abcdef";
    let directory = tempfile::tempdir().unwrap();
    let here = directory.path();
    let (redis, admin) = (free_address().unwrap().to_string(), here.join("admin"));
    fs::write(&admin, ADMIN).unwrap();
    let secured = ["--token-file", admin.to_str().unwrap()];
    let listening = [&secured[..], &["--resp-listen", &redis]].concat();
    let node = Server::start_with(&here.join("data"), &listening);
    let run_as = |node: &Server, token: &str, words: &str| {
        run_in(here, node, &format!("--token-file {token} {words}"))
    };
    run_as(&node, "admin", "namespace create shop --mode strong").assert_ok();
    let tenant = run_as(&node, "admin", "token create t --role writer -n shop").out;
    fs::write(here.join("tenant"), &tenant).unwrap();
    let source = |result: u8| {
        format!("#!lua name=lib\nredis.register_function('f', function() return {result} end)")
    };
    let send = |token: &str, command: &str| {
        redis_reply(&redis, &format!("AUTH {}\r\n{command}", token.trim()))
    };
    let load = |result| format!("FUNCTION LOAD {:?}", source(result));
    assert_eq!(
        send(ADMIN, &format!("{}\r\nSET k v", load(1))),
        "+OK lib +OK"
    );
    let in_shop = format!("SELECT shop\r\n{}", load(2));
    assert_eq!(send(&tenant, &in_shop), "+OK +OK lib");

    run_as(&node, "admin", "export rdb all.rdb").assert_ok();
    assert_eq!(send(ADMIN, "FUNCTION FLUSH"), "+OK +OK");
    run_as(&node, "admin", "import rdb all.rdb").assert_ok();
    assert_eq!(send(ADMIN, "FCALL f 0"), "+OK :1");
    run_as(&node, "tenant", "-n shop export rdb out").assert_ok();
    assert_eq!(read_rdb(&here.join("out")).0, [source(2)]);

    // Without a listener, only a token without a scope can read its libraries.
    assert_eq!(node.stop(), Some(0));
    let node = Server::start_with(&here.join("data"), &secured);
    run_as(&node, "admin", "-n shop export rdb out").assert_exit(6, "lost functions of scope shop");
    assert_eq!(read_rdb(&here.join("out")).0, [source(1)]);
    run_as(&node, "tenant", "-n shop export rdb out").assert_exit(6, "lost functions of this");
}

#[test]
#[ignore = "slow"]
fn ndjson_has_text_as_text_and_states_that_a_value_never_expires() {
    let (_directory, node) = Server::temporary();
    // The largest part would end inside a character.
    let long = format!("x{}", "é".repeat(600_000));
    let stream = json!([
        {"value": "1-1", "stream": {"record": "state", "max_deleted_id": "0-0", "entries_added": 1}},
        {"value": "1-1", "stream": {"record": "entry", "fields": ["name", "Ada"]}},
    ]);
    let items = [
        json!({"key": "binary", "value": "AP8=", "encoding": "base64", "ttl": "never"}),
        json!({"key": "events", "type": "stream", "offset": 0, "elements": stream, "encoding": "utf8"}),
        json!({"key": "hash", "type": "hash", "offset": 0, "elements": [{"field": "name", "value": "Zoë"}], "encoding": "utf8"}),
        json!({"key": "list", "type": "list", "offset": 0, "elements": [{"value": "YQ=="}, {"value": "/w=="}], "encoding": "base64"}),
        json!({"key": "text", "value": "a\t\"Zoë\"\r\n", "encoding": "utf8", "ttl": "never"}),
    ];
    must(&node, "namespace create s --mode strong");
    succeed(&node, "-n s import ndjson", &json!(items).to_string());
    let export = |namespace: &str| -> Vec<Value> {
        let command = format!("-n {namespace} export ndjson --allow-loss policy");
        let lines = succeed(&node, &command, "");
        Vec::from_iter(lines.lines().map(|line| line.parse().unwrap()))
    };
    assert_eq!(export("s"), items);

    succeed(&node, "put long --file -", &long);
    let parts = export("default");
    let is_text = |part: &Value| part["encoding"] == "utf8" && part["ttl"] == "never";
    assert!(parts.len() == 2 && parts.iter().all(is_text));
    assert!(String::from_iter(parts.iter().filter_map(|part| part["value"].as_str())) == long);
    must(&node, "namespace create copy --default-ttl 1h");
    succeed(&node, "-n copy import ndjson", &json!(parts).to_string());
    assert!(export("copy") == parts);
}
