//! [`Lists`]: collects the long range reads of one request within the memory for responses.
//!
//! etcd's protocol returns a range of any size in one message, whose length comes first. The whole list must
//! therefore be in memory. Each page is encoded as soon as it arrives, so the list exists only once, in the
//! form in which it is sent.
//!
//! The size of a list is unknown until its end, so its reservation grows. Lists that each hold a part of the budget
//! could wait for each other forever, and a list can exceed the budget. One list at a time may therefore
//! *overdraw*: it continues without further reservations.
//!
//! A request takes these steps:
//!
//! 1. [`Lists::reserve_first_page`] sizes the first call to the shard, and [`Lists::begin`] records its result.
//! 2. For each further page, [`Lists::reserve_page`] grows the reservation or takes the overdraft, and
//!    [`Lists::encode`] stores the page.
//! 3. [`Lists::repeat`] returns to step 1 if the request must read its ranges again. It keeps the memory.
//! 4. [`Lists::finish`] passes the pages and their memory to the response.
//!
//! # Invariants
//! - `lists-1`: all lists together exceed the budget by at most the size limit of one response.
//! - `lists-2`: a list that waits with a reservation also waits for the overdraft, whose holder waits for no memory.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use bytes::Bytes;
use ringwood_api::error::Code;
use ringwood_strong::model::Item;

use super::PAGE_LEN;
use crate::admission::{Budget, Deadline, Reservation, Tenant};
use crate::error::{Result, ServiceError};
use crate::waits::WaitKind;

/// The size of a page that needs no reservation, in bytes.
pub(super) const SMALL_PAGE_LEN: u32 = 8 << 10;
/// A page takes up to this multiple of its size in memory, while it exists both as items and encoded.
const PAGE_FACTOR: usize = 4;
/// The memory of an item besides its key and value, with room for the growth of its list and for a sort.
const SORTED_ITEM_LEN: usize = 3 * size_of::<Item>();

/// The encoded size of an item besides its key and value. Its revisions, version, lease and field tags take
/// up to about this many bytes.
const ITEM_OVERHEAD_LEN: usize = 64;
/// A page has at most this share of the budget. With [`PAGE_FACTOR`], eight lists can then read a page at once.
const PAGES_PER_BUDGET: usize = 32;
/// The smallest size of a page with a reservation. It keeps a small budget from causing many round trips.
const PAGE_LEN_MIN: u32 = 8 * SMALL_PAGE_LEN;
/// The smallest first page with a reservation. A smaller one would gain little over a page that needs none.
const FIRST_PAGE_LEN_MIN: u32 = 4 * SMALL_PAGE_LEN;
/// Each shorter list lowers the estimate of first pages by this share, so it halves after eleven lists.
const DECAY_DIVISOR: usize = 16;

/// The memory that the lists of a node share.
#[derive(Debug)]
pub struct ListPool {
    budget: Budget,
    /// Limits the first pages of the lists that wait without a reservation.
    waiting: Budget,
    overdraft: Budget,
    response_len_max: usize,
    page_len: u32,
    /// The size of the recent first pages. It rises at once and falls slowly.
    recent_len: AtomicUsize,
}

/// The long lists of one request, and their memory.
pub struct Lists<'a> {
    pool: &'a ListPool,
    tenant: Tenant,
    encode: fn(Vec<Item>) -> Bytes,
    attempt: Attempt,
    /// The size of the results of the request's first call to the shard.
    first_len: usize,
    /// The size of all encoded pages.
    encoded_len: usize,
    lists: Vec<EncodedList>,
    /// The memory from the budget. It is `None` until a page needs some.
    reservation: Option<Reservation>,
    /// While the request holds the overdraft, its reservation no longer grows.
    overdraft: Option<Reservation>,
}

/// One read of the ranges of a request. `first_page_len` is `None` if the first page has no reservation.
#[derive(Clone, Copy)]
enum Attempt {
    /// The first read chooses the size of its first page.
    First { first_page_len: Option<u32> },
    /// A further read uses the same size, for which it already has the memory.
    Repeated { first_page_len: Option<u32> },
}

/// The items of one range read.
#[derive(Default)]
pub(super) struct EncodedList {
    pages: Vec<Bytes>,
    pub(super) items: usize,
    pub(super) last_key: Bytes,
}

/// The result of [`Lists`].
pub struct Collected {
    /// The encoded pages of each range result that still has a `rest`, in the order of the results.
    pub lists: Vec<Vec<Bytes>>,
    /// The memory of the response. It can be too small if there is an `overdraft`, or if there are no `lists`.
    pub reservation: Reservation,
    /// Must be kept until the pages have been sent or discarded.
    pub overdraft: Option<Reservation>,
}

