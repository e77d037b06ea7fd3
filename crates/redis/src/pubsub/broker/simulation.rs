//! A seeded simulation of three brokers with lost, late and reordered packets, cut links and restarts.
//!
//! Each injected bug changes the state of a broker as the faulty code would.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use ringwood_env::SeededRandom;
use ringwood_wire::Encoded;

use super::{Broker, Request, Response, Ticket};
use crate::pubsub::topic::{Family, Message, Realm, Topic};

const NODES: usize = 3;
const TICK: Duration = Duration::from_millis(20);
const TIMEOUT: Duration = Duration::from_millis(400);
const FAULTY_TICKS: usize = 1000;
const CALM_TICKS: usize = 400;
const SEEDS: u64 = 60;
const CHANNELS: [&str; 4] = ["a1", "a2", "b1", "c1"];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Bug {
    AcknowledgesAtOnce,
    LeaseNeverEnds,
    RestartForgetsLeases,
    NoDeduplication,
}

struct Subscription {
    node: usize,
    topic: Topic,
    /// `None` once the subscription is acknowledged.
    ticket: Option<Ticket>,
    /// The messages that must still arrive, each with the process that has published it.
    owed: BTreeMap<u64, u64>,
    /// The latest message from each process.
    latest: BTreeMap<u64, u64>,
}

/// A request from the process `boot`, or the response to it.
struct Packet {
    call: u64,
    boot: u64,
    link: (usize, usize),
    is_response: bool,
    bytes: Vec<u8>,
}

struct World {
    random: SeededRandom,
    bug: Option<Bug>,
    now: Duration,
    serial: u64,
    is_faulty: bool,
    brokers: Vec<Broker>,
    subscriptions: Vec<Subscription>,
    network: Vec<(Duration, Packet)>,
    /// The open call of each link, and its deadline.
    calls: BTreeMap<(usize, usize), (u64, Duration)>,
    cut_until: BTreeMap<(usize, usize), Duration>,
    published_at: BTreeMap<u64, Duration>,
    owed_deliveries: usize,
}

type Checked<T = ()> = Result<T, String>;

/// Runs one simulation, and returns the number of deliveries that `pubsub-1` has required.
fn run(seed: u64, bug: Option<Bug>) -> Checked<usize> {
    let mut world = World {
        random: SeededRandom::new(seed),
        bug,
        now: Duration::ZERO,
        serial: 0,
        is_faulty: true,
        brokers: (0..NODES).map(|_| Broker::new(0, 0)).collect(),
        subscriptions: Vec::new(),
        network: Vec::new(),
        calls: BTreeMap::new(),
        cut_until: BTreeMap::new(),
        published_at: BTreeMap::new(),
        owed_deliveries: 0,
    };
    (0..NODES).for_each(|node| world.restart(node));
    for _ in 0..FAULTY_TICKS {
        world.act()?;
        world.tick()?;
    }
    world.is_faulty = false;
    (0..CALM_TICKS).try_for_each(|_| world.tick())?;
    world.check_end()?;
    Ok(world.owed_deliveries)
}

/// States independently of the table whether a subscriber of `topic` receives `message`.
fn receives(topic: &Topic, message: &Message) -> bool {
    topic.realm == message.realm
        && match topic.family {
            Family::Channel => !message.is_sharded && topic.name == message.channel,
            Family::Sharded => message.is_sharded && topic.name == message.channel,
            Family::Pattern => !message.is_sharded && topic.name[0] == message.channel[0],
        }
}

impl World {
    fn act(&mut self) -> Checked {
        let node = self.random.index(NODES);
        match self.random.below(400) {
            0..2 => self.restart(node),
            2..5 => {
                let other = (node + 1) % NODES;
                let until = self.now + Duration::from_millis(self.random.below(7000));
                self.cut_until
                    .extend([((node, other), until), ((other, node), until)]);
            }
            5..25 => self.subscribe(node),
            25..35 if !self.subscriptions.is_empty() => {
                let at = self.random.index(self.subscriptions.len());
                // A subscriber that is owed a message stays, so that the end finds a loss.
                if self.subscriptions[at].owed.is_empty() {
                    let ended = self.subscriptions.swap_remove(at);
                    self.brokers[ended.node].unsubscribe(&ended.topic);
                }
            }
            35..55 => {
                self.brokers[node].refresh(self.now);
            }
            _ => self.publish(node)?,
        }
        Ok(())
    }

