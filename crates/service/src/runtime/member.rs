//! This node among others: how it comes into its cluster, and what keeps it there.
//!
//! How to read it: [`Joining`] (in `join`) is the way in: from an address to listen on to an open node, by way of a
//! member where there is a cluster to join. [`Member`] (here) is what the rest of the program knows of the cluster.
//! `host` is the task that owns [`Cluster`], this node's part in it, and does what that wants; `owner` answers what
//! other nodes ask, and `reports` asks them how they are.
//!
//! # Invariants
//! - `join-1`: no request for data is served before this node knows what its cluster is: it is no replica alone.
//! - `join-2`: what the cluster is reaches the node in the order in which it was decided, and other nodes hear that
//!   an epoch is applied here only once it is.

mod host;
mod join;
mod owner;
mod reports;

use std::sync::Arc;
use std::time::Duration;

use ringwood_node::{Cluster, HandOver, Node, Stopped};
use ringwood_protocol::Time;
use ringwood_protocol::topology::{Command, Outcome};
use ringwood_types::NodeId;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, timeout};

use crate::peer::Peers;

pub use join::{JoinError, Joining, MemberConfig};

use host::Mail;

/// How long a node that is a member usually waits at most to hear what its cluster is.
const HEARS_WITHIN: Duration = Duration::from_secs(30);

/// This node's cluster, as the rest of the program reaches it. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Member {
    node: Node,
    mail: mpsc::UnboundedSender<Mail>,
    peers: Arc<Peers>,
    stopped: watch::Receiver<Option<Stopped>>,
    /// Whether it has heard of a cluster that it is in.
    knows: watch::Receiver<bool>,
    /// Where the cluster's time begins.
    began: Instant,
}

impl Member {
    /// Has a command decided; `None`: nobody could say in time, and it may still be applied.
    pub async fn propose(&self, command: Command, within: Duration) -> Option<Outcome> {
        let (answer, answered) = oneshot::channel();
        let propose = Mail::Propose {
            command,
            within,
            answer,
        };
        self.mail.send(propose).ok()?;
        answered.await.ok().flatten()
    }

    /// Looks at this node's part in the cluster; `None` where that is over.
    pub async fn look<T: Send + 'static>(
        &self,
        look: impl FnOnce(&Cluster) -> T + Send + 'static,
    ) -> Option<T> {
        let (answer, answered) = oneshot::channel();
        let look = move |cluster: &Cluster| {
            // Whoever asked may be gone by now.
            let _ = answer.send(look(cluster));
        };
        self.mail.send(Mail::Look(Box::new(look))).ok()?;
        answered.await.ok()
    }

    /// Hands a node, which may be this one, what was kept for it. Whether it took that.
    pub async fn hand_over(&self, to: NodeId, hints: HandOver, until: Instant) -> bool {
        let taken = match to == self.node.identity().node {
            true => host::take_over(&self.node, &self.mail, hints).await,
            false => self.peers.ask(to, &hints, until).await.ok(),
        };
        taken.is_some_and(|taken| taken.taken.is_some())
    }

    /// This moment, as its cluster counts time.
    pub fn time(&self) -> Time {
        Time::ZERO.after(self.began.elapsed())
    }

    /// The other nodes.
    #[must_use]
    pub fn peers(&self) -> &Arc<Peers> {
        &self.peers
    }

    /// Waits until this node knows what its cluster is, with itself in it. While it hears nothing, the log says so.
    pub async fn has_heard(&self) {
        let mut knows = self.knows.clone();
        while timeout(HEARS_WITHIN, knows.wait_for(|knows| *knows))
            .await
            .is_err()
        {
            tracing::warn!(
                waited = ?self.began.elapsed(),
                "this node belongs to a cluster and has not heard from it: is any other member up, and reachable? It \
                 serves as soon as it does"
            );
        }
    }

    /// Waits until this node must not serve any more, and says why.
    pub async fn stopped(&self) -> Stopped {
        let mut stopped = self.stopped.clone();
        let why = stopped.wait_for(Option::is_some).await;
        match why.map(|why| *why) {
            Ok(Some(why)) => why,
            // The host went without a word: the program ends.
            _ => std::future::pending().await,
        }
    }
}
