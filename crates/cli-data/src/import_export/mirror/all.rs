//! `mirror --all`, which keeps a standby of every namespace of a cluster.
//!
//! The first thread lists the namespaces of both clusters, and hands each [`Follower`] that is due to a
//! fixed number of workers. A follower does one step and returns, so a large or failing namespace delays
//! the others only by its turn.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::mpsc::{self, Receiver, Sender};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use ringwood_api::error::Code;
use ringwood_api::json::{Feeder, NamespaceReply, NamespaceRole, TermId};
use ringwood_cli_core::client::Client;
use ringwood_cli_core::outcome::{Outcome, UsageError};
use ringwood_cli_core::ui::output::Format;
use ringwood_client::blocking::Wait;

use super::end::CtrlC;
use super::follower::{Follower, Listed, Shared};
use super::link::Options;
use super::monitor::Monitor;
use super::tenants::Tenants;
use crate::import_export::term::refusal;

/// The number of namespaces that are worked on at once. Each holds a page of either side in memory.
const WORKERS: usize = 8;
/// The time between two listings, after which a new namespace or a changed policy is noticed.
const LIST_INTERVAL: Duration = Duration::from_secs(2);
/// The time between two warnings about a standby whose source has been dropped.
const REMINDER_INTERVAL: Duration = Duration::from_secs(60);
const TICK: Duration = Duration::from_millis(50);
const NAMESPACES_PER_PAGE: usize = 500;

type Namespaces = BTreeMap<String, NamespaceReply>;

/// The state of the first thread.
struct Scheduler<'a> {
    shared: Arc<Shared>,
    monitor: &'a Monitor,
    /// The followers that no worker has.
    idle: BTreeMap<String, Follower>,
    /// The names of the others, each with whether its first copy is under way.
    busy: BTreeMap<String, bool>,
    sources: Namespaces,
    standbys: Namespaces,
    listed_at: Instant,
    /// The standbys without a source, and the time of the last warning about them.
    orphans: (BTreeSet<String>, Instant),
}

/// Mirrors every namespace of the cluster `from` to the cluster `to`.
pub(super) fn run(
    from: Client,
    to: Client,
    options: Options,
    format: Format,
    monitor: &Monitor,
) -> Result<Outcome> {
    let shared = Arc::new(Shared {
        tenants: Tenants::find(&from, &to, monitor)?,
        from,
        to,
        options,
        format,
        give_up_after: monitor.retry.give_up_after(),
    });
    let mut scheduler = Scheduler {
        shared,
        monitor,
        idle: BTreeMap::new(),
        busy: BTreeMap::new(),
        sources: Namespaces::new(),
        standbys: Namespaces::new(),
        listed_at: Instant::now(),
        orphans: (BTreeSet::new(), Instant::now()),
    };
    scheduler.list(scheduler.shared.options.replace)?;
    monitor.info("tokens, keys with a lease, and the settings of the cluster are not copied");
    let (jobs, done) = start_workers();
    scheduler.run(&jobs, &done)
}

/// Starts the threads that give followers their turns. They end with the process, so that a request that
/// hangs does not delay an error.
fn start_workers() -> (Sender<Follower>, Receiver<Follower>) {
    let (jobs, waiting) = mpsc::channel::<Follower>();
    let (finished, done) = mpsc::channel();
    let waiting = Arc::new(Mutex::new(waiting));
    for _ in 0..WORKERS {
        let (waiting, finished) = (Arc::clone(&waiting), finished.clone());
        let next = move || waiting.lock().expect("the lock is not poisoned").recv();
        thread::spawn(move || {
            while let Ok(mut follower) = next() {
                follower.take_turn();
                // The scheduler may have ended with an error.
                let _ = finished.send(follower);
            }
        });
    }
    (jobs, done)
}

