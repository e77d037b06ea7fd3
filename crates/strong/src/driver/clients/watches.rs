//! Starts the watch requests of a lane, and runs the [subscriptions](Subscription) that they share.
//!
//! A client watches by repeating a request for the events after its cursor. Each such request is a
//! *step*. A subscription polls the shards of one namespace once for all steps, and buffers the
//! events. A step that it cannot serve calls the shards on its own.
//!
//! This module starts a subscription when a step needs one, and sends its polls. It ends a
//! subscription that is unused, has failed, or reads too many unwatched keys. In the last two
//! cases, the namespace gets no new one for a while.

use std::collections::BTreeMap;
use std::time::Duration;

use ringwood_lsm::Durability;
use ringwood_protocol::Time;
use ringwood_types::NamespaceId;

use super::{Clients, Running, group_of, route};
use crate::client::subscription::{Next, POLL_WAIT_MAX, Subscription};
use crate::client::{Call, Client, Layout, Request, Response, WatchRequest};
use crate::driver::calls::Calls;
use crate::driver::interface::{ClientId, OnOutage};
use crate::driver::mail::ForeignCall;
use crate::model::{Error, ShardId};
use crate::shard::ShardResponse;

/// The calls of subscriptions have client ids from this one on.
pub(super) const FIRST_SUBSCRIPTION: ClientId = 1 << 63;
/// The time that a poll may take in addition to its wait.
const POLL_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a namespace gets no subscription after one has failed, or has read too many unwatched keys.
const FAILURE_PAUSE: Duration = Duration::from_secs(1);
const WASTE_PAUSE: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(super) struct Watches {
    subscriptions: BTreeMap<NamespaceId, (ClientId, Subscription)>,
    namespaces: BTreeMap<ClientId, NamespaceId>,
    paused_until: BTreeMap<NamespaceId, Time>,
    /// The steps that wait in a subscription, and the ends of their waits.
    waiting: BTreeMap<ClientId, (Caller, Time)>,
    started: u64,
}

/// The request to which a step belongs.
#[derive(Debug)]
pub(super) struct Caller {
    pub(super) id: ClientId,
    pub(super) layout: Layout,
    pub(super) deadline: Time,
}

impl Clients {
    #[inline(never)]
    pub(super) fn start_watch(
        &mut self,
        now: Time,
        caller: Caller,
        request: WatchRequest,
        calls: &mut Calls,
    ) {
        let Caller {
            id,
            ref layout,
            deadline,
        } = caller;
        let pause = self.watches.paused_until.get(&layout.namespace);
        let may_share =
            Subscription::suits(layout, &request) && pause.is_none_or(|&end| end <= now);
        let next = match self.watches.subscriptions.get_mut(&layout.namespace) {
            _ if !may_share => Next::Leave(request),
            Some((_, shared)) if shared.covers(&request.range) => {
                shared.join(now, id, request, deadline)
            }
            _ => {
                self.subscribe(now, layout, &request, calls);
                Next::Leave(request)
            }
        };
        self.continue_watch(now, caller, next, calls);
    }

    /// Handles the result of a poll of the subscription `id`.
    #[inline(never)]
    pub(super) fn on_poll(
        &mut self,
        now: Time,
        (id, shard): (ClientId, ShardId),
        result: Result<ShardResponse, Error>,
        calls: &mut Calls,
    ) {
        let namespace = self.watches.namespaces.get(&id);
        let Some((_, shared)) = namespace.and_then(|one| self.watches.subscriptions.get_mut(one))
        else {
            return;
        };
        let namespace = shared.layout().namespace;
        let Ok(ShardResponse::Events { events, through }) = result else {
            return self.unsubscribe(now, namespace, FAILURE_PAUSE, calls);
        };
        let ended = shared.on_events(now, shard, events, through);
        let (is_wasteful, is_unused) = (shared.is_wasteful(), shared.is_unused(now));
        let call = shared.poll(now, shard);
        for (step, next) in ended {
            if let Some((caller, _)) = self.take_waiting(step) {
                self.continue_watch(now, caller, next, calls);
            }
        }
        if is_wasteful {
            self.unsubscribe(now, namespace, WASTE_PAUSE, calls);
        } else if is_unused {
            self.unsubscribe(now, namespace, Duration::ZERO, calls);
        } else {
            self.send_poll(now, (id, namespace), call, calls);
        }
    }

