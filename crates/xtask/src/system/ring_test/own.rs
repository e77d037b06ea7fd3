//! The workload on keys with a single writer: single requests, batches and scans at every
//! consistency level.

use std::ops::Range;

use anyhow::{Context, Result, bail, ensure};
use fastrand::Rng;
use serde_json::{Value, json};

use super::clock::{Millis, now};
use super::history::{Asked, Found, History, Written};
use super::requests::{Level, Outcome, Reply, Requests};
use super::walk::Walk;

/// The hot keys. There are few, so each is written often.
const BUSY: Range<usize> = 0..40;
/// The only keys chosen for writes at level `one`, after which few guarantees hold.
const WEAK: Range<usize> = BUSY.end..48;
/// Keys that are left idle after each write, so that they can expire and scans must find them.
const CALM: Range<usize> = WEAK.end..72;
const LEFT_ALONE: Millis = 15_000;
/// The number of attempts for a scan page, each on a random node.
const PAGE_TRIES: usize = 3;

pub(super) struct Own {
    /// The prefix of this client's keys.
    prefix: String,
    draw: Rng,
    /// The number of the last value written.
    number: u64,
    keys: Vec<History>,
}

/// An item of a batch: a key, and the write or `None` for a read.
type Item = (usize, Option<Written>);

impl Own {
    pub(super) const KEYS: usize = CALM.end;

    pub(super) fn new(client: u64, draw: Rng) -> Self {
        Self {
            prefix: format!("client{client}-key"),
            draw,
            number: 0,
            keys: (0..Self::KEYS).map(|_| History::default()).collect(),
        }
    }

    pub(super) fn name(&self, key: usize) -> String {
        format!("{}{key:02}", self.prefix)
    }

    /// Performs one random operation.
    pub(super) fn act(&mut self, requests: &mut Requests) -> Result<()> {
        let level = self.level();
        match self.draw.u64(..32) {
            0 => {
                self.scan(level, true, requests)?;
            }
            1..=3 => self.batch(level, requests)?,
            4..=17 => self.write(level, requests),
            _ => {
                let key = self.draw.usize(..Self::KEYS);
                self.read(key, level, requests)?;
            }
        }
        Ok(())
    }

    fn level(&mut self) -> Level {
        match self.draw.u64(..6) {
            0 => Level::One,
            1 => Level::All,
            _ => Level::Quorum,
        }
    }

    /// Draws a key that may be written at `level`, and a write for it.
    fn change(&mut self, level: Level) -> (usize, Written) {
        let key = self.draw.usize(..Self::KEYS);
        let rests = CALM.contains(&key) && now() < self.keys[key].written_at() + LEFT_ALONE;
        let key = match level {
            Level::One => WEAK.start + key % WEAK.len(),
            _ if rests => self.draw.usize(..BUSY.end),
            _ => key,
        };
        self.number += 1;
        let written = match self.draw.u64(..12) {
            0 | 1 => Written::Delete,
            2 | 3 if CALM.contains(&key) => Written::Put(self.number, Some(1)),
            4 => Written::Put(self.number, Some(1 + self.draw.u64(..14))),
            5 => Written::Put(self.number, Some(3600)),
            _ => Written::Put(self.number, None),
        };
        (key, written)
    }

    /// Returns a value that starts with `number` and has up to 3,000 bytes of padding.
    fn value(&mut self, number: u64) -> String {
        format!("{number} {}", "x".repeat(self.draw.usize(..3000)))
    }

    fn write(&mut self, level: Level, requests: &mut Requests) {
        let (key, written) = self.change(level);
        let path = format!("/kv/{}", self.name(key));
        let (what, method, path, body) = match written {
            Written::Put(number, None) => ("put", "PUT", path, self.value(number)),
            Written::Put(number, Some(ttl)) => {
                let path = format!("{path}?ttl={ttl}");
                ("put with ttl", "PUT", path, self.value(number))
            }
            Written::Delete => ("delete", "DELETE", path, String::new()),
        };
        let (reply, asked) = timed(level, || requests.at(level, what, method, &path, body));
        self.keys[key].wrote(written, asked, reply.outcome());
    }

    /// Reads a key and checks the result. Returns false if the request failed.
    pub(super) fn read(&self, key: usize, level: Level, requests: &mut Requests) -> Result<bool> {
        let path = format!("/v1/kv/{}?encoding=utf8", self.name(key));
        let (reply, asked) = timed(level, || requests.at(level, "get", "GET", &path, ()));
        let read = match reply {
            Reply::ConditionFailed | Reply::Failed(_) => return Ok(false),
            Reply::Missing(_) => None,
            Reply::Done(told) => Some(found(&serde_json::from_str(&told.body)?)?),
        };
        self.check(key, read, asked)?;
        Ok(true)
    }

    fn check(&self, key: usize, read: Option<Found>, asked: Asked) -> Result<()> {
        let history = &self.keys[key];
        ensure!(
            history.allows(read, asked),
            "{} reads {read:?} when {asked:?}, and holds {history:?}",
            self.name(key)
        );
        Ok(())
    }

