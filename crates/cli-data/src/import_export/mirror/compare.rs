//! Walks both sides in key order, and corrects each key of the destination that differs.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use ringwood_api::error::Code;
use ringwood_api::json::EntryReply;
use ringwood_cli_core::ui::human;

use super::delivered::Delivered;
use super::link::{Differences, Link, Walk};
use super::monitor::Phase;
use super::position::Doubt;
use super::side::{Kind, Scan, key_of};
use super::write::States;
use crate::import_export::import::now_ms;
use crate::import_export::term::refusal;

/// A key that expires within this time may be missing on either side, in milliseconds.
const EXPIRY_MARGIN_MS: u64 = 5000;
/// The time after which a walk of `--all` leaves its thread to another namespace.
const TURN: Duration = Duration::from_secs(3);

/// The unfinished rest of one side.
struct Rest<'a> {
    /// `None` for a side that is known to have no further keys.
    scan: Option<Scan<'a>>,
    /// The keys that have been read. After a [`fill`](Self::fill), it is empty only at the end.
    page: VecDeque<(Vec<u8>, EntryReply)>,
}

impl<'a> Rest<'a> {
    const fn new(scan: Option<Scan<'a>>) -> Self {
        let page = VecDeque::new();
        Self { scan, page }
    }

    /// Returns whether it has read another page.
    fn fill(&mut self) -> Result<bool> {
        let Some(scan) = self.scan.as_mut().filter(|_| self.page.is_empty()) else {
            return Ok(false);
        };
        for entry in scan.next_with_leased()?.unwrap_or_default() {
            self.page.push_back((key_of(&entry)?, entry));
        }
        Ok(!self.page.is_empty())
    }

    fn take_through(&mut self, last: &[u8]) -> impl Iterator<Item = (Vec<u8>, EntryReply)> {
        let count = self.page.partition_point(|(key, _)| &key[..] <= last);
        self.page.drain(..count)
    }
}

impl Link {
    /// Makes the destination equal to the source, and returns the differences that it has found.
    pub(crate) fn compare(&mut self) -> Result<Differences> {
        if let Some(receipt) = self.receipt.take() {
            let (source, destination) = (self.source.clone(), self.destination.clone());
            let is_equal = receipt.verify(&source, &destination, |count| {
                self.status.compared = count;
                self.save_if_due()?;
                self.report(Phase::Comparing)
            });
            if is_equal.context("cannot compare both sides")? {
                self.check_source()?;
                return Ok(Differences::default());
            }
        }
        self.walk = None;
        self.finish_walk(Phase::Comparing)
    }

    /// Compares both sides if other clients may have written the destination, because an earlier mirror
    /// left it as a primary. The feed does not correct such writes.
    ///
    /// # Errors
    /// Also if the destination has keys that the source lacks.
    pub(crate) fn compare_if_shared(&mut self) -> Result<()> {
        if self.position.may_delete {
            return Ok(());
        }
        let Differences { corrected, spared } = self.compare()?;
        if corrected > 0 {
            let count = human::count(corrected);
            let warning = format!("keys that differed and were copied again: {count}");
            self.monitor.warn(&warning);
        }
        if spared > 0 {
            return Err(refusal(
                Code::NamespaceNotEmpty,
                format!("keys that only the standby has: {}", human::count(spared)),
                "write those keys to the source, or run the mirror once with --replace, which deletes them",
            ));
        }
        self.position.may_delete = true;
        self.save()
    }

    /// Copies the keys without the feed. It continues after the last key of the position.
    pub(super) fn copy_once(&mut self) -> Result<()> {
        self.finish_walk(Phase::Copying)?;
        self.complete_first_copy()
    }

    fn finish_walk(&mut self, phase: Phase) -> Result<Differences> {
        loop {
            if let Some(differences) = self.continue_walk(phase)? {
                return Ok(differences);
            }
        }
    }

    /// Begins or continues a walk. Returns `None` if it is not finished.
    pub(super) fn continue_walk(&mut self, phase: Phase) -> Result<Option<Differences>> {
        let mut walk = self.walk.take().unwrap_or_else(|| self.begin_walk(phase));
        if !self.walk_pages(&mut walk, phase)? {
            self.walk = Some(walk);
            return Ok(None);
        }
        self.check_source()?;
        self.delivered = Delivered::default();
        self.position.last_key = None;
        self.position.needs_comparison = false;
        self.save()?;
        Ok(Some(walk.differences))
    }

    fn begin_walk(&mut self, phase: Phase) -> Walk {
        self.delivered = Delivered::during_walk();
        self.status.compared = 0;
        self.status.leased = 0;
        self.first_leased = None;
        Walk {
            last_key: self
                .position
                .last_key
                .clone()
                .filter(|_| phase == Phase::Copying),
            ..Walk::default()
        }
    }

