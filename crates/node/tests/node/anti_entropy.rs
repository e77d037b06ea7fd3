//! Anti-entropy scheduling: when repairs run, and the conditions for which moves and purges wait.

use std::cell::RefCell;
use std::ops::Bound::Unbounded;
use std::rc::Rc;
use std::time::Duration;

use ringwood_control::topology::{
    Command, NodeState, Partition, RetirementStage, Stage, TargetPlacement,
};
use ringwood_lsm::ReadOptions;
use ringwood_node::{
    ClusterInput as Input, KeyRequest, PeerRequest, ReplicaExecution, ReplicaRequest,
    ReplicaStatus, StableClocks, StoreHint,
};
use ringwood_protocol::causality::Path;
use ringwood_protocol::scripted;
use ringwood_protocol::streaming::{Failure, Page};
use ringwood_types::{Dot, DotSet, Hlc, Incarnation, PartitionId, RecordHead, Routing};
use ringwood_wire::Encoded;

use crate::builders::store_request;
use crate::cluster_world::{Packet, Stepped, World};
use crate::control_plane::put;
use crate::replacement::state;
use crate::replicated::FIRST;

/// Measured in simulation steps.
pub(crate) const SECOND: usize = 200;

/// Returns a cluster whose next repairs are minutes away, and the partition of "key".
fn quiet(count: usize) -> (World, PartitionId) {
    let mut world = World::of(40, count);
    world.run_within(40 * SECOND, World::at_rest);
    world.run_steps(10 * SECOND);
    let ring = world.topology(0).unwrap().ring();
    (world, ring.partition(b"key", Routing::WholeKey))
}

pub(crate) fn decided(world: &World, partition: PartitionId) -> &Partition {
    world.topology(0).unwrap().partition(partition).unwrap()
}

/// Returns the three replicas of the partition in order, followed by the fourth machine.
pub(crate) fn machines(world: &World, partition: PartitionId) -> [usize; 4] {
    let nodes = decided(world, partition).intended();
    let place = |&at: &usize| nodes.iter().position(|&one| one == world.id(at));
    let mut all = [0, 1, 2, 3];
    all.sort_by_key(|at| place(at).unwrap_or(3));
    all
}

pub(crate) fn must(world: &mut World, at: usize, command: Command) {
    world.propose(at, command).unwrap().unwrap();
}

pub(crate) fn plan(world: &mut World, partition: PartitionId, machines: [usize; 3]) {
    let nodes = machines.map(|at| world.id(at)).to_vec();
    let wanted = vec![TargetPlacement { partition, nodes }];
    let based_on = world.topology(0).unwrap().layout();
    must(world, 0, Command::ApplyPlan { based_on, wanted });
}

fn rebuild(world: &mut World, at: usize, partitions: Vec<PartitionId>) {
    let (node, partitions) = (world.id(at), Some(partitions));
    let start = world.topology(0).unwrap().node(node).unwrap().start;
    must(
        world,
        at,
        Command::NewIncarnation {
            node,
            start,
            partitions,
        },
    );
}

fn repair_now(world: &mut World, at: usize, partition: PartitionId) {
    let is_gap = true;
    world.handle(at, Input::HintsReceived { partition, is_gap });
}

/// Writes "key" on one machine. Returns the request that replicates the write.
pub(crate) fn write(world: &World, at: usize) -> ReplicaRequest {
    world.write(at, "key", put());
    store_request(world.found(at, "key").unwrap().record)
}

/// Returns a clock with a dot that no replica has seen.
fn unseen(incarnation: Incarnation) -> DotSet {
    let counter = 1 << 40;
    DotSet::from_iter([Dot {
        incarnation,
        counter,
    }])
}

/// Runs until the next purge of the partition on a machine, and returns its stable state.
fn next_purge(world: &mut World, at: usize, partition: PartitionId) -> StableClocks {
    let next = |world: &World| {
        let mut purges = world.purges.iter();
        purges.find_map(|(by, of, stable)| ((*by, *of) == (at, partition)).then(|| stable.clone()))
    };
    world.purges.clear();
    world.run_within(60 * SECOND, |world| next(world).is_some());
    next(world).unwrap()
}

