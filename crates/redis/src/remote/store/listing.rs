//! Lists and counts the keys of all shards, as a run has left them.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::ops::ControlFlow;

use bytes::Bytes;
use ringwood_strong::model::{Error, KeyRange, Kind, ShardId};
use ringwood_strong::program::{Halt, KeyVisitor, ROW_WORK, Store};

use super::RemoteStore;
use crate::remote::facts::Page;
use crate::remote::read::{Answer, Read};

impl<'a> RemoteStore<'a> {
    /// Implements [`Store::keys`].
    pub(super) fn list(
        &mut self,
        mut range: KeyRange,
        visit: &mut KeyVisitor<'_>,
    ) -> Result<(), Halt> {
        self.check_speculative()?;
        loop {
            let pages = self.pages(&range)?;
            // The keys of all shards are known up to the end of the shortest page.
            let next = pages.iter().filter_map(|(_, next)| *next).min().cloned();
            let known = KeyRange {
                start: range.start,
                end: next.clone().or(range.end.clone()),
            };
            let mut work = 0;
            let flow = self.merge(&pages, &known, &mut |key, kind| {
                work += ROW_WORK / 4;
                visit(key, kind)
            });
            self.spend(work)?;
            match next.filter(|_| flow.is_continue()) {
                Some(next) => range.start = next,
                None => return Ok(()),
            }
        }
    }

    /// Implements [`Store::key_count`].
    pub(super) fn count(&mut self) -> Result<u64, Halt> {
        self.check_speculative()?;
        self.spend(self.keys.len() * ROW_WORK)?;
        let own = self.keys.values().filter(|one| one.head.is_some()).count() as u64;
        if self.is_cleared {
            return Ok(own);
        }
        let mut replaced = 0;
        for key in Vec::from_iter(self.keys.keys().cloned()) {
            replaced += u64::from(self.stored_head(&key)?.is_some());
        }
        let shards = self.setting.sharding.shards();
        let counts = Vec::from_iter(shards.map(|shard| match self.read(Read::Count { shard }) {
            Some(&Answer::Count { keys }) => Some(keys),
            _ => None,
        }));
        let stored: Option<u64> = counts.into_iter().sum();
        Ok((own + stored.ok_or(Halt::WouldBlock)?).saturating_sub(replaced))
    }

    /// Returns the page of each shard at the start of `range`.
    fn pages(&mut self, range: &KeyRange) -> Result<Vec<Page<'a>>, Halt> {
        let shards = match self.is_cleared {
            true => Vec::new(),
            false => self.setting.sharding.of_range(range),
        };
        let pages = Vec::from_iter(shards.iter().map(|&shard| self.page(shard, range)));
        if let Some(pages) = pages.iter().copied().collect() {
            return Ok(pages);
        }
        // The pages of the other shards will soon end too, and each would cost a run of its own.
        for (shard, page) in shards.into_iter().zip(pages) {
            if let Some((_, Some(next))) = page {
                let (start, end) = (next.clone(), range.end.clone());
                self.page(shard, &KeyRange { start, end });
            }
        }
        Err(Halt::WouldBlock)
    }

    fn page(&mut self, shard: ShardId, range: &KeyRange) -> Option<Page<'a>> {
        let (read, page) = self.facts.page(shard, range);
        self.read(read);
        page
    }

    /// Visits the keys in `range` in order. The run's own state of a key replaces the stored one.
    fn merge(
        &self,
        pages: &[Page<'_>],
        range: &KeyRange,
        visit: &mut KeyVisitor<'_>,
    ) -> ControlFlow<()> {
        let own = self.keys.range::<[u8], _>(range.bounds());
        let mut own = own
            .filter_map(|(key, one)| Some((key, one.head.as_ref()?.kind)))
            .peekable();
        for (key, kind) in in_order(pages).take_while(|(key, _)| range.contains(key)) {
            while let Some((earlier, kind)) = own.next_if(|(earlier, _)| *earlier <= key) {
                visit(earlier, kind)?;
            }
            if !self.keys.contains_key(key) {
                visit(key, *kind)?;
            }
        }
        own.try_for_each(|(key, kind)| visit(key, kind))
    }

    /// The revisions of keys cannot show that a list of keys is unchanged.
    fn check_speculative(&self) -> Result<(), Error> {
        let why = "DBSIZE, KEYS and RANDOMKEY cannot share a transaction with a command that combines \
                   the keys of several shards; send them separately";
        self.reads
            .as_ref()
            .map(drop)
            .ok_or_else(|| Error::invalid(why))
    }
}

fn in_order<'p>(pages: &'p [Page<'_>]) -> impl Iterator<Item = &'p (Bytes, Kind)> {
    let entry = |page: usize, at: usize| Some(Reverse((&pages[page].0.get(at)?.0, page, at)));
    let mut firsts = BinaryHeap::from_iter((0..pages.len()).filter_map(|page| entry(page, 0)));
    std::iter::from_fn(move || {
        let Reverse((_, page, at)) = firsts.pop()?;
        firsts.extend(entry(page, at + 1));
        Some(&pages[page].0[at])
    })
}
