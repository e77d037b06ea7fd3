//! Tests on the files that `tests/fixtures/make-rdb.sh` has written with real servers.

use std::collections::BTreeMap;

use ringwood_strong::program::MemoryStore;

use super::*;
use crate::command::Command;
use crate::interpreter::execute;
use crate::resp::Reply;

const SERVERS: &[&str] = &[
    "redis-6.2",
    "redis-7.0",
    "redis-7.4",
    "redis-8.8",
    "valkey-8.0",
    "valkey-9.1",
];

type Keys = BTreeMap<Bytes, (Key, Vec<Item>)>;

#[allow(clippy::disallowed_methods, reason = "a fixture is a source file")]
fn fixture(name: &str) -> Vec<u8> {
    std::fs::read(format!(
        "{}/tests/fixtures/{name}.rdb",
        env!("CARGO_MANIFEST_DIR")
    ))
    .unwrap()
}

fn load(file: &[u8]) -> Result<Keys, Error> {
    let mut keys = Keys::new();
    read_file::<Error>(file, |event| {
        if let Event::Item(key, item) = event {
            keys.entry(key.name.clone())
                .or_insert((key.clone(), Vec::new()))
                .1
                .push(item);
        }
        Ok(())
    })?;
    Ok(keys)
}

fn encode(items: &[Item]) -> Encoder {
    let mut encoder = Encoder::default();
    items.iter().cloned().for_each(|item| encoder.push(item));
    encoder
}

/// Describes a value without its times, and without the order of hashes and sets.
fn describe(items: &[Item]) -> String {
    let text = |bytes: &[u8]| match bytes.len() {
        len @ 50.. => format!("{}*{len}", char::from(bytes[len - 1])),
        _ => bytes.escape_ascii().to_string(),
    };
    let mut words = Vec::from_iter(items.iter().map(|item| match item {
        Item::String(value) => text(value),
        Item::Element(Shape::Hash, one) => format!("{}={}", text(&one.member), text(&one.value)),
        Item::Element(Shape::SortedSet, one) => format!("{}={}", text(&one.member), one.score),
        Item::Element(_, one) => text(&one.member),
        Item::Record(Record::Entry(one)) => format!("{}={}", one.id, text(&one.fields.concat())),
        Item::Record(Record::State(one)) => format!("last={}", one.last_id),
        Item::Record(Record::Group(one)) => format!("{}={}", text(&one.name), one.last_id),
        Item::Record(Record::Consumer(one)) => text(&one.name),
        Item::Record(Record::Pending(one)) => format!("{}={}", text(&one.consumer), one.id),
        Item::Unsupported(value) => value.clone(),
    }));
    if !matches!(items[0], Item::Element(Shape::List, _)) {
        words.sort();
    }
    words.join(" ")
}

#[test]
fn files_of_all_servers_have_the_same_keys_and_survive_the_writer() {
    for server in SERVERS {
        let keys = load(&fixture(server)).unwrap();
        for (name, expected) in [
            ("empty", ""),
            ("int8", "-7"),
            ("int16", "300"),
            ("int32", "-70000"),
            ("long", "x*500"),
            (
                "list",
                "a 0 12 127 -100 4000 -30000 8000000 -2000000000 9000000000 007 x*70 x*17000 z",
            ),
            ("set:16", "-2 1"),
            ("set:32", "-70000 1"),
            ("set:64", "-9000000000 1"),
            ("set:small", "1 a"),
            ("set:large", "a x*70"),
            ("hash:small", "a=1 b=text"),
            ("hash:large", "a=1 b=2 c=3 d=4 e=5"),
            ("zset:small", "a=1.5 b=-inf c=3"),
            ("zset:large", "a=1.5 b=-inf c=3 d=inf e=0.1"),
            (
                "stream",
                "1-5=a1 3-0=b3c4 4-0=a5 ada ada=3-0 last=4-0 workers=3-0",
            ),
            ("stream:empty", "last=7-7"),
        ] {
            assert_eq!(describe(&keys[name.as_bytes()].1), expected, "{server}");
        }
        assert_eq!(keys.len(), 22);
        let mut copy = Vec::new();
        let mut writer = FileWriter::new(&mut copy).unwrap();
        for (key, items) in keys.values() {
            assert_eq!(
                key.expires_at,
                (key.name == "expiring").then_some(4_102_444_800_123)
            );
            assert_eq!(key.database, if key.name == "other" { 3 } else { 0 });
            writer.write(key, encode(items)).unwrap();
        }
        writer.finish().unwrap();
        assert_eq!(load(&copy).unwrap(), keys);
    }
}

