//! [`Pins`]: the snapshots that the replicas of a shard keep for scans, exports and backups.
//!
//! Only the leader serves a pinned snapshot, but its successor must be able to continue. The entry that
//! follows the pinned revision therefore carries a [`Marker`], and each follower takes the same snapshot
//! before it applies that entry. While the snapshot is in use, the leader repeats the marker. Each
//! replica releases the snapshot by its own timer, so no failure leaves one behind.
//!
//! Snapshots live in memory. A replica that has restarted or joined since the pin does not have it.
//!
//! # Invariants
//! - `pins-1`: all snapshots that are served under one revision have the same content. A deposed
//!   leader drops the snapshots that include its uncommitted entries.
//!
//! # Format
//! A marker deletes a row of [`Table::Prepared`] that never exists, so releases before 0.15.0 apply it
//! without effect. The row key is `"pin" | is held u8 | revision u64, big-endian`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ringwood_protocol::Time;

use super::view::Frozen;
use crate::format::{Effects, Table};
use crate::model::{Revision, limits};

const MARKER_PREFIX: &[u8] = b"pin";
/// The shortest time between two markers that renew one snapshot.
const MARKER_INTERVAL: Duration = Duration::from_secs(15);

/// Tells the followers to take or to keep the snapshot at `revision`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Marker {
    pub(super) revision: Revision,
    is_held: bool,
}

impl Marker {
    pub(super) fn add_to(self, effects: &mut Effects) {
        let revision = self.revision.get().to_be_bytes();
        let key = [MARKER_PREFIX, &[self.is_held.into()], &revision].concat();
        effects.delete_row(Table::Prepared, key.into());
    }

    pub(super) fn of_row_key(key: &[u8]) -> Option<Self> {
        let (&is_held, revision) = key.strip_prefix(MARKER_PREFIX)?.split_first()?;
        Some(Self {
            revision: Revision::new(u64::from_be_bytes(revision.try_into().ok()?)),
            is_held: is_held != 0,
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
    /// Whether a backup holds the snapshot. The snapshots of scans then cannot displace it.
    is_held: bool,
}

impl Pins {
    /// Adds a snapshot, and returns its marker. A follower has no time to give.
    pub(super) fn insert(
        &mut self,
        now: Option<Time>,
        revision: Revision,
        state: Frozen,
    ) -> Marker {
        let is_held = false;
        self.make_room(is_held);
        self.0.entry(revision).or_insert_with(|| Pin {
            state: Arc::new(state),
            used_at: now,
            marked_at: now,
            is_held,
        });
        Marker { revision, is_held }
    }

    /// Returns the snapshot at `revision`, and postpones its release.
    pub(super) fn renew(&mut self, now: Time, revision: Revision) -> Option<Arc<Frozen>> {
        let pin = self.0.get_mut(&revision)?;
        pin.used_at = Some(now);
        Some(Arc::clone(&pin.state))
    }

    /// Records that a backup holds the snapshot at `revision`, if it exists.
    pub(super) fn hold(&mut self, revision: Revision) {
        if self.0.get(&revision).is_some_and(|pin| !pin.is_held) {
            self.make_room(true);
            (self.0.entry(revision)).and_modify(|pin| (pin.is_held, pin.marked_at) = (true, None));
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
        let is_held = pin.is_held;
        Some(Marker { revision, is_held })
    }

    /// Postpones the release of the snapshot that another replica has marked.
    pub(super) fn on_marker(&mut self, marker: Marker) {
        if marker.is_held {
            self.hold(marker.revision);
        }
        (self.0.entry(marker.revision)).and_modify(|pin| pin.used_at = None);
    }

    /// INVARIANT pins-1: drops the snapshots that include entries after `applied`.
    pub(super) fn drop_after(&mut self, applied: Revision) {
        self.0.retain(|&revision, _| revision <= applied);
    }

    pub(super) fn release_idle(&mut self, now: Time) {
        (self.0).retain(|_, pin| now.since(*pin.used_at.get_or_insert(now)) < limits::PIN_IDLE_MAX);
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

    /// Releases the least recently used snapshot of one kind, if that kind is at its limit.
    fn make_room(&mut self, is_held: bool) {
        let alike = self.0.iter().filter(|(_, pin)| pin.is_held == is_held);
        if alike.clone().count() >= limits::PINS_MAX
            && let Some((&idlest, _)) =
                alike.min_by_key(|(_, pin)| (pin.used_at.is_none(), pin.used_at))
        {
            self.0.remove(&idlest);
        }
    }
}
