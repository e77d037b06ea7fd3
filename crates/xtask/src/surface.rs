//! Checks that the product still offers everything that an earlier release offered.
//!
//! The *surface* is the set of names that users' programs depend on: commands, flags,
//! configuration keys, routes with their parameters and JSON fields, gRPC methods and fields, Redis
//! commands, error codes and metrics. `grpc` reads its part from the `.proto` files, and `observe`
//! reads the rest from a running binary.
//!
//! `surface/snapshot.txt` holds the union of the surfaces of all releases. The check fails if a
//! name of the snapshot is gone, and also if a new name is not recorded yet. `--record` only ever
//! adds to the snapshot.

mod grpc;
mod observe;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

use crate::binary;

const SNAPSHOT: &str = "crates/xtask/src/surface/snapshot.txt";
/// Generated from the table of error codes; a test of the server keeps it current.
const ERROR_REFERENCE: &str = "docs/reference/errors.md";
const HEADER: &str = "# Names that releases have offered. Add with `cargo xtask surface --record`; never remove one.";

/// `cargo xtask surface`.
#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Add new names to the snapshot. A missing name is still an error.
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
    let recorded = Surface::parse(&read(SNAPSHOT)?)?;

    let lost = recorded.without(&offered);
    ensure!(
        lost.is_empty(),
        "a release offered these names, and this build does not:\n{lost}"
    );
    let added = offered.without(&recorded);
    if arguments.record {
        fs::write(root.join(SNAPSHOT), format!("{HEADER}\n{offered}"))?;
    } else {
        ensure!(
            added.is_empty(),
            "these names are new; record them with `cargo xtask surface --record`:\n{added}"
        );
    }
    println!("surface: all {} names are offered", offered.names().count());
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

    fn names(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0
            .iter()
            .flat_map(|(subject, names)| names.iter().map(|name| (subject.as_str(), name.as_str())))
    }

    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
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
    fn removed_names_and_subjects_are_reported() {
        let old =
            Surface::parse("# comment\ncommand put: --file --ttl\nerror GONE: 410\n").unwrap();
        let new = Surface::parse("command put: --file --sloppy\ncommand get: --ttl\n").unwrap();
        assert_eq!(
            old.without(&new).to_string(),
            "command put: --ttl\nerror GONE: 410\n"
        );
        assert!(old.without(&old).is_empty());
        assert_eq!(Surface::parse(&new.to_string()).unwrap(), new);
    }
}
