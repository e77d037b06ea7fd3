//! Writes a file under a temporary name, so that a failed command leaves no file that looks complete
//! and does not destroy an earlier one.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

/// The most bytes of a file's name that the temporary name repeats. Names have at most 255.
const NAME_LEN_MAX: usize = 200;
/// The end of the name of a temporary file that a later run can continue.
const RESUMABLE_SUFFIX: &str = ".journal.part";

/// A temporary file beside its destination.
pub struct PartFile {
    part: PathBuf,
    path: PathBuf,
    file: File,
    /// Whether the temporary file stays when this value is dropped.
    is_kept: bool,
}

impl PartFile {
    /// Creates the temporary file for `path`, which is a regular file or does not exist. It gets the
    /// permissions of an existing file, and its owner if possible. It is removed after a failure.
    ///
    /// # Errors
    /// If the directory cannot be written.
    pub fn begin(path: &Path) -> io::Result<(Self, File)> {
        // Another command may be writing the same file, so the name starts from the process id. In a
        // container, a killed command with the same id may have left its file behind.
        let mut number = u64::from(std::process::id());
        loop {
            let suffix = format!(".{number}.part");
            match Self::open(path, &suffix, OpenOptions::new().create_new(true)) {
                Err(error) if error.kind() == ErrorKind::AlreadyExists => number += 1,
                opened => return opened,
            }
        }
    }

    /// Like [`Self::begin`], but the file stays after a failure, and the next call opens it again.
    ///
    /// # Errors
    /// If the directory cannot be written.
    pub fn resumable(path: &Path) -> io::Result<(Self, File)> {
        let mut options = OpenOptions::new();
        options.create(true).custom_flags(libc::O_NOFOLLOW);
        let (mut part, file) = Self::open(path, RESUMABLE_SUFFIX, &mut options)?;
        part.is_kept = true;
        Ok((part, file))
    }

    /// Calls `begin` if there is an earlier file to protect. Returns `None` if the caller must write
    /// to `path` itself, which includes a file in a directory that the user may not change.
    ///
    /// # Errors
    /// If the file is write-protected, or any other error of `begin`, such as a full disk.
    pub fn replacing(
        path: &Path,
        begin: fn(&Path) -> io::Result<(Self, File)>,
    ) -> io::Result<Option<(Self, File)>> {
        // The owner of a descriptor would keep the replaced file.
        let descriptors = ["/dev/stdout", "/dev/stderr", "/dev/fd", "/proc"];
        if !path.is_file() || descriptors.iter().any(|one| path.starts_with(one)) {
            return Ok(None);
        }
        // A rename would ignore the file's own write protection.
        OpenOptions::new().write(true).open(path)?;
        let denied = [ErrorKind::PermissionDenied, ErrorKind::ReadOnlyFilesystem];
        match begin(path) {
            Err(error) if denied.contains(&error.kind()) => Ok(None),
            begun => begun.map(Some),
        }
    }

    /// Syncs the file, and gives it its final name.
    ///
    /// # Errors
    /// If the destination cannot be replaced. A complete temporary file then stays.
    pub fn finish(mut self) -> Result<()> {
        let (part, path) = (self.part.display(), self.path.display());
        // ORDER: the new contents are durable before the earlier file disappears.
        (self.file.sync_all()).with_context(|| format!("cannot write {path}"))?;
        // A file that is a mount point cannot be replaced by renaming.
        let replaced = fs::rename(&self.part, &self.path).or_else(|_| {
            let mut target = File::create(&self.path)?;
            io::copy(&mut File::open(&self.part)?, &mut target)?;
            target.sync_all()
        });
        self.is_kept = replaced.is_err();
        replaced.with_context(|| format!("cannot replace {path}; the new contents are in {part}"))
    }

    fn open(path: &Path, suffix: &str, options: &mut OpenOptions) -> io::Result<(Self, File)> {
        // Replace the target of a symbolic link, not the link. That target may not exist yet.
        let path = fs::canonicalize(path)
            .or_else(|_| fs::read_link(path).map(|target| path.with_file_name(target)))
            .unwrap_or_else(|_| path.to_owned());
        let name = path.file_name().filter(|name| name.len() <= NAME_LEN_MAX);
        let mut name = name.unwrap_or("ringwood".as_ref()).to_owned();
        name.push(suffix);
        let (part, old) = (path.with_file_name(name), fs::metadata(&path).ok());
        let mode = if old.is_some() { 0o600 } else { 0o666 };
        let file = options.write(true).mode(mode).open(&part)?;
        let part = Self {
            part,
            path,
            file,
            is_kept: false,
        };
        if let Some(old) = old {
            // Only root can give a file to another user.
            let _ = fchown(&part.file, Some(old.uid()), Some(old.gid()));
            part.file.set_permissions(old.permissions())?;
        }
        let file = part.file.try_clone()?;
        Ok((part, file))
    }
}

impl Drop for PartFile {
    fn drop(&mut self) {
        if !self.is_kept {
            // After a successful rename, the file is already gone.
            let _ = fs::remove_file(&self.part);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn only_a_user_who_may_write_a_file_replaces_it() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o444)).unwrap();
        let replacing = PartFile::replacing(file.path(), PartFile::begin);
        assert_eq!(replacing.is_ok(), fs::write(&file, "").is_ok());
    }
}
