//! A read of one key.

use bytes::Bytes;
use ringwood_protocol::Time;
use ringwood_protocol::coordinator::read::{self, Input, Outcome, Tuning};
use ringwood_protocol::coordinator::{Failure, Read, Standing};
use ringwood_types::{Epoch, NodeId, PartitionId};

use super::state::KeyState;
use super::{About, Coordinate, Effect, Place, Tag};
use crate::eventual::replica::{Found, KeyRequest, PeerReply, PeerRequest, ReplicaRequest};

/// A read of one key on its way to its replicas.
pub struct ReadOf {
    machine: Read<KeyState>,
    place: Place,
    /// As replicas were last asked: repairs go out under it too.
    epoch: Epoch,
}

impl ReadOf {
    /// Begins to read; what is to be done first is there at once.
    #[must_use]
    pub fn new(request: read::Request, tuning: Tuning, now: Time, place: Place) -> Self {
        Self::of(Read::new(request, tuning, now), place)
    }

    /// The same, of a coordinator that has just begun.
    #[must_use]
    pub fn of(machine: Read<KeyState>, place: Place) -> Self {
        Self {
            epoch: Epoch::default(),
            machine,
            place,
        }
    }

    pub(super) fn key(&self) -> &Bytes {
        &self.place.key
    }

    /// Replicas that did not do what they were last asked, and why.
    pub fn failures(&self) -> impl Iterator<Item = (NodeId, Failure)> + '_ {
        self.machine.failures()
    }

    fn ask(&self, tag: Tag, request: ReplicaRequest) -> Effect<Outcome<KeyState>> {
        Effect::Ask {
            to: tag.to,
            tag,
            request: PeerRequest::Key(KeyRequest {
                epoch: self.epoch,
                namespace: self.place.namespace,
                key: self.place.key.clone(),
                request,
            }),
        }
    }
}

/// What a reply to a read of a replica's state is to the machine.
fn answer(tag: Tag, found: Option<Found>) -> Input<KeyState> {
    let Tag { to, attempt, .. } = tag;
    match KeyState::new(found) {
        Ok(state) => Input::Answered {
            from: to,
            attempt,
            state,
            exact: false,
        },
        Err(_) => Input::Failed {
            from: to,
            attempt,
            failure: Failure::Refused,
        },
    }
}

impl Coordinate for ReadOf {
    type Outcome = Outcome<KeyState>;

    fn told(&mut self, now: Time, tag: Tag, reply: PeerReply) {
        let Tag {
            to, attempt, about, ..
        } = tag;
        let failure = match &reply {
            PeerReply::Failed(failure) => *failure,
            _ => Failure::Silent,
        };
        self.machine.handle(
            now,
            match (about, reply) {
                (About::Read, PeerReply::Found(found)) => answer(tag, found),
                (About::Repair, PeerReply::Stored(_)) => Input::Repaired { from: to, attempt },
                (About::Repair, _) => Input::NotRepaired {
                    from: to,
                    attempt,
                    failure,
                },
                _ => Input::Failed {
                    from: to,
                    attempt,
                    failure,
                },
            },
        );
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

    fn poll_effect(&mut self) -> Option<Effect<Outcome<KeyState>>> {
        Some(match self.machine.poll_effect()? {
            read::Effect::Read {
                to, attempt, epoch, ..
            } => {
                self.epoch = epoch;
                self.ask(Tag::new(to, attempt, About::Read), ReplicaRequest::Read)
            }
            read::Effect::Repair { to, attempt } => {
                let found = self.machine.state().stored();
                let found = found.expect("what is repaired is there");
                let request = ReplicaRequest::Store {
                    record: found.record,
                    deadline: found.deadline,
                };
                let tag = Tag::new(to, attempt, About::Repair);
                self.ask(tag, request)
            }
            read::Effect::Renew { epoch } => Effect::Renew {
                partition: self.place.partition,
                epoch,
            },
            read::Effect::Reply(outcome) => Effect::Reply(outcome),
        })
    }

    fn next_deadline(&self) -> Option<Time> {
        self.machine.next_deadline()
    }

    fn bytes_held(&self) -> usize {
        self.machine.state().len()
    }
}