impl Scheduler<'_> {
    fn run(&mut self, jobs: &Sender<Follower>, done: &Receiver<Follower>) -> Result<Outcome> {
        let mut ctrl_c = CtrlC::default();
        let mut is_ending = self.shared.options.is_single_copy;
        loop {
            if !is_ending && ctrl_c.is_pressed() {
                is_ending = true;
                (self.monitor).info(
                    "press Ctrl-C again to stop without the comparison, and to leave standbys",
                );
            }
            let is_due = |_: &String, follower: &mut Follower| follower.is_due(is_ending);
            for (name, mut follower) in self.idle.extract_if(.., is_due) {
                let listed = Listed {
                    source: self.sources.get(&name).map(|found| found.policy.clone()),
                    standby: self.standbys.get(&name).map(|found| found.policy.clone()),
                    at: self.listed_at,
                };
                follower.prepare(listed, is_ending);
                self.busy.insert(name, follower.is_copying());
                jobs.send(follower)
                    .expect("the workers outlive the scheduler");
            }
            if is_ending && self.busy.is_empty() {
                let is_done = self.idle.values().all(Follower::has_succeeded);
                return Ok(if is_done {
                    Outcome::Done
                } else {
                    Outcome::Partial
                });
            }
            for follower in done.recv_timeout(TICK).into_iter().chain(done.try_iter()) {
                self.busy.remove(follower.name());
                self.idle.insert(follower.name().to_owned(), follower);
            }
            if self.listed_at.elapsed() >= LIST_INTERVAL {
                // INVARIANT mirror-2, mirror-6: a later namespace may have the name of a dropped source.
                self.list(false)?;
            }
            if !is_ending {
                if !self.busy.values().any(|&is_copying| is_copying)
                    && !self.idle.values().any(Follower::is_copying)
                {
                    ctrl_c.watch()?;
                }
                self.check_any_can_follow()?;
            }
        }
    }

    /// Reads the namespaces of both clusters, and gives each new source a follower, which overwrites the
    /// listed destination if it `may_replace`.
    fn list(&mut self, may_replace: bool) -> Result<()> {
        self.listed_at = Instant::now();
        self.sources = self
            .fetch(&self.shared.from)
            .context("cannot list the namespaces of the source")?;
        self.standbys = self
            .fetch(&self.shared.to)
            .context("cannot list the namespaces of the destination")?;
        let uid = |namespaces: &Namespaces| {
            namespaces
                .values()
                .next()
                .and_then(|first| first.uid.clone())
        };
        if uid(&self.sources).is_some() && uid(&self.sources) == uid(&self.standbys) {
            let error = UsageError::new("the source and the destination are the same cluster");
            return Err(error.with_help("--to-url selects another cluster").into());
        }
        // The copy for a change of mode gets the name of its source when it is complete.
        self.sources
            .retain(|_, source| !is_fed_by(source, Feeder::ModeChange));
        self.idle.retain(|name, _| self.sources.contains_key(name));
        for name in self.sources.keys() {
            if !self.busy.contains_key(name) && !self.idle.contains_key(name) {
                let listed = self.standbys.get(name).filter(|_| may_replace);
                let replaceable = listed.map(|found| TermId {
                    uid: found.uid.clone().unwrap_or_default(),
                    term: found.term,
                });
                let follower = Follower::new(name, &self.shared, replaceable);
                self.idle.insert(name.clone(), follower);
            }
        }
        self.warn_of_orphans();
        Ok(())
    }

    fn fetch(&self, client: &Client) -> Result<Namespaces> {
        let mut all = Namespaces::new();
        let mut cursor: Option<String> = None;
        loop {
            let page = self.monitor.retry.run(|| match &cursor {
                Some(cursor) => client
                    .admin()
                    .namespaces_at(cursor, NAMESPACES_PER_PAGE)
                    .wait(),
                None => client.admin().namespaces(NAMESPACES_PER_PAGE).wait(),
            })?;
            all.extend(
                page.namespaces
                    .into_iter()
                    .map(|one| (one.name.clone(), one)),
            );
            cursor = page.cursor;
            if cursor.is_none() {
                return Ok(all);
            }
        }
    }

    /// INVARIANT mirror-2: a standby outlives its source, because it may be the last copy.
    fn warn_of_orphans(&mut self) {
        let urls = self.shared.from.bases();
        let is_orphan = |standby: &&NamespaceReply| {
            matches!(&standby.role, NamespaceRole::Standby(following)
                if following.namespace.as_ref() == Some(&standby.name)
                    && following.urls.iter().any(|url| urls.contains(url))
                    && !self.sources.contains_key(&standby.name))
        };
        let orphans = self.standbys.values().filter(is_orphan);
        let orphans = BTreeSet::from_iter(orphans.map(|standby| standby.name.clone()));
        let (known, warned_at) = &mut self.orphans;
        if warned_at.elapsed() >= REMINDER_INTERVAL {
            known.clear();
            *warned_at = Instant::now();
        }
        for name in orphans.difference(known) {
            self.monitor.warn(&format!(
                "{name}: the source has been dropped, and its standby stays, because it may be the last \
                 copy; drop the standby, or promote it with --force"
            ));
        }
        *known = orphans;
    }

    /// Ends a mirror that has nothing left to do, as after a switch of the whole cluster.
    fn check_any_can_follow(&self) -> Result<()> {
        if !self.busy.is_empty()
            || self.idle.is_empty()
            || !self.idle.values().all(Follower::is_refused)
        {
            return Ok(());
        }
        let message = "no namespace can be mirrored, so the mirror stops".to_owned();
        Err(refusal(
            Code::TermEnded,
            message,
            "the errors above name the cause for each namespace",
        ))
    }
}

fn is_fed_by(namespace: &NamespaceReply, feeder: Feeder) -> bool {
    matches!(&namespace.role, NamespaceRole::Standby(following) if following.feeder == feeder)
}
