//! Random histories, checked against a map that is rebuilt from the events of the log.

use std::collections::BTreeMap;

use ringwood_env::SeededRandom;

use super::*;

#[test]
fn shard_5_replicas_match_the_events_of_their_log() {
    for seed in 0..12 {
        let random = SeededRandom::new(seed);
        let mut shard = Replicas::new();
        let mut leases = vec![shard.grant(2)];
        for _ in 0..120 {
            match random.below(20) {
                0 => shard.elect(),
                1 => shard.restart(),
                2 => shard.commit(),
                3 => shard.write(shard.leader.applied()),
                4 => {
                    // A sole voter writes entries before it applies them.
                    let applied = shard.leader.applied().get();
                    let ahead = random.below(shard.last().get() - applied + 1);
                    shard.write(Revision::new(applied + ahead));
                    shard.commit();
                }
                5 => shard.store.db.flush().unwrap(),
                6 => shard.wait(random.below(800)),
                7 => shard.pass(random.below(300)),
                8 => leases.push(shard.grant(2)),
                9 | 10 => check(&mut shard, &random),
                _ => {
                    let count = 1 + random.below(3);
                    let mut transaction = all((0..count).map(|_| operation(&random, &leases)));
                    transaction.independent = random.chance(0.7);
                    let result = shard.transact(transaction);
                    assert!(!matches!(result, Err(Error::Storage { .. })));
                }
            }
        }
        // Once every timer has run, no index row is left behind.
        shard.wait(5000);
        check(&mut shard, &random);
        shard.commit();
        assert_eq!(shard.leader.digest(), shard.follower.digest());
        let tables = shard.stored_tables();
        assert!(
            tables
                .iter()
                .all(|table| [Table::Keys, Table::Usage].contains(table))
        );
    }
}

fn operation(random: &SeededRandom, leases: &[LeaseId]) -> Operation {
    let key = random.below(12).to_string();
    let lease = *random.pick(&leases[leases.len().saturating_sub(2)..]);
    let millis = random.below(1000);
    match random.below(12) {
        0 => Operation::Delete { key: bytes(&key) },
        1 => Operation::DeleteRange {
            range: KeyRange::prefix(bytes(&key)),
        },
        2 => Operation::Revoke { lease },
        3 | 4 => increment(&key, 7),
        5 | 6 => put_with(
            &key,
            Expiry::After { millis },
            random.chance(0.3).then_some(lease),
        ),
        7 | 8 => put_with(&key, Expiry::Never, Some(lease)),
        _ => put(&key, &millis.to_string()),
    }
}

fn check(shard: &mut Replicas, random: &SeededRandom) {
    let mut scan = Scan {
        reverse: random.chance(0.5),
        ..first(3)
    };
    let mut scanned = Vec::new();
    loop {
        let page = shard.scan(On::Leader, scan.clone()).unwrap();
        scanned.extend(page.items.into_iter().map(|item| (item.key, item.record)));
        let Some(last) = page.resume_after else { break };
        scan.range = scan.rest_after(&last);
    }
    if scan.reverse {
        scanned.reverse();
    }
    let mut model = BTreeMap::new();
    for event in shard.events(Revision::NONE) {
        match event.change {
            Change::Put { record } => drop(model.insert(event.key, record)),
            Change::Delete { .. } => assert!(model.remove(&event.key).is_some()),
        }
    }
    assert_eq!(scanned, Vec::from_iter(model.clone()));
    let now = shard.context.now.wall;
    assert!(!model.values().any(|record| record.is_overdue(now)));
    if shard.leader.applied() == shard.last() {
        let sizes = model
            .iter()
            .map(|(key, record)| key.len() + record.value.len());
        let usage = Usage {
            keys: model.len().try_into().unwrap(),
            bytes: sizes.sum::<usize>().try_into().unwrap(),
        };
        assert_eq!(
            (shard.leader.usage(), shard.follower.usage()),
            (usage, usage)
        );
        assert_eq!(shard.leader.digest(), shard.follower.digest());
    }
}
