//! Takes a cut: one pinned snapshot of every shard, with no transaction partly included.
//!
//! The cut is a transaction with a shared lock on all keys, so writes wait while it runs. If one
//! shard were unavailable, the others would stay locked until the cut timed out. Every leader must
//! therefore answer a read before any lock is taken.

use bytes::Bytes;

use crate::commit::home_shard;
use crate::model::{
    Error, KeyRange, OpResult, Operation, ReadMode, Revision, Scan, ShardId, Sharding, Transaction,
};
use crate::shard::{ShardRequest, ShardResponse};

use super::Call;

#[derive(Debug)]
pub(super) struct Cut {
    home: ShardId,
    /// The number of leaders that have not answered their read.
    unanswered: u32,
}

impl Cut {
    pub(super) fn start(sharding: &Sharding, calls: &mut Vec<Call>) -> Self {
        let scan = Scan {
            range: KeyRange::before(Bytes::new()),
            reverse: false,
            keys_only: true,
            limit: 1,
            len_max: 1,
        };
        let mode = ReadMode::Leader;
        let request = ShardRequest::Scan { scan, mode };
        calls.extend(sharding.shards().map(|shard| Call {
            shard,
            request: request.clone(),
        }));
        Self {
            home: home_shard(&Transaction::of(Operation::Pin), sharding),
            unanswered: sharding.count(),
        }
    }

    /// Returns the revision of each shard once the cut is taken.
    pub(super) fn on_response(
        &mut self,
        response: ShardResponse,
        calls: &mut Vec<Call>,
    ) -> Result<Option<Vec<Revision>>, Error> {
        match response {
            ShardResponse::Page { .. } if self.unanswered > 0 => {
                self.unanswered -= 1;
                if self.unanswered == 0 {
                    let (shard, transaction) = (self.home, Transaction::of(Operation::Pin));
                    let request = ShardRequest::Transact { transaction };
                    calls.push(Call { shard, request });
                }
                Ok(None)
            }
            ShardResponse::Verdict { mut verdict } => match verdict.results.pop() {
                Some(OpResult::Pinned { revisions }) => Ok(Some(revisions)),
                _ => Err(Error::mismatched_response()),
            },
            _ => Err(Error::mismatched_response()),
        }
    }
}
