//! Compares `SENTINEL` with a reference sentinel that monitors the reference server.
//!
//! Each side names its own primary. Ringwood accepts any name for it, counts its other nodes as
//! sentinels, and has no fields about pings and failovers.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Result, ensure};
use ringwood_testkit::resp::{Connection, Value};
use ringwood_testkit::{Process, ports, wait};

use super::differences::describe;
use super::{Arguments, Comparison, connect};

/// The fields of a primary with which clients choose it.
const FIELDS: [&str; 7] = [
    "name",
    "ip",
    "port",
    "flags",
    "num-slaves",
    "num-other-sentinels",
    "quorum",
];
const QUERIES: [&str; 6] = [
    "get-master-addr-by-name",
    "master",
    "masters",
    "replicas",
    "sentinels",
    "slaves",
];

impl Comparison {
    /// Sends each query with every number of arguments. The reference has one sentinel, so this needs
    /// a single node.
    pub(super) fn compare_sentinel(
        &mut self,
        arguments: &Arguments,
        directory: &Path,
    ) -> Result<()> {
        let (our_primary, their_primary) =
            (self.ours.server_address()?, self.theirs.server_address()?);
        let (_process, mut theirs) = start(&arguments.valkey, directory, their_primary)?;
        let mut ours = connect(our_primary)?;
        for version in ["2", "3"] {
            for server in [&mut ours, &mut theirs] {
                ensure!(
                    !server.call(&["hello", version])?.is_error(),
                    "HELLO failed"
                );
                let unknown = server.call(&["sentinel", "junk"])?.text();
                ensure!(
                    unknown.starts_with("ERR unknown subcommand 'junk'"),
                    "{unknown}"
                );
            }
            for words in QUERIES.map(|query| ["sentinel", query, "mymaster", "junk"]) {
                for command in (1..=words.len()).map(|len| &words[..len]) {
                    let ours = comparable(&ours.call(command)?, our_primary);
                    let theirs = comparable(&theirs.call(command)?, their_primary);
                    if ours != theirs {
                        self.differences
                            .add(&command.concat(), &describe(&command, &ours, &theirs));
                    }
                }
            }
        }
        Ok(())
    }
}

/// Starts a sentinel that knows `primary` under both of Ringwood's names, and waits for its links.
fn start(binary: &Path, directory: &Path, primary: SocketAddr) -> Result<(Process, Connection)> {
    let (address, file) = (ports::free_address()?, directory.join("sentinel.conf"));
    let monitor = |name| {
        format!(
            "sentinel monitor {name} {} {} 1\n",
            primary.ip(),
            primary.port()
        )
    };
    fs::write(&file, ["mymaster", "ringwood"].map(monitor).concat())?;
    let mut command = Command::new(binary);
    command.arg(file).arg("--sentinel").stdout(Stdio::null());
    command.args(["--bind", "127.0.0.1", "--port", &address.port().to_string()]);
    let process = Process::spawn(&mut command)?;
    let mut sentinel = connect(address)?;
    wait::retry(Duration::from_secs(60), Duration::from_millis(20), || {
        let values = sentinel.call(&["sentinel", "masters"])?.leaves();
        let is_linked = values
            .iter()
            .all(|value| !value.text().contains("disconnected"));
        ensure!(
            is_linked,
            "the reference sentinel has not reached its primary"
        );
        anyhow::Ok(())
    })?;
    Ok((process, sentinel))
}

/// Masks the port of `primary`, keeps only the [`FIELDS`] of a description, and sorts a list of those.
fn comparable(reply: &Value, primary: SocketAddr) -> Value {
    let Value::List(marker, items) = reply else {
        let is_port = *reply == Value::Bulk(primary.port().to_string().into_bytes());
        return if is_port {
            Value::Bulk(b"PORT".to_vec())
        } else {
            reply.clone()
        };
    };
    let mut items = Vec::from_iter(items.iter().map(|item| comparable(item, primary)));
    if matches!(items.first(), Some(Value::List(..))) {
        items.sort();
    } else if items.first().is_some_and(|first| first.text() == "name") {
        let fields = items
            .chunks(2)
            .filter(|pair| FIELDS.contains(&pair[0].text().as_str()));
        items = fields.flatten().cloned().collect();
    }
    Value::List(*marker, items)
}
