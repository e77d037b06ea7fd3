//! Compares HyperLogLog, geo, patterns of `SORT`, `DUMP`, `RESTORE` and the commands that describe the
//! server. Their keys have two letters, which keeps the other templates away from them.

use anyhow::{Result, ensure};
use ringwood_testkit::resp::{Connection, Value};

use super::compare::needs_valkey;
use super::differences::{Differences, describe, kind};
use super::generate::Generator;
use super::round_trip::contents;

const TEMPLATES: &str = include_str!("everyday.txt");
const BATCH_LEN: usize = 20;

/// Runs a few commands, and moves one key from each server to the other.
pub(super) fn check(
    random: &mut Generator,
    ours: &mut Connection,
    theirs: &mut Connection,
    followers: u16,
    is_valkey: bool,
    differences: &mut Differences,
) -> Result<()> {
    let templates = Vec::from_iter(TEMPLATES.lines().filter(|line| !line.starts_with('#')));
    let mut batch = Vec::from_iter((0..BATCH_LEN).map(|_| draw(random, &templates)));
    batch.retain(|command| is_valkey || !needs_valkey(command));
    let replies = ours
        .pipeline(&batch)?
        .into_iter()
        .zip(theirs.pipeline(&batch)?);
    for (command, (ours, mut theirs)) in batch.iter().zip(replies) {
        // The reference server has no replicas.
        if command[0] == "wait" && !theirs.is_error() {
            theirs = Value::Line(b':', followers.to_string());
        }
        let is_geo = command[0].starts_with("geo") || command[0] == "zrange";
        if ours != theirs && !(is_geo && is_close(&ours, &theirs)) {
            differences.add(
                &kind(&command[0], &ours, &theirs),
                &describe(command, &ours, &theirs),
            );
            // The later replies may only repeat this difference.
            return Ok(());
        }
    }
    differences.add_failure("DUMP and RESTORE", move_key(random, ours, theirs));
    Ok(())
}

fn move_key(random: &mut Generator, ours: &mut Connection, theirs: &mut Connection) -> Result<()> {
    let key = random.fill("$k|$k|$pf|$ge|w0|w1");
    let payloads = [
        theirs.call(&["dump", &key[0]])?,
        ours.call(&["dump", &key[0]])?,
    ];
    let [Value::Bulk(for_us), Value::Bulk(for_them)] = &payloads else {
        ensure!(
            payloads[0] == payloads[1],
            "DUMP {key:?} differs: {payloads:?}"
        );
        return Ok(());
    };
    // Each server must restore the other's value exactly.
    let expected = [contents(theirs, &key)?, contents(ours, &key)?];
    for ((server, payload), expected) in [(ours, for_us), (theirs, for_them)]
        .into_iter()
        .zip(expected)
    {
        let reply = server.pipeline(&[vec![&b"restore"[..], b"moved", b"0", payload]])?;
        ensure!(
            contents(server, &["moved".to_owned()])? == expected,
            "RESTORE of {key:?} differs after {reply:?}"
        );
        server.call(&["del", "moved"])?;
    }
    Ok(())
}

fn draw(random: &mut Generator, templates: &[&str]) -> Vec<String> {
    let template = templates[random.below(templates.len())];
    let mut args = random.fill(template);
    for arg in &mut args {
        // Positions lie on both sides of the date line, and no two have the same distance.
        let degrees = random.below(10_000_000) as f64 / 1e6;
        match &**arg {
            "LON" => *arg = ((355.0 + degrees) % 360.0 - 180.0).to_string(),
            "LAT" => *arg = (40.0 + degrees).to_string(),
            _ => {}
        }
    }
    match random.below(30) {
        0 => args.truncate(1),
        1 => args.push("junk".to_owned()),
        _ => {}
    }
    args
}

/// Allows for the last digits of coordinates and distances, and for the errors that Valkey has reworded.
fn is_close(ours: &Value, theirs: &Value) -> bool {
    let (our_text, their_text) = (ours.text(), theirs.text());
    match (ours, theirs) {
        _ if ours == theirs => true,
        (Value::List(a, ours), Value::List(b, theirs)) => {
            (a, ours.len()) == (b, theirs.len())
                && ours.iter().zip(theirs).all(|(a, b)| is_close(a, b))
        }
        (Value::Line(b'-', _), Value::Line(b'-', _)) => {
            our_text == their_text.replace(", BYBOX and BYPOLYGON", " and BYBOX")
                || (our_text.ends_with("requested zset member")
                    && their_text.ends_with("does not exist"))
        }
        (Value::Bulk(_), Value::Bulk(_)) | (Value::Line(b',', _), Value::Line(b',', _)) => {
            let numbers = our_text
                .parse::<f64>()
                .ok()
                .zip(their_text.parse::<f64>().ok());
            numbers.is_some_and(|(a, b)| (a - b).abs() < 1e-7)
        }
        _ => false,
    }
}
