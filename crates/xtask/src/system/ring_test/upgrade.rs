//! The rolling-upgrade test: a cluster of an earlier release is upgraded one node at a time.
//!
//! The clients of the ring test work throughout and check every response against their own
//! history. After each node the cluster runs with mixed versions for a while, and a node of each
//! version is killed and restarted, so that hints and repair cross the version boundary too.
//! `commands` checks each release's command line against the other release's servers.

mod commands;

use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use anyhow::Result;
use serde_json::json;

use super::client::Client;
use super::cluster::Urls;
use super::shared::Shared;
use super::{check_replicas, total_counts, under_load};
use crate::server::Server;
use crate::{binary, release};

const CLIENTS: u64 = 4;

/// `cargo xtask upgrade-test`.
#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// The commit to upgrade from. The default is the previous release.
    #[arg(long)]
    from: Option<String>,
    /// Use this binary as the old release instead of building the commit.
    #[arg(long, conflicts_with = "from")]
    from_binary: Option<PathBuf>,
    /// The number of nodes.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(3..=20))]
    nodes: u16,
    /// Seconds of load before the first upgrade and after each one.
    #[arg(long, default_value_t = 20)]
    seconds: u64,
    /// The profile to build the new binary with.
    #[arg(long, default_value = "release")]
    profile: String,
    /// Use this binary as the new release instead of building one.
    #[arg(long)]
    binary: Option<PathBuf>,
}

/// Runs the test, and prints its figures as JSON.
pub(crate) fn run(root: &Path, arguments: &Arguments) -> Result<()> {
    let old = match (&arguments.from_binary, &arguments.from) {
        (Some(binary), _) => binary.clone(),
        (None, Some(commit)) => release::build(root, commit)?,
        (None, None) => release::build(root, &release::previous(root)?)?,
    };
    let new = binary::given_or_built(root, arguments.binary.as_deref(), &arguments.profile)?;
    release::ensure_older(&old, &new)?;
    // A failed run keeps its directories and logs.
    let directory = tempfile::Builder::new().disable_cleanup(true).tempdir()?;
    let seed = u64::from(std::process::id());
    eprintln!("upgrade test: in {}", directory.path().display());

    let settings = ["storage.memory_budget=128MiB".to_owned()];
    let mut nodes = Server::cluster(&old, directory.path(), arguments.nodes, &settings)?;
    let urls = Urls::default();
    urls.set(nodes.iter().map(|node| node.url().to_owned()).collect());
    urls.until_whole()?;
    urls.create_siblings_namespace()?;
    commands::check(&new, nodes[0].url(), directory.path(), "new-client")?;

    let shared = Shared::default();
    let mut clients: Vec<_> = (0..CLIENTS)
        .map(|number| Client::new(number, &urls, &shared, seed))
        .collect();
    let pause = Duration::from_secs(arguments.seconds);
    under_load(&mut clients, |_| {
        thread::sleep(pause);
        (0..nodes.len()).try_for_each(|index| upgrade(&mut nodes, index, &new, &urls, pause))
    })?;

    clients.iter_mut().try_for_each(Client::check_levels)?;
    let checked = clients.iter_mut().map(Client::check);
    let checked = checked.sum::<Result<usize>>()?;
    check_replicas(&urls, &clients)?;
    commands::check(&old, nodes[0].url(), directory.path(), "old-client")?;
    nodes.iter_mut().try_for_each(Server::stop)?;
    let answers = total_counts(&clients).to_json();
    println!(
        "{:#}",
        json!({ "answers": answers, "keys_checked": checked })
    );
    std::fs::remove_dir_all(directory.path())?;
    Ok(())
}

/// Upgrades one node as the manual describes, then crashes it and its neighbour in turn.
fn upgrade(
    nodes: &mut [Server],
    index: usize,
    binary: &Path,
    urls: &Urls,
    pause: Duration,
) -> Result<()> {
    eprintln!("upgrading n{}", index + 1);
    nodes[index].stop()?;
    nodes[index].replace_binary(binary);
    nodes[index].restart()?;
    urls.until_whole()?;
    thread::sleep(pause / 2);
    for crashed in [index, (index + 1) % nodes.len()] {
        nodes[crashed].kill()?;
        thread::sleep(pause / 4);
        nodes[crashed].restart()?;
        urls.until_whole()?;
    }
    Ok(())
}