    /// Ends the wait of the step `id` in its subscription. Returns whether it was waiting there.
    pub(super) fn end_shared_wait(&mut self, now: Time, id: ClientId, calls: &mut Calls) -> bool {
        let Some((caller, shared)) = self.take_waiting(id) else {
            return false;
        };
        if let Some(next) = shared.end_wait(now, id) {
            self.continue_watch(now, caller, next, calls);
        }
        true
    }

    pub(super) fn cancel_watch(&mut self, id: ClientId) {
        if let Some((_, shared)) = self.take_waiting(id) {
            shared.cancel(id);
        }
    }

    /// Fails the steps that wait in the subscription of a namespace that no longer exists.
    pub(in crate::driver) fn fail_watches(
        &mut self,
        now: Time,
        namespace: NamespaceId,
        calls: &mut Calls,
    ) {
        let shared = self.watches.subscriptions.get(&namespace);
        for id in shared
            .map(|(_, shared)| shared.waiting())
            .unwrap_or_default()
        {
            self.cancel_watch(id);
            self.outcomes.push((id, Err(Error::NoLeader)));
        }
        self.unsubscribe(now, namespace, FAILURE_PAUSE, calls);
    }

    fn continue_watch(&mut self, now: Time, caller: Caller, next: Next, calls: &mut Calls) {
        let Caller {
            id,
            ref layout,
            deadline,
        } = caller;
        let request = match next {
            Next::Respond(page) => return self.outcomes.push((id, Ok(Response::Events(page)))),
            Next::WaitUntil(until) => {
                self.watches.waiting.insert(id, (caller, until));
                self.timers.insert((until, id));
                return;
            }
            Next::Leave(request) => Request::Watch(request),
        };
        match Client::start(now, layout, request, deadline, &mut self.new_calls) {
            Ok(client) => {
                self.run(
                    id,
                    Running::new(
                        client,
                        layout.namespace,
                        deadline,
                        Durability::Synced,
                        OnOutage::Wait,
                    ),
                    calls,
                );
            }
            Err(error) => self.outcomes.push((id, Err(error))),
        }
    }

    /// Starts a subscription that covers `request`, in place of the present one.
    fn subscribe(&mut self, now: Time, layout: &Layout, request: &WatchRequest, calls: &mut Calls) {
        let namespace = layout.namespace;
        let old = self
            .watches
            .subscriptions
            .get(&namespace)
            .map(|(_, old)| old);
        let mut shared = Subscription::new(now, layout, request, old);
        self.unsubscribe(now, namespace, Duration::ZERO, calls);
        self.watches.started += 1;
        let id = FIRST_SUBSCRIPTION + ((self.lane.index as u64) << 48) + self.watches.started;
        for shard in layout.sharding.shards() {
            self.send_poll(now, (id, namespace), shared.poll(now, shard), calls);
        }
        self.watches.namespaces.insert(id, namespace);
        self.watches.subscriptions.insert(namespace, (id, shared));
    }

    /// Ends the subscription of `namespace`, if it has one. Its steps continue on their own.
    fn unsubscribe(
        &mut self,
        now: Time,
        namespace: NamespaceId,
        pause: Duration,
        calls: &mut Calls,
    ) {
        let Some((id, shared)) = self.watches.subscriptions.get(&namespace) else {
            return;
        };
        let (id, sharding) = (*id, shared.layout().sharding.clone());
        for step in shared.waiting() {
            self.end_shared_wait(now, step, calls);
        }
        self.cancel_calls(id, namespace, sharding.shards(), calls);
        self.watches.subscriptions.remove(&namespace);
        self.watches.namespaces.remove(&id);
        self.watches
            .paused_until
            .insert(namespace, now.after(pause));
        self.watches.paused_until.retain(|_, end| now < *end);
    }

    fn send_poll(
        &mut self,
        now: Time,
        (id, namespace): (ClientId, NamespaceId),
        Call { shard, request }: Call,
        calls: &mut Calls,
    ) {
        let call = ForeignCall {
            client_lane: self.lane.index,
            key: (id, Some(shard)),
            group: group_of(namespace, shard),
            request,
            durability: Durability::Synced,
            deadline: now.after(POLL_WAIT_MAX + POLL_TIMEOUT),
            on_outage: OnOutage::Wait,
        };
        route(&self.lane, call, calls, &mut self.mail);
    }

    /// Removes the timer of a waiting step, and returns its caller and its subscription.
    fn take_waiting(&mut self, id: ClientId) -> Option<(Caller, &mut Subscription)> {
        let (caller, until) = self.watches.waiting.remove(&id)?;
        self.timers.remove(&(until, id));
        let (_, shared) = self
            .watches
            .subscriptions
            .get_mut(&caller.layout.namespace)?;
        Some((caller, shared))
    }
}
