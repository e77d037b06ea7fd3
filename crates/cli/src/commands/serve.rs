//! The `dev` and `serve` commands, which run one node until it receives a shutdown signal.
//!
//! Startup validates the configuration, binds the HTTP port, joins the cluster if one is
//! configured, and opens the store. `dev` differs from `serve` in its defaults and accepts only
//! loopback addresses.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, absolute};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow};
use clap::Args;
use ringwood_node::{Cluster, Node, NodeConfig};
use ringwood_server::{BoundListener, ServerConfig};
use ringwood_service::runtime::Joining;

use crate::config::token_file;
use crate::config::{Config, LogFormat, Sources};
use crate::interrupt;
use crate::memory;
use crate::outcome::{Outcome, UsageError, unreadable};
use crate::ui::output::{self, Format};
use crate::ui::terminal;

/// Entries that an unused data directory may contain: the file system's own, and the lock file of
/// an aborted start.
const IGNORED_ENTRIES: &[&str] = &["lost+found", "LOCK"];
/// Maximum number of unrelated files that an error lists.
const FOREIGN_SHOWN: usize = 5;
/// How long shutdown waits for tasks whose clients were disconnected.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);

/// Run one node for local development.
///
/// The node listens on loopback only and requires no authentication by default.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  ringwood dev
  ringwood dev --data-dir /tmp/try --listen 127.0.0.1:0 --memory-budget 64MiB")]
pub(crate) struct Dev {
    #[command(flatten)]
    sources: Sources,
}

/// Run a node with the given configuration.
///
/// Without a configuration file, the node uses the defaults and prints its data directory and
/// listen address. `ringwood config show` prints all settings.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  ringwood serve --config /etc/ringwood.toml
  ringwood serve --listen 192.0.2.1:7400 --token-file /etc/ringwood/tokens
  ringwood serve --data-dir /var/lib/ringwood --set limits.value_len=4MiB")]
pub(crate) struct Serve {
    #[command(flatten)]
    sources: Sources,
}

impl Dev {
    /// Runs the node until it receives a shutdown signal.
    ///
    /// # Errors
    /// If the node fails to start or to close cleanly.
    pub(crate) fn run(self, format: Format) -> Result<Outcome> {
        let mut loaded = self.sources.load()?;
        loaded.require_loopback()?;
        loaded.apply_dev_defaults();
        serve(loaded.check()?, format, true)
    }
}

impl Serve {
    /// Runs the node until it receives a shutdown signal.
    pub(crate) fn run(self, format: Format) -> Result<Outcome> {
        let config = self.sources.load()?.check()?;
        if self.sources.config.is_none() {
            let data_dir = &config.node.engine.path;
            output::info(
                format,
                format_args!(
                    "no --config FILE or RINGWOOD_CONFIG was given; using flags, environment \
                     variables and defaults\n  data directory: {}\n  listening on http://{}, \
                     {}\n  `ringwood config show --origin` prints all settings",
                    absolute(data_dir)
                        .unwrap_or_else(|_| data_dir.clone())
                        .display(),
                    config.server.listen,
                    describe_access(&config.server),
                ),
            );
        }
        serve(config, format, false)
    }
}

/// Describes the server's exposure and authentication.
fn describe_access(config: &ServerConfig) -> &'static str {
    match (config.listen.ip().is_loopback(), &config.tokens) {
        (true, None) => "reachable from this machine only; there is no authentication",
        (true, Some(_)) => "reachable from this machine only; clients must send a token",
        (false, Some(_)) => "reachable from other machines; clients must send a token",
        (false, None) => "reachable from other machines; there is no authentication",
    }
}

fn serve(config: Config, format: Format, hints: bool) -> Result<Outcome> {
    let started = Instant::now();
    start_log(&config)?;
    for warning in &config.warnings {
        tracing::warn!("{warning}");
    }
    for file in &config.world_readable_secrets {
        let file = file.display();
        tracing::warn!(
            "all users of this machine can read {file}, which contains a secret; run `chmod o-r \
             {file}`"
        );
    }
    if let (Some(file), Some(tokens)) = (&config.token_file, &config.server.tokens) {
        token_file::follow(file.clone(), tokens.clone());
    }
    let data_dir = config.node.engine.path.clone();
    let has_store = has_store(&data_dir)?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()?;
    let node = runtime.block_on(async {
        // Install the handlers before announcing readiness, so that a signal sent right after the
        // announcement causes a clean shutdown.
        let stop = interrupt::shutdown_signal()?;
        tokio::pin!(stop);
        let listen = config.server.listen;
        let bind_error = |error| anyhow!("{error}; choose another address with --listen");
        // Bind first: a node that cannot serve clients must not join a cluster.
        let door = BoundListener::open(config.server).map_err(bind_error)?;
        let joining = match config.member {
            Some(member) => {
                let joining = Joining::begin(member, listen, !has_store);
                tokio::select! {
                    joining = joining => Some(joining?),
                    () = &mut stop => return anyhow::Ok(None),
                }
            }
            None => None,
        };
        let founds = joining.as_ref().and_then(Joining::bootstrap_address);
        let node = NodeConfig {
            on_idle: memory::release,
            joins: joining.as_ref().and_then(Joining::cluster_params),
            ..config.node
        };
        let node = Node::open(node)
            .map_err(anyhow::Error::from)
            .with_context(|| format!("cannot open the data directory {}", data_dir.display()))?;
        let server = door.into_server(node.clone()).map_err(bind_error)?;
        let member = match joining {
            Some(joining) => Some(joining.member(&node, server.replication()).await?),
            None => {
                refuse_member(&node)?;
                None
            }
        };
        if let Some(member) = &member {
            server.set_member(member.clone());
        }
        let address = server.address();
        let ready = async {
            if let Some(member) = &member {
                member.wait_for_topology().await;
            }
            announce(format, hints, address, &data_dir, started)?;
            if let Some(address) = founds {
                // A founder restarted with an empty disk would silently create a second, empty
                // cluster.
                output::info(
                    format,
                    format_args!(
                        "This node has created a new cluster. Other nodes can join it with --join \
                         {address}.\nIf the node lost its disk and should rejoin an existing \
                         cluster, stop it, empty the data directory, and start it with --join and \
                         the address of a member."
                    ),
                );
            }
            anyhow::Ok(())
        };
        let stopped = async {
            match &member {
                Some(member) => member.stopped().await,
                None => std::future::pending().await,
            }
        };
        let mut outcome = Ok(());
        server
            .serve(async {
                tokio::select! {
                    () = &mut stop => {}
                    why = stopped => outcome = Err(why.into()),
                    Err(error) = ready => outcome = Err(error),
                }
            })
            .await;
        outcome?;
        Ok(Some(node))
    })?;
    let Some(node) = node else {
        return Ok(Outcome::Done);
    };
    // All responses have been sent or abandoned. Do not wait for long tasks, such as a verification
    // whose client has disconnected.
    runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
    node.close().context(
        "the node did not shut down cleanly; it will recover its data at the next start",
    )?;
    output::info(format, "stopped");
    Ok(Outcome::Done)
}

