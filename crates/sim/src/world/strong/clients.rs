//! Carries the requests of the strong namespace's clients to nodes, and the responses back.
//!
//! Neither direction takes any time, so the history has the tightest possible bounds on real-time
//! order. A client mostly stays with one node. It then keeps asking a deposed leader. In a run that
//! checks progress, a client leaves its node only while that is down, so a sick node must serve too.

use std::collections::BTreeMap;
use std::time::Duration;

use ringwood_env::Random;
use ringwood_strong::client::{Layout, Outcome, Request};
use ringwood_strong::driver::{ClientId, Input};
use ringwood_strong::model::Error;

use super::super::World;
use super::{NAMESPACE, Step};
use crate::queue::{MILLI, Moment, SECOND};
use crate::strong::invariant::{LIVENESS, TRUE_OUTCOMES};
use crate::strong::{Broken, Command, Counts, Phase, Workload, requested_wait};

/// The timeouts of requests. The longest is used once every request must succeed.
const TIMEOUTS: [Moment; 4] = [300 * MILLI, SECOND, SECOND, 4 * SECOND];
/// How long after its deadline a request must have its response.
const GRACE: Moment = 500 * MILLI;
/// The time after which a client learns that its connection has failed.
const CONNECTION_ERROR_AFTER: Moment = 20 * MILLI;

/// The clients, and their requests in flight.
#[derive(Default)]
pub(super) struct Clients {
    workload: Option<Workload>,
    /// The node that each client used last.
    nodes: Vec<usize>,
    requests: BTreeMap<ClientId, InFlight>,
    last_id: ClientId,
    /// Whether requests are held back to save work, while the run waits for the cluster to heal.
    is_slow: bool,
    must_succeed: bool,
}

struct InFlight {
    client: usize,
    request: Box<Request>,
    /// The node that has accepted the request, and when.
    accepted: Option<(usize, Moment)>,
    must_succeed: bool,
}

impl World {
    pub(super) fn start_clients(&mut self, layout: Layout) {
        let workload = Workload::new(self.random.next_u64(), self.strong_mix(), layout);
        self.strong.clients.nodes = vec![0; workload.clients()];
        for client in 0..workload.clients() {
            self.schedule_strong(
                0,
                Step::Resume {
                    client,
                    outcome: None,
                },
            );
        }
        self.strong.clients.workload = Some(workload);
    }

    pub(in crate::world) const fn slow_down_clients(&mut self) {
        self.strong.clients.is_slow = true;
    }

    /// Sets whether later requests must succeed. Either way, they are sent without delay.
    pub(in crate::world) const fn expect_success(&mut self, must_succeed: bool) {
        self.strong.clients.must_succeed = must_succeed;
        self.strong.clients.is_slow = false;
    }

    pub(super) fn enter(&mut self, phase: Phase) {
        self.tell(|| format!("the clients are {phase:?}"));
        self.workload().enter(phase);
    }

    /// Describes a client that may still write.
    pub(super) fn working_client(&self) -> Option<String> {
        let client = self.workload().first_writer()?;
        Some(format!("client {client} does not stop writing"))
    }

    /// Describes a client that has not finished.
    pub(super) fn running_client(&self) -> Option<String> {
        let client = self.workload().first_running()?;
        Some(format!("client {client} does not finish"))
    }

    pub(super) fn check_clients(&self) -> Result<Counts, Broken> {
        self.workload().check()
    }

    pub(super) fn resume_client(&mut self, client: usize, outcome: Option<Outcome>) {
        let time = (self.now, self.lifetimes.doubt(self.now));
        let workload = self
            .strong
            .clients
            .workload
            .as_mut()
            .expect("the clients have started");
        match workload.resume(client, time, outcome) {
            Ok(Some(Command::Send(request))) => self.send_request(client, request),
            Ok(Some(Command::Sleep(duration))) => {
                self.schedule_strong(
                    duration,
                    Step::Resume {
                        client,
                        outcome: None,
                    },
                );
            }
            Ok(None) => {}
            Err(broken) => {
                self.tell(|| format!("c{client} finds a violation: {}", broken.1));
                self.broken.get_or_insert(broken);
            }
        }
    }

    /// Hands a request to a node.
    pub(super) fn accept_request(&mut self, id: ClientId) {
        let InFlight {
            client,
            request,
            must_succeed,
            ..
        } = &self.strong.clients.requests[&id];
        let (client, request) = (*client, Request::clone(request));
        let timeout = if *must_succeed {
            TIMEOUTS[3]
        } else {
            *self.random.pick(&TIMEOUTS)
        };
        let member = self.choose_node(client);
        let is_safe = self.is_safe_at_home(member);
        let timeout = match self.strong_mix().progress {
            Some(_) => TIMEOUTS[3] + requested_wait(&request),
            None if is_safe => TIMEOUTS[3],
            None => timeout,
        };
        self.tell(|| format!("c{client} sends #{id} to n{member}: {request:?}"));
        let pause = self.members[member].paused_until.saturating_sub(self.now);
        let deadline = self.time().after(Duration::from_micros(pause + timeout));
        let is_outgrown = self.members[member].is_outgrown;
        let prepared = self.node(member).filter(|_| !is_outgrown).and_then(|node| {
            let namespace = node.namespace(NAMESPACE).ok()?;
            node.prepare_strong(id, &namespace, request, None, deadline)
                .ok()
        });
        let Some(prepared) = prepared else {
            return self.end_request(id, Err(Error::NoLeader), CONNECTION_ERROR_AFTER);
        };
        let in_flight = self
            .strong
            .clients
            .requests
            .get_mut(&id)
            .expect("it was just read");
        in_flight.accepted = Some((member, self.now));
        in_flight.must_succeed |= is_safe;
        self.report.local_during_cut += u64::from(is_safe && !self.cut.is_empty());
        self.tell_driver(member, Input::Request(prepared));
        self.schedule_strong(timeout + GRACE, Step::GiveUp { id });
    }

