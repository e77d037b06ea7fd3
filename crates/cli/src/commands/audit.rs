//! The `audit verify` command, which checks the hash chain of an audit log.

use std::path::PathBuf;

use anyhow::Result;
use clap::Subcommand;
use ringwood_cli_core::outcome::{Outcome, UsageError, unreadable};
use ringwood_cli_core::ui::output::{self, Format};
use ringwood_service::audit::Hash;
use ringwood_service::audit::verify::{Report, VerifyError, verify};
use serde::Serialize;

/// Check a node's audit log.
#[derive(Subcommand, Debug)]
pub(crate) enum Audit {
    /// Check the hash chain of an audit log, and name the first changed, removed or moved line.
    ///
    /// The chain has no secret, so a person who can write the files can also recompute it. Store the
    /// printed hash on another machine, and pass it to a later check with --expect.
    ///
    /// Exits with 1 if the chain is broken, and with 6 if it records that lines were dropped.
    #[command(after_help = "\
Examples:
  ringwood audit verify /var/log/ringwood/audit.log
  ringwood audit verify audit.log --expect \"$(cat yesterday.hash)\"
  ringwood audit verify audit.log audit.log.1 <(zcat audit.log.2.gz)")]
    Verify {
        /// Files of one node's log, in any order. A single file also brings in the rotated files
        /// beside it. `-` is standard input.
        #[arg(value_name = "FILE", required = true)]
        files: Vec<PathBuf>,

        /// Fail unless a line has this hash, which an earlier check has printed.
        #[arg(long, value_name = "HASH")]
        expect: Option<Hash>,
    },
}

/// The result of a check that found the chain intact.
#[derive(Serialize)]
struct Summary {
    files: Vec<String>,
    first_seq: u64,
    last_seq: u64,
    last_hash: String,
    dropped: u64,
    refused: u64,
    crashes: u64,
}

impl Audit {
    /// Checks the log and prints its summary.
    ///
    /// # Errors
    /// If the chain is broken, or a file cannot be read.
    pub(crate) fn run(self, format: Format) -> Result<Outcome> {
        let Self::Verify { mut files, expect } = self;
        for file in files.iter_mut().filter(|file| file.as_os_str() == "-") {
            *file = "/dev/stdin".into();
        }
        let report = verify(&files, expect).map_err(|error| match error {
            VerifyError::Io(path, error) => unreadable(&path, error),
            VerifyError::Compressed(_) => UsageError::new(error.to_string()).into(),
            error => anyhow::Error::from(error),
        })?;
        output::show(format, &Summary::of(&report), Summary::rows)?;
        for warning in warnings(&report) {
            output::warn(format, &warning);
        }
        Ok(match report.dropped {
            0 => Outcome::Done,
            _ => Outcome::Partial,
        })
    }
}

impl Summary {
    fn of(report: &Report) -> Self {
        let files = report.files.iter().map(|path| path.display().to_string());
        Self {
            files: files.collect(),
            first_seq: report.first_seq,
            last_seq: report.last.seq,
            last_hash: report.last.hash.to_string(),
            dropped: report.dropped,
            refused: report.refused,
            crashes: report.crashes,
        }
    }

    fn rows(&self) -> Vec<Vec<String>> {
        let rows = [
            ("chain", "intact".to_owned()),
            ("files", self.files.len().to_string()),
            ("lines", format!("{} to {}", self.first_seq, self.last_seq)),
            ("last hash", self.last_hash.clone()),
        ];
        let row = |(name, value): (&str, String)| vec![name.to_owned(), value];
        rows.map(row).into()
    }
}

/// Describes the operations that an intact chain does not cover.
fn warnings(report: &Report) -> impl Iterator<Item = String> {
    let Report {
        first_seq,
        dropped,
        refused,
        crashes,
        ..
    } = *report;
    let warnings = [
        (first_seq > 1).then(|| {
            format!(
                "the lines before number {first_seq} are not in these files, and were not checked"
            )
        }),
        (report.first_gap.as_ref())
            .map(|gap| format!("lines missing from the log: {dropped}; the first gap is at {gap}")),
        (refused > 0).then(|| format!("requests refused while the log was unwritable: {refused}")),
        (crashes > 0).then(|| {
            format!(
                "crashes of the node: {crashes}; the last operations before each may be missing"
            )
        }),
        (report.torn_line.as_ref()).map(|torn| {
            format!(
                "{torn} is incomplete and was ignored: the node crashed, or is still writing it"
            )
        }),
    ];
    warnings.into_iter().flatten()
}
