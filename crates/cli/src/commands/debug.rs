//! The `debug bundle` command, which writes the state of all nodes to one archive.
//!
//! A bundle is needed most when the cluster is broken, so a failed request does not stop the command.
//! `collect` fetches the reports, and the archive's `manifest.json` lists those that are missing.

mod collect;

use std::io::{self, Write};
use std::path::PathBuf;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result};
use clap::{Args, Subcommand};
use ringwood_cli_core::client::Client;
use ringwood_cli_core::outcome::{Outcome, UsageError};
use ringwood_cli_core::ui::output::{self, Format};
use serde_json::json;

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);

/// Collect information for a bug report.
#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    Bundle(Bundle),
}

/// Write the status, configuration, metrics, events and slow logs of all nodes to an archive.
///
/// The archive has no secrets, keys or values. It does have names, addresses, paths and request ids.
/// The command needs the role monitor or admin. It contacts each node at its client address, or else
/// through --url. If a node or a report is missing, it writes the rest and exits with 6.
/// The default of --timeout is 5s.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  ringwood debug bundle
  ringwood debug bundle incident.tar.zst --url localhost:7401,localhost:7402")]
pub(crate) struct Bundle {
    /// The new archive. The default is ringwood-debug-TIME.tar.zst in the current directory.
    file: Option<PathBuf>,
}

impl Command {
    /// Writes the archive. It is readable only by its owner, and never replaces a file.
    pub(crate) fn run(self, client: &Client, format: Format) -> Result<Outcome> {
        let Self::Bundle(Bundle { file }) = self;
        let timeout = match client.timeout_max() {
            Duration::MAX => DEFAULT_TIMEOUT,
            given => given,
        };
        let time = humantime::format_rfc3339_seconds(SystemTime::now()).to_string();
        let folder = format!("ringwood-debug-{}", time.replace(['-', ':'], ""));
        let path = std::path::absolute(file.unwrap_or_else(|| format!("{folder}.tar.zst").into()))?;
        let shown = path.display().to_string();
        if path.exists() {
            return Err(UsageError::new(format!("{shown} exists already"))
                .with_help("choose a new file")
                .into());
        }
        let Some(directory) = path.parent().filter(|parent| parent.is_dir()) else {
            return Err(UsageError::new(format!("the directory of {shown} does not exist")).into());
        };
        let collect::Reports { mut files, missing } = collect::all(client, timeout)?;
        let manifest =
            json!({ "created_at": time, "version": env!("CARGO_PKG_VERSION"), "missing": missing });
        files.push(("manifest.json".to_owned(), format!("{manifest:#}\n")));
        let write = || {
            let mut part = tempfile::NamedTempFile::new_in(directory)?;
            archive(&mut part, &folder, &files)?;
            part.persist_noclobber(&path)
                .map_err(|failure| failure.error)
        };
        write().with_context(|| format!("cannot write {shown}"))?;
        for (name, why) in &missing {
            output::warn(
                format,
                &output::single_line(&format!("{name} is missing: {why}")),
            );
        }
        let result = json!({ "file": shown, "files": files.len(), "missing": missing });
        output::show(format, &result, |_| vec![vec![shown]])?;
        Ok(if missing.is_empty() {
            Outcome::Done
        } else {
            Outcome::Partial
        })
    }
}

fn archive(out: impl Write, folder: &str, files: &[(String, String)]) -> io::Result<()> {
    let mut archive = tar::Builder::new(zstd::Encoder::new(out, zstd::DEFAULT_COMPRESSION_LEVEL)?);
    for (name, text) in files {
        let mut header = tar::Header::new_gnu();
        header.set_size(text.len() as u64);
        header.set_mode(0o600);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(UNIX_EPOCH.elapsed().unwrap_or_default().as_secs());
        archive.append_data(&mut header, format!("{folder}/{name}"), text.as_bytes())?;
    }
    archive.into_inner()?.finish().map(drop)
}
