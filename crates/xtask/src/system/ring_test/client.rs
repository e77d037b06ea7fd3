//! A ring test client. It reads and writes its own keys and the shared keys on random nodes, and
//! checks each response against the models.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result};
use fastrand::Rng;

use super::cluster::Urls;
use super::own::Own;
use super::requests::{Counts, Level, Requests};
use super::shared::{Party, Shared};

/// The number of attempts for each final read, when at most one node is down.
const TRIES: usize = 20;

pub(super) struct Client<'a> {
    requests: Requests,
    draw: Rng,
    own: Own,
    party: Party<'a>,
}

impl<'a> Client<'a> {
    pub(super) fn new(number: u64, urls: &Urls, shared: &'a Shared, seed: u64) -> Self {
        let draw = |what: u64| Rng::with_seed(seed ^ (4 * number + what) << 32);
        Self {
            requests: Requests::new(urls.clone(), draw(1)),
            draw: draw(2),
            own: Own::new(number, draw(3)),
            party: Party::new(shared, draw(4)),
        }
    }

    pub(super) fn counts(&self) -> &Counts {
        self.requests.counts()
    }

    /// Sends random requests until `ended` is set.
    pub(super) fn work(&mut self, ended: &AtomicBool) -> Result<()> {
        while !ended.load(Ordering::Relaxed) {
            match self.draw.u64(..8) {
                0..=4 => self.own.act(&mut self.requests)?,
                _ => self.party.act(&mut self.requests)?,
            }
            self.requests.check_understood()?;
        }
        Ok(())
    }

    /// Checks the client's keys at levels `one` and `all`. The cluster must be fully healthy.
    pub(super) fn check_levels(&mut self) -> Result<()> {
        let answered = persist(|| self.own.write_one_read_all(&mut self.requests));
        answered.context("what is written at one cannot be read at all")?;
        self.check_own(Level::One)?;
        self.check_own(Level::All)
    }

    /// Reads every key and returns their number. Every read must succeed.
    pub(super) fn check(&mut self) -> Result<usize> {
        self.check_own(Level::Quorum)?;
        for key in 0..Party::KEYS {
            let answered = persist(|| self.party.read(key, &mut self.requests));
            answered.with_context(|| format!("shared key {key} cannot be read"))?;
        }
        Ok(Own::KEYS + Party::KEYS)
    }

    fn check_own(&mut self, level: Level) -> Result<()> {
        for key in 0..Own::KEYS {
            let answered = persist(|| self.own.read(key, level, &mut self.requests));
            answered.with_context(|| format!("{} cannot be read", self.own.name(key)))?;
        }
        let answered = persist(|| self.own.scan(level, false, &mut self.requests));
        self.requests.check_understood()?;
        answered.context("a client's keys cannot be listed")
    }

    /// Returns the names of the client's own keys.
    pub(super) fn names(&self) -> impl Iterator<Item = String> {
        (0..Own::KEYS).map(|key| self.own.name(key))
    }
}

/// Retries a read until it succeeds, up to `TRIES` times.
fn persist(mut read: impl FnMut() -> Result<bool>) -> Result<()> {
    for _ in 0..TRIES {
        if read()? {
            return Ok(());
        }
        thread::sleep(Duration::from_millis(250));
    }
    anyhow::bail!("no node answers")
}
