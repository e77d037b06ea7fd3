//! [`Differences`]: prints each kind of difference once, so that one run reports all of them.

use std::collections::BTreeSet;
use std::fmt::Debug;

use anyhow::{Result, ensure};
use ringwood_testkit::resp::Value;

#[derive(Default)]
pub(super) struct Differences {
    kinds: BTreeSet<String>,
    /// The number of differences, including the repeated ones.
    pub(super) count: usize,
}

impl Differences {
    /// Counts a difference, and prints `text` if it is the first of its `kind`.
    pub(super) fn add(&mut self, kind: &str, text: &str) {
        self.count += 1;
        if self.kinds.insert(kind.to_owned()) {
            println!("{text}\n");
        }
    }

    /// Counts the failure of a check.
    pub(super) fn add_failure(&mut self, kind: &str, result: Result<()>) {
        if let Err(error) = result {
            self.add(kind, &format!("{kind}: {error:#}"));
        }
    }

    /// Fails if there was any difference.
    pub(super) fn check(&self) -> Result<()> {
        let (count, kinds) = (self.count, self.kinds.len());
        ensure!(count == 0, "{count} differences of {kinds} kinds");
        Ok(())
    }
}

/// Returns the kind of a difference: the command's name, and the forms of the first unequal values.
pub(super) fn kind(name: &str, ours: &Value, theirs: &Value) -> String {
    let mut pairs = ours.items().iter().zip(theirs.items());
    if let Some((ours, theirs)) = pairs.find(|(ours, theirs)| ours != theirs) {
        return kind(&format!("{name} item"), ours, theirs);
    }
    let [ours, theirs] = [ours, theirs].map(|value| match value {
        // An error can quote an argument.
        Value::Line(b'-', text) => (text.chars())
            .take_while(|&c| c != '\'' && !c.is_ascii_digit())
            .collect(),
        Value::Line(marker, _) | Value::List(marker, _) => marker.to_string(),
        Value::Bulk(_) => String::new(),
    });
    format!("{name}|{ours}|{theirs}").to_lowercase()
}

/// Shows a request with both replies.
pub(super) fn describe(request: &dyn Debug, ours: &dyn Debug, theirs: &dyn Debug) -> String {
    let [request, ours, theirs] = [request, ours, theirs].map(|part| format!("{part:?}"));
    format!("{request:.2000} differs\nRingwood:  {ours:.4000}\nreference: {theirs:.4000}")
}
