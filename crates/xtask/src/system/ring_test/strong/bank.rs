//! Transfers between accounts, which mostly belong to different shards, and audits of their total.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::super::requests::{Reply, Requests};
use super::NAMESPACE;
use super::account::{self, Account, Accounts, OPENING_BALANCE};
use crate::draw::Draw;

const ACCOUNTS: u32 = 12;

pub(super) fn keys() -> impl Iterator<Item = String> {
    (0..ACCOUNTS).map(|number| format!("account-{number}"))
}

/// Audits all accounts or makes a transfer. Returns whether a transfer was committed.
pub(super) fn act(requests: &mut Requests, draw: &mut Draw) -> Result<bool> {
    let mut keys: Vec<_> = keys().collect();
    if draw.below(5) == 0 {
        if let Some(entries) = read(requests, &keys)? {
            check_total(
                &entries
                    .iter()
                    .map(Account::of_entry)
                    .collect::<Result<_>>()?,
            )?;
        }
        return Ok(false);
    }
    let pair = [(); 2].map(|()| keys.swap_remove(draw.index(keys.len())));
    let Some(entries) = read(requests, &pair)? else {
        return Ok(false);
    };
    let amount = 1 + draw.below(100).cast_signed();
    let (mut conditions, mut puts) = (Vec::new(), Vec::new());
    for (entry, amount) in entries.iter().zip([-amount, amount]) {
        let (key, account) = Account::of_entry(entry)?;
        conditions.push(json!({ "key": key, "revision": entry["revision"] }));
        puts.push(account.plus(amount).put(&key));
    }
    account::transact(requests, draw, &json!({ "if": conditions, "then": puts }))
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

fn check_total(accounts: &Accounts) -> Result<()> {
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
fn read(requests: &mut Requests, keys: &[String]) -> Result<Option<Vec<Value>>> {
    let gets: Vec<_> = (keys.iter().map(|key| json!({ "op": "get", "key": key }))).collect();
    let path = format!("{NAMESPACE}/txn?encoding=utf8");
    let Reply::Done(told) = requests.post(&path, &json!({ "then": gets })) else {
        return Ok(None);
    };
    let reply: Value = serde_json::from_str(&told.body)?;
    let results = reply["results"]
        .as_array()
        .context("a transaction has results")?;
    Ok(Some(results.clone()))
}
