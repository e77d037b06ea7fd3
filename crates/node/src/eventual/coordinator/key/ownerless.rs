//! Completes a write at a sloppy quorum although no replica has *minted* it, which means assigned
//! its version. Other nodes then store the write as an *intent*, and deliver it to a replica later
//! (`docs/internals/causality.md`, rules 24 and 25).
//!
//! The takeover happens when every replica has failed, or when none has responded within
//! [`REPLICA_TIMEOUT`]. An unanswered mint request may still take effect. That request carries an
//! upper limit for its timestamp. The intent is later than the limit, so it supersedes such a
//! version. A multi-value intent would add to it, so a multi-value write is taken over only if no
//! replica can have minted it.
//!
//! Only the *senior replica*, which has the partition's oldest incarnation, applies a multi-value
//! intent. It must therefore also mint the writes that supersede or cancel one.

use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use ringwood_control::topology::{NodeRole, NodeState};
use ringwood_protocol::Time;
use ringwood_protocol::causality::receipts::IntentName;
use ringwood_protocol::intents::write::{self as machine, Input, IntentWrite};
use ringwood_protocol::intents::{OwnerlessFailure, are_allowed, holders_needed};
use ringwood_protocol::quorum::{Attempt, Failure, Health, read, write};
use ringwood_protocol::view::View;
use ringwood_types::{Dot, Epoch, Hlc, Incarnation, NodeId, Object, Version};

use super::{Context, NextWrite};
use crate::error::{NodeError, Outcome, QuorumFailure};
use crate::eventual::coordinator::{
    Coordinator, Effect, KeyState, QuorumRead, QuorumWrite, RequestKind, Tag, Writes,
};
use crate::eventual::replica::{
    GroupRequest, KeyRequest, PeerReply, PeerRequest, ReplicaRequest, WriteGroup,
};
use crate::injected_bugs::{Plant, is_planted};
use crate::request::Reply;
use crate::request::siblings::element_nonce;
use crate::storage::ReplicaAcks;

/// How long the replicas have to mint a sloppy write. Three of them are tried within this time.
const REPLICA_TIMEOUT: Duration = Duration::from_secs(1);
/// An intent starts at a random one of this many timestamps in its millisecond, so that the intents
/// of different coordinators rarely tie.
const TIE_BREAKERS: u64 = 1 << 14;

/// The conditions under which an ordinary write becomes an ownerless one.
#[derive(Clone, Copy, Debug)]
pub(super) struct Takeover {
    /// When to stop waiting for the replicas. `None` once that time has passed.
    pub(super) at: Option<Time>,
    /// The timestamp of the version that the client has read.
    pub(super) context: Hlc,
}

impl Takeover {
    pub(super) fn new(now: Time, deadline: Time, context: Hlc) -> Self {
        let at = Some(now.after(REPLICA_TIMEOUT.min(deadline.since(now) / 2)));
        Self { at, context }
    }
}

/// Returns whether a write has failed because no replica minted it.
pub(super) fn is_unminted(outcome: &write::Outcome) -> bool {
    use write::Outcome::{NotApplied, Unknown};
    matches!(outcome, NotApplied { why } | Unknown { why, .. } if *why == write::WriteFailure::NobodyMints)
}

/// Returns whether a read has failed because too few replicas responded.
pub(super) fn is_unavailable(outcome: &read::Outcome<KeyState>) -> bool {
    use read::ReadFailure::{Deadline, Impossible};
    matches!(outcome, read::Outcome::Refused { why, .. } if !matches!(why, Impossible(_) | Deadline))
}

/// A write that no replica has confirmed.
pub(super) struct Stalled {
    writes: Writes,
    failures: Vec<(NodeId, Failure)>,
    /// The latest timestamp that an unanswered mint request may have assigned.
    limit: Option<Hlc>,
    spans_regions: bool,
    /// Whether a replica may still respond in time.
    is_waiting: bool,
}

impl Stalled {
    /// Describes a quorum write, unless it has been minted.
    pub(super) fn write(write: &QuorumWrite) -> Option<Self> {
        (!write.is_minted()).then(|| Self {
            writes: write.writes().clone(),
            failures: write.failures().collect(),
            limit: write.unanswered_limit(),
            spans_regions: write.replicas().spans_regions(),
            is_waiting: write.next_deadline().is_some(),
        })
    }

