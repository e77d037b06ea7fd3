//! `import rdb` and `export rdb`, on files that real servers have written.

use std::fs;

use ringwood_redis::collection::{Element, Shape};
use ringwood_redis::rdb::{Encoder, FileWriter, Item, Key};

use crate::support::{Server, must};

const IMPORT: [&str; 3] = ["import", "rdb", "-"];

fn fixture(name: &str) -> Vec<u8> {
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
    let partial = node.run_with(&IMPORT, &fixture("valkey-9.1-extras"));
    partial.assert_exit(6, "small in database 0: is a hash whose fields expire");
    partial.assert_stderr("name=greetings");
    must(&node, "-n redis get text").assert_stdout("hello");
}
