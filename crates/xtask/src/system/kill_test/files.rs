//! The input of the import tests: real files, by default those of the Rust toolchain.

use std::collections::BTreeMap;
use std::env;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use fastrand::Rng;
use walkdir::WalkDir;

/// The prefix of every key.
pub(crate) const PREFIX: &str = "tree/";

/// The server's default limit on the size of a value.
const LEN_MAX: u64 = 1 << 20;

/// Files by their key.
pub(crate) type ByKey = BTreeMap<String, PathBuf>;

/// A directory of input files, hard-linked or copied so that the set stays fixed during the test.
pub(crate) struct Files {
    directory: PathBuf,
    paths: ByKey,
    bytes: u64,
}

impl Files {
    /// Collects the first `count` files below `from`, or from the toolchain, into `into`.
    pub(crate) fn gather(from: Option<&Path>, count: usize, into: &Path) -> Result<Self> {
        let sources = match from {
            Some(directory) => vec![directory.to_owned()],
            None => toolchain()?,
        };
        let mut files = Self {
            directory: into.to_owned(),
            paths: ByKey::new(),
            bytes: 0,
        };
        for (number, source) in sources.iter().enumerate() {
            for entry in WalkDir::new(source)
                .sort_by_file_name()
                .into_iter()
                .filter_map(Result::ok)
            {
                let len = entry.metadata().map_or(u64::MAX, |metadata| metadata.len());
                let below = entry
                    .path()
                    .strip_prefix(source)
                    .ok()
                    .and_then(Path::to_str);
                let fits =
                    entry.file_type().is_file() && len <= LEN_MAX && files.paths.len() < count;
                if let (true, Some(below)) = (fits, below) {
                    files.take(entry.path(), &format!("{number}/{below}"), len)?;
                }
            }
        }
        let found = files.paths.len();
        ensure!(
            found == count,
            "there are only {found} files to take; name more with --dir"
        );
        Ok(files)
    }

    fn take(&mut self, from: &Path, name: &str, len: u64) -> Result<()> {
        let to = self.directory.join(name);
        fs::create_dir_all(to.parent().context("a file has a parent")?)?;
        if fs::hard_link(from, &to).is_err() {
            fs::copy(from, &to)?;
        }
        self.paths.insert(format!("{PREFIX}{name}"), to);
        self.bytes += len;
        Ok(())
    }

    pub(crate) fn directory(&self) -> &Path {
        &self.directory
    }

    pub(crate) fn len(&self) -> usize {
        self.paths.len()
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn by_key(&self) -> ByKey {
        self.paths.clone()
    }

    /// Splits the files randomly into the keys to delete and an equal share to keep.
    pub(crate) fn halve(&self, draw: &mut Rng) -> (Vec<String>, ByKey) {
        let mut gone: Vec<_> = self.paths.keys().cloned().collect();
        for at in (1..gone.len()).rev() {
            let other = draw.usize(..=at);
            gone.swap(at, other);
        }
        gone.truncate(self.paths.len() / 2);
        let mut kept = self.paths.clone();
        for key in &gone {
            kept.remove(key);
        }
        (gone, kept)
    }
}

/// Returns the toolchain's sysroot and the source directory of cargo's registry.
fn toolchain() -> Result<Vec<PathBuf>> {
    let sysroot = Command::new("rustc")
        .args(["--print", "sysroot"])
        .output()?;
    let sysroot = PathBuf::from(String::from_utf8(sysroot.stdout)?.trim());
    let cargo = env::var_os("CARGO_HOME").map(PathBuf::from);
    let cargo = cargo.or_else(|| Some(PathBuf::from(env::var_os("HOME")?).join(".cargo")));
    let registry = cargo
        .map(|cargo| cargo.join("registry/src"))
        .filter(|path| path.is_dir());
    Ok([Some(sysroot), registry].into_iter().flatten().collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_taken_and_halved() {
        let from = tempfile::tempdir().unwrap();
        for number in 0..9 {
            fs::write(from.path().join(format!("f{number}")), vec![b'x'; number]).unwrap();
        }
        let into = tempfile::tempdir().unwrap();
        let files = Files::gather(Some(from.path()), 8, into.path()).unwrap();
        assert_eq!((files.len(), files.bytes()), (8, 28));
        let (gone, kept) = files.halve(&mut Rng::with_seed(1));
        assert_eq!((gone.len(), kept.len()), (4, 4));
        assert!(gone.iter().all(|key| !kept.contains_key(key)));
        assert!(Files::gather(Some(from.path()), 10, &into.path().join("more")).is_err());
    }
}
