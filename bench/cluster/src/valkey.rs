//! Configures Valkey and Kvrocks, and sends them single commands in the Redis protocol.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use ringwood_testkit::resp::{Connection, Value};

use crate::http::connect;

/// Adds the arguments of server number `at`. Server 0 is the primary. Every server syncs its log
/// before it responds, but the primary does not wait for its replicas.
pub(crate) fn configure(
    command: &mut Command,
    at: usize,
    addresses: &[SocketAddr],
    directory: &Path,
) -> Result<()> {
    let directory = directory.join(format!("v{at}"));
    std::fs::create_dir(&directory)?;
    command
        .args(["--bind", "127.0.0.1"])
        .args(["--port", &addresses[at].port().to_string()])
        .arg("--dir")
        .arg(directory)
        .args(["--appendonly", "yes", "--appendfsync", "always"])
        .args(["--save", "", "--repl-diskless-sync-delay", "0"]);
    if at > 0 {
        command.args(["--replicaof", "127.0.0.1", &addresses[0].port().to_string()]);
    }
    Ok(())
}

/// Adds the arguments of a Kvrocks server that syncs its log before it responds.
pub(crate) fn configure_kvrocks(
    command: &mut Command,
    address: SocketAddr,
    directory: &Path,
) -> Result<()> {
    let file = directory.join("kvrocks.conf");
    let (port, data) = (address.port(), directory.join("kvrocks"));
    let settings = format!(
        "bind 127.0.0.1\nport {port}\ndir {}\nrocksdb.write_options.sync yes\n",
        data.display()
    );
    std::fs::write(&file, settings)?;
    command.arg("-c").arg(file);
    Ok(())
}

/// A blocking connection.
pub(crate) struct Valkey(Connection);

impl Valkey {
    pub(crate) fn connect(server: SocketAddr, timeout: Duration) -> Result<Self> {
        Ok(Self(Connection::over(connect(server, timeout)?)))
    }

    /// Sends a command whose reply is a status, a number or a string, and returns the reply.
    pub(crate) fn call(&mut self, words: &[&[u8]]) -> Result<Vec<u8>> {
        match self.0.call_bytes(words)? {
            Value::Line(b'+' | b':', status) => Ok(status.into()),
            Value::Bulk(bytes) => Ok(bytes),
            other => bail!("the server responded with {other:?}"),
        }
    }

    /// Fails unless the primary has this number of replicas online.
    pub(crate) fn check_replicas(&mut self, replicas: usize) -> Result<()> {
        let info = String::from_utf8(self.call(&[b"INFO", b"replication"])?)?;
        ensure!(info.matches("state=online").count() == replicas, "{info}");
        Ok(())
    }
}
