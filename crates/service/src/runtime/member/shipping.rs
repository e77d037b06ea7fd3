//! Drives replication between regions: runs this node's [`Shipper`], serves the requests of other
//! shippers, and collects the lag of the cluster.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ringwood_node::{
    LagRequest, Node, Relay, Served, Shipper, ShipperCall, ShippingReport, ShippingRequest,
    ShippingResponse, StopReason,
};
use ringwood_protocol::Time;
use ringwood_types::NodeId;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep, timeout_at};

use super::Member;
use crate::peer::Peers;
use crate::task::{TaskSet, spawn_blocking};

/// Timeout of a request of the shipper, without the time for its bytes.
const SHIP_TIMEOUT: Duration = Duration::from_secs(30);
/// The slowest link for which the timeout of a shipment allows, in bytes per second.
const THROUGHPUT_MIN: u32 = 64 << 10;
/// Timeout of a request of a relay. It ends in time for the relay to respond.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout of a request for a node's lag.
const LAG_TIMEOUT: Duration = Duration::from_millis(500);
/// The time between two checks for work in a cluster with one region.
const UNSTRETCHED_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum decompressed size of the shipments that this node relays at one time, in bytes.
const RELAYED_LEN_MAX: usize = 32 << 20;

/// Sends and serves the requests of shipping. Cheap to clone.
#[derive(Clone)]
pub(super) struct ShippingDriver {
    node: Node,
    peers: Arc<Peers>,
    /// One permit for each byte of [`RELAYED_LEN_MAX`].
    relay_budget: Arc<Semaphore>,
}

impl ShippingDriver {
    pub(super) fn new(node: Node, peers: Arc<Peers>) -> Self {
        let relay_budget = Arc::new(Semaphore::new(RELAYED_LEN_MAX));
        Self {
            node,
            peers,
            relay_budget,
        }
    }

    /// Ships this node's writes until the node stops.
    pub(super) async fn run(self, mut stopped: watch::Receiver<Option<StopReason>>) {
        let (mut shipper, started) = (Shipper::new(self.node.clone()), Instant::now());
        let mut calls = TaskSet::new();
        loop {
            let view = self.node.view();
            let interval = match view.is_some_and(|view| view.regions().is_stretched()) {
                true => shipper.interval(),
                false => UNSTRETCHED_INTERVAL,
            };
            tokio::select! {
                () = sleep(interval) => {}
                _ = stopped.wait_for(Option::is_some) => return,
            }
            let ended = std::iter::from_fn(|| calls.try_join_next());
            let ended: Vec<(u64, Option<ShippingResponse>)> = ended.flatten().collect();
            if ended.is_empty() && !self.node.shipping().has_work() {
                continue;
            }
            let step = spawn_blocking(move || {
                let now = Time::ZERO.after(started.elapsed());
                for (number, response) in ended {
                    shipper.on_response(now, number, response);
                }
                (shipper.poll(now), shipper)
            });
            // The panic hook has reported a panic. All hints are on disk, so a new shipper can
            // continue.
            let due;
            (due, shipper) = step.await.unwrap_or_else(|_| {
                calls = TaskSet::new();
                (Vec::new(), Shipper::new(self.node.clone()))
            });
            for ShipperCall {
                number,
                to,
                request,
            } in due
            {
                let driver = self.clone();
                let within = SHIP_TIMEOUT
                    + Duration::from_secs(1) * (request.unpacked_len() / THROUGHPUT_MIN);
                calls.spawn(async move { (number, driver.call(to, request, within).await) });
            }
        }
    }

    /// Serves a request of the node `from`.
    pub(super) async fn serve(
        &self,
        from: NodeId,
        request: ShippingRequest,
    ) -> Option<ShippingResponse> {
        // Forwarded requests need no permit, so two relays cannot wait for each other.
        let _permit = match request.unpacked_len() {
            0 => None,
            len => Some(self.relay_budget.acquire_many(len).await.ok()?),
        };
        let response = match self.begin(from, request).await? {
            Served::Reply(response) => response,
            Served::Relay(relay, forwards) => self.relay(relay, forwards).await?,
        };
        // Backpressure: the sender waits for this response, so it cannot outpace the local disk.
        if let Some(delay) = self.node.write_delay() {
            sleep(delay).await;
        }
        Some(response)
    }

    async fn begin(&self, from: NodeId, request: ShippingRequest) -> Option<Served> {
        let node = self.node.clone();
        let served = spawn_blocking(move || node.shipping().serve(node.now(), from, request));
        served.await.ok()?
    }

    async fn relay(
        &self,
        mut relay: Relay,
        forwards: Vec<(NodeId, ShippingRequest)>,
    ) -> Option<ShippingResponse> {
        let mut calls = TaskSet::new();
        for (to, request) in forwards {
            let driver = self.clone();
            calls.spawn(async move { (to, driver.call(to, request, FORWARD_TIMEOUT).await) });
        }
        let mut until = Instant::now() + FORWARD_TIMEOUT;
        while let Ok(Some(ended)) = timeout_at(until, calls.join_next()).await {
            let (from, response) = ended.ok()?;
            relay.on_response(from, response);
            if relay.is_decided() {
                until = until.min(Instant::now() + Relay::GRACE);
            }
        }
        let node = self.node.clone();
        spawn_blocking(move || relay.finish(node.now())).await.ok()
    }

    /// Sends a request to a node. A request to this node must not be a shipment.
    async fn call(
        &self,
        to: NodeId,
        request: ShippingRequest,
        within: Duration,
    ) -> Option<ShippingResponse> {
        if to != self.node.identity().node {
            let response = self.peers.call(to, &request, Instant::now() + within);
            return response.await.ok();
        }
        match self.begin(to, request).await? {
            Served::Reply(response) => Some(response),
            Served::Relay(..) => None,
        }
    }
}

impl Member {
    /// Returns the state of replication to each region, over all nodes. Waits up to 500 ms.
    ///
    /// A node that is unhealthy or does not respond makes the lag of the other regions unknown. The
    /// report is empty if the cluster has one region.
    pub async fn region_shipping(&self) -> ShippingReport {
        let Some(view) = self.node.view() else {
            return ShippingReport::default();
        };
        let (me, placement) = (self.node.identity().node, self.node.placement());
        let mut asked = ShippingReport::minters(&view);
        asked.retain(|&node| node != me && placement.is_healthy(node));
        let mut reports = self.shipping_reports(&asked).await;
        reports.insert(me, self.node.shipping().report());
        ShippingReport::of_cluster(&view, &reports)
    }

    /// Returns the own reports of the other `nodes` that respond within 500 ms.
    pub async fn shipping_reports(&self, nodes: &[NodeId]) -> BTreeMap<NodeId, ShippingReport> {
        let answers = self.ask_each(nodes, LagRequest, LAG_TIMEOUT).await;
        (answers.into_iter())
            .filter_map(|(node, report)| Some((node, report.ok()?)))
            .collect()
    }
}
