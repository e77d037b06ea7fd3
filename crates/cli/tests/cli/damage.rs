//! Corrupt, incomplete and unusable data directories: the errors reported, and the data that
//! `repair` salvages.

use std::fs;
use std::path::{Path, PathBuf};

use crate::support::{Ran, Server, flip, place_in_log, ringwood, run, spoil};

const KEYS: usize = 300;

/// Starts a server that must fail to start.
fn refused(data: &Path) -> Ran {
    refused_with(1, data)
}

fn refused_with(code: i32, data: &Path) -> Ran {
    let ran = run(ringwood(&["dev", "--listen", "127.0.0.1:0", "--data-dir"]).arg(data));
    assert_eq!(ran.code, code, "{ran:?}");
    ran
}

fn verify(data: &Path) -> Ran {
    run(ringwood(&["-o", "json", "verify"]).arg(data))
}

fn value(number: usize) -> String {
    format!("value {number} ").repeat(20)
}

fn fill(server: &Server) {
    let put = |number| {
        let value = value(number);
        format!(
            "{{\"op\":\"put\",\"key\":\"k{number}\",\"value\":\"{value}\",\"encoding\":\"utf8\"}}\n"
        )
    };
    let items: String = (0..KEYS).map(put).collect();
    assert_eq!(server.run_with(&["batch"], items.as_bytes()).code, 0);
}

/// Creates a store whose keys are all in the WAL.
fn logged(directory: &Path) -> PathBuf {
    let data = directory.join("data");
    let mut server = Server::start(&data);
    fill(&server);
    server.kill();
    data
}

/// Creates a store whose keys are all in one table.
fn flushed(directory: &Path) -> (PathBuf, PathBuf) {
    let copy = directory.join("copy");
    let data = logged(directory);
    assert_eq!(run(ringwood(&["checkpoint"]).args([&data, &copy])).code, 0);
    let table = largest(&copy, "sst");
    (copy, table)
}

fn largest(directory: &Path, extension: &str) -> PathBuf {
    let entries = fs::read_dir(directory).unwrap();
    let paths = entries.map(|entry| entry.unwrap().path());
    paths
        .filter(|path| path.extension().is_some_and(|found| found == extension))
        .max_by_key(|path| fs::metadata(path).unwrap().len())
        .unwrap()
}

#[test]
fn unknown_format_is_rejected_without_changes() {
    let directory = tempfile::tempdir().unwrap();
    let data = logged(directory.path());
    // A valid CURRENT file with an unknown format number.
    let claim = "ringwood format 99 manifest 000001";
    let line = format!("{claim} crc32c {:08x}\n", crc32c(claim.as_bytes()));
    let before = fs::read(data.join("CURRENT")).unwrap();
    fs::write(data.join("CURRENT"), line.repeat(2)).unwrap();
    for reported in [
        refused(&data),
        run(ringwood(&["verify"]).arg(&data)),
        run(ringwood(&["repair"]).arg(&data)),
    ] {
        reported.assert_exit(1, "has format 99, this build reads");
    }
    fs::write(data.join("CURRENT"), before).unwrap();
    let server = Server::start(&data);
    assert_eq!(
        server.run(&["get", "k7"]).out,
        value(7),
        "nothing was changed"
    );
}

fn crc32c(bytes: &[u8]) -> u32 {
    let step = |crc: u32| (crc >> 1) ^ (0x82f6_3b78 & (crc & 1).wrapping_neg());
    !bytes.iter().fold(!0u32, |crc, byte| {
        (0..8).fold(crc ^ u32::from(*byte), |crc, _| step(crc))
    })
}

#[test]
fn a_directory_that_cannot_be_used_is_named() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("file");
    fs::write(&file, "not a directory").unwrap();
    for data in [file.clone(), file.join("below")] {
        let reported = refused_with(2, &data);
        assert!(
            reported.err.contains(data.to_str().unwrap()),
            "{reported:?}"
        );
    }
    assert_eq!(fs::read(&file).unwrap(), b"not a directory");
    // Skip the permission checks for root, which can write anywhere.
    let locked = directory.path().join("locked");
    fs::create_dir(&locked).unwrap();
    let mut permissions = fs::metadata(&locked).unwrap().permissions();
    permissions.set_readonly(true);
    fs::set_permissions(&locked, permissions).unwrap();
    if fs::write(locked.join("probe"), "").is_err() {
        let reported = refused(&locked.join("data"));
        reported.assert_stderr("denied");
        let reported = refused(&locked);
        reported.assert_stderr("denied");
    }
}

