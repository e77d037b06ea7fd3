//! Scripted failure detector scenarios, each with one precisely timed fault.

use std::collections::BTreeSet;
use std::time::Duration;

use super::world::{Plan, World, seconds};
use proptest::prelude::*;
use ringwood_protocol::Time;
use ringwood_protocol::swim::{
    Body, Claim, CommittedMember, Detector, Effect, FailureGuard, GossipUpdate, Input, Liveness,
    MESSAGE_LEN_MAX, Message, State, Tuning,
};
use ringwood_types::NodeId;
use ringwood_wire::Encoded;

fn node(number: u64) -> NodeId {
    NodeId::new(number)
}

fn calm(nodes: u64) -> World {
    let mut world = World::new(Plan::calm(7, nodes, Tuning::default()));
    world.run_for(60);
    assert!(world.changes.is_empty(), "all is well: {:?}", world.changes);
    world
}

fn states_of(world: &World, of: NodeId) -> BTreeSet<State> {
    let observers = world.alive().into_iter().filter(|observer| *observer != of);
    observers
        .filter_map(|observer| world.state(observer, of))
        .collect()
}

fn all_are(world: &World, of: NodeId, state: State) -> bool {
    states_of(world, of) == BTreeSet::from([state])
}

fn end(world: &World) {
    assert_eq!(world.violation, None, "{:#?}", world.log);
}

#[test]
fn dead_node_becomes_suspicious_down_and_proposed_at_the_thresholds() {
    for nodes in [3, 5, 9] {
        let mut world = calm(nodes);
        let died = world.now;
        world.kill(node(1));
        world.run_until(died.after(Duration::from_secs(5)));
        assert!(all_are(&world, node(1), State::Healthy));
        world.run_until(died.after(Duration::from_secs(15)));
        assert!(all_are(&world, node(1), State::Suspicious));
        world.run_until(died.after(Duration::from_secs(45)));
        assert!(all_are(&world, node(1), State::Down));
        world.run_until(died.after(Duration::from_secs(599)));
        assert!(world.proposals.is_empty());
        world.run_until(died.after(Duration::from_secs(660)));
        let by: BTreeSet<_> = world
            .proposals
            .iter()
            .map(|(_, by, of)| (*by, *of))
            .collect();
        let expected = (2..=nodes).map(|other| (node(other), node(1)));
        assert_eq!(by, expected.collect());
        // The node returns before any failure is committed.
        world.start(node(1));
        world.run_for(20);
        assert!(all_are(&world, node(1), State::Healthy));
        end(&world);
    }
}

#[test]
fn two_nodes_monitor_each_other_but_propose_no_failure() {
    let mut world = calm(2);
    world.kill(node(1));
    world.run_for(2000);
    assert!(all_are(&world, node(1), State::Down));
    assert!(world.proposals.is_empty());
    world.start(node(1));
    world.run_for(20);
    assert!(all_are(&world, node(1), State::Healthy));
    end(&world);
}

#[test]
fn indirect_probes_bridge_a_cut_link() {
    let mut world = calm(5);
    world.set_cut(BTreeSet::from([
        (node(1), node(2)),
        (node(2), node(1)),
        (node(3), node(4)),
    ]));
    world.run_for(300);
    assert!(world.changes.is_empty(), "{:?}", world.changes);
}

#[test]
fn a_node_that_sends_but_cannot_receive_is_detected() {
    let mut world = calm(5);
    let others = (2..=5).map(|other| (node(other), node(1)));
    world.set_cut(others.collect());
    world.run_for(60);
    for observer in 2..=5 {
        assert_eq!(world.state(node(observer), node(1)), Some(State::Down));
        for other in (2..=5).filter(|other| *other != observer) {
            let state = world.state(node(observer), node(other));
            assert_eq!(
                state,
                Some(State::Healthy),
                "what {observer} has of {other}"
            );
        }
    }
    world.set_cut(BTreeSet::new());
    world.run_for(30);
    assert!((1..=5).all(|one| all_are(&world, node(one), State::Healthy)));
    end(&world);
}

#[test]
fn a_paused_node_suspects_only_itself() {
    for wait in [10, 60, 1200] {
        let mut world = calm(5);
        world.pause(node(1), Duration::from_secs(wait));
        world.run_for(wait);
        world.run_for(30);
        assert!((1..=5).all(|one| all_are(&world, node(one), State::Healthy)));
        let by_it = world
            .changes
            .iter()
            .filter(|(_, observer, ..)| *observer == node(1));
        assert_eq!(by_it.count(), 0, "it thinks ill of others after {wait} s");
        let its_own = world.proposals.iter().filter(|(_, by, _)| *by == node(1));
        assert_eq!(its_own.count(), 0);
        end(&world);
    }
}

