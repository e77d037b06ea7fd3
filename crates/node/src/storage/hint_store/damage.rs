//! Gives up the hints in a damaged file. Their replicas recover the writes through anti-entropy.

use std::ops::RangeInclusive;

use ringwood_lsm::{Batch, Durability, Error};
use ringwood_types::Hlc;

use super::{HintStore, QUEUE_PREFIX_LEN, intents, key};

impl HintStore {
    /// Deletes the hints in `ranges`, and stores the summaries and the marks again from memory.
    /// Durable on return. Returns whether the ranges may have held intents. Readable intents are kept.
    pub(crate) fn give_up(&self, ranges: &[RangeInclusive<Vec<u8>>]) -> Result<bool, Error> {
        let (mut state, mut batch) = (self.lock(), Batch::new());
        for keys in ranges
            .iter()
            .filter(|keys| keys.end()[..] >= intents::END[..])
        {
            let start = (&keys.start()[..]).max(&intents::END[..]);
            batch.delete_range(self.keyspace.id(), start, &[keys.end(), &[0][..]].concat())?;
        }
        for (&queue, summary) in &mut state.queues {
            let last = key(queue, Hlc::from_bits(u64::MAX));
            let first = &last[..QUEUE_PREFIX_LEN];
            if ranges
                .iter()
                .any(|keys| keys.start()[..] <= last[..] && first <= &keys.end()[..])
            {
                // INVARIANT hints-1
                summary.dropped += 1;
                self.put(queue, summary, &mut batch)?;
            }
        }
        let ticket = self.db.submit(&batch, Durability::Synced)?;
        drop(state);
        self.db.wait_for(ticket)?;
        let reaches_intents = ranges
            .iter()
            .any(|keys| keys.start()[..] < intents::END[..]);
        if reaches_intents {
            self.intents.rewrite_marks()?;
        }
        Ok(reaches_intents && !self.intents.is_empty())
    }
}
