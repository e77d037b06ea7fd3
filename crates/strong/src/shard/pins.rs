//! [`Pins`]: the snapshots that a leader keeps for backups and exports.

use std::collections::BTreeMap;
use std::sync::Arc;

use ringwood_protocol::Time;

use super::view::Frozen;
use crate::model::{Revision, limits};

/// The pinned snapshots by revision, each with the time at which it is released unless a scan uses
/// it.
#[derive(Debug, Default)]
pub(super) struct Pins(BTreeMap<Revision, (Arc<Frozen>, Time)>);

impl Pins {
    pub(super) fn insert(&mut self, now: Time, revision: Revision, state: Frozen) {
        let until = now.after(limits::PIN_IDLE_MAX);
        self.0.insert(revision, (Arc::new(state), until));
        if self.0.len() > limits::PINS_MAX
            && let Some((&idlest, _)) = self.0.iter().min_by_key(|(_, (_, until))| *until)
        {
            self.0.remove(&idlest);
        }
    }

    /// Returns the snapshot at `revision`, and postpones its release.
    pub(super) fn renew(&mut self, now: Time, revision: Revision) -> Option<Arc<Frozen>> {
        let (state, until) = self.0.get_mut(&revision)?;
        *until = now.after(limits::PIN_IDLE_MAX);
        Some(Arc::clone(state))
    }

    pub(super) fn release_idle(&mut self, now: Time) {
        self.0.retain(|_, (_, until)| *until > now);
    }

    pub(super) fn next_deadline(&self) -> Option<Time> {
        self.0.values().map(|&(_, until)| until).min()
    }
}
