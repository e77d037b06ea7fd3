//! Bytes that a process wrote and read, and bytes that a directory holds.

use std::path::Path;

use anyhow::{Context, Result};
use ringwood_env::{Disk, OpenMode, RealDisk};

/// Bytes this process has sent to the disk so far. What was deleted before the system came to write it is none of them.
pub fn written_by_process() -> Result<u64> {
    Ok(counted("write_bytes: ")?.saturating_sub(counted("cancelled_write_bytes: ")?))
}

/// Bytes that the disk has read for this process so far.
pub fn read_by_process() -> Result<u64> {
    counted("read_bytes: ")
}

/// Bytes that this process has read from files so far, from the disk or from the page cache.
pub fn read_from_files() -> Result<u64> {
    counted("rchar: ")
}

fn counted(name: &str) -> Result<u64> {
    let io = std::fs::read_to_string("/proc/self/io")?;
    let line = io.lines().find_map(|line| line.strip_prefix(name));
    Ok(line.context("the system does not count it")?.parse()?)
}

/// Has the system forget what it has cached of the files below `directory`, and of no others.
pub fn uncache(directory: &Path) -> Result<()> {
    for entry in std::fs::read_dir(directory)? {
        let path = entry?.path();
        if path.is_dir() {
            uncache(&path)?;
        } else {
            let file = RealDisk.open(&path, OpenMode::Read)?;
            file.sync()?;
            file.will_not_need(0, file.len()?);
        }
    }
    Ok(())
}

/// Bytes of the files below `directory`, as allocated; of those that `count`.
pub fn held_by(directory: &Path, count: fn(&Path) -> bool) -> Result<u64> {
    use std::os::unix::fs::MetadataExt;
    let mut bytes = 0;
    for entry in std::fs::read_dir(directory)? {
        let entry = entry?;
        let metadata = entry.metadata()?;
        bytes += if metadata.is_dir() {
            held_by(&entry.path(), count)?
        } else {
            u64::from(count(&entry.path())) * metadata.blocks() * 512
        };
    }
    Ok(bytes)
}

/// Waits until no more files are removed below `directory`.
pub fn wait_for_removals(directory: &Path) {
    let held = || held_by(directory, |_| true).ok();
    loop {
        let before = held();
        std::thread::sleep(std::time::Duration::from_millis(400));
        if held() == before {
            return;
        }
    }
}

/// Whether a file grows with the data: it is no write-ahead log, nor room that is kept for one.
pub fn is_data(file: &Path) -> bool {
    !file.ends_with("RESERVE")
        && file
            .extension()
            .is_none_or(|ending| ending != "log" && ending != "jnl")
}