    /// Describes a write whose preceding read has not succeeded.
    pub(super) fn read(cx: &Context, read: &QuorumRead, next: &NextWrite) -> Self {
        Self {
            writes: next.writes(cx, None),
            failures: read.failures().collect(),
            limit: None,
            spans_regions: read.replicas().spans_regions(),
            is_waiting: read.next_deadline().is_some(),
        }
    }
}

/// A write that is being stored as an intent.
pub(super) struct OwnerlessWrite {
    machine: IntentWrite,
    writes: Writes,
    intent: PeerRequest,
    /// The timestamp of the last write.
    last: Hlc,
    needed: usize,
    /// The failures of the replicas.
    failures: Vec<(NodeId, Failure)>,
    /// Whether a mint request of the ordinary write may have taken effect.
    is_in_doubt: bool,
}

impl Context {
    /// Returns the reason why `write` cannot continue as an ownerless write, if the client should
    /// see it.
    pub(super) fn obstacle_of(&self, write: &QuorumWrite) -> Option<OwnerlessFailure> {
        self.check_ownerless(&Stalled::write(write)?)?.err()
    }

    /// Checks whether a write may continue as an ownerless write, and returns the view to use.
    ///
    /// Returns `None` if the replicas are available and have rejected the write for a reason of
    /// their own, such as a full disk or overload. The client must see that reason.
    pub(super) fn check_ownerless(
        &self,
        stalled: &Stalled,
    ) -> Option<Result<Arc<View>, OwnerlessFailure>> {
        use Failure::{DiskFailed, Fenced, NoResponse, Refused, Unreachable};
        let is_outage = |(_, failure)| {
            matches!(
                failure,
                Unreachable | NoResponse | Refused | DiskFailed | Fenced(_)
            )
        };
        if !self.is_sloppy() || !stalled.failures.iter().copied().all(is_outage) {
            return None;
        }
        // Intents stay in the local region, so they cannot satisfy a level that needs every region. A
        // write at a local level spans regions if its origin must be a remote senior replica.
        if stalled.spans_regions && self.consistency.write.spans_regions() {
            return None;
        }
        let view = self.node.shared.intent_view()?;
        let may_repeat =
            matches!(stalled.writes, Writes::MultiValue { .. }) && stalled.limit.is_some();
        Some(if let Some(obstacle) = self.obstacle {
            Err(obstacle)
        } else if may_repeat && !is_planted(Plant::DoubtfulWriteHeld) {
            Err(OwnerlessFailure::InDoubt)
        } else if !are_allowed(&self.node.placement().replicas_in(&view, self.partition)) {
            Err(OwnerlessFailure::SoleReplica)
        } else {
            Ok(view)
        })
    }

    /// Starts an ownerless write at once if no possible origin of a multi-value write is healthy. A
    /// request to a silent replica would leave the write in doubt, and so prevent a later takeover.
    /// A senior replica in another region is bypassed too, so that the write does not wait for the WAN.
    pub(super) fn bypass_suspects(&self, writes: Writes, now: Time) -> Option<OwnerlessWrite> {
        let local = self.replicas.local();
        let fixed = self.choose_origin(&writes);
        let origins = fixed.as_ref().map_or(local.nodes(), std::slice::from_ref);
        if origins
            .iter()
            .any(|&id| local.contains(id) && self.node.placement().is_healthy(id))
        {
            return None;
        }
        let stalled = Stalled {
            writes,
            failures: origins
                .iter()
                .map(|&id| (id, Failure::Unreachable))
                .collect(),
            limit: None,
            spans_regions: self.replicas.spans_regions(),
            is_waiting: true,
        };
        self.take_over(stalled, Hlc::ZERO, now)
    }

    /// Like [`Context::bypass_suspects`], for a sloppy removal of a set element that must cancel an
    /// intent. Its read has returned `known`, so it no longer depends on the stored versions.
    pub(super) fn bypass_senior(
        &mut self,
        next: &NextWrite,
        known: &Object,
        now: Time,
    ) -> Option<OwnerlessWrite> {
        if self.obstacle != Some(OwnerlessFailure::NeedsVersions) {
            return None;
        }
        let writes = next.writes(self, Some(known));
        if !matches!(&writes, Writes::MultiValue { draft, .. } if draft.needs_senior()) {
            return None;
        }
        self.obstacle = None;
        self.bypass_suspects(writes, now)
    }

