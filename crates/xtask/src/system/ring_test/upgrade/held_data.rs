//! Data that the new release writes during a hold, and that the old release must read after a rollback.
//!
//! It covers the requests that would use a new format without the hold, although the client asks for no
//! new feature: a lease, a namespace that is created after a script, and a restore in place.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use ringwood_testkit::resp::Connection;
use ringwood_testkit::wait;

use super::super::cluster::{PATIENCE, POLL};
use crate::process;

const LIBRARY: &str = "#!lua name=held\nredis.register_function('f', function() return 'kept' end)";

/// The addresses of one node, and the command line and backup target to use with it.
pub(super) struct HeldData<'a> {
    pub(super) binary: &'a Path,
    pub(super) url: &'a str,
    pub(super) redis: SocketAddr,
    pub(super) backups: &'a Path,
}

impl HeldData<'_> {
    pub(super) fn write(&self) -> Result<()> {
        self.expect_reply(&["FUNCTION", "LOAD", "REPLACE", LIBRARY], "held")?;
        self.run("namespace create held --mode strong --shards 1")?;
        self.run("-n held put restored kept")?;
        self.run("backup create TARGET")?;
        self.run("-n held put restored overwritten")?;
        self.run("-n held restore TARGET --overwrite --in-place --yes")?;
        let lease = self.run("-n held lease grant 1h")?;
        self.run(&format!("-n held put leased kept --lease {}", lease.trim()))?;
        Ok(())
    }

    pub(super) fn check(&self) -> Result<()> {
        self.expect_reply(&["FCALL", "f", "0"], "kept")?;
        for (command, expected) in [
            ("-n held get restored", "kept"),
            ("-n held get leased", "kept"),
            ("-n held lease list -o json", "3600"),
            ("backup status -o json", "restore"),
        ] {
            let output = wait::retry(PATIENCE, POLL, || self.run(command))?;
            ensure!(output.contains(expected), "`{command}` printed {output}");
        }
        self.run("backup verify TARGET").map(drop)
    }

    fn run(&self, line: &str) -> Result<String> {
        let target = format!("file://{}", self.backups.display());
        let words = line.split(' ').map(|word| word.replace("TARGET", &target));
        process::stdout(
            Command::new(self.binary)
                .args(["--url", self.url])
                .args(words),
        )
    }

    fn expect_reply(&self, command: &[&str], expected: &str) -> Result<()> {
        wait::retry(PATIENCE, POLL, || {
            let reply = Connection::open(self.redis)?.call(command)?.text();
            ensure!(reply == expected, "{command:?} returned {reply}");
            Ok(())
        })
    }
}