    fn restart(&mut self, node: usize) {
        let old = self.brokers[node].boot;
        self.subscriptions.retain(|one| one.node != node);
        for subscription in &mut self.subscriptions {
            subscription.owed.retain(|_, boot| *boot != old);
        }
        self.calls.retain(|(from, _), _| *from != node);
        self.serial += 1;
        let mut broker = Broker::new(self.serial, 1 << 20);
        let others = (0..NODES).filter(|&other| other != node);
        broker.set_peers(self.now, &others.map(|other| other as u64).collect());
        if self.bug == Some(Bug::RestartForgetsLeases) {
            broker
                .peers
                .values_mut()
                .for_each(|peer| peer.granted_until = Duration::ZERO);
        }
        self.brokers[node] = broker;
        // Clients reconnect at once.
        (0..3).for_each(|_| self.subscribe(node));
    }

    fn realm(&self) -> Realm {
        Realm {
            namespace: Bytes::from(*self.random.pick(&["x", "x", "x", "y"])),
            is_shared: false,
        }
    }

    fn message(&mut self) -> Message {
        self.serial += 1;
        Message {
            realm: self.realm(),
            is_sharded: self.random.chance(0.2),
            channel: Bytes::from(*self.random.pick(&CHANNELS)),
            payload: self.serial.to_vec().into(),
        }
    }

    fn subscribe(&mut self, node: usize) {
        let family = *self
            .random
            .pick(&[Family::Channel, Family::Sharded, Family::Pattern]);
        let name = match family {
            Family::Pattern => *self.random.pick(&["a*", "b*"]),
            _ => *self.random.pick(&CHANNELS),
        };
        let topic = Topic {
            family,
            name: name.into(),
            realm: self.realm(),
        };
        self.brokers[node]
            .subscribe(std::slice::from_ref(&topic))
            .unwrap();
        let ticket = self.brokers[node].ticket(self.now);
        self.subscriptions.push(Subscription {
            node,
            topic,
            ticket: (self.bug != Some(Bug::AcknowledgesAtOnce)).then_some(ticket),
            owed: BTreeMap::new(),
            latest: BTreeMap::new(),
        });
    }

    fn publish(&mut self, node: usize) -> Checked {
        let (message, boot) = (self.message(), self.brokers[node].boot);
        self.published_at.insert(self.serial, self.now);
        for subscription in &mut self.subscriptions {
            if subscription.ticket.is_none() && receives(&subscription.topic, &message) {
                subscription.owed.insert(self.serial, boot);
            }
        }
        self.brokers[node].publish(self.now, &message);
        self.deliver(node, boot, &message)
    }

    fn deliver(&mut self, node: usize, boot: u64, message: &Message) -> Checked {
        let serial = u64::decode(&message.payload).unwrap();
        let topics = BTreeSet::from_iter(self.brokers[node].local_topics(message));
        for one in self.subscriptions.iter_mut().filter(|one| one.node == node) {
            assert_eq!(topics.contains(&one.topic), receives(&one.topic, message));
            if topics.contains(&one.topic) {
                if one.latest.insert(boot, serial) >= Some(serial) {
                    return Err(format!("pubsub-2: message {serial} is late or repeated"));
                }
                self.owed_deliveries += usize::from(one.owed.remove(&serial).is_some());
            }
        }
        Ok(())
    }

    fn tick(&mut self) -> Checked {
        self.now += TICK;
        let now = self.now;
        let arrived = Vec::from_iter(self.network.extract_if(.., |(at, _)| *at <= now));
        arrived
            .into_iter()
            .try_for_each(|(_, packet)| self.receive(packet))?;
        for (link, (_, deadline)) in self.calls.clone() {
            if deadline <= now {
                self.time_out(link);
            }
        }
        for from in 0..NODES {
            for (to, request) in self.brokers[from].poll(now) {
                self.serial += 1;
                let (call, link) = (self.serial, (from, usize::try_from(to).unwrap()));
                assert!(self.calls.insert(link, (call, now + TIMEOUT)).is_none());
                let boot = self.brokers[from].boot;
                self.send(Packet {
                    call,
                    boot,
                    link,
                    is_response: false,
                    bytes: request.to_vec(),
                });
            }
        }
        for one in &mut self.subscriptions {
            let broker = &self.brokers[one.node];
            one.ticket
                .take_if(|ticket| broker.unconfirmed_until(now, *ticket).is_none());
        }
        Ok(())
    }

    fn send(&mut self, packet: Packet) {
        let is_cut = self
            .cut_until
            .get(&packet.link)
            .is_some_and(|&until| until > self.now);
        let millis = match self.random.below(20) {
            _ if !self.is_faulty => 0,
            _ if is_cut => return,
            0 => return,
            1 => self.random.below(1500),
            _ => self.random.below(80),
        };
        self.network
            .push((self.now + Duration::from_millis(millis), packet));
    }

