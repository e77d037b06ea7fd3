//! The floors of names, and the renewals that take a dropped namespace above them.

use std::collections::{BTreeMap, BTreeSet};

use ringwood_control::topology::{
    Command, Generation, GenerationFloors, Group, Home, NewNamespace, Refused, RegionId,
    Replacement, Seal, StagingStep, Topology, TrashStep, is_hidden, staged_name,
};
use ringwood_types::{ClusterId, NamespaceId};

use super::cluster::{Cluster, node};
use super::trash::{create, drop_new, set_period};
use crate::chance::Chance;

const NAMES: [&str; 3] = ["a", "b", "c"];

fn id_and_revision(topology: &Topology, name: &str) -> Option<(NamespaceId, u64)> {
    let found = topology.namespaces().named(name)?;
    Some((found.id, found.revision))
}

fn undrop(topology: &Topology, id: NamespaceId, name: &str) -> Command {
    let step = TrashStep::Undrop {
        namespace: (id, topology.namespaces().get(id).unwrap().revision),
        name: name.into(),
        policy: Box::default(),
        replaces: id_and_revision(topology, name),
        at: None,
    };
    Command::Trash { step }
}

fn finish_renewal(group: &Group) -> Command {
    let index = group.generation.first_index() + 9;
    Command::FinishRenewal {
        group: group.id,
        seal: Seal { index, term: 1 },
        voters: group.voters.clone(),
    }
}

/// Creates a strong namespace with one shard, and returns its id and its generation.
fn create_strong(cluster: &mut Cluster, name: &str) -> (NamespaceId, u16) {
    let id = cluster.must(create(name, 1)).namespace.unwrap();
    let group = cluster.topology.groups().of(id).next().unwrap();
    (id, group.generation.get())
}

fn random_restore_step(chance: &mut Chance, topology: &Topology, name: &str) -> Command {
    let step = if topology.namespaces().named(&staged_name(name)).is_none() {
        let namespaces = vec![NewNamespace {
            name: name.into(),
            policy: Box::default(),
            shards: Some(*chance.pick(&[1, 2])),
            generation: Generation::new(1),
            home: Home::Region(RegionId::FIRST),
        }];
        StagingStep::Create { namespaces }
    } else if chance.permille(700) {
        let namespaces = vec![Replacement {
            name: name.into(),
            policy: Box::default(),
            replaces: id_and_revision(topology, name),
            keeps_tokens: false,
        }];
        StagingStep::Switch { namespaces }
    } else {
        let step = TrashStep::DropReplaced { at: None };
        StagingStep::Trash { step }
    };
    Command::Stage {
        register: "backup".into(),
        revision: topology
            .find_register("backup")
            .map_or(0, |one| one.revision),
        value: Box::default(),
        step,
    }
}

fn random_command(chance: &mut Chance, topology: &Topology) -> Option<Command> {
    let name = *chance.pick(&NAMES);
    let entries = topology.trash().entries;
    let dropped = (!entries.is_empty()).then(|| chance.pick(&entries).id);
    let groups = Vec::from_iter(topology.groups().iter());
    let group = (!groups.is_empty()).then(|| *chance.pick(&groups));
    let trash = |step| Command::Trash { step };
    Some(match chance.range(0, 16) {
        0..2 => create(name, *chance.pick(&[0, 1, 2])),
        2 => trash(TrashStep::Drop {
            namespace: id_and_revision(topology, name)?,
            at: None,
        }),
        3 => Command::DropNamespace {
            id: id_and_revision(topology, name)?.0,
        },
        4 => trash(TrashStep::Purge {
            ids: vec![dropped?],
            cause: None,
        }),
        5..8 => undrop(topology, dropped?, name),
        8..10 => Command::BeginRenewal {
            namespace: dropped?,
            generation: topology.renewal_for(dropped?, name).ok()??,
        },
        10..13 => finish_renewal(groups.iter().find(|one| one.renewal.is_some())?),
        13 => Command::ForceGroup {
            group: group?.id,
            generation: group?.generation,
            survivor: node(1),
        },
        _ => random_restore_step(chance, topology, name),
    })
}

#[test]
#[ignore = "slow"]
fn floors_2_every_holder_of_a_name_exceeds_all_earlier_ones() {
    let mut returns = 0;
    for seed in 0..40 {
        let mut chance = Chance::new(seed);
        let mut cluster = Cluster::new(2);
        cluster.must(set_period(1));
        // For each name, its last strong holder and the highest generation of all holders.
        let mut seen = BTreeMap::<String, (NamespaceId, Generation)>::new();
        // The generations in which each namespace has served, and the holder that each name had in them.
        let mut served = BTreeSet::<(NamespaceId, Generation)>::new();
        let mut issuers = BTreeMap::<(String, Generation), NamespaceId>::new();
        for _ in 0..400 {
            let Some(command) = random_command(&mut chance, &cluster.topology) else {
                continue;
            };
            let _ = cluster.try_to(command.clone());
            let topology = &cluster.topology;
            for one in topology
                .namespaces()
                .iter()
                .filter(|one| !is_hidden(&one.name))
            {
                let generations = || topology.groups().of(one.id).map(|group| group.generation);
                let Some(highest) = generations().max() else {
                    continue;
                };
                served.extend(generations().map(|generation| (one.id, generation)));
                for &(id, generation) in served.iter().filter(|(id, _)| *id == one.id) {
                    let issuer = issuers.entry((one.name.clone(), generation)).or_insert(id);
                    assert_eq!(*issuer, id, "floors-3, seed {seed}: {command:?}");
                }
                if let Some((holder, floor)) = seen.insert(one.name.clone(), (one.id, highest))
                    && holder != one.id
                {
                    assert!(
                        generations().min() > Some(floor),
                        "seed {seed}: {command:?}"
                    );
                    returns += u32::from(matches!(command, Command::Trash { .. }));
                }
            }
        }
        let decoded = Topology::from_snapshot(&cluster.topology.to_snapshot()).unwrap();
        assert_eq!(decoded.groups(), cluster.topology.groups());
    }
    assert!(returns > 25, "{returns}");
}

