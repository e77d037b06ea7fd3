//! The change feed of a strong namespace, built from a watch and a scan.
//!
//! A scan that is followed by a watch from its start would take keys back to older states, and a long scan
//! would outlast the history. The first pass therefore advances both together. Its position is a watch
//! cursor and the first key that the scan has not covered. Each page scans the next keys, and then reads the
//! watch up to the revisions at which they were read. Events for those keys replace the scanned records,
//! and events for later keys are dropped, because a later page will scan them.
//!
//! # Invariants
//! - `change-feed-1`: after a page, the consumer has every covered key in its state at the page's watch cursor.

mod collected;

use std::time::Duration;

use bytes::Bytes;
use ringwood_api::error::Code;
use ringwood_control::topology::Feature;
use ringwood_node::Scan;
use ringwood_strong::client::{ScanPage, WatchCursor, WatchPage, WatchRequest};
use ringwood_strong::model::{Event, KeyRange, ReadMode};
use ringwood_wire::{Encoded, encoded_fields};
use tokio::time::Instant;

use self::collected::Collected;
use super::{ChangesRequest, KeyChange, ModePage, not_kept, start_again};
use crate::context::RequestContext;
use crate::data::strong::{PROGRESS_WAIT, ReadOptions, Strong};
use crate::error::{Result, ServiceError};

struct Position {
    watch: WatchCursor,
    /// During the first pass: the first key that the scan has not covered.
    unscanned: Option<Bytes>,
}

encoded_fields!(Position { watch, unscanned });

