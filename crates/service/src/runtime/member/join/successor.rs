//! Keeps the old data directory of a rebuilt node from stopping its successor (`cluster-3`).
//!
//! A node that is rebuilt on another machine keeps its id. If the old machine starts again, its process
//! has a later generation, and its first handshake as a member would stop the successor. The old
//! directory does not know the successor's address. A starting member therefore asks its peers for the
//! address that the cluster records for it, and probes that address. It does both without claiming its id.

use std::time::Duration;

use futures_util::future::select_ok;
use ringwood_node::Cluster;
use tokio::time::{Instant, timeout};

use super::PROBE_TIMEOUT;
use super::error::JoinError;
use crate::peer::{PeerConfig, join_call, node_at};
use crate::runtime::member::recorded_address::AddressRequest;

/// How long a start waits for the first response. Peers that are starting too do not respond, so a
/// restart of the whole cluster may take this much longer.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// The maximum number of peers that are asked. One response is enough.
const PEERS_MAX: usize = 16;

/// Fails if another process is running as this member. `config` must have no ids. The check passes
/// if no peer responds.
pub(super) fn check(
    cluster: &Cluster,
    config: PeerConfig,
) -> impl Future<Output = Result<(), JoinError>> + use<> {
    let node = cluster.id();
    let request = (cluster.cluster_id()).map(|cluster| AddressRequest { cluster, node });
    let peers = cluster.addresses();
    async move {
        let Some(request) = request.filter(|_| !peers.is_empty()) else {
            return Ok(());
        };
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        let calls = (peers.iter().take(PEERS_MAX))
            .map(|(_, peer)| Box::pin(join_call(peer, &config, &request, deadline)));
        let calls = Vec::from_iter(calls);
        let recorded = select_ok(calls).await.map(|(address, _)| address);
        let own = &config.local.identity.address;
        let Some(address) = recorded.ok().filter(|address| address != own) else {
            return Ok(());
        };
        let found = timeout(PROBE_TIMEOUT, node_at(&address, &config)).await;
        match found.ok().flatten() == Some(node) {
            true => Err(JoinError::Succeeded(address)),
            false => Ok(()),
        }
    }
}
