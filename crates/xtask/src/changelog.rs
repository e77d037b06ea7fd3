//! [`Changelog`]: finds the previous release, and the removals that the next one explains.
//!
//! A removal is explained if a row of the newest release's table of upgrade steps has the word "removed",
//! and the name in backticks.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};

pub(crate) struct Changelog {
    /// The version of the previous release, such as `0.19.0`.
    pub(crate) previous: String,
    /// The upgrade steps of the newest release that concern a removal.
    removals: Vec<String>,
}

impl Changelog {
    pub(crate) fn read(root: &Path) -> Result<Self> {
        Self::parse(&fs::read_to_string(root.join("CHANGELOG.md"))?)
    }

    pub(crate) fn parse(text: &str) -> Result<Self> {
        let mut releases = text.split("\n## ").skip(1);
        let newest = releases.next().context("the changelog has no release")?;
        let previous = releases.next().and_then(|one| one.lines().next());
        let previous = previous.context("the changelog has no previous release")?;
        let rows = newest.lines().filter(|line| line.starts_with('|'));
        let removals = rows.filter(|row| row.contains("removed"));
        Ok(Self {
            previous: previous.to_owned(),
            removals: removals.map(str::to_owned).collect(),
        })
    }

    /// Returns whether one upgrade step explains a removal with all these `names`.
    pub(crate) fn explains(&self, names: &[&str]) -> bool {
        let has_all = |row: &String| names.iter().all(|name| has_code(row, name));
        self.removals.iter().any(has_all)
    }
}

/// Returns whether `name` is a piece of code in `row`, or a whole word of one.
fn has_code(row: &str, name: &str) -> bool {
    let is_separator = |letter: char| !letter.is_alphanumeric() && !"_-".contains(letter);
    let mut pieces = row.split('`').skip(1).step_by(2);
    pieces.any(|code| {
        let mut words = code.split_whitespace().chain(code.split(is_separator));
        words.any(|word| word == name)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "# Changelog

## 2.0.0
- `feature` is removed.
| `Client::update` and plain are removed. | Use `--new-flag`. |
| `put --ttl` is removed. | None |
| `get` is faster. | None |

## 1.0.0
| `old` is removed. | None |
";

    #[test]
    fn only_code_in_one_of_the_newest_upgrade_steps_explains_a_removal() {
        let changelog = Changelog::parse(TEXT).unwrap();
        assert_eq!(changelog.previous, "1.0.0");
        assert!(changelog.explains(&["update"]));
        assert!(changelog.explains(&["put", "--ttl"]));
        assert!(!changelog.explains(&["update", "--ttl"]));
        for name in ["feature", "plain", "get", "old", "--new", "date"] {
            assert!(!changelog.explains(&[name]), "{name}");
        }
    }
}
