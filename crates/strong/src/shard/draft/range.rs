//! Evaluates a [`RangeRead`] or a [`Compare`] inside a transaction, which sees its own earlier writes.
//!
//! A read with a limit returns only the first keys in its sort order. It holds only the best candidates so
//! far in memory, however large the range is.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;

use super::Draft;
use crate::format::{Table, Window};
use crate::model::{
    Compare, Error, Item, KeyRange, Limit, OpResult, Operand, Point, RangePage, RangeRead, Rank,
    Readable, Record, Revision, SortBy, limits,
};
use crate::program::{Halt, ROW_WORK};
use crate::shard::view::{AsOf, Seen};

/// The maximum size of the candidates, in bytes. Later keys may still replace large candidates.
const CANDIDATES_LEN_MAX: usize = 4 * limits::RESULTS_LEN_MAX;
/// A page passes over one key for every so many bytes that it may return.
const PAGE_LEN_PER_KEY: usize = 32;

/// The first items, in the order of a read, among the keys that it has passed.
struct Selection<'a> {
    read: &'a RangeRead,
    items: BTreeMap<Rank, Item>,
    len: usize,
    count: u64,
    has_more: bool,
    /// The size of a page in bytes, if the read may stop early. `len` then includes the earlier results.
    page_len: Option<usize>,
    /// The keys that the read has not reached, if it has stopped early.
    rest: Option<KeyRange>,
}

