//! The trash: its limits, and random histories in which steps are committed late.

use std::collections::BTreeMap;

use ringwood_control::topology::{
    Command, CommandId, GROUPS_MAX, Generation, Refused, RemovalCause, Request, Topology, Trash,
    TrashStep,
};
use ringwood_types::NamespaceId;

use super::cluster::{Cluster, assert_refused_in_replay, node};
use crate::chance::Chance;

pub fn set_period(period_ms: u64) -> Command {
    let step = TrashStep::SetPeriod { period_ms };
    Command::Trash { step }
}

pub fn drop_new(id: NamespaceId) -> Command {
    let step = TrashStep::Drop {
        namespace: (id, 1),
        at: Some(0),
    };
    Command::Trash { step }
}

/// Returns the command that creates a namespace, which is eventual if it has no shards.
pub fn create(name: &str, shards: u16) -> Command {
    let name = name.into();
    let policy = Box::default();
    match shards {
        0 => Command::CreateNamespace { name, policy },
        _ => Command::CreateStrongNamespace {
            name,
            policy,
            shards,
            generation: Generation::FIRST,
        },
    }
}

fn create_and_drop(cluster: &mut Cluster, shards: u16) -> NamespaceId {
    cluster.must_quietly(create("test", shards));
    let id = cluster.topology.namespaces().named("test").unwrap().id;
    cluster.must_quietly(drop_new(id));
    id
}

fn entries(cluster: &Cluster) -> Vec<NamespaceId> {
    cluster
        .topology
        .trash()
        .entries
        .iter()
        .map(|one| one.id)
        .collect()
}

#[test]
fn trash_is_off_until_it_is_set_and_in_a_replay_before_protocol_16() {
    let mut cluster = Cluster::new(1);
    let id = create_and_drop(&mut cluster, 1);
    assert_eq!(cluster.topology.namespaces().get(id), None);
    assert_eq!(cluster.topology.find_register(Trash::REGISTER), None);
    assert_refused_in_replay(15, set_period(1), 90);
}

#[test]
fn register_has_a_stable_format() {
    let mut cluster = Cluster::new(1);
    cluster.must(set_period(9));
    create_and_drop(&mut cluster, 0);
    let step = TrashStep::Expire { reached: 9 };
    cluster.must(Command::Trash { step });
    let stored = &cluster
        .topology
        .find_register(Trash::REGISTER)
        .unwrap()
        .value;
    assert_eq!(
        stored[..],
        b"\x09\0\0\0\0\x01\0\0\0\x09\0\0\0\x04\0\0\0test\x01\0\x01\0"[..]
    );
}

#[test]
#[ignore = "slow"]
fn trash_3_full_trash_refuses_a_drop_and_deletes_nothing() {
    let mut cluster = Cluster::new(1);
    cluster.must(set_period(1));
    let shards = |round: usize| u16::from(round.is_multiple_of(16));
    let rounds = 0..Trash::ENTRIES_MAX;
    let dropped = Vec::from_iter(rounds.map(|round| create_and_drop(&mut cluster, shards(round))));
    let last = cluster.must(create("last", 0)).namespace.unwrap();
    assert_eq!(cluster.refuses(drop_new(last)), Refused::TrashFull);
    assert_eq!(entries(&cluster), dropped);

    let step = TrashStep::Purge {
        ids: vec![dropped[7]],
        cause: None,
    };
    cluster.must(Command::Trash { step });
    cluster.must(drop_new(last));
    assert_eq!(cluster.topology.trash().evictions, 0);
}

#[test]
fn trash_3_shards_in_the_trash_count_towards_the_limit() {
    let mut cluster = Cluster::new(256);
    cluster.must(set_period(1));
    let dropped = [0, 256, 256, 256].map(|shards| create_and_drop(&mut cluster, shards));
    for number in 3..GROUPS_MAX / 256 {
        cluster.must_quietly(create(&format!("n{number}"), 256));
    }
    let refused = cluster.refuses(create("last", 1));
    assert_eq!(refused, Refused::TooManyGroups { existing: 4096 });
    assert_eq!(entries(&cluster), dropped);
}

