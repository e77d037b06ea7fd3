//! `dev` and `serve`: one node behind HTTP, until it is told to stop.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, absolute};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow};
use clap::Args;
use ringwood_node::{Cluster, Node, NodeConfig};
use ringwood_server::{Door, Joining, ServerConfig};

use crate::config::token_file;
use crate::config::{Config, LogFormat, Sources};
use crate::interrupt;
use crate::memory;
use crate::outcome::{Outcome, UsageError, unreadable};
use crate::ui::output::{self, Format};
use crate::ui::terminal;

/// What a file system has of its own in its first directory, and what a start leaves that went no further.
const OF_NOBODY: &[&str] = &["lost+found", "LOCK"];
/// Of foreign files, so many are named.
const FOREIGN_SHOWN: usize = 5;
/// How long work for clients that were cut off may go on.
const LEFT_OVER: Duration = Duration::from_secs(2);

/// Run one node on this machine, to try things out: loopback only, no authentication.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  ringwood dev
  ringwood dev --data-dir /tmp/try --listen 127.0.0.1:0 --memory-budget 64MiB")]
pub(crate) struct Dev {
    #[command(flatten)]
    sources: Sources,
}

/// Run a node as its configuration says.
///
/// Without one it takes the defaults, and says which matter: where the data goes and who can reach it.
/// `ringwood config show` prints all.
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
    /// Runs until SIGTERM or SIGINT.
    ///
    /// # Errors
    /// When the node does not come up, or does not close in order.
    pub(crate) fn run(self, format: Format) -> Result<Outcome> {
        let mut loaded = self.sources.load()?;
        loaded.stay_on_loopback()?;
        loaded.prefer_modest();
        serve(loaded.check()?, format, true)
    }
}

impl Serve {
    /// Runs until SIGTERM or SIGINT.
    ///
    /// # Errors
    /// As [`Dev::run`].
    pub(crate) fn run(self, format: Format) -> Result<Outcome> {
        let config = self.sources.load()?.check()?;
        if self.sources.config.is_none() {
            let data_dir = &config.node.engine.path;
            output::say(
                format,
                format_args!(
                    "no --config FILE (or RINGWOOD_CONFIG) was given: what no flag and no variable says is as by \
                     default\n  data in {}\n  on http://{}, {}\n  `ringwood config show --origin` prints all",
                    absolute(data_dir)
                        .unwrap_or_else(|_| data_dir.clone())
                        .display(),
                    config.server.listen,
                    who_may_ask(&config.server),
                ),
            );
        }
        serve(config, format, false)
    }
}

/// Who reaches a server, and what it wants of them.
fn who_may_ask(config: &ServerConfig) -> &'static str {
    match (config.listen.ip().is_loopback(), &config.tokens) {
        (true, None) => "which only this machine can reach; there is no authentication",
        (true, Some(_)) => "which only this machine can reach; clients must send a token",
        (false, Some(_)) => "which other machines can reach; clients must send a token",
        (false, None) => "which other machines can reach; there is no authentication",
    }
}