impl Draft<'_> {
    #[inline(never)]
    pub(in crate::shard) fn read_range(&mut self, read: &RangeRead) -> Result<OpResult, Halt> {
        let selection = self.select(read, None, 0)?;
        let mut items = Vec::from_iter(selection.items.into_values());
        // The coordinator finishes the result of a transaction across shards.
        if self.environment.revision != Revision::NONE {
            read.select(&mut items);
            read.omit_values(&mut items);
        }
        let has_several = items.len() > 1;
        let result = OpResult::Range {
            items,
            count: read.count.then_some(selection.count),
            more: selection.has_more,
        };
        if has_several && result.value_len() > limits::RESULTS_LEN_MAX {
            return Err(Limit::ResultsLen.into());
        }
        Ok(result)
    }

    /// Reads a range until the transaction's results, which have `used` bytes so far, exceed `page_len`.
    pub(in crate::shard) fn read_page(
        &mut self,
        read: &RangeRead,
        page_len: usize,
        used: usize,
    ) -> Result<RangePage, Halt> {
        if let Some(key) = read.range.only_key()
            && read.at.is_none()
            && used <= page_len
        {
            return self.read_key(read, key);
        }
        // INVARIANT nested-3: no past revision shows the writes of this draft.
        let mut written = self.writes.keys.range::<[u8], _>(read.range.bounds());
        let may_stop =
            self.environment.keeps_versions && (read.at.is_some() || written.next().is_none());
        let selection = self.select(read, may_stop.then_some(page_len), used)?;
        let revision = read.at.unwrap_or(self.environment.last);
        let mut items = Vec::from_iter(selection.items.into_values());
        if read.descending {
            items.reverse();
        }
        if selection.rest.is_some() {
            self.view.observe(revision);
        } else {
            read.omit_values(&mut items);
        }
        Ok(RangePage {
            items,
            count: if read.count { selection.count } else { 0 },
            more: selection.has_more,
            rest: selection.rest.map(|range| (range, revision)),
        })
    }

    /// Returns whether `compare` holds. The draft must not have written a key.
    pub(in crate::shard) fn compare(&mut self, compare: &Compare) -> Result<bool, Halt> {
        debug_assert!(!self.is_write(), "nested-1: comparisons precede all writes");
        let needs_value = matches!(compare.operand, Operand::Value { .. });
        if let Some(key) = compare.range.only_key() {
            let record = if needs_value {
                self.get_value(key)?
            } else {
                self.get_and_keep(key)?
            };
            return Ok(compare.holds(record.as_ref()));
        }
        self.lock_range(&compare.range);
        let view = self.view;
        let mut outcome = None;
        view.visit_at(None, &compare.range, false, &mut |key, seen| {
            self.count_visit()?;
            if let Some(record) = view.load(None, key, seen, needs_value)? {
                view.spend(record.value.len())?;
                if self.environment.hides(&record) {
                    return Ok(ControlFlow::Continue(()));
                }
                if record.is_overdue(self.environment.now)
                    && self.overdue.len() < limits::RANGE_KEYS_MAX
                {
                    self.overdue.push(Bytes::copy_from_slice(key));
                }
                outcome = Some(compare.holds(Some(&record)));
            }
            Ok(if outcome == Some(false) {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            })
        })?;
        Ok(outcome.unwrap_or_else(|| compare.holds(None)))
    }

    /// Performs the `read` of one present `key` without an iterator.
    fn read_key(&mut self, read: &RangeRead, key: &Bytes) -> Result<RangePage, Halt> {
        let mut page = RangePage::default();
        if let Some(record) = self.get_value(key)? {
            self.touch(key);
            page.count = read.count.into();
            let record = record.written_at(self.environment.revision);
            if read.accepts(&record) {
                page.items = vec![Item {
                    key: key.clone(),
                    record,
                }];
                page.more = read.select(&mut page.items);
                read.omit_values(&mut page.items);
            }
        }
        Ok(page)
    }

    fn select<'r>(
        &mut self,
        read: &'r RangeRead,
        page_len: Option<usize>,
        len: usize,
    ) -> Result<Selection<'r>, Halt> {
        let mut selection = Selection {
            read,
            items: BTreeMap::new(),
            len,
            count: 0,
            has_more: false,
            page_len,
            rest: None,
        };
        if let Some(revision) = read.at {
            let mut window = self.window_with(revision)?;
            let environment = &self.environment;
            // Without a later change, the read need not pass over the earlier ones.
            if revision >= environment.last_change.unwrap_or(environment.last) {
                window.periods.clear();
            }
            self.select_stored(
                Some(AsOf {
                    window: &window,
                    revision,
                }),
                &mut selection,
            )?;
        } else {
            self.lock_range(&read.range);
            self.select_written(&mut selection)?;
            if self.writes.cleared.is_none() {
                self.select_stored(None, &mut selection)?;
            }
        }
        Ok(selection)
    }

    const fn count_visit(&mut self) -> Result<(), Limit> {
        self.visited_keys += 1;
        if self.visited_keys > limits::KEYS_VISITED_MAX {
            return Err(Limit::KeysVisited);
        }
        Ok(())
    }

    fn select_written(&self, selection: &mut Selection<'_>) -> Result<(), Halt> {
        let read = selection.read;
        for (key, change) in self.writes.keys.range::<[u8], _>(read.range.bounds()) {
            self.view.spend(ROW_WORK)?;
            if let Ok(record) = &change.after {
                selection.count += 1;
                selection.offer(
                    key,
                    self.join(record.clone())?
                        .written_at(self.environment.revision),
                )?;
            }
        }
        Ok(())
    }

    fn select_stored(
        &mut self,
        at: Option<AsOf<'_>>,
        selection: &mut Selection<'_>,
    ) -> Result<(), Halt> {
        let view = self.view;
        let read = selection.read;
        let reverse = read.descending && read.sort_by == SortBy::Key;
        let mut overdue_len = 0;
        view.visit_at(at, &read.range, reverse, &mut |key, seen| {
            let is_complete = selection.is_complete_at(key);
            if is_complete && !read.count {
                return Ok(ControlFlow::Break(()));
            }
            let used = selection.len.max(self.visited_keys * PAGE_LEN_PER_KEY);
            if selection.page_len.is_some_and(|len| used > len) {
                let mut rest = read.range.clone();
                if reverse {
                    rest.end = Some(KeyRange::after(key).start);
                } else {
                    rest.start = Bytes::copy_from_slice(key);
                }
                selection.rest = Some(rest);
                return Ok(ControlFlow::Break(()));
            }
            self.count_visit()?;
            if !seen.exists() || at.is_none() && self.writes.keys.contains_key(key) {
                return Ok(ControlFlow::Continue(()));
            }
            selection.count += 1;
            // A count reads no value log, so it leaves an overdue key with such a value to the sweep.
            let can_check_expiry =
                at.is_none() && matches!(seen, Seen::Present(found) if !found.is_omitted());
            if (!is_complete || can_check_expiry)
                && let Some(record) =
                    view.load(at, key, seen, !is_complete && selection.needs_values())?
            {
                view.spend(record.value.len())?;
                if at.is_none() && self.environment.hides(&record) {
                    selection.count -= 1;
                    return Ok(ControlFlow::Continue(()));
                }
                if at.is_none()
                    && record.is_overdue(self.environment.now)
                    && overdue_len < limits::RESULTS_LEN_MAX
                {
                    overdue_len += size_of::<Bytes>() + key.len();
                    self.overdue.push(Bytes::copy_from_slice(key));
                }
                if !is_complete {
                    selection.offer(key, record)?;
                }
            }
            Ok(ControlFlow::Continue(()))
        })
    }

    /// Returns the shard's window, if it contains `revision`.
    fn window_with(&self, revision: Revision) -> Result<Window, Halt> {
        let environment = &self.environment;
        self.view.observe(environment.last);
        let window = self.view.row::<Window>(Table::Past, &[])?;
        let window = window
            .filter(|_| environment.keeps_versions)
            .ok_or(Error::VersionsNotKept)?;
        let readable = Box::new(Readable {
            oldest: window.floor,
            newest: Point {
                revision: environment.last,
                time: environment.now.max(window.floor.time),
            },
        });
        if revision > environment.last {
            return Err(Error::FutureMoment { readable }.into());
        }
        if revision < window.floor.revision {
            return Err(Error::BeforeWindow { readable }.into());
        }
        Ok(window)
    }
}

impl Selection<'_> {
    fn needs_values(&self) -> bool {
        !self.read.keys_only || self.read.sort_by == SortBy::Value
    }

    /// Returns whether the stored keys from `key` on can change only the count.
    fn is_complete_at(&self, key: &[u8]) -> bool {
        let descending = self.read.descending;
        let last = if descending {
            self.items.first_key_value()
        } else {
            self.items.last_key_value()
        };
        self.has_more
            && last.is_none_or(|(_, last)| {
                self.read.sort_by == SortBy::Key && (*last.key < *key) != descending
            })
    }

    fn offer(&mut self, key: &[u8], mut record: Record) -> Result<(), Limit> {
        if !self.read.accepts(&record) {
            return Ok(());
        }
        if !self.needs_values() {
            record.value = Bytes::new();
        }
        let item = Item {
            key: Bytes::copy_from_slice(key),
            record,
        };
        self.len += item.size();
        self.items.insert(self.read.rank(&item), item);
        if self.items.len() > self.read.limit as usize {
            let last = if self.read.descending {
                self.items.pop_first()
            } else {
                self.items.pop_last()
            };
            self.len -= last.map_or(0, |(_, item)| item.size());
            self.has_more = true;
        }
        if self.len > CANDIDATES_LEN_MAX {
            return Err(Limit::ResultsLen);
        }
        Ok(())
    }
}
