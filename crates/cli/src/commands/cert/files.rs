//! Writes a set of new files, either all of them or none.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

/// The users who may read a file.
#[derive(Clone, Copy)]
pub(super) enum Access {
    Owner = 0o600,
    Everybody = 0o644,
}

/// Files that have not been written yet.
#[derive(Default)]
pub(super) struct NewFiles(Vec<(PathBuf, String, Access)>);

impl NewFiles {
    pub(super) fn add(&mut self, path: PathBuf, text: &str, access: Access) {
        self.0.push((path, text.to_owned(), access));
    }

    /// Returns a path that is already taken.
    pub(super) fn first_existing(&self) -> Option<&Path> {
        let mut paths = self.0.iter().map(|(path, ..)| path.as_path());
        paths.find(|path| exists(path))
    }

    /// Creates the files and their directories. After an error, it removes the files that it has
    /// created, so that the command can be repeated.
    pub(super) fn write(&self) -> Result<()> {
        let mut created = Vec::new();
        for (path, text, access) in &self.0 {
            let written = create(path, *access).and_then(|mut file| {
                created.push(path);
                file.write_all(text.as_bytes())?;
                file.sync_all()
            });
            if written.is_err() {
                for path in &created {
                    // The error of the write is the one to report.
                    let _ = fs::remove_file(path);
                }
            }
            written.with_context(|| format!("cannot write {}", path.display()))?;
        }
        Ok(())
    }
}

/// Returns whether anything has this path, even a dangling link.
pub(super) fn exists(path: &Path) -> bool {
    path.symlink_metadata().is_ok()
}

/// Creates a file that has its permissions from the start.
fn create(path: &Path, access: Access) -> io::Result<File> {
    path.parent().map(fs::create_dir_all).transpose()?;
    let mut options = File::options();
    options.write(true).create_new(true).mode(access as u32);
    options.open(path)
}
