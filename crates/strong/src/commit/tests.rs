//! Tests of the commit protocol, on leaders with an abstract log.

mod histories;
mod leader;
mod network;

use ringwood_wire::Encoded;

use super::plan::Plan;
use super::*;
use crate::model::{Check, KeyRange, Limit, OpResult, Operation, Verdict, limits};

use leader::{Answer, key, sharding};
use network::Network;

const A: ShardId = ShardId::new(0);
const B: ShardId = ShardId::new(1);
const C: ShardId = ShardId::new(2);

/// Returns the transaction that appends `value` in each of `shards`. The first is its home.
fn append(shards: &[ShardId], value: u8) -> Transaction {
    let put = |&shard| Operation::put(key(shard), vec![value].into());
    Transaction {
        then: shards.iter().map(put).collect(),
        ..Transaction::default()
    }
}

fn answer(network: &Network, request: usize) -> Answer {
    let [(_, answer)] = &network.requests[request].answers[..] else {
        panic!("not exactly one answer: {:?}", network.requests[request]);
    };
    answer.clone()
}

#[test]
fn client_is_answered_after_two_commits_and_before_the_resolve() {
    let mut network = Network::new();
    let request = network.submit(append(&[A, B, C], 7));
    for _ in 0..3 {
        network.round(1, |_, message| {
            assert_eq!(Message::decode(&message.to_vec()).as_ref(), Ok(message));
            !matches!(message, Message::Commit { .. })
        });
    }
    assert_eq!(answer(&network, request).unwrap().results.len(), 3);
    assert_eq!(network.lists()[..3], [vec![7], vec![], vec![]]);
    network.settle();
    assert_eq!(network.lists()[..3], [[7], [7], [7]]);
}

#[test]
fn commit_5_transactions_in_opposite_orders_all_commit() {
    let mut network = Network::new();
    let orders = [[A, B, C], [C, B, A], [B, A, C]];
    for value in 0..12 {
        network.submit(append(&orders[usize::from(value) % 3], value));
    }
    network.settle();
    assert!((0..12).all(|request| answer(&network, request).is_ok()));
    let lists = network.lists();
    assert_eq!(
        (lists[0].len(), &lists[0], &lists[0]),
        (12, &lists[1], &lists[2])
    );
}

#[test]
fn first_failed_condition_is_reported_and_nothing_is_written() {
    let mut network = Network::new();
    let transaction = [(A, false), (C, true), (B, true)]
        .into_iter()
        .fold(append(&[A, B, C], 7), |transaction, (shard, exists)| {
            transaction.when(key(shard), Check::Exists { exists })
        });
    let request = network.submit(transaction);
    network.settle();
    assert_eq!(answer(&network, request).unwrap().failed, Some(1));
    assert!(network.lists().iter().all(Vec::is_empty));
}

#[test]
fn full_disk_on_either_side_fails_the_whole_transaction() {
    for full in [A, B] {
        let mut network = Network::new();
        network.leader(full).log.is_full = true;
        let request = network.submit(append(&[A, B, C], 7));
        network.settle();
        assert_eq!(answer(&network, request), Err(Error::DiskFull));
        assert!(network.lists().iter().all(Vec::is_empty));
    }
}

#[test]
fn unreachable_participant_times_the_transaction_out() {
    let mut network = Network::new();
    let request = network.submit(append(&[A, B, C], 7));
    (0..60).for_each(|_| network.round(100, |to, _| to != C));
    assert_eq!(answer(&network, request), Err(Error::TimedOut));
    assert!(network.leader(B).committer.is_unlocked());
}

#[test]
fn commit_3_participant_aborts_after_its_coordinator_is_replaced() {
    let mut network = Network::new();
    network.submit(append(&[A, B], 7));
    network.round(1, |_, _| true);
    network.round(1, |_, _| false);
    let entries = network.leader(A).committed;
    network.elect(A, entries);

    let (now, mut locks) = (network.now, LockSet::default());
    locks.lock_key(key(B), LockMode::Shared);
    assert!(!network.leader(B).committer.admit(now, 1, &locks));
    network.leader(B).committer.withdraw(1);

    let deposed = network.leaders[A.index()].remove(0);
    assert_eq!(Vec::from_iter(deposed.committer.into_callers()), [0]);
    network.settle();
    assert!(network.lists().iter().all(Vec::is_empty));
}

