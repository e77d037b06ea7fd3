//! The rolling-upgrade test: a cluster of an earlier release is upgraded with a hold, rolled back and
//! upgraded again, one node at a time. A standalone node takes the same steps.
//!
//! The clients of the ring test work throughout and check every response against their own
//! history. After each node the cluster runs with mixed versions for a while, and a node of each
//! version is killed and restarted, so that hints and repair cross the version boundary too.
//! `commands` checks each release's command line against the other release's servers.

mod commands;
mod held_data;
mod strong_load;

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, thread};

use anyhow::{Result, ensure};
use ringwood_testkit::{http, ports, start_cluster, wait};
use serde_json::json;

use super::client::Client;
use super::cluster::{PATIENCE, POLL, Urls};
use super::shared::Shared;
use super::{check_replicas, total_counts, under_load};
use crate::server::Server;
use crate::{binary, release};
use held_data::HeldData;

const CLIENTS: u64 = 4;
/// The setting that the manual recommends, because the old release also starts with it.
const HOLD: &str = "RINGWOOD_CLUSTER_HOLD_UPGRADE";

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
    /// Seconds of load before the first change of a binary and after each one.
    #[arg(long, default_value_t = 8)]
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

    let releases = Releases {
        old: &old,
        new: &new,
    };
    check_standalone(releases, &directory.path().join("standalone"))?;

    let settings = ["storage.memory_budget=128MiB".to_owned()];
    let mut nodes = start_cluster(&old, directory.path(), arguments.nodes, &settings)?;
    let urls = Urls::of(&nodes);
    urls.until_whole()?;
    urls.create_siblings_namespace()?;
    commands::check(&new, nodes[0].url(), directory.path(), "new-client")?;

    let shared = Shared::default();
    let mut clients: Vec<_> = (0..CLIENTS)
        .map(|number| Client::new(number, &urls, &shared, seed))
        .collect();
    let pause = Duration::from_secs(arguments.seconds);
    let strong_keys = strong_load::during(&urls, || {
        under_load(&mut clients, |_| {
            thread::sleep(pause);
            round_trip(&mut nodes, releases, directory.path(), |nodes, binary| {
                (0..nodes.len()).try_for_each(|index| replace(nodes, index, binary, &urls, pause))
            })?;
            thread::sleep(pause);
            Ok(())
        })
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
        json!({ "answers": answers, "keys_checked": checked, "strong_keys_checked": strong_keys })
    );
    fs::remove_dir_all(directory.path())?;
    Ok(())
}

/// The binaries of the two releases.
#[derive(Clone, Copy)]
struct Releases<'a> {
    old: &'a Path,
    new: &'a Path,
}

fn check_standalone(releases: Releases<'_>, directory: &Path) -> Result<()> {
    let mut nodes = [Server::start(releases.old, directory)?];
    round_trip(&mut nodes, releases, directory, |nodes, binary| {
        // After a kill, the other release must also read the write-ahead log.
        nodes[0].kill()?;
        nodes[0].launch.binary = binary.to_owned();
        nodes[0].restart()
    })?;
    nodes[0].stop()
}

/// Upgrades with a hold, rolls back, upgrades again and finishes. `install` gives all nodes a binary.
fn round_trip(
    nodes: &mut [Server],
    Releases { old, new }: Releases<'_>,
    directory: &Path,
    install: impl Fn(&mut [Server], &Path) -> Result<()>,
) -> Result<()> {
    let (url, backups) = (nodes[0].url().to_owned(), directory.join("backups"));
    fs::create_dir(&backups)?;
    let data = HeldData {
        binary: new,
        url: &url,
        redis: ports::free_address()?,
        backups: &backups,
    };
    nodes[0]
        .launch
        .add_settings([format!("resp_listen={}", data.redis)]);
    let protocol = http::ask(&url, "/v1/cluster")?["peer_protocol"].take();
    let ensure_held = || {
        let summary = http::ask(&url, "/v1/cluster")?;
        ensure!(
            summary["peer_protocol"] == protocol,
            "the hold has failed: {summary}"
        );
        Ok(())
    };

    for node in &mut *nodes {
        node.launch.set_variable(HOLD, "true");
    }
    install(nodes, new)?;
    data.write()?;
    commands::check(new, &url, directory, "held")?;
    ensure_held()?;

    install(nodes, old)?;
    data.check()?;
    commands::check(old, &url, directory, "rolled-back")?;

    // The hold is stored, and the old release has kept it.
    for node in &mut *nodes {
        node.launch.environment.remove(OsStr::new(HOLD));
    }
    install(nodes, new)?;
    data.check()?;
    ensure_held()?;

    let finish = || http::call("POST", &url, "/v1/cluster/upgrade/finish", "{}");
    eprintln!("finished: {}", wait::retry(PATIENCE, POLL, finish)?);
    data.check()
}

/// Replaces one node's binary as the manual describes, then crashes it and its neighbour in turn.
fn replace(
    nodes: &mut [Server],
    index: usize,
    binary: &Path,
    urls: &Urls,
    pause: Duration,
) -> Result<()> {
    eprintln!("restarting n{} with {}", index + 1, binary.display());
    nodes[index].stop()?;
    nodes[index].launch.binary = binary.to_owned();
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
