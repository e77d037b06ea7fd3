//! The two programs: built here, started on ports of their own, ended with their handle.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use ringwood_testkit::http::Connection;
use ringwood_testkit::{Launch, Process};
use serde_json::Value;

/// What is measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Program {
    /// `ringwood dev`.
    Ringwood,
    /// `crates/bare`: the same stack, without a node.
    Bare,
}

/// Builds a program as it is released; returns where it lies.
pub(crate) fn build(program: Program) -> Result<PathBuf> {
    let (name, target) = match program {
        Program::Ringwood => ("ringwood", ["-p", "ringwood", "--bin", "ringwood"]),
        Program::Bare => ("bare", ["-p", "ringwood", "-p", "ringwood-bare"]),
    };
    let output = Command::new(std::env::var_os("CARGO").unwrap_or("cargo".into()))
        .args([
            "build",
            "--release",
            "--message-format=json-render-diagnostics",
        ])
        .args(target)
        .current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("../.."))
        .stderr(Stdio::inherit())
        .output()
        .context("cannot run cargo")?;
    ensure!(output.status.success(), "{name} does not build");
    let messages = String::from_utf8(output.stdout)?;
    messages
        .lines()
        .filter_map(|line| serde_json::from_str::<Value>(line).ok())
        .filter(|message| message["target"]["name"] == name)
        .find_map(|message| message["executable"].as_str().map(PathBuf::from))
        .with_context(|| format!("cargo does not say where {name} is"))
}

/// A running program; killed when it is dropped.
pub(crate) struct Server {
    _process: Process,
    address: SocketAddr,
}

impl Server {
    /// Starts a program and waits until it listens. Its data is kept in `data`.
    pub(crate) fn start(
        program: Program,
        path: &Path,
        data: &Path,
        flags: &[&str],
    ) -> Result<Self> {
        if program == Program::Ringwood {
            let mut launch = Launch::dev(path, &data.join("store"))?;
            launch.add_flags(flags);
            let server = ringwood_testkit::Server::launch(launch)?;
            return Ok(Self {
                address: server.address()?,
                _process: server.process,
            });
        }
        let mut process = Process::spawn(Command::new(path).arg("0").stdout(Stdio::piped()))?;
        let address = address_in(&process.first_line()?);
        Ok(Self {
            _process: process,
            address: address.with_context(|| format!("{} did not start", path.display()))?,
        })
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }

    pub(crate) fn connect(&self) -> Result<Connection> {
        let connection = Connection::open(self.address, Duration::from_secs(30))?;
        Ok(connection.with_header("Content-Type", "application/json"))
    }
}

/// Finds the address in the line a program says it listens with.
fn address_in(line: &str) -> Result<SocketAddr> {
    let digits = |c: char| c.is_ascii_digit() || c == '.' || c == ':';
    let found = line
        .split(|c| !digits(c))
        .find_map(|word| word.trim_start_matches(':').parse().ok());
    match found {
        Some(address) => Ok(address),
        None => bail!("no address in {line:?}"),
    }
}
