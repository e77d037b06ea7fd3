//! The bytes that a connection has received and not parsed yet, and the memory that they use.
//!
//! The *buffer* is contiguous, and the parser takes requests from it. It starts small, and doubles
//! when a request does not fit or when the client pipelines more than it holds.
//!
//! The *backlog* holds what arrives while the connection cannot run commands, because the client
//! is not reading its replies or is blocked. Many clients write a whole pipeline before they read,
//! and would deadlock with a server that stopped reading.
//!
//! Both are charged to the memory for request bodies, apart from a small free amount.
//! While that memory is scarce, a large request reserves its maximum size (`growth-1`). It is then
//! read in small pieces, so that the bytes after it fit into a free buffer.
//!
//! A request above that size is *oversized*. It reserves the size that it announces, and stays out of
//! the budget's queue while it waits, so that it holds up no other request.

use std::collections::VecDeque;
use std::mem::take;
use std::time::Duration;

use bytes::{BufMut, BytesMut};
use ringwood_service::admission::{Budget, Reservation, Tenant};
use tokio::time::{Instant, sleep};

/// The initial size of the buffer, in bytes.
const BUFFER_LEN_MIN: usize = 4 << 10;
/// The largest buffer that is not charged, and the size of a chunk of the backlog.
pub(super) const FREE_LEN: usize = 16 << 10;
/// The size up to which the buffer grows to take more requests with one read.
const READ_LEN_MAX: usize = 256 << 10;
/// The maximum size of the backlog, in bytes.
const BACKLOG_LEN_MAX: usize = 64 << 20;
/// The memory of a parsed argument besides its bytes, and the smallest size of one on the wire.
const ARGUMENT_OVERHEAD: usize = 64;
const ARGUMENT_LEN_MIN: usize = 6;
/// The interval at which an oversized request looks for free memory.
const OVERSIZED_PAUSE: Duration = Duration::from_millis(10);

/// The unparsed input of one connection.
pub(super) struct Input<'a> {
    pub(super) buffer: BytesMut,
    /// The size of the buffer's allocation, a part of which parsed requests may still use.
    size: usize,
    reservation: Option<Reservation>,
    /// Whether the last read filled the buffer.
    was_filled: bool,
    backlog: VecDeque<(BytesMut, Option<Reservation>)>,
    budget: &'a Budget,
    /// The owner of the connection's memory.
    pub(super) tenant: Tenant,
    /// The size of a buffer that holds the largest request that is not oversized.
    size_max: usize,
    loan: Loan,
}

/// The size in bytes and the number of arguments that an incomplete request has announced.
#[derive(Clone, Copy)]
pub(super) struct Announced {
    pub(super) len: usize,
    pub(super) arguments: usize,
}

/// Whether the buffer has grown while memory was scarce, and so is kept for only one request.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Loan {
    None,
    /// The request is still arriving.
    Open,
    /// The request has been parsed.
    Due,
}

impl<'a> Input<'a> {
    /// Creates an empty input that draws on `budget`, where a request above `request_len_max` bytes
    /// is oversized.
    pub(super) fn new(budget: &'a Budget, request_len_max: usize) -> Self {
        Self {
            buffer: BytesMut::new(),
            size: 0,
            reservation: None,
            was_filled: false,
            backlog: VecDeque::new(),
            budget,
            tenant: Tenant::NODE,
            size_max: request_len_max.saturating_add(FREE_LEN),
            loan: Loan::None,
        }
    }

    /// Ensures that the buffer has room for a read, unless that needs [`Input::grow`].
    pub(super) fn make_room(&mut self) -> bool {
        let len = self.buffer.len();
        if self.size > FREE_LEN
            && (self.loan == Loan::Due || len == 0 && (self.loan == Loan::Open || self.is_scarce()))
        {
            (self.loan, self.was_filled) = (Loan::None, false);
            self.reallocate((len + 1).next_power_of_two().max(BUFFER_LEN_MIN));
        }
        if len > 0 && len < self.buffer.capacity() {
            return true;
        }
        if len > self.size / 2 {
            return false;
        }
        let current = self.size;
        let size = match current {
            0 => BUFFER_LEN_MIN,
            size if size > READ_LEN_MAX && len <= READ_LEN_MAX / 2 => READ_LEN_MAX,
            size if size < READ_LEN_MAX && self.was_filled && self.reserve_spare(2 * size) => {
                2 * size
            }
            size => size,
        };
        if size != self.size || !self.buffer.try_reclaim(size - len) {
            self.reallocate(size);
        }
        true
    }