/// Refuses to run a cluster member as a standalone node, because its writes would not be
/// replicated.
fn refuse_member(node: &Node) -> Result<()> {
    if !Cluster::is_member(node)? {
        return Ok(());
    }
    let message =
        "this data directory belongs to a cluster member, but no peer address is configured";
    let help = "set the node's peer address with --peer-listen (or cluster.peer_listen)";
    Err(UsageError::new(message.to_owned())
        .with_help(help.to_owned())
        .into())
}

/// Returns whether the directory contains a store.
///
/// # Errors
/// A [`UsageError`] if it contains only unrelated files, which must not be mixed with a store.
fn has_store(data_dir: &Path) -> Result<bool> {
    let entries = match std::fs::read_dir(data_dir) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        Err(error) => return Err(unreadable(data_dir, error)),
    };
    let mut foreign = Vec::new();
    for entry in entries {
        let name = entry?.file_name();
        match name.to_str().map(ringwood_lsm::is_store_file) {
            // A store exists or was partly created. Other files beside it are allowed.
            Some(true) => return Ok(true),
            _ if IGNORED_ENTRIES.iter().any(|one| name == *one) => {}
            _ => foreign.push(name.to_string_lossy().into_owned()),
        }
    }
    foreign.sort();
    let shown = foreign.iter().take(FOREIGN_SHOWN).cloned();
    let shown = shown.collect::<Vec<_>>().join(", ");
    let message = match foreign.len() {
        0 => return Ok(false),
        1..=FOREIGN_SHOWN => shown,
        more => format!("{shown} and {} more", more - FOREIGN_SHOWN),
    };
    let message = format!(
        "{} is not a data directory and contains other files: {message}",
        data_dir.display()
    );
    let help = format!(
        "choose a new or empty directory with --data-dir, such as {}",
        data_dir.join("ringwood-data").display()
    );
    Err(UsageError::new(message).with_help(help).into())
}

fn start_log(config: &Config) -> Result<()> {
    let filter = tracing_subscriber::EnvFilter::try_new(&config.log_filter)
        .with_context(|| format!("log.filter {:?}", config.log_filter))?;
    let log = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_ansi(terminal::has_colours(&io::stderr()))
        // Reporting a failed write to stderr would write to stderr again, and panic.
        .log_internal_errors(false)
        .with_writer(io::stderr);
    match config.log_format {
        LogFormat::Text => log.init(),
        LogFormat::Json => log.json().init(),
    }
    Ok(())
}

fn announce(
    format: Format,
    hints: bool,
    address: SocketAddr,
    data_dir: &Path,
    started: Instant,
) -> Result<()> {
    let url = format!("http://{address}");
    if format == Format::Json {
        let took_ms = started.elapsed().as_millis();
        let ready = serde_json::json!({
            "status": "ready", "url": url, "data_dir": data_dir, "pid": std::process::id(),
            "took_ms": u64::try_from(took_ms).unwrap_or(u64::MAX),
        });
        output::json(&mut std::io::stdout().lock(), &ready)?;
        return Ok(());
    }
    output::info(
        format,
        format_args!(
            "ringwood is ready on {url} (data in {}, started in {:.2?})",
            data_dir.display(),
            started.elapsed()
        ),
    );
    if hints {
        let at = if address.port() == 7400 {
            String::new()
        } else {
            format!(" --url {url}")
        };
        output::info(
            format,
            format_args!(
                "\nTry in another terminal:\n\
             \x20 ringwood put greeting hello{at}\n\
             \x20 ringwood get greeting{at}\n\
             \x20 ringwood scan{at}\n\
             \x20 curl -T README.md {url}/kv/readme\n\
             \x20 ringwood status{at}\n\nPress Ctrl-C to stop."
            ),
        );
    }
    Ok(())
}
