//! Answers what other nodes ask, and takes what they tell.

use std::sync::Arc;
use std::time::Duration;

use ringwood_node::{
    AskReport, AskWords, ClusterInput as Input, ClusterMessage, HandOver, Inquiry, Join, Node,
    PeerRequest, Propose, Pull,
};
use ringwood_types::NodeId;
use ringwood_wire::handshake::{Identity, Refusal};
use ringwood_wire::{Encoded, Kind};
use tokio::sync::{mpsc, oneshot};
use tokio::task::spawn_blocking;
use tokio::time::Instant;

use super::host::{Mail, take_over};
use crate::peer::Owner;
use crate::runtime::replication::Ring;

/// How long a question is worked on: by then whoever asked has given up.
const WORK_WITHIN: Duration = Duration::from_secs(10);

/// This node, as others speak to it.
pub(super) struct Asked {
    pub(super) node: Node,
    pub(super) ring: Arc<Ring>,
    pub(super) mail: mpsc::UnboundedSender<Mail>,
}

impl Asked {
    async fn by_host<T>(&self, mail: impl FnOnce(oneshot::Sender<T>) -> Mail) -> Option<T> {
        let (answer, answered) = oneshot::channel();
        self.mail.send(mail(answer)).ok()?;
        answered.await.ok()
    }
}

impl Owner for Asked {
    /// Whoever has shown that it belongs here may speak: what a removed node or one of an earlier epoch asks for is
    /// refused where it matters, with the reason.
    fn admit(&self, peer: &Identity) -> Result<(), Refusal> {
        if let Some(node) = peer.node.filter(|_| !peer.address.is_empty()) {
            let address = peer.address.clone();
            // Where the host is gone, the program ends.
            let _ = self.mail.send(Mail::Input(Input::Met { node, address }));
        }
        Ok(())
    }

    async fn answer(&self, from: NodeId, kind: Kind, payload: Vec<u8>) -> Option<Vec<u8>> {
        match kind {
            Kind::Replica => {
                let request = PeerRequest::decode(&payload).ok()?;
                let until = Instant::now() + WORK_WITHIN;
                let reply = self.ring.serve(request, until).await;
                Some(self.node.mark(reply).to_vec())
            }
            Kind::Propose => {
                let propose = Propose::decode(&payload).ok()?;
                let mail = |answer| Mail::AskedToPropose(from, propose, answer);
                Some(self.by_host(mail).await?.to_vec())
            }
            // Of a member: whether this node lives, whose place somebody wants to take.
            Kind::Join => {
                let join = Join::decode(&payload).ok()?;
                Some(
                    self.by_host(|answer| Mail::AskedToJoin(join, answer))
                        .await?
                        .to_vec(),
                )
            }
            Kind::Pull => {
                let pull = Pull::decode(&payload).ok()?;
                let node = self.node.clone();
                let pulled = spawn_blocking(move || node.pull(&pull)).await;
                Some(pulled.ok()?.to_vec())
            }
            Kind::Inquiry => {
                let inquiry = Inquiry::decode(&payload).ok()?;
                let node = self.node.clone();
                let testimony = spawn_blocking(move || node.testify(&inquiry)).await;
                Some(testimony.ok()?.to_vec())
            }
            Kind::HandOver => {
                let hints = HandOver::decode(&payload).ok()?;
                Some(take_over(&self.node, &self.mail, hints).await?.to_vec())
            }
            Kind::AskReport => {
                AskReport::decode(&payload).ok()?;
                Some(self.by_host(Mail::AskedToReport).await?.to_vec())
            }
            Kind::Word => {
                let ask = AskWords::decode(&payload).ok()?;
                let node = self.node.clone();
                let words = spawn_blocking(move || node.words(&ask)).await;
                Some(words.ok()?.ok()?.to_vec())
            }
            _ => None,
        }
    }

    fn hear(&self, from: NodeId, kind: Kind, payload: Vec<u8>) {
        let message = match kind {
            Kind::Consensus | Kind::ConsensusSnapshot => {
                Encoded::decode(&payload).map(ClusterMessage::Consensus)
            }
            Kind::Membership => Encoded::decode(&payload).map(ClusterMessage::Membership),
            _ => return,
        };
        match message {
            // Where the host is gone, the program ends.
            Ok(message) => drop(self.mail.send(Mail::Input(Input::Told { from, message }))),
            Err(cause) => {
                tracing::warn!(%from, %kind, %cause, "a message of another node is dropped")
            }
        }
    }

    async fn join(&self, _: &Identity, payload: Vec<u8>) -> Option<Vec<u8>> {
        let join = Join::decode(&payload).ok()?;
        Some(
            self.by_host(|answer| Mail::AskedToJoin(join, answer))
                .await?
                .to_vec(),
        )
    }
}
