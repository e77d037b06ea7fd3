//! The control channel of a demo cluster: a Unix socket in a private directory, with one line of
//! JSON in each direction.

use std::fs::{DirBuilder, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use ringwood_cli_core::outcome::UsageError;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::time::timeout;

use super::Request;
use super::cluster::Report;

/// Maximum length of a request or reply, in bytes.
const LINE_LEN_MAX: u64 = 64 << 10;
/// How long a client may take to send its request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a client waits for the reply. Removing a node includes moving its data.
const REPLY_TIMEOUT: Duration = Duration::from_secs(600);

/// The result of a request.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Reply {
    /// The action succeeded.
    Done(String),
    /// The state of the cluster.
    Status(Report),
    /// The action is invalid and had no effect.
    Refused {
        /// The error message.
        what: String,
        /// A suggested next action.
        help: Option<String>,
    },
    /// The action was attempted and failed.
    Failed(String),
}

impl Reply {
    pub(super) fn of(done: Result<String>) -> Self {
        let error = match done {
            Ok(done) => return Self::Done(done),
            Err(error) => error,
        };
        match error.downcast_ref::<UsageError>() {
            Some(refused) => Self::Refused {
                what: refused.to_string(),
                help: refused.help().map(str::to_owned),
            },
            None => Self::Failed(format!("{error:#}")),
        }
    }
}

/// The listening end of the control socket.
pub(super) struct Control {
    listener: UnixListener,
    path: PathBuf,
}

/// An accepted control connection.
pub(super) struct Connection(UnixStream);

impl Control {
    /// Creates the control socket of the demo cluster on `base_port`.
    ///
    /// # Errors
    /// [`UsageError`] if such a cluster is already running.
    pub(super) fn bind(base_port: u16) -> Result<Self> {
        let path = path(base_port)?;
        if std::os::unix::net::UnixStream::connect(&path).is_ok() {
            let what = format!("a demo cluster is already running on base port {base_port}");
            return Err(UsageError::new(what)
                .with_help("stop it, or choose other ports with --base-port")
                .into());
        }
        // Remove the socket that a killed demo left behind.
        match std::fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error.into()),
            _ => {}
        }
        let listener = UnixListener::bind(&path)
            .with_context(|| format!("cannot listen on {}", path.display()))?;
        Ok(Self { listener, path })
    }

    /// Accepts a connection. This method is cancel-safe.
    ///
    /// # Errors
    /// If `accept` fails.
    pub(super) async fn next(&self) -> io::Result<Connection> {
        Ok(Connection(self.listener.accept().await?.0))
    }
}

impl Drop for Control {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.path);
    }
}

impl Connection {
    /// Reads the request. Returns `None` on a timeout or an invalid request.
    pub(super) async fn request(&mut self) -> Option<Request> {
        let line = timeout(REQUEST_TIMEOUT, line(&mut self.0))
            .await
            .ok()?
            .ok()?;
        serde_json::from_str(&line).ok()
    }

    /// Sends the reply, ignoring a client that has disconnected.
    pub(super) async fn answer(mut self, reply: &Reply) {
        let _ = write_line(&mut self.0, reply).await;
    }
}

/// Sends a request to the demo cluster on `base_port` and waits for the reply.
///
/// # Errors
/// [`UsageError`] if no such cluster is running.
pub(super) async fn ask(base_port: u16, request: &Request) -> Result<Reply> {
    let Ok(mut stream) = UnixStream::connect(path(base_port)?).await else {
        let what = format!("you have no demo cluster running on base port {base_port}");
        return Err(UsageError::new(what)
            .with_help("start one with `ringwood demo`, or select its port with --base-port")
            .into());
    };
    write_line(&mut stream, request).await?;
    let line = timeout(REPLY_TIMEOUT, line(&mut stream))
        .await
        .context("the demo cluster did not respond")?
        .context("the demo cluster has stopped")?;
    let reply = serde_json::from_str(&line).ok();
    reply.context("the demo cluster has stopped, or runs a release that lacks this command")
}

async fn write_line(stream: &mut UnixStream, what: &impl Serialize) -> io::Result<()> {
    let mut line = serde_json::to_vec(what)?;
    line.push(b'\n');
    stream.write_all(&line).await
}

async fn line(stream: &mut UnixStream) -> io::Result<String> {
    let mut line = String::new();
    let mut bounded = BufReader::new(stream.take(LINE_LEN_MAX));
    bounded.read_line(&mut line).await?;
    Ok(line)
}

/// Returns the socket's path, in a directory that only the current user can access.
fn path(base_port: u16) -> Result<PathBuf> {
    let user = rustix::process::getuid();
    let directory = std::env::temp_dir().join(format!("ringwood-demo-{}", user.as_raw()));
    match DirBuilder::new().mode(0o700).create(&directory) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
            return Err(error).with_context(|| format!("cannot create {}", directory.display()));
        }
        _ => {}
    }
    let found = std::fs::symlink_metadata(&directory)?;
    if !found.is_dir() || found.uid() != user.as_raw() {
        let what = format!("{} is not a directory that you own", directory.display());
        return Err(UsageError::new(what)
            .with_help("set TMPDIR to another directory")
            .into());
    }
    std::fs::set_permissions(&directory, Permissions::from_mode(0o700))?;
    Ok(directory.join(format!("{base_port}.socket")))
}