    /// Sends a batch of puts, deletes and gets, some for the same key. They must take effect in
    /// order.
    fn batch(&mut self, level: Level, requests: &mut Requests) -> Result<()> {
        let mut items: Vec<Item> = Vec::new();
        for _ in 0..2 + self.draw.u64(..8) {
            let (key, written) = self.change(level);
            let before = items.last().map(|&(key, _)| key);
            let key = before.filter(|_| self.draw.u64(..3) == 0).unwrap_or(key);
            items.push((key, (self.draw.u64(..3) > 0).then_some(written)));
        }
        let body: Vec<_> = items.iter().map(|&item| self.item(item)).collect();
        let body = json!({ "items": body }).to_string();
        let path = "/v1/batch?encoding=utf8";
        let (reply, asked) = timed(level, || requests.at(level, "batch", "POST", path, body));
        let Reply::Done(told) = reply else {
            for (key, written) in items {
                if let Some(written) = written {
                    self.keys[key].wrote(written, asked, reply.outcome());
                }
            }
            return Ok(());
        };
        let body: Value = serde_json::from_str(&told.body)?;
        let results = body["results"].as_array().context("a batch has results")?;
        ensure!(results.len() == items.len(), "{items:?} got {body}");
        for (&item, result) in items.iter().zip(results) {
            let taken = self.take_result(item, result, asked);
            taken.with_context(|| format!("in the batch {items:?}"))?;
        }
        Ok(())
    }

    fn item(&mut self, (key, written): Item) -> Value {
        let key = self.name(key);
        match written {
            None => json!({ "op": "get", "key": key }),
            Some(Written::Delete) => json!({ "op": "delete", "key": key }),
            Some(Written::Put(number, ttl)) => {
                json!({ "op": "put", "key": key, "value": self.value(number), "ttl": ttl })
            }
        }
    }

    fn take_result(&mut self, (key, written): Item, result: &Value, asked: Asked) -> Result<()> {
        ensure!(result["key"] == self.name(key), "out of order: {result}");
        match (written, result["status"].as_str().unwrap_or_default()) {
            (None, "failed") => {}
            (None, "missing") => self.check(key, None, asked)?,
            (None, "found") => self.check(key, Some(found(result)?), asked)?,
            (Some(written), "failed") => self.keys[key].wrote(written, asked, Outcome::of(result)),
            (Some(written @ Written::Put(..)), "stored")
            | (Some(written @ Written::Delete), "deleted") => {
                self.keys[key].wrote(written, asked, Outcome::Applied);
            }
            _ => bail!("{written:?} is answered by {result}"),
        }
        Ok(())
    }

    /// Scans all of the client's keys, requesting each page from a random node. If `writes` is set,
    /// writes between the pages. Returns whether the scan completed.
    pub(super) fn scan(
        &mut self,
        level: Level,
        writes: bool,
        requests: &mut Requests,
    ) -> Result<bool> {
        let is_reverse = self.draw.u64(..3) == 0;
        let range = format!(
            "/v1/kv?prefix={}&reverse={is_reverse}&encoding=utf8",
            self.prefix
        );
        let mut walk = Walk::new(Self::KEYS, is_reverse);
        let mut cursor = String::new();
        loop {
            let limit = 1 + self.draw.usize(..40);
            let path = format!("{range}&limit={limit}{cursor}");
            let ask = |_| match timed(level, || requests.at(level, "page", "GET", &path, ())) {
                (Reply::Done(told), asked) => Some((told, asked)),
                _ => None,
            };
            let Some((told, asked)) = (0..PAGE_TRIES).find_map(ask) else {
                return Ok(false);
            };
            let page: Value = serde_json::from_str(&told.body)?;
            let taken = self.take_page(&page, limit, asked, &mut walk);
            taken.with_context(|| format!("in the page {path}, when {asked:?}"))?;
            match page["cursor"].as_str() {
                Some(next) => cursor = format!("&cursor={next}"),
                None => return Ok(true),
            }
            if writes {
                let level = self.level();
                self.write(level, requests);
            }
        }
    }

    fn take_page(&self, page: &Value, limit: usize, asked: Asked, walk: &mut Walk) -> Result<()> {
        let items = page["items"].as_array().context("a page has items")?;
        ensure!(items.len() <= limit, "{} items", items.len());
        let mut listed = Vec::new();
        for item in items {
            let key = (0..Self::KEYS).find(|&key| item["key"] == self.name(key));
            let key = key.with_context(|| format!("{} is not of the range", item["key"]))?;
            self.check(key, Some(found(item)?), asked)?;
            listed.push(key);
        }
        let may_be_missing = |key: usize| self.keys[key].allows(None, asked);
        let walked = walk.page(&listed, page["cursor"].is_null(), may_be_missing);
        walked.with_context(|| format!("it lists {listed:?}"))
    }

    /// Checks that a read at `all` returns a write acknowledged at `one`. This holds while no
    /// replica moves or loses its disk. Returns false if a request failed.
    pub(super) fn write_one_read_all(&mut self, requests: &mut Requests) -> Result<bool> {
        self.number += 1;
        let path = format!("/kv/{}-of-{}", self.number, self.prefix);
        let value = self.value(self.number);
        let written = requests.at(Level::One, "put", "PUT", &path, value.clone());
        if written.outcome() != Outcome::Applied {
            return Ok(false);
        }
        let read = match requests.at(Level::All, "get", "GET", &path, ()) {
            Reply::ConditionFailed | Reply::Failed(_) => return Ok(false),
            Reply::Missing(_) => None,
            Reply::Done(told) => Some(told.body),
        };
        ensure!(read == Some(value), "{path} reads {read:?}");
        Ok(true)
    }
}

fn timed(level: Level, ask: impl FnOnce() -> Reply) -> (Reply, Asked) {
    let sent = now();
    let reply = ask();
    let ended = now();
    (reply, Asked { level, sent, ended })
}

/// Parses the value in a get response, a scan item or a batch result.
fn found(entry: &Value) -> Result<Found> {
    let value = entry["value"].as_str();
    let number = value.and_then(|value| value.split(' ').next()?.parse().ok());
    Ok(Found {
        number: number.with_context(|| format!("nobody has written {entry}"))?,
        expires_at: entry["expires_at"].as_u64(),
    })
}
