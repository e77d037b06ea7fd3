//! Keeps a node away from a cluster that it cannot join, because that cluster is below the floor.
//!
//! Such a cluster is upgraded with all nodes stopped (`node::upgrade` in `ringwood-node`). Both checks here use
//! only handshakes, in which this node offers old protocols to learn the range that a peer accepts.

use std::time::Duration;

use futures_util::future::join_all;
use ringwood_control::topology::{FLOOR_PROTOCOL, Release};
use ringwood_lsm::Options;
use ringwood_node::peers_of_old_member;
use ringwood_wire::Versions;
use tokio::time::timeout;

use super::error::JoinError;
use crate::peer::{PeerConfig, version_at};
use crate::task::spawn_blocking;

/// The time limit of a probe. A peer that is starting too does not respond, so the start of a stopped cluster can
/// take this much longer.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Fails if the store belongs to a member below the floor, and one of its peers runs an earlier release. Call this
/// before the store is opened for writing.
///
/// The check only spares the store. A member that passes it because its peers are unreachable still refuses their
/// connections later.
pub(super) async fn check_store(engine: &Options, config: &PeerConfig) -> Result<(), JoinError> {
    let engine = engine.clone();
    let inspected = spawn_blocking(move || peers_of_old_member(&engine)).await;
    // The start itself reports or repairs a store that cannot be read.
    let Ok(Some(peers)) = inspected.expect("reading the store does not panic") else {
        return Ok(());
    };
    let newest = Release::NEWEST.protocol;
    let versions = join_all(peers.iter().map(|peer| negotiate(peer, config, newest))).await;
    for (address, version) in peers.into_iter().zip(versions) {
        if version.is_some_and(|version| version < newest) {
            return Err(JoinError::EarlierRelease { address });
        }
    }
    tracing::warn!(
        "this data directory predates a finished upgrade to {}. The node serves no data until a majority of the \
         voters run this release, and it refuses members that run an earlier one",
        Release::of(FLOOR_PROTOCOL).version
    );
    Ok(())
}

/// Returns whether the member at `address` accepts a protocol below the floor. It stops doing so once its cluster
/// has recorded the floor.
pub(super) async fn is_below_floor(address: &str, config: &PeerConfig) -> bool {
    let version = negotiate(address, config, FLOOR_PROTOCOL - 1).await;
    version.is_some()
}

/// Offers all protocols up to `newest`, and returns the one that the peer chooses.
async fn negotiate(address: &str, config: &PeerConfig, newest: u16) -> Option<u16> {
    let mut config = config.clone();
    config.local.versions = Versions::new(1, newest)?;
    timeout(PROBE_TIMEOUT, version_at(address, &config))
        .await
        .ok()?
}
