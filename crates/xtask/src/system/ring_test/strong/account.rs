//! The values of the strong test, and the requests that all its clients use.
//!
//! Every key, including the counter, holds an account that counts its own writes. A lost, repeated
//! or unreported write therefore shows in the next value.

use std::collections::BTreeMap;
use std::fmt;
use std::thread;
use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};
use fastrand::Rng;
use ringwood_testkit::wait;
use serde_json::{Value, json};

use super::super::cluster::{PATIENCE, POLL};
use super::super::requests::{Outcome, Reply, Requests, Told};
use super::NAMESPACE;

/// The prefix of the keys of all accounts.
pub(super) const PREFIX: &str = "account-";
/// The balance with which every account is opened.
pub(super) const OPENING_BALANCE: i64 = 1000;

/// The value of a key. Its text is the two numbers, separated by a space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Account {
    /// The number of writes since the account was opened.
    pub(super) writes: u64,
    pub(super) balance: i64,
}

/// Accounts by key.
pub(super) type Accounts = BTreeMap<String, Account>;

impl Account {
    pub(super) fn parse(text: &str) -> Result<Self> {
        let numbers = text.split_once(' ');
        let (writes, balance) = numbers.with_context(|| format!("{text:?} is not an account"))?;
        Ok(Self {
            writes: writes.parse()?,
            balance: balance.parse()?,
        })
    }

    /// Parses the key and the value of a JSON entry that has the encoding `utf8`.
    pub(super) fn of_entry(entry: &Value) -> Result<(String, Self)> {
        let fields = entry["key"].as_str().zip(entry["value"].as_str());
        let (key, value) = fields.with_context(|| format!("{entry} lacks a key or a value"))?;
        Ok((key.to_owned(), Self::parse(value)?))
    }

    /// Returns the account after one more write, which adds `amount`.
    pub(super) const fn plus(self, amount: i64) -> Self {
        Self {
            writes: self.writes + 1,
            balance: self.balance + amount,
        }
    }

    /// Returns the operation of a transaction that stores this account.
    pub(super) fn put(self, key: &str) -> Value {
        json!({ "op": "put", "key": key, "value": self.to_string() })
    }
}

impl fmt::Display for Account {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.writes, self.balance)
    }
}

/// Opens the accounts with `keys` in one transaction.
pub(super) fn open_all(
    requests: &mut Requests,
    draw: &mut Rng,
    keys: impl Iterator<Item = String>,
) -> Result<()> {
    let account = Account {
        writes: 0,
        balance: OPENING_BALANCE,
    };
    let puts: Vec<_> = keys.map(|key| account.put(&key)).collect();
    while !transact(requests, draw, &json!({ "then": puts }))? {
        thread::sleep(POLL);
    }
    Ok(())
}

/// Reads all accounts of the namespace at the path `namespace` from one snapshot. Also returns the
/// cursor from which a watch continues.
pub(super) fn scan(requests: &mut Requests, namespace: &str) -> Result<(Accounts, String)> {
    let first = format!("{namespace}/kv?encoding=utf8&snapshot=true&limit=500&prefix={PREFIX}");
    let (mut path, mut accounts, began) = (first.clone(), Accounts::new(), Instant::now());
    loop {
        let Reply::Done(told) = requests.get(&path) else {
            requests.check_understood()?;
            ensure!(began.elapsed() < PATIENCE, "the scan keeps failing");
            thread::sleep(POLL);
            // The snapshot may be lost.
            (path, accounts) = (first.clone(), Accounts::new());
            continue;
        };
        let page: Value = serde_json::from_str(&told.body)?;
        for entry in page["items"].as_array().context("a page has items")? {
            let (key, account) = Account::of_entry(entry)?;
            ensure!(
                accounts.keys().next_back() < Some(&key),
                "the scan returns {key} out of order"
            );
            accounts.insert(key, account);
        }
        let Some(next) = page["cursor"].as_str() else {
            let cursor = page["watch_cursor"].as_str();
            return Ok((
                accounts,
                cursor.context("a page has a watch cursor")?.to_owned(),
            ));
        };
        path = format!("{first}&cursor={next}");
    }
}

/// Runs a transaction that writes, and returns whether it was committed.
pub(super) fn transact(requests: &mut Requests, draw: &mut Rng, body: &Value) -> Result<bool> {
    let path = format!("{NAMESPACE}/txn?encoding=utf8");
    let send = |key: (&str, &str)| requests.send("POST", &path, &[key], body.to_string());
    match until_known(draw, send)? {
        Some(told) => Ok(serde_json::from_str::<Value>(&told.body)?["succeeded"] == true),
        None => Ok(false),
    }
}

/// Repeats a write with one idempotency key until its outcome is known. `send` gets the header with
/// that key. Returns `None` if the write was not applied.
pub(super) fn until_known(
    draw: &mut Rng,
    mut send: impl FnMut((&str, &str)) -> Reply,
) -> Result<Option<Told>> {
    let (key, began) = (draw.u64(..).to_string(), Instant::now());
    let mut may_be_applied = false;
    loop {
        match send(("idempotency-key", &key)) {
            Reply::Done(told) => return Ok(Some(told)),
            Reply::Missing(_) | Reply::ConditionFailed => return Ok(None),
            // Such an error covers only its own attempt.
            Reply::Failed(Outcome::NotApplied) if !may_be_applied => return Ok(None),
            Reply::Failed(_) => may_be_applied = true,
        }
        ensure!(
            began.elapsed() < PATIENCE,
            "the outcome of a write stays unknown"
        );
        thread::sleep(POLL);
    }
}

/// Repeats a request that is safe to repeat until it succeeds.
pub(super) fn until_done(mut send: impl FnMut() -> Reply) -> Result<Told> {
    wait::retry(PATIENCE, POLL / 10, || match send() {
        Reply::Done(told) => Ok(told),
        _ => bail!("a request keeps failing"),
    })
}
