//! Configures Valkey and Kvrocks, and sends them single commands in the Redis protocol.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, bail, ensure};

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

/// Appends a command to `out`.
pub(crate) fn encode(words: &[&[u8]], out: &mut Vec<u8>) -> Result<()> {
    write!(out, "*{}\r\n", words.len())?;
    for word in words {
        write!(out, "${}\r\n", word.len())?;
        out.extend_from_slice(word);
        out.extend_from_slice(b"\r\n");
    }
    Ok(())
}

/// A blocking connection.
pub(crate) struct Valkey(BufReader<TcpStream>);

impl Valkey {
    pub(crate) fn connect(server: SocketAddr, timeout: Duration) -> Result<Self> {
        Ok(Self(BufReader::new(connect(server, timeout)?)))
    }

    /// Sends a command whose reply is a status, a number or a string, and returns the reply.
    pub(crate) fn call(&mut self, words: &[&[u8]]) -> Result<Vec<u8>> {
        let mut request = Vec::new();
        encode(words, &mut request)?;
        self.0.get_mut().write_all(&request)?;
        let mut line = String::new();
        self.0.read_line(&mut line)?;
        match line.trim_end().split_at_checked(1) {
            Some(("+" | ":", status)) => Ok(status.into()),
            Some(("$", len)) => {
                let len: usize = len.parse()?;
                let mut reply = vec![0; len + 2];
                self.0.read_exact(&mut reply)?;
                reply.truncate(len);
                Ok(reply)
            }
            _ => bail!("the server responded with {line:?}"),
        }
    }

    /// Fails unless the primary has this number of replicas online.
    pub(crate) fn check_replicas(&mut self, replicas: usize) -> Result<()> {
        let info = String::from_utf8(self.call(&[b"INFO", b"replication"])?)?;
        ensure!(info.matches("state=online").count() == replicas, "{info}");
        Ok(())
    }
}
