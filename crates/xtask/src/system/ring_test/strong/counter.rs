//! A counter that all its clients increment with a get and a put with `If-Match`.

use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};
use fastrand::Rng;

use super::super::requests::{Reply, Requests};
use super::NAMESPACE;
use super::account::{self, Account, Accounts};
use super::history::History;

pub(super) const KEY: &str = "account-counter";

/// Tries to increment the counter, and returns whether that succeeded.
pub(super) fn increment(
    requests: &mut Requests,
    draw: &mut Rng,
    history: &mut History,
) -> Result<bool> {
    let path = format!("{NAMESPACE}/raw/{KEY}");
    let replica = ["leader", "follower"][draw.usize(..2)];
    let began = Instant::now();
    let told = match requests.get(&format!("{path}?read={replica}")) {
        Reply::Done(told) => told,
        Reply::Missing(_) => bail!("the counter is gone"),
        Reply::ConditionFailed | Reply::Failed(_) => return Ok(false),
    };
    let revision = told.etag.context("a value has an ETag")?;
    let read = Account::parse(&told.body)?;
    history.add_read(began..Instant::now(), [(KEY.to_owned(), read)].into());
    let (began, written) = (Instant::now(), read.plus(0));
    let next = written.to_string();
    let send =
        |key: (&str, &str)| requests.send("PUT", &path, &[key, ("if-match", &revision)], &next);
    let is_committed = account::until_known(draw, send)?.is_some();
    if is_committed {
        history.add_write(began..Instant::now(), [(KEY.to_owned(), written)].into());
    }
    Ok(is_committed)
}

/// Checks that the final value equals the number of successful increments.
pub(super) fn check(accounts: &Accounts, increments: u64) -> Result<()> {
    let value = accounts.get(KEY).context("the counter is gone")?.writes;
    ensure!(
        value == increments,
        "the counter is {value} after {increments} increments"
    );
    Ok(())
}
