//! A client that times writes to all shards, and repeats earlier writes with their idempotency keys.
//!
//! It is the only writer of many accounts. Their keys lie between those of the bank, so that ranges
//! divide the bank too. The longest write during a round of splits, with its retries, is the pause.

use std::ops::Range;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use fastrand::Rng;
use serde_json::json;

use super::super::account::{self, Account, OPENING_BALANCE};
use super::super::history::History;
use super::super::{NAMESPACE, bank};
use crate::system::ring_test::cluster::Urls;
use crate::system::ring_test::requests::{Reply, Requests};

const KEYS_PER_BANK_ACCOUNT: u32 = 250;
/// The age up to which a write is repeated. The server keeps its idempotency key for longer.
const REPLAY_WITHIN: Duration = Duration::from_secs(120);

pub(super) struct Probe {
    requests: Requests,
    draw: Rng,
    accounts: Vec<(String, Account)>,
    writes: Vec<Write>,
    pub(super) history: History,
    /// The number of repeated writes that returned their first response.
    pub(super) replays: u64,
}

/// A committed write.
struct Write {
    time: Range<Instant>,
    idempotency_key: String,
    request: String,
    response: String,
}

pub(super) fn keys() -> Vec<String> {
    let following = |key| (0..KEYS_PER_BANK_ACCOUNT).map(move |number| format!("{key}-{number}"));
    bank::keys().flat_map(following).collect()
}

impl Probe {
    pub(super) fn new(urls: &Urls, mut draw: Rng) -> Self {
        let opened = Account {
            writes: 0,
            balance: OPENING_BALANCE,
        };
        Self {
            requests: Requests::new(urls.clone(), draw.fork()),
            draw,
            accounts: keys().into_iter().map(|key| (key, opened)).collect(),
            writes: Vec::new(),
            history: History::default(),
            replays: 0,
        }
    }

    pub(super) fn step(&mut self) -> Result<()> {
        self.write()?;
        if self.draw.u64(..10) == 0 {
            self.replay()?;
        }
        thread::sleep(Duration::from_millis(1));
        self.requests.check_understood()
    }

    /// Returns the duration of the longest write that overlaps `period`.
    pub(super) fn longest_write(&self, period: &Range<Instant>) -> Duration {
        let times = self.writes.iter().map(|write| &write.time);
        let within = times.filter(|time| time.start < period.end && period.start < time.end);
        within
            .map(|time| time.end - time.start)
            .max()
            .unwrap_or_default()
    }

    fn write(&mut self) -> Result<()> {
        let index = self.draw.usize(..self.accounts.len());
        let (key, account) = &mut self.accounts[index];
        *account = account.plus(0);
        let request = json!({ "then": [account.put(key)] }).to_string();
        let (idempotency_key, began) = (format!("{key} {}", account.writes), Instant::now());
        let response =
            account::until_done(|| send(&mut self.requests, &idempotency_key, &request))?.body;
        let time = began..Instant::now();
        self.history
            .add_write(time.clone(), [(key.clone(), *account)].into());
        self.writes.push(Write {
            time,
            idempotency_key,
            request,
            response,
        });
        Ok(())
    }

    /// Repeats a write. An ancestor of the key's present shard has usually applied it.
    fn replay(&mut self) -> Result<()> {
        let write = &self.writes[self.draw.usize(..self.writes.len())];
        if write.time.start.elapsed() < REPLAY_WITHIN
            && let Reply::Done(told) =
                send(&mut self.requests, &write.idempotency_key, &write.request)
        {
            ensure!(
                told.body == write.response,
                "the retry of {} returns {}",
                write.response,
                told.body
            );
            self.replays += 1;
        }
        Ok(())
    }
}

fn send(requests: &mut Requests, idempotency_key: &str, body: &str) -> Reply {
    let path = format!("{NAMESPACE}/txn?encoding=utf8");
    requests.send("POST", &path, &[("idempotency-key", idempotency_key)], body)
}