    fn receive(&mut self, packet: Packet) -> Checked {
        let (from, to) = packet.link;
        if !packet.is_response {
            let broker = &mut self.brokers[to];
            if self.bug == Some(Bug::NoDeduplication) {
                broker
                    .peers
                    .values_mut()
                    .for_each(|peer| peer.delivered.clear());
            }
            let request = Request::decode(&packet.bytes).unwrap();
            let (response, messages) = broker.on_request(self.now, from as u64, request);
            messages
                .iter()
                .try_for_each(|message| self.deliver(to, packet.boot, message))?;
            self.send(Packet {
                is_response: true,
                bytes: response.to_vec(),
                ..packet
            });
        } else if self
            .calls
            .get(&packet.link)
            .is_some_and(|(call, _)| *call == packet.call)
        {
            self.calls.remove(&packet.link);
            let broker = &mut self.brokers[from];
            broker.on_response(
                self.now,
                to as u64,
                Some(Response::decode(&packet.bytes).unwrap()),
            );
            if self.bug == Some(Bug::LeaseNeverEnds) && self.is_faulty {
                broker.peers.get_mut(&(to as u64)).unwrap().leased_until = Duration::MAX;
            }
        }
        Ok(())
    }

    /// Fails a call. If the sender counts a drop, its messages that are five seconds old are excused.
    fn time_out(&mut self, (from, to): (usize, usize)) {
        self.calls.remove(&(from, to));
        let broker = &mut self.brokers[from];
        let before = broker.dropped();
        broker.on_response(self.now, to as u64, None);
        if broker.dropped() > before {
            for one in self.subscriptions.iter_mut().filter(|one| one.node == to) {
                one.owed.retain(|serial, boot| {
                    *boot != broker.boot
                        || self.published_at[serial] + Duration::from_secs(5) > self.now
                });
            }
        }
    }

    /// Checks that nothing is owed, that the cluster is silent, and that every node counts exactly.
    fn check_end(&mut self) -> Checked {
        if let Some(one) = self.subscriptions.iter().find(|one| !one.owed.is_empty()) {
            return Err(format!(
                "pubsub-1: {:?} has missed {:?}",
                one.topic, one.owed
            ));
        }
        assert!(self.calls.is_empty() && self.network.is_empty());
        assert!(self.subscriptions.iter().all(|one| one.ticket.is_none()));
        for node in 0..NODES {
            while self.brokers[node].refresh(self.now).is_some() {
                self.tick()?;
            }
            // A peer whose last request has failed is not waited for.
            (0..10).try_for_each(|_| self.tick())?;
            let message = self.message();
            let remote = self.subscriptions.iter().filter(|one| one.node != node);
            let expected = remote.filter(|one| receives(&one.topic, &message)).count();
            if self.brokers[node].publish(self.now, &message) != expected as u64 {
                return Err(format!("node {node} does not count {expected} subscribers"));
            }
        }
        Ok(())
    }
}

#[test]
#[ignore = "slow"]
fn pubsub_1_2_acknowledged_subscribers_get_each_message_once_and_in_order() {
    let check = |seed| run(seed, None).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
    assert!((0..SEEDS).map(check).sum::<usize>() > 10_000);
}

#[test]
fn simulation_finds_every_injected_bug() {
    for (bug, invariant) in [
        (Bug::AcknowledgesAtOnce, "pubsub-1"),
        (Bug::LeaseNeverEnds, "pubsub-1"),
        (Bug::RestartForgetsLeases, "pubsub-1"),
        (Bug::NoDeduplication, "pubsub-2"),
    ] {
        let finds = |seed| run(seed, Some(bug)).is_err_and(|error| error.starts_with(invariant));
        assert!((0..4 * SEEDS).any(finds), "{bug:?}");
    }
}

#[test]
fn pubsub_3_queue_and_table_are_bounded() {
    let (mut broker, now) = (Broker::new(1, 10_000), Duration::ZERO);
    broker.set_peers(now, &BTreeSet::from([2]));
    let message = Message {
        realm: Realm::default(),
        is_sharded: false,
        channel: "c".into(),
        payload: vec![0; 4000].into(),
    };
    for _ in 0..10 {
        broker.publish(now, &message);
    }
    assert!(broker.is_congested());
    assert_eq!(
        (broker.poll(now)[0].1.messages.len(), broker.dropped()),
        (3, 7)
    );
    broker.on_response(now, 2, None);
    assert!(
        !broker.is_congested(),
        "a dead peer must not hold up publishers"
    );

    let topic = |namespace: &'static str, number: u32| Topic {
        family: Family::Channel,
        name: format!("{number:4000}").into(),
        realm: Realm {
            namespace: namespace.into(),
            is_shared: false,
        },
    };
    let refused = (0..2000).find(|&number| broker.subscribe(&[topic("x", number)]).is_err());
    broker.subscribe(&[topic("y", 0)]).unwrap();
    broker.unsubscribe(&topic("x", 0));
    broker.subscribe(&[topic("x", refused.unwrap())]).unwrap();
}
