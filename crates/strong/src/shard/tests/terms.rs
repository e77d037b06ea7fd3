//! The terms of the namespace: the fence of a shard against the writes of an earlier role.

use ringwood_wire::Encoded;

use super::commit::Pair;
use super::*;

fn raise(shard: &Replicas, term: u64) -> ShardRequest {
    let shard = shard.id;
    let transaction = Transaction::of(Operation::RaiseTerm { shard, term });
    ShardRequest::Transact { transaction }
}

fn in_term(term: u64, transaction: Transaction) -> Transaction {
    Transaction {
        term,
        ..transaction
    }
}

#[test]
fn term_1_logged_term_binds_later_leaders_with_an_older_view() {
    let mut shard = Replicas::new();
    let request = raise(&shard, 2);
    verdict(shard.ask(On::Leader, request).0).unwrap();
    // A fence of an earlier term that arrives late must not lower the term.
    let request = raise(&shard, 1);
    verdict(shard.ask(On::Leader, request).0).unwrap();
    shard.commit();
    for change_leader in [|_: &mut Replicas| (), Replicas::elect, Replicas::restart] {
        change_leader(&mut shard);
        for operation in [put("k", "late"), increment("n", 1)] {
            let late = in_term(1, Transaction::of(operation));
            assert_eq!(shard.transact(late), Err(Error::TermEnded));
        }
        let read = shard.run(Operation::Get { key: bytes("k") });
        assert_eq!(read, Ok(OpResult::Got { record: None }));
    }
    let present = in_term(2, Transaction::of(put("k", "new")));
    assert_eq!(
        Transaction::decode(&present.to_vec()).as_ref(),
        Ok(&present)
    );
    assert!(shard.transact(present).is_ok());
}

#[test]
fn refusal_by_the_view_is_not_recorded_and_an_applied_write_is_replayed() {
    let mut shard = Replicas::new();
    let keyed = |key| Transaction::of(increment("n", 1)).with_idempotency_key(bytes(key));
    assert!(!shard.transact(keyed("applied")).unwrap().replayed);
    shard.context.term = 1;
    assert!(shard.transact(keyed("applied")).unwrap().replayed);
    assert_eq!(shard.transact(keyed("refused")), Err(Error::TermEnded));
    for (key, is_replayed) in [("applied", true), ("refused", false)] {
        let retry = shard.transact(in_term(2, keyed(key))).unwrap();
        assert_eq!(retry.replayed, is_replayed);
    }
    assert_eq!(shard.get("n").unwrap().value, "2");
}

#[test]
fn term_1_fence_waits_for_a_prepared_transaction_and_refuses_later_parts() {
    let mut pair = Pair::new();
    pair.prepare();
    let request = raise(&pair.other, 1);
    let fence = pair.other.submit(On::Leader, request);
    pair.other.commit();
    assert!(pair.other.response(fence).is_none());
    pair.exchange();
    let fenced = verdict(pair.other.response(fence).unwrap().0).unwrap();
    assert!(pair.other.get(&pair.other_key).unwrap().revision < fenced.revision);

    // The home shard still accepts the earlier term, and must not commit its part alone.
    let transaction = all([increment(&pair.home_key, 1), increment(&pair.other_key, 1)]);
    let late = pair
        .home
        .submit(On::Leader, ShardRequest::Transact { transaction });
    pair.exchange();
    assert_eq!(pair.home.response(late).unwrap().0, Err(Error::TermEnded));
    assert_eq!(pair.home.get(&pair.home_key).unwrap().value, "-5");
}
