//! Tests of logs, manifests and the start of a replication stream.

use std::io::BufReader;

use super::*;
use crate::rdb::{Event, Item};
use crate::resp::{Protocol, Reply};

fn log(commands: &str) -> Vec<u8> {
    let encode = |line: &str| {
        Reply::from_iter(line.split(' ').map(|word| Reply::bulk(word.to_owned())))
            .to_bytes(Protocol::Resp2)
    };
    commands.split("; ").flat_map(encode).collect()
}

/// Returns each item as `database key value`, with its expiry time if it has one.
fn replay(file: &[u8]) -> Result<String, Error> {
    let (mut replay, mut lines) = (Replay::new(9000), Vec::new());
    replay.apply(file)?;
    replay.finish::<Error>(|event| {
        if let Event::Item(key, item) = event {
            let value = match item {
                Item::String(text) => text,
                Item::Element(_, one) => one.member,
                Item::Unsupported(text) => text.into(),
                Item::Record(_) => "record".into(),
            };
            let time = key
                .expires_at
                .map_or(String::new(), |time| format!(" {time}"));
            lines.push(format!(
                "{} {} {}{time}",
                key.database,
                key.name.escape_ascii(),
                value.escape_ascii()
            ));
        }
        Ok(())
    })?;
    Ok(lines.join("; "))
}

#[test]
fn replay_has_the_result_of_the_server() {
    for (commands, expected) in [
        (
            "set a 1 pxat 5; incr a; persist a; set b 1 pxat 5; incr b",
            "0 a 2; 0 b 2 5",
        ),
        (
            "msetex 2 a 1 b 2 nx pxat 7; set a 3 ifeq 1",
            "0 a 3; 0 b 2 7",
        ),
        (
            "rpush a x; copy a b db 1; move a 2; swapdb 2 3",
            "1 b x; 3 a x",
        ),
        (
            "set a 1; flushall; select 4; multi; sadd s 2 1; exec",
            "4 s 1; 4 s 2",
        ),
        (
            "xadd x idmp p i maxlen = 5 limit 9 1-1 f v; xdelex x ids 1 1-1",
            "0 x record",
        ),
        (
            "json.set j . 1; expire j 5; arset a 0 x; del a",
            "0 j a result of JSON.SET",
        ),
        (
            "mset a 1 b 2; bitop new d a b; copy a d replace",
            "0 d a result of BITOP; 0 a 1; 0 b 2",
        ),
        ("mset a c b !; bitop diff d a b; delex a; delex b", "0 d B"),
        (
            "hsetex h fields 1 f v fxx; hpexpireat h 5 fields 1 f nx",
            "0 h f",
        ),
        (
            "function flush; sadd s m; zunionstore s 1 s aggregate count",
            "0 s m",
        ),
        // The entry is not pending, so it stays beside the records of the stream and the group.
        (
            "xadd x 1 f v; xgroup create x g 0; xackdel x g ids 1 1",
            "0 x record; 0 x record; 0 x record",
        ),
        (
            "json.mset a . 1 b . 2",
            "0 a a result of JSON.MSET; 0 b a result of JSON.MSET",
        ),
    ] {
        assert_eq!(replay(&log(commands)).unwrap(), expected);
    }
    assert!(
        replay(&log("eval return 0"))
            .unwrap_err()
            .to_string()
            .contains("EVAL")
    );
}

#[test]
fn truncated_transaction_and_damaged_framing_are_errors() {
    let file = log("multi; set a 1; exec");
    assert_eq!(
        replay(&[b"#TS:1\r\n", &file[..]].concat()).unwrap(),
        "0 a 1"
    );
    for at in 1..file.len() {
        assert!(
            matches!(replay(&file[..at]), Err(Error::Truncated(_))),
            "{at}"
        );
        let mut damaged = file.clone();
        damaged[at] = 0;
        assert!(
            file[at].is_ascii_alphanumeric() || replay(&damaged).is_err(),
            "{at}"
        );
    }
}

#[test]
fn manifest_lists_the_base_first_and_stays_in_its_directory() {
    let text = b"# note\r\nfile i seq 2 type i startoffset 0\r\n\nfile h seq 1 type h\nfile \"a b\" seq 2 type b";
    assert_eq!(parse_manifest(text).unwrap(), ["a b", "i"]);
    for bad in [
        "",
        "file ../a seq 1 type b",
        "file a seq 1",
        "file a type i\nfile a type i",
    ] {
        assert!(parse_manifest(bad.as_bytes()).is_err(), "{bad}");
    }
}

#[test]
fn snapshot_ends_at_its_size_or_mark_however_it_is_divided() {
    let mark = "0123456789".repeat(4);
    for start in [
        "\n\n$4\r\n0123".to_owned(),
        format!("$EOF:{mark}\r\n0123{mark}"),
    ] {
        let stream = [start.as_bytes(), &log("ping")].concat();
        for len in 1..start.len() {
            let (mut from, mut file) = (
                Reader {
                    input: BufReader::with_capacity(len, &stream[..]),
                    offset: 0,
                },
                Vec::new(),
            );
            copy_snapshot(&mut from, &mut file).unwrap();
            assert_eq!(file, b"0123");
            assert_eq!(from.command().unwrap(), ["ping"]);
            let cut = copy_snapshot(
                &mut Reader {
                    input: &stream[..len],
                    offset: 0,
                },
                &mut file,
            );
            assert!(matches!(cut, Err(Error::Truncated(_))));
        }
    }
}
