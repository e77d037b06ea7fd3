//! Checks the commands whose replies Redis leaves open: random choices, and the pages of scans.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use ringwood_testkit::resp::{Connection, Value};

use super::generate::Generator;

/// For each random command: its template, and the template that lists all possible choices.
const CHOICES: [(&str, &str); 7] = [
    ("srandmember $t [I]", "smembers"),
    ("spop $t [C]", "smembers"),
    ("hrandfield $h [I]", "hkeys"),
    ("hrandfield $h I withvalues", "hgetall"),
    ("zrandmember $z [I]", "zrange 0 -1"),
    ("zrandmember $z I withscores", "zrange 0 -1 withscores"),
    ("randomkey", "keys *"),
];

const SCANS: [&str; 2] = [
    "hscan=$h|sscan=$t|zscan=$z 0 [match=*1*|match=?|match=member:[1-3]*] [count=7|count=300]",
    "scan 0 [match=*1|match=[st]*] [count=3|count=100] [type=list|type=string|type=zset]",
];

/// Counts the keys, and runs one random choice and one whole scan.
pub(super) fn check(
    random: &mut Generator,
    ours: &mut Connection,
    theirs: &mut Connection,
) -> Result<()> {
    let (count, keys) = (ours.call(&["dbsize"])?, theirs.call(&["keys", "*"])?);
    ensure!(
        count.text() == keys.items().len().to_string(),
        "DBSIZE is {count:?} with {keys:?}"
    );
    let (template, listing) = CHOICES[random.below(CHOICES.len())];
    check_choice(&random.fill(template), random.fill(listing), ours, theirs)?;
    let template = SCANS[random.below(SCANS.len())];
    let command = random.fill(template);
    let (ours, theirs) = (scan(ours, command.clone())?, scan(theirs, command.clone())?);
    let differing: Vec<_> = ours.symmetric_difference(&theirs).take(10).collect();
    ensure!(
        differing.is_empty(),
        "the scans {command:?} differ in {differing:?}"
    );
    Ok(())
}

fn check_choice(
    command: &[String],
    mut listing: Vec<String>,
    ours: &mut Connection,
    theirs: &mut Connection,
) -> Result<()> {
    listing.splice(1..1, command.get(1).cloned());
    let all = theirs.call(&listing)?.leaves();
    let (pops, reply) = (command[0] == "spop", ours.call(command)?);
    // The reference must lose the same members, so it only shows the form of the reply here.
    let mut sample = command.to_vec();
    sample[0] = sample[0].replace("spop", "srandmember");
    let expected = theirs.call(&sample)?;
    let is_alike = match (&reply, &expected) {
        (Value::Line(..), _) | (_, Value::Line(..)) => reply == expected,
        _ => reply.items().len() == expected.items().len(),
    };
    ensure!(
        is_alike,
        "{command:?} returned {reply:?}, and the reference {expected:?}"
    );
    if matches!(reply, Value::Line(..)) {
        return Ok(());
    }
    let width = if command.len() == 4 { 2 } else { 1 };
    let (all, chosen) = (groups(&all, width), groups(&reply.leaves(), width));
    let may_repeat = command.get(2).is_some_and(|count| count.starts_with('-'));
    let is_distinct = chosen.len() * width == reply.leaves().len();
    let is_valid = chosen.is_subset(&all) && (may_repeat || is_distinct);
    ensure!(
        is_valid,
        "{command:?} returned the impossible choice {reply:?}"
    );
    if pops && !chosen.is_empty() {
        let remove = ["srem".to_owned(), command[1].clone()];
        theirs.call(
            &remove
                .into_iter()
                .chain(chosen.into_iter().flatten())
                .collect::<Vec<_>>(),
        )?;
    }
    Ok(())
}

/// Follows the cursor of `command` to the end, and returns the distinct items or the error.
fn scan(server: &mut Connection, mut command: Vec<String>) -> Result<BTreeSet<Vec<String>>> {
    let (cursor_at, width) = match &*command[0] {
        "scan" => (1, 1),
        "sscan" => (2, 1),
        _ => (2, 2),
    };
    let mut found = BTreeSet::new();
    loop {
        let reply = server.call(&command)?;
        let [cursor, items] = reply.items() else {
            return Ok(groups(&[reply], 1));
        };
        found.extend(groups(items.items(), width));
        command[cursor_at] = cursor.text().parse::<u64>()?.to_string();
        if command[cursor_at] == "0" {
            return Ok(found);
        }
    }
}

/// Returns the texts of each `width` values. Numbers get one notation, because the scans of Redis
/// format a score differently for each size of sorted set.
fn groups(values: &[Value], width: usize) -> BTreeSet<Vec<String>> {
    let text = |(at, value): (usize, &Value)| match value.text().parse::<f64>() {
        Ok(number) if at == 1 => (number + 0.0).to_string(),
        _ => value.text(),
    };
    let groups = values.chunks(width);
    groups
        .map(|group| group.iter().enumerate().map(text).collect())
        .collect()
}
