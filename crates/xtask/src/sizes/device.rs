//! Reads the kernel's counters of a block device, and evicts files from the page cache.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, bail};

use crate::process;

const SECTOR_LEN: u64 = 512;

/// The work that a device has completed for all processes.
pub(super) struct Counters {
    pub(super) reads: u64,
    pub(super) written_bytes: u64,
}

/// Returns the counters of the device that holds `path`.
pub(super) fn counters(path: &Path) -> Result<Counters> {
    let number = process::stdout(Command::new("stat").arg("--printf=%Hd:%Ld").arg(path))?;
    let stat = fs::read_to_string(format!("/sys/dev/block/{number}/stat"));
    let stat = stat.with_context(|| format!("{} is not on a block device", path.display()))?;
    let fields: Result<Vec<u64>, _> = stat.split_whitespace().map(str::parse).collect();
    let [reads, _, _, _, _, _, written_sectors, ..] = fields?[..] else {
        bail!("the statistics of device {number} are too short: {stat}");
    };
    Ok(Counters {
        reads,
        written_bytes: written_sectors * SECTOR_LEN,
    })
}

/// Writes all dirty pages of the file system that holds `path`.
pub(super) fn sync(path: &Path) -> Result<()> {
    process::run(Command::new("sync").arg("--file-system").arg(path))
}

/// Evicts the files of one directory from the page cache.
pub(super) fn evict(directory: &Path) -> Result<()> {
    sync(directory)?;
    fs::read_dir(directory)?.try_for_each(|entry| {
        let mut command = Command::new("dd");
        command.args(["iflag=nocache", "count=0", "status=none"]);
        process::run(command.stdin(fs::File::open(entry?.path())?))
    })
}
