//! [`Timeline`]: estimates when a shard logged a revision.
//!
//! A leader knows only the recent uses of keys, and a new leader knows none. The other keys are ordered by
//! their latest write. The revisions of two shards cannot be compared, but their times can.

use ringwood_env::UnixMillis;

use crate::model::Revision;

/// The marks are thinned out when there are this many.
const MARKS_MAX: usize = 1024;
/// Two marks stay apart by at least their age divided by this.
const PRECISION: u64 = 16;

/// Revisions in ascending order, each with a time at which it was the shard's latest.
#[derive(Clone, Debug, Default)]
pub(super) struct Timeline(Vec<(Revision, UnixMillis)>);

impl Timeline {
    pub(super) fn mark(&mut self, last: Revision, now: UnixMillis) {
        self.0.truncate(self.marks_before(last));
        self.0.push((last, now));
        if self.0.len() >= MARKS_MAX {
            let mut next = 0;
            self.0.retain(|&(_, time)| {
                let is_kept = time >= next;
                if is_kept {
                    next = time + 1 + now.saturating_sub(time) / PRECISION;
                }
                is_kept
            });
        }
    }

    /// Returns a time shortly before `revision` was logged, or 0 if that precedes the first mark.
    pub(super) fn time_of(&self, revision: Revision) -> UnixMillis {
        let earlier = &self.0[..self.marks_before(revision)];
        earlier.last().map_or(0, |&(_, time)| time)
    }

    fn marks_before(&self, revision: Revision) -> usize {
        self.0.partition_point(|&(last, _)| last < revision)
    }
}
