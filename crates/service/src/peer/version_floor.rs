//! The lowest version of the peer protocol that a node accepts.
//!
//! Once a cluster has recorded that all members support a version, it may use features that earlier
//! releases cannot handle. Its members then refuse those releases in the handshake, which tells the
//! operator to upgrade.

use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering::Relaxed};

use ringwood_wire::{Kind, Versions};

/// A lower limit on the protocol version of new connections. Clones share the limit.
#[derive(Clone, Debug, Default)]
pub struct VersionFloor(Arc<AtomicU16>);

impl VersionFloor {
    /// Raises the limit to `version`, unless it is already higher.
    pub fn raise(&self, version: u16) {
        self.0.fetch_max(version, Relaxed);
    }

    /// Returns whether the cluster has recorded that all members support this kind of message.
    pub(crate) fn guarantees(&self, kind: Kind) -> bool {
        kind.is_known_in(self.0.load(Relaxed))
    }

    /// Removes the versions below the limit from `supported`, but keeps its newest one.
    pub(super) fn apply(&self, supported: Versions) -> Versions {
        let (floor, newest) = (self.0.load(Relaxed), supported.newest());
        Versions::new(floor.clamp(supported.oldest(), newest), newest).unwrap_or(supported)
    }
}
