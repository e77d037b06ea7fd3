//! Checks that every cited invariant id is defined, and defined only once.
//!
//! A definition is a list item in a module header: ``//! - `wal-1`: …`` or ``//! 1. `wal-1` …``. A
//! citation is the same word in any other comment, or at the start of an assertion's message. The
//! definitions determine which prefixes denote invariants, so `utf-8` is not a citation.

use std::collections::{BTreeMap, BTreeSet};

use super::finding::Finding;
use super::source::Tree;

pub(crate) fn check(tree: &Tree) -> Vec<Finding> {
    let mut defined = BTreeMap::<String, Vec<String>>::new();
    let mut cited = Vec::new();
    for (path, text) in tree
        .rust()
        .filter(|(path, _)| !path.starts_with("crates/xtask/"))
    {
        for (number, line) in text.lines().enumerate() {
            let place = format!("{path}:{}", number + 1);
            match definition(line) {
                Some(id) => defined.entry(id).or_default().push(place),
                None => cited.extend(citations(line).map(|id| (id, place.clone()))),
            }
        }
    }
    let families: BTreeSet<_> = defined.keys().filter_map(|id| family(id)).collect();
    let mut findings = Vec::new();
    for (id, place) in &cited {
        let promised = place_says_invariant(tree, place);
        let known_family = family(id).is_some_and(|family| families.contains(family));
        if (known_family || promised) && !defined.contains_key(id) {
            findings.push(Finding::error(
                place,
                format!("cites {id}, which no module header defines"),
            ));
        }
    }
    for (id, places) in &defined {
        if places.len() > 1 {
            let all = places.join(", ");
            findings.push(Finding::error(
                &places[0],
                format!("{id} is defined more than once: {all}"),
            ));
        }
    }
    findings
}

/// Returns the id that a line of a module header defines, if any.
fn definition(line: &str) -> Option<String> {
    let item = line.trim_start().strip_prefix("//!")?.trim_start();
    let item = item.strip_prefix("- ").or_else(|| {
        let (number, rest) = item.split_once(". ")?;
        number.parse::<u32>().is_ok().then_some(rest)
    })?;
    let word = item
        .trim_start()
        .split([':', ' '])
        .next()?
        .trim_matches(['`', '*']);
    is_id(word).then(|| word.to_owned())
}

/// Returns the words that have the form of an invariant id, in a comment or before the colon of a
/// message.
fn citations(line: &str) -> impl Iterator<Item = String> {
    let comment = line.find("//").map_or("", |at| &line[at..]);
    let is_separator = |one: char| !one.is_ascii_alphanumeric() && one != '-' && one != '_';
    let strings = line.split('"').skip(1).step_by(2);
    let labels = strings.filter_map(|text| Some(text.split_once(": ")?.0));
    let labels = labels.flat_map(|label| label.split(", "));
    let words = comment.split(is_separator).chain(labels);
    words.filter(|word| is_id(word)).map(str::to_owned)
}

fn is_id(word: &str) -> bool {
    word.rsplit_once('-').is_some_and(|(name, number)| {
        let letter = |byte: u8| byte.is_ascii_lowercase() || byte == b'_' || byte == b'-';
        !name.is_empty()
            && name.bytes().all(letter)
            && !number.is_empty()
            && number.bytes().all(|b| b.is_ascii_digit())
    })
}

fn family(id: &str) -> Option<&str> {
    id.rsplit_once('-').map(|(family, _)| family)
}

fn place_says_invariant(tree: &Tree, place: &str) -> bool {
    let line = place.rsplit_once(':').and_then(|(path, number)| {
        tree.files
            .get(path)?
            .lines()
            .nth(number.parse::<usize>().ok()? - 1)
    });
    line.is_some_and(|line| line.contains("INVARIANT"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tidy::source::tree;

    const HEADER: &str = "//! 1. `wal-1` A frame.\n//! - wal-2: Another.\n//! - `wal-3`: third\n";

    fn findings(rest: &str) -> Vec<String> {
        let files = [
            ("crates/lsm/src/wal/mod.rs", HEADER),
            ("crates/lsm/src/wal/tests.rs", rest),
        ];
        check(&tree(&files))
            .into_iter()
            .map(|one| format!("{}: {}", one.place, one.what))
            .collect()
    }

    #[test]
    fn citations_of_what_is_defined_are_fine() {
        assert_eq!(
            findings("/// Attacks wal-1, wal-2 and `wal-3` in utf-8.\n"),
            [""; 0]
        );
    }

    #[test]
    fn a_citation_without_a_definition_is_found() {
        let cites = "crates/lsm/src/wal/tests.rs:2: cites";
        assert_eq!(
            findings("\n/// Attacks wal-4.\n"),
            [format!("{cites} wal-4, which no module header defines")]
        );
        assert_eq!(
            findings("\n// INVARIANT cache-1: x\n"),
            [format!("{cites} cache-1, which no module header defines")]
        );
    }

    #[test]
    fn a_number_stands_for_one_thing() {
        let found = findings("//! - wal-1: something else\n");
        assert_eq!(found.len(), 1);
        assert!(
            found[0].contains("wal-1 is defined more than once"),
            "{found:?}"
        );
    }

    #[test]
    fn two_crates_cannot_share_an_id() {
        let header = "//! - `key-index-1`: A rule.\n";
        let files = [
            ("crates/lsm/src/a.rs", header),
            ("crates/node/src/b.rs", header),
        ];
        let found = check(&tree(&files));
        assert_eq!(found.len(), 1);
        assert!(found[0].what.contains("key-index-1 is defined more"));
    }

    #[test]
    fn an_assertion_must_name_a_defined_rule() {
        assert!(findings(r#"debug_assert!(is_synced, "wal-1: a rule");"#).is_empty());
        let found = findings(r#"debug_assert!(is_synced, "wal-1, wal-4: a rule");"#);
        assert_eq!(found.len(), 1);
        assert!(found[0].contains("cites wal-4"), "{found:?}");
    }
}
