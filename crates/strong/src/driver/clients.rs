//! The client state machines of the requests that this node has accepted.
//!
//! Most requests are just forwarded to one shard. Such a request has no state here: the result of its
//! call is its outcome.
//!
//! A client that needs several shards sends each call to the lane of its group. That lane routes and
//! repeats the call, and returns the result.

mod splits;
mod watches;

use std::collections::{BTreeMap, BTreeSet};

use ringwood_control::topology::GroupId;
use ringwood_lsm::Durability;
use ringwood_protocol::Time;
use ringwood_types::NamespaceId;

use super::calls::{CallKey, Calls};
use super::interface::{ClientId, ClientRequest, OnOutage};
use super::lanes::Lane;
use super::mail::{ForeignCall, Mail};
use crate::client::{self, Call, Client, Outcome};
use crate::id_map::IdMap;
use crate::model::{Error, ShardId};

use splits::{Freshness, Splits};
use watches::{FIRST_SUBSCRIPTION, Watches};

/// The unfinished requests.
#[derive(Debug)]
pub(super) struct Clients {
    lane: Lane,
    running: BTreeMap<ClientId, Running>,
    timers: BTreeSet<(Time, ClientId)>,
    watches: Watches,
    splits: Splits,
    /// The calls of the latest step. The list is kept to reuse its memory.
    new_calls: Vec<Call>,
    /// The outcomes for the callers.
    pub(super) outcomes: Vec<(ClientId, Outcome)>,
    /// The lane of the client, for each call that this lane runs for another one.
    foreign: IdMap<CallKey, usize>,
    /// The mail that other lanes get at the end of the turn.
    pub(super) mail: Vec<(usize, Mail)>,
}

#[derive(Debug)]
struct Running {
    client: Client,
    namespace: NamespaceId,
    deadline: Time,
    durability: Durability,
    on_outage: OnOutage,
    timer: Option<Time>,
    /// The shards that have not answered their calls.
    called: BTreeSet<ShardId>,
    /// The freshness of a scan whose pages give later scans the revisions of range shards.
    reports: Option<Freshness>,
}

impl Running {
    const fn new(
        client: Client,
        namespace: NamespaceId,
        deadline: Time,
        durability: Durability,
        on_outage: OnOutage,
    ) -> Self {
        Self {
            client,
            namespace,
            deadline,
            durability,
            on_outage,
            timer: None,
            called: BTreeSet::new(),
            reports: None,
        }
    }
}

impl Clients {
    pub(super) fn new(lane: Lane) -> Self {
        Self {
            lane,
            running: BTreeMap::new(),
            timers: BTreeSet::new(),
            watches: Watches::default(),
            splits: Splits::default(),
            new_calls: Vec::new(),
            outcomes: Vec::new(),
            foreign: IdMap::default(),
            mail: Vec::new(),
        }
    }

    pub(super) fn start(&mut self, now: Time, request: ClientRequest, calls: &mut Calls) {
        if !Client::is_plain(&request.layout, &request.request) {
            return self.plan(now, request, calls);
        }
        let ClientRequest {
            id,
            layout,
            home,
            request,
            durability,
            deadline,
            on_outage,
        } = request;
        let started = Client::start_at(home, now, &layout, request, deadline, &mut self.new_calls);
        let client = match started {
            Ok(client) => client,
            Err(error) => return self.outcomes.push((id, Err(error))),
        };
        let group = group_of(layout.namespace, home);
        if client.only_forwards()
            && self.lane.owns(group)
            && let Some(Call { request, .. }) = self.new_calls.pop()
        {
            return calls.add((id, None), group, request, durability, deadline, on_outage);
        }
        let client = client.movable(&layout, &self.new_calls);
        self.run(
            id,
            Running::new(client, layout.namespace, deadline, durability, on_outage),
            calls,
        );
    }

    /// Registers a client that has just started, and its first calls.
    fn run(&mut self, id: ClientId, running: Running, calls: &mut Calls) {
        self.running.insert(id, running);
        self.step(id, calls, |_, _| None);
    }

    /// Starts a call for a client in another lane.
    pub(super) fn start_foreign(&mut self, call: ForeignCall, calls: &mut Calls) {
        let (key, group) = (call.key, call.group);
        self.foreign.insert(key, call.client_lane);
        calls.add(
            key,
            group,
            call.request,
            call.durability,
            call.deadline,
            call.on_outage,
        );
    }

    pub(super) fn cancel_foreign(&mut self, key: CallKey, calls: &mut Calls) {
        self.foreign.remove(&key);
        calls.cancel(key);
    }