impl Strong<'_> {
    /// Reads the page after `position`, or the first page.
    pub(super) async fn changes(
        self,
        context: &RequestContext<'_>,
        request: &ChangesRequest,
        position: Option<&[u8]>,
    ) -> Result<ModePage> {
        let page = self.read_changes(context, request, position).await;
        page.map_err(|error| self.feed_error(error))
    }

    /// Waits up to `wait` for changes after `position`, which has completed the first pass. Returns the
    /// position after them, and the events unless the wait has used up its time.
    pub(super) async fn await_changes(
        self,
        context: &RequestContext<'_>,
        request: &ChangesRequest,
        position: &[u8],
        wait: Duration,
    ) -> Result<(Bytes, Option<Vec<KeyChange>>)> {
        let mut position = Position::of(position)?;
        let mut page = Collected::new(request, self.page_len(request));
        let step = self.next_step(context, request, (&position, &page), wait);
        let step = step.await.map_err(|error| self.feed_error(error))?;
        let has_events = !step.events.is_empty();
        position.watch = page.add_step(step, &self.node().strong_layout(self.namespace()), None);
        Ok((position.to_vec().into(), has_events.then_some(page.events)))
    }

    async fn read_changes(
        self,
        context: &RequestContext<'_>,
        request: &ChangesRequest,
        position: Option<&[u8]>,
    ) -> Result<ModePage> {
        let started_at = self.node().now();
        let present = async || {
            let page = self.events(context, range_of(request), None, Duration::ZERO);
            page.await.map(|page| page.cursor)
        };
        let mut position = match position {
            Some(position) => Position::of(position)?,
            None => Position {
                watch: present().await?,
                unscanned: request.from_all.then(Bytes::new),
            },
        };
        // In the first pass, the scan has one half of the page's bytes and the watch has the other.
        let shares = if position.unscanned.is_some() { 2 } else { 1 };
        let len_max = self.page_len(request).div_ceil(shares);
        let mut page = Collected::new(request, len_max);
        let mut is_caught_up = false;
        if let Some(start) = position.unscanned.clone() {
            let scan = self.scan_from(context, request, start, len_max).await?;
            let covered = scan.token.range().clone();
            let unscanned = scan.cursor.and(covered.end.clone());
            page.scanned_range = Some(covered);
            page.scanned = (scan.items.into_iter().map(|item| (item.key, item.record))).collect();
            // INVARIANT change-feed-1: if the watch falls short of the scan, the next page repeats the scan.
            if self
                .advance(context, request, &mut position, &scan.watch, &mut page)
                .await?
            {
                position.unscanned = page.deliver_scanned().or(unscanned);
            }
        } else {
            let target = present().await?;
            is_caught_up = self
                .advance(context, request, &mut position, &target, &mut page)
                .await?;
        }
        Ok(ModePage {
            events: page.events,
            is_first_pass: position.unscanned.is_some(),
            position: position.to_vec().into(),
            is_caught_up,
            complete_at: is_caught_up.then_some(started_at),
        })
    }

    async fn scan_from(
        self,
        context: &RequestContext<'_>,
        request: &ChangesRequest,
        start: Bytes,
        len_max: usize,
    ) -> Result<ScanPage> {
        let scan = Scan {
            start: Some(start),
            len_max: Some(len_max),
            ..request.page.clone()
        };
        let options = ReadOptions {
            mode: Some(ReadMode::Leader),
            level: None,
        };
        self.scan(context, scan, options, false).await
    }

    /// Reads the watch into `page`. Returns `true` once it has reached `target`, or `false` if the page is
    /// full or half of the time has passed.
    async fn advance(
        self,
        context: &RequestContext<'_>,
        request: &ChangesRequest,
        position: &mut Position,
        target: &WatchCursor,
        page: &mut Collected<'_>,
    ) -> Result<bool> {
        let now = Instant::now();
        let stop_at = now + context.deadline.expires_at().saturating_duration_since(now) / 2;
        let mut wait = Duration::ZERO;
        loop {
            let step = self.next_step(context, request, (position, page), wait);
            let step = step.await?;
            // Without progress, the replica that responds is behind its leader.
            wait = if step.cursor == position.watch {
                PROGRESS_WAIT
            } else {
                Duration::ZERO
            };
            let layout = self.node().strong_layout(self.namespace());
            position.watch = page.add_step(step, &layout, position.unscanned.as_ref());
            if position.watch.has_reached(target, &layout) {
                return Ok(true);
            }
            if page.is_full() || Instant::now() >= stop_at {
                return Ok(false);
            }
        }
    }

    async fn next_step(
        self,
        context: &RequestContext<'_>,
        request: &ChangesRequest,
        (position, page): (&Position, &Collected<'_>),
        wait: Duration,
    ) -> Result<WatchPage> {
        let has_rows = request.wants_rows && self.node().supports(Feature::CollectionPatches);
        let step = WatchRequest {
            range: range_of(request),
            cursor: Some(position.watch.clone()),
            len_max: if has_rows {
                Event::WITH_ROWS
            } else {
                page.step_len()
            },
            wait,
        };
        self.watch_step(context, step).await
    }

    fn page_len(self, request: &ChangesRequest) -> usize {
        let len_max = request.page.len_max.unwrap_or(usize::MAX);
        len_max.min(self.node().page_len_max()).max(1)
    }

    /// Gives the errors of a watch the codes of the change feed.
    fn feed_error(self, error: ServiceError) -> ServiceError {
        match error.code() {
            Code::OtherKind => not_kept(self.namespace()),
            Code::HistoryCompacted => {
                let cause = "no longer has the changes after the cursor, because they exceed its \
                             history, it was flushed, or its node has started from a copy";
                start_again(Code::ChangesExpired, self.namespace(), cause)
            }
            Code::FutureRevision => {
                let cause = "has gone back to a state from before the cursor";
                start_again(Code::ChangesReset, self.namespace(), cause)
            }
            _ => error,
        }
    }
}

impl Position {
    /// Decodes the position of a cursor that this cluster has issued.
    fn of(bytes: &[u8]) -> Result<Self> {
        Self::decode(bytes).map_err(|_| ServiceError::unexpected_reply())
    }
}

fn range_of(request: &ChangesRequest) -> KeyRange {
    KeyRange::prefix(request.page.prefix.clone().unwrap_or_default())
}