    /// Handles a node's response, unless the client has stopped waiting.
    pub(super) fn respond(&mut self, id: ClientId, outcome: Outcome) {
        let in_flight = self.strong.clients.requests.get(&id);
        if let Some((in_flight, error)) = in_flight.zip(outcome.as_ref().err())
            && let Some(invariant) = self.violated_by(error, in_flight.must_succeed)
        {
            let what = format!("#{id} {:?} fails with {error:?}", in_flight.request);
            self.broken.get_or_insert((invariant, what));
        }
        self.end_request(id, outcome, 0);
    }

    /// Handles the client's timeout. Only a pause excuses a node that misses a deadline.
    pub(super) fn abandon_request(&mut self, id: ClientId) {
        let Some(in_flight) = self.strong.clients.requests.get(&id) else {
            return;
        };
        let (member, accepted) = in_flight.accepted.expect("it has a timeout");
        if self.members[member].paused_until <= accepted && !self.healing {
            let what = format!("n{member} never responds to #{id} {:?}", in_flight.request);
            self.broken.get_or_insert((LIVENESS, what));
        }
        if self.random.chance(0.5) {
            self.tell_driver(member, Input::Cancel(id));
        }
        self.end_request(id, Err(Error::OutcomeUnknown), 0);
    }

    /// Breaks the connections to a node whose process ends.
    pub(in crate::world) fn drop_strong_requests(&mut self, member: usize) {
        let requests = self.strong.clients.requests.iter();
        let lost = requests.filter(|(_, one)| one.accepted.is_some_and(|(at, _)| at == member));
        for id in lost.map(|(&id, _)| id).collect::<Vec<_>>() {
            self.end_request(id, Err(Error::OutcomeUnknown), CONNECTION_ERROR_AFTER);
        }
    }

    fn send_request(&mut self, client: usize, request: Box<Request>) {
        let clients = &mut self.strong.clients;
        clients.last_id += 1;
        let (id, delay) = (
            clients.last_id,
            if clients.is_slow {
                self.random.below(SECOND)
            } else {
                0
            },
        );
        let in_flight = InFlight {
            client,
            request,
            accepted: None,
            must_succeed: clients.must_succeed,
        };
        clients.requests.insert(id, in_flight);
        self.report.requests += 1;
        self.schedule_strong(delay, Step::Arrive { id });
    }

    fn end_request(&mut self, id: ClientId, outcome: Outcome, delay: Moment) {
        if let Some(InFlight { client, .. }) = self.strong.clients.requests.remove(&id) {
            self.tell(|| format!("c{client} receives #{id}: {outcome:?}"));
            self.report.trace = (self.report.trace.rotate_left(7) ^ self.now).wrapping_add(id);
            self.schedule_strong(
                delay,
                Step::Resume {
                    client,
                    outcome: Some(outcome),
                },
            );
        }
    }

    fn choose_node(&mut self, client: usize) -> usize {
        let own = client % self.members.len();
        if self.strong_mix().progress.is_some() && self.members[own].serving().is_some() {
            return own;
        }
        let last = self.strong.clients.nodes[client];
        if self.members[last].serving().is_some() && self.random.chance(0.7) {
            return last;
        }
        let serving = (0..self.members.len()).filter(|&at| self.members[at].serving().is_some());
        let serving: Vec<usize> = serving.collect();
        if !serving.is_empty() {
            self.strong.clients.nodes[client] = *self.random.pick(&serving);
        }
        self.strong.clients.nodes[client]
    }

    /// Returns the invariant that this error violates, if the faults of the run cannot explain it.
    fn violated_by(&self, error: &Error, must_succeed: bool) -> Option<u8> {
        let has_disk_faults = self.members.iter().any(|member| member.may_fail);
        match error {
            Error::LeaseNotFound { .. } | Error::HistoryCompacted { .. } | Error::PinLost => None,
            Error::DiskFull | Error::Storage { .. } if !has_disk_faults => Some(TRUE_OUTCOMES),
            Error::DiskFull
            | Error::Storage { .. }
            | Error::NoLeader
            | Error::Contended
            | Error::Overloaded
            | Error::TimedOut
            | Error::OutcomeUnknown => must_succeed.then_some(LIVENESS),
            _ => Some(TRUE_OUTCOMES),
        }
    }

    pub(super) fn workload(&self) -> &Workload {
        self.strong
            .clients
            .workload
            .as_ref()
            .expect("the clients have started")
    }
}
