//! A write of one key, or of several in one partition, with the bytes.

use std::sync::Arc;

use bytes::Bytes;
use ringwood_protocol::Time;
use ringwood_protocol::coordinator::write::{self, Input, Outcome, Tuning};
use ringwood_protocol::coordinator::{Failure, Standing, Write};
use ringwood_types::{Epoch, Hlc, NamespaceId, NodeId, Object, PartitionId, Version};
use ringwood_wire::Encoded;

use super::{About, Coordinate, Effect, Place, Tag};
use crate::eventual::replica::{
    GroupRequest, Keep, KeyRequest, Payload, PeerReply, PeerRequest, ReplicaRequest, WriteGroup,
};
use crate::storage::Draft;

/// A write on its way to its replicas.
#[derive(Debug)]
pub struct WriteOf {
    machine: Write,
    namespace: NamespaceId,
    partition: PartitionId,
    writes: Writes,
}

/// What is written.
#[derive(Clone, Debug)]
pub(crate) enum Writes {
    /// One key.
    Key(Bytes, Payload),
    /// Keys of one partition, all or none: at least one, in their order.
    Group(Arc<[(Bytes, Payload)]>),
    /// A key where concurrent writes all stay.
    Sibling {
        key: Bytes,
        draft: Box<Draft>,
        /// All that its minter holds of the key, once it was minted.
        object: Bytes,
    },
}

impl WriteOf {
    /// Begins to write; what is to be done first is there at once.
    #[must_use]
    pub fn new(
        request: write::Request,
        tuning: Tuning,
        now: Time,
        place: Place,
        payload: Payload,
    ) -> Self {
        Self::of(Write::new(request, tuning, now), place, payload)
    }

    /// The same, of a coordinator that has just begun.
    #[must_use]
    pub fn of(machine: Write, place: Place, payload: Payload) -> Self {
        let writes = Writes::Key(place.key, payload);
        Self::of_writes(machine, (place.namespace, place.partition), writes)
    }

    /// The same, of whatever is written there.
    pub(crate) fn of_writes(
        machine: Write,
        (namespace, partition): (NamespaceId, PartitionId),
        writes: Writes,
    ) -> Self {
        Self {
            machine,
            namespace,
            partition,
            writes,
        }
    }

    pub(crate) fn writes(&self) -> &Writes {
        &self.writes
    }

    /// Replicas that did not do what they were last asked, and why.
    pub fn failures(&self) -> impl Iterator<Item = (NodeId, Failure)> + '_ {
        self.machine.failures()
    }

    pub(super) fn was_minted_again(&self) -> bool {
        self.machine.mintings() > 1
    }

    fn mint(&self, epoch: Epoch, above: Hlc, limit: Hlc) -> PeerRequest {
        match &self.writes {
            Writes::Key(key, payload) => {
                let payload = payload.clone();
                let request = ReplicaRequest::Mint {
                    payload,
                    above,
                    limit,
                };
                self.about_key(epoch, key, request)
            }
            Writes::Group(writes) => {
                self.about_group(epoch, writes, WriteGroup::Mint { above, limit })
            }
            // It is beside whatever is there: its time decides nothing.
            Writes::Sibling { key, draft, .. } => {
                self.about_key(epoch, key, ReplicaRequest::MintSibling(draft.clone()))
            }
        }
    }

    fn store(&self, epoch: Epoch, version: Version) -> PeerRequest {
        match &self.writes {
            Writes::Key(key, payload) => {
                let request = ReplicaRequest::Store {
                    record: payload.record(version),
                    deadline: payload.deadline(),
                };
                self.about_key(epoch, key, request)
            }
            Writes::Group(writes) => {
                self.about_group(epoch, writes, WriteGroup::Store { last: version })
            }
            // Whoever knows a version knows all that its minter knew of the key (rule 2).
            Writes::Sibling { key, object, .. } => {
                let request = ReplicaRequest::Store {
                    record: object.clone(),
                    deadline: None,
                };
                self.about_key(epoch, key, request)
            }
        }
    }

    fn about_key(&self, epoch: Epoch, key: &Bytes, request: ReplicaRequest) -> PeerRequest {
        PeerRequest::Key(KeyRequest {
            epoch,
            namespace: self.namespace,
            key: key.clone(),
            request,
        })
    }

    fn about_group(
        &self,
        epoch: Epoch,
        writes: &Arc<[(Bytes, Payload)]>,
        request: WriteGroup,
    ) -> PeerRequest {
        PeerRequest::Group(GroupRequest {
            epoch,
            namespace: self.namespace,
            partition: self.partition,
            writes: Arc::clone(writes),
            request,
        })
    }
}

