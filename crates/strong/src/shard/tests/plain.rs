//! Compares the short path with the general evaluation.

use ringwood_env::SeededRandom;

use super::*;

fn random_operation(random: &SeededRandom, lease: LeaseId) -> Operation {
    let key = &random.below(3).to_string();
    let value = &"v".repeat(1 << random.below(13));
    let run = |line: String| {
        let mut program = Script::program(&[&line]);
        program.value_len_max = 1 << (8 + random.below(6));
        program.default_ttl_ms = random.chance(0.1).then_some(3);
        program.is_read_only = random.chance(0.05);
        Operation::Run { program }
    };
    match random.below(12) {
        0 => Operation::Delete { key: bytes(key) },
        1 | 8 | 9 => put_with(
            key,
            Expiry::After {
                millis: random.below(12),
            },
            None,
        ),
        2 => put_with(key, Expiry::Never, Some(lease)),
        3 => run(format!("put {key} 1 head, set {key} 0 element")),
        4..8 => run(format!("put {key} 0 {value}")),
        _ => Operation::Put {
            put: Put {
                key: bytes(key),
                value: bytes(value),
                content_type: random.chance(0.5).then(|| "text/plain".into()),
                ..Put::default()
            },
        },
    }
}

#[test]
#[ignore = "slow"]
fn plain_1_short_path_equals_the_general_evaluation() {
    let (mut short, mut general) = (Replicas::new(), Replicas::new());
    let [lease, _] = [&mut short, &mut general].map(|shard| shard.grant(60));
    let random = SeededRandom::new(1);
    for round in 0..1000 {
        let event = random.below(16);
        for shard in [&mut short, &mut general] {
            shard.pass(1);
            shard.keep_versions_for((round >= 500).then_some(100));
            shard.context.entry_len_max = 4096;
            shard.context.is_disk_full = event == 0;
            shard.context.is_quota_reached = event == 1;
            match event {
                2..5 => shard.commit(),
                5..8 => drop(shard.stored_tables()),
                _ => {}
            }
        }
        let mut transaction = Transaction::of(random_operation(&random, lease));
        transaction.idempotency = random.chance(0.5).then(|| Idempotency {
            key: bytes(&random.below(1000).to_string()),
            fingerprint: random.below(2).into(),
        });
        let plain = ShardRequest::Transact {
            transaction: transaction.clone(),
        };
        // This branch never runs, but it rules out the short path.
        transaction
            .otherwise
            .push(Operation::Get { key: bytes("0") });
        let expected = general.ask(On::Leader, ShardRequest::Transact { transaction });
        assert_eq!(short.ask(On::Leader, plain), expected);
        assert_eq!(short.log.last(), general.log.last());

        let recent = ReadMode::Stale {
            max_stale_ms: Some(0),
            min_revision: Revision::NONE,
        };
        let (expected, Barrier::Observed(revision)) = general.ask(On::Leader, get("0", recent))
        else {
            panic!("a stale read needs no round");
        };
        let read = short.ask(On::Leader, get("0", ReadMode::Leader));
        assert_eq!(read, (expected, Barrier::Confirmed(revision)));
    }
}
