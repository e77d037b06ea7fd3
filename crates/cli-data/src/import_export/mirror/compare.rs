//! Walks both sides in key order, and corrects each key of the destination that differs.

use std::collections::VecDeque;

use anyhow::{Context, Result};
use ringwood_api::json::EntryReply;

use super::delivered::Delivered;
use super::side::{Kind, Scan, key_of};
use super::write::States;
use super::{Job, Phase};
use crate::import_export::import::now_ms;

/// A key that expires within this time may be missing on either side, in milliseconds.
const EXPIRY_MARGIN_MS: u64 = 5000;

/// The keys that a walk has found to differ.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Differences {
    pub(super) corrected: u64,
    /// The keys that the source lacks, and that the walk may not delete.
    pub(super) spared: u64,
}

/// The unfinished rest of one side.
struct Rest<'a> {
    scan: Scan<'a>,
    /// The keys that have been read. After a [`fill`](Self::fill), it is empty only at the end.
    page: VecDeque<(Vec<u8>, EntryReply)>,
}

impl<'a> Rest<'a> {
    fn new(scan: Scan<'a>) -> Self {
        let page = VecDeque::new();
        Self { scan, page }
    }

    /// Returns whether it has read another page.
    fn fill(&mut self) -> Result<bool> {
        if !self.page.is_empty() {
            return Ok(false);
        }
        for entry in self.scan.next_page()?.unwrap_or_default() {
            self.page.push_back((key_of(&entry)?, entry));
        }
        Ok(!self.page.is_empty())
    }

    fn take_through(&mut self, last: &[u8]) -> impl Iterator<Item = (Vec<u8>, EntryReply)> {
        let count = self.page.partition_point(|(key, _)| &key[..] <= last);
        self.page.drain(..count)
    }
}

impl Job<'_> {
    /// Makes the destination equal to the source. A copy continues after the journal's last key.
    pub(super) fn walk(&mut self, phase: Phase) -> Result<Differences> {
        let start = self
            .progress
            .last_key
            .take()
            .filter(|_| phase == Phase::Copying);
        let mut source = Rest::new(self.source.scan(false, start.clone()));
        let mut destination = Rest::new(self.destination.scan(false, start));
        let mut differences = Differences::default();
        self.delivered = Delivered::during_walk();
        self.status.compared = 0;
        loop {
            self.report(phase)?;
            if source.fill().context("cannot read the source")? {
                self.delivered.count_page();
            }
            destination.fill().context("cannot read the destination")?;
            // INVARIANT mirror-3: the pages may have come from a new namespace.
            self.check_source()?;
            let ends = [&source, &destination].map(|rest| rest.page.back());
            let Some(last) = ends.into_iter().flatten().map(|(key, _)| key.clone()).min() else {
                break;
            };
            // ORDER: the feed follows the reads, so it delivers the changes that only one of them has seen.
            if self.args.follow {
                self.catch_up()?;
            }
            let wanted = source.take_through(&last);
            let wanted =
                States::from_iter(wanted.map(|(key, entry)| (key, self.copied_part(entry))));
            let states =
                self.differing(wanted, destination.take_through(&last), &mut differences)?;
            self.write(states)?;
            if phase == Phase::Copying {
                // INVARIANT mirror-1
                self.progress.last_key = Some(last);
                self.journal.save(&self.progress)?;
            }
        }
        self.check_destination()?;
        self.status.leased = source.scan.leased;
        self.first_leased = source.scan.first_leased;
        self.delivered = Delivered::default();
        self.progress.last_key = None;
        self.progress.needs_comparison = false;
        self.journal.save(&self.progress)?;
        Ok(differences)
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
                None if self.may_delete => _ = wanted.insert(key, None),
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
