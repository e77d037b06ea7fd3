//! Executes the requests of ownerless writes: hold an intent, mint an intent, and give a promise
//! (`docs/internals/causality.md`, rule 24).

use std::sync::Arc;

use ringwood_lsm::{Error, ReadTier};
use ringwood_protocol::intents::are_allowed;
use ringwood_protocol::intents::floor::{FENCE_LAG_MS, Promise, PromiseRequest};
use ringwood_protocol::topology::{Feature, NodeRole, NodeState, View};
use ringwood_types::{Hlc, Version};
use ringwood_wire::Encoded;

use super::{Executed, Executor, encode_group_store, refused, to_write};
use crate::coverage::sometimes;
use crate::eventual::replica::message::{GroupRequest, PeerReply, PeerRequest};
use crate::namespace::Namespace;
use crate::storage::hint_store::Marks;
use crate::storage::{IntentOutcome, Rejection};

impl Executor<'_> {
    /// Stores the writes of `request` as an intent whose last timestamp is `last`.
    pub(super) fn hold_intent(
        &self,
        request: &GroupRequest,
        last: Hlc,
    ) -> Result<Executed, Rejection> {
        let (shared, partition) = (self.shared, request.partition);
        let first = Hlc::from_bits(
            last.to_bits()
                .saturating_sub(request.writes.len() as u64 - 1),
        );
        // A restored disk has an outdated fence. The true fence is behind the clock by this much.
        let now = shared.store.peer_time().correct_if_behind(self.now);
        if first.millis().saturating_add(FENCE_LAG_MS) <= now
            // INVARIANT clocks-1.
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
                && view.supports(Feature::OwnerlessWrites)
                && are_allowed(&shared.placement().replicas_in(view, partition))
        };
        let may_hold = || shared.intent_view().as_deref().is_some_and(is_holder);
        let encoded = PeerRequest::Group(request.clone()).to_vec();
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
        // The data directory has the format for intents only once the view has the feature.
        let is_supported = |view: &Arc<View>| view.supports(Feature::OwnerlessWrites);
        let Some(view) = shared.intent_view().filter(is_supported) else {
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
        // ORDER: the view was read before the intents are counted, and the fence was set before the
        // time is read.
        let Marks { fence, floor } = intents.marks();
        Ok(Executed::Reply(PeerReply::Promised(Promise {
            epoch: view.epoch(),
            clear: intents.promise(),
            fence,
            floor,
            latest: shared.store.latest_time(),
            is_empty: intents.totals().oldest.is_none(),
        })))
    }
}