    /// Passes the results of the finished calls to their clients.
    pub(super) fn take_results(&mut self, now: Time, calls: &mut Calls) {
        let mut results = std::mem::take(&mut calls.results);
        for (key @ (id, shard), result) in results.drain(..) {
            let Some(shard) = shard else {
                match result {
                    Err(Error::Moved | Error::LeaseMoved { .. }) => self.plan_again(now, id, calls),
                    result => self.outcomes.push((id, result.and_then(client::forwarded))),
                }
                continue;
            };
            if let Some(lane) = self.foreign.remove(&key) {
                self.mail.push((lane, Mail::Result(key, Box::new(result))));
                continue;
            }
            if id >= FIRST_SUBSCRIPTION {
                self.on_poll(now, (id, shard), result, calls);
                continue;
            }
            if let Some(running) = self.running.get_mut(&id) {
                running.called.remove(&shard);
                self.splits.observe(now, running, shard, &result);
            }
            self.step(id, calls, |client, new_calls| {
                client.on_response(now, shard, result, new_calls)
            });
        }
        // Keep the memory of the list. A step adds no result.
        calls.results = results;
    }

    /// Returns the unanswered calls of a request that is not just forwarded.
    pub(super) fn calls_of(&self, id: ClientId) -> impl Iterator<Item = (CallKey, GroupId)> {
        self.running.get(&id).into_iter().flat_map(move |running| {
            let call = move |&shard| ((id, Some(shard)), group_of(running.namespace, shard));
            running.called.iter().map(call)
        })
    }

    /// Forgets a request and its calls.
    pub(super) fn cancel(&mut self, id: ClientId, calls: &mut Calls) {
        let Some(running) = self.running.remove(&id) else {
            self.cancel_watch(id);
            self.take_deferred(id);
            return calls.cancel((id, None));
        };
        if let Some(at) = running.timer {
            self.timers.remove(&(at, id));
        }
        self.cancel_calls(id, running.namespace, running.called, calls);
    }

    fn cancel_calls(
        &mut self,
        id: ClientId,
        namespace: NamespaceId,
        shards: impl IntoIterator<Item = ShardId>,
        calls: &mut Calls,
    ) {
        for shard in shards {
            let key = (id, Some(shard));
            match self.lane.owner_of(group_of(namespace, shard)) {
                lane if lane == self.lane.index => calls.cancel(key),
                lane => self.mail.push((lane, Mail::Cancel(key))),
            }
        }
    }

    /// Runs the timers that are due.
    pub(super) fn wake(&mut self, now: Time, calls: &mut Calls) {
        if self.next_deadline().is_none_or(|at| now < at) {
            return;
        }
        let due = self.timers.range(..=(now, ClientId::MAX));
        for id in due.map(|&(_, id)| id).collect::<Vec<_>>() {
            if self.take_deferred(id).is_some() {
                self.outcomes.push((id, Err(Error::NoLeader)));
            } else if !self.end_shared_wait(now, id, calls) {
                self.step(id, calls, |client, new_calls| client.wake(now, new_calls));
            }
        }
    }

    pub(super) fn next_deadline(&self) -> Option<Time> {
        self.timers.first().map(|&(at, _)| at)
    }

    /// Runs one step of a client, and registers its new calls and its timer.
    fn step(
        &mut self,
        id: ClientId,
        calls: &mut Calls,
        step: impl FnOnce(&mut Client, &mut Vec<Call>) -> Option<Outcome>,
    ) {
        let Some(running) = self.running.get_mut(&id) else {
            return;
        };
        if let Some(outcome) = step(&mut running.client, &mut self.new_calls) {
            self.new_calls.clear();
            self.outcomes.push((id, outcome));
            return self.cancel(id, calls);
        }
        for Call { shard, request } in self.new_calls.drain(..) {
            running.called.insert(shard);
            let call = ForeignCall {
                client_lane: self.lane.index,
                key: (id, Some(shard)),
                group: group_of(running.namespace, shard),
                request,
                durability: running.durability,
                deadline: running.deadline,
                on_outage: running.on_outage,
            };
            route(&self.lane, call, calls, &mut self.mail);
        }
        let timer = running.client.next_deadline();
        if timer != running.timer {
            if let Some(at) = std::mem::replace(&mut running.timer, timer) {
                self.timers.remove(&(at, id));
            }
            self.timers.extend(timer.map(|at| (at, id)));
        }
    }
}

/// INVARIANT lanes-1: starts `call` in the lane of its group.
fn route(lane: &Lane, call: ForeignCall, calls: &mut Calls, mail: &mut Vec<(usize, Mail)>) {
    match lane.owner_of(call.group) {
        owner if owner == lane.index => {
            calls.add(
                call.key,
                call.group,
                call.request,
                call.durability,
                call.deadline,
                call.on_outage,
            );
        }
        owner => mail.push((owner, Mail::Call(Box::new(call)))),
    }
}

const fn group_of(namespace: NamespaceId, shard: ShardId) -> GroupId {
    let shard = shard.get();
    GroupId { namespace, shard }
}
