//! The effects of injected bugs on requests, hints and streamed pages.

use ringwood_backup::plant::inject;
use ringwood_lsm::{Batch, Durability};
use ringwood_node::plant::plant;
use ringwood_node::{
    HintDelivery, KeyRequest, Node, Payload, PeerReply, PeerRequest, PullRequest, PullResponse,
    ReplicaRequest, WriteGroup,
};
use ringwood_protocol::causality::Path;
use ringwood_protocol::quorum::Level;
use ringwood_protocol::topology::Command;
use ringwood_strong::injected_bugs;
use ringwood_types::{Hlc, Incarnation, NodeId, PartitionId};

use super::held::stored_key;
use super::intents::is_intent_task;
use super::{Event, NAMESPACE, World};
use crate::history::{Kind, OpId};
use crate::member::wall;
use crate::plant::Plant;

impl World {
    pub(super) fn plant_in_nodes(&self) {
        plant(match self.mix.plant {
            Some(Plant::Node(defect)) => Some(defect),
            _ => None,
        });
        injected_bugs::plant(match self.mix.plant {
            Some(Plant::Strong(bug)) => Some(bug),
            _ => None,
        });
        inject(match self.mix.plant {
            Some(Plant::Backup(bug)) => Some(bug),
            _ => None,
        });
    }

    /// Whether this reply is sent before its write is synced.
    pub(super) const fn is_hasty(&self, reply: &PeerReply) -> bool {
        matches!(
            (self.mix.plant, reply),
            (Some(Plant::AnswerBeforeSync), _) | (Some(Plant::GapSeen), PeerReply::Minted(_))
        )
    }

    pub(super) fn planted_ttl(&self, seconds: u64) -> u64 {
        match self.mix.plant {
            Some(Plant::TtlShort) => (seconds - 1).max(1),
            Some(Plant::TtlLong) => seconds + 1,
            _ => seconds,
        }
    }

    pub(super) fn planted_question(&self, op: OpId, mut asked: PeerRequest) -> PeerRequest {
        if is_intent_task(op) {
            return asked;
        }
        if self.mix.plant == Some(Plant::TtlCountedAnew)
            && let PeerRequest::Key(KeyRequest { request, .. }) = &mut asked
            && let ReplicaRequest::Mint { payload, .. } = request
            && let Payload::Put {
                deadline: Some(deadline),
                ..
            } = payload
        {
            *deadline += wall(self.now) - wall(self.history.op(op).began);
        }
        match (self.mix.plant, &mut asked) {
            (Some(Plant::GroupTorn), PeerRequest::Group(group))
                if matches!(group.request, WriteGroup::Store { .. }) && group.writes.len() > 1 =>
            {
                group.writes = group.writes[1..].into();
            }
            (Some(Plant::SuccessorIgnored), PeerRequest::Key(key)) => {
                if let ReplicaRequest::Mint { above, .. } = &mut key.request {
                    *above = Hlc::ZERO;
                }
            }
            (Some(Plant::RepairMints), PeerRequest::Key(key)) if key.namespace == NAMESPACE => {
                let is_store = matches!(key.request, ReplicaRequest::Store { .. });
                if is_store && self.history.op(op).kind == Kind::Get {
                    key.request = ReplicaRequest::Mint {
                        payload: Payload::Delete,
                        above: Hlc::ZERO,
                        limit: Hlc::at(wall(self.now) + 1000),
                    };
                }
            }
            _ => {}
        }
        asked
    }

    pub(super) fn planted_reply(&self, mut reply: PeerReply) -> PeerReply {
        if let (Some(Plant::BoundIgnored), PeerReply::Range(part)) = (self.mix.plant, &mut reply) {
            part.has_more = false;
        }
        reply
    }

    pub(super) fn planted_level(&self, level: Level) -> Level {
        match (self.mix.plant, level) {
            (Some(Plant::AllIsOne), Level::All) if !self.finishing => Level::One,
            _ => level,
        }
    }

    pub(super) fn planted_suspicion<'a>(&mut self, suspects: impl Iterator<Item = &'a NodeId>) {
        for &node in suspects.filter(|_| self.mix.plant == Some(Plant::SuspectGivenUp)) {
            let by_operator = false;
            let command = Command::MarkPermanentlyFailed { node, by_operator };
            self.queue.push(self.now, Event::Propose(command));
        }
    }

    pub(super) fn planted_actor(&self, actor: Option<Incarnation>) -> Option<Incarnation> {
        actor.filter(|_| self.mix.plant != Some(Plant::ActorIgnored))
    }

    pub(super) fn planted_hints(&self, sent: &HintDelivery) -> HintDelivery {
        let mut arrived = sent.clone();
        if self.mix.plant == Some(Plant::HintDropped)
            && let [first, .., last] = &mut arrived.hints[..]
        {
            last.clone_from(first);
        }
        arrived
    }

    pub(super) fn planted_page(
        &self,
        source: &Node,
        pull: &PullRequest,
        mut pulled: PullResponse,
    ) -> PullResponse {
        let PullResponse::Chunk(page) = &mut pulled else {
            return pulled;
        };
        match (self.mix.plant, pull.path) {
            (Some(Plant::RangeSkipped), Path::Fast) if pull.after.is_none() => page.items.clear(),
            (Some(Plant::CleanedUpEarly), Path::Full) if page.up_to.is_none() => {
                self.clean_up(source, pull.partition)
            }
            _ => {}
        }
        pulled
    }

    fn clean_up(&self, node: &Node, partition: PartitionId) {
        let at = self
            .topology()
            .and_then(|topology| topology.partition(partition));
        if at.and_then(|at| at.transition.as_ref()?.leaves) != Some(node.identity().node) {
            return;
        }
        let data = node.engine().keyspace("data").expect("a node's").id();
        let mut batch = Batch::new();
        for key in 0..self.mix.keys {
            batch
                .delete(data, &stored_key(partition, key))
                .expect("a short key");
        }
        // If a disk fault makes the write fail, the injected bug has no effect.
        let _ = node.engine().write(&batch, Durability::Synced);
    }
}
