//! The wait queues: order, waiters that disappear, and the writes that are held back.

use super::*;

impl Replicas {
    /// Sends the request of the waiter `id` for its turn at `keys`, with a wait of three seconds.
    pub(super) fn queue(&mut self, id: WaiterId, want: Want, keys: &[&str]) -> RequestId {
        let keys = keys.iter().copied().map(bytes).collect();
        let (waiter, wait_ms) = (Waiter { id, keys, want }, 3000);
        let request = QueueRequest::Wait { waiter, wait_ms };
        self.submit(On::Leader, ShardRequest::Queue { request })
    }

    fn queue_for_lock(&mut self, lease: LeaseId) -> RequestId {
        self.queue(WaiterId::of_lock(b"l", lease), Want::Absent, &["l"])
    }

    /// Returns whether the turn has come, or `None` while the request waits.
    fn turn(&mut self, request: RequestId) -> Option<bool> {
        self.response(request).map(|response| match response {
            (Ok(ShardResponse::Turn { has_come }), _) => has_come,
            other => panic!("{other:?}"),
        })
    }

    fn start(&mut self, operation: Operation) -> RequestId {
        let transaction = Transaction::of(operation);
        self.submit(On::Leader, ShardRequest::Transact { transaction })
    }

    fn run_for(&mut self, waiter: WaiterId, operation: Operation) {
        let key = operation.key().unwrap().clone();
        let transaction = Transaction::of(operation).when(key, Check::OnBehalfOf { waiter });
        assert!(self.transact(transaction).unwrap().succeeded());
    }
}

fn lock(lease: LeaseId) -> Operation {
    let (key, value) = (bytes("l"), Bytes::new());
    Operation::Lock { key, lease, value }
}

fn delete(key: &str) -> Operation {
    Operation::Delete { key: bytes(key) }
}

/// Returns a shard and three leases, of which the first holds the lock.
fn locked() -> (Replicas, [LeaseId; 3]) {
    let mut shard = Replicas::new();
    let leases = [900; 3].map(|ttl| shard.grant(ttl));
    shard.run(lock(leases[0])).unwrap();
    (shard, leases)
}

#[test]
fn queues_1_lock_goes_to_the_first_waiter_even_if_it_repeats_its_request_last() {
    let (mut shard, [holder, first, second]) = locked();
    let waits = [first, second].map(|lease| shard.queue_for_lock(lease));
    shard.wait(3500);
    assert_eq!(waits.map(|wait| shard.turn(wait)), [Some(false); 2]);
    let waits = [second, first].map(|lease| shard.queue_for_lock(lease));
    shard.run(delete("l")).unwrap();
    let again = shard.start(lock(holder));
    assert_eq!(waits.map(|wait| shard.turn(wait)), [None, Some(true)]);

    let Ok(OpResult::Locked { token }) = shard.run(lock(first)) else {
        panic!("the first waiter was overtaken");
    };
    let refused = verdict(shard.response(again).unwrap().0).unwrap();
    assert_eq!(refused.results, [OpResult::Busy { token }]);
    shard.run(delete("l")).unwrap();
    assert_eq!(shard.turn(waits[0]), Some(true));
}

#[cfg(feature = "plant")]
#[test]
#[should_panic(expected = "left: [Some(true), None]")]
fn injected_unfairness_is_detected() {
    crate::injected_bugs::plant(Some(Plant::NewestWaiterFirst));
    queues_1_lock_goes_to_the_first_waiter_even_if_it_repeats_its_request_last();
}

#[test]
fn queues_2_silent_or_cancelled_waiter_delays_the_next_for_one_second() {
    for is_cancelled in [false, true] {
        let (mut shard, [_, dead, next]) = locked();
        let waits = [dead, next].map(|lease| shard.queue_for_lock(lease));
        if is_cancelled {
            shard.leader.cancel(waits[0]);
        }
        shard.run(delete("l")).unwrap();
        shard.wait(999);
        assert_eq!(shard.turn(waits[1]), None);
        shard.wait(1);
        assert_eq!(shard.turn(waits[1]), Some(true));
        assert_eq!(shard.get("l"), None);
        shard.wait(1000);
        assert!(shard.leader.tenure.queues.is_empty());
    }
}

