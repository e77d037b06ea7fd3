//! Writes a file under a temporary name, so that a failed command leaves no file that looks complete
//! and does not destroy an earlier one.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

/// The most bytes of a file's name that the temporary name repeats. Names have at most 255.
const NAME_LEN_MAX: usize = 200;

/// A temporary file beside its destination. Dropping it removes the file.
pub(crate) struct PartFile {
    part: PathBuf,
    path: PathBuf,
}

impl PartFile {
    /// Creates the temporary file for `path`, which is a regular file or does not exist. It gets the
    /// permissions of an existing file.
    ///
    /// # Errors
    /// If the directory cannot be written.
    pub(crate) fn begin(path: &Path) -> io::Result<(Self, File)> {
        // Replace the target of a symbolic link, not the link.
        let path = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
        let name = path.file_name().filter(|name| name.len() <= NAME_LEN_MAX);
        let mut name = name.unwrap_or("ringwood".as_ref()).to_owned();
        // Include the process id, because another command may be writing the same file.
        name.push(format!(".{}.part", std::process::id()));
        let part = path.with_file_name(name);
        let permissions = fs::metadata(&path).ok().map(|old| old.permissions());
        let mode = if permissions.is_some() { 0o600 } else { 0o666 };
        let mut options = OpenOptions::new();
        let file = (options.write(true).create_new(true).mode(mode)).open(&part)?;
        let part = Self { part, path };
        permissions.map_or(Ok(()), |old| file.set_permissions(old))?;
        Ok((part, file))
    }

    /// Gives the file its final name.
    ///
    /// # Errors
    /// If the destination cannot be replaced.
    pub(crate) fn finish(self) -> Result<()> {
        // A file that is a mount point cannot be replaced by renaming.
        fs::rename(&self.part, &self.path)
            .or_else(|_| fs::copy(&self.part, &self.path).map(drop))
            .with_context(|| format!("cannot replace {}", self.path.display()))
    }
}

impl Drop for PartFile {
    fn drop(&mut self) {
        // After a successful rename, the file is already gone.
        let _ = fs::remove_file(&self.part);
    }
}