impl Coordinate for WriteOf {
    type Outcome = Outcome;

    fn told(&mut self, now: Time, tag: Tag, reply: PeerReply) {
        let Tag {
            to, attempt, about, ..
        } = tag;
        let input = match (about, reply) {
            (About::Mint, PeerReply::Minted(version)) => Input::Minted { attempt, version },
            (About::Mint, PeerReply::MintedSibling { version, object }) => {
                let is_purged = Object::is_stored_empty(&object);
                if let Writes::Sibling { object: minted, .. } = &mut self.writes {
                    *minted = object;
                }
                match is_purged {
                    true => Input::Purged { version },
                    false => Input::Minted { attempt, version },
                }
            }
            (About::Store, PeerReply::Stored(answer)) => Input::Answered {
                from: to,
                attempt,
                answer,
            },
            (About::Hint, PeerReply::Kept) => Input::Hinted {
                holder: to,
                attempt,
            },
            (_, PeerReply::Failed(failure)) => Input::Failed {
                from: to,
                attempt,
                failure,
            },
            // No answer to what it was asked: nobody knows what it has done.
            _ => Input::Failed {
                from: to,
                attempt,
                failure: Failure::Silent,
            },
        };
        self.machine.handle(now, input);
    }

    fn wake(&mut self, now: Time) {
        self.machine.handle(now, Input::Wake);
    }

    fn renewed(&mut self, now: Time, _: PartitionId, standing: Standing) {
        self.machine.handle(now, Input::Renewed(standing));
    }

    fn abandoned(&mut self, now: Time) {
        self.machine.handle(now, Input::Abandoned);
    }

    fn poll_effect(&mut self) -> Option<Effect<Outcome>> {
        Some(match self.machine.poll_effect()? {
            write::Effect::Mint {
                to,
                attempt,
                epoch,
                above,
                limit,
                guest_for: _, // whoever is no replica refuses
            } => {
                let request = self.mint(epoch, above, limit);
                let tag = Tag::new(to, attempt, About::Mint);
                Effect::Ask { to, tag, request }
            }
            write::Effect::Store {
                to,
                attempt,
                epoch,
                version,
            } => {
                let request = self.store(epoch, version);
                let tag = Tag::new(to, attempt, About::Store);
                Effect::Ask { to, tag, request }
            }
            write::Effect::Hint {
                target,
                holder,
                attempt,
                version,
            } => {
                // Whoever hands it over says in which epoch.
                let request = self.store(Epoch::default(), version).to_vec().into();
                let partition = self.partition;
                let request = PeerRequest::Keep(Keep {
                    target,
                    partition,
                    minter: version.dot.incarnation,
                    request,
                });
                let tag = Tag::new(holder, attempt, About::Hint);
                Effect::Ask {
                    to: holder,
                    tag,
                    request,
                }
            }
            write::Effect::Renew { epoch } => Effect::Renew {
                partition: self.partition,
                epoch,
            },
            write::Effect::Reply(outcome) => Effect::Reply(outcome),
        })
    }

    fn next_deadline(&self) -> Option<Time> {
        self.machine.next_deadline()
    }

    fn bytes_held(&self) -> usize {
        match &self.writes {
            Writes::Key(_, payload) => payload.value_len(),
            Writes::Group(writes) => writes.iter().map(|(_, payload)| payload.value_len()).sum(),
            Writes::Sibling { draft, object, .. } => draft.sibling.value.len() + object.len(),
        }
    }
}
