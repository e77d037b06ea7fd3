//! The `export ndjson` command. Each line is a JSON object with a key, its value and its expiry time, or
//! with a part of a collection or of a large value.

use anyhow::Result;
use clap::Args;
use ringwood_api::json::EntryReply;
use ringwood_cli_core::client::Client;
use ringwood_cli_core::outcome::Outcome;
use ringwood_cli_core::ui::output::{self, Format};

use super::export::{ExportArgs, Layout};

/// Export keys as newline-delimited JSON, in key order.
#[derive(Args, Debug)]
pub struct ExportNdjson {
    #[command(flatten)]
    export: ExportArgs,
}

impl ExportNdjson {
    /// Exports all keys with the prefix.
    ///
    /// # Errors
    /// If the server stays unavailable or the file cannot be written.
    pub(crate) fn run(self, client: &Client, format: Format) -> Result<Outcome> {
        self.export.run(client, format, &Lines)
    }
}

/// The layout of an export: one line for each key, and for each part of a collection or a large
/// value.
struct Lines;

impl Layout for Lines {
    const HAS_PARTS: bool = true;

    fn name(&self) -> String {
        "ndjson".to_owned()
    }

    fn write(&self, out: &mut Vec<u8>, mut entry: EntryReply) -> Result<()> {
        (entry.version, entry.revision, entry.create_revision) = (None, None, None);
        entry.version_count = None;
        for sibling in entry.values.iter_mut().flatten() {
            sibling.version = None;
        }
        Ok(output::json(out, &entry)?)
    }
}
