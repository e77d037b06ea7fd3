//! [`Pins`]: the snapshots that the replicas of a shard keep for scans, exports and backups.
//!
//! Only the leader serves a pinned snapshot, but its successor must be able to continue. The entry that
//! follows the pinned revision therefore carries a [`Marker`], and each follower takes the same snapshot
//! before it applies that entry. While the snapshot is in use, the leader repeats the marker. Each
//! replica releases the snapshot by its own timer, so no failure leaves one behind.
//!
//! A snapshot outlives its scan, because the client may repeat the last page or read its collections.
//! Each [`Purpose`] has its own limit, so ended scans displace neither a running scan nor a backup.
//!
//! Snapshots live in memory. A replica that has restarted or joined since the pin does not have it.
//!
//! # Invariants
//! - `pins-1`: all snapshots that are served under one revision have the same content. A deposed
//!   leader drops the snapshots that include its uncommitted entries.
//!
//! # Format
//! A marker deletes a row of [`Table::Prepared`] that never exists, so it changes no data.
//! The row key is `"pin" | purpose u8 | revision u64, big-endian`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ringwood_protocol::Time;

use super::view::Frozen;
use crate::format::{Effects, Table};
use crate::model::{PinnedRead, Revision, limits};

const MARKER_PREFIX: &[u8] = b"pin";
/// The shortest time between two markers that renew one snapshot.
const MARKER_INTERVAL: Duration = Duration::from_secs(15);

/// The reason why a snapshot is kept. It only changes to a later variant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Purpose {
    RunningScan = 0,
    EndedScan = 2,
    Backup = 1,
}

/// Tells the followers to take or to keep the snapshot at `revision`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Marker {
    pub(super) revision: Revision,
    purpose: Purpose,
}

impl Marker {
    pub(super) fn add_to(self, effects: &mut Effects) {
        let revision = self.revision.get().to_be_bytes();
        let key = [MARKER_PREFIX, &[self.purpose as u8], &revision].concat();
        effects.delete_row(Table::Prepared, key.into());
    }

    pub(super) fn of_row_key(key: &[u8]) -> Option<Self> {
        let (&purpose, revision) = key.strip_prefix(MARKER_PREFIX)?.split_first()?;
        Some(Self {
            revision: Revision::new(u64::from_be_bytes(revision.try_into().ok()?)),
            purpose: match purpose {
                0 => Purpose::RunningScan,
                2 => Purpose::EndedScan,
                _ => Purpose::Backup,
            },
        })
    }
}

/// The pinned snapshots by revision.
#[derive(Debug, Default)]
pub(super) struct Pins(BTreeMap<Revision, Pin>);

#[derive(Debug)]
struct Pin {
    state: Arc<Frozen>,
    /// The latest use. Entries are applied without a clock, so this is `None` from a marker until the
    /// next [`Pins::release_idle`].
    used_at: Option<Time>,
    /// When this replica last logged a marker.
    marked_at: Option<Time>,

    purpose: Purpose,
}

impl Pins {
    /// Adds a snapshot, and returns its marker. A follower has no time to give.
    pub(super) fn insert(
        &mut self,
        now: Option<Time>,
        revision: Revision,
        state: Frozen,
    ) -> Marker {
        let purpose = Purpose::RunningScan;
        self.make_room(purpose);
        self.0.entry(revision).or_insert_with(|| Pin {
            state: Arc::new(state),
            used_at: now,
            marked_at: now,
            purpose,
        });
        Marker { revision, purpose }
    }

    /// Returns the snapshot at `revision`, and postpones its release.
    pub(super) fn renew(&mut self, now: Time, revision: Revision) -> Option<Arc<Frozen>> {
        let pin = self.0.get_mut(&revision)?;
        pin.used_at = Some(now);
        Some(Arc::clone(&pin.state))
    }

    /// Records the purpose that `read` gives to the snapshot at `revision`, if any.
    pub(super) fn on_read(&mut self, revision: Revision, read: &PinnedRead) {
        match read {
            PinnedRead::Hold | PinnedRead::KeepChanges { .. } => {
                self.set_purpose(revision, Purpose::Backup);
            }
            PinnedRead::Keep { has_ended: true } => self.set_purpose(revision, Purpose::EndedScan),
            _ => {}
        }
    }

    /// Returns a marker for the leader to log, if the followers are due one for this snapshot.
    pub(super) fn due_marker(&mut self, now: Time, revision: Revision) -> Option<Marker> {
        let pin = self.0.get_mut(&revision)?;
        if pin
            .marked_at
            .is_some_and(|at| now.since(at) < MARKER_INTERVAL)
        {
            return None;
        }
        pin.marked_at = Some(now);
        let purpose = pin.purpose;
        Some(Marker { revision, purpose })
    }

    /// Postpones the release of the snapshot that another replica has marked.
    pub(super) fn on_marker(&mut self, marker: Marker) {
        if marker.purpose != Purpose::RunningScan {
            self.set_purpose(marker.revision, marker.purpose);
        }
        (self.0.entry(marker.revision)).and_modify(|pin| pin.used_at = None);
    }

    /// INVARIANT pins-1: drops the snapshots that include entries after `applied`. The next leader may log
    /// different entries at those revisions.
    pub(super) fn drop_after(&mut self, applied: Revision) {
        self.0.retain(|&revision, _| revision <= applied);
    }

    pub(super) fn release_idle(&mut self, now: Time) {
        (self.0).retain(|_, pin| now.since(*pin.used_at.get_or_insert(now)) < limits::PIN_IDLE_MAX);
    }

    /// Returns the revisions of the snapshots that backups hold, in ascending order.
    pub(super) fn backups(&self) -> impl Iterator<Item = Revision> {
        let held = (self.0.iter()).filter(|(_, pin)| pin.purpose == Purpose::Backup);
        held.map(|(&revision, _)| revision)
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    #[inline]
    pub(super) fn next_deadline(&self) -> Option<Time> {
        if self.is_empty() {
            return None;
        }
        let due = |pin: &Pin| (pin.used_at).map_or(Time::ZERO, |at| at.after(limits::PIN_IDLE_MAX));
        self.0.values().map(due).min()
    }

    fn set_purpose(&mut self, revision: Revision, purpose: Purpose) {
        if self
            .0
            .get(&revision)
            .is_some_and(|pin| ![purpose, Purpose::Backup].contains(&pin.purpose))
        {
            self.make_room(purpose);
            (self.0.entry(revision))
                .and_modify(|pin| (pin.purpose, pin.marked_at) = (purpose, None));
        }
    }

    /// Releases the least recently used snapshot with `purpose`, if those are at their limit.
    fn make_room(&mut self, purpose: Purpose) {
        let alike = self.0.iter().filter(|(_, pin)| pin.purpose == purpose);
        if alike.clone().count() >= limits::PINS_MAX
            && let Some((&idlest, _)) =
                alike.min_by_key(|(_, pin)| (pin.used_at.is_none(), pin.used_at))
        {
            self.0.remove(&idlest);
        }
    }
}