impl ListPool {
    /// Creates a pool that reserves from `budget`. A list that has to wait for that first reserves its first page from `waiting`.
    #[must_use]
    pub fn new(budget: &Budget, waiting: &Budget, response_len_max: usize) -> Self {
        let page_len = u32::try_from(budget.capacity() / PAGES_PER_BUDGET).unwrap_or(PAGE_LEN);
        let page_len = page_len.clamp(PAGE_LEN_MIN, PAGE_LEN);
        Self {
            budget: budget.of(Tenant::NODE),
            waiting: waiting.of(Tenant::NODE),
            overdraft: Budget::new(1),
            response_len_max,
            page_len,
            recent_len: AtomicUsize::new(page_len as usize),
        }
    }

    /// Returns whether a list is waiting for the overdraft.
    #[must_use]
    pub fn is_overdraft_wanted(&self) -> bool {
        self.overdraft.waiting() > 0
    }
}

impl<'a> Lists<'a> {
    /// Starts a request of `tenant`. `encode` converts a page that has at least one item.
    #[must_use]
    pub const fn new(pool: &'a ListPool, tenant: Tenant, encode: fn(Vec<Item>) -> Bytes) -> Self {
        Self {
            pool,
            tenant,
            encode,
            attempt: Attempt::First {
                first_page_len: None,
            },
            first_len: 0,
            encoded_len: 0,
            lists: Vec::new(),
            reservation: None,
            overdraft: None,
        }
    }

    /// Discards the lists, but keeps their memory and their page sizes for a second read of the same ranges.
    pub fn repeat(&mut self) {
        if let Attempt::First { first_page_len } = self.attempt {
            self.attempt = Attempt::Repeated { first_page_len };
        }
        self.encoded_len = 0;
        self.lists.clear();
    }

    /// Ends the request. Returns `None` if it has needed no memory.
    #[must_use]
    pub fn finish(mut self) -> Option<Box<Collected>> {
        if self.overdraft.is_some() && self.try_reserve(self.first_len + self.encoded_len) {
            self.overdraft = None;
        } else if self.overdraft.is_some() && self.reservation.is_none() {
            self.reservation = self.pool.budget.try_take(0);
        }
        debug_assert!(self.reservation.is_some() || self.lists.is_empty());
        Some(Box::new(Collected {
            reservation: self.reservation?,
            lists: self.lists.into_iter().map(|list| list.pages).collect(),
            overdraft: self.overdraft,
        }))
    }

    /// Reserves a first page that suits the recent lists, and returns its size. Most lists are short, so
    /// they do not wait for memory. Without spare memory, they start with a [small page](SMALL_PAGE_LEN).
    pub(super) fn reserve_first_page(&mut self) -> Option<u32> {
        if let Attempt::Repeated { first_page_len } = self.attempt {
            return first_page_len;
        }
        // Twice the recent size leaves room for a list that has grown.
        let len = u32::try_from(2 * self.pool.recent_len.load(Relaxed)).unwrap_or(PAGE_LEN);
        let len = len.clamp(FIRST_PAGE_LEN_MIN, self.pool.page_len);
        let budget = self.pool.budget.of(self.tenant);
        self.reservation = budget.take_spare(PAGE_FACTOR * len as usize);
        let first_page_len = self.reservation.as_ref().map(|_| len);
        self.attempt = Attempt::First { first_page_len };
        first_page_len
    }

    /// Records the size of the results of the first call, and whether all their ranges are complete.
    pub(super) fn begin(&mut self, len: usize, is_complete: bool) {
        self.first_len = len;
        if self.reservation.is_some() {
            let page_len = self.pool.page_len as usize;
            let recent = self.pool.recent_len.load(Relaxed);
            let len = if is_complete { len } else { page_len };
            let recent = len.max(recent - recent / DECAY_DIVISOR).min(page_len);
            self.pool.recent_len.store(recent, Relaxed);
        }
    }

    /// Reserves the memory for a further page, and returns its size. The `unsorted` items cannot be encoded yet.
    /// A page that `only_counts` has no items, but the earlier ones stay in memory meanwhile.
    pub(super) async fn reserve_page(
        &mut self,
        unsorted: &[Item],
        only_counts: bool,
        deadline: &Deadline,
    ) -> Result<u32> {
        let len_of = |item: &Item| SORTED_ITEM_LEN + item.key.len() + item.record.value.len();
        let len = self.encoded_len + unsorted.iter().map(len_of).sum::<usize>();
        // INVARIANT lists-1
        if len > self.pool.response_len_max {
            return Err(too_large(self.pool.response_len_max));
        }
        let page_len = if only_counts { 0 } else { self.pool.page_len };
        let len = len + self.first_len + PAGE_FACTOR * page_len as usize;
        if self.overdraft.is_none() && !self.try_reserve(len) {
            let _timer = deadline.tag().time(WaitKind::Memory);
            self.wait_for(len, deadline).await.ok_or_else(|| {
                let detail =
                    "the memory for responses is in use; retry, or read the range in pages";
                ServiceError::new(Code::Overloaded, detail)
            })?;
        }
        Ok(if only_counts { PAGE_LEN } else { page_len })
    }

