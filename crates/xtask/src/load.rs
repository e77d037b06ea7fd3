//! Generates load on a server under test with `ringwood bench`.

use std::path::Path;
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, ensure};

/// The default size of a value, in bytes.
pub(crate) const VALUE_LEN: u64 = 1000;

/// Writes `bytes` bytes of values, and returns when all writes are acknowledged.
pub(crate) fn fill(binary: &Path, url: &str, bytes: u64, value_len: u64) -> Result<()> {
    let status = bench(binary, url, bytes, value_len)
        .args(["c", "--operations", "1"])
        .status()
        .context("the load does not start")?;
    ensure!(status.success(), "the load failed ({status})");
    Ok(())
}

/// Starts a process that updates the records of [`fill`] for ten minutes, or until it is killed.
pub(crate) fn keep_writing(binary: &Path, url: &str, bytes: u64) -> Result<Child> {
    bench(binary, url, bytes, VALUE_LEN)
        .args([
            "a",
            "--distribution",
            "uniform",
            "--skip-load",
            "--duration",
            "10m",
        ])
        .spawn()
        .context("the load does not start")
}

fn bench(binary: &Path, url: &str, bytes: u64, value_len: u64) -> Command {
    let mut command = Command::new(binary);
    command
        .args([
            "--url",
            url,
            "bench",
            "--keep",
            "--buffered",
            "--connections",
            "32",
        ])
        .args(["--records", &(bytes / value_len).to_string()])
        .args(["--value-len", &value_len.to_string()])
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    command
}