#[test]
#[ignore = "slow"]
fn paused_node_repairs_the_writes_that_it_missed() {
    let (mut world, _) = quiet(3);
    write(&world, 0);
    world.now = world.now.after(Duration::from_secs(2));
    world.run_within(10 * SECOND, |world| world.found(2, "key").is_some());
}

#[test]
#[ignore = "slow"]
fn peers_repair_from_a_node_that_returns() {
    let (mut world, _) = quiet(3);
    write(&world, 2);
    world.machines[2].up = None;
    world.run_steps(15 * SECOND);
    world.restart(2);
    world.run_within(15 * SECOND, |world| world.found(0, "key").is_some());
}

/// The coordinator is no replica of the key, and dies when only the origin has its write.
#[test]
#[ignore = "slow"]
fn write_on_one_replica_spreads_within_seconds_after_its_coordinator_has_crashed() {
    for restarts in [true, false] {
        let (mut world, partition) = quiet(4);
        let [origin, second, third, coordinator] = machines(&world, partition);
        world.run_steps(10 * SECOND);
        write(&world, origin);
        world.run_steps(10 * SECOND);
        let has_key = |world: &World, at| world.found(at, "key").is_some();
        assert!(!has_key(&world, second) && !has_key(&world, third));
        world.machines[coordinator].up = None;
        // Repairs that wait for the crashed node must not delay the others.
        let others = (0..64).map(PartitionId::new).filter(|&id| id != partition);
        others.for_each(|id| repair_now(&mut world, second, id));
        if restarts {
            world.restart(coordinator);
        }
        let seconds = if restarts { 8 } else { 15 };
        world.run_within(seconds * SECOND, |world| {
            has_key(world, second) && has_key(world, third)
        });
    }
}

#[test]
#[ignore = "slow"]
fn precheck_skips_a_write_that_arrives_and_fetches_one_that_does_not() {
    for arrives in [true, false] {
        let (mut world, partition) = quiet(3);
        let store = write(&world, 0);
        world.pages = 0;
        repair_now(&mut world, 2, partition);
        world.run_steps(SECOND / 4);
        if arrives {
            world.serve(2, "key", store);
        }
        world.run_steps(SECOND);
        assert!(world.found(2, "key").is_some());
        assert_eq!(world.pages, u32::from(!arrives));
    }
}

#[test]
#[ignore = "slow"]
fn precheck_does_not_skip_a_replica_that_may_store_more_than_it_has_seen() {
    let (mut world, partition) = quiet(3);
    world.on_word = Box::new(|word| word.taken = unseen(Incarnation::new(99)));
    world.pages = 0;
    repair_now(&mut world, 2, partition);
    world.run_within(SECOND, |world| world.pages == 2);
}

#[test]
#[ignore = "slow"]
fn precheck_ignores_responses_to_an_earlier_precheck() {
    let (mut world, partition) = quiet(3);
    let is_word = |packet: &scripted::Packet<Packet>| match &packet.message {
        Packet::Came(Input::StatusReplied { response, .. }) => {
            response.iter().any(|said| !said.statuses.is_empty())
        }
        _ => false,
    };
    repair_now(&mut world, 2, partition);
    world.run_within(SECOND, |world| world.network.packets.iter().any(is_word));
    let late = world.network.take_if(is_word);
    world.run_steps(SECOND);
    write(&world, 0);
    repair_now(&mut world, 2, partition);
    world.run_steps(SECOND / 4);
    world.network.packets.extend(late);
    world.run_within(SECOND, |world| world.found(2, "key").is_some());
}

