//! Executes the requests of ownerless writes (`docs/internals/causality.md`, rule 24).
//!
//! If no replica of a key is available, other nodes can store a write as an *intent*, which has a
//! timestamp but no dot yet. An intent may be delivered much later. The tombstone of a later delete
//! must stay until then, or the intent would bring the key back. Three requests implement this:
//!
//! - *Hold*: this node stores an intent. It accepts only timestamps above its *fence*.
//! - *Mint*: a replica assigns a dot to an intent and stores the write, unless it is obsolete.
//! - *Promise*: this node raises its fence, and returns a time up to which it holds no intent and
//!   will accept none. The lowest promise of all data nodes is the *floor*. Replicas purge no
//!   tombstone above the floor.

use ringwood_control::topology::{NodeRole, NodeState};
use ringwood_lsm::{Error, ReadTier};
use ringwood_protocol::intents::are_allowed;
use ringwood_protocol::intents::floor::{FENCE_LAG_MS, Promise, PromiseRequest};
use ringwood_protocol::view::View;
use ringwood_types::{Hlc, NamespaceId, PartitionId, Version};
use ringwood_wire::Encoded;

use super::{Executed, Executor, encode_group_store, refused, to_write};
use crate::coverage::sometimes;
use crate::eventual::replica::admission::check_value_len;
use crate::eventual::replica::message::{GroupRequest, KeyRequest, PeerReply, PeerRequest};
use crate::namespace::Namespace;
use crate::storage::hint_store::Marks;
use crate::storage::{Draft, IntentOutcome, Rejection};

impl Executor<'_> {
    /// Stores the writes of `request` as an intent whose last timestamp is `last`.
    pub(super) fn hold_group(
        &self,
        request: &GroupRequest,
        last: Hlc,
    ) -> Result<Executed, Rejection> {
        let first = (last.to_bits()).saturating_sub(request.writes.len() as u64 - 1);
        let (times, intent) = (
            (Hlc::from_bits(first), last),
            PeerRequest::Group(request.clone()),
        );
        self.hold(intent, (request.namespace, request.partition), times)
    }

    /// Stores `request`, whose write is `draft`, as an intent.
    pub(super) fn hold_sibling(
        &self,
        request: &KeyRequest,
        partition: PartitionId,
        draft: &Draft,
    ) -> Result<Executed, Rejection> {
        let (content_type, len) = (&draft.sibling.content_type, draft.sibling.value.len());
        check_value_len(&self.shared.limits, request.namespace, content_type, len)?;
        let time = draft.intent.ok_or(Rejection::Malformed)?.time;
        let intent = PeerRequest::Key(request.clone());
        self.hold(intent, (request.namespace, partition), (time, time))
    }

    /// Stores an intent with timestamps from `first` to `last`.
    fn hold(
        &self,
        intent: PeerRequest,
        (namespace, partition): (NamespaceId, PartitionId),
        (first, last): (Hlc, Hlc),
    ) -> Result<Executed, Rejection> {
        let shared = self.shared;
        // A restored disk has an outdated fence, so the timestamp is also checked against the clock.
        // The true fence is `FENCE_LAG_MS` behind the clock.
        let now = shared.store.peer_time().correct_if_behind(self.now);
        if first.millis().saturating_add(FENCE_LAG_MS) <= now
            // INVARIANT clocks-1: the replicas would reject such a timestamp at the delivery.
            || shared.store.peer_time().is_too_far_ahead(last)
        {
            return Ok(refused());
        }
        // Reject a timestamp that the replicas would reject, and order this node's later writes.
        (shared.store.intent_time(partition, (last, 1), now)).map_err(Rejection::Skew)?;
        // The view is loaded under the store's lock. A node that reports no intents in an epoch
        // therefore accepts none that the epoch forbids.
        let is_holder = |view: &View| {
            let me = view.node(shared.identity.node);
            me.is_some_and(|me| me.state == NodeState::Joined && me.role == NodeRole::Data)
                && are_allowed(&shared.placement().replicas_in(view, partition))
        };
        // INVARIANT fence-1: checked under the store's lock, which a confirmation of the term also takes.
        let term = intent.term();
        let has_ended =
            || (shared.catalog.find_id(namespace)).is_ok_and(|one| term < one.policy().term);
        let may_hold = || shared.intent_view().as_deref().is_some_and(is_holder) && !has_ended();
        // An acknowledged intent is delivered in any term.
        let encoded = intent.in_term(0).to_vec();
        let id = (partition, first, shared.random.next_u64());
        let Some(ticket) = shared.hints.intents.append(id, &encoded, may_hold)? else {
            return Ok(refused());
        };
        sometimes!(IntentStored);
        Ok(Executed::Pending(ticket, PeerReply::HintStored))
    }

    /// Assigns dots to the writes of an intent whose last timestamp is `last`, and stores them.
    pub(super) fn mint_intent(
        &self,
        namespace: &Namespace,
        request: &GroupRequest,
        last: Hlc,
    ) -> Result<Executed, Rejection> {
        let writes = request.writes.iter();
        let writes = writes.map(|(key, payload)| to_write(request.partition, key, payload));
        let writes: Vec<_> = writes.collect();
        let (store, fences) = (
            &self.shared.store,
            (request.epoch, &self.shared.hints.intents),
        );
        let encode = |last: &Version| encode_group_store(request, *last);
        let minted = store.mint_intent(
            namespace,
            (&writes, last, &encode),
            fences,
            self.now,
            self.tier,
        )?;
        Ok(match minted {
            IntentOutcome::Minted(ticket, version) => {
                sometimes!(IntentDelivered);
                Executed::Pending(ticket, PeerReply::Minted(version))
            }
            IntentOutcome::Obsolete => {
                sometimes!(IntentObsolete);
                Executed::Reply(PeerReply::Obsolete)
            }
            IntentOutcome::RetryAfter(ticket) => Executed::Behind(ticket),
        })
    }

    /// Records the collector's fence and floor, and returns this node's promise.
    pub(super) fn promise(&self, request: &PromiseRequest) -> Result<Executed, Rejection> {
        let (shared, intents) = (self.shared, &self.shared.hints.intents);
        let Some(view) = shared.intent_view() else {
            return Ok(refused());
        };
        let PromiseRequest { fence, floor, .. } = *request;
        let before = intents.marks();
        if fence > before.fence || floor > before.floor {
            if self.tier == ReadTier::Memory {
                return Err(Error::WouldBlock.into());
            }
            intents.raise(Marks { fence, floor })?;
        }
        let mut schedule = shared.intents.schedule();
        schedule.drained = schedule.drained.max(request.drained);
        drop(schedule);
        // ORDER: the view was read before the intents are counted, so the count includes every intent
        // that an earlier view allowed. The fence was raised before the promised time is read, so this
        // node accepts no further intent up to that time.
        let Marks { fence, floor } = intents.marks();
        Ok(Executed::Reply(PeerReply::Promised(Promise {
            epoch: view.epoch(),
            clear: intents.promise(),
            fence,
            floor,
            latest: shared.store.latest_time(),
            is_empty: shared.queues_to_deliver(&view).is_empty(),
        })))
    }
}