/// Delivers a prepare again after its commit, while the home shard still has the decision. Returns
/// the participant's list.
fn list_after_a_repeated_prepare() -> Vec<u8> {
    let mut network = Network::new();
    network.submit(append(&[A, B], 7));
    network.advance(0);
    let prepare = network.messages.packets[0].clone();
    for _ in 0..4 {
        network.round(1, |_, message| !matches!(message, Message::Resolved { .. }));
    }
    assert_eq!(network.lists()[B.index()], [7]);
    network.messages.packets.push(prepare);
    network.settle();
    network.lists().remove(B.index())
}

#[test]
fn commit_2_repeated_prepare_does_not_apply_twice() {
    assert_eq!(list_after_a_repeated_prepare(), [7]);
}

#[cfg(feature = "plant")]
#[test]
fn injected_decision_that_ignores_the_index_applies_a_prepare_twice() {
    use crate::injected_bugs::{Plant, plant};

    plant(Some(Plant::PrepareIndexIgnored));
    assert_eq!(list_after_a_repeated_prepare(), [7, 7]);
    plant(None);
}

#[test]
fn retry_joins_the_running_transaction_unless_it_differs() {
    let mut network = Network::new();
    let [first, retry, other] = [7, 7, 8]
        .map(|value| network.submit(append(&[A, B], value).with_idempotency_key("id".into())));
    network.settle();
    assert_eq!(
        answer(&network, retry),
        Ok(answer(&network, first).unwrap())
    );
    assert_eq!(answer(&network, other), Err(Error::IdempotencyKeyReused));
    assert_eq!(network.lists()[..2], [[7], [7]]);
}

#[test]
fn coordinator_bounds_the_size_of_its_transactions() {
    let mut network = Network::new();
    let mut large = append(&[A, B], 7);
    large.then[0] = Operation::put(key(A), vec![0; 14 << 20].into());
    let requests = [(); 5].map(|()| network.submit(large.clone()));
    network.advance(0);
    assert!(network.requests[requests[3]].answers.is_empty());
    assert_eq!(answer(&network, requests[4]), Err(Error::Overloaded));
}

#[test]
fn range_delete_runs_on_all_shards_and_sums_their_counts() {
    let range = KeyRange::ALL;
    let transaction = Transaction::of(Operation::DeleteRange { range });
    assert!(spans_shards(&transaction, &sharding()));
    let plan = Plan::new(transaction, &sharding()).unwrap();
    let deleted = |keys| {
        Ok(Verdict {
            results: vec![OpResult::Deleted { keys }],
            ..Verdict::default()
        })
    };
    let results = plan.parts().map(|(shard, _)| (shard, deleted(2)));
    assert_eq!(plan.merge(results.collect()), deleted(8));
}

#[test]
fn plan_refuses_an_else_branch_and_too_many_copies() {
    let mut transaction = append(&[A, B], 7);
    transaction.otherwise = transaction.then.clone();
    let refused = Plan::new(transaction, &sharding());
    assert!(matches!(refused, Err(Error::Invalid { .. })));

    let range = KeyRange::ALL;
    let transaction = Transaction {
        then: vec![Operation::DeleteRange { range }; 2501],
        ..Transaction::default()
    };
    let refused = Plan::new(transaction, &sharding());
    assert_eq!(refused.unwrap_err(), Limit::Operations.into());

    let range = KeyRange::after(&vec![0; limits::KEY_LEN_MAX]);
    let transaction = Transaction {
        then: vec![Operation::DeleteRange { range }; 100],
        ..Transaction::default()
    };
    assert_eq!(transaction.validate(&sharding()), Ok(()));
    let refused = Plan::new(transaction, &sharding());
    assert_eq!(refused.unwrap_err(), Limit::TransactionLen.into());
}
