//! Takes one backup after another, and finally restores those that ran during the rounds of splits.
//!
//! A restored namespace enters the history as one read of all accounts during its backup.

use std::collections::BTreeSet;
use std::ops::Range;
use std::path::Path;
use std::thread;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use fastrand::Rng;
use ringwood_testkit::wait;
use serde_json::{Value, json};

use super::super::history::History;
use super::super::{NAME, NAMESPACE, account, bank};
use crate::http;
use crate::system::ring_test::cluster::{PATIENCE, POLL, Urls};
use crate::system::ring_test::requests::Requests;

/// The lowest throttle that a node accepts, in bytes per second. It prolongs each backup.
const RATE: u64 = 64 << 10;

pub(super) struct Backups {
    urls: Urls,
    target: String,
    /// The id and the time of each backup.
    taken: Vec<(Value, Range<Instant>)>,
}

impl Backups {
    pub(super) fn new(urls: &Urls, directory: &Path) -> Self {
        Self {
            urls: urls.clone(),
            target: format!("file://{}", directory.display()),
            taken: Vec::new(),
        }
    }

    /// Takes a backup. Once it has started, it must succeed despite splits and kills.
    pub(super) fn step(&mut self) -> Result<()> {
        let began = Instant::now();
        let mut job = self.run_job("", &json!({ "url": self.target, "rate": RATE }))?;
        self.taken
            .push((job["backup"].take(), began..Instant::now()));
        thread::sleep(POLL);
        Ok(())
    }

    /// Restores the first backup that ended after the beginning of each round, and the last backup.
    pub(super) fn restore(
        &self,
        rounds: &[Range<Instant>],
        history: &mut History,
    ) -> Result<Value> {
        let last = self
            .taken
            .len()
            .checked_sub(1)
            .context("no backup was taken")?;
        let during = |round: &Range<Instant>| {
            self.taken
                .iter()
                .position(|(_, time)| time.end > round.start)
        };
        let chosen = BTreeSet::from_iter(rounds.iter().filter_map(during).chain([last]));
        let mut requests = Requests::new(self.urls.clone(), Rng::with_seed(0));
        let (latest, _) = account::scan(&mut requests, NAMESPACE)?;
        for &index in &chosen {
            let ((id, time), name) = (&self.taken[index], format!("restored-{index}"));
            let body = json!({ "url": self.target, "id": id, "namespace": NAME, "new_name": name });
            self.run_job("/restore", &body)?;
            let (accounts, _) = account::scan(&mut requests, &format!("/v1/namespaces/{name}"))?;
            ensure!(
                accounts.keys().eq(latest.keys()),
                "backup {id} has {} of {} accounts",
                accounts.len(),
                latest.len()
            );
            bank::check_total(&accounts).with_context(|| format!("in backup {id}"))?;
            history.add_read(time.clone(), accounts);
        }
        Ok(json!({ "taken": self.taken.len(), "restored": chosen.len() }))
    }

    /// Starts a job, and returns its final report.
    fn run_job(&self, route: &str, body: &Value) -> Result<Value> {
        let (url, path) = (&self.urls.get()[0], format!("/v1/backups{route}"));
        let started = wait::retry(PATIENCE, POLL, || {
            http::call("POST", url, &path, &body.to_string())
        })?;
        let started: Value = serde_json::from_str(&started)?;
        let job = wait::retry(PATIENCE, POLL, || {
            let job = http::ask(url, "/v1/backups/status")?["jobs"][0].take();
            ensure!(
                job["number"] == started["number"] && job["state"] != "running",
                "the job does not end: {job}"
            );
            Ok(job)
        })?;
        ensure!(job["state"] == "succeeded", "the job failed: {job}");
        Ok(job)
    }
}
