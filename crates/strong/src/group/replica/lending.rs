//! Supplies this replica's rows to a leader that assembles a snapshot from several damaged copies.
//!
//! The leader combines rows from different replicas (see `assembly`), so all of them must read the state at
//! the same log index, although writes continue. A *hold* preserves that state:
//!
//! 1. The leader sends `Hold` with the index. A replica that has already applied a later entry ignores it.
//! 2. The replica applies its log up to the index, and pauses until that state is in the storage engine,
//!    which takes one batch. It then takes a snapshot of the engine and continues to apply entries.
//! 3. For each `Borrow` request, a background job reads one chunk of rows from the snapshot and responds with
//!    `Lent`. The response has no piece if the replica cannot supply the first row.
//!
//! The leader renews the hold while it needs the rows. Otherwise the hold expires after `HOLD_TIME`.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ringwood_lsm::Snapshot;
use ringwood_protocol::Time;
use ringwood_protocol::raft::Index;

use super::{Replica, Turn};
use crate::group::job::Done;
use crate::group::message::Body;
use crate::injected_bugs::invariant;
use crate::log::{Applied, Member};
use crate::snapshot::SnapshotPiece;

/// A hold ends this long after its last renewal.
const HOLD_TIME: Duration = Duration::from_secs(5);

/// The state of this copy at one committed index.
#[derive(Debug)]
pub(super) struct Hold {
    index: Index,
    pub(super) expires_at: Time,
    /// `None` until the stored state has reached the index.
    pub(super) state: Option<(Applied, Arc<Snapshot>)>,
    /// The sender and the first key of a request that waits for the state.
    waiting: Option<(Member, Bytes)>,
}

impl Replica {
    /// Starts or renews the hold at `index`, unless the state has already passed that index.
    pub(super) fn hold_state(&mut self, index: Index, turn: &mut Turn<'_>) {
        let expires_at = turn.time().after(HOLD_TIME);
        if let Some(hold) = self.hold.as_mut().filter(|hold| hold.index == index) {
            hold.expires_at = expires_at;
        } else if self.newest_state() <= index {
            self.hold = Some(Box::new(Hold {
                index,
                expires_at,
                state: None,
                waiting: None,
            }));
            self.apply(turn);
        }
    }

    /// Returns the index of the applied state, or of the stored state of a former sole member if that is later.
    pub(super) fn newest_state(&self) -> Index {
        let applied = self.storage.applied().position.index;
        applied.max(self.record().applied.position.index)
    }

    /// Takes the snapshot of the hold if it is due. Returns whether the next entry must wait for it.
    #[cold]
    pub(super) fn awaits_held_state(&mut self, turn: &mut Turn<'_>) -> bool {
        let newest = self.newest_state();
        let Some(hold) = self.hold.as_mut().filter(|hold| hold.state.is_none()) else {
            return false;
        };
        let index = hold.index;
        if newest > index || self.storage.applied().position.index < index {
            return false;
        }
        if !self.storage.store_through(index) {
            return true;
        }
        invariant!(
            self.storage.stored() == index,
            "assembly-1: every copy lends the state at the same index"
        );
        let snapshot = Arc::new(self.host.store.db.snapshot());
        hold.state = Some((self.storage.applied().clone(), snapshot));
        if let Some((to, start)) = hold.waiting.take() {
            self.lend(to, index, start, turn);
        }
        false
    }

    /// Reads the rows from `start` on in the state at `index`, for the leader `to`.
    pub(super) fn lend(&mut self, to: Member, index: Index, start: Bytes, turn: &mut Turn<'_>) {
        let slot = self.record().slot;
        let store = self.host.store.clone();
        // A copy is outvoted if a majority has another digest of the state. Its rows are readable, but
        // some of them are wrong.
        let hold = self
            .hold
            .as_deref_mut()
            .filter(|hold| hold.index == index && !store.is_outvoted(slot));
        let snapshot = match hold {
            Some(Hold {
                state: Some((_, snapshot)),
                ..
            }) => Some(Arc::clone(snapshot)),
            Some(hold) => {
                hold.waiting = Some((to, start));
                return;
            }
            None => None,
        };
        let chunk_len = self.host.settings.chunk_len();
        self.start_job(turn.out, move || {
            let piece = snapshot.and_then(|snapshot| {
                SnapshotPiece::read(&store, &snapshot, slot, &start, chunk_len)
            });
            let body = Box::new(Body::Lent {
                index,
                start,
                piece,
            });
            Done::Lent { to, body }
        });
    }
}
