//! Requests over the replicas of their keys: this node asks others, and is one itself.
//!
//! How to read it: a request that has replicas on other nodes comes from [`Node::step`](ringwood_node::Node::step)
//! as a coordinator, which decides and does nothing. [`Ring::drive`] (in `drive`) does what it wants: asks this
//! node and others, wakes it, hands it answers. [`Ring::serve`] is this node as a replica, for its own
//! coordinators and for those of others.
//!
//! A coordinator is owned by the task of its request: it takes no lock of its own. Those that requests share on their way,
//! in `peers` and at the replica, are in decision 63.
//!
//! # Invariants
//! - `ring-3`: what a coordinator has asked for is done also when its client is gone, or has its answer, as far as
//!   there is room for that: [`Limits::behind_bytes`](crate::admission::Limits::behind_bytes).

mod drive;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use ringwood_node::{Deferred, Node, PeerReply, PeerRequest, Serving, Work};
use ringwood_protocol::Time;
use ringwood_protocol::coordinator::Failure;
use ringwood_types::NodeId;
use tokio::time::{Instant, sleep};

use crate::admission::Budget;
use crate::admission::Limits;
use crate::peer::Peers;
use crate::runtime::disk_threads::{DiskThreads, Unfinished};
use crate::telemetry::Page;

/// How long a node is asked last that let a request wait.
const SLOW_FOR: Duration = Duration::from_secs(5);

/// This node among the replicas of its keys.
pub struct Ring {
    node: Node,
    /// None: nobody can be asked yet.
    peers: OnceLock<Arc<Peers>>,
    pub disk: DiskThreads,
    /// What goes on behind answers.
    behind: Budget,
    /// Where coordinators' time begins.
    epoch: Instant,
}

impl Ring {
    pub fn new(node: Node, limits: &Limits) -> Self {
        Self {
            node,
            peers: OnceLock::new(),
            disk: DiskThreads::new(limits.blocking_reads, limits.blocking_queue),
            behind: Budget::new(limits.behind_bytes),
            epoch: Instant::now(),
        }
    }

    /// Says how other nodes are reached. Until then they are not. Once; the first counts.
    pub fn connect(&self, peers: Arc<Peers>) {
        let _ = self.peers.set(peers);
    }

    /// Asks another node as a replica.
    pub async fn ask(&self, to: NodeId, request: &PeerRequest, until: Instant) -> PeerReply {
        let answer = match self.peers.get() {
            Some(peers) => peers.ask(to, request, until).await,
            None => Err(Failure::Unreachable),
        };
        answer.map_or_else(PeerReply::Failed, |answer| self.node.unmark(answer))
    }

    /// Does what a coordinator asks of this node as a replica: one of its own, or of another node.
    pub async fn serve(&self, request: PeerRequest, until: Instant) -> PeerReply {
        let serving = self.node.serve(self.node.now(), request);
        self.settle(serving, until).await
    }

    /// Takes note of who lets requests wait: others are asked first, until it answers quickly again, or for so long that
    /// whoever says nothing at all is suspicious.
    fn is_slow(&self, node: NodeId, work: Work) {
        if self.node.set_slow(node, work, true) {
            let this = self.node.clone();
            tokio::spawn(async move {
                sleep(SLOW_FOR).await;
                this.set_slow(node, work, false);
            });
        }
    }

    async fn settle(&self, mut serving: Serving, until: Instant) -> PeerReply {
        loop {
            let deferred = match serving {
                Serving::Reply(reply) => return reply,
                Serving::Persisting(ticket, reply) => return reply.once(ticket.await.map(drop)),
                Serving::Behind(ticket, deferred) => {
                    // Whatever has become of it, the question can be answered now.
                    let _ = ticket.await;
                    deferred
                }
                Serving::Early(deferred) => {
                    sleep(Serving::EARLY).await;
                    deferred
                }
                Serving::Blocking(deferred) => deferred,
            };
            serving = match self.again(deferred, until).await {
                Ok(serving) => serving,
                Err(failure) => return PeerReply::Failed(failure),
            };
        }
    }

    async fn again(&self, deferred: Deferred, until: Instant) -> Result<Serving, Failure> {
        let node = self.node.clone();
        let asked = self.disk.run(until, move || deferred.run(node.now())).await;
        asked.map_err(|unfinished| match unfinished {
            Unfinished::Queue | Unfinished::NotBegun => Failure::Overloaded,
            Unfinished::Slow | Unfinished::Panicked => Failure::Silent,
        })
    }

    pub fn render(&self, page: &mut Page) {
        if let (Some(peers), Some(view)) = (self.peers.get(), self.node.view()) {
            peers.render(&view, page);
        }
        page.single(
            "ringwood_http_blocking_queue",
            "gauge",
            "Requests that wait for or use a place to wait for the disk.",
            self.disk.queued(),
        );
        page.single(
            "ringwood_behind_bytes",
            "gauge",
            "Bytes of what goes on behind answers: writes on their way to slow replicas, and repairs.",
            self.behind.held(),
        );
    }

    /// A moment as coordinators count it.
    #[must_use]
    pub fn time(&self, at: Instant) -> Time {
        Time::ZERO.after(at.saturating_duration_since(self.epoch))
    }

    fn instant(&self, time: Time) -> Instant {
        self.epoch + time.since(Time::ZERO)
    }
}
