//! `cargo xtask mutants`: changes the code that must be right, one change at a time, and shows which changes no
//! test notices.
//!
//! All changes are built in at once (see [`changes`]), in a copy of the tree. Each test of the crate runs once
//! without any, to see which it reaches; then for each change those that reach it, the most promising first (see
//! [`record`]), until one fails. Changes that make no difference are argued away in `mutants/kept.txt`.

mod changes;
mod copy;
mod record;
mod trial;

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use sha2::{Digest, Sha256};

use changes::Change;
use copy::Copy;
use record::Record;
use trial::Test;

/// Changes that are argued away: each line is a change's name, ` # ` and why it makes no difference.
const KEPT: &str = include_str!("mutants/kept.txt");

/// `cargo xtask mutants`.
#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Modules, by name; none for all.
    modules: Vec<String>,
    /// Try at most so many changes of each module, drawn by the seed.
    #[arg(long)]
    sample: Option<usize>,
    /// Draws other changes.
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Leave out changes that were noticed when they were last tried.
    #[arg(long)]
    survivors: bool,
    /// Only tests with one of these in their name, or in that of their binary.
    #[arg(long, value_delimiter = ',')]
    tests: Vec<String>,
    /// A change has survived once tests of so many seconds have passed; without it, once all have.
    #[arg(long)]
    seconds: Option<u64>,
    /// Only say which changes there are.
    #[arg(long)]
    list: bool,
}

/// What is changed, and the tests that are there to notice.
struct Module {
    name: &'static str,
    /// Directory below `crates`.
    krate: &'static str,
    /// A file below the crate's `src`, or a prefix that selects a directory or a whole module.
    source: &'static str,
    /// Tests of its own, by a part of their names.
    own: &'static str,
}

const MODULES: [Module; 12] = [
    node("mint", "storage/versioning", "storage::versioning::"),
    node("cursor", "cursor.rs", "cursor::"),
    node("quota", "namespace/quota.rs", "namespace::quota::"),
    engine("retain", "compaction/retain.rs", "compaction::job::"),
    engine("plan", "compaction/plan.rs", "compaction::plan::"),
    engine("policy", "compaction/policy.rs", "compaction::policy::"),
    engine("expiry", "time/expiry.rs", "expiry::"),
    engine("read", "read.rs", "db::"),
    engine("commit", "write/commit.rs", "commit::"),
    engine("recovery", "recovery.rs", "recovery"),
    engine("wal", "wal/", "wal::"),
    engine("manifest", "manifest/", "manifest::"),
];

const fn node(name: &'static str, source: &'static str, own: &'static str) -> Module {
    Module {
        name,
        krate: "node",
        source,
        own,
    }
}

const fn engine(name: &'static str, source: &'static str, own: &'static str) -> Module {
    Module {
        name,
        krate: "lsm",
        source,
        own,
    }
}

impl Module {
    fn has(&self, krate: &str, path: &str) -> bool {
        let path = path.strip_prefix("src/").unwrap_or(path);
        let is_meant =
            path == self.source || !self.source.ends_with(".rs") && path.starts_with(self.source);
        krate == self.krate && is_meant && !path.contains("test") && !path.ends_with("fuzz.rs")
    }
}

/// What became of a change.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Fate {
    /// Of no type that fits, for one.
    NotBuilt,
    Kept,
    Noticed,
    Survived,
}

pub(crate) fn run(root: &Path, arguments: &Arguments) -> Result<()> {
    let is_known = |name: &&String| MODULES.iter().any(|module| module.name == **name);
    if let Some(unknown) = arguments.modules.iter().find(|name| !is_known(name)) {
        let names: Vec<_> = MODULES.iter().map(|module| module.name).collect();
        bail!("no module {unknown}; there are {}", names.join(", "));
    }
    let is_wanted = |module: &&Module| {
        arguments.modules.is_empty() || arguments.modules.iter().any(|name| name == module.name)
    };
    let mut survivors = 0;
    for krate in ["node", "lsm"] {
        let modules: Vec<_> = MODULES.iter().filter(is_wanted).collect();
        let modules: Vec<_> = modules
            .into_iter()
            .filter(|one| one.krate == krate)
            .collect();
        if !modules.is_empty() {
            survivors += mutate(root, krate, &modules, arguments)?;
        }
    }
    ensure!(survivors == 0, "{survivors} changes survived");
    Ok(())
}

