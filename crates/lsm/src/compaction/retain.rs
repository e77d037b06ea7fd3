//! Retention rules: decides which entries a flush or compaction keeps, and when tombstones and
//! expired values are dropped.
//!
//! Snapshots divide the sequence numbers into *stripes*. Stripe 0 holds the changes that the oldest
//! snapshot sees, and the last stripe holds those that no snapshot sees. Two changes in one stripe
//! are visible to the same readers.
//!
//! # Invariants
//! - `retain-1`: the result is indistinguishable for a reader at any snapshot, or at any sequence
//!   number after the newest snapshot.
//! - `retain-2`: only the newest change to a key in each stripe is kept. A change that is hidden
//!   within its stripe, by a newer change or by a range tombstone, is dropped.
//! - `retain-3`: a tombstone or range tombstone is dropped if it is in stripe 0, so that all inputs
//!   it hides are dropped too, no older data lies below, and no [hold](crate::DeleteHold) needs it.
//! - `retain-4`: an expired value becomes a tombstone with the same sequence number. It thus
//!   reveals no older value, and setting the clock back does not revive it. If there is an
//!   [`ExpiryFilter`], the tombstone carries the expiry time and is dropped only when the filter
//!   agrees. A filter that keeps values leaves the entry unchanged until then.

use std::cmp::Ordering;
use std::fmt;
use std::path::Path;
use std::sync::Arc;

use ringwood_env::UnixMillis;

use crate::error::{Corruption, CorruptionKind, Result};
use crate::injected_bugs::{ChangesPlant, Plant, is_planted};
use crate::key::{InternalKey, Kind, SeqNo, split_deadline};
use crate::options::ExpiryFilter;
use crate::range_tombstone::{RangeTombstone, RangeTombstoneCursor, RangeTombstones, Readers};
use crate::sstable::TableMeta;

/// The inputs to the retention rules.
pub(crate) struct Retention<'a> {
    /// In ascending order: every open snapshot, and the last published change when the list was
    /// made, because a new reader may read at exactly that number.
    pub(crate) snapshots: Vec<SeqNo>,
    /// The tombstones above this number are kept even if they hide nothing.
    pub(crate) held_after: SeqNo,
    /// Whether an older table that is not an input may hold a key in the given inclusive range.
    pub(crate) older_below: &'a dyn Fn(&[u8], &[u8]) -> bool,
    pub(crate) expiry_filter: Option<Arc<dyn ExpiryFilter>>,
    /// The time against which expiry is checked.
    pub(crate) now: UnixMillis,
    /// The first change of this run, and the time by which the changes from there on expire. Their
    /// deadlines come from the same clock, so that time may be unconfirmed (`store-clock-3`).
    pub(crate) recent: Option<(SeqNo, UnixMillis)>,
}

impl Retention<'_> {
    /// The stripe of a change, which is the number of snapshots that do not see it.
    #[inline]
    fn stripe(&self, seq: SeqNo) -> usize {
        self.snapshots.partition_point(|&snapshot| snapshot < seq)
    }

    /// The time against which the expiry of a change is checked.
    #[inline]
    fn time_for(&self, seq: SeqNo) -> UnixMillis {
        match self.recent {
            Some((first, time)) if seq >= first => time,
            _ => self.now,
        }
    }

    /// The newest sequence number in a stripe.
    #[inline]
    fn newest_in(&self, stripe: usize) -> SeqNo {
        self.snapshots.get(stripe).copied().unwrap_or(SeqNo::MAX)
    }

    /// Whether `tombstones` hide all entries of `table` from every reader, so that it need not be read.
    pub(crate) fn drops_all(&self, table: &TableMeta, tombstones: &RangeTombstones) -> bool {
        let newest = self.newest_in(self.stripe(table.first_seq));
        let mut next = table.smallest().user;
        for fragment in tombstones.clip(next, None) {
            if fragment.start > next || fragment.newest(newest) <= Some(table.last_seq) {
                break;
            }
            next = fragment.end;
            if next > table.largest().user {
                return true;
            }
        }
        false
    }

    /// The range tombstones that must be kept.
    pub(crate) fn kept_ranges(&self, tombstones: &RangeTombstones) -> RangeTombstones {
        let mut kept = Vec::new();
        for fragment in tombstones.iter() {
            let is_needed = |one: &RangeTombstone| {
                self.stripe(one.seq) > 0
                    || one.seq > self.held_after
                    || (self.older_below)(fragment.start, fragment.end)
            };
            kept.extend(fragment.tombstones().filter(is_needed));
        }
        // This keeps only the newest tombstone of each stripe.
        RangeTombstones::from_tombstones(kept, Readers::At(&self.snapshots))
    }
}

/// The decision for one entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    Keep,
    /// Keep the entry as a tombstone, with its expiry time if a filter may still need that.
    KeepAsDelete(Option<UnixMillis>),
    Drop(DropReason),
}

/// Why an entry is not kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DropReason {
    /// A newer change to the key hides it from every reader.
    Shadowed,
    /// A newer range tombstone hides it from every reader.
    Covered,
    /// A tombstone that hides nothing.
    Tombstone,
    /// An expired value that hides nothing.
    Expired,
}

/// How many entries were dropped, by reason.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Dropped {
    pub(crate) shadowed: u64,
    pub(crate) covered: u64,
    pub(crate) tombstones: u64,
    pub(crate) expired: u64,
}

