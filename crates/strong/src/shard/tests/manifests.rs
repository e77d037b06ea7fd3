//! The manifests of large values: commit limits, fences, and the operations that must not touch them.

use super::*;

fn manifest_put() -> Operation {
    let put = Put {
        key: bytes("big"),
        value: bytes("7"),
        content_type: Some(MANIFEST_CONTENT_TYPE.into()),
        ..Put::default()
    };
    Operation::Put { put }
}

fn commit_before(time: u64) -> Transaction {
    Transaction::of(manifest_put()).when(bytes("big"), Check::CommitLimit { time })
}

fn fence(time: u64) -> Operation {
    let key = bytes("big");
    Operation::Fence { key, time }
}

/// `manifests-1`
#[test]
fn fence_refuses_a_late_manifest_after_a_restart_with_an_earlier_clock() {
    let mut shard = Replicas::new();
    shard.pass(1000);
    assert_eq!(shard.run(fence(1001)), Err(Error::TimedOut));
    assert_eq!(shard.transact(commit_before(1000)), Err(Error::TimedOut));
    assert_eq!(shard.run(fence(900)), Ok(OpResult::Got { record: None }));
    let last = shard.last();
    let repeated = shard.transact(Transaction::of(fence(800))).unwrap();
    assert_eq!((repeated.revision, shard.last()), (last, last));

    assert_eq!(shard.stored_tables(), [Table::Fence]);
    shard.restart();
    shard.context.now.wall = 0;
    assert_eq!(shard.transact(commit_before(900)), Err(Error::TimedOut));
    assert!(shard.transact(commit_before(901)).unwrap().succeeded());
    let found = shard.run(fence(900)).unwrap();
    assert!(matches!(found, OpResult::Got { record: Some(one) } if one.is_manifest()));
}

/// `manifests-1`
#[test]
fn manifest_is_valid_only_alone_and_with_a_commit_limit() {
    let sharding = Replicas::new().sharding;
    assert_eq!(commit_before(1).validate(&sharding), Ok(()));
    assert_eq!(Transaction::of(fence(1)).validate(&sharding), Ok(()));
    let mut with_put = commit_before(1);
    with_put.then.push(put("a", "1"));
    for transaction in [
        Transaction::of(manifest_put()),
        commit_before(1).when(bytes("a"), Check::Exists { exists: true }),
        with_put,
        all([fence(1), put("a", "1")]),
    ] {
        let result = transaction.validate(&sharding);
        assert!(matches!(result, Err(Error::Invalid { .. })), "{result:?}");
    }
}

#[test]
fn fence_logs_the_deletion_of_an_expired_manifest() {
    let mut shard = Replicas::new();
    shard.transact(commit_before(1)).unwrap();
    shard.script(&["expire big 50"]);
    shard.pass(100);
    assert_eq!(shard.run(fence(1)), Ok(OpResult::Got { record: None }));
    shard.context.now.wall = 0;
    assert_eq!(shard.get("big"), None);
}

/// `manifests-2`
#[test]
fn no_operation_changes_or_moves_a_manifest() {
    let mut shard = Replicas::new();
    shard.transact(commit_before(1)).unwrap();
    assert_eq!(shard.run(increment("big", 1)), Err(Error::WrongKind));
    let (is, value) = (Comparison::Equal, bytes("7"));
    let guess = Transaction::default().when(bytes("big"), Check::Value { is, value });
    assert!(!shard.transact(guess).unwrap().succeeded());

    let refused = ["update big 8", "rename big other", "put other 255 7"];
    assert_eq!(shard.script(&refused), ["WrongKind"; 3]);
    assert_eq!(shard.script(&["expire big 50"]), ["true"]);
    assert!(shard.script(&["dump 1"])[0].starts_with(b"b\"big\" Kind(255)"));
    let record = shard.get("big").unwrap();
    assert!(record.is_manifest() && record.value == "7");

    assert_eq!(shard.script(&["put big 0 small"]), ["ok"]);
    assert!(!shard.get("big").unwrap().is_manifest());
}