    /// Doubles the buffer for a large request with this many `arguments`. Returns `false` if no
    /// memory is free by `until`.
    pub(super) async fn grow(&mut self, arguments: usize, until: Instant) -> bool {
        let size = (2 * self.size).min(self.size_max);
        if size > FREE_LEN {
            let memory = |size: usize| {
                charge(size) + arguments.min(size / ARGUMENT_LEN_MIN) * ARGUMENT_OVERHEAD
            };
            let (len, len_max) = (memory(size), memory(self.size_max));
            if !(self
                .budget
                .of(self.tenant)
                .cover(&mut self.reservation, len, len_max, until))
            .await
            {
                return false;
            }
            if self.is_scarce() || self.reservation.as_ref().is_some_and(|one| one.len() > len) {
                self.loan = Loan::Open;
            }
        }
        self.move_to(size);
        true
    }

    /// Returns whether the request that fills the buffer, and has `announced` this size, is oversized.
    pub(super) fn is_oversized(&self, announced: usize) -> bool {
        announced.max(self.size) >= self.size_max
    }

    /// Like [`Input::grow`], for an oversized request of at most `len_max` bytes.
    pub(super) async fn grow_oversized(
        &mut self,
        request: Announced,
        len_max: usize,
        until: Instant,
    ) -> bool {
        let size = request.len.max(self.size + self.size / 2).min(len_max) + FREE_LEN;
        let memory = charge(size) + request.arguments * ARGUMENT_OVERHEAD;
        while !self
            .budget
            .of(self.tenant)
            .try_grow_to(&mut self.reservation, memory)
        {
            if Instant::now() >= until {
                return false;
            }
            sleep(OVERSIZED_PAUSE).await;
        }
        self.loan = Loan::Open;
        self.move_to(size);
        true
    }

    /// Returns the memory of an oversized request that has run, or that a transaction has queued.
    pub(super) fn release_oversized(&mut self) {
        if self.loan == Loan::Due && self.size > self.size_max {
            self.make_room();
        }
    }

    /// Returns the part of the buffer that the next read may fill.
    pub(super) fn room(&mut self) -> impl BufMut {
        let len_max = if self.loan == Loan::None {
            usize::MAX
        } else {
            FREE_LEN
        };
        (&mut self.buffer).limit(len_max)
    }

    /// Records that the parser has taken a request from the buffer.
    pub(super) fn note_request(&mut self) {
        if self.loan == Loan::Open {
            self.loan = Loan::Due;
        }
    }

    /// Records the end of a read into the buffer.
    pub(super) fn note_read(&mut self) {
        self.was_filled = self.buffer.len() == self.buffer.capacity();
    }

    /// Returns the memory of an empty buffer that has grown.
    pub(super) fn shrink(&mut self) {
        if self.buffer.is_empty() && self.size > BUFFER_LEN_MIN {
            self.reallocate(BUFFER_LEN_MIN);
        }
        self.backlog.shrink_to_fit();
    }

    /// Moves the oldest bytes of the backlog to the buffer. Returns their number.
    pub(super) fn take_backlog(&mut self) -> usize {
        let Some((chunk, _)) = self.backlog.front_mut() else {
            return 0;
        };
        let len = chunk.len().min(self.buffer.capacity() - self.buffer.len());
        self.buffer.extend_from_slice(&chunk.split_to(len));
        if chunk.is_empty() {
            self.backlog.pop_front();
        }
        len
    }

    /// Returns the end of the backlog with room for a read, or `None` if the backlog is full.
    pub(super) fn backlog_room(&mut self) -> Option<&mut BytesMut> {
        let is_full = |(chunk, _): &(BytesMut, _)| chunk.len() == chunk.capacity();
        if self.backlog.back().is_none_or(is_full) {
            let reservation = match self.backlog.len() * FREE_LEN {
                0 => None,
                BACKLOG_LEN_MAX.. => return None,
                _ => Some(self.take_spare(FREE_LEN)?),
            };
            (self.backlog).push_back((BytesMut::with_capacity(FREE_LEN), reservation));
        }
        self.backlog.back_mut().map(|(chunk, _)| chunk)
    }