    /// Starts an ownerless write in place of `stalled`, if that is allowed.
    pub(super) fn take_over(
        &self,
        stalled: Stalled,
        context: Hlc,
        now: Time,
    ) -> Option<OwnerlessWrite> {
        let view = self.check_ownerless(&stalled)?.ok()?;
        let Stalled {
            mut writes,
            failures,
            limit,
            is_waiting,
            ..
        } = stalled;
        self.namespace.check_alive().ok()?;
        let replicas = self.node.placement().replicas_in(&view, self.partition);
        if replicas.spans_regions() && self.consistency.write.spans_regions() {
            return None;
        }
        let copies = holders_needed(self.consistency.write, &replicas.local())?;
        let candidates = self.candidates(&view, &failures);
        let needed = usize::from(copies);
        // A replica may still respond, which is better than a certain failure.
        if candidates.len() < needed && is_waiting {
            return None;
        }
        let count = write_count(&writes);
        let shared = &self.node.shared;
        // INVARIANT clocks-1: the intent gets its timestamp from this node. If this node's clock is too
        // far ahead, its peers would reject that timestamp.
        if (shared.store.peer_time()).is_too_far_ahead(shared.store.own_time()) {
            return None;
        }
        let wall = shared.store.peer_time().correct_if_behind(self.node.now());
        let tie_breaker = Hlc::at(wall).later(shared.random.next_u64() % TIE_BREAKERS);
        let times = (context.max(tie_breaker), count);
        let own = shared.store.intent_time(self.partition, times, wall).ok()?;
        // The intent must be later than the limit of any unanswered mint request, and than the *fence*,
        // up to which this node accepts no intents. If that time lies in the future, the write waits
        // until then, so that no clock runs ahead.
        let above = limit
            .unwrap_or_default()
            .max(shared.hints.intents.marks().fence);
        let last = own.max(above.later(count as u64));
        let wait = Duration::from_millis(last.millis() - own.millis());
        if now.after(wait) >= self.deadline {
            return None;
        }
        let request = machine::Request {
            candidates,
            needed,
            start: now.after(wait),
            patience: write::Tuning::default().patience,
            deadline: self.deadline,
        };
        Some(OwnerlessWrite {
            machine: IntentWrite::new(request, now),
            intent: (self.hold_request(&mut writes, replicas.epoch(), last, copies))
                .in_term(self.namespace.policy().term),
            writes,
            last,
            needed,
            failures,
            is_in_doubt: limit.is_some(),
        })
    }

    /// Builds the request that stores `writes` on a holder. A multi-value write gets its name.
    fn hold_request(
        &self,
        writes: &mut Writes,
        epoch: Epoch,
        last: Hlc,
        copies: u8,
    ) -> PeerRequest {
        let namespace = self.namespace.id();
        let writes: Arc<[_]> = match writes {
            Writes::Key(key, payload) => Arc::new([(key.clone(), payload.clone())]),
            Writes::Group(writes) => Arc::clone(writes),
            Writes::Extension { .. } => unreachable!("only a replica can extend a value"),
            Writes::MultiValue { key, draft, .. } => {
                let mut nonce = NonZeroU64::MIN | self.node.shared.random.next_u64();
                if self.namespace.policy().conflicts.has_sets() {
                    nonce = element_nonce(key, nonce);
                }
                draft.intent = Some(IntentName { nonce, time: last });
                // A set addition must not supersede the additions that are made while it waits.
                draft.replaces_all = false;
                let (key, draft) = (key.clone(), draft.clone());
                let request = ReplicaRequest::HoldSibling { draft, copies };
                return PeerRequest::Key(KeyRequest {
                    epoch,
                    namespace,
                    key,
                    request,
                    term: 0,
                });
            }
        };
        PeerRequest::Group(GroupRequest {
            epoch,
            namespace,
            partition: self.partition,
            writes,
            request: WriteGroup::Hold { last, copies },
            term: 0,
        })
    }