    /// Scans from the walk's last key. Returns whether it has reached the end.
    fn walk_pages(&mut self, walk: &mut Walk, phase: Phase) -> Result<bool> {
        let began = Instant::now();
        let (from, to) = (self.source.clone(), self.destination.clone());
        let is_fresh = self.receipt.is_some();
        let mut source = Rest::new(Some(from.scan(false, walk.last_key.clone())));
        let mut destination = Rest::new((!is_fresh).then(|| to.scan(false, walk.last_key.clone())));
        // The scan of the destination names the term in which it began.
        let is_in_term =
            |link: &Self| link.destination.client.options().term == to.client.options().term;
        loop {
            self.report(phase)?;
            if source.fill().context("cannot read the source")? {
                self.delivered.count_page();
            }
            destination.fill().context("cannot read the destination")?;
            let ends = [&source, &destination].map(|rest| rest.page.back());
            let Some(last) = ends.into_iter().flatten().map(|(key, _)| key.clone()).min() else {
                return Ok(true);
            };
            // ORDER: the feed follows the reads, so it delivers the changes that only one of them has seen.
            if !self.options.is_single_copy {
                self.apply_waiting()?;
            }
            let wanted = self.wanted(source.take_through(&last));
            let found = destination.take_through(&last);
            let found = found.filter(|(_, entry)| entry.lease.is_none());
            let states = self.differing(wanted, found, &mut walk.differences)?;
            if !self.correct(states, phase)? {
                return Ok(false);
            }
            walk.last_key = Some(last);
            if phase == Phase::Copying {
                self.position.last_key.clone_from(&walk.last_key);
            }
            self.save_if_due()?;
            if !is_in_term(self) || self.options.is_one_of_all && began.elapsed() >= TURN {
                return Ok(false);
            }
        }
    }

    /// Returns the states that the destination shall have for these entries of the source.
    fn wanted(&mut self, entries: impl Iterator<Item = (Vec<u8>, EntryReply)>) -> States {
        let mut wanted = States::new();
        for (key, entry) in entries {
            if entry.lease.is_some() {
                self.status.leased += 1;
                self.first_leased.get_or_insert(key);
                continue;
            }
            if let Some(receipt) = &mut self.receipt {
                receipt.add(&self.source, &key, &entry);
            }
            wanted.insert(key, self.copied_part(entry));
        }
        wanted
    }

    /// Writes the states of keys that differ. Returns `false` if the walk must read them again.
    fn correct(&mut self, states: States, phase: Phase) -> Result<bool> {
        if states.is_empty() {
            return self.may_advance(true, true, Doubt::Anywhere);
        }
        // INVARIANT mirror-3: the pages may have come from a new namespace. An empty standby has
        // nothing to lose, so the check at the end of the walk is enough for it.
        if self.receipt.is_none() {
            self.check_source()?;
        }
        // A successor must know that writes outside the feed may be in flight.
        if phase == Phase::Comparing && !self.position.needs_comparison {
            self.position.needs_comparison = true;
            self.save()?;
        }
        let is_certain = self.with_outcomes(|link| link.write(states))?;
        self.may_advance(is_certain, true, Doubt::Anywhere)
    }

    /// Returns the states of the keys in which `found` differs from `wanted`, and counts them.
    fn differing(
        &mut self,
        mut wanted: States,
        found: impl Iterator<Item = (Vec<u8>, EntryReply)>,
        differences: &mut Differences,
    ) -> Result<States> {
        self.status.compared += wanted.len() as u64;
        wanted.retain(|key, _| !self.delivered.contains(key));
        let soon = now_ms() + EXPIRY_MARGIN_MS;
        let lasts = |entry: &EntryReply| entry.expires_at.is_none_or(|at| at > soon);
        for (key, entry) in found.filter(|(key, _)| !self.delivered.contains(key)) {
            match wanted.get(&key) {
                Some(Some(original)) if self.is_equal(&key, original, &entry)? => {
                    _ = wanted.remove(&key)
                }
                Some(_) => {}
                None if !lasts(&entry) => {}
                None if self.position.may_delete => _ = wanted.insert(key, None),
                None => differences.spared += 1,
            }
        }
        let counts = |state: &&Option<EntryReply>| state.as_ref().is_none_or(lasts);
        differences.corrected += wanted.values().filter(counts).count() as u64;
        Ok(wanted)
    }

    fn is_equal(&self, key: &[u8], original: &EntryReply, copy: &EntryReply) -> Result<bool> {
        Ok(match self.source.kind() {
            // Concurrent adds give an element several versions.
            Kind::Sets => expiry(original) == expiry(copy),
            Kind::Counters => {
                (&original.value, original.expires_at) == (&copy.value, copy.expires_at)
            }
            Kind::Values | Kind::Siblings => {
                let wanted = self.source.fingerprints(key, original);
                let found = self.destination.fingerprints(key, copy);
                wanted.context("cannot read the source")?
                    == found.context("cannot read the destination")?
            }
        })
    }
}

/// Returns the time at which the last version of an entry expires.
fn expiry(entry: &EntryReply) -> u64 {
    let of_siblings = entry.values.iter().flatten().map(expiry).max();
    of_siblings.or(entry.expires_at).unwrap_or(u64::MAX)
}
