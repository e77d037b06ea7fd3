//! Compares scripts and functions, in both protocol versions.
//!
//! The scripts are those of the interpreter's unit test. `scripts.txt` has the commands around them,
//! and `reports.txt` has the help texts and `LATENCY`.

use anyhow::Result;
use ringwood_testkit::resp::{Connection, Value};

use super::differences::{Differences, describe};

const SCRIPTS: &str = include_str!("../../../redis/src/interpreter/scripts/cases.txt");
const COMMANDS: &str = include_str!("scripts.txt");
const REPORTS: &str = include_str!("reports.txt");

/// The words of errors that differ between Redis and Valkey.
const OWN_WORDS: [&str; 5] = [
    "lua redis lib ",
    "redis lib ",
    "redis ",
    "valkey ",
    " please use eval.",
];

pub(super) fn check(
    ours: &mut Connection,
    theirs: &mut Connection,
    differences: &mut Differences,
) -> Result<()> {
    let cases = |file: &'static str| file.lines().filter(|line| !line.starts_with(['#', ' ']));
    let mut compare = |command: &[&str], is_exact: bool| -> Result<()> {
        let (ours, theirs) = (ours.call(command)?, theirs.call(command)?);
        let agrees = match (ours.is_error(), theirs.is_error()) {
            (true, true) => !is_exact || wording(&ours) == wording(&theirs),
            (false, false) => !is_exact || ours == theirs,
            _ => false,
        };
        if !agrees {
            differences.add(&command.concat(), &describe(&command, &ours, &theirs));
        }
        Ok(())
    };
    for version in ["3", "2"] {
        compare(&["hello", version], false)?;
        for script in cases(SCRIPTS) {
            compare(&["eval", script, "1", "k", "v"], true)?;
            compare(&["del", "k"], true)?;
        }
        for line in cases(COMMANDS).chain(cases(REPORTS)) {
            let command = line.trim_start_matches('~').replace("\\n", "\n");
            compare(
                &command.split('|').collect::<Vec<_>>(),
                !line.starts_with('~'),
            )?;
        }
    }
    Ok(())
}

/// Returns an error without the name of the server. Valkey also omits the name of the script.
fn wording(error: &Value) -> String {
    let mut text = error.text().to_lowercase();
    if let Some((start, end)) = text.rfind(" script: ").zip(text.rfind(" on @")) {
        text.replace_range(start.min(end)..end, "");
    }
    OWN_WORDS
        .iter()
        .fold(text, |text, word| text.replace(word, ""))
}