#[test]
fn wait_ends_with_its_lease_or_with_the_leadership() {
    let (mut shard, [_, lease, other]) = locked();
    let waits = [lease, other].map(|lease| shard.queue_for_lock(lease));
    shard.run(Operation::Revoke { lease }).unwrap();
    assert_eq!(waits.map(|wait| shard.turn(wait)), [Some(false), None]);
    shard.elect();
    assert_eq!(shard.response(waits[1]).unwrap().0, Err(Error::NotLeader));
}

#[test]
fn turn_holds_back_a_consumer_but_no_producer() {
    let (mut shard, waiter) = (Replicas::new(), WaiterId::Random { number: 1 });
    let wait = shard.queue(waiter, Want::Present, &["other", "jobs"]);
    shard.run(put("jobs", "a")).unwrap();
    let pushed = Barrier::Observed(shard.last());
    assert_eq!(shard.response(wait).unwrap().1, pushed);
    let consumer = shard.start(delete("jobs"));
    shard.run(put("jobs", "ab")).unwrap();
    assert!(shard.response(consumer).is_none());
    shard.run_for(waiter, put("jobs", "b"));
    assert!(shard.response(consumer).is_some());
}

#[test]
fn queues_1_claims_and_writes_run_in_order_of_arrival() {
    let mut shard = Replicas::new();
    let [first, second] = [1, 2].map(|number| WaiterId::Random { number });
    let granted = shard.queue(first, Want::Claim, &["a"]);
    shard.start(put("a", "between"));
    let queued = shard.queue(second, Want::Claim, &["b", "a"]);
    shard.start(put("a", "the last one"));
    assert_eq!(
        (shard.turn(granted), shard.turn(queued)),
        (Some(true), None)
    );
    assert_eq!(shard.get("a"), None);

    shard.run_for(first, put("a", "1"));
    assert_eq!(shard.turn(queued), Some(true));
    assert_eq!(shard.get("a").unwrap().value, "between");
    let request = QueueRequest::Leave { id: second };
    shard.submit(On::Leader, ShardRequest::Queue { request });
    assert_eq!(shard.get("a").unwrap().value, "the last one");
}

#[test]
fn optimistic_program_gives_way_to_claims_without_waiting() {
    let mut shard = Replicas::new();
    let [first, second] = [1, 2].map(|number| WaiterId::Random { number });
    let commit = |shard: &mut Replicas, waiter: Option<WaiterId>| {
        let program = Program {
            is_optimistic: true,
            ..Script::program(&["put k 0 v"])
        };
        let mut transaction = Transaction::of(Operation::Run { program });
        if let Some(waiter) = waiter {
            transaction = transaction.when(bytes("k"), Check::OnBehalfOf { waiter });
        }
        shard.transact(transaction).err()
    };
    shard.queue(first, Want::Claim, &["k"]);
    assert_eq!(commit(&mut shard, None), Some(Error::Conflict));
    assert_eq!(commit(&mut shard, Some(second)), None);

    // A claim on all keys also holds back the claimants of single keys, and plain writes.
    shard.queue(second, Want::Claim, &[""]);
    let held = shard.start(put("other", "v"));
    assert_eq!(commit(&mut shard, Some(first)), Some(Error::Conflict));
    assert!(shard.response(held).is_none());
    assert_eq!(commit(&mut shard, Some(second)), None);
    assert!(shard.response(held).is_some());
}

#[test]
fn claim_of_all_keys_holds_back_expiry_and_no_other_reader_sees_an_expired_key() {
    let mut shard = Replicas::new();
    for (key, millis) in [("early", 10), ("read", 100), ("swept", 100)] {
        shard
            .run(put_with(key, Expiry::After { millis }, None))
            .unwrap();
    }
    shard.pass(20);
    let line = format!("stop {},get early,get read", shard.context.now.wall);
    shard.queue(WaiterId::Random { number: 1 }, Want::Claim, &[""]);
    shard.wait(500);
    let read = shard.submit(On::Leader, get("read", ReadMode::Leader));
    let program = Program {
        is_optimistic: true,
        ..Script::program(&[&line, "count"])
    };
    let ran = shard.run(Operation::Run { program });
    assert!(
        matches!(&ran, Ok(OpResult::Ran { output }) if output[1] == "2"),
        "{ran:?}"
    );
    assert!(shard.response(read).is_none());
    // The claim lapses.
    shard.wait(1000);
    assert_eq!(record(shard.response(read).unwrap().0), Ok(None));
    assert_eq!(shard.script(&["count"]), ["0"]);
}
