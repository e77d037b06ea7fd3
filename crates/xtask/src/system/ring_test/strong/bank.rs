//! Transfers between accounts, which mostly belong to different shards, and audits of their total.

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use fastrand::Rng;
use serde_json::{Value, json};

use super::super::requests::{Reply, Requests};
use super::NAMESPACE;
use super::account::{self, Account, Accounts, OPENING_BALANCE, PREFIX};
use super::history::History;

const ACCOUNTS: u32 = 12;

pub(super) fn keys() -> impl Iterator<Item = String> {
    (0..ACCOUNTS).map(|number| format!("{PREFIX}{number}"))
}

/// Audits all accounts or makes a transfer. Returns whether a transfer was committed.
pub(super) fn act(requests: &mut Requests, draw: &mut Rng, history: &mut History) -> Result<bool> {
    let mut keys: Vec<_> = keys().collect();
    if draw.u64(..5) == 0 {
        if let Some(entries) = read(requests, &keys, history)? {
            check_total(&parse(&entries)?)?;
        }
        return Ok(false);
    }
    let pair = [(); 2].map(|()| keys.swap_remove(draw.usize(..keys.len())));
    let Some(entries) = read(requests, &pair, history)? else {
        return Ok(false);
    };
    let amount = 1 + draw.u64(..100).cast_signed();
    let (mut conditions, mut written) = (Vec::new(), Accounts::new());
    for (entry, amount) in entries.iter().zip([-amount, amount]) {
        let (key, account) = Account::of_entry(entry)?;
        conditions.push(json!({ "key": key, "revision": entry["revision"] }));
        written.insert(key, account.plus(amount));
    }
    let puts = Vec::from_iter(written.iter().map(|(key, account)| account.put(key)));
    let (began, body) = (Instant::now(), json!({ "if": conditions, "then": puts }));
    let is_committed = account::transact(requests, draw, &body)?;
    if is_committed {
        history.add_write(began..Instant::now(), written);
    }
    Ok(is_committed)
}

/// Checks the final state: the total is unchanged, and each transfer wrote two accounts.
pub(super) fn check(accounts: &Accounts, transfers: u64) -> Result<()> {
    check_total(accounts)?;
    let writes: u64 = own(accounts).map(|account| account.writes).sum();
    ensure!(
        writes == 2 * transfers,
        "{transfers} transfers made {writes} writes: {accounts:?}"
    );
    Ok(())
}

pub(super) fn check_total(accounts: &Accounts) -> Result<()> {
    let total: i64 = own(accounts).map(|account| account.balance).sum();
    ensure!(
        total == i64::from(ACCOUNTS) * OPENING_BALANCE,
        "the total has changed to {total}: {accounts:?}"
    );
    Ok(())
}

fn own(accounts: &Accounts) -> impl Iterator<Item = &Account> {
    keys().filter_map(|key| accounts.get(&key))
}

/// Reads keys in one transaction. Returns `None` if the request fails.
fn read(
    requests: &mut Requests,
    keys: &[String],
    history: &mut History,
) -> Result<Option<Vec<Value>>> {
    let gets: Vec<_> = (keys.iter().map(|key| json!({ "op": "get", "key": key }))).collect();
    let path = format!("{NAMESPACE}/txn?encoding=utf8");
    let began = Instant::now();
    let Reply::Done(told) = requests.post(&path, &json!({ "then": gets })) else {
        return Ok(None);
    };
    let reply: Value = serde_json::from_str(&told.body)?;
    let results = reply["results"]
        .as_array()
        .context("a transaction has results")?;
    history.add_read(began..Instant::now(), parse(results)?);
    Ok(Some(results.clone()))
}

fn parse(entries: &[Value]) -> Result<Accounts> {
    entries.iter().map(Account::of_entry).collect()
}
