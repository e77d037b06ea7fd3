//! The imports of Redis data and `export rdb`, on files that real servers have written.

use std::fs;
use std::io::Write;
use std::net::TcpListener;
use std::process::Command;
use std::{io, thread};

use ringwood_redis::collection::{Element, Shape};
use ringwood_redis::migration::Reader;
use ringwood_redis::rdb::{Encoder, FileWriter, Item, Key};
use ringwood_testkit::ports::free_address;

use crate::support::{Server, must};
use crate::upgrade::redis_reply;

const IMPORT: [&str; 3] = ["import", "rdb", "-"];

pub(super) fn fixture(name: &str) -> Vec<u8> {
    fs::read(format!(
        "{}/../redis/tests/fixtures/{name}.rdb",
        env!("CARGO_MANIFEST_DIR")
    ))
    .unwrap()
}

#[test]
fn databases_of_redis_survive_an_import_and_an_export() {
    let (directory, node) = Server::temporary();
    node.run_with(&IMPORT, &fixture("redis-6.2")).assert_ok();
    must(&node, "-n redis-3 get other").assert_stdout("database");
    must(&node, "-n redis export ndjson --prefix expiring").assert_stdout("\"expires_at\":410244");
    must(&node, "-n redis delete expiring");
    let path = directory.path().join("out.rdb");
    must(&node, &format!("export rdb {}", path.display()));
    must(
        &node,
        &format!("-n copy import rdb {} --database 0", path.display()),
    );
    let copy = must(&node, "-n copy export ndjson").out;
    assert_eq!(copy.lines().count(), 20);
    assert_eq!(copy, must(&node, "-n redis export ndjson").out);
}

#[test]
#[ignore = "slow"]
fn long_string_and_long_list_return_unchanged() {
    let (directory, node) = Server::temporary();
    let (mut list, mut string, mut file) = (Encoder::default(), Encoder::default(), Vec::new());
    for text in (0..1500).map(|number| format!("{number:01000}")) {
        list.push(Item::Element(
            Shape::List,
            Element::new(text.clone().into()),
        ));
        string.push(Item::String(text.into()));
    }
    let mut writer = FileWriter::new(&mut file).unwrap();
    for (name, value) in [("list", list), ("string", string)] {
        writer
            .write(
                &Key {
                    database: 2,
                    name: name.into(),
                    expires_at: Some(4_000_000_000_123),
                },
                value,
            )
            .unwrap();
    }
    writer.finish().unwrap();
    node.run_with(&IMPORT, &file).assert_ok();
    let path = directory.path().join("out.rdb");
    must(&node, &format!("export rdb {}", path.display()));
    assert!(fs::read(path).unwrap() == file);
}

#[test]
fn bad_file_imports_nothing_and_unsupported_data_is_named() {
    let (_directory, node) = Server::temporary();
    let mut file = fixture("valkey-9.1");
    *file.last_mut().unwrap() ^= 1;
    for (input, why) in [
        (&file[..], "checksum"),
        (&file[..700], "truncated"),
        (&file[1..], "not an RDB file"),
    ] {
        node.run_with(&IMPORT, input).assert_exit(1, why);
    }
    assert!(!must(&node, "namespace list").out.contains("redis"));
    let partial = node.run_with(&IMPORT, &fixture("redis-8.8-extras"));
    partial.assert_exit(6, "array in database 0: is an array");
    partial.assert_stderr("name=greetings");
    must(&node, "-n redis get text").assert_stdout("hello");
}

/// Starts a server, and returns the address of its Redis listener too.
pub(super) fn with_listener() -> (tempfile::TempDir, Server, String) {
    let (directory, address) = (
        tempfile::tempdir().unwrap(),
        free_address().unwrap().to_string(),
    );
    let node = Server::start_with(&directory.path().join("data"), &["--resp-listen", &address]);
    (directory, node, address)
}

#[test]
fn gzipped_file_brings_functions_and_field_ttls_which_ndjson_keeps_and_flushall_clears() {
    let (directory, node, redis) = with_listener();
    let path = directory.path().join("dump.rdb");
    fs::write(&path, fixture("redis-7.4-extras")).unwrap();
    let zipped = Command::new("gzip")
        .arg("-c")
        .arg(path)
        .output()
        .unwrap()
        .stdout;
    node.run_with(&IMPORT, &zipped[..zipped.len() - 3])
        .assert_exit(1, "nothing was imported");
    node.run_with(&IMPORT, &zipped).assert_ok();
    assert_eq!(redis_reply(&redis, "FCALL greet 0"), ":1");
    let lines = must(&node, "-n redis export ndjson").out;
    assert_eq!(redis_reply(&redis, "FLUSHALL\r\nDBSIZE"), "+OK :0");
    node.run_with(&["-n", "redis", "import", "ndjson"], lines.as_bytes())
        .assert_ok();
    assert_eq!(
        redis_reply(&redis, "HPEXPIRETIME small FIELDS 2 a b"),
        ":4102444800123 :-1"
    );
    node.run(&["export", "rdb", "-"])
        .assert_exit(1, "--field-ttls");
}

/// Starts a source that answers `PSYNC` with `stream`, for the three connections of one import.
fn mock_source(stream: Vec<u8>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("redis://{}", listener.local_addr().unwrap());
    thread::spawn(move || {
        for socket in listener.incoming().take(3) {
            let (mut socket, stream) = (socket.unwrap(), stream.clone());
            let mut requests = Reader {
                input: io::BufReader::new(socket.try_clone().unwrap()),
                offset: 0,
            };
            thread::spawn(move || {
                while let Ok(args) = requests.command() {
                    let reply: &[u8] = match &args[0][..] {
                        b"psync" => &stream,
                        b"info" => b"+master_repl_offset:0\r\n",
                        b"scan" => b"*2\r\n$1\r\n1\r\n*0\r\n",
                        _ => b"+OK\r\n",
                    };
                    // The import disconnects once it has found the damage.
                    let _ = socket.write_all(reply);
                }
            });
        }
    });
    url
}

#[test]
fn damaged_replication_stream_ends_the_import_with_an_error() {
    let (_directory, node, redis) = with_listener();
    let intact = fixture("valkey-9.1-extras");
    let start = format!("+FULLRESYNC id 0\r\n${}\r\n", intact.len());
    let mut damaged = intact.clone();
    *damaged.last_mut().unwrap() ^= 1;
    for (file, why, text) in [
        (damaged, "checksum", ""),
        (intact, "the data is damaged", "hello"),
    ] {
        let url = mock_source([start.as_bytes(), &file, b"del text\r\n"].concat());
        node.run(&["import", "redis", &url, "--follow"])
            .assert_exit(1, why);
        assert_eq!(redis_reply(&redis, "GET text"), text);
    }
}
