//! Takes a cut: one pinned snapshot of every shard, with no transaction partly included.
//!
//! The cut is a transaction with a shared lock on all keys, so writes wait while it runs. If one
//! shard were unavailable, the others would stay locked until the cut timed out. Every leader must
//! therefore answer a read before any lock is taken.

use bytes::Bytes;

use crate::model::{Error, KeyRange, OpResult, Operation, ReadMode, Scan, ShardId, Transaction};
use crate::shard::{ShardRequest, ShardResponse};

use super::Call;
use super::cursor::WatchCursor;
use super::layout::Layout;

#[derive(Debug)]
pub(super) struct Cut {
    /// The number of leaders that have not answered their read.
    unanswered: u32,
}

impl Cut {
    pub(super) fn start(layout: &Layout, calls: &mut Vec<Call>) -> Self {
        let mut cut = Self { unanswered: 0 };
        cut.read_from(layout.sharding.shards(), calls);
        cut
    }

    /// Returns the revision of each shard once the cut is taken.
    pub(super) fn on_response(
        &mut self,
        layout: &Layout,
        shard: ShardId,
        result: Result<ShardResponse, Error>,
        calls: &mut Vec<Call>,
    ) -> Result<Option<WatchCursor>, Error> {
        let sharding = &layout.sharding;
        match result {
            Ok(ShardResponse::Page { .. }) if self.unanswered > 0 => {
                self.unanswered -= 1;
                if self.unanswered == 0 {
                    let (shard, transaction) = (sharding.first(), Transaction::of(Operation::Pin));
                    let request = ShardRequest::Transact { transaction };
                    calls.push(Call { shard, request });
                }
            }
            Ok(ShardResponse::Verdict { mut verdict }) => {
                let Some(OpResult::Pinned { revisions }) = verdict.results.pop() else {
                    return Err(Error::mismatched_response());
                };
                // INVARIANT spans-3: with equally many shards, the coordinator has pinned the same ones.
                if revisions.len() == sharding.count() as usize {
                    return Ok(Some(WatchCursor::new(
                        layout,
                        sharding.shards().zip(revisions),
                    )));
                }
                // The read from a shard that has split waits for this node to learn of the split.
                self.read_from(sharding.shards(), calls);
            }
            Ok(_) => return Err(Error::mismatched_response()),
            Err(Error::Moved) => {
                self.unanswered = self.unanswered.saturating_sub(1);
                self.read_from(sharding.heirs(shard), calls);
            }
            Err(error) => return Err(error),
        }
        Ok(None)
    }

    fn read_from(&mut self, shards: impl Iterator<Item = ShardId>, calls: &mut Vec<Call>) {
        for shard in shards {
            calls.push(probe(shard, ReadMode::Leader));
            self.unanswered += 1;
        }
    }
}

/// Returns a read of no keys, whose response has the revision of `shard`.
pub(super) fn probe(shard: ShardId, mode: ReadMode) -> Call {
    let scan = Scan {
        range: KeyRange::before(Bytes::new()),
        reverse: false,
        keys_only: true,
        limit: 1,
        len_max: 1,
    };
    let request = ShardRequest::Scan { scan, mode };
    Call { shard, request }
}
