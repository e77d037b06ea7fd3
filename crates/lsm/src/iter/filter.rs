//! [`ChangeFilter`]: decides which entries an iterator of [changes](crate::read::changes) yields.

use std::ops::RangeInclusive;

use ringwood_env::UnixMillis;

use crate::key::{InternalKey, Kind, SeqNo, split_deadline};
use crate::sstable::TableMeta;

/// The entries that count as changed.
#[derive(Clone, Debug)]
pub(crate) struct ChangeFilter {
    pub(crate) after: SeqNo,
    /// Older values count too if they expire within these times.
    pub(crate) expiring: Option<RangeInclusive<UnixMillis>>,
}

impl ChangeFilter {
    pub(crate) fn accepts(&self, key: InternalKey<'_>, stored: &[u8]) -> bool {
        key.seq() > self.after
            || matches!(key.kind(), Kind::PutExpiring | Kind::PointerExpiring)
                && self.overlaps(split_deadline(stored).map(|(deadline, _)| (deadline, deadline)))
    }

    /// Whether the given earliest and latest deadline overlap `expiring`.
    pub(crate) fn overlaps(&self, deadlines: Option<(UnixMillis, UnixMillis)>) -> bool {
        let both = self.expiring.as_ref().zip(deadlines);
        both.is_some_and(|(times, (least, greatest))| {
            least.max(*times.start()) <= greatest.min(*times.end())
        })
    }

    pub(crate) fn may_expire(&self, table: &TableMeta) -> bool {
        self.overlaps(table.deadlines)
            && self.expiring.as_ref().is_some_and(|times| {
                let histogram = &table.expiry_histogram;
                let after = times.start().checked_sub(1);
                after.is_none_or(|after| histogram.may_expire_within(after, *times.end()))
            })
    }
}