#[test]
fn unsupported_values_are_named() {
    let all =
        |file: &[u8]| Vec::from_iter(load(file).unwrap().values().map(|key| describe(&key.1)));
    assert!(all(&fixture("redis-8.8-extras")).contains(&"an array".to_owned()));
    let module =
        b"REDIS0009\x07\x01k\x81\x45\xe2\x52\x38\xdf\x91\x2c\x03\x05\x02{}\0\xff\0\0\0\0\0\0\0\0";
    assert_eq!(all(module), ["a value of the module type ReJSON-RL"]);
    assert!(matches!(
        load(b"REDIS0012\x63\x01k"),
        Err(Error::UnknownType(99, _))
    ));
    assert!(matches!(load(b"REDIS0099"), Err(Error::Version(99))));
}

#[test]
#[ignore = "slow"]
fn every_truncation_and_every_changed_byte_is_an_error() {
    for file in ["redis-6.2", "valkey-9.1"].map(fixture) {
        for at in 0..file.len() {
            assert!(
                matches!(load(&file[..at]), Err(Error::Truncated(len)) if len == at as u64),
                "{at}"
            );
            let mut damaged = file.clone();
            damaged[at] ^= 1 << (at % 8);
            assert!(load(&damaged).is_err(), "{at}");
        }
    }
}

#[test]
fn dump_returns_the_restored_value_and_a_bad_payload_changes_nothing() {
    let mut store = MemoryStore::new(1000);
    let mut call = |args: &[&[u8]]| {
        let command = Command::parse(args.iter().copied().map(Bytes::copy_from_slice).collect());
        execute(&mut store, &command.unwrap()).unwrap()
    };
    let repeated = encode(&vec![Item::Element(Shape::Set, Element::default()); 2]).into_payload();
    for (_, items) in load(&fixture("valkey-9.1")).unwrap().into_values() {
        assert_eq!(
            call(&[
                b"restore",
                b"k",
                b"500",
                &encode(&items).into_payload(),
                b"replace"
            ]),
            Reply::OK
        );
        assert_eq!(
            call(&[b"restore", b"k", b"0", &repeated, b"replace"]),
            Reply::error("ERR Bad data format")
        );
        assert_eq!(call(&[b"pexpiretime", b"k"]), Reply::Integer(1500));
        let (Reply::Bulk(payload), mut dumped) = (call(&[b"dump", b"k"]), Vec::new()) else {
            panic!("no payload");
        };
        let read = read_payload::<Error>(&payload, |item| {
            dumped.push(item);
            Ok(())
        });
        read.unwrap();
        assert_eq!(describe(&dumped), describe(&items));
    }
    let of_valkey = b"\x00\x01xP\x00\xed\xaaO\xce#\xba/$";
    assert_eq!(call(&[b"restore", b"s", b"0", of_valkey]), Reply::OK);
    assert_eq!(call(&[b"get", b"s"]), Reply::bulk("x"));
}

#[test]
fn only_the_end_mark_of_a_transfer_may_follow_a_file() {
    for (byte, len, is_valid) in [
        (b'a', 40, true),
        (b'a', 39, false),
        (b'a', 41, false),
        (b'*', 40, false),
    ] {
        let file = [fixture("valkey-9.1"), vec![byte; len]].concat();
        assert_eq!(load(&file).is_ok(), is_valid, "{len}");
    }
}

#[test]
fn expiry_times_of_fields_are_read_and_survive_each_dialect() {
    for server in ["redis-7.4", "redis-8.8", "valkey-9.1"] {
        let keys = load(&fixture(&format!("{server}-extras"))).unwrap();
        let hashes = keys
            .values()
            .filter(|(_, items)| encode(items).has_expiring_fields());
        assert_eq!(hashes.clone().count(), 2, "{server}");
        for (key, items) in hashes {
            for dialect in [Dialect::Valkey, Dialect::Redis] {
                let mut value = Encoder::new(dialect);
                items.iter().cloned().for_each(|item| value.push(item));
                let mut writer = FileWriter::with_expiring_fields(Vec::new(), dialect).unwrap();
                writer.write(key, value).unwrap();
                writer.finish().unwrap();
                assert_eq!(&load(writer.output()).unwrap()[&key.name].1, items);
            }
        }
    }
}

#[test]
fn released_entry_of_redis_8_stays_pending() {
    let keys = load(&fixture("redis-8.8-extras")).unwrap();
    let stream = describe(&keys[&b"released"[..]].1);
    assert!(
        stream.contains(" =1-1 ") && stream.contains("ada=2-1"),
        "{stream}"
    );
}
