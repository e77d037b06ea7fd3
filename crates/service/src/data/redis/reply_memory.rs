//! [`ReplyMemory`]: reserves the memory for Redis replies before they are built.
//!
//! Only the shard knows the size of a reply, so a command runs with a *room*: the bytes that its
//! replies may have. A small room is free. A command that needs more has no effect, and fails with
//! the size that it needs. The connection reserves that size and runs the command again. It also
//! remembers the size, so a client that repeats such commands usually runs each of them once.
//!
//! # Invariants
//! - `room-1`: a connection holds no memory for replies while it waits for some.

use ringwood_api::error::Code;
use ringwood_redis::interpreter::exceeded_limit;
use ringwood_strong::model::Error;
use ringwood_strong::model::limits::{LARGE_PROGRAM_LEN_MAX, OUTPUT_LEN_MAX};

use crate::admission::{Budget, Deadline, Reservation, Tenant};
use crate::data::strong::Strong;
use crate::error::{Result, ServiceError};
use crate::waits::WaitKind;

/// The room that needs no reservation.
const FREE_ROOM: usize = 16 << 10;
/// The most bytes that are reserved beyond a known size, for the further replies of a pipeline.
const HEADROOM_MAX: usize = 256 << 10;
/// The longest wait in a moving queue for memory, in request timeouts.
const WAIT_TIMEOUTS_MAX: u32 = 6;

/// The memory for the replies of one connection's running commands.
pub(super) struct ReplyMemory<'a> {
    budget: &'a Budget,
    /// The namespace of the connection's database.
    pub(super) tenant: Tenant,
    reservation: Option<Reservation>,
    /// It exceeds the reservation only if it is free, or larger than the whole budget.
    room: usize,
    /// The room that recent commands have needed.
    expected: usize,
}

impl<'a> ReplyMemory<'a> {
    pub(super) fn new(budget: &'a Budget) -> Self {
        Self {
            budget,
            tenant: Tenant::NODE,
            reservation: None,
            room: FREE_ROOM,
            expected: 0,
        }
    }

    /// Returns the room for a program. It has the expected size if memory is plentiful.
    #[inline]
    pub(super) fn room(&mut self, strong: Strong<'_>) -> usize {
        let (node, namespace) = (strong.node(), strong.namespace());
        if namespace.policy().requests_per_second.is_some() {
            // A second run would count towards the rate limit again.
            self.expected = self
                .expected
                .max(with_headroom(node.value_len_max(namespace)));
        }
        if self.expected > self.room
            && let Some(spare) = self.budget.of(self.tenant).take_spare(self.expected)
        {
            (self.reservation, self.room) = (Some(spare), self.expected);
        }
        self.room
    }

    /// Makes room for replies of `len` bytes. Returns `false` if that would have to wait.
    #[inline]
    pub(super) fn try_cover(&mut self, len: usize) -> bool {
        if len > self.room
            && self
                .budget
                .of(self.tenant)
                .try_grow_to(&mut self.reservation, with_headroom(len))
        {
            self.room = with_headroom(len);
        }
        len <= self.room
    }

    /// Like [`ReplyMemory::try_cover`], but fails like a program whose room is too small.
    pub(super) fn cover(&mut self, len: usize) -> Result<()> {
        let len = len.min(self.room_max());
        match self.try_cover(len) {
            true => Ok(()),
            false => Err(Error::from(exceeded_limit(len)).into()),
        }
    }

    /// Waits for the room that a command has asked for with `error`, so that it can run again. Any
    /// other error is returned. The result is the deadline of the next run.
    ///
    /// Only reads may outlast their deadline. A late write could overwrite one that its client has
    /// sent after giving up.
    pub(super) async fn enlarge(
        &mut self,
        error: ServiceError,
        deadline: &Deadline,
        writes: bool,
    ) -> Result<Deadline> {
        let needed = error.needed_room.ok_or(error)?.get() as usize;
        // A transaction reports only the size up to the first reply that does not fit.
        let room = self.room_for(needed)?;
        // INVARIANT room-1
        (self.reservation, self.room) = (None, FREE_ROOM);
        let patience = deadline.timeout() * 3 / 4;
        // A write that started just before its deadline would have an unknown outcome.
        let wait = if writes {
            patience
        } else {
            deadline.timeout() * WAIT_TIMEOUTS_MAX
        };
        let until = deadline.started_at() + wait;
        let _timer = deadline.tag().time(WaitKind::Memory);
        self.reservation = Some(
            self.budget
                .of(self.tenant)
                .take_in_turn(room, patience, until)
                .await
                .ok_or_else(exhausted)?,
        );
        (self.room, self.expected) = (room, room);
        Ok(if writes {
            *deadline
        } else {
            deadline.restarted()
        })
    }

    /// Ends the commands, and returns the reservation for the `len` bytes that wait to be sent.
    #[inline]
    pub(super) fn finish(&mut self, len: usize) -> Option<Reservation> {
        self.room = FREE_ROOM;
        self.expected = match len < self.expected / 8 {
            true => self.expected - self.expected / 8,
            false => self.expected.max(with_headroom(len)),
        };
        let mut reservation = self.reservation.take().filter(|_| len > FREE_ROOM)?;
        reservation.shrink_to(len);
        Some(reservation)
    }

    /// Returns the room for the next run of commands whose replies have at least `needed` bytes.
    fn room_for(&self, needed: usize) -> Result<usize> {
        let max = self.room_max();
        if needed > max {
            let advice = match max {
                LARGE_PROGRAM_LEN_MAX => "",
                _ => ", or raise limits.answer_bytes",
            };
            let detail = format!(
                "the reply would be larger than {} MiB; read less at once{advice}",
                max >> 20
            );
            return Err(ServiceError::new(Code::TransactionTooLarge, detail));
        }
        Ok(with_headroom(needed).max(2 * self.room).min(max))
    }

    /// Returns the largest room. Even with a small budget, it suffices for the largest plain value.
    fn room_max(&self) -> usize {
        self.budget
            .capacity()
            .clamp(OUTPUT_LEN_MAX, LARGE_PROGRAM_LEN_MAX)
    }
}

pub(super) fn exhausted() -> ServiceError {
    let detail = "the memory for replies is used up by replies that clients have not read yet";
    ServiceError::new(Code::Overloaded, detail)
}

fn with_headroom(len: usize) -> usize {
    len + len.min(HEADROOM_MAX)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn room_1_connections_that_outgrow_their_rooms_take_turns() {
        let (budget, deadline) = (
            Budget::new(3 << 20),
            Deadline::after(Duration::from_secs(4)),
        );
        let run = async |writes: bool| {
            let mut memory = ReplyMemory::new(&budget);
            assert!(memory.try_cover(1 << 20));
            tokio::time::sleep(Duration::from_millis(1)).await;
            let error = memory.cover(2 << 20).unwrap_err();
            let next = memory.enlarge(error, &deadline, writes).await.unwrap();
            assert_eq!(next.expires_at() == deadline.expires_at(), writes);
            assert_eq!(memory.finish(2 << 20).unwrap().len(), 2 << 20);
        };
        tokio::join!(run(true), run(false));

        let (_all, mut memory) = (budget.try_take(3 << 20).unwrap(), ReplyMemory::new(&budget));
        assert!(memory.try_cover(FREE_ROOM));
        let error = memory.cover(FREE_ROOM + 1).unwrap_err();
        let error = memory.enlarge(error, &deadline, false).await.unwrap_err();
        assert_eq!((error.code(), error.needed_room), (Code::Overloaded, None));
    }
}