#[test]
#[ignore = "slow"]
fn no_failure_is_proposed_while_many_nodes_are_down() {
    // The cases: a partition of five nodes into two and three, a partition into equal halves, and
    // the failure of a zone with three of nine nodes.
    for (nodes, gone, dies) in [(5, 2, false), (4, 2, false), (9, 3, true)] {
        let mut world = calm(nodes);
        if dies {
            (1..=gone).for_each(|one| world.kill(node(one)));
        } else {
            let all = |from: u64| (1..=nodes).map(move |to| (from, to));
            let pairs = (1..=nodes)
                .flat_map(all)
                .filter(|(from, to)| (*from <= gone) != (*to <= gone));
            world.set_cut(pairs.map(|(from, to)| (node(from), node(to))).collect());
        }
        world.run_for(3600);
        assert_eq!(world.state(node(nodes), node(1)), Some(State::Down));
        assert_eq!(world.proposals, []);
        for observer in world.alive() {
            let brake = world.nodes[&observer]
                .detector
                .as_ref()
                .unwrap()
                .failure_guard();
            assert!(matches!(
                brake,
                Some(FailureGuard::MostUnreachable { .. } | FailureGuard::ManyDown { .. })
            ));
        }
        // After healing, the time under the failure guard does not count towards a proposal.
        world.set_cut(BTreeSet::new());
        (1..=gone).for_each(|one| world.start(node(one)));
        world.run_for(60);
        assert_eq!(world.proposals, []);
        assert!((1..=nodes).all(|one| all_are(&world, node(one), State::Healthy)));
        end(&world);
    }
}

#[test]
fn a_dead_node_is_proposed_one_threshold_after_the_others_return() {
    let mut world = calm(5);
    world.kill(node(1));
    world.kill(node(2));
    world.run_for(1200);
    assert_eq!(world.proposals, []);
    world.start(node(2));
    world.run_for(590);
    assert_eq!(world.proposals, []);
    world.run_for(60);
    assert!(world.proposals.iter().all(|(_, _, of)| *of == node(1)));
    assert!(!world.proposals.is_empty());
    end(&world);
}

#[test]
fn dead_coordinators_do_not_delay_the_failure_of_a_data_node() {
    let mut world = World::with_coordinators(Plan::calm(7, 9, Tuning::default()), &[8, 9]);
    world.run_for(60);
    for one in [1, 8, 9] {
        world.kill(node(one));
    }
    world.run_for(660);
    assert!(world.proposals.iter().any(|(_, _, of)| *of == node(1)));
    end(&world);
}

#[test]
fn thresholds_change_at_run_time() {
    let mut world = calm(3);
    let tuning = Tuning {
        gossip_interval: Duration::from_millis(200),
        suspicion_threshold: Duration::from_secs(1),
        down_threshold: Duration::from_secs(3),
        permanent_failure_threshold: Duration::from_secs(6),
    };
    world
        .alive()
        .into_iter()
        .for_each(|one| world.input(one, Input::Tune(tuning)));
    world.kill(node(1));
    world.run_for(3);
    assert!(all_are(&world, node(1), State::Suspicious));
    world.run_for(3);
    assert!(all_are(&world, node(1), State::Down));
    let slower = Tuning {
        permanent_failure_threshold: Duration::from_secs(60),
        ..tuning
    };
    world
        .alive()
        .into_iter()
        .for_each(|one| world.input(one, Input::Tune(slower)));
    let senseless = Tuning {
        down_threshold: Duration::ZERO,
        ..tuning
    };
    world
        .alive()
        .into_iter()
        .for_each(|one| world.input(one, Input::Tune(senseless)));
    world.run_for(50);
    assert_eq!(
        (world.proposals.len(), states_of(&world, node(1))),
        (0, BTreeSet::from([State::Down]))
    );
    world.run_for(10);
    assert!(!world.proposals.is_empty());
}

/// A single detector and its effects.
struct Alone {
    detector: Detector,
    effects: Vec<Effect>,
    now: Time,
}

impl Alone {
    /// Creates the detector of node 1, in its second generation, in a cluster of three nodes.
    fn new() -> Self {
        let detector = Detector::new(node(1), 2, Tuning::default(), 1, Time::ZERO);
        let mut alone = Self {
            detector,
            effects: Vec::new(),
            now: Time::ZERO,
        };
        alone.members(3, None);
        alone
    }

