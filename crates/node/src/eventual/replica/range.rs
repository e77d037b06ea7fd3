//! Says what this replica has of a range, for a coordinator that joins it with what others have.
//!
//! # Invariants
//! - `range-1` (23): the answer has every key up to its last one that is stored in the partitions it speaks of,
//!   at one moment behind the question.

use bytes::Bytes;
use ringwood_env::UnixMillis;
use ringwood_lsm::MAX_VALUE_LEN;
use ringwood_protocol::topology::View;
use ringwood_types::{Epoch, PartitionId};
use ringwood_wire::frame::Frame;

use super::message::{Found, RangePart, RangeRequest};
use super::serve::{Role, why};
use crate::error::NodeError;
use crate::node::Shared;
use crate::scan::{Bounds, Merge, Range, Shown};
use crate::storage::NotTaken;

/// What a key takes in the answer beside its bytes and its record, about.
const KEY_OVERHEAD: usize = 16;

/// A part ends behind so many bytes at the latest: with the longest value behind them, it still fits into a frame.
const LEN_MAX: usize = Frame::PAYLOAD_LEN_MAX - MAX_VALUE_LEN - (1 << 20);

impl Shared {
    /// Waits for the disk.
    pub(super) fn serve_range(
        &self,
        view: Option<&View>,
        now: UnixMillis,
        asked: &RangeRequest,
    ) -> Result<RangePart, NotTaken> {
        let namespace = self.catalog.find_id(asked.namespace)?;
        namespace.check_alive()?;
        let mut part = RangePart::default();
        let mut partitions = Vec::with_capacity(asked.partitions.len());
        let count = self.store.ring().partitions().get() as usize;
        let is_known = |(partition, _): &&(PartitionId, Epoch)| partition.index() < count;
        for &(partition, epoch) in asked.partitions.iter().filter(is_known) {
            match self.fence(view, partition, epoch, Role::Reader) {
                Ok(()) => partitions.push(partition),
                Err(not_taken) => part.left_out.push((partition, why(&not_taken))),
            }
        }
        let bounds = Bounds::new(&asked.lower, asked.upper.as_deref(), asked.reverse);
        if partitions.is_empty() || bounds.is_empty() {
            return Ok(part);
        }
        if asked.reverse {
            partitions.reverse();
        }
        let range = Range {
            namespace: namespace.id(),
            partitions: partitions.clone(),
            bounds,
            shown: match asked.keys_only {
                true => Shown::Heads,
                false => Shown::Records,
            },
        };
        let merge = Merge::start(&self.store, range, None, now)?;
        self.fill_part(&mut part, merge, asked, now)?;
        partitions
            .into_iter()
            .try_for_each(|one| self.check_still_held(one))?;
        Ok(part)
    }

    fn fill_part(
        &self,
        part: &mut RangePart,
        mut merge: Merge,
        asked: &RangeRequest,
        now: UnixMillis,
    ) -> Result<(), NodeError> {
        let limit = (asked.limit as usize).clamp(1, self.limits.page_entries_max + 1);
        let len_max = (asked.len_max as usize)
            .min(self.limits.page_len_max)
            .min(LEN_MAX);
        let mut len = 0;
        while part.keys.len() < limit && (len < len_max || part.keys.is_empty()) {
            let Some(stored) = merge.next_stored(&self.store, now)? else {
                return Ok(());
            };
            let found = Found {
                record: Bytes::from_owner(stored.record.expect("keys come with their records")),
                deadline: stored.deadline,
            };
            len += stored.key.len() + found.record.len() + KEY_OVERHEAD;
            part.keys.push((stored.key, found));
        }
        part.has_more = merge.has_more();
        Ok(())
    }
}
