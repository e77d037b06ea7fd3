//! The memory for the chunks of large values.
//!
//! A chunk is charged to the budget for request bodies or for responses, like any other body. It is
//! also charged to a smaller budget that only transfers use. Transfers wait for that share first,
//! so they leave the rest of the memory to other requests, however many of them run or stall.

use bytes::Bytes;
use tokio::time::Instant;

use super::budget::{Budget, Reservation};
use super::shares::Tenant;

/// The budgets from which the transfers of one direction reserve.
#[derive(Clone, Copy, Debug)]
pub struct ChunkMemory<'a> {
    /// The budget of all requests.
    pub total: &'a Budget,
    /// The part of `total` that transfers may hold.
    pub share: &'a Budget,
    /// The namespace of the transfer, which gets only a part of `share`.
    pub tenant: Tenant,
}

/// The memory of one chunk, which is reserved until this value is dropped.
#[derive(Debug)]
pub struct ChunkReservation {
    total: Reservation,
    share: Reservation,
}

impl ChunkMemory<'_> {
    /// Returns whether any request is waiting for this memory.
    #[must_use]
    pub fn is_contended(self) -> bool {
        self.total.waiting() > 0 || self.share.waiting() > 0
    }

    /// Reserves `len` bytes. Returns `None` if `until` passes first.
    pub(crate) async fn take(self, len: usize, until: Instant) -> Option<ChunkReservation> {
        let share = self.share.of(self.tenant).take(len, until).await?;
        let total = self.total.take(len, until).await?;
        Some(ChunkReservation { total, share })
    }

    /// Reserves `len` bytes for reading ahead. Half of the share stays free for chunks that a
    /// client is waiting for.
    pub(crate) fn take_spare(self, len: usize) -> Option<ChunkReservation> {
        if self.share.held() + len > self.share.capacity() / 2 {
            return None;
        }
        let share = self.share.of(self.tenant).try_take(len)?;
        let total = self.total.try_take(len)?;
        Some(ChunkReservation { total, share })
    }
}

impl ChunkReservation {
    /// Ties the transfer's share to `bytes`, and returns them with their part of the total budget.
    #[must_use]
    pub fn attach(self, bytes: Bytes) -> (Bytes, Reservation) {
        let _share = self.share;
        (Bytes::from_owner(Charged { bytes, _share }), self.total)
    }
}

struct Charged {
    bytes: Bytes,
    _share: Reservation,
}

impl AsRef<[u8]> for Charged {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[tokio::test(start_paused = true)]
    async fn transfers_leave_the_memory_beyond_their_share_to_other_requests() {
        let (total, share) = (&Budget::new(100), &Budget::new(40));
        let memory = ChunkMemory {
            total,
            share,
            tenant: Tenant::NODE,
        };
        let soon = || Instant::now() + Duration::from_secs(1);
        let ahead = memory.take_spare(20).unwrap();
        assert!(memory.take_spare(1).is_none(), "half of the share is held");
        let needed = memory.take(20, soon()).await.unwrap();
        assert!(memory.take(1, soon()).await.is_none());
        assert_eq!(total.held(), 40);
        let (bytes, reservation) = needed.attach(Bytes::from_static(b"chunk"));
        drop((ahead, reservation));
        assert_eq!((total.held(), share.held()), (0, 20));
        drop(bytes);
        assert_eq!(share.held(), 0);
    }
}
