//! The client state machines of the requests that this node has accepted.

use std::collections::{BTreeMap, BTreeSet};

use ringwood_lsm::Durability;
use ringwood_protocol::Time;
use ringwood_protocol::topology::GroupId;
use ringwood_types::NamespaceId;

use super::calls::Calls;
use super::interface::{ClientId, ClientRequest};
use crate::client::{Call, Client, Outcome};
use crate::model::ShardId;

/// The unfinished requests.
#[derive(Debug, Default)]
pub(super) struct Clients {
    running: BTreeMap<ClientId, Running>,
    timers: BTreeSet<(Time, ClientId)>,
    /// The calls of the latest step. The list is kept to reuse its memory.
    new_calls: Vec<Call>,
    /// Whether every member of the cluster supports wait queues.
    pub(super) has_queues: bool,
    /// The outcomes for the callers.
    pub(super) outcomes: Vec<(ClientId, Outcome)>,
}

#[derive(Debug)]
struct Running {
    client: Client,
    namespace: NamespaceId,
    deadline: Time,
    durability: Durability,
    timer: Option<Time>,
}

impl Clients {
    pub(super) fn start(&mut self, now: Time, request: ClientRequest, calls: &mut Calls) {
        let ClientRequest {
            id,
            layout,
            request,
            durability,
            deadline,
        } = request;
        let (has_queues, new_calls) = (self.has_queues, &mut self.new_calls);
        let client = match Client::start(now, &layout, request, deadline, has_queues, new_calls) {
            Ok(client) => client,
            Err(error) => return self.outcomes.push((id, Err(error))),
        };
        let running = Running {
            client,
            namespace: layout.namespace,
            deadline,
            durability,
            timer: None,
        };
        self.running.insert(id, running);
        self.step(id, calls, |_, _| None);
    }

    /// Passes the results of the finished calls to their clients.
    pub(super) fn take_results(&mut self, now: Time, calls: &mut Calls) {
        let mut results = std::mem::take(&mut calls.results);
        for ((id, shard), result) in results.drain(..) {
            self.step(id, calls, |client, new_calls| {
                client.on_response(now, ShardId::new(shard), result, new_calls)
            });
        }
        // Keep the memory of the list. A step adds no result.
        calls.results = results;
    }

    /// Forgets a request and its calls.
    pub(super) fn cancel(&mut self, id: ClientId, calls: &mut Calls) {
        let Some(running) = self.running.remove(&id) else {
            return;
        };
        if let Some(at) = running.timer {
            self.timers.remove(&(at, id));
        }
        calls.cancel(id);
    }

    /// Runs the timers that are due.
    pub(super) fn wake(&mut self, now: Time, calls: &mut Calls) {
        let due = self.timers.range(..=(now, ClientId::MAX));
        for id in due.map(|&(_, id)| id).collect::<Vec<_>>() {
            self.step(id, calls, |client, new_calls| client.wake(now, new_calls));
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
            let group = GroupId {
                namespace: running.namespace,
                shard: shard.get(),
            };
            calls.add(id, group, request, running.durability, running.deadline);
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
