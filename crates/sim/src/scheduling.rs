//! A simulation of the schedulers of two nodes that share one resource.
//!
//! The resource stands for the replicas' cores and logs, and serves work in order of arrival. Each
//! [`Client`] keeps a number of requests outstanding. The run fails if a client goes without service
//! for a second (`scheduler-1`), and otherwise reports the service that each client has received.

use std::time::Duration;

use ringwood_env::random::SeededRandom;
use ringwood_protocol::Time;
use ringwood_protocol::scheduling::{Decision, Scheduler, Ticket, Work};
use ringwood_types::NodeId;

use crate::queue::{MILLI, Moment, Queue, SECOND};

/// The reports leave out the time in which the controller first reacts.
const WARM_UP: Moment = SECOND;
const END: Moment = 4 * SECOND;
const TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Moment = 200 * MILLI;
/// The number of requests at which a scheduler is full.
const CAPACITY: usize = 1000;

/// A source of equal requests.
#[derive(Clone, Copy, Debug)]
pub struct Client {
    /// The node that schedules the requests: 0 or 1.
    pub node: usize,
    /// The request.
    pub work: Work,
    /// The number of connections, each of which sends one request at a time.
    pub connections: usize,
    /// The mean time for which a request uses the resource, in microseconds.
    pub service: u64,
    /// The time between a response and the next request, in microseconds.
    pub pause: u64,
    /// The probability that a request never ends, as if its replica were frozen.
    pub stuck: f64,
}

/// The service that one client has received.
#[derive(Clone, Debug, Default)]
pub struct Served {
    /// The latency of each completed request in microseconds, in ascending order.
    pub latencies: Vec<u64>,
    /// The number of requests that had to wait for the scheduler.
    pub queued: usize,
    /// The number of refused requests.
    pub refused: usize,
    latest: Moment,
}

/// The state of one run.
pub struct SchedulingWorld {
    /// The schedulers of the nodes. A waiter is an index into `requests`.
    pub schedulers: [Scheduler<usize>; 2],
    clients: Vec<(Client, Served)>,
    /// The client, the ticket and the time of arrival of each accepted request.
    requests: Vec<(usize, Ticket, Moment)>,
    events: Queue<Event>,
    random: SeededRandom,
    busy_until: Moment,
}

enum Event {
    Send { client: usize },
    Done { request: usize, started_at: Time },
    Tick,
}

impl SchedulingWorld {
    /// Creates a run in which the connections start at random times.
    #[must_use]
    pub fn new(seed: u64, clients: &[Client]) -> Self {
        let (random, mut events) = (SeededRandom::new(seed), Queue::new());
        events.push(0, Event::Tick);
        for (client, one) in clients.iter().enumerate() {
            for _ in 0..one.connections {
                events.push(random.below(100 * MILLI), Event::Send { client });
            }
        }
        Self {
            schedulers: [(); 2].map(|()| Scheduler::new(2, CAPACITY)),
            clients: clients
                .iter()
                .map(|&one| (one, Served::default()))
                .collect(),
            requests: Vec::new(),
            events,
            random,
            busy_until: 0,
        }
    }

    /// Runs for four seconds, and returns the service of each client in the last three.
    ///
    /// # Errors
    /// Names the client that has starved.
    pub fn run(mut self) -> Result<Vec<Served>, String> {
        while let Some((now, event)) = self.events.pop().filter(|(now, _)| *now < END) {
            match event {
                Event::Send { client } => self.send(now, client),
                Event::Done {
                    request,
                    started_at,
                } => self.finish(now, request, started_at),
                Event::Tick => self.tick(now)?,
            }
            for node in [0, 1] {
                while let Some(one) = self.schedulers[node].poll_started(Time::from_micros(now)) {
                    self.start(now, one);
                }
            }
        }
        for (_, served) in &mut self.clients {
            served.latencies.sort_unstable();
        }
        Ok(self.clients.into_iter().map(|(_, served)| served).collect())
    }

    fn send(&mut self, now: Moment, client: usize) {
        let ((one, served), request) = (&mut self.clients[client], self.requests.len());
        let scheduler = &mut self.schedulers[one.node];
        match scheduler.submit(Time::from_micros(now), one.work, Some(TIMEOUT), || request) {
            Decision::Start(ticket) => {
                self.requests.push((client, ticket, now));
                self.start(now, request);
            }
            Decision::Wait(ticket) => {
                served.queued += 1;
                self.requests.push((client, ticket, now));
            }
            Decision::Refuse => {
                served.refused += 1;
                self.events.push(now + RETRY_PAUSE, Event::Send { client });
            }
        }
    }

    fn start(&mut self, now: Moment, request: usize) {
        let client = self.requests[request].0;
        let Client { service, stuck, .. } = self.clients[client].0;
        if self.random.chance(stuck) {
            return self.events.push(now, Event::Send { client });
        }
        self.busy_until = self.busy_until.max(now) + service / 2 + self.random.below(service);
        let started_at = Time::from_micros(now);
        (self.events).push(
            self.busy_until,
            Event::Done {
                request,
                started_at,
            },
        );
    }

    fn finish(&mut self, now: Moment, request: usize, started_at: Time) {
        let (client, ticket, sent_at) = self.requests[request];
        let (one, served) = &mut self.clients[client];
        self.schedulers[one.node].finish(Time::from_micros(now), ticket, Some(started_at));
        served.latest = now;
        served
            .latencies
            .extend((now >= WARM_UP).then_some(now - sent_at));
        self.events.push(now + one.pause, Event::Send { client });
    }

    /// Fires the timers with the resolution of a real runtime, and checks for starvation.
    fn tick(&mut self, now: Moment) -> Result<(), String> {
        self.events.push(now + MILLI, Event::Tick);
        let time = Time::from_micros(now);
        for node in [0, 1] {
            let scheduler = &mut self.schedulers[node];
            if scheduler.next_deadline().is_some_and(|due| due <= time)
                && let Some(pressure) = scheduler.wake(time).and_then(|round| round.announce)
            {
                self.schedulers[1 - node].on_pressure(time, NodeId::new(1), pressure);
            }
        }
        match (self.clients.iter()).find(|(_, served)| now - served.latest > SECOND) {
            Some((client, _)) => Err(format!("scheduler-1: {client:?} starves at {now} µs")),
            None => Ok(()),
        }
    }
}
