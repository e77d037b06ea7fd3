//! Random faults and moves under a load of increments, reads and one watch.
//!
//! `RINGWOOD_GROUP_SEEDS` sets the number of runs.

use std::collections::{BTreeMap, BTreeSet};

use super::*;
use crate::model::Change;
use crate::shard::RequestId;

const NODES: usize = 5;

/// The clients, and what they have learned about one counter.
#[derive(Default)]
struct Clients {
    /// The increments without a definite outcome.
    undecided: BTreeSet<RequestId>,
    acknowledged: BTreeSet<i64>,
    /// The reads in flight, with the highest total that was known when each began.
    reads: BTreeMap<RequestId, i64>,
    highest: i64,
    poll: Option<RequestId>,
    cursor: Revision,
    /// The total in the last event, unless events were compacted.
    watched: Option<i64>,
}

fn total(value: &[u8]) -> i64 {
    std::str::from_utf8(value).unwrap().parse().unwrap()
}

impl Clients {
    fn send(&mut self, cluster: &mut Cluster) {
        let node = cluster.random.index(NODES);
        if cluster.nodes[node].process.is_none() {
            return;
        }
        self.undecided.insert(cluster.send(node, increment("n")));
        if cluster.random.chance(0.3) {
            let mode = *cluster.random.pick(&[ReadMode::Leader, ReadMode::Follower]);
            self.reads
                .insert(cluster.send(node, get("n", mode)), self.highest);
        }
        if self.poll.is_none() {
            self.poll = Some(cluster.send(node, events_after(self.cursor, 200)));
        }
    }

    fn check(&mut self, cluster: &mut Cluster) {
        for (id, response) in std::mem::take(&mut cluster.responses) {
            let is_awaited = self.poll.take_if(|poll| *poll == id).is_some();
            match response {
                Ok(ShardResponse::Verdict { verdict }) => {
                    let [OpResult::Counted { value, .. }] = verdict.results[..] else {
                        panic!("not a total: {verdict:?}");
                    };
                    assert!(self.acknowledged.insert(value), "{value} was counted twice");
                    self.undecided.remove(&id);
                    self.highest = self.highest.max(value);
                }
                Ok(ShardResponse::Record { record, .. }) => {
                    let value = record.map_or(0, |record| total(&record.value));
                    assert!(value >= self.reads[&id], "a stale read");
                    self.highest = self.highest.max(value);
                }
                Ok(ShardResponse::Events { .. }) | Err(Error::HistoryCompacted { .. })
                    if !is_awaited => {}
                Ok(ShardResponse::Events { events, through }) => self.on_events(&events, through),
                Err(Error::HistoryCompacted { floor }) => {
                    (self.cursor, self.watched) = (floor, None)
                }
                Err(Error::NotLeader | Error::TimedOut) => drop(self.undecided.remove(&id)),
                Err(Error::OutcomeUnknown) => {}
                other => panic!("unexpected: {other:?}"),
            }
        }
    }

    fn on_events(&mut self, events: &[Event], through: Revision) {
        assert!(through >= self.cursor);
        self.cursor = through;
        for event in events {
            let Change::Put { record } = &event.change else {
                panic!("not a put: {event:?}");
            };
            let value = total(&record.value);
            assert!(self.watched.is_none_or(|last| value == last + 1), "group-6");
            self.watched = Some(value);
        }
    }
}

fn inject_fault(cluster: &mut Cluster) {
    let any = cluster.random.index(NODES);
    let leader = cluster
        .present_leader()
        .filter(|_| cluster.random.chance(0.5));
    let node = leader.unwrap_or(any);
    let group = cluster.metadata.group();
    match cluster.random.below(7) {
        0 => cluster.crash(node),
        1 => drop(cluster.network.isolated.insert(node)),
        2 => cluster.nodes[node].is_stalled = true,
        3 => {
            let mut nodes = Vec::from_iter(0..NODES);
            cluster.random.shuffle(&mut nodes);
            cluster.retarget(&nodes[..*cluster.random.pick(&[1, 3, 3, 3])]);
        }
        // A disk is lost only while the group can spare it.
        4 if group.is_settled() && group.voters.len() == 3 => cluster.wipe(node),
        _ => heal(cluster),
    }
}

fn heal(cluster: &mut Cluster) {
    cluster.network.isolated.clear();
    for node in 0..NODES {
        cluster.nodes[node].is_stalled = false;
        if cluster.nodes[node].process.is_none() {
            cluster.start(node);
        }
    }
}

fn run(mut cluster: Cluster) {
    cluster.noise = *cluster.random.pick(&[0.0, 0.02, 0.1]);
    cluster.history = *cluster.random.pick(&[Duration::ZERO, 300 * SECOND]);
    let mut clients = Clients::default();
    for _ in 0..15 {
        inject_fault(&mut cluster);
        // The node that has the poll may have crashed.
        clients.poll = None;
        let load = *cluster.random.pick(&[0.0, 0.3, 1.0]);
        for _ in 0..cluster.random.below(250) {
            if cluster.random.chance(load) {
                clients.send(&mut cluster);
            }
            cluster.step();
            clients.check(&mut cluster);
        }
    }
    heal(&mut cluster);
    cluster.noise = 0.0;
    cluster.converge();
    cluster.run_for(3 * SECOND);
    clients.check(&mut cluster);
    let value = value_of(cluster.call_leader(get("n", ReadMode::Leader)));
    let value = value.map_or(0, |value| total(&value));
    let possible = clients.acknowledged.len() + clients.undecided.len();
    assert!((clients.highest..=i64::try_from(possible).unwrap()).contains(&value));
}

#[test]
#[ignore = "slow"]
fn a_counter_stays_exact_under_faults_and_moves() {
    let seeds = std::env::var("RINGWOOD_GROUP_SEEDS").map_or(3, |text| text.parse().unwrap());
    for seed in 0..seeds {
        println!("seed {seed}");
        run(Cluster::new(seed, NODES, 3));
        run(Cluster::new(seed, NODES, 3).with_bulk_link(crate::log::ENTRY_OVERHEAD, SECOND / 20));
    }
}
