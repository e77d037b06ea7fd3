//! [`History`]: what the manifest stores for the [iterator of changes](crate::read::changes).
//!
//! # Format
//! A history is a list of numbers. `edit` stores them in edits that older releases read without effect.
//! ```text
//! id | last backfill | last removal of damage | dropped | for each hold: id | after | until | size limit
//! ```

use std::collections::BTreeMap;

use ringwood_env::UnixMillis;

use crate::key::SeqNo;

/// A request to keep the deletes since a position; see [`Keyspace::hold_deletes`](crate::Keyspace::hold_deletes).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DeleteHold {
    /// Compactions keep the deletes above this sequence number.
    pub after: SeqNo,
    /// The hold ends at this time of [`Db::now`](crate::Db::now), in milliseconds since the Unix epoch.
    pub until: UnixMillis,
    /// The hold ends when its deletes take more bytes than this. The engine estimates their
    /// uncompressed size from the tables that were written since the position.
    pub len_max: u64,
}

/// The latest changes that have no sequence number. Both kinds share one counter, and 0 stands for none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LastEvents {
    /// The count of the last backfill.
    pub(crate) backfill: u64,
    /// The count of the last removal of damage.
    pub(crate) loss: u64,
}

/// The facts about one keyspace that the sequence numbers in its tables do not show.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct History {
    /// Distinguishes this history from those of other keyspaces, and from earlier ones of this keyspace.
    pub(crate) id: u64,
    pub(crate) last_events: LastEvents,
    /// Compactions may have dropped the deletes up to this one.
    pub(crate) dropped: SeqNo,
    pub(crate) holds: BTreeMap<u8, DeleteHold>,
}

impl History {
    /// Begins a history after the change `last`. The numbers in `origin` must be unique to it.
    pub(crate) fn begin(identity: u128, origin: [u64; 4], last: SeqNo) -> Self {
        let origin = origin.map(u64::to_le_bytes);
        let bytes = [&identity.to_le_bytes()[..], origin.as_flattened()].concat();
        Self {
            id: xxhash_rust::xxh3::xxh3_64(&bytes),
            last_events: LastEvents::default(),
            dropped: last,
            holds: BTreeMap::new(),
        }
    }

    /// Returns the number of backfills and removals of damage so far.
    pub(crate) fn events(&self) -> u64 {
        self.last_events.backfill.max(self.last_events.loss)
    }

    /// Returns the number above which the holds keep all deletes.
    pub(crate) fn held_after(&self) -> SeqNo {
        let each = self.holds.values().map(|hold| hold.after);
        each.min().unwrap_or(SeqNo::MAX)
    }

    /// Records that a compaction may drop deletes up to `newest`, unless they are held. Returns
    /// [`History::held_after`].
    pub(crate) fn permit_drops(&mut self, newest: SeqNo) -> SeqNo {
        let held_after = self.held_after();
        debug_assert!(
            self.dropped <= held_after,
            "since-4: a hold has all of its deletes"
        );
        self.dropped = self.dropped.max(newest.min(held_after));
        held_after
    }

    pub(super) fn to_numbers(&self) -> impl Iterator<Item = u64> {
        let LastEvents { backfill, loss } = self.last_events;
        let holds = (self.holds.iter())
            .flat_map(|(&id, hold)| [id.into(), hold.after.get(), hold.until, hold.len_max]);
        [self.id, backfill, loss, self.dropped.get()]
            .into_iter()
            .chain(holds)
    }

    pub(super) fn from_numbers(numbers: &[u64]) -> Option<Self> {
        let ([[id, backfill, loss, dropped], holds @ ..], []) = numbers.as_chunks::<4>() else {
            return None;
        };
        let seq = |number: u64| (number <= SeqNo::MAX.get()).then(|| SeqNo::new(number));
        let hold = |&[id, after, until, len_max]: &[u64; 4]| {
            let hold = DeleteHold {
                after: seq(after).filter(|_| after >= *dropped)?,
                until,
                len_max,
            };
            Some((u8::try_from(id).ok()?, hold))
        };
        Some(Self {
            id: *id,
            last_events: LastEvents {
                backfill: *backfill,
                loss: *loss,
            },
            dropped: seq(*dropped)?,
            holds: holds.iter().map(hold).collect::<Option<_>>()?,
        })
    }
}