#[test]
fn torn_log_tail_is_recovered_and_reported() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    let mut server = Server::start(&data);
    fill(&server);
    assert_eq!(server.run(&["put", "last", &value(KEYS)]).code, 0);
    server.kill();
    // Simulate a crash in the middle of the last record.
    let (log, place) = place_in_log(&data, &value(KEYS));
    let mut bytes = fs::read(&log).unwrap();
    bytes[place + 40..].fill(0);
    fs::write(&log, bytes).unwrap();
    // The lock file would show that the record was complete.
    fs::write(data.join("LOCK"), "").unwrap();
    let reported = verify(&data);
    assert_eq!(reported.code, 0, "a torn tail is no damage: {reported:?}");
    assert_eq!(reported.json()["torn_tail"]["file"], log.to_str().unwrap());
    server.restart();
    assert!(
        server.log().contains("a crash tore off the end of the log"),
        "{}",
        server.log()
    );
    assert!(
        server.log().contains(log.to_str().unwrap()),
        "{}",
        server.log()
    );
    assert_eq!(server.run(&["get", "last"]).code, 3);
    for number in [0, 7, KEYS - 1] {
        assert_eq!(
            server.run(&["get", &format!("k{number}")]).out,
            value(number)
        );
    }
}

/// The last record was acknowledged, but no later record proves it. A flipped bit in it must be
/// corrected and not mistaken for a torn write.
#[test]
fn single_corrupt_log_byte_is_corrected_and_reported() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    let mut server = Server::start(&data);
    for number in 0..4 {
        let put = server.run(&["put", &format!("k{number}"), &value(number)]);
        assert_eq!(put.code, 0, "{put:?}");
    }
    server.kill();
    let mut flipped = Vec::new();
    for number in [1, 3] {
        let (log, place) = place_in_log(&data, &value(number));
        flip(&log, place + 5);
        flipped.push((log, place + 5));
    }
    let reported = verify(&data).assert_ok();
    let report = reported.json();
    for ((log, at), healed) in flipped.iter().zip(report["healed"].as_array().unwrap()) {
        assert_eq!(healed["file"], log.to_str().unwrap(), "{report}");
        assert_eq!(healed["offset"], *at, "{report}");
    }
    assert!(report["torn_tail"].is_null(), "{report}");
    let repaired = run(ringwood(&["-o", "json", "repair"]).arg(&data));
    assert_eq!(repaired.code, 0, "there is nothing to repair: {repaired:?}");
    assert_eq!(repaired.json()["healed"], report["healed"]);
    server.restart();
    let (log, at) = &flipped[1];
    let reported = format!("{} is corrupt at byte {at}", log.display());
    assert!(server.log().contains(&reported), "{}", server.log());
    for number in 0..4 {
        let got = server.run(&["get", &format!("k{number}")]);
        assert_eq!(got.out, value(number), "{number}");
    }
    server.kill();
    let healed = verify(&data);
    assert_eq!(healed.json()["healed"], serde_json::json!([]), "{healed:?}");
}

#[test]
#[ignore = "slow"]
fn damage_in_the_middle_of_the_log_is_named_and_the_rest_saved() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    let mut server = Server::start(&data);
    for number in 0..20 {
        let put = server.run(&["put", &format!("k{number}"), &value(number)]);
        assert_eq!(put.code, 0, "{put:?}");
    }
    server.kill();
    let (log, place) = place_in_log(&data, &value(7));
    spoil(&log, place + 5);
    let reported = refused(&data);
    assert!(reported.err.contains(log.to_str().unwrap()), "{reported:?}");
    reported.assert_stderr("is corrupt at byte");
    let report = verify(&data).json();
    let problem = &report["problems"][0];
    assert_eq!(problem["file"], log.to_str().unwrap(), "{report}");
    let offset = usize::try_from(problem["offset"].as_u64().unwrap()).unwrap();
    assert!(
        (place - 4096..=place).contains(&offset),
        "{offset} for {place}"
    );

    let repaired = run(ringwood(&["-o", "json", "repair"]).arg(&data));
    assert_eq!(repaired.code, 6, "{repaired:?}");
    assert_eq!(repaired.json()["lost"][0]["file"], log.to_str().unwrap());
    assert!(
        !repaired.json()["set_aside"].as_array().unwrap().is_empty(),
        "{repaired:?}"
    );
    server.restart();
    assert_eq!(server.run(&["get", "k7"]).code, 3, "it was lost");
    for number in (0..20).filter(|number| *number != 7) {
        assert_eq!(
            server.run(&["get", &format!("k{number}")]).out,
            value(number),
            "{number}"
        );
    }
}

