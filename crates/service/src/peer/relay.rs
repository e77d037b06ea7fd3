//! Carries the control plane around a cut link, through a third node.
//!
//! The failure detector probes indirectly, so two nodes without a link still count as healthy. If
//! one of them leads the metadata group, the other would receive no topology, could change nothing,
//! and could not register its next start.
//!
//! While a link is down, [`find_detours`] sends an echo request through another node twice a second.
//! Once one is answered, [`Peers`] sends the control plane's messages through that node, each in an
//! [`Envelope`]. [`Relay`] forwards envelopes there, and opens them at their target. To the protocols
//! above, a detour is only a network that may lose or reorder messages.
//!
//! # Invariants
//! - `detour-1`: a node forwards only an envelope that comes from its origin, so a message passes at
//!   most one other node, and that node has authenticated the origin.

use std::sync::Arc;
use std::time::Duration;

use ringwood_control::protections::DemandsReport;
use ringwood_types::{NodeId, PartitionCount};
use ringwood_wire::handshake::{Identity, Refusal};
use ringwood_wire::{Encoded, Kind};
use tokio::time::{Instant, sleep};

use super::client::Peers;
use super::envelope::{Envelope, RelayResponse};
use super::listener::RpcHandler;
use crate::task::TaskSet;

const PROBE_INTERVAL: Duration = Duration::from_millis(500);
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Finds a detour for each link that is down, and keeps testing it. Never returns.
pub(crate) async fn find_detours(peers: Arc<Peers>) {
    loop {
        sleep(PROBE_INTERVAL).await;
        let mut probes = TaskSet::new();
        for (target, via) in peers.detour_candidates() {
            let (peers, deadline) = (Arc::clone(&peers), Instant::now() + PROBE_TIMEOUT);
            probes.spawn(async move {
                let echo = peers
                    .call_via(via, target, Kind::Echo, Vec::new(), deadline)
                    .await;
                peers.set_detour(target, echo.is_ok().then_some(via));
            });
        }
        while probes.join_next().await.is_some() {}
    }
}

/// An [`RpcHandler`] that handles envelopes, and passes everything else to `inner`.
pub(crate) struct Relay<H> {
    pub(crate) me: NodeId,
    pub(crate) peers: Arc<Peers>,
    pub(crate) inner: H,
}

impl<H: RpcHandler> Relay<H> {
    async fn serve(&self, from: NodeId, bytes: Vec<u8>) -> RelayResponse {
        let (envelope, kind) = self.open(from, &bytes)?;
        if envelope.target != self.me {
            let deadline = Instant::now() + envelope.timeout();
            return self
                .peers
                .call_relay(envelope.target, bytes, deadline)
                .await;
        }
        if kind == Kind::Echo {
            return Some(envelope.payload);
        }
        let response = self
            .inner
            .handle_request(envelope.origin, kind, envelope.payload.into());
        response.await.map(Vec::into_boxed_slice)
    }

    /// INVARIANT detour-1
    fn open(&self, from: NodeId, bytes: &[u8]) -> Option<(Envelope, Kind)> {
        let envelope = Envelope::decode(bytes).ok()?;
        let kind = envelope.kind()?;
        let is_on_route = envelope.origin == from || envelope.target == self.me;
        (is_on_route && envelope.origin != self.me).then_some((envelope, kind))
    }
}

impl<H: RpcHandler> RpcHandler for Relay<H> {
    fn admit(&self, peer: &Identity) -> Result<(), Refusal> {
        self.inner.admit(peer)
    }

    async fn handle_request(&self, from: NodeId, kind: Kind, payload: Vec<u8>) -> Option<Vec<u8>> {
        match kind {
            // The box keeps the futures of all other requests small.
            Kind::RelayRequest => Some(Box::pin(self.serve(from, payload)).await.to_vec()),
            _ => self.inner.handle_request(from, kind, payload).await,
        }
    }

    fn handle_borrowed_message(&self, from: NodeId, kind: Kind, payload: &[u8]) {
        match kind {
            Kind::RelayMessage => self.handle_message(from, kind, payload.to_vec()),
            _ => self.inner.handle_borrowed_message(from, kind, payload),
        }
    }

    fn handle_message(&self, from: NodeId, kind: Kind, payload: Vec<u8>) {
        if kind != Kind::RelayMessage {
            return self.inner.handle_message(from, kind, payload);
        }
        match self.open(from, &payload) {
            Some((envelope, kind)) if envelope.target == self.me => {
                self.inner
                    .handle_message(envelope.origin, kind, envelope.payload.into());
            }
            Some((envelope, _)) => self.peers.send(envelope.target, kind, payload),
            None => {}
        }
    }

    fn handle_disconnect(&self, from: NodeId) {
        self.inner.handle_disconnect(from);
    }

    fn handle_address_request(&self, payload: &[u8]) -> Option<Vec<u8>> {
        self.inner.handle_address_request(payload)
    }

    async fn handle_rebuild_request(&self, payload: Vec<u8>) -> Option<Vec<u8>> {
        self.inner.handle_rebuild_request(payload).await
    }

    async fn handle_join(&self, newcomer: &Identity, payload: Vec<u8>) -> Option<Vec<u8>> {
        self.inner.handle_join(newcomer, payload).await
    }

    fn handle_bootstrap_poll(&self, payload: &[u8]) -> Option<Vec<u8>> {
        self.inner.handle_bootstrap_poll(payload)
    }

    fn demands(&self) -> Option<DemandsReport> {
        self.inner.demands()
    }

    fn partitions(&self) -> Option<PartitionCount> {
        self.inner.partitions()
    }
}
