//! Takes every kind of data through every way to copy it.
//!
//! [`TABLE`] states the result of each pair: the copy is equal, or a command fails and names the loss.
//! `kinds` writes and reads the data without any of the commands under test, and `ways` runs them.

mod kinds;
mod ways;

use std::path::Path;

use self::Cell::{Equal, Lost, Skipped};
use self::kinds::{Contents, Kind, Node};
use self::ways::Way;
use crate::support::Ran;

/// The result of copying one kind of data in one way.
#[derive(Clone, Copy, Debug)]
enum Cell {
    /// Every command succeeds, and the copy equals the original.
    Equal,
    /// A command exits with 6, and names this kind for `--allow-loss`.
    Lost(&'static str),
    /// A command exits with 6, and lists the keys as skipped. No option accepts that.
    Skipped,
}

const SIBLINGS: Cell = Lost("siblings");
const COLLECTIONS: Cell = Lost("collections");
const TYPES: Cell = Lost("content-types");
const LEASES: Cell = Lost("leases");
const POLICY: Cell = Lost("policy");

/// The columns are those of [`Way::ALL`].
#[rustfmt::skip]
const TABLE: [(Kind, [Cell; 9]); 13] = [
    //                    backup point  checkp. rescue ndjson    csv                   tree          rdb       mirror
    (kinds::VALUES,      [Equal, Equal, Equal, Equal, Equal,    Equal,                Equal,        Equal,    Equal]),
    (kinds::TTLS,        [Equal, Equal, Equal, Equal, Equal,    Equal,                Lost("ttls"), Equal,    Equal]),
    (kinds::TYPES,       [Equal, Equal, Equal, Equal, Equal,    Equal,                TYPES,        TYPES,    Equal]),
    (kinds::LARGE,       [Equal, Equal, Equal, Equal, Equal,    Lost("large-values"), Equal,        Equal,    Equal]),
    (kinds::LONG,        [Equal, Equal, Equal, Equal, Equal,    Lost("large-values"), Equal,        Equal,    Equal]),
    (kinds::SIBLINGS,    [Equal, Equal, Equal, Equal, Equal,    Equal,                SIBLINGS,     SIBLINGS, Equal]),
    (kinds::COUNTERS,    [Equal, Equal, Equal, Equal, Equal,    Equal,                Equal,        Equal,    Equal]),
    (kinds::SETS,        [Equal, Equal, Equal, Equal, Equal,    Equal,                Skipped,      Equal,    Equal]),
    (kinds::COLLECTIONS, [Equal, Equal, Equal, Equal, Equal,    COLLECTIONS,          COLLECTIONS,  Equal,    Equal]),
    (kinds::FIELD_TTLS,  [Equal, Equal, Equal, Equal, Equal,    COLLECTIONS,          COLLECTIONS,  Equal,    Equal]),
    (kinds::LEASES,      [Equal, Equal, Equal, Equal, LEASES,   LEASES,               LEASES,       LEASES,   LEASES]),
    (kinds::FUNCTIONS,   [Equal, Equal, Equal, Equal, Equal,    COLLECTIONS,          COLLECTIONS,  Equal,    Equal]),
    (kinds::POLICIES,    [Equal, Equal, Equal, Equal, POLICY,   POLICY,               POLICY,       POLICY,   Equal]),
];

#[test]
#[ignore = "slow"]
fn copies_of_a_whole_node_match_the_table() {
    check(&[Way::Point, Way::Backup, Way::Checkpoint, Way::Rescue]);
}

#[test]
#[ignore = "slow"]
fn exports_to_text_match_the_table() {
    check(&[Way::Ndjson, Way::Csv]);
}

#[test]
#[ignore = "slow"]
fn trees_snapshots_and_mirrors_match_the_table() {
    check(&[Way::Tree, Way::Rdb, Way::Mirror]);
}

#[test]
fn manual_has_the_table() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/operations/copies.md");
    let manual = std::fs::read_to_string(path).unwrap();
    for (kind, cells) in TABLE {
        let texts = cells.map(|cell| match cell {
            Equal => "yes".to_owned(),
            Lost(loss) => format!("`{loss}`"),
            Skipped => "skipped".to_owned(),
        });
        let row = format!("| {} | {} |", kind.title, texts.join(" | "));
        assert!(manual.contains(&row), "the manual lacks the row {row}");
    }
}

/// Checks the columns of `ways`, and reports all cells that differ from the table.
fn check(ways: &[Way]) {
    let directory = tempfile::tempdir().unwrap();
    let source = Node::start(&directory.path().join("source"));
    for way in ways {
        way.prepare(&source);
    }
    for (kind, _) in TABLE {
        kind.write(&source);
    }
    let mut failures = Vec::new();
    for &way in ways {
        let column = Way::ALL.iter().position(|&one| one == way).unwrap();
        let target = way.start_target(&source);
        for (kind, cells) in TABLE {
            for namespace in kind.namespaces {
                let copied = way.copy(&source, &target, namespace);
                let read = |()| [&source, &target].map(|node| node.read(namespace.name));
                if let Err(why) = judge(cells[column], way, &copied.map(read)) {
                    failures.push(format!("{way:?}, {}: {why}", namespace.name));
                }
            }
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

/// Compares a result with `expected`. The result is the original and its copy, or the command that failed.
fn judge(expected: Cell, way: Way, result: &Result<[Contents; 2], Ran>) -> Result<(), String> {
    let names = |ran: &Ran, text: &str| ran.code == 6 && ran.err.contains(text);
    let is_expected = match (expected, result) {
        (Equal, Ok([original, copy])) => {
            let keeps_policy = way.copies_node() || way == Way::Mirror;
            original.data == copy.data && (original.policy == copy.policy || !keeps_policy)
        }
        (Lost(loss), Err(ran)) => names(ran, &format!("--allow-loss {loss}")),
        (Skipped, Err(ran)) => names(ran, "skipped k"),
        _ => false,
    };
    match is_expected {
        true => Ok(()),
        false => Err(format!("expected {expected:?}, found {result:?}")),
    }
}