impl Dropped {
    pub(crate) fn count(&mut self, reason: DropReason) {
        *match reason {
            DropReason::Shadowed => &mut self.shadowed,
            DropReason::Covered => &mut self.covered,
            DropReason::Tombstone => &mut self.tombstones,
            DropReason::Expired => &mut self.expired,
        } += 1;
    }

    pub(crate) fn total(&self) -> u64 {
        self.shadowed + self.covered + self.tombstones + self.expired
    }
}

impl fmt::Display for Dropped {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            shadowed,
            covered,
            tombstones,
            expired,
        } = self;
        write!(
            f,
            "{shadowed} shadowed, {covered} covered, {tombstones} tombstones, {expired} expired"
        )
    }
}

/// Applies the retention rules to a stream of entries in internal key order.
pub(crate) struct RetentionFilter<'a> {
    retention: &'a Retention<'a>,
    cover: RangeTombstoneCursor,
    /// The user key of the last entry; `None` before the first.
    user: Option<Vec<u8>>,
    /// The last entry's sequence number and stripe.
    seq: SeqNo,
    stripe: usize,
}

impl<'a> RetentionFilter<'a> {
    /// `tombstones` are the range tombstones of all inputs.
    pub(crate) fn new(retention: &'a Retention<'a>, tombstones: Arc<RangeTombstones>) -> Self {
        debug_assert!(
            retention.snapshots.is_sorted(),
            "retain-1: the snapshots that bound the stripes ascend"
        );
        Self {
            retention,
            cover: RangeTombstoneCursor::new(tombstones),
            user: None,
            seq: SeqNo::MAX,
            stripe: 0,
        }
    }

    /// Decides on the next entry. Also returns whether it starts a new user key.
    #[inline]
    pub(crate) fn take<'v>(
        &mut self,
        key: InternalKey<'_>,
        stored: impl FnOnce() -> &'v [u8],
    ) -> Result<(bool, Fate)> {
        let stripe = self.retention.stripe(key.seq());
        let is_new_key = self.enter(key)?;
        if !is_new_key && stripe == self.stripe {
            return Ok((false, Fate::Drop(DropReason::Shadowed)));
        }
        debug_assert!(
            is_new_key || stripe < self.stripe,
            "retain-2: a key keeps at most one change in each stripe"
        );
        self.stripe = stripe;
        let newest = self.retention.newest_in(stripe);
        if self.cover.newest_covering(key.user, newest) > Some(key.seq()) {
            return Ok((is_new_key, Fate::Drop(DropReason::Covered)));
        }
        let fate = match key.kind() {
            Kind::Put | Kind::Pointer => Fate::Keep,
            Kind::PutExpiring | Kind::PointerExpiring => {
                let (deadline, _) =
                    split_deadline(stored()).ok_or_else(|| malformed(CorruptionKind::Encoding))?;
                match deadline <= self.retention.time_for(key.seq()) {
                    true if self.is_kept(key.user, deadline) => Fate::Keep,
                    true => self.fate_of_delete(key.user, Some(deadline), DropReason::Expired),
                    false => Fate::Keep,
                }
            }
            Kind::Delete => {
                let deadline = split_deadline(stored()).map(|(deadline, _)| deadline);
                self.fate_of_delete(key.user, deadline, DropReason::Tombstone)
            }
            Kind::RangeDelete => return Err(malformed(CorruptionKind::Encoding).into()),
        };
        Ok((is_new_key, fate))
    }

    /// Records the entry's key and checks the order. Returns whether it starts a new user key.
    #[inline]
    fn enter(&mut self, key: InternalKey<'_>) -> Result<bool> {
        let last_seq = std::mem::replace(&mut self.seq, key.seq());
        let Some(last) = &mut self.user else {
            self.user = Some(key.user.to_vec());
            return Ok(true);
        };
        match key.user.cmp(last) {
            Ordering::Equal if key.seq() <= last_seq => Ok(false),
            Ordering::Greater => {
                last.clear();
                last.extend_from_slice(key.user);
                Ok(true)
            }
            // Continuing would write a table in which lookups fail.
            Ordering::Less | Ordering::Equal => Err(malformed(CorruptionKind::Order).into()),
        }
    }

    /// Whether the filter wants an expired entry kept with its value.
    fn is_kept(&self, user: &[u8], deadline: UnixMillis) -> bool {
        let filter = self.retention.expiry_filter.as_ref();
        filter.is_some_and(|filter| filter.keeps_values() && !filter.may_forget(user, deadline))
    }

    fn fate_of_delete(
        &self,
        user: &[u8],
        deadline: Option<UnixMillis>,
        reason: DropReason,
    ) -> Fate {
        let filter = self.retention.expiry_filter.as_ref();
        let may_forget = || match (filter, deadline) {
            (Some(filter), Some(deadline)) => filter.may_forget(user, deadline),
            _ => true,
        };
        let nobody_looks_below = self.stripe == 0 || is_planted(Plant::TombstoneForgotten);
        let is_held =
            self.seq > self.retention.held_after && !ChangesPlant::DroppedDelete.is_planted();
        if nobody_looks_below
            && !is_held
            && !(self.retention.older_below)(user, user)
            && may_forget()
        {
            return Fate::Drop(reason);
        }
        Fate::KeepAsDelete(deadline.filter(|_| filter.is_some()))
    }
}

/// The error for an entry that the engine cannot have written. The sources validate their data
/// first, so this fallback does not know the file.
fn malformed(kind: CorruptionKind) -> Corruption {
    Corruption::new(Path::new("(an input of a compaction)"), 0, kind)
}