#[test]
#[ignore = "slow"]
fn a_damaged_table_is_named_the_rest_is_read_and_keys_are_lost_by_name() {
    let directory = tempfile::tempdir().unwrap();
    let (data, table) = flushed(directory.path());
    let len = usize::try_from(fs::metadata(&table).unwrap().len()).unwrap();
    flip(&table, len / 3);
    let mut server = Server::start(&data);
    let read: Vec<Ran> = (0..KEYS)
        .map(|number| server.run(&["get", &format!("k{number}")]))
        .collect();
    let damaged: Vec<_> = read.iter().filter(|ran| ran.code != 0).collect();
    assert!(
        !damaged.is_empty() && damaged.len() < KEYS / 2,
        "{} are damaged",
        damaged.len()
    );
    for ran in &damaged {
        ran.assert_exit(1, "CORRUPT_DATA");
        assert!(ran.err.contains(table.to_str().unwrap()), "{ran:?}");
    }
    for (number, ran) in read.iter().enumerate().filter(|(_, ran)| ran.code == 0) {
        assert_eq!(ran.out, value(number));
    }
    assert_eq!(server.run(&["put", "new", "value"]).code, 0, "writes go on");
    assert_eq!(
        run(server.command(&["verify"]).arg(&data)).code,
        1,
        "also while it serves"
    );
    server.kill();

    let report = verify(&data).json();
    assert_eq!(
        report["problems"][0]["file"],
        table.to_str().unwrap(),
        "{report}"
    );
    let repaired = run(ringwood(&["-o", "json", "repair"]).arg(&data));
    assert_eq!(repaired.code, 6, "{repaired:?}");
    let lost = repaired.json()["lost"][0].clone();
    for bound in ["start", "end"] {
        let key = &lost["keys"][0][bound];
        assert_eq!(key["namespace"], "default", "{lost}");
        assert!(key["partition"].is_u64(), "{lost}");
        assert!(key["key"].as_str().unwrap().starts_with('k'), "{lost}");
    }
    assert_eq!(verify(&data).code, 0);
    server.restart();
    for (number, ran) in read.iter().enumerate() {
        let again = server.run(&["get", &format!("k{number}")]);
        assert_eq!(
            again.code,
            if ran.code == 0 { 0 } else { 3 },
            "{number}: {again:?}"
        );
    }
    assert_eq!(server.run(&["get", "new"]).out, "value");
}

#[test]
fn missing_files_are_reported_by_name() {
    let directory = tempfile::tempdir().unwrap();
    let (data, table) = flushed(directory.path());
    let kept = fs::read(&table).unwrap();
    fs::remove_file(&table).unwrap();
    let report = verify(&data);
    assert_eq!(report.code, 1, "{report:?}");
    assert_eq!(
        report.json()["problems"][0]["file"],
        table.to_str().unwrap()
    );
    assert!(
        report.json()["problems"][0]["what"]
            .as_str()
            .unwrap()
            .contains("missing")
    );
    let mut server = Server::start(&data);
    let read = server.run(&["get", "k7"]);
    assert!(
        read.code == 1 && read.err.contains(table.to_str().unwrap()),
        "{read:?}"
    );
    assert_eq!(server.run(&["put", "new", "value"]).code, 0);
    assert_eq!(server.run(&["get", "new"]).out, "value");
    server.kill();
    fs::write(&table, kept).unwrap();
    server.restart();
    assert_eq!(
        server.run(&["get", "k7"]).out,
        value(7),
        "nothing was lost by looking"
    );
    assert_eq!(server.run(&["get", "new"]).out, "value");
    server.kill();

    // Without CURRENT, the directory must not be treated as empty.
    fs::remove_file(data.join("CURRENT")).unwrap();
    let reported = refused(&data);
    reported.assert_stderr("CURRENT");
}

#[test]
fn reset_clock_requires_a_stopped_node() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    let reset = || run(ringwood(&["-o", "json", "reset-clock"]).arg(&data));
    assert_eq!(reset().code, 2, "there is none");
    let mut server = Server::start(&data);
    let refused = reset();
    refused.assert_exit(1, "in use");
    server.kill();
    let ran = reset().assert_ok();
    ran.assert_stdout("nothing to take back");
}

#[test]
fn directories_that_hold_no_store_are_left_as_they_are() {
    let directory = tempfile::tempdir().unwrap();
    let home = directory.path().join("home");
    let copy = directory.path().join("copy");
    for letters in [0, 1] {
        fs::create_dir(&home).unwrap();
        (0..letters).for_each(|_| fs::write(home.join("letter.txt"), "").unwrap());
        for command in ["verify", "repair", "checkpoint", "reset-clock"] {
            let mut asked = ringwood(&[command]);
            asked.arg(&home);
            if command == "checkpoint" {
                asked.arg(&copy);
            }
            let ran = run(&mut asked);
            assert_eq!(ran.code, 1, "{command}: {ran:?}");
            ran.assert_stderr("there is no store in");
            let left = fs::read_dir(&home).unwrap().count();
            assert_eq!(left, letters, "{command} left something behind");
        }
        fs::remove_dir_all(&home).unwrap();
    }
    assert!(!copy.exists());
}