/// Tries the changes of some modules of one crate, and says how many no test noticed.
fn mutate(root: &Path, krate: &str, modules: &[&Module], arguments: &Arguments) -> Result<usize> {
    let mut copy = Copy::new(root, krate, |path| {
        modules.iter().any(|module| module.has(krate, path))
    })?;
    let chosen: Vec<_> = modules
        .iter()
        .map(|module| {
            let changes = copy.changes(|path| module.has(krate, path));
            let total = changes.len();
            (*module, total, choose(changes, arguments))
        })
        .collect();
    if arguments.list {
        for (_, _, changes) in &chosen {
            changes
                .iter()
                .for_each(|change| println!("{}", change.name));
        }
        return Ok(0);
    }
    let wanted: BTreeSet<u32> = chosen
        .iter()
        .flat_map(|(_, _, changes)| changes.iter().map(|change| change.number))
        .collect();
    let binaries = copy.build(wanted)?;
    let parts = &arguments.tests;
    let is_wanted = |name: &str| parts.is_empty() || parts.iter().any(|part| name.contains(part));
    let tests = trial::measure(&copy.directory(), &binaries, is_wanted)?;
    let all: Duration = tests.iter().map(|test| test.takes).sum();
    eprintln!("mutants: {} tests take {all:.0?}", tests.len());
    let mut record = Record::open(&root.join(format!("target/mutants/noticed-{krate}.txt")))?;
    let mut survivors = 0;
    for (module, total, changes) in chosen {
        let mut fates = Vec::new();
        for change in &changes {
            fates.push(if !copy.is_built(change.number) {
                Fate::NotBuilt
            } else if is_kept(change) {
                Fate::Kept
            } else if arguments.survivors && record.was_noticed(change) {
                Fate::Noticed
            } else {
                let tests = record.order(change, &tests, module.own);
                let noticed_by = try_change(change, &tests, arguments)?;
                record.note(change, noticed_by)?;
                noticed_by.map_or(Fate::Survived, |_| Fate::Noticed)
            });
        }
        survivors += report(module, total, &fates);
    }
    Ok(survivors)
}

/// All changes, or as many as are wanted: the same ones each time, whatever else has changed.
fn choose(mut changes: Vec<Change>, arguments: &Arguments) -> Vec<Change> {
    if let Some(sample) = arguments.sample {
        let seed = arguments.seed;
        changes.sort_by_key(|change| Sha256::digest(format!("{seed} {}", change.name)));
        changes.truncate(sample);
    }
    changes
}

fn is_kept(change: &Change) -> bool {
    let mut kept = KEPT.lines().filter_map(|line| line.split_once(" # "));
    kept.any(|(name, _)| name == change.name)
}

/// The first of the tests that notices a change.
fn try_change<'a>(
    change: &Change,
    tests: &[&'a Test],
    arguments: &Arguments,
) -> Result<Option<&'a Test>> {
    let mut left = arguments.seconds.map_or(Duration::MAX, Duration::from_secs);
    let mut passed = 0;
    for test in tests {
        if test.takes > left && passed > 0 {
            continue;
        }
        if test.notices(change.number)? {
            return Ok(Some(test));
        }
        left = left.saturating_sub(test.takes);
        passed += 1;
    }
    println!(
        "survived {passed} of {} tests: {}",
        tests.len(),
        change.name
    );
    Ok(None)
}

/// Says how the changes of a module fared, and gives how many survived.
fn report(module: &Module, total: usize, fates: &[Fate]) -> usize {
    let count = |fate| fates.iter().filter(|one| **one == fate).count();
    println!(
        "{}: {total} changes; {} do not build, {} are argued away, {} noticed, {} survived",
        module.name,
        count(Fate::NotBuilt),
        count(Fate::Kept),
        count(Fate::Noticed),
        count(Fate::Survived),
    );
    count(Fate::Survived)
}