    fn members(&mut self, count: u64, failed: Option<u64>) {
        let standing = |number| CommittedMember {
            node: node(number),
            has_failed: failed == Some(number),
            stores_data: true,
        };
        self.input(Input::Members((1..=count).map(standing).collect()));
    }

    fn input(&mut self, input: Input) {
        self.effects.clear();
        self.detector.handle(self.now, input);
        self.effects
            .extend(std::iter::from_fn(|| self.detector.poll_effect()));
    }

    fn hears(&mut self, from: u64, liveness: Liveness, updates: &[GossipUpdate]) {
        let (from, updates) = (node(from), updates.to_vec());
        let message = Message {
            liveness,
            body: Body::Ping { number: 5 },
            updates,
        };
        self.input(Input::Received { from, message });
    }

    fn answers(&self) -> bool {
        let ack = |effect: &Effect| matches!(effect, Effect::Send { message, .. } if message.body == Body::Ack { number: 5 });
        self.effects.iter().any(ack)
    }

    fn run_until(&mut self, end: Time) {
        while self.detector.next_deadline().unwrap() <= end {
            self.now = self.detector.next_deadline().unwrap();
            self.input(Input::Wake);
        }
        self.now = end;
    }
}

fn silent(of: u64, liveness: Liveness, for_: u64, reporter: u64) -> GossipUpdate {
    let (silent_for, reporter) = (Duration::from_secs(for_), node(reporter));
    GossipUpdate {
        node: node(of),
        liveness,
        claim: Claim::Silent {
            silent_for,
            reporter,
        },
    }
}

#[test]
fn only_reports_about_the_current_liveness_are_refuted() {
    let mut alone = Alone::new();
    alone.hears(
        2,
        Liveness::of_start(1),
        &[silent(1, Liveness::of_start(1), 9, 2)],
    );
    assert_eq!(alone.detector.liveness(), Liveness::of_start(2));
    alone.hears(
        2,
        Liveness::of_start(1),
        &[silent(1, Liveness::of_start(2), 9, 2)],
    );
    let refuted = Liveness {
        generation: 2,
        refutation: 1,
    };
    assert_eq!(alone.detector.liveness(), refuted);
    let says_so = |effect: &Effect| {
        matches!(effect, Effect::Send { message, .. } if message.updates.contains(&GossipUpdate {
            node: node(1), liveness: refuted, claim: Claim::Alive,
        }))
    };
    assert!(alone.effects.iter().any(says_so));
    // No gossip can make its liveness overflow.
    let last = Liveness {
        generation: 2,
        refutation: u64::MAX,
    };
    alone.hears(2, Liveness::of_start(1), &[silent(1, last, 9, 2)]);
    alone.hears(2, Liveness::of_start(1), &[silent(1, last, 9, 2)]);
    assert_eq!(alone.detector.liveness(), last);
}

#[test]
fn a_later_generation_is_reported_once_and_an_earlier_one_is_notified() {
    let mut alone = Alone::new();
    let later = GossipUpdate {
        node: node(1),
        liveness: Liveness::of_start(3),
        claim: Claim::Alive,
    };
    alone.hears(2, Liveness::of_start(5), &[later]);
    assert!(
        alone
            .effects
            .contains(&Effect::Superseded { generation: 3 })
    );
    alone.hears(2, Liveness::of_start(5), &[later]);
    assert!(
        !alone
            .effects
            .contains(&Effect::Superseded { generation: 3 })
    );
    // An earlier process of node 2 gets no ack, only the later generation.
    alone.hears(
        2,
        Liveness::of_start(4),
        &[silent(3, Liveness::of_start(1), 100, 2)],
    );
    assert!(!alone.answers());
    let told = GossipUpdate {
        node: node(2),
        liveness: Liveness::of_start(5),
        claim: Claim::Alive,
    };
    assert!(
        matches!(&alone.effects[..], [Effect::Send { message, .. }] if message.updates == [told])
    );
    assert_eq!(
        alone
            .detector
            .members()
            .find(|view| view.node == node(3))
            .unwrap()
            .silent_for,
        None
    );
}

#[test]
fn remote_reports_leave_time_for_a_refutation() {
    let mut alone = Alone::new();
    let liveness = Liveness::of_start(1);
    alone.hears(2, liveness, &[silent(3, liveness, 1_000_000, 2)]);
    assert_eq!(alone.detector.state(node(3)), Some(State::Healthy));
    // Neither a non-member nor the node itself counts as a reporter.
    let mut other = Alone::new();
    other.hears(
        2,
        liveness,
        &[silent(3, liveness, 4, 77), silent(3, liveness, 4, 3)],
    );
    assert!(
        other
            .detector
            .members()
            .all(|view| view.silent_for.is_none())
    );
}

