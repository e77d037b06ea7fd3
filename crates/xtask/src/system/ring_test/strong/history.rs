//! The reads and the committed writes of the clients, and the check of their strict serializability.
//!
//! An account counts its writes, so every value shows its version. Clients repeat a write until its
//! outcome is known, so every version must have a writer in the history.

use std::ops::Range;
use std::time::Instant;

use anyhow::{Context, Error, Result, ensure};
use ringwood_testkit::serializability::{self, Access, Transaction};

use super::account::Accounts;

#[derive(Default)]
pub(super) struct History(Vec<Entry>);

struct Entry {
    /// The time from the first request to the last response.
    time: Range<Instant>,
    is_write: bool,
    accounts: Accounts,
}

impl History {
    pub(super) fn add_read(&mut self, time: Range<Instant>, accounts: Accounts) {
        self.0.push(Entry {
            time,
            is_write: false,
            accounts,
        });
    }

    pub(super) fn add_write(&mut self, time: Range<Instant>, accounts: Accounts) {
        self.0.push(Entry {
            time,
            is_write: true,
            accounts,
        });
    }

    /// Moves the entries of `other` into this history.
    pub(super) fn append(&mut self, other: &mut Self) {
        self.0.append(&mut other.0);
    }

    /// Checks the history against the final state, and returns the number of its transactions.
    pub(super) fn check(&self, latest: &Accounts) -> Result<usize> {
        let writes = self.0.iter().filter(|entry| entry.is_write);
        let committed: usize = writes.map(|entry| entry.accounts.len()).sum();
        let stored: u64 = latest.values().map(|account| account.writes).sum();
        ensure!(
            stored == committed as u64,
            "{committed} writes were committed, but {stored} are stored"
        );

        let origin = self.0.iter().map(|entry| entry.time.start).min();
        let origin = origin.context("the history is empty")?;
        let numbered = (0..).zip(&self.0);
        let transactions = numbered.map(|(id, entry)| entry.to_transaction(id, origin));
        let transactions: Vec<_> = transactions.collect::<Result<_>>()?;
        let versions = latest.iter().map(|(key, one)| (key.as_str(), one.writes));
        serializability::check(&transactions, &versions.collect()).map_err(Error::msg)?;
        Ok(transactions.len())
    }
}

impl Entry {
    fn to_transaction(&self, id: u32, origin: Instant) -> Result<Transaction<&str>> {
        let micros = |at: Instant| u64::try_from((at - origin).as_micros());
        let access = if self.is_write {
            Access::Wrote
        } else {
            Access::Read
        };
        let accesses = (self.accounts.iter()).map(|(key, one)| access(key.as_str(), one.writes));
        Ok(Transaction {
            id,
            began: micros(self.time.start)?,
            ended: Some(micros(self.time.end)?),
            accesses: accesses.collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::super::account::Account;
    use super::*;

    #[test]
    fn outdated_reads_and_unreported_writes_are_rejected() {
        let origin = Instant::now();
        let at = |second| origin + Duration::from_secs(second);
        let state = |writes| Accounts::from([("a".to_owned(), Account { writes, balance: 0 })]);
        let mut history = History::default();
        history.add_write(at(0)..at(2), state(1));
        history.add_read(at(1)..at(3), state(0));
        assert!(history.check(&state(1)).is_ok() && history.check(&state(2)).is_err());
        history.add_read(at(3)..at(4), state(0));
        assert!(history.check(&state(1)).is_err());
    }
}
