//! The `import` and `export` commands, for directory trees and newline-delimited JSON (NDJSON).
//!
//! A transfer survives server restarts by retrying unacknowledged requests. Retries are safe
//! because they write the same value to the same key. With a journal, a transfer also resumes after
//! its own process was interrupted.
//!
//! `tree` and `ndjson` implement the two formats, and `line` parses an NDJSON line. They share
//! `retry` (backoff), `journal` (resume state), `workers` (a thread pool), `pages` (a resumable
//! scan) and `summary` (progress and totals).

mod journal;
mod line;
mod ndjson;
mod pages;
mod retry;
mod summary;
mod tree_export;
mod tree_import;
mod workers;

use anyhow::Result;
use clap::Subcommand;

use crate::client::Client;
use crate::outcome::Outcome;
use crate::ui::output::Format;

/// Import a directory tree or an NDJSON file.
#[derive(Subcommand, Debug)]
pub(crate) enum Import {
    Tree(tree_import::ImportTree),
    Ndjson(ndjson::ImportNdjson),
}

/// Export keys as a directory tree or an NDJSON file.
#[derive(Subcommand, Debug)]
pub(crate) enum Export {
    Tree(tree_export::ExportTree),
    Ndjson(ndjson::ExportNdjson),
}

impl Import {
    /// Runs the import to completion.
    ///
    /// # Errors
    /// If the server stays unavailable or rejects the whole import. The journal records all
    /// acknowledged writes.
    pub(crate) fn run(self, client: &Client, format: Format) -> Result<Outcome> {
        match self {
            Self::Tree(tree) => tree.run(client, format),
            Self::Ndjson(ndjson) => ndjson.run(client, format),
        }
    }
}

impl Export {
    /// Runs the export to completion.
    ///
    /// # Errors
    /// If the server stays unavailable or the output cannot be written.
    pub(crate) fn run(self, client: &Client, format: Format) -> Result<Outcome> {
        match self {
            Self::Tree(tree) => tree.run(client, format),
            Self::Ndjson(ndjson) => ndjson.run(client, format),
        }
    }
}