#[test]
#[ignore = "slow"]
fn endless_repairs_and_inbound_streams_take_turns() {
    let (mut world, _) = quiet(3);
    let paths = Rc::new(RefCell::new(Vec::new()));
    let asked = Rc::clone(&paths);
    world.on_page = Box::new(move |at, _, path| {
        asked.borrow_mut().extend((at == 2).then_some(path));
        Some(Ok(Page {
            keys: 1,
            len: 1 << 20,
            cost: 1 << 20,
            left: None,
            rest: Duration::ZERO,
            ended: None,
        }))
    });
    world.words_lost = u32::MAX; // so nobody is spared
    rebuild(&mut world, 2, (0..8).map(PartitionId::new).collect());
    (8..16).for_each(|one| repair_now(&mut world, 2, PartitionId::new(one)));
    world.run_steps(3 * SECOND);
    paths.take();
    world.run_steps(2 * SECOND);
    let paths = paths.take();
    for path in [Path::Fast, Path::Full] {
        let turns = paths.iter().filter(|&&one| one == path).count();
        assert!(
            turns > paths.len() / 3,
            "{path:?}: {turns} of {}",
            paths.len()
        );
    }
}

/// Two replicas are rebuilt from the third. Once either is in sync, it is a source for the other.
#[test]
#[ignore = "slow"]
fn finished_stream_resumes_when_it_gains_a_source() {
    let (mut world, partition) = quiet(3);
    let left = world.id(0);
    world.on_page =
        Box::new(move |_, from, _| (from.node != left).then_some(Err(Failure::Unreachable)));
    world.words_lost = u32::MAX; // so both fills end before either counts
    (1..3).for_each(|at| rebuild(&mut world, at, vec![partition]));
    let partitions = vec![partition];
    must(&mut world, 0, Command::AcceptLoss { partitions });
    let fills = |world: &World| -> usize {
        let all = world.machines.iter().flat_map(|one| &one.up);
        all.map(|(_, one)| one.report(world.now).streams.len())
            .sum()
    };
    let complete = |world: &World| -> u64 {
        let all = world.machines.iter().flat_map(|one| &one.up);
        let fills_on = all.map(|(_, one)| one.report(world.now));
        let fills_on = fills_on.filter(|report| !report.streams.is_empty());
        fills_on.map(|report| report.stream_totals.partitions).sum()
    };
    world.run_steps(5 * SECOND);
    assert_eq!(fills(&world), 0);
    world.words_lost = 0;
    world.run_within(5 * SECOND, |world| fills(world) == 1);
    assert_eq!(complete(&world), 0, "it would be counted twice");
    world.on_page = Box::new(|_, _, _| None);
    world.run_within(10 * SECOND, |world| {
        decided(world, partition)
            .members()
            .all(|one| !one.rebuilding)
    });
}

#[test]
#[ignore = "slow"]
fn replica_leaving_without_a_successor_waits_until_others_have_its_writes() {
    let (mut world, _) = quiet(3);
    write(&world, 2);
    world.on_page = Box::new(|_, _, _| Some(Err(Failure::Unreachable)));
    let node = world.id(2);
    must(&mut world, 0, Command::Leave { node, fewer: true });
    world.run_steps(5 * SECOND);
    world.on_page = Box::new(|_, _, _| None);
    world.run_within(60 * SECOND, |world| world.machines[2].stopped.is_some());
    assert!((0..2).all(|at| world.found(at, "key").is_some()));
}

/// The removal waits until the remaining replicas agree, and their periodic repair is minutes away.
#[test]
#[ignore = "slow"]
fn removal_of_a_dead_node_without_a_successor_triggers_a_repair() {
    let (mut world, _) = quiet(3);
    let (node, by_operator) = (world.id(2), true);
    world.machines[2].up = None;
    must(
        &mut world,
        0,
        Command::MarkPermanentlyFailed { node, by_operator },
    );
    world.run_steps(10 * SECOND);
    write(&world, 0);
    must(&mut world, 0, Command::Remove { node, fewer: true });
    world.run_within(30 * SECOND, |world| {
        state(world, node) == NodeState::Removed
    });
    assert!(world.found(1, "key").is_some());
}