fn serve(config: Config, format: Format, hints: bool) -> Result<Outcome> {
    let started = Instant::now();
    start_log(&config)?;
    for file in &config.open_secrets {
        let file = file.display();
        tracing::warn!(
            "everybody on this machine can read {file}, which holds a secret; `chmod o-r {file}` ends that"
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
        // Asked for before anybody hears that we are ready, so that no signal kills us from then on.
        let stop = interrupt::told_to_stop()?;
        tokio::pin!(stop);
        let listen = config.server.listen;
        let not_there = |error| {
            anyhow!("{error}; choose another address with --listen")
                .context(format!("cannot serve on {listen}"))
        };
        // Before any cluster hears of this node.
        let door = Door::open(config.server).map_err(not_there)?;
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
        let founds = joining.as_ref().and_then(Joining::founds);
        let node = NodeConfig {
            on_rest: memory::give_back,
            joins: joining.as_ref().and_then(Joining::fixed),
            ..config.node
        };
        let node = Node::open(node)
            .map_err(anyhow::Error::from)
            .with_context(|| format!("cannot open the data directory {}", data_dir.display()))?;
        let server = door.lead_to(node.clone()).map_err(not_there)?;
        let member = match joining {
            Some(joining) => Some(joining.member(&node, server.ring()).await?),
            None => {
                refuse_member(&node)?;
                None
            }
        };
        if let Some(member) = &member {
            server.enter(member.clone());
        }
        let address = server.address();
        let ready = async {
            if let Some(member) = &member {
                member.has_heard().await;
            }
            announce(format, hints, address, &data_dir, started)?;
            if let Some(address) = founds {
                // Who has lost the first node's disk would have two clusters now, and one of them empty.
                output::say(
                    format,
                    format_args!(
                        "It is the first node of a new cluster, which others join with --join {address}.\n\
                         If it was in one before and has lost its disk, stop it, empty the data directory, and start it with \
                         --join and a member's address."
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
    // Answers that were on their way have left, or were given up. Who reads all of the store for a
    // client that is gone need not be waited for.
    runtime.shutdown_timeout(LEFT_OVER);
    node.close()
        .context("the node did not close in order; its data is recovered at the next start")?;
    output::say(format, "stopped");
    Ok(Outcome::Done)
}

/// Refuses to serve a member of a cluster as if it were alone: others would not hear of its writes.
///
/// # Errors
/// [`UsageError`].
fn refuse_member(node: &Node) -> Result<()> {
    if !Cluster::is_member(node)? {
        return Ok(());
    }
    let what = "this data directory belongs to a member of a cluster, and there is no address for the other nodes";
    let help = "give the address that it had with --peer-listen (or cluster.peer_listen)";
    Err(UsageError::new(what.to_owned())
        .with_help(help.to_owned())
        .into())
}

/// Whether there is a store. Refuses a directory that holds something else: nobody wants his files among a store's.
///
/// # Errors
/// [`UsageError`] names some of it.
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
            // A store is here, or one was begun; what else lies here is none of our business.
            Some(true) => return Ok(true),
            _ if OF_NOBODY.iter().any(|one| name == *one) => {}
            _ => foreign.push(name.to_string_lossy().into_owned()),
        }
    }
    foreign.sort();
    let shown = foreign.iter().take(FOREIGN_SHOWN).cloned();
    let shown = shown.collect::<Vec<_>>().join(", ");
    let what = match foreign.len() {
        0 => return Ok(false),
        1..=FOREIGN_SHOWN => shown,
        more => format!("{shown} and {} more", more - FOREIGN_SHOWN),
    };
    let what = format!(
        "{} holds no store, but other files: {what}",
        data_dir.display()
    );
    let help = format!(
        "name a new or an empty directory with --data-dir, such as {}",
        data_dir.join("ringwood-data").display()
    );
    Err(UsageError::new(what).with_help(help).into())
}

fn start_log(config: &Config) -> Result<()> {
    let filter = tracing_subscriber::EnvFilter::try_new(&config.log_filter)
        .with_context(|| format!("log.filter {:?}", config.log_filter))?;
    let log = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_ansi(terminal::has_colours(&io::stderr()))
        // It would tell of a stderr that is closed on stderr, and panic.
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
    output::say(
        format,
        format_args!(
            "ringwood is ready on {url} (data in {}, after {:.2?})",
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
        output::say(
            format,
            format_args!(
                "\nTry in another terminal:\n\
             \x20 ringwood put greeting hello{at}\n\
             \x20 ringwood get greeting{at}\n\
             \x20 ringwood scan{at}\n\
             \x20 curl -T README.md {url}/kv/readme\n\
             \x20 ringwood status{at}\n\nCtrl-C stops it."
            ),
        );
    }
    Ok(())
}