#[test]
fn undrop_needs_a_renewal_only_after_another_strong_holder() {
    let mut cluster = Cluster::new(1);
    cluster.must(set_period(1));
    let (first, generation) = create_strong(&mut cluster, "a");
    assert_eq!(generation, 0);
    cluster.must(drop_new(first));
    cluster.must(create("a", 0));
    assert_eq!(cluster.topology.renewal_for(first, "a"), Ok(None));

    let eventual = id_and_revision(&cluster.topology, "a").unwrap().0;
    cluster.must(drop_new(eventual));
    assert_eq!(create_strong(&mut cluster, "a").1, 1);
    assert_eq!(create_strong(&mut cluster, "b").1, 0);
    let generation = Generation::new(2);
    assert_eq!(
        cluster.topology.renewal_for(first, "a"),
        Ok(Some(generation))
    );
    cluster.must(Command::BeginRenewal {
        namespace: first,
        generation,
    });
    let command = undrop(&cluster.topology, first, "a");
    assert_eq!(
        cluster.refuses(command.clone()),
        Refused::RevisionsWouldFall
    );
    let finish = finish_renewal(cluster.topology.groups().of(first).next().unwrap());
    cluster.must(finish.clone());
    assert!(cluster.try_to(finish).is_err());
    cluster.must(command);
}

#[test]
fn upgrade_and_recovery_cover_the_names_whose_past_is_unknown() {
    let mut cluster = Cluster::new(1);
    cluster.topology = cluster.topology.limited_to(17);
    for _ in 0..2 {
        let (id, generation) = create_strong(&mut cluster, "a");
        assert_eq!(generation, 0);
        cluster.must(Command::DropNamespace { id });
    }
    cluster.must(Command::RaiseProtocol { version: 18 });
    assert_eq!(create_strong(&mut cluster, "a").1, 1);

    let recovered = cluster
        .topology
        .survived_by(node(1), ClusterId::new(9), 1, 16);
    let unused = recovered.unwrap().floors().first_unused("unknown");
    assert_eq!(unused, Ok(Generation::new(18)));
}

#[test]
fn floors_3_recovery_keeps_the_names_that_had_a_strong_holder() {
    let mut cluster = Cluster::new(1);
    cluster.must(set_period(1));
    let [first, second] = ["a", "b"].map(|name| create_strong(&mut cluster, name).0);
    cluster.must(drop_new(first));
    cluster.must(drop_new(second));
    let recovered = (cluster.topology.clone()).survived_by(node(1), ClusterId::new(9), 1, 16);
    for topology in [cluster.topology, recovered.unwrap()] {
        let refused = Err(Refused::RevisionsWouldRepeat);
        assert_eq!(topology.renewal_for(first, "b"), refused);
        assert_eq!(topology.renewal_for(first, "a"), Ok(None));
        assert_eq!(topology.renewal_for(first, "unused"), Ok(None));
    }
}

#[test]
fn floors_1_bounded_list_lowers_no_floor_and_spares_the_last_generations() {
    let mut floors = GenerationFloors::default();
    let holder = NamespaceId::new(2);
    floors.release("busy", holder, Generation::new(30_000));
    for number in 0..1100 {
        floors.release(&format!("n{number}"), holder, Generation::new(number % 3));
    }
    for number in 0..1100 {
        assert!(floors.get(&format!("n{number}")) >= Some(Generation::new(number % 3)));
    }
    assert_eq!(floors.first_unused("new"), Ok(Generation::new(1)));
    assert_eq!(floors.first_unused("busy"), Err(Refused::NameExhausted));

    let topology = Cluster::new(1).topology.with_floors(&floors);
    let recovered = topology.survived_by(node(1), ClusterId::new(9), 1, 16);
    let unused = recovered.unwrap().floors().first_unused("new");
    assert_eq!(unused, Ok(Generation::new(30_017)));
}

/// `RINGWOOD_WRITE_FIXTURE=1` writes the fixture if it does not exist.
#[test]
#[allow(clippy::disallowed_methods)] // The fixture is a real file.
fn format_16_is_stable() {
    let path = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/tests/fixtures/topology-16.snapshot"
    );
    let mut cluster = Cluster::new(1);
    cluster.must(set_period(1));
    let [renewed, renewing] = ["a", "b"].map(|name| create_strong(&mut cluster, name).0);
    let generation = Generation::new(2);
    for namespace in [renewed, renewing] {
        cluster.must(drop_new(namespace));
        cluster.must(Command::BeginRenewal {
            namespace,
            generation,
        });
    }
    let shard = |topology: &Topology, id| topology.groups().of(id).next().unwrap().clone();
    cluster.must(finish_renewal(&shard(&cluster.topology, renewed)));
    if std::env::var_os("RINGWOOD_WRITE_FIXTURE").is_some() && !std::fs::exists(path).unwrap() {
        std::fs::write(path, cluster.topology.to_snapshot()).unwrap();
    }

    let snapshot = std::fs::read(path).unwrap();
    let stored = Topology::from_snapshot(&snapshot).unwrap();
    assert_eq!(snapshot[0], 16);
    assert_eq!(stored.floors().get("a"), Some(Generation::FIRST));
    assert_eq!(shard(&stored, renewed).generation, generation);
    assert!(shard(&stored, renewed).seal.is_some());
    assert_eq!(shard(&stored, renewing).renewal, Some(generation));
    assert_eq!(stored.to_snapshot(), snapshot);
}
