//! One page of a scan, merged from one page of each shard.
//!
//! A shard's page proves nothing about the keys after its end. The merged page therefore stops at
//! the first key at which any shard's page ends, and the next page asks all shards again from there.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::mem;

use bytes::Bytes;

use crate::model::{Error, Item, KeyRange, Page, RangeState, ReadMode, Scan, ShardId};
use crate::shard::{ShardRequest, ShardResponse};

use super::Call;
use super::cursor::{RangeToken, ScanCursor, WatchCursor};
use super::cut::Cut;
use super::layout::Layout;
use super::request::{ScanPage, ScanRequest};

/// Each shard is asked for twice its even share of the page, plus this many items. With hashed keys
/// the merged page is then nearly always full.
const SPARE_ITEMS: u32 = 16;

#[derive(Debug)]
pub(super) struct MergedScan {
    layout: Layout,
    /// The scan as the client states it.
    scan: Scan,
    /// The part of its range that earlier pages have not covered.
    rest: KeyRange,
    mode: ReadMode,
    shards: Vec<ShardId>,
    is_pinned: bool,
    /// The cut of a snapshot, while the first page takes it.
    cut: Option<Cut>,
    /// The revisions of the first page, once they are known.
    start: Option<WatchCursor>,
    pages: BTreeMap<ShardId, Page>,
}

impl MergedScan {
    pub(super) fn start(
        layout: &Layout,
        request: ScanRequest,
        calls: &mut Vec<Call>,
    ) -> Result<Self, Error> {
        let ScanRequest {
            scan,
            mode,
            cursor,
            snapshot,
        } = request;
        if scan.limit == 0 {
            return Err(Error::invalid("the limit of a scan must be at least 1"));
        }
        let mut merged = Self {
            layout: layout.clone(),
            rest: scan.range.clone(),
            shards: layout.shards_of(&scan.range),
            scan,
            mode,
            is_pinned: snapshot,
            cut: None,
            start: None,
            pages: BTreeMap::new(),
        };
        if let Some(cursor) = cursor {
            cursor.check(layout, &merged.scan)?;
            merged.rest = merged.scan.rest_after(&cursor.last);
            merged.is_pinned = cursor.is_pinned;
            merged.start = Some(cursor.start);
        }
        match merged.is_pinned && merged.start.is_none() {
            true => merged.cut = Some(Cut::start(&layout.sharding, calls)),
            false => merged.request_pages(calls)?,
        }
        Ok(merged)
    }

    pub(super) fn on_response(
        &mut self,
        shard: ShardId,
        response: ShardResponse,
        calls: &mut Vec<Call>,
    ) -> Result<Option<ScanPage>, Error> {
        if let Some(cut) = &mut self.cut {
            if let Some(revisions) = cut.on_response(response, calls)? {
                let pins = self.layout.sharding.shards().zip(revisions);
                (self.cut, self.start) = (None, Some(WatchCursor::new(&self.layout, pins)));
                self.request_pages(calls)?;
            }
            return Ok(None);
        }
        let ShardResponse::Page { page } = response else {
            return Err(Error::mismatched_response());
        };
        self.pages.insert(shard, page);
        Ok((self.pages.len() == self.shards.len()).then(|| self.merge()))
    }

    fn request_pages(&self, calls: &mut Vec<Call>) -> Result<(), Error> {
        let count = u32::try_from(self.shards.len()).unwrap_or(u32::MAX);
        let share =
            |total: u32, spare| total.min((total / count).saturating_mul(2).saturating_add(spare));
        let scan = Scan {
            range: self.rest.clone(),
            limit: share(self.scan.limit, SPARE_ITEMS),
            len_max: share(self.scan.len_max, 1),
            ..self.scan
        };
        let start = match &self.start {
            Some(start) => start.select(&self.layout, &self.shards)?,
            None => BTreeMap::new(),
        };
        calls.extend(self.shards.iter().map(|&shard| {
            let (scan, mode) = (scan.clone(), self.mode);
            let request = match start.get(&shard) {
                Some(&revision) if self.is_pinned => ShardRequest::ScanPinned { scan, revision },
                // A page from a replica that is behind the first page would lack changes that
                // precede the scan's watch cursor.
                Some(&revision) => {
                    let mode = mode.including(revision);
                    ShardRequest::Scan { scan, mode }
                }
                None => ShardRequest::Scan { scan, mode },
            };
            Call { shard, request }
        }));
        Ok(())
    }

    fn merge(&mut self) -> ScanPage {
        let pages = mem::take(&mut self.pages);
        let start = self.start.take().unwrap_or_else(|| {
            let revisions = pages.iter().map(|(&shard, page)| (shard, page.revision));
            WatchCursor::new(&self.layout, revisions)
        });
        let (items, last) = self.first_items(pages);
        let mut states: BTreeMap<_, _> = (self.shards.iter())
            .map(|&shard| (shard, RangeState::default()))
            .collect();
        for (shard, item) in &items {
            states.entry(*shard).or_default().add(item.record.revision);
        }
        let covered = self.covered(last.as_ref());
        ScanPage {
            items: items.into_iter().map(|(_, item)| item).collect(),
            cursor: last
                .map(|last| ScanCursor::new(&self.scan, start.clone(), self.is_pinned, last)),
            token: RangeToken::new(&self.layout, covered, states.into_iter().collect()),
            watch: start,
        }
    }

    /// Returns the items of the merged page, and the last key that it covers unless it reaches the
    /// end of the range.
    fn first_items(&self, pages: BTreeMap<ShardId, Page>) -> (Vec<(ShardId, Item)>, Option<Bytes>) {
        let ends = pages.values().filter_map(|page| page.resume_after.clone());
        let mut last = ends.min_by(|a, b| self.order(a, b));
        let mut items: Vec<_> = pages
            .into_iter()
            .flat_map(|(shard, page)| page.items.into_iter().map(move |item| (shard, item)))
            .filter(|(_, item)| {
                (last.as_ref()).is_none_or(|last| self.order(&item.key, last).is_le())
            })
            .collect();
        items.sort_by(|(_, a), (_, b)| self.order(&a.key, &b.key));
        let mut len = 0;
        let fills_page = items.iter().zip(1..).position(|((_, item), count)| {
            len += item.key.len() + item.record.value.len();
            count >= self.scan.limit || len >= self.scan.len_max as usize
        });
        if let Some(end) = fills_page.filter(|end| end + 1 < items.len()) {
            last = Some(items[end].1.key.clone());
            items.truncate(end + 1);
        }
        (items, last)
    }

    /// Returns the keys from the start of this page up to and including `last`.
    fn covered(&self, last: Option<&Bytes>) -> KeyRange {
        self.rest.intersection(&match last {
            None => KeyRange::ALL,
            Some(last) if self.scan.reverse => KeyRange {
                start: last.clone(),
                end: None,
            },
            Some(last) => KeyRange::before(KeyRange::after(last).start),
        })
    }

    fn order(&self, a: &[u8], b: &[u8]) -> Ordering {
        if self.scan.reverse {
            b.cmp(a)
        } else {
            a.cmp(b)
        }
    }
}
