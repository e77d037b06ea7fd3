//! Checks that the product offers every name of the previous release, unless the changelog explains its removal.
//!
//! The *surface* is the set of names that users' programs depend on: commands, flags,
//! configuration keys, routes with their parameters and JSON fields, gRPC methods and fields, Redis
//! commands, error codes and metrics. `grpc` reads its part from the `.proto` files, and `observe`
//! reads the rest from a running binary.
//!
//! `surface/snapshot.txt` holds the surface of the previous release, so the check needs no git history.
//! `--record` replaces it at a release.

mod grpc;
mod observe;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

use crate::binary;
use crate::changelog::Changelog;

const SNAPSHOT: &str = "crates/xtask/src/surface/snapshot.txt";
/// Generated from the table of error codes; a test of the server keeps it current.
const ERROR_REFERENCE: &str = "docs/reference/errors.md";
/// The first line of the snapshot. The version follows it.
const HEADER: &str = "# Written by `cargo xtask surface --record`: the names of release ";

/// `cargo xtask surface`.
#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Make this build the baseline of later checks. Do that when it is released.
    #[arg(long)]
    record: bool,
    /// The profile to build the binary with.
    #[arg(long, default_value = "test")]
    profile: String,
    /// Check this binary instead of building one.
    #[arg(long)]
    binary: Option<PathBuf>,
}

pub(crate) fn run(root: &Path, arguments: &Arguments) -> Result<()> {
    let binary = binary::given_or_built(root, arguments.binary.as_deref(), &arguments.profile)?;
    let read = |path| fs::read_to_string(root.join(path)).context(path);
    let mut offered = observe::surface(&binary, &read(ERROR_REFERENCE)?)?;
    grpc::add(&mut offered, &root.join("crates/proto/proto"))?;
    if arguments.record {
        let version = env!("CARGO_PKG_VERSION");
        fs::write(root.join(SNAPSHOT), format!("{HEADER}{version}\n{offered}"))?;
        return Ok(());
    }
    let changelog = Changelog::read(root)?;
    let snapshot = read(SNAPSHOT)?;
    let version = snapshot
        .lines()
        .next()
        .and_then(|line| line.strip_prefix(HEADER));
    // The commit that releases a version has already recorded it.
    let current = [changelog.previous.as_str(), env!("CARGO_PKG_VERSION")];
    ensure!(
        version.is_some_and(|version| current.contains(&version)),
        "{SNAPSHOT} is outdated; run `cargo xtask surface --record` on release {}",
        changelog.previous
    );
    let lost = Surface::parse(&snapshot)?.unexplained(&offered, &changelog);
    ensure!(
        lost.is_empty(),
        "the previous release offered these names; restore them, or give their upgrade step in \
         CHANGELOG.md:\n{lost}"
    );
    println!("surface: no name of the previous release was removed without an upgrade step");
    Ok(())
}

/// Names grouped by subject, such as the flags of `command ringwood put`.
#[derive(Debug, Default, PartialEq, Eq)]
struct Surface(BTreeMap<String, BTreeSet<String>>);

impl Surface {
    /// Parses lines of the form `subject: name name ...`.
    fn parse(text: &str) -> Result<Self> {
        let mut surface = Self::default();
        for line in text.lines().filter(|line| !line.starts_with('#')) {
            let (subject, names) = line
                .split_once(": ")
                .with_context(|| format!("malformed line in the snapshot: {line:?}"))?;
            for name in names.split_whitespace() {
                surface.add(subject, name);
            }
        }
        Ok(surface)
    }

    fn add(&mut self, subject: &str, name: &str) {
        let names = self.0.entry(subject.to_owned()).or_default();
        names.insert(name.to_owned());
    }

    /// Returns the names that `other` lacks.
    fn without(&self, other: &Self) -> Self {
        let mut rest = Self::default();
        for (subject, name) in self.names() {
            if !other.0.get(subject).is_some_and(|all| all.contains(name)) {
                rest.add(subject, name);
            }
        }
        rest
    }

    /// Returns the names that `offered` lacks, and whose removal `changelog` does not explain. An upgrade step
    /// must have the subject and the name. If a whole subject is gone, such as a metric, the subject suffices.
    fn unexplained(&self, offered: &Self, changelog: &Changelog) -> Self {
        let mut rest = Self::default();
        for (subject, name) in self.without(offered).names() {
            let subject_word = match subject.strip_prefix("route ") {
                Some(route) => route.split(' ').next().unwrap_or(route),
                None => short_name(subject),
            };
            let is_explained = if offered.0.contains_key(subject) {
                changelog.explains(&[subject_word, short_name(name)])
            } else {
                changelog.explains(&[subject_word])
            };
            if !is_explained {
                rest.add(subject, name);
            }
        }
        rest
    }

    fn names(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0
            .iter()
            .flat_map(|(subject, names)| names.iter().map(|name| (subject.as_str(), name.as_str())))
    }

    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// Returns the last word of a subject or of a field's path, without the number of a gRPC field.
fn short_name(name: &str) -> &str {
    let path = name.split('=').next().unwrap_or(name);
    path.rsplit([' ', '.']).next().unwrap_or(path)
}

impl fmt::Display for Surface {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (subject, names) in &self.0 {
            let names: Vec<&str> = names.iter().map(String::as_str).collect();
            writeln!(out, "{subject}: {}", names.join(" "))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removals_are_reported_unless_the_changelog_explains_them() {
        let old =
            "# comment\ncommand put: --file --ttl --old\nerror GONE: 410\nmetric age: gauge\n";
        let old = Surface::parse(old).unwrap();
        let new = Surface::parse("command put: --file --sloppy\ncommand get: --ttl\n").unwrap();
        let changelog = "\n## 2.0.0\n| `put --old` and `age` are removed. | None |\n## 1.0.0\n";
        let changelog = Changelog::parse(changelog).unwrap();
        assert_eq!(
            old.unexplained(&new, &changelog).to_string(),
            "command put: --ttl\nerror GONE: 410\n"
        );
        assert!(old.unexplained(&old, &changelog).is_empty());
        assert_eq!(Surface::parse(&new.to_string()).unwrap(), new);
    }
}
