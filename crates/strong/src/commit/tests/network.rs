//! The leaders of four shards, the messages between them, and the requests of clients.

use std::time::Duration;

use ringwood_protocol::{Time, scripted};

use crate::commit::{Message, home_shard};
use crate::model::{Now, ShardId, Transaction};

use super::leader::{Answer, Leader, Output, State, sharding};

pub(super) const TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(super) struct Request {
    pub(super) transaction: Transaction,
    pub(super) sent_at: Time,
    pub(super) answers: Vec<(Time, Answer)>,
}

#[derive(Debug)]
pub(super) struct Network {
    pub(super) now: Now,
    /// All leaders that each shard has had. The last is the present one.
    pub(super) leaders: Vec<Vec<Leader>>,
    pub(super) messages: scripted::Network<Message, ShardId>,
    pub(super) requests: Vec<Request>,
}

impl Network {
    pub(super) fn new() -> Self {
        let now = Now::default();
        let first = |shard| vec![Leader::elect(now, shard, vec![State::default()])];
        Self {
            now,
            leaders: sharding().shards().map(first).collect(),
            messages: scripted::Network::default(),
            requests: Vec::new(),
        }
    }

    pub(super) fn leader(&mut self, shard: ShardId) -> &mut Leader {
        self.leaders[shard.index()].last_mut().unwrap()
    }

    pub(super) fn states(&self) -> impl Iterator<Item = &State> {
        (self.leaders.iter()).map(|leaders| leaders.last().unwrap().log.state())
    }

    pub(super) fn lists(&self) -> Vec<Vec<u8>> {
        self.states().map(|state| state.list.clone()).collect()
    }

    /// Replaces the leader of `shard` with one that has its first `entries` entries.
    pub(super) fn elect(&mut self, shard: ShardId, entries: usize) {
        let states = self.leader(shard).log.states[..entries].to_vec();
        self.leaders[shard.index()].push(Leader::elect(self.now, shard, states));
    }

    /// Registers a request without sending it, and returns its number.
    pub(super) fn add(&mut self, transaction: Transaction) -> usize {
        self.requests.push(Request {
            transaction,
            sent_at: self.now.monotonic,
            answers: Vec::new(),
        });
        self.requests.len() - 1
    }

    /// Sends a new request to the present leader of its home shard, and returns its number.
    pub(super) fn submit(&mut self, transaction: Transaction) -> usize {
        let (now, caller) = (self.now, self.add(transaction.clone()));
        let leader = self.leader(home_shard(&transaction, &sharding()));
        leader.request(now, caller, transaction, now.monotonic.after(TIMEOUT));
        caller
    }

    /// Advances the time, runs the timers, and collects the outputs of all leaders.
    pub(super) fn advance(&mut self, millis: u64) {
        self.now.wall += millis;
        self.now.monotonic = self.now.monotonic.after(Duration::from_millis(millis));
        for (from, leaders) in sharding().shards().zip(&mut self.leaders) {
            let present = leaders.len() - 1;
            for (term, leader) in leaders.iter_mut().enumerate() {
                leader.wake(self.now);
                for output in leader.release(term < present) {
                    match output {
                        Output::Send(to, message) => self.messages.send(from, to, message),
                        Output::Answer(caller, answer) => {
                            (self.requests[caller].answers).push((self.now.monotonic, answer));
                        }
                    }
                }
            }
        }
    }

    /// Commits all entries, advances the time, and delivers the messages that pass `filter`.
    pub(super) fn round(&mut self, millis: u64, filter: impl Fn(ShardId, &Message) -> bool) {
        for shard in sharding().shards() {
            let leader = self.leader(shard);
            leader.committed = leader.log.states.len();
        }
        self.advance(millis);
        let now = self.now;
        for packet in self.messages.arrivals(now.monotonic) {
            if filter(packet.to, &packet.message) {
                self.leader(packet.to).receive(now, packet.message);
            }
        }
    }

    /// Stops the deposed leaders, and runs without faults until the others are idle.
    pub(super) fn settle(&mut self) {
        for leaders in &mut self.leaders {
            leaders.drain(..leaders.len() - 1);
        }
        for _ in 0..1000 {
            self.round(20, |_, _| true);
            let is_idle = |leader: &Leader| {
                leader.committer.next_deadline().is_none() && leader.log.held.is_empty()
            };
            if self.leaders.iter().flatten().all(is_idle) {
                let is_clean =
                    |state: &State| state.prepared.is_empty() && state.decisions.is_empty();
                return assert!(self.states().all(is_clean), "{self:#?}");
            }
        }
        panic!("the leaders never become idle: {self:#?}");
    }
}
