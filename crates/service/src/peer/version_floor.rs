//! The lowest version of the peer protocol that a node accepts.
//!
//! Once a cluster has recorded that all members support a version, it may use features that earlier
//! releases cannot handle. Its members then refuse those releases in the handshake, which tells the
//! operator to upgrade. A member whose cluster is below the floor refuses even the previous release.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU16, Ordering::Relaxed};

use ringwood_wire::Versions;

/// A lower limit on the protocol version of new connections. Clones share the limit.
#[derive(Clone, Debug, Default)]
pub struct VersionFloor {
    recorded: Arc<AtomicU16>,
    requires_newest: Arc<AtomicBool>,
}

impl VersionFloor {
    /// Raises the limit to `version`, unless it is already higher.
    pub fn raise(&self, version: u16) {
        self.recorded.fetch_max(version, Relaxed);
    }

    /// Sets whether only the newest version is accepted, whatever the limit.
    pub(crate) fn require_newest(&self, is_required: bool) {
        self.requires_newest.store(is_required, Relaxed);
    }

    /// Removes the versions below the limit from `supported`, but keeps its newest one.
    pub(super) fn apply(&self, supported: Versions) -> Versions {
        let newest = supported.newest();
        let floor = match self.requires_newest.load(Relaxed) {
            true => newest,
            false => self.recorded.load(Relaxed),
        };
        Versions::new(floor.clamp(supported.oldest(), newest), newest).unwrap_or(supported)
    }
}
