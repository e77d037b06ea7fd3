//! Creates key files, adds keys to them, and lists their keys.
//!
//! A running node may read a key file at any moment, and a lost key loses the data. A file is
//! therefore replaced atomically, and is durable before a command reports success.

use std::fmt::Write as _;
use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::path::Path;
use std::time::SystemTime;

use anyhow::{Context, Result};
use ringwood_cli_core::outcome::{Outcome, UsageError};
use ringwood_cli_core::ui::output::{self, Format};
use ringwood_lsm::EncryptionKey;
use serde_json::json;
use zeroize::Zeroizing;

use crate::config::encryption::{unusable, warn_if_exposed};
use crate::config::key_file::{KeyPath, LEN_MAX};

pub(super) fn create(file: &KeyPath, format: Format) -> Result<Outcome> {
    let key = EncryptionKey::generate();
    let created = write_new(file.path(), &key_line(&key), |_| Ok(()));
    match created.and_then(|()| sync_directory_of(file.path())) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {
            let message = format!("{file} already exists, and was not changed");
            let help = format!("to rotate its key, run `ringwood encryption add-key {file}`");
            return Err(UsageError::new(message).with_help(help).into());
        }
        created => created.with_context(|| format!("cannot create {file}"))?,
    }
    let advice = "Keep a copy in a safe place. Without the key, the data cannot be recovered.";
    report(file, &key, "created", advice, format)
}

pub(super) fn add(file: &KeyPath, format: Format) -> Result<Outcome> {
    let key = EncryptionKey::generate();
    let real = file.path().canonicalize();
    let real = real.map_err(|error| unusable(format!("{file}: {error}")))?;
    let cannot = || format!("cannot add a key to {file}");
    // Without the lock, two commands could each drop the other's key, which a node may have adopted.
    let directory = File::open(real.parent().unwrap_or(&real)).with_context(cannot)?;
    directory.lock().with_context(cannot)?;
    let (previous, _) = file.load().map_err(unusable)?;
    let text = Zeroizing::new([&**key_line(&key), &**previous].concat());
    if text.len() > LEN_MAX {
        let message = format!("{file} would exceed 64 KiB, and was not changed");
        let help = "remove the earlier keys that are not needed any more";
        return Err(UsageError::new(message).with_help(help).into());
    }
    replace(&real, &text).with_context(cannot)?;
    warn_if_exposed(file, format);
    let advice = "Update your safe copy of the file. Remove an earlier key only when no node, \
                  checkpoint or backup needs it.";
    report(file, &key, "added", advice, format)
}

pub(super) fn list(file: &KeyPath, format: Format) -> Result<Outcome> {
    let (_, keys) = file.load().map_err(unusable)?;
    warn_if_exposed(file, format);
    let keys = keys.iter().enumerate();
    let keys: Vec<_> = keys
        .map(|(index, (line, key))| (line, key.id(), index == 0))
        .collect();
    let json = (keys.iter()).map(
        |(line, id, current)| json!({ "id": id.to_string(), "line": line, "current": current }),
    );
    output::show(format, &json!({ "keys": Vec::from_iter(json) }), |_| {
        let rows = keys.iter().map(|(line, id, current)| {
            let state = if *current { "current" } else { "earlier" };
            vec![id.to_string(), line.to_string(), state.to_owned()]
        });
        let head = ["id", "line", "state"].map(str::to_owned).to_vec();
        std::iter::once(head).chain(rows).collect()
    })?;
    Ok(Outcome::Done)
}

fn report(
    file: &KeyPath,
    key: &EncryptionKey,
    status: &str,
    advice: &str,
    format: Format,
) -> Result<Outcome> {
    let id = key.id().to_string();
    let done = json!({ "status": status, "id": id, "file": file.to_string() });
    output::show(format, &done, |_| {
        vec![vec![format!("{status} the key {id} in {file}")]]
    })?;
    output::info(format, advice);
    Ok(Outcome::Done)
}

/// Returns the line of a key. Its comment lets an operator find the key by its id.
fn key_line(key: &EncryptionKey) -> Zeroizing<String> {
    const LINE_LEN: usize = 128;
    let mut line = Zeroizing::new(String::with_capacity(LINE_LEN));
    for byte in key.expose() {
        write!(line, "{byte:02x}").expect("writing to a string cannot fail");
    }
    let now = humantime::format_rfc3339_seconds(SystemTime::now());
    writeln!(line, "  # id {}, created {now}", key.id()).expect("writing to a string cannot fail");
    line
}

/// Replaces a file atomically, and keeps its owner and its permissions.
fn replace(path: &Path, text: &str) -> io::Result<()> {
    let mut next = path.as_os_str().to_owned();
    next.push(".next");
    let (next, previous) = (Path::new(&next), fs::metadata(path)?);
    // An interrupted command may have left the file. No node has seen its key.
    let _ = fs::remove_file(next);
    write_new(next, text, |file| {
        fchown(file, Some(previous.uid()), Some(previous.gid()))?;
        file.set_permissions(previous.permissions())
    })?;
    fs::rename(next, path).inspect_err(|_| _ = fs::remove_file(next))?;
    sync_directory_of(path)
}

/// Creates and syncs a file that only its owner can read. A failure leaves no file.
fn write_new(path: &Path, text: &str, adjust: impl Fn(&File) -> io::Result<()>) -> io::Result<()> {
    let mut options = OpenOptions::new();
    let mut file = options
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)?;
    let written = adjust(&file).and_then(|()| file.write_all(text.as_bytes()));
    (written.and_then(|()| file.sync_all())).inspect_err(|_| _ = fs::remove_file(path))
}

fn sync_directory_of(path: &Path) -> io::Result<()> {
    let path = std::path::absolute(path)?;
    File::open(path.parent().unwrap_or(&path))?.sync_all()
}