/// The leaving node holds one of two in-sync replicas, and the rebuild of the third needs both.
#[test]
#[ignore = "slow"]
fn leaving_node_that_fails_beside_a_rebuild_may_return() {
    let (mut world, partition) = quiet(3);
    world.on_page = Box::new(|_, _, _| Some(Err(Failure::Unreachable)));
    let (node, by_operator) = (world.id(2), true);
    rebuild(&mut world, 1, vec![partition]);
    world.machines[2].up = None;
    must(&mut world, 0, Command::Leave { node, fewer: true });
    assert_eq!(state(&world, node), NodeState::Leaving);
    must(
        &mut world,
        0,
        Command::MarkPermanentlyFailed { node, by_operator },
    );
    assert_eq!(state(&world, node), NodeState::PermanentlyFailed);
    world.on_page = Box::new(|_, _, _| None);
    world.start(2, None);
    world.run_within(60 * SECOND, |world| {
        decided(world, partition)
            .members()
            .all(|one| !one.rebuilding)
    });
}

/// Rule 11b: the new replica may hold a version that the purged tombstone had replaced.
#[test]
#[ignore = "slow"]
fn new_replica_serves_no_reads_before_it_has_seen_all_purged_dots() {
    let (mut world, partition) = quiet(4);
    let [_, b, c, d] = machines(&world, partition);
    world.on_word = Box::new(|word| word.purged = unseen(Incarnation::new(99)));
    plan(&mut world, partition, [b, c, d]);
    world.run_steps(5 * SECOND);
    let moves = decided(&world, partition).transition.as_ref();
    assert_eq!(moves.map(|moves| moves.stage), Some(Stage::Streamed));
    world.on_word = Box::new(|_| {});
    world.run_within(5 * SECOND, World::is_complete);
}

/// Rules 14 and 16: the dots of a settled incarnation count as seen, so no repair fetches them.
#[test]
#[ignore = "slow"]
fn incarnation_is_not_settled_and_blocks_purges_while_a_replica_may_have_more_dots() {
    let clocks: [fn(&mut ReplicaStatus) -> &mut DotSet; 2] =
        [|word| &mut word.seen, |word| &mut word.taken];
    for clock in clocks {
        let (mut world, partition) = quiet(4);
        let [a, b, c, d] = machines(&world, partition);
        let store = write(&world, a);
        for at in [b, c] {
            world.serve(at, "key", store.clone());
        }
        let [goes, stays] = [0, 1].map(|at| decided(&world, partition).replicas[at].incarnation);
        world.on_word = Box::new(move |word| {
            if word.attestation.incarnation == stays {
                clock(word).merge(&unseen(goes));
            }
        });
        plan(&mut world, partition, [b, c, d]);
        assert_eq!(next_purge(&mut world, d, partition).horizon, Hlc::ZERO);
        let gone = decided(&world, partition).gone.first();
        assert_eq!(gone.map(|gone| &gone.stage), Some(&RetirementStage::Closed));
        world.on_word = Box::new(|_| {});
        world.run_within(20 * SECOND, World::at_rest);
    }
}

/// Rule 15: a replica that has left may still hand over a write. Its incarnation is retired only after
/// its move has ended.
#[test]
#[ignore = "slow"]
fn purge_horizon_waits_for_a_replica_that_has_not_finished_its_cleanup() {
    let (mut world, partition) = quiet(4);
    let [a, b, c, d] = machines(&world, partition);
    let stage = |world: &World| Some(decided(world, partition).transition.as_ref()?.stage);
    plan(&mut world, partition, [b, c, d]);
    world.run_within(20 * SECOND, |world| stage(world) == Some(Stage::ReadNew));
    world.write(a, "key", put());
    let record = world.found(a, "key").unwrap().record;
    let written = RecordHead::decode(&record).unwrap().version;
    // The move stays in its last stage while the leaving replica is cut off.
    world.run_within(20 * SECOND, |world| stage(world) == Some(Stage::Cleanup));
    let links = [b, c, d].into_iter().flat_map(|at| [(a, at), (at, a)]);
    world.network.cut.extend(links);
    for machine in &world.machines {
        machine.clock.advance(Duration::from_millis(100));
    }
    let later = write(&world, b);
    for at in [c, d] {
        world.serve(at, "key", later.clone());
    }
    world.run_steps(25 * SECOND);
    repair_now(&mut world, b, partition);
    let stable = next_purge(&mut world, b, partition);
    assert_eq!(stage(&world), Some(Stage::Cleanup));
    assert!(!stable.seen.covers(written.dot));
    assert!(stable.horizon < written.time, "{stable:?}");
}