#[test]
fn oldest_shards_give_way_as_on_the_members_of_an_earlier_release() {
    let mut cluster = Cluster::new(256);
    cluster.topology = cluster.topology.limited_to(17);
    cluster.must(set_period(1));
    let dropped = [0, 256, 256].map(|shards| create_and_drop(&mut cluster, shards));
    assert_eq!(entries(&cluster), dropped);
    let small = create_and_drop(&mut cluster, 1);
    assert_eq!(entries(&cluster), [dropped[0], dropped[2], small]);

    for number in 1..GROUPS_MAX / 256 {
        cluster.must_quietly(create(&format!("n{number}"), 256));
    }
    assert_eq!(entries(&cluster), [dropped[0], small]);
    cluster.must(create("last", 256));
    assert_eq!(entries(&cluster), [dropped[0]]);
    let causes = Vec::from_iter(
        cluster
            .topology
            .trash()
            .removals
            .iter()
            .map(|one| one.cause),
    );
    assert_eq!(
        causes,
        [
            RemovalCause::TrashFull,
            RemovalCause::ShardLimit,
            RemovalCause::ShardLimit
        ]
    );
}

/// Returns a step for a random namespace, which need not suit it.
fn random_step(chance: &mut Chance, topology: &Topology, now: u64) -> Option<TrashStep> {
    let all = Vec::from_iter(
        topology
            .namespaces()
            .iter()
            .map(|one| (one.id, one.revision)),
    );
    let namespace = *chance.pick(&all);
    let name = *chance.pick(&["a", "b", "default", "a~staged"]);
    let at = chance.permille(700).then_some(now);
    Some(match chance.range(0, 12) {
        0 => TrashStep::SetPeriod {
            period_ms: chance.range(0, 10) * 5000,
        },
        1 => TrashStep::Purge {
            ids: vec![namespace.0],
            cause: None,
        },
        2..6 => TrashStep::Drop { namespace, at },
        6..9 => TrashStep::Undrop {
            namespace,
            name: name.into(),
            policy: Box::default(),
            replaces: topology
                .namespaces()
                .named(name)
                .map(|one| (one.id, one.revision)),
            at,
        },
        _ => topology.due_trash_step(now, now)?,
    })
}

#[test]
#[ignore = "slow"]
fn trash_1_and_2_hold_when_steps_are_committed_late() {
    let mut expired = 0;
    let mut undropped = 0;
    for seed in 0..10 {
        let mut chance = Chance::new(seed);
        let mut cluster = Cluster::new(1);
        let mut in_flight = Vec::new();
        // The time at which the latest drop of each namespace was proposed.
        let mut dropped_at = BTreeMap::new();
        for now in (0..400_000).step_by(1000) {
            let _ = cluster.try_to(create("a", chance.permille(500).into()));
            in_flight
                .extend(random_step(&mut chance, &cluster.topology, now).map(|step| (now, step)));
            if in_flight.len() < 4 {
                continue;
            }
            let (proposed_at, step) = in_flight.swap_remove(*chance.pick(&[0, 1, 2, 3]));
            let step = if now % 2000 == 0 {
                step.keeping_tokens()
            } else {
                step
            };
            let before = cluster.topology.clone();
            let request = Request {
                id: CommandId {
                    proposer: node(1),
                    number: 1,
                },
                command: Command::Trash { step: step.clone() },
            };
            let command = Request::from_bytes(&request.to_bytes()).unwrap().command;
            assert_eq!(command, request.command);
            if cluster.try_to(command).is_err() {
                assert!(
                    before
                        .namespaces()
                        .iter()
                        .eq(cluster.topology.namespaces().iter())
                );
                assert_eq!(before.trash(), cluster.topology.trash());
            }
            let after = &cluster.topology;
            let period_ms = after.trash().period_ms;
            assert!(after.namespaces().named("default").is_some());
            for id in before.namespaces().iter().map(|one| one.id) {
                if after.namespaces().get(id).is_some() {
                    assert!(before.groups().of(id).eq(after.groups().of(id)));
                    undropped += u32::from(
                        before.namespaces().is_in_trash(id) && !after.namespaces().is_in_trash(id),
                    );
                    if after.namespaces().is_in_trash(id) && !before.namespaces().is_in_trash(id) {
                        dropped_at.insert(id, proposed_at);
                    }
                    continue;
                }
                let was_in_trash = before.namespaces().is_in_trash(id);
                let is_allowed = match &step {
                    TrashStep::Drop { namespace, .. } => period_ms == 0 && namespace.0 == id,
                    TrashStep::SetPeriod { .. } => was_in_trash && period_ms == 0,
                    TrashStep::Purge { ids, .. } => was_in_trash && ids.contains(&id),
                    TrashStep::Expire { .. } => {
                        expired += 1;
                        was_in_trash && dropped_at[&id] + period_ms <= now
                    }
                    _ => false,
                };
                assert!(is_allowed, "seed {seed}: {step:?} deletes {id}");
            }
        }
        let decoded = Topology::from_snapshot(&cluster.topology.to_snapshot()).unwrap();
        assert_eq!(decoded.trash(), cluster.topology.trash());
    }
    assert!(expired > 20 && undropped > 20, "{expired} {undropped}");
}