    /// Returns the nodes of the local region that may hold the intent: this node, then the healthy
    /// nodes, and last the replicas. A replica that cannot mint, for example while it is rebuilding,
    /// can still hold it.
    fn candidates(&self, view: &View, failures: &[(NodeId, Failure)]) -> Vec<NodeId> {
        let (placement, me) = (self.node.placement(), self.node.identity().node);
        let has_failed = |id| {
            let mut failures = failures.iter();
            failures.any(|&(node, failure)| node == id && failure != Failure::Refused)
        };
        let members = view.nodes().iter();
        let members =
            members.filter(|node| node.state == NodeState::Joined && node.role == NodeRole::Data);
        let mut nodes: Vec<_> = members.map(|node| node.id).collect();
        let is_local = placement.is_local(view, self.partition);
        nodes.retain(|&id| is_local(id) && placement.health(id) != Health::Down && !has_failed(id));
        let first = self.partition.index() % nodes.len().max(1);
        nodes.rotate_left(first);
        let replicas = view.replicas(self.partition);
        let is_suspicious = |id| placement.health(id) != Health::Healthy;
        nodes.sort_by_key(|&id| (id != me, is_suspicious(id), replicas.contains(id)));
        nodes
    }

    /// Builds the reply to an ownerless write.
    fn ownerless_reply(
        &self,
        write: &OwnerlessWrite,
        outcome: machine::Outcome,
    ) -> Result<Reply, NodeError> {
        let (outcome, stored) = match outcome {
            machine::Outcome::Stored { copies } => {
                self.node.shared.counters.writes_ownerless.add(1);
                // The dot is assigned at delivery. Incarnation 0 stands for "not assigned".
                let dot = Dot {
                    incarnation: Incarnation::new(0),
                    counter: write_count(&write.writes) as u64,
                };
                let version = Version::new(write.last, dot);
                let acks = ReplicaAcks::new(Vec::new(), self.replicas.local().nodes().len());
                let acks = acks.with_hints(copies);
                let Writes::MultiValue { key, draft, .. } = &write.writes else {
                    return self.applied_reply(&write.writes, version, None, acks);
                };
                let mut context = draft.sibling.past.clone();
                (draft.intent.iter()).for_each(|name| name.add_to(&mut context));
                let reply = self.sibling_reply(key, (&draft.sibling, version), context, acks);
                return Ok(Reply::Key(reply));
            }
            machine::Outcome::Unknown { copies } => (Outcome::Unknown, copies),
            machine::Outcome::NotStored if write.is_in_doubt => (Outcome::Unknown, 0),
            machine::Outcome::NotStored => (Outcome::NotApplied, 0),
        };
        self.node.shared.counters.writes_failed.add(1);
        let needed = write.needed;
        let why = QuorumFailure::Ownerless(OwnerlessFailure::TooFewHolders { needed, stored });
        let is_new =
            |&(node, _): &(NodeId, Failure)| write.failures.iter().all(|one| one.0 != node);
        let holders = write.machine.failures().filter(is_new);
        let failures = write.failures.iter().copied().chain(holders);
        let counts = self.replicas.local().coverage(&[]);
        Err(self.error(why, outcome, counts, (failures, std::iter::empty())))
    }
}

impl OwnerlessWrite {
    pub(super) fn on_reply(&mut self, now: Time, tag: Tag, reply: &PeerReply) {
        // Any other response is a late one to the ordinary write.
        if tag.kind == RequestKind::Intent {
            let input = match *reply {
                PeerReply::HintStored => Input::Stored(tag.to),
                PeerReply::Failed(failure) => Input::Failed(tag.to, failure),
                _ => Input::Failed(tag.to, Failure::NoResponse),
            };
            self.machine.handle(now, input);
        }
    }

    pub(super) fn wake(&mut self, now: Time) {
        self.machine.handle(now, Input::Wake);
    }

    pub(super) fn on_abandoned(&mut self, now: Time) {
        self.machine.handle(now, Input::Abandoned);
    }

    pub(super) fn poll_effect(&mut self, cx: &Context) -> Option<Effect<Result<Reply, NodeError>>> {
        Some(match self.machine.poll_effect()? {
            machine::Effect::Store(to) => Effect::Send {
                to,
                tag: Tag::new(to, Attempt::default(), RequestKind::Intent),
                request: self.intent.clone(),
            },
            machine::Effect::Reply(outcome) => Effect::Reply(cx.ownerless_reply(self, outcome)),
        })
    }

    pub(super) fn next_deadline(&self) -> Option<Time> {
        self.machine.next_deadline()
    }

    pub(super) fn bytes_held(&self) -> usize {
        self.writes.value_len()
    }
}

fn write_count(writes: &Writes) -> usize {
    match writes {
        Writes::Group(writes) => writes.len(),
        Writes::Key(..) | Writes::MultiValue { .. } | Writes::Extension { .. } => 1,
    }
}
