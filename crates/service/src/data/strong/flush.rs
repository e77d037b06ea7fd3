//! Flushes a namespace that keeps versions, and whose keys do not fit into one write.
//!
//! Each step deletes about 1 MiB of one shard and keeps the records. The flush is not atomic: a key
//! that a client writes meanwhile stays if the steps have already passed it.

use bytes::Bytes;
use ringwood_api::error::Outcome;
use ringwood_redis::remote::Request;
use ringwood_strong::model::{OpResult, ShardId, Transaction};

use super::Strong;
use super::writes::StrongWrite;
use crate::context::RequestContext;
use crate::error::{Result, ServiceError};

impl Strong<'_> {
    /// Deletes all keys. Each step has the whole time limit of the request.
    ///
    /// # Errors
    /// Those of [`Strong::transact`]. After the first step, the outcome is unknown.
    pub(crate) async fn flush_in_steps(self, context: &RequestContext<'_>) -> Result<()> {
        let mut has_begun = false;
        loop {
            let sharding = self.sharding();
            let mut result = Ok(());
            for shard in sharding.shards() {
                result = self.flush_shard(context, shard, &mut has_begun).await;
                if result.is_err() {
                    break;
                }
            }
            let Err(error) = result else { return Ok(()) };
            // After a split or a merge, the flush starts again with the new shards.
            let deadline = context.deadline.after_wait();
            let followed = self.follow_split(error, sharding.version(), &deadline);
            match followed.await {
                Err(error) if has_begun => return Err(error.with_outcome(Outcome::Unknown)),
                followed => followed?,
            }
        }
    }

    async fn flush_shard(
        self,
        context: &RequestContext<'_>,
        shard: ShardId,
        has_begun: &mut bool,
    ) -> Result<()> {
        let mut next = Some(Bytes::new());
        while let Some(start) = next {
            let context = RequestContext {
                deadline: context.deadline.after_wait(),
                ..*context
            };
            let transaction = Transaction {
                then: vec![Request::ClearStep { start }.on(shard)],
                ..Transaction::default()
            };
            let step = self.commit(&context, transaction, StrongWrite::default());
            let output = match &step.await?.results[..] {
                [OpResult::Ran { output }] => Request::output(output),
                _ => None,
            };
            *has_begun = true;
            next = output.ok_or_else(ServiceError::unexpected_write_reply)?;
        }
        Ok(())
    }
}