#[test]
fn non_members_are_ignored_and_removed_members_are_dropped() {
    let mut alone = Alone::new();
    alone.hears(77, Liveness::of_start(1), &[]);
    assert!(alone.effects.is_empty());
    alone.hears(3, Liveness::of_start(1), &[]);
    assert!(alone.answers());
    alone.members(2, None);
    let removed = |effect: &Effect| matches!(effect, Effect::Changed { to: State::Removed, node: gone, .. } if *gone == node(3));
    assert!(alone.effects.iter().any(removed));
    let liveness = Liveness::of_start(9);
    alone.hears(
        2,
        Liveness::of_start(1),
        &[GossipUpdate {
            node: node(3),
            liveness,
            claim: Claim::Alive,
        }],
    );
    alone.hears(3, liveness, &[]);
    assert!(alone.effects.is_empty());
    assert_eq!(alone.detector.state(node(3)), None);
    alone.run_until(seconds(60));
    let to_it = |effect: &Effect| matches!(effect, Effect::Send { to, .. } if *to == node(3));
    assert!(!alone.effects.iter().any(to_it));
}

#[test]
fn a_committed_failure_overrides_any_state_and_can_be_revoked() {
    let mut alone = Alone::new();
    alone.members(3, Some(2));
    assert_eq!(
        alone.detector.state(node(2)),
        Some(State::PermanentlyFailed)
    );
    alone.members(3, Some(2));
    assert!(alone.effects.is_empty());
    alone.run_until(seconds(100));
    assert_eq!(
        alone.detector.state(node(2)),
        Some(State::PermanentlyFailed)
    );
    alone.members(3, None);
    let edges = alone.effects.iter().filter_map(|effect| match effect {
        Effect::Changed { from, to, .. } => Some((*from, *to)),
        _ => None,
    });
    let edges: Vec<_> = edges.collect();
    assert_eq!(
        edges,
        [
            (State::PermanentlyFailed, State::Down),
            (State::Down, State::Healthy)
        ]
    );
}

fn forged() -> impl Strategy<Value = Message> {
    let liveness = || {
        (0..4u64, 0..4u64).prop_map(|(generation, refutation)| Liveness {
            generation,
            refutation,
        })
    };
    let claim = prop_oneof![
        Just(Claim::Alive),
        (0..100_000u64, 0..6u64).prop_map(|(millis, reporter)| Claim::Silent {
            silent_for: Duration::from_millis(millis),
            reporter: node(reporter),
        }),
    ];
    let rumor = (0..6u64, liveness(), claim).prop_map(|(of, liveness, claim)| GossipUpdate {
        node: node(of),
        liveness,
        claim,
    });
    let body = (0..6u8, 0..6u64, any::<u64>()).prop_map(|(tag, target, number)| match tag {
        0 => Body::Ping { number },
        1 => Body::Ack { number },
        2 => Body::PingFor {
            number,
            target: node(target),
        },
        3 => Body::Nack { number },
        4 => Body::Gossip,
        _ => Body::Compare {
            digest: number,
            is_answer: target > 2,
        },
    });
    (liveness(), body, prop::collection::vec(rumor, 0..6)).prop_map(|(liveness, body, updates)| {
        Message {
            liveness,
            body,
            updates,
        }
    })
}

proptest! {
    /// For arbitrary messages and timing: no panic, only legal transitions, bounded messages, and
    /// refuted reports stay refuted.
    #[test]
    #[ignore = "slow"]
    fn member_1_forged_messages_break_nothing(
        said in prop::collection::vec((0..6u64, 0..20_000u64, forged()), 1..60),
    ) {
        let mut alone = Alone::new();
        let mut liveness = alone.detector.liveness();
        for (from, wait, message) in said {
            alone.run_until(alone.now.after(Duration::from_millis(wait)));
            alone.input(Input::Received { from: node(from), message });
            prop_assert!(alone.detector.liveness() >= liveness);
            liveness = alone.detector.liveness();
            for effect in &alone.effects {
                match effect {
                    Effect::Changed { from, to, .. } => prop_assert!(from.may_become(*to) && to.is_local()),
                    Effect::Send { message, .. } => prop_assert!(message.to_vec().len() <= MESSAGE_LEN_MAX),
                    Effect::Propose { .. } => prop_assert!(alone.detector.failure_guard().is_none()),
                    Effect::Superseded { generation } => prop_assert!(*generation > liveness.generation),
                }
            }
        }
    }
}