    /// Adds `items` to the end of `list`.
    pub(super) fn encode(&mut self, list: &mut EncodedList, mut items: Vec<Item>) {
        let Some(last) = items.last() else {
            return;
        };
        // The copy does not keep the buffer of the page alive.
        list.last_key = Bytes::copy_from_slice(&last.key);
        list.items += items.len();
        // A sorted list arrives here whole. Its items are freed page by page, from the end.
        let position = list.pages.len();
        while !items.is_empty() {
            let mut len = 0;
            let before = items.iter().rposition(|item| {
                len += ITEM_OVERHEAD_LEN + item.key.len() + item.record.value.len();
                // The margin keeps an ordinary page from the shard in one piece.
                len > 2 * PAGE_LEN as usize
            });
            let page = (self.encode)(match before {
                Some(index @ 1..) => items.split_off(index),
                _ => std::mem::take(&mut items),
            });
            self.encoded_len += page.len();
            list.pages.insert(position, page);
        }
    }

    pub(super) fn push(&mut self, list: EncodedList) {
        self.lists.push(list);
    }

    pub(super) fn first(&self) -> Option<&EncodedList> {
        self.lists.first()
    }

    /// One list reserves at most half of the budget, so that it leaves room for other responses.
    fn fits(&self, len: usize) -> bool {
        len <= self.pool.budget.capacity() / 2
    }

    fn try_reserve(&mut self, len: usize) -> bool {
        let budget = self.pool.budget.of(self.tenant);
        self.fits(len) && budget.try_grow_to(&mut self.reservation, len)
    }

    async fn wait_for(&mut self, len: usize, deadline: &Deadline) -> Option<()> {
        let pool = self.pool;
        let until = deadline.expires_at();
        let held = self.reservation.as_ref().map_or(0, Reservation::len);
        let uncovered = self.first_len.saturating_sub(held);
        let _waiting = pool.waiting.of(self.tenant).try_take(uncovered)?;
        let fits = self.fits(len);
        let budget = pool.budget.of(self.tenant);
        let growth = budget.grow(&mut self.reservation, len.saturating_sub(held), until);
        tokio::select! {
            biased;
            has_grown = growth, if fits => has_grown.then_some(()),
            // INVARIANT lists-2
            overdraft = pool.overdraft.take(1, until), if held > 0 || !fits => {
                self.overdraft = Some(overdraft?);
                Some(())
            }
        }
    }
}

fn too_large(len_max: usize) -> ServiceError {
    let detail = format!(
        "the response would exceed {} MiB; read the range in pages, with a limit",
        len_max >> 20
    );
    ServiceError::new(Code::TransactionTooLarge, detail)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures_util::future::join_all;
    use ringwood_strong::model::Record;

    use super::*;

    const MIB: usize = 1 << 20;

    #[tokio::test(start_paused = true)]
    async fn lists_1_2_concurrent_lists_all_complete_and_only_one_overdraws() {
        let budget = &Budget::new(16 * MIB);
        let pool = &ListPool::new(budget, &Budget::new(MIB), 30 * MIB);
        let in_use = &AtomicUsize::new(0);
        let list = |pages: usize| async move {
            static PAGE: [u8; MIB / 2] = [0; MIB / 2];
            let mut lists = Lists::new(pool, Tenant::NODE, |_| Bytes::from_static(&PAGE));
            lists.reserve_first_page();
            lists.begin(1000, false);
            let mut list = EncodedList::default();
            for _ in 0..pages {
                let deadline = Deadline::after(Duration::from_secs(10));
                lists.reserve_page(&[], false, &deadline).await?;
                let item = Item {
                    key: "a".into(),
                    record: Record::default(),
                };
                lists.encode(&mut list, vec![item]);
                assert!(in_use.fetch_add(MIB / 2, Relaxed) <= 46 * MIB);
                tokio::task::yield_now().await;
            }
            in_use.fetch_sub(pages * MIB / 2, Relaxed);
            Ok::<_, ServiceError>(())
        };
        for result in join_all((1..=60).map(list)).await {
            result.unwrap();
        }
        assert_eq!(budget.held(), 0);
        let error = list(70).await.unwrap_err();
        assert_eq!(error.code(), Code::TransactionTooLarge);
    }
}
