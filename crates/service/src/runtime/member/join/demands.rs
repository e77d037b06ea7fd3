//! Asks members for the [protections](ringwood_control::protections) that their cluster demands.
//!
//! A new node asks before it joins, so that its refusal changes nothing in the cluster. A restarted member
//! asks only if its own copy of the demands refuses it, because it may have missed a waiver while it was down.

use std::time::Duration;

use futures_util::future::join_all;
use ringwood_control::protections::{DemandsReport, DemandsRequest};
use ringwood_node::{Cluster, Node};
use tokio::time::Instant;

use super::error::JoinError;
use crate::peer::{ConnectionError, PeerConfig, join_call};
use crate::task::spawn_blocking;

/// Timeout of one request. It also bounds the delay before a member without reachable peers is refused.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the demands that the member at `address` knows.
///
/// # Errors
/// [`ConnectionError::Unsupported`] if the member runs a release without demands, or a failed call.
pub(super) async fn ask(
    address: &str,
    config: &PeerConfig,
) -> Result<DemandsReport, ConnectionError> {
    join_call(address, config, &DemandsRequest, Instant::now() + TIMEOUT).await
}

/// Updates the demands that `node` knows from its peers, if it does not meet them.
///
/// # Errors
/// [`JoinError::Open`] if the stored topology cannot be read.
pub(super) async fn refresh(node: &Node, config: &PeerConfig) -> Result<(), JoinError> {
    if node.check_protections().is_ok() {
        return Ok(());
    }
    let stored = node.clone();
    let addresses = spawn_blocking(move || Cluster::stored_peer_addresses(&stored))
        .await
        .expect("reading the topology does not panic")?;
    let reports = join_all(addresses.iter().map(|address| ask(address, config))).await;
    let node = node.clone();
    let adopt = move || (reports.into_iter().flatten()).try_for_each(|one| node.adopt_demands(one));
    let adopted = spawn_blocking(adopt).await;
    if let Err(error) = adopted.expect("storing the demands does not panic") {
        tracing::warn!(%error, "cannot store the protections that the cluster demands now");
    }
    Ok(())
}
