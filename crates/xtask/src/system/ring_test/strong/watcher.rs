//! A client that watches all accounts, and resumes its watch on another node every few seconds.

use std::io::{BufRead, BufReader};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use fastrand::Rng;
use serde_json::Value;

use super::super::cluster::{PATIENCE, POLL, Urls};
use super::super::requests::Requests;
use super::NAMESPACE;
use super::account::{self, Account, Accounts};
use crate::http;

/// How long the watcher stays with one node.
const CONNECTION_TIME: Duration = Duration::from_secs(4);

pub(super) struct Watcher {
    urls: Urls,
    draw: Rng,
    /// The state of all keys at `cursor`.
    accounts: Accounts,
    cursor: String,
    events: u64,
}

impl Watcher {
    /// Reads the state from which the watch starts.
    pub(super) fn start(requests: &mut Requests, urls: Urls, draw: Rng) -> Result<Self> {
        let (accounts, cursor) = account::scan(requests, NAMESPACE)?;
        Ok(Self {
            urls,
            draw,
            accounts,
            cursor,
            events: 0,
        })
    }

    /// Checks and applies events until `is_done` accepts the watcher's state.
    pub(super) fn follow(&mut self, is_done: impl Fn(&Accounts) -> bool) -> Result<()> {
        while !is_done(&self.accounts) {
            let urls = self.urls.get();
            let url = &urls[self.draw.usize(..urls.len())];
            let request = http::agent().get(format!("{url}{NAMESPACE}/watch?encoding=utf8"));
            let request = request
                .query("prefix", account::PREFIX)
                .query("cursor", &self.cursor);
            let request = request
                .config()
                .timeout_global(Some(CONNECTION_TIME))
                .build();
            match request.call() {
                Ok(response) if response.status().is_success() => {
                    self.read(BufReader::new(response.into_body().into_reader()), &is_done)?;
                }
                Ok(response) => check_transient(response.status().as_u16().into(), &response)?,
                Err(_) => {}
            }
            thread::sleep(POLL);
        }
        Ok(())
    }

    /// Waits until the events have led to `latest`. Returns the number of all events.
    pub(super) fn catch_up(&mut self, latest: &Accounts) -> Result<u64> {
        let began = Instant::now();
        self.follow(|accounts| accounts == latest || began.elapsed() > PATIENCE)?;
        let accounts = &self.accounts;
        ensure!(
            accounts == latest,
            "the watch ends at {accounts:?}, not at {latest:?}"
        );
        Ok(self.events)
    }

    /// Reads lines until the connection ends. A line that was cut off is ignored.
    fn read(
        &mut self,
        mut stream: impl BufRead,
        is_done: impl Fn(&Accounts) -> bool,
    ) -> Result<()> {
        let mut line = String::new();
        while !is_done(&self.accounts)
            && stream.read_line(&mut line).is_ok()
            && line.ends_with('\n')
        {
            self.apply(&serde_json::from_str(&line)?)?;
            line.clear();
        }
        Ok(())
    }

    fn apply(&mut self, line: &Value) -> Result<()> {
        for event in line["events"].as_array().context("a line has events")? {
            let (key, account) = Account::of_entry(event)?;
            let before = self.accounts.insert(key, account);
            ensure!(
                before.is_some_and(|before| before.writes + 1 == account.writes),
                "the event {event} follows {before:?}"
            );
            self.events += 1;
        }
        line["cursor"]
            .as_str()
            .context("a line has a cursor")?
            .clone_into(&mut self.cursor);
        (line["error"]["status"].as_u64()).map_or(Ok(()), |status| check_transient(status, line))
    }
}

/// Faults explain only server errors. In particular, the cursor is valid on every node.
fn check_transient(status: u64, response: &impl std::fmt::Debug) -> Result<()> {
    ensure!(status >= 500, "the watch is refused: {response:?}");
    Ok(())
}
