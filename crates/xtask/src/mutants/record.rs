//! A persistent record of the test that detected each mutant, used to run the most promising tests
//! first.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write;
use std::path::Path;

use anyhow::Result;

use super::changes::Change;
use super::trial::Test;

pub(super) struct Record {
    /// Each line holds a mutation name, a tab, and a test name or nothing. The last line for a
    /// mutation wins.
    file: File,
    noticed_by: BTreeMap<String, String>,
}

impl Record {
    pub(super) fn open(path: &Path) -> Result<Self> {
        let file = File::options().create(true).append(true).open(path)?;
        let text = fs::read_to_string(path)?;
        let lines = text.lines().filter_map(|line| line.split_once('\t'));
        let owned = lines.map(|(change, test)| (change.to_owned(), test.to_owned()));
        let noticed_by = owned.collect();
        Ok(Self { file, noticed_by })
    }

    pub(super) fn was_noticed(&self, change: &Change) -> bool {
        let test = self.noticed_by.get(&change.name);
        test.is_some_and(|test| !test.is_empty())
    }

    pub(super) fn note(&mut self, change: &Change, noticed_by: Option<&Test>) -> Result<()> {
        let test = noticed_by.map_or("", |test| &test.name);
        self.noticed_by.insert(change.name.clone(), test.to_owned());
        Ok(writeln!(self.file, "{}\t{test}", change.name)?)
    }

    /// Returns the tests that reach a mutation, ordered by running time divided by a weight.
    ///
    /// The test that detected the mutation before has the highest weight. Tests that detected
    /// others in the same function or file, and tests whose names contain `own`, also weigh more.
    pub(super) fn order<'a>(&self, change: &Change, tests: &'a [Test], own: &str) -> Vec<&'a Test> {
        let mut promise = BTreeMap::new();
        for (other, test) in &self.noticed_by {
            let parts = other.splitn(3, ": ").zip(change.name.splitn(3, ": "));
            let shared = parts.take_while(|(one, other)| one == other).count();
            let most = promise.entry(test.as_str()).or_insert(1);
            *most = [1, 4, 16, 1 << 20][shared].max(*most);
        }
        let reaches = |test: &&Test| test.reaches.contains(&change.number);
        let mut tests: Vec<_> = tests.iter().filter(reaches).collect();
        tests.sort_by_cached_key(|test| {
            let promise = promise.get(test.name.as_str()).unwrap_or(&1);
            test.takes / *promise / if test.name.contains(own) { 8 } else { 1 }
        });
        tests
    }
}