    /// Replaces the reservation with one for a buffer of `size` bytes, if memory is plentiful.
    fn reserve_spare(&mut self, size: usize) -> bool {
        if charge(size) == 0 {
            return true;
        }
        let reservation = self.budget.of(self.tenant).take_spare(charge(size));
        (reservation.map(|reservation| self.reservation = Some(reservation))).is_some()
    }

    fn take_spare(&self, len: usize) -> Option<Reservation> {
        (self.budget.held() + len <= self.budget.capacity() / 4 * 3)
            .then(|| self.budget.of(self.tenant).try_take(len))?
    }

    fn is_scarce(&self) -> bool {
        self.budget.held() > self.budget.capacity() / 4
    }

    fn move_to(&mut self, size: usize) {
        let old = take(&mut self.buffer);
        self.buffer = BytesMut::with_capacity(size);
        self.buffer.extend_from_slice(&old);
        self.size = size;
    }

    fn reallocate(&mut self, size: usize) {
        self.move_to(size);
        if let Some(reservation) = &mut self.reservation {
            reservation.shrink_to(charge(size));
        }
    }
}

/// Returns the bytes that a buffer of `size` bytes takes from the budget.
fn charge(size: usize) -> usize {
    size.saturating_sub(FREE_LEN)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn large_request_is_charged_as_it_arrives_and_released_afterwards() {
        let budget = Budget::new(4 << 20);
        let mut input = Input::new(&budget, 1 << 20);
        while input.make_room() || input.grow(0, Instant::now()).await {
            assert!(budget.held() <= 2 * input.buffer.len());
            input.buffer.resize(input.buffer.capacity(), 0);
            if input.buffer.len() == 1 << 20 {
                break;
            }
        }
        assert_eq!(budget.held(), (1 << 20) - FREE_LEN);
        input.buffer.clear();
        input.shrink();
        assert_eq!(budget.held(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn oversized_request_waits_outside_the_queue_and_returns_its_memory() {
        let budget = Budget::new(4 << 20);
        let (mut input, other) = (Input::new(&budget, 1 << 20), budget.try_take(2 << 20));
        let request = Announced {
            len: 3 << 20,
            arguments: 0,
        };
        assert!(input.is_oversized(request.len) && !input.is_oversized(1 << 20));
        assert!(!input.grow_oversized(request, 3 << 20, Instant::now()).await);
        let release = async {
            sleep(OVERSIZED_PAUSE).await;
            assert!(budget.try_take(2 << 20).is_some());
            drop(other);
        };
        let grow = input.grow_oversized(request, 3 << 20, Instant::now() + 5 * OVERSIZED_PAUSE);
        assert_eq!(
            (tokio::join!(grow, release).0, budget.held()),
            (true, 3 << 20)
        );
        input.note_request();
        input.release_oversized();
        assert_eq!(budget.held(), 0);
    }

    #[test]
    fn backlog_leaves_a_quarter_of_the_budget_and_keeps_the_order() {
        let budget = Budget::new(8 * FREE_LEN);
        let mut input = Input::new(&budget, 8 * FREE_LEN);
        let mut sent = Vec::new();
        while let Some(room) = input.backlog_room() {
            let byte = u8::try_from(sent.len() % 251).unwrap();
            room.extend_from_slice(&[byte]);
            sent.push(byte);
        }
        assert_eq!((sent.len(), budget.held()), (7 * FREE_LEN, 6 * FREE_LEN));
        let mut received = Vec::new();
        while input.make_room() && input.take_backlog() > 0 {
            received.extend_from_slice(&input.buffer.split());
        }
        assert_eq!((received, budget.held()), (sent, 0));
    }

    #[tokio::test(start_paused = true)]
    async fn growth_1_scarce_memory_is_reserved_once_and_returned_after_the_request() {
        let budget = Budget::new(4 << 20);
        let _half = budget.try_take(2 << 20);
        let mut input = Input::new(&budget, 1 << 20);
        while input.buffer.len() < 100_000 {
            assert!(input.make_room() || input.grow(0, Instant::now()).await);
            input.buffer.resize(input.buffer.capacity(), 0);
        }
        assert_eq!(
            (budget.held(), input.room().remaining_mut()),
            (3 << 20, FREE_LEN)
        );
        input.buffer.truncate(FREE_LEN - 1);
        input.note_request();
        assert!(input.make_room());
        assert_eq!((budget.held(), input.buffer.len()), (2 << 20, FREE_LEN - 1));
    }
}
