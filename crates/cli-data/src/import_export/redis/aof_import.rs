//! The `import aof` command. It replays the files in memory, and stores the result like an RDB file.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::BufReader;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, bail, ensure};
use clap::Args;
use ringwood_cli_core::client::Client;
use ringwood_cli_core::outcome::{Outcome, unreadable};
use ringwood_cli_core::text_input;
use ringwood_cli_core::ui::output::Format;
use ringwood_redis::migration::{Error, Replay, parse_manifest};

use super::rdb_import::{DatabaseArgs, Importer, decompressed};
use crate::import_export::import::now_ms;
use crate::transfer::Observed;

/// Import the append-only files of a stopped Redis or Valkey.
///
/// The files are replayed in this process, so their data must fit into memory. Databases map to
/// namespaces as in `import rdb`.
#[derive(Args, Debug)]
pub struct ImportAof {
    /// The append-only directory, its manifest, or the single file of Redis 6.
    path: PathBuf,
    #[command(flatten)]
    options: DatabaseArgs,
}

impl ImportAof {
    /// Replays the files, and then imports their data.
    ///
    /// # Errors
    /// If a file is missing or invalid, or the server stays unavailable or rejects the whole import.
    pub(crate) fn run(self, client: &Client, format: Format) -> Result<Outcome> {
        let mut importer = Importer::new(client, &self.options, format)?.reading_ahead();
        let replay = replay(&self.path, importer.summary.meter());
        let replay =
            replay.with_context(|| format!("nothing was imported from {}", self.path.display()))?;
        let imported = replay.finish(|event| importer.handle(event));
        importer.finish(imported)
    }
}

fn replay(path: &Path, meter: impl Fn(usize)) -> Result<Replay> {
    let mut replay = Replay::new(now_ms());
    for path in list_files(path)? {
        let file = File::open(&path).map_err(|error| unreadable(&path, error))?;
        let input = Observed(decompressed(&file)?, |piece: &[u8]| meter(piece.len()));
        let applied = replay
            .apply(BufReader::new(input))
            .map_err(|error| match error {
                Error::Truncated(_) => {
                    anyhow!("{error}; stop its server, or run `redis-check-aof --fix`")
                }
                error => error.into(),
            });
        applied.with_context(|| format!("cannot read {}", path.display()))?;
    }
    Ok(replay)
}

/// Returns the files that `path` stands for, in the order in which they apply.
fn list_files(path: &Path) -> Result<Vec<PathBuf>> {
    let is_manifest = |path: &Path| path.extension().is_some_and(|end| end == "manifest");
    if path.is_dir() {
        let mut found = fs::read_dir(path)?
            .map(|entry| Ok(entry?.path()))
            .collect::<Result<Vec<_>>>()?;
        found.retain(|one| is_manifest(one));
        ensure!(
            !found.is_empty(),
            "the directory has no manifest; name the server's `appendonlydir`, or its single .aof file"
        );
        let [manifest] = &found[..] else {
            bail!(
                "the directory has {} files that end in .manifest; name one",
                found.len()
            )
        };
        return list_files(manifest);
    }
    if !is_manifest(path) {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        ensure!(
            !name.contains(".base.") && !name.contains(".incr."),
            "this file has only a part of the data; name its directory"
        );
        return Ok(vec![path.to_owned()]);
    }
    let manifest = text_input::read_to_string(path).map_err(|error| unreadable(path, error))?;
    let names = parse_manifest(manifest.as_bytes())?;
    Ok(names
        .iter()
        .map(|name| path.with_file_name(OsStr::from_bytes(name)))
        .collect())
}