/// Rules 20 and 28: a write may be in flight whose origin had not seen the delete.
#[test]
#[ignore = "slow"]
fn stable_dots_are_settled_only_once_the_concurrent_writes_are_stable_too() {
    let (mut world, partition) = quiet(3);
    next_purge(&mut world, 0, partition);
    let (store, concurrent) = (write(&world, 0), write(&world, 1));
    for at in 1..3 {
        world.serve(at, "key", store.clone());
    }
    for (receiver, is_settled) in [(0, false), (2, true)] {
        world.serve(receiver, "key", concurrent.clone());
        repair_now(&mut world, 0, partition);
        let stable = next_purge(&mut world, 0, partition);
        assert_eq!(stable.settled.contains(&stable.seen), is_settled);
    }
}

/// The leftover data may be the last copy.
#[test]
#[ignore = "slow"]
fn leftover_data_is_kept_while_a_replica_is_down_or_rebuilding() {
    for is_down in [true, false] {
        let (mut world, partition) = quiet(4);
        let [a, b, c, d] = machines(&world, partition);
        let holds = |world: &World| {
            let data = world.node(d).engine().keyspace("data").unwrap();
            let all = data.range((Unbounded, Unbounded), &ReadOptions::default());
            all.unwrap().entries().next().is_some()
        };
        write(&world, a);
        world.words_lost = u32::MAX; // so nothing passes its fence
        plan(&mut world, partition, [b, c, d]);
        world.run_within(5 * SECOND, holds);
        match is_down {
            true => world.machines[b].up = None,
            false => rebuild(&mut world, b, vec![partition]),
        }
        world.run_steps(15 * SECOND);
        let began = decided(&world, partition)
            .transition
            .as_ref()
            .unwrap()
            .began;
        must(&mut world, d, Command::Abort { partition, began });
        world.run_steps(5 * SECOND);
        assert!(holds(&world), "is down: {is_down}");
        world.words_lost = 0;
        world.restart(b);
        world.run_within(20 * SECOND, |world| !holds(world));
    }
}

#[test]
#[ignore = "slow"]
fn handoff_node_1_hints_do_not_wait_for_a_dead_node_that_is_no_replica() {
    let (mut world, partition) = quiet(4);
    let [a, b, _, d] = machines(&world, partition);
    let at = decided(&world, partition);
    let store = KeyRequest {
        epoch: at.epoch,
        namespace: FIRST,
        key: "key".into(),
        request: write(&world, a),
        term: 0,
    };
    let keep = StoreHint {
        target: world.id(d),
        partition,
        minter: at.replicas[0].incarnation,
        request: PeerRequest::Key(store).to_vec().into(),
    };
    world.machines[d].up = None;
    world.run_steps(15 * SECOND);
    let holder = world.node(a);
    let ReplicaExecution::Pending(ticket, _) = holder
        .replica()
        .serve(holder.now(), PeerRequest::StoreHint(keep))
    else {
        panic!("it is kept")
    };
    holder.engine().wait_for(ticket).unwrap();
    world.run_within(5 * SECOND, |world| world.found(b, "key").is_some());
}

/// The hybrid time of an idle replica stands still, so it cannot tell which siblings have expired.
#[test]
#[ignore = "slow"]
fn idle_partition_may_purge_the_siblings_that_expired_before_its_last_repair() {
    let (mut world, partition) = quiet(3);
    let pass = |world: &World| {
        for machine in &world.machines {
            machine.clock.advance(Duration::from_secs(10));
        }
        world.node(0).now()
    };
    let repaired_at = pass(&world);
    repair_now(&mut world, 0, partition);
    world.run_steps(15 * SECOND);
    pass(&world);
    let mut times = std::iter::repeat_with(|| next_purge(&mut world, 0, partition).expired_by);
    let expired_by = times.find(|&time| time > repaired_at - 5000).unwrap();
    assert!(expired_by <= repaired_at, "the purge itself comes later");
}
